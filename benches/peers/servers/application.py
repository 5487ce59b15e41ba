"""The application of noticed.py. It writes, publishes and subscribes with redis-py, and repeats a call that fails."""

import concurrent.futures
import itertools
import random
import sys
import threading
import time

from servers import ROOT

sys.path.insert(0, str(ROOT / "tests/redis/clients/site-packages"))
import redis

WRITERS_COUNT = 4
CALL_EVERY_SECONDS = 0.1
# How long the subscriber listens after the last message was published.
LISTEN_SECONDS = 2
LIST, CHANNEL = "writes", "messages"


def connect(url):
    """Like the Sentinel client, and unlike `Redis()`, this one sends no command again by itself."""
    return redis.Redis.from_url(url, decode_responses=True)


def connect_by_sentinels(addresses, name):
    return redis.Sentinel(addresses).master_for(name, decode_responses=True)


class Application:
    """Each write appends an item of its own to one list. All threads share the pool of one client."""

    def __init__(self, client):
        self.client = client
        self.subscription = client.pubsub()
        self.subscription.subscribe(CHANNEL)
        if not self.subscription.get_message(timeout=30):
            raise TimeoutError("the subscription is not confirmed")

        # The error of each call, or None.
        self.calls = []
        self.written, self.published, self.received = [], [], []
        self.stops_sending, self.stops_listening = threading.Event(), threading.Event()
        pool = concurrent.futures.ThreadPoolExecutor(WRITERS_COUNT + 2)
        self.listener = pool.submit(self.listen)
        self.senders = [pool.submit(self.send, client.rpush, LIST, writer, self.written) for writer in range(WRITERS_COUNT)]
        self.senders.append(pool.submit(self.send, client.publish, CHANNEL, "publisher", self.published))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stops_sending.set()
        concurrent.futures.wait(self.senders)
        time.sleep(LISTEN_SECONDS)
        self.stops_listening.set()
        for task in [*self.senders, self.listener]:
            task.result()

    def succeeds(self, call, *arguments):
        try:
            call(*arguments)
        except redis.RedisError as error:
            self.calls.append(f"{type(error).__name__}: {error}")
            return False
        self.calls.append(None)
        return True

    def send(self, command, key, sender, confirmed):
        items = (f"{sender}:{number}" for number in itertools.count())
        item = next(items)
        while not self.stops_sending.wait(2 * CALL_EVERY_SECONDS * random.random()):
            if self.succeeds(command, key, item):
                confirmed.append(item)
                item = next(items)

    def listen(self):
        while not self.stops_listening.is_set():
            if not self.succeeds(self.receive):
                time.sleep(CALL_EVERY_SECONDS)

    def receive(self):
        if message := self.subscription.get_message(ignore_subscribe_messages=True, timeout=1):
            self.received.append(message["data"])
