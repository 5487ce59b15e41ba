#!/usr/bin/env python3
"""Failover of three kv-node processes: the time from the leader's failure until a follower confirms the next
write, and the number of elections under load. KV_NODE_BINARY names the program; otherwise it is built."""

import argparse
import contextlib
import pathlib
import random
import signal
import socket
import statistics
import subprocess
import sys
import time

ROOT = pathlib.Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT / "tests/support"))
from launcher import Cluster  # noqa: E402

# A leader that is back within a second makes its election needless, and the nodes then wait longer.
OUTAGE_SECONDS = 1.5
# A node that has just started does not vote for half a second.
CALM_SECONDS = 1


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10, help="failovers of each kind")
    parser.add_argument("--load-seconds", type=int, default=60, help="how long elections are counted under load")
    parser.add_argument("--loaded", action="store_true", help="fail over under load, too")
    parser.add_argument("--dir", help="where the nodes keep their data")
    parser.add_argument("options", nargs="*", help="for kv-node serve, after --")
    args = parser.parse_args()
    if args.rounds:
        print("| leader | until the next write, ms: median | min | max | terms per failover |\n|---|--:|--:|--:|--:|")
        for failure in (signal.SIGKILL, signal.SIGSTOP):
            with running(args) as cluster:
                first = term(cluster)
                times = [fail_over(cluster, failure, args.loaded) for _ in range(args.rounds)]
                terms = (term(cluster) - first) / args.rounds
            figures = " | ".join(f"{1000 * of(times):.0f}" for of in (statistics.median, min, max))
            print(f"| {failure.name} | {figures} | {terms:.1f} |", flush=True)
    if args.load_seconds:
        with running(args) as cluster:
            count_elections(cluster, args.load_seconds)


@contextlib.contextmanager
def running(args):
    cluster = Cluster(ROOT, 3, args.dir, args.options)
    try:
        yield cluster
    finally:
        cluster.close(keep_logs=sys.exc_info()[0] is not None)


@contextlib.contextmanager
def load(port):
    """SET from 64 clients, in pipelines of 16, on a million keys."""
    process = subprocess.Popen(
        f"redis-benchmark -p {port} -t set -c 64 -P 16 -r 1000000 -d 128 -n 1000000 -l -q".split(),
        stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
    )
    try:
        yield
        if process.poll() is not None:
            raise RuntimeError("redis-benchmark has ended with an error")
    finally:
        process.kill()
        process.wait()


def term(cluster):
    return cluster.status(cluster.leader())["term"]


def write(connection):
    connection.sendall(b"SET failover value\r\n")
    reply = connection.recv(4096)
    if reply != b"+OK\r\n":
        raise RuntimeError(f"a write has failed: {reply}")


def fail_over(cluster, failure, is_loaded):
    """Returns the seconds from the signal until a write that was sent after it is confirmed."""
    leader = cluster.leader()
    port = cluster.ports[random.choice([node for node in cluster.ports if node != leader])]
    process = cluster.processes[leader]
    with socket.create_connection(("127.0.0.1", port), timeout=30) as connection:
        with load(port) if is_loaded else contextlib.nullcontext():
            time.sleep(CALM_SECONDS + random.random() / 10)
            write(connection)
            began = time.monotonic()
            process.send_signal(failure)
            # The signal takes a moment, in which the leader could still confirm the write.
            time.sleep(0.002)
            write(connection)
            took = time.monotonic() - began
    if failure == signal.SIGKILL:
        cluster.processes.pop(leader).wait()
        cluster.restart()
    else:
        time.sleep(OUTAGE_SECONDS)
        process.send_signal(signal.SIGCONT)
    return took


def count_elections(cluster, seconds):
    leader = cluster.leader()
    before, checkpoints = cluster.status(leader), set()
    with load(cluster.ports[leader]):
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            time.sleep(1)
            checkpoints.update(pathlib.Path(cluster.dir, f"node{leader}", "checkpoints").glob("*.checkpoint"))
    after = cluster.status(cluster.leader())
    print(f"\nelections in {seconds} s of load: {after['term'] - before['term']}",
          f"({after['applied'] - before['applied']:,} entries, {len(checkpoints)} checkpoints on one node)")


if __name__ == "__main__":
    main()
