"""Django: sessions, and the cache that they are in, with the backend that Django brings."""

import django
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache

from failover import URL, kill_leader

BACKEND = "django.core.cache.backends.redis.RedisCache"
settings.configure(CACHES={"default": {"BACKEND": BACKEND, "LOCATION": URL}})
django.setup()

session = SessionStore()
session["name"] = "ada"
session.set_expiry(600)
session.save()
kill_leader()
assert SessionStore(session.session_key)["name"] == "ada"

cache.set("count", 1, timeout=600)
assert cache.incr("count", 4) == 5
assert cache.add("count", 9) is False and cache.add("fresh", {"a": [1]}, timeout=600) is True
cache.set_many({"x": 1, "y": 2}, timeout=600)
assert cache.get_many(["x", "y", "z"]) == {"x": 1, "y": 2}
assert cache.touch("x", 900) is True and cache.touch("z") is False
cache.delete_many(["x", "y"])
assert cache.get_or_set("x", lambda: "made", 600) == "made" and "y" not in cache
session.flush()
assert not SessionStore().exists(session.session_key or "none")
cache.clear()
assert cache.get("fresh") is None
