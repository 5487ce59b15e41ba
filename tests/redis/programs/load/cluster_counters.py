"""redis-py's cluster client for proxied_shards.py. Every reply and every message must be the next number."""

import concurrent.futures
import os
import sys
import threading
import time

from redis.cluster import RedisCluster

FIXED_TAGS = os.environ["KV_FIXED_TAGS"].split()
TAGS = FIXED_TAGS + os.environ["KV_MOVING_TAGS"].split()
PAUSE_SECONDS = 0.02
is_over = threading.Event()


def connect():
    return RedisCluster(host="127.0.0.1", port=int(os.environ["KV_PORT"]), password=os.environ["KV_PASSWORD"])


def commands(client, keys):
    return [client.incr(key) for key in keys]


def pipelines(client, keys):
    pipeline = client.pipeline()
    for key in keys:
        pipeline.incr(key)
    return pipeline.execute()


def transactions(client, keys):
    return [client.pipeline(transaction=True).incr(key).get(key).execute()[0] for key in keys]


def scripts(client, keys):
    return [client.eval("return redis.call('INCR', KEYS[1])", 1, key) for key in keys]


def count(increment):
    client, number = connect(), 0
    keys = [f"{{{tag}}}python:{increment.__name__}" for tag in TAGS]
    while not is_over.wait(PAUSE_SECONDS):
        number += 1
        replies = increment(client, keys)
        assert replies == [number] * len(keys), (increment.__name__, number, replies)
    return f"{number * len(keys):,} in {increment.__name__}"


def listen(tag):
    """The publisher does not wait for the subscriber, so that messages are under way at each fault."""
    client, channel = connect(), f"{{{tag}}}python:news"
    subscriber = client.pubsub()
    subscriber.ssubscribe(channel)
    assert subscriber.get_sharded_message(timeout=60)["type"] == "ssubscribe"

    sent_count, received = 0, []
    while not is_over.is_set() or len(received) < sent_count:
        if not is_over.is_set():
            client.spublish(channel, sent_count)
            sent_count += 1
        time.sleep(PAUSE_SECONDS)
        while message := subscriber.get_sharded_message():
            assert int(message["data"]) == len(received), (len(received), message)
            received.append(message)
    return f"{sent_count:,} messages"


with concurrent.futures.ThreadPoolExecutor(max_workers=16) as threads:
    tasks = [threads.submit(count, increment) for increment in [commands, pipelines, transactions, scripts]]
    tasks += [threads.submit(listen, tag) for tag in FIXED_TAGS]
    print("started", flush=True)
    sys.stdin.read()
    is_over.set()
print(", ".join(task.result() for task in tasks))
