"""redis-py's client-side cache. Arguments: the port of the reader's node, and of the writer's."""

import sys
import time

import redis
from redis.cache import CacheConfig

reader = redis.Redis(port=int(sys.argv[1]), protocol=3, cache_config=CacheConfig())
writer = redis.Redis(port=int(sys.argv[2]))
observer = redis.Redis(port=int(sys.argv[1]))

writer.set("k", "old")
assert [reader.get("k") for _ in range(10)] == [b"old"] * 10
assert observer.info("commandstats")["cmdstat_get"]["calls"] < 10, "the cache has answered none"

writer.set("k", "new")
deadline = time.monotonic() + 60
while reader.get("k") != b"new":
    assert time.monotonic() < deadline, "the cached value was not invalidated"
    time.sleep(0.01)
