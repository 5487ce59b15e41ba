"""The RQ producer and worker of queue_failover.py, outages.py and proxied_queues.py."""

import json
import os
import secrets
import sys
import time

from redis import Redis, RedisError, ResponseError, Sentinel
from redis import retry as retry_of_redis
from redis.backoff import ConstantBackoff
from redis.sentinel import SentinelManagedConnection
from rq import Queue, Retry, SimpleWorker, Worker

LOAD = json.loads(os.environ["LOAD"])
TALLY = {name: open(f"{LOAD['tally']}/{name}", "ab", buffering=0) for name in ["ready", "confirmed", "failed", "ran"]}


def tally(name, id):
    TALLY[name].write(f"{id} {time.time()}\n".encode())


def job(id):
    tally("ran", id)


class Rediscovering(SentinelManagedConnection):
    """By default, redis-py retries a command at the address of the old master."""

    def send_packed_command(self, *arguments, **options):
        self.connect()
        super().send_packed_command(*arguments, **options)


def connect_with_defaults():
    if LOAD["master_name"]:
        return Sentinel([("127.0.0.1", port) for port in LOAD["ports"]]).master_for(LOAD["master_name"])
    return Redis.from_url(f"redis://127.0.0.1:{LOAD['ports'][0]}", password=LOAD["password"])


def is_outage(error):
    return not isinstance(error, ResponseError) or "UNKNOWN " in str(error)


def connect():
    # A worker exits on a connection error, unless it is waiting for a job, and on UNKNOWN. So the library retries.
    retry = retry_of_redis.Retry(ConstantBackoff(0.2), 150, is_retryable=is_outage)
    retry.update_supported_errors([ResponseError])
    if LOAD["master_name"]:
        once = {"retry": retry_of_redis.Retry(ConstantBackoff(0), 0), "socket_timeout": 3}
        sentinel = Sentinel([("127.0.0.1", port) for port in LOAD["ports"]], sentinel_kwargs=once)
        return sentinel.master_for(LOAD["master_name"], retry=retry, connection_class=Rediscovering)
    return Redis("127.0.0.1", LOAD["ports"][0], password=LOAD["password"], retry=retry)


def enqueue(queue):
    id = secrets.token_hex(8)
    try:
        # RQ counts a job that was fetched and never started as failed.
        queue.enqueue("rq_load.job", id, **{} if LOAD["defaults"] else {"retry": Retry(max=3), "result_ttl": 0})
        tally("confirmed", id)
        return True
    except RedisError as error:
        tally("failed", id)
        print(repr(error), file=sys.stderr)


if __name__ == "__main__":
    queue = Queue(connection=connect_with_defaults() if LOAD["defaults"] else connect())
    if LOAD["role"] == "worker":
        if LOAD["defaults"]:
            worker = Worker([queue], connection=queue.connection)
        else:
            # By default it looks for such jobs every ten minutes.
            worker = SimpleWorker([queue], connection=queue.connection, maintenance_interval=10, worker_ttl=30)
        tally("ready", os.getpid())
        worker.work(logging_level="WARNING")
    else:
        for _ in range(LOAD["jobs"]):
            while not enqueue(queue):
                time.sleep(0.1)
            time.sleep(LOAD["pause"])
