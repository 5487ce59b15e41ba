"""Celery, with broker and result backend in database 1: a chain, a chord, a countdown, a retry and remote control."""

import time
from urllib.parse import urlsplit

from celery import Celery, chord, group
from redis import Redis

from failover import URL, kill_leader, start_workers, wait_until

DATABASE_1 = urlsplit(URL)._replace(path="/1").geturl()
app = Celery("celery_jobs", broker=DATABASE_1, backend=DATABASE_1)


@app.task
def square(number):
    return number**2


@app.task
def total(numbers):
    return sum(numbers)


@app.task(bind=True)
def succeed_on_retry(task):
    if task.request.retries == 0:
        raise task.retry(countdown=0.1)
    return task.request.retries


if __name__ == "__main__":
    start_workers("celery --app celery_jobs --quiet worker --concurrency 1 --hostname {number}@%h")
    wait_until(lambda: len(app.control.ping()) == 2)

    assert group(square.s(number) for number in range(20))().get(timeout=30) == [number**2 for number in range(20)]
    assert (square.s(3) | square.s())().get(timeout=30) == 81
    assert chord(square.s(number) for number in range(4))(total.s()).get(timeout=30) == 14
    assert succeed_on_retry.delay().get(timeout=30) == 1
    assert isinstance(square.delay("text").get(timeout=30, propagate=False), TypeError)
    sent = time.time()
    assert square.apply_async([5], countdown=1).get(timeout=30) == 25
    assert time.time() - sent > 0.99

    kill_leader()
    result = square.delay(9)
    assert result.get(timeout=30) == 81
    key = f"celery-task-meta-{result.id}"
    assert Redis.from_url(DATABASE_1).exists(key) and not Redis.from_url(URL).exists(key)
