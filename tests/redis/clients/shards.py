"""What programs do with redis-py on three shards. The argument is the port of any node."""

import sys

from redis.cluster import RedisCluster

for protocol in (2, 3):
    client = RedisCluster(host="127.0.0.1", port=int(sys.argv[1]), protocol=protocol, decode_responses=True)
    assert len(client.get_primaries()) == 3
    client.flushall()
    keys = [f"python:{number}" for number in range(30)]
    with client.pipeline() as pipeline:
        for key in keys:
            pipeline.set(key, key)
        assert all(pipeline.execute())
    assert client.mget_nonatomic(keys) == keys and sorted(client.scan_iter("python:*")) == sorted(keys)
    assert all(client.dbsize(target_nodes=node) > 0 for node in client.get_primaries())

    with client.pipeline(transaction=True) as transaction:
        replies = transaction.rpush("{order}:items", "tea").incr("{order}:count").execute()
        assert replies == [1, 1], replies
    digest = client.script_load("return redis.call('GET', KEYS[1])")
    assert [client.evalsha(digest, 1, key) for key in keys] == keys
    client.function_load("#!lua name=shop\nredis.register_function('size', function(keys) return #keys[1] end)", replace=True)
    assert [client.fcall("size", 1, key) for key in keys] == [len(key) for key in keys]
    client.rpush("jobs", "first")
    assert list(client.blpop("jobs", 10)) == ["jobs", "first"]

    subscriber = client.pubsub()
    subscriber.subscribe("news")
    assert subscriber.get_message(timeout=60)["type"] == "subscribe"
    for node in client.get_primaries():
        client.publish("news", node.name, target_nodes=node)
        assert subscriber.get_message(timeout=60)["data"] == node.name
    subscriber.close()
    client.close()
