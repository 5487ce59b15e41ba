"""django-redis: patterns, remaining times and locks."""

import django
from django.conf import settings
from django.core.cache import cache

from failover import URL, in_threads, kill_leader

settings.configure(CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URL}})
django.setup()

for number in range(50):
    cache.set(f"page:{number}", "x" * number, timeout=600)
cache.set("forever", 1, timeout=None)
assert 0 < cache.ttl("page:1") <= 600 and cache.ttl("forever") is None
assert cache.persist("page:1") and cache.ttl("page:1") is None
assert cache.expire("page:1", timeout=60) and 0 < cache.ttl("page:1") <= 60
assert sorted(cache.keys("page:4*")) == sorted(f"page:{n}" for n in [4, *range(40, 50)])
assert len(list(cache.iter_keys("page:*"))) == 50
assert cache.delete_pattern("page:*") == 50 and cache.get("forever") == 1
assert cache.set("once", 1, nx=True) is True and not cache.set("once", 2, nx=True)

cache.set("total", 0, timeout=None)


def add(_):
    for _ in range(10):
        with cache.lock("total-lock", timeout=30, sleep=0.01):
            cache.set("total", cache.get("total") + 1, timeout=None)


in_threads(4, add)
kill_leader()
in_threads(4, add)
assert cache.get("total") == 80, cache.get("total")
