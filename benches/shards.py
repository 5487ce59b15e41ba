#!/usr/bin/env python3
"""What shards cost. One machine cannot show their speed-up, so this measures what carries over to many.
KV_NODE_BINARY names the program; otherwise it is built."""

import argparse
import contextlib
import itertools
import os
import pathlib
import re
import socket
import statistics
import subprocess
import sys
import threading
import time

ROOT = pathlib.Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT / "tests/support"))
from launcher import Cluster, binary  # noqa: E402

# This hash tag has slot 0, which the first shard has.
KEY = "{06S}:__rand_int__"
VALUE = "v" * 128
# Short, so that the speed of the machine hardly drifts between the turns of a round.
ROUND_REQUESTS = 8000


class Node:
    def __init__(self, shard, port, process):
        self.shard, self.port, self.process = shard, port, process

    def ask(self, request):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port), timeout=30) as connection:
            connection.sendall(f"{request}\r\nQUIT\r\n".encode())
            return b"".join(iter(lambda: connection.recv(65536), b"")).decode()
        return ""

    def cpu_seconds(self):
        ticks = pathlib.Path(f"/proc/{self.process.pid}/stat").read_text().split()[13:15]
        return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")

    def resident_bytes(self):
        return int(pathlib.Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")

    def sent_bytes(self):
        sockets = subprocess.run(["ss", "-tipHO"], capture_output=True, text=True, check=True).stdout.splitlines()
        own = (line for line in sockets if f"pid={self.process.pid}," in line)
        return sum(int(count) for line in own for count in re.findall(r"bytes_sent:(\d+)", line))


@contextlib.contextmanager
def running(sizes, is_sharded=True, directory=None):
    """Shards with so many nodes each."""
    with contextlib.ExitStack() as stack:
        shards = {shard: stack.enter_context(contextlib.closing(Cluster(ROOT, size, directory, starts=False)))
                  for shard, size in enumerate(sizes, 1)}
        everyone = ",".join(f"{shard}={peer}" for shard, cluster in shards.items() for peer in cluster.peers.values())

        nodes = []
        for shard, cluster in shards.items():
            cluster.options = ["--shard", str(shard), "--shard-peers", everyone] if is_sharded else []
            for number, port in cluster.ports.items():
                cluster.start(number)
                nodes.append(Node(shard, port, cluster.processes[number]))

        for node in nodes:
            until(lambda: "cluster_slots_ok:16384" in node.ask("CLUSTER INFO"))
        yield nodes


def until(find):
    deadline = time.monotonic() + 300
    while not (found := find()):
        if time.monotonic() > deadline:
            raise TimeoutError
        time.sleep(0.005)
    return found


def leader(nodes):
    return until(lambda: next((node for node in nodes if node.shard == 1 and "role:master" in node.ask("INFO replication")), None))


def load(node, count, *command, options=("-c", "64", "-r", "100000")):
    subprocess.run(["redis-benchmark", "-p", str(node.port), "-n", str(count), "-q", *options, *command],
                   stdout=subprocess.DEVNULL, check=True)


def cost():
    """The leader's CPU time for each request of 64 clients, as a ratio, and its memory for each key. The other shards are idle."""
    with contextlib.ExitStack() as stack:
        setups = {"unsharded": running([3], False)} | {count: running([3] + [1] * (count - 1)) for count in (1, 3, 8)}
        leaders = {name: leader(stack.enter_context(setup)) for name, setup in setups.items()}
        rows = {name: [] for name in leaders}
        for command in (("SET", KEY, VALUE), ("GET", KEY)):
            times = {name: [] for name in leaders}
            for _, (name, node) in itertools.product(range(ARGS.rounds), leaders.items()):
                before = node.cpu_seconds()
                load(node, ROUND_REQUESTS, *command)
                times[name].append((node.cpu_seconds() - before) / ROUND_REQUESTS * 1e6)
            for name, own in times.items():
                ratio = statistics.median(one / other for one, other in zip(own, times["unsharded"]))
                rows[name].append("" if name == "unsharded" else f"{ratio:.2f}")
        for name, node in leaders.items():
            load(node, 1_000_000, "SET", KEY, VALUE, options=("-c", "16", "-P", "32", "-r", "1000000000"))
        time.sleep(20)
        print("| shards | `SET` | `GET` | bytes per key |\n|---|--:|--:|--:|")
        for name, node in leaders.items():
            print(f"| {name} | {' | '.join(rows[name])} | {node.resident_bytes() // int(node.ask('DBSIZE').split()[0][1:])} |")


def longest_wait(port, key, is_done, waits):
    """Increments a key, and follows redirects."""
    stream, longest = socket.create_connection(("127.0.0.1", port)).makefile("rwb"), 0
    while not is_done.is_set():
        started, reply = time.monotonic(), b""
        while not reply.startswith(b":"):
            if reply:
                assert reply.startswith(b"-MOVED"), reply
                stream = socket.create_connection(("127.0.0.1", int(reply.rsplit(b":")[-1]))).makefile("rwb")
            stream.write(f"INCR {key}\r\n".encode())
            stream.flush()
            reply = stream.readline()
        longest = max(longest, time.monotonic() - started)
    waits[key] = f"{1000 * longest:.0f}"


def moves():
    """A slot moves between two shards of three nodes, while clients write to it and to another slot of its shard."""
    print("| the slot has | takes, s | frozen, ms | longest wait, ms | the other slot, ms |\n|---|--:|--:|--:|--:|")
    keys = (1_000_000, "SET", KEY, VALUE)
    rate = ["--bytes-per-second", ARGS.bytes_per_second] if ARGS.bytes_per_second else []
    for name, directory, (count, *command) in [
        ("1,000 keys", None, (1000, "SET", KEY, VALUE)),
        ("a list of a million", None, (1_000_000, "RPUSH", "{06S}", VALUE)),
        ("a million keys", None, keys),
        # All six nodes share one disk, unlike those of a real cluster.
        ("the same on tmpfs", "/dev/shm", keys),
    ]:
        with running([3, 3], directory=directory) as nodes:
            source, is_done, waits = leader(nodes), threading.Event(), {}
            load(source, count, *command, options=("-c", "16", "-P", "32", "-r", "1000000000"))
            time.sleep(count / 100_000)
            clients = [threading.Thread(target=longest_wait, args=(source.port, key, is_done, waits)) for key in ("{06S}n", "b")]
            for client in clients:
                client.start()
            started = time.monotonic()
            moved = subprocess.run([binary(ROOT), "shard", "move", "0", "--to", "2", "--addr", f"127.0.0.1:{source.port}", *rate],
                                   capture_output=True, text=True)
            took = time.monotonic() - started
            until(lambda: source.ask("DBSIZE").startswith(":1\r"))
            is_done.set()
            for client in clients:
                client.join()
            frozen = re.search(r"paused for (\d+)", moved.stdout)[1]
            print(f"| {name} | {took:.1f} | {frozen} | {waits['{06S}n']} | {waits['b']} |")


def many():
    """What one node among many shards uses to form the cluster and while it is idle, and the time from the kill of a leader until all
    nodes redirect to the next one."""
    print("| shards | bootstrap, CPU seconds | idle: sends, KB/s | CPU, % | failover known everywhere, ms |\n|--:|--:|--:|--:|--:|")
    for count in map(int, ARGS.shards.split(",")):
        with running([3] + [1] * (count - 1)) as nodes:
            bootstrap = statistics.median(node.cpu_seconds() for node in nodes)
            time.sleep(5)
            idle = nodes[-1]
            sent, cpu, started = idle.sent_bytes(), idle.cpu_seconds(), time.monotonic()
            time.sleep(20)
            sent, cpu, took = idle.sent_bytes() - sent, idle.cpu_seconds() - cpu, time.monotonic() - started
            leader(nodes).process.kill()
            started, successor = time.monotonic(), leader(nodes)
            for node in nodes[3:]:
                until(lambda: f":{successor.port}\r" in node.ask("GET {06S}"))
            failover = time.monotonic() - started
            print(f"| {count} | {bootstrap:.2f} | {sent / took / 1000:.0f} | {100 * cpu / took:.1f} | {1000 * failover:.0f} |")


PARTS = {part.__name__: part for part in (cost, moves, many)}
parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--rounds", type=int, default=41)
parser.add_argument("--bytes-per-second", help="the rate limit of moves")
parser.add_argument("--shards", default="10,25,50", help="the sizes of the clusters of `many` (default: %(default)s)")
parser.add_argument("parts", nargs="*", metavar="PART", help=", ".join(PARTS))
ARGS = parser.parse_args()
for part in ARGS.parts or PARTS:
    print(f"\n{PARTS[part].__doc__}\n")
    PARTS[part]()
