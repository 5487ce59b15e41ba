"""The Celery producer and worker of queue_failover.py, outages.py and proxied_queues.py."""

import json
import os
import secrets
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from celery import Celery
from celery.signals import worker_ready

LOAD = json.loads(os.environ["LOAD"])
TALLY = {name: open(f"{LOAD['tally']}/{name}", "ab", buffering=0) for name in ["ready", "confirmed", "failed", "ran"]}

scheme = "sentinel" if LOAD["master_name"] else "redis"
login = f":{LOAD['password']}@" if LOAD["password"] else ""
app = Celery("load", broker=";".join(f"{scheme}://{login}127.0.0.1:{port}" for port in LOAD["ports"]))
app.conf.broker_transport_options = {"master_name": LOAD["master_name"]}
if not LOAD["defaults"]:
    app.conf.update(
        task_acks_late=True,
        # Otherwise a worker exits if the outcome of its write is UNKNOWN.
        broker_channel_error_retry=True,
        broker_pool_limit=LOAD["concurrency"],
        # One child process runs the tasks, and the rest of the concurrency is prefetched.
        worker_concurrency=1,
        worker_prefetch_multiplier=LOAD["concurrency"],
    )
    # By default an unacknowledged task is redelivered after an hour.
    app.conf.broker_transport_options["visibility_timeout"] = 30


def tally(name, id):
    TALLY[name].write(f"{id} {time.time()}\n".encode())


@app.task(name="job")
def job(id):
    tally("ran", id)


@worker_ready.connect
def report_ready(**_):
    tally("ready", os.getpid())


def enqueue(_number):
    while True:
        id = secrets.token_hex(8)
        try:
            job.delay(id)
            tally("confirmed", id)
            return time.sleep(LOAD["pause"])
        # After a failover, kombu also raises errors such as AttributeError.
        except Exception as error:
            tally("failed", id)
            print(repr(error), file=sys.stderr)
            time.sleep(0.1)


if LOAD["role"] == "worker":
    options = [] if LOAD["defaults"] else ["--without-mingle", "--without-gossip", "--without-heartbeat"]
    app.worker_main(["worker", "--hostname", f"{os.getpid()}@%h", *options])
else:
    with ThreadPoolExecutor(LOAD["concurrency"]) as threads:
        list(threads.map(enqueue, range(LOAD["jobs"])))
