"""Dramatiq: results, a pipeline, a delayed message and a retry."""

import time

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

from failover import URL, kill_leader, start_workers

broker = RedisBroker(url=URL)
broker.add_middleware(Results(backend=RedisBackend(url=URL)))
dramatiq.set_broker(broker)


@dramatiq.actor(store_results=True)
def square(number):
    return number**2


@dramatiq.actor(store_results=True, min_backoff=100, max_backoff=200)
def succeed_on_retry():
    tries = broker.client.incr("dramatiq-tries")
    if tries == 1:
        raise dramatiq.Retry()
    return tries


if __name__ == "__main__":
    WAIT = {"block": True, "timeout": 30_000}
    start_workers("dramatiq dramatiq_jobs --processes 1 --threads 2")
    group = dramatiq.group(square.message(number) for number in range(20)).run()
    assert list(group.get_results(**WAIT)) == [number**2 for number in range(20)]
    assert (square.message(3) | square.message()).run().get_result(**WAIT) == 81

    sent = time.time()
    assert square.send_with_options(args=(5,), delay=1000).get_result(**WAIT) == 25
    assert time.time() - sent > 0.99
    assert succeed_on_retry.send().get_result(**WAIT) == 2
    broker.join("default", timeout=30_000)

    kill_leader()
    assert square.send(9).get_result(**WAIT) == 81
