"""aiocache, and the cache of cachelib."""

import asyncio
from urllib.parse import urlsplit

from aiocache import Cache
from aiocache.lock import RedLock
from cachelib import RedisCache

from failover import URL, kill_leader

address = urlsplit(URL)


async def main():
    cache = Cache(Cache.REDIS, endpoint=address.hostname, port=address.port, namespace="aio")
    await cache.set("a", "1", ttl=600)
    await cache.multi_set([("b", "2"), ("c", "3")], ttl=600)
    kill_leader()
    assert await cache.multi_get(["a", "b", "c", "d"]) == ["1", "2", "3", None]
    assert await cache.exists("a") and await cache.delete("a") == 1 and not await cache.exists("a")
    assert await cache.increment("n", 5) == 5
    async with RedLock(cache, "lock", lease=30):
        assert await cache.expire("b", 60)
    await cache.close()


asyncio.run(main())
simple = RedisCache(host=address.hostname, port=address.port, key_prefix="lib:")
assert simple.set("a", [1, 2], timeout=600) and simple.get("a") == [1, 2]
assert simple.add("a", 3) is False and simple.inc("n", 2) == 2 and simple.dec("n") == 1
assert simple.delete_many("a", "n") and simple.get_many("a", "n") == [None, None]
assert simple.clear() is not None
