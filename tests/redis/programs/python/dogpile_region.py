"""dogpile.cache: a value is made once, however many ask for it at the same time."""

import time

from dogpile.cache import make_region

from failover import URL, in_threads, kill_leader

region = make_region().configure(
    "dogpile.cache.redis",
    expiration_time=600,
    arguments={"url": URL, "redis_expiration_time": 900, "distributed_lock": True, "lock_timeout": 30},
)
made = []


@region.cache_on_arguments()
def square(number):
    made.append(number)
    time.sleep(0.1)
    return number * number


assert in_threads(8, lambda _: square(12)) == [144] * 8 and made == [12]
kill_leader()
assert square(12) == 144 and made == [12]
region.set_multi({"a": 1, "b": 2})
assert region.get_multi(["a", "b"]) == [1, 2]
square.invalidate(12)
assert square(12) == 144 and made == [12, 12]
