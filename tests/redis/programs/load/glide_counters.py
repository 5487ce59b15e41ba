"""Valkey GLIDE's cluster client for proxied_shards.py. Every reply must be the next number, and every scan must find all keys."""

import concurrent.futures
import os
import sys
import threading

import glide_sync as glide

TAGS = os.environ["KV_FIXED_TAGS"].split() + os.environ["KV_MOVING_TAGS"].split()
PAUSE_SECONDS = 0.02
# The default timeouts are shorter than a failover.
TIMEOUT_MS = 30_000
is_over = threading.Event()


def connect():
    return glide.GlideClusterClient.create(glide.GlideClusterClientConfiguration(
        [glide.NodeAddress("127.0.0.1", int(os.environ["KV_PORT"]))], credentials=glide.ServerCredentials(os.environ["KV_PASSWORD"]),
        request_timeout=TIMEOUT_MS, advanced_config=glide.AdvancedGlideClusterClientConfiguration(connection_timeout=TIMEOUT_MS)))


def commands(client, keys):
    return [client.incr(key) for key in keys]


def pipelines(client, keys):
    batch = glide.ClusterBatch(is_atomic=False)
    for key in keys:
        batch.incr(key)
    return client.exec(batch, raise_on_error=True)


def transactions(client, keys):
    return [client.exec(glide.ClusterBatch(is_atomic=True).incr(key).get(key), raise_on_error=True)[0] for key in keys]


def count(client, increment):
    number = 0
    keys = [f"{{{tag}}}glide:{increment.__name__}" for tag in TAGS]
    while not is_over.wait(PAUSE_SECONDS):
        number += 1
        replies = increment(client, keys)
        assert replies == [number] * len(keys), (increment.__name__, number, replies)
    return f"{number * len(keys):,} in {increment.__name__}"


def scan(client, keys):
    scans_count = 0
    while not is_over.is_set():
        cursor, missing = glide.ClusterScanCursor(), set(keys)
        while not cursor.is_finished():
            cursor, found = client.scan(cursor, match="*scanned*", count=200)
            missing -= {key.decode() for key in found}
            # Slots must have time to move during a scan.
            is_over.wait(PAUSE_SECONDS)
        assert not missing, f"a scan has missed {len(missing)} keys, such as {min(missing)}"
        scans_count += 1
    return f"{scans_count:,} scans"


# GLIDE would log each redirection to the pipe that is read only at the end.
glide.Logger.set_logger_config(glide.LogLevel.OFF)
scanner = connect()
scanned = [f"{{{tag}}}scanned:{number}" for tag in TAGS for number in range(100)]
scanner.mset(dict.fromkeys(scanned, "1"))

with concurrent.futures.ThreadPoolExecutor(max_workers=4) as threads:
    tasks = [threads.submit(count, connect(), increment) for increment in [commands, pipelines, transactions]]
    tasks.append(threads.submit(scan, scanner, scanned))
    print("started", flush=True)
    sys.stdin.read()
    is_over.set()
print(", ".join(task.result() for task in tasks))
