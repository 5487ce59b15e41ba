#!/usr/bin/env python3
"""Prints how many round trips between three nodes a request takes, on the leader and on a follower.

Relays delay the traffic between the nodes, and the data is in memory where /dev/shm exists, so that little else takes time.
A figure is the median latency of a request, divided by that of a PING through such a relay. In the busy columns, other
clients of all nodes send requests for other keys at random times. KV_NODE_BINARY names another program.
"""

import argparse
import concurrent.futures
import contextlib
import os
import random
import statistics
import threading
import time

import page
from client import Client
from servers import NO_AUDIT, RATE_LIMITER, ROOT, DistantCluster, wait_for

# The other clients of each node, and the requests that all of them together send during one round trip.
OTHER_CLIENTS_COUNT = 8
OTHER_REQUESTS_PER_TRIP = 3


def read(key):
    return ["GET", key]


def write(key):
    return ["INCR", key]


def script(key):
    return ["EVAL", RATE_LIMITER, 1, key, 1_000_000_000, 600]


PIPELINES = {
    "read": [read],
    "write": [write],
    "script": [script],
    "pipeline of five reads and five writes": 5 * [read, write],
    "pipeline of five scripts and five writes": 5 * [script, write],
    "pipeline of a read, a script, a write and a read": [read, script, write, read],
}
OTHER_REQUESTS = [read, read, read, write, write, script]


def median_seconds(port, requests, count, pause_seconds_max):
    """Sends a pipeline so many times on one connection. Random pauses keep it out of step with the nodes' timers."""
    client = Client(port)
    times = []
    with client.socket, client.input:
        for _ in range(count):
            time.sleep(random.uniform(0, pause_seconds_max))
            began = time.perf_counter()
            client.send(*requests)
            for _ in requests:
                client.receive()
            times.append(time.perf_counter() - began)
    return statistics.median(times)


@contextlib.contextmanager
def other_clients(ports, trip_seconds):
    """Keeps all nodes busy during the `with` statement, and fails if one of these clients gets an error."""
    has_ended = threading.Event()
    ports = OTHER_CLIENTS_COUNT * list(ports)
    rate = OTHER_REQUESTS_PER_TRIP / trip_seconds / len(ports)

    def send_requests(port):
        client = Client(port)
        due = time.monotonic()
        with client.socket, client.input:
            # The schedule does not depend on the replies, so slower nodes get no less load.
            while not has_ended.wait((due := due + random.expovariate(rate)) - time.monotonic()):
                client.ask(*random.choice(OTHER_REQUESTS)(f"other:{random.randrange(1000)}"))

    with concurrent.futures.ThreadPoolExecutor(len(ports)) as threads:
        clients = [threads.submit(send_requests, port) for port in ports]
        try:
            yield
        finally:
            has_ended.set()
        for client in clients:
            client.result()


def measure(cluster, samples_count, has_proxy):
    """Returns the seconds of a round trip, and the cells of each row."""
    for port in cluster.ports.values():
        wait_for(port)
    leader = cluster.leader()
    term = cluster.status(leader)["term"]
    ports = [cluster.ports[leader], cluster.ports[leader % 3 + 1]]

    with contextlib.closing(cluster.relay_to(ports[0])) as relay:
        trip_seconds = median_seconds(relay.port, [["PING"]], samples_count, 0)
    if has_proxy:
        ports[0] = cluster.start_proxy().port

    cells = {row: [] for row in PIPELINES}
    for load in contextlib.nullcontext(), other_clients(cluster.ports.values(), trip_seconds):
        with load:
            for row, kinds in PIPELINES.items():
                requests = [kind("measured") for kind in kinds]
                times = [median_seconds(port, requests, samples_count, 2 * trip_seconds) for port in ports]
                cells[row] += [f"{seconds / trip_seconds:.1f}" for seconds in times]

    if cluster.status(leader)["term"] != term:
        raise RuntimeError("there was an election during the measurement; run it again on a quiet machine")
    return trip_seconds, cells


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ms", type=float, default=10, help="the round-trip time between the nodes (default: %(default)s)")
    parser.add_argument("--samples", type=int, default=50, help="requests for each figure (default: %(default)s)")
    parser.add_argument("--proxy", action="store_true", help="reach the leader through kv-node proxy")
    options = parser.parse_args()

    class Zones(DistantCluster):
        ROUND_TRIP_SECONDS = options.ms / 1000

    place = "/dev/shm" if os.path.isdir("/dev/shm") else None
    with contextlib.closing(Zones(ROOT, 3, place, NO_AUDIT)) as cluster:
        trip_seconds, cells = measure(cluster, options.samples, options.proxy)

    heads = ["median round trips between nodes", "leader", "follower", "leader, busy", "follower, busy"]
    print(page.table(heads, [[row, *figures] for row, figures in cells.items()]))
    print(f"\nA round trip took {1000 * trip_seconds:.1f} ms, and each figure is from {options.samples} requests.")


if __name__ == "__main__":
    main()
