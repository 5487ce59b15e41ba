"""The RQ producer and worker of queue_failover.py and outages.py."""

import json
import os
import secrets
import sys
import time

from redis import Redis, RedisError, Sentinel
from rq import Queue, Retry, SimpleWorker

LOAD = json.loads(os.environ["LOAD"])
TALLY = {name: open(f"{LOAD['tally']}/{name}", "ab", buffering=0) for name in ["ready", "confirmed", "ran"]}


def tally(name, id):
    TALLY[name].write(f"{id} {time.time()}\n".encode())


def job(id):
    tally("ran", id)


def connect():
    if LOAD["master_name"]:
        return Sentinel([("127.0.0.1", port) for port in LOAD["ports"]]).master_for(LOAD["master_name"])
    return Redis("127.0.0.1", LOAD["ports"][0])


def enqueue(queue):
    id = secrets.token_hex(8)
    try:
        # RQ counts a job that was fetched and never started as failed.
        queue.enqueue("rq_load.job", id, retry=Retry(max=3), result_ttl=0)
        tally("confirmed", id)
        return True
    except RedisError as error:
        print(repr(error), file=sys.stderr)


if __name__ == "__main__":
    queue = Queue(connection=connect())
    if LOAD["role"] == "worker":
        # By default it looks for such jobs every ten minutes.
        worker = SimpleWorker([queue], connection=queue.connection, maintenance_interval=10, worker_ttl=30)
        tally("ready", os.getpid())
        worker.work(logging_level="WARNING")
    else:
        for _ in range(LOAD["jobs"]):
            while not enqueue(queue):
                time.sleep(0.1)
            time.sleep(LOAD["pause"])
