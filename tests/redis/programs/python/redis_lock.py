"""The lock of redis-py, and of pottery and redlock-py: one holder at a time, while the leader dies."""

import time

from pottery import Redlock as PotteryLock
from redis import Redis
from redis.exceptions import LockNotOwnedError, ResponseError
from redlock import Redlock

from failover import URL, in_threads, kill_leader

redis = Redis.from_url(URL)
redlock = Redlock([URL], retry_count=1000, retry_delay=0.01)


class OwnLock:
    def __enter__(self):
        self.lock = redis.lock("own", timeout=30, sleep=0.01)
        assert self.lock.acquire()

    def __exit__(self, *_):
        token = self.lock.local.token
        try:
            self.lock.release()
        except ResponseError as error:
            # Releasing is a script. If the leader dies meanwhile, nobody knows whether it has run.
            assert str(error).startswith("UNKNOWN"), error
            try:
                self.lock.do_release(token)
            except LockNotOwnedError:
                pass


def pottery_lock():
    return PotteryLock(key="pottery", masters={redis}, auto_release_time=30)


class RedlockPy:
    def __enter__(self):
        self.lock = redlock.lock("redlock", 30_000)
        assert self.lock

    def __exit__(self, *_):
        redlock.unlock(self.lock)


for name, lock in [("own", OwnLock), ("pottery", pottery_lock), ("redlock", RedlockPy)]:
    holders = []

    def hold(number):
        for round in range(8):
            with lock():
                holders.append(number)
                assert len(holders) == 1, f"{name}: held by {holders}"
                time.sleep(0.002)
                holders.remove(number)
            if name == "own" and number == 0 and round == 3:
                kill_leader()

    in_threads(5, hold)

lock = redis.lock("extended", timeout=30)
assert lock.acquire() and lock.extend(30) and lock.reacquire() and lock.owned()
redis.set("extended", "another")
try:
    lock.release()
    raise AssertionError("released a lock of another client")
except LockNotOwnedError:
    pass
