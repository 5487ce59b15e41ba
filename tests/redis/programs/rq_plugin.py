"""A plugin for pytest that keeps the workers of RQ's tests from holding up the suite, or ending it."""

import contextlib
import functools
import multiprocessing
import os

from redis.client import PubSubWorkerThread
from rq import Worker

# A worker unsubscribes, and then stops the thread that reads its channel. If that thread gets the reply first, it reads again for a minute.
# RQ waits only a second for it, but `stop` of redis-py 8.2 waits without a limit. So tests would time out at random, also on Redis.
PubSubWorkerThread.stop = functools.partialmethod(PubSubWorkerThread.stop, timeout=0)


def kill_only_the_horse(worker, *args, kill_horse=Worker.kill_horse, **options):
    """RQ kills the process group of the child that runs a job. Until that child has begun, this is the group of the suite."""
    with contextlib.suppress(OSError):
        os.setpgid(worker.horse_pid, worker.horse_pid)
    kill_horse(worker, *args, **options)


Worker.kill_horse = kill_only_the_horse


def pytest_configure(config):
    """The workers that tests start as programs import this file too."""
    place = config.cache.mkdir("site")
    (place / "sitecustomize.py").write_text(f"import {__name__}\n")
    os.environ["PYTHONPATH"] += f"{os.pathsep}{place}"


def pytest_unconfigure():
    """A test that fails can leave workers behind, for which Python would wait at its exit."""
    for worker in multiprocessing.active_children():
        worker.kill()
