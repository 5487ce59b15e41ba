#!/usr/bin/env python3
"""Prints how many syncs a request waits for, on three nodes of kv and on one Valkey with `appendfsync always`.

The servers' clocks are slowed down, and a sync takes 2 ms of their own time. So CPU time hardly counts, as on a machine
with a cloud disk and cores to spare. The figures are waits, and no rates of a real machine. It needs a C compiler.
KV_NODE_BINARY and VALKEY_SERVER name other programs, and KV_THREADS sets the threads of each node.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import multiprocessing
import os
import pathlib
import random
import resource
import selectors
import socket
import statistics
import struct
import subprocess
import tempfile
import time
from collections.abc import Iterator
from typing import NamedTuple

import page
from client import Client, encode
from servers import RATE_LIMITER, ROOT, VALUE, Kv, Valkey, wait_for

SYNC_NS = 2_000_000
# Where clients send on their own schedule: the mean number of requests during one sync.
ARRIVALS_PER_SYNC = 8
# The first requests are not counted, because a node has yet to learn how long a commit takes.
WARM_UP_SYNCS = 10
WARM_UP_BYTES = 64 << 20
KEYS_COUNT = 10_000


class Workload(NamedTuple):
    connections: int
    # "closed": a client sends when it has a reply. "pool": a request takes an idle connection. "shared": it takes any.
    manner: str
    kinds: tuple[str, ...]
    # How many times slower the clocks run, and how long the measurement takes.
    slowdown: int
    syncs: int

    def sync_seconds(self) -> float:
        return SYNC_NS * self.slowdown / 1e9


WORKLOADS = {
    "200 clients in a closed loop": Workload(200, "closed", ("write",), 150, 40),
    "1,000 clients": Workload(1000, "closed", ("write",), 150, 40),
    "2,000 clients": Workload(2000, "closed", ("write",), 150, 40),
    "200 clients with scripts": Workload(200, "closed", ("script",), 150, 40),
    "random arrivals, a pool": Workload(128, "pool", ("read", "write"), 30, 500),
    "random arrivals, four shared connections": Workload(4, "shared", ("read", "write"), 30, 500),
    "the same with scripts": Workload(4, "shared", ("read", "write", "script"), 30, 500),
}
SERVERS = ("kv, leader", "Valkey", "kv, follower")


class Result(NamedTuple):
    # The latencies, in syncs.
    writes: list[float]
    reads: list[float]
    log_bytes_per_write: float


class SlowTime:
    """The setting of `slow_time.c`, for all servers that this process starts from now on."""

    def __init__(self, library: pathlib.Path, directory: str, slowdown: int) -> None:
        self.path = pathlib.Path(directory, "slow-time")
        self.path.write_bytes(struct.pack("qqq", slowdown, SYNC_NS, 0))
        os.environ.update(LD_PRELOAD=str(library), SLOW_TIME_FILE=str(self.path))

    def begin(self) -> None:
        with self.path.open("r+b") as file:
            file.seek(struct.calcsize("qq"))
            file.write(struct.pack("q", time.monotonic_ns()))


class Running(NamedTuple):
    port: int
    # The `io` file of the thread that writes the log, or else the log itself.
    log: pathlib.Path

    def log_bytes(self) -> int:
        if self.log.name != "io":
            return self.log.stat().st_size
        return int(dict(line.split(": ") for line in self.log.read_text().splitlines())["wchar"])


@contextlib.contextmanager
def kv(directory: str, is_follower: bool) -> Iterator[Running]:
    with Kv(directory, 3, 0) as server:
        # A new log begins with small segments, and each change of the segment costs further syncs.
        for _ in range(WARM_UP_BYTES // (KEYS_COUNT * len(VALUE))):
            server.fill(KEYS_COUNT)
        cluster = server.cluster
        for port in cluster.ports.values():
            wait_for(port)
        leader = cluster.leader()
        term = cluster.status(leader)["term"]
        node = server.follower() if is_follower else leader
        threads = pathlib.Path(f"/proc/{cluster.processes[node].pid}/task").iterdir()
        writer = next(thread for thread in threads if (thread / "comm").read_text() == "kv-log\n")
        yield Running(cluster.ports[node], writer / "io")
        if cluster.status(leader)["term"] != term:
            raise RuntimeError("there was an election during the measurement")


@contextlib.contextmanager
def valkey(directory: str) -> Iterator[Running]:
    with Valkey(directory, 1, 0) as server:
        yield Running(server.port, next(pathlib.Path(server.dir).glob("appendonlydir/*.incr.aof")))


def request(kind: str) -> bytes:
    """Each reply is one line, because the keys of reads are absent."""
    key = f"{kind[:3]}:{random.randrange(KEYS_COUNT):012}"
    words = {"read": ["GET", key], "write": ["SET", key, VALUE.decode()], "script": ["EVAL", RATE_LIMITER, 1, key, 10**9, 600]}
    return bytes(encode([words[kind]]))


class Load:
    """The clients of a workload, on one thread."""

    def __init__(self, port: int, workload: Workload) -> None:
        self.workload = workload
        # Its timeouts are finer than those of epoll, but it takes only few sockets.
        self.selector = selectors.DefaultSelector() if workload.manner == "closed" else selectors.SelectSelector()
        # For each connection, the kinds of its unanswered requests, and when they were due.
        self.waiting: dict[socket.socket, collections.deque[tuple[str, float]]] = {}
        self.latencies: dict[str, list[float]] = collections.defaultdict(list)
        self.writes_count = 0
        self.counts_from = 0.0
        for _ in range(workload.connections):
            client = Client(port)
            client.ask("PING")
            client.input.close()
            self.waiting[client.socket] = collections.deque()
            self.selector.register(client.socket, selectors.EVENT_READ, client.socket)

    def close(self) -> None:
        self.selector.close()
        for connection in self.waiting:
            connection.close()

    def run(self) -> None:
        sync_seconds = self.workload.sync_seconds()
        is_closed = self.workload.manner == "closed"
        due = time.monotonic()
        self.counts_from = due + WARM_UP_SYNCS * sync_seconds
        ends_at = self.counts_from + self.workload.syncs * sync_seconds
        for connection in self.waiting if is_closed else ():
            self.send(connection, time.monotonic())

        while (now := time.monotonic()) < ends_at:
            # The schedule does not depend on the replies, so a slower server gets no less load.
            while not is_closed and due <= now:
                idle = [one for one, sent in self.waiting.items() if not sent or self.workload.manner == "shared"]
                self.send(random.choice(idle), due)
                due += random.expovariate(ARRIVALS_PER_SYNC / sync_seconds)
            for connection in self.receive(ends_at - now if is_closed else due - now):
                if is_closed:
                    self.send(connection, time.monotonic())

        # The slowest requests count too.
        while any(self.waiting.values()):
            if not list(self.receive(60)):
                raise TimeoutError("the server does not answer")

    def send(self, connection: socket.socket, due: float) -> None:
        kind = random.choice(self.workload.kinds)
        self.waiting[connection].append((kind, due))
        self.writes_count += kind != "read"
        connection.sendall(request(kind))

    def receive(self, seconds_max: float) -> Iterator[socket.socket]:
        """Yields the connections that have got replies."""
        for key, _ in self.selector.select(seconds_max):
            connection = key.data
            replies = connection.recv(1 << 16)
            if not replies or b"\n-" in b"\n" + replies:
                raise RuntimeError(f"the server answers {replies!r}")
            for _ in range(replies.count(b"\n")):
                kind, due = self.waiting[connection].popleft()
                if due >= self.counts_from:
                    self.latencies[kind].append((time.monotonic() - due) / self.workload.sync_seconds())
            yield connection


def measure(library: pathlib.Path, server: str, workload: Workload) -> Result:
    with tempfile.TemporaryDirectory(dir="/dev/shm" if os.path.isdir("/dev/shm") else None) as directory:
        slow = SlowTime(library, directory, workload.slowdown)
        started = valkey(directory) if server == "Valkey" else kv(directory, server == "kv, follower")
        with started as running, contextlib.closing(Load(running.port, workload)) as load:
            slow.begin()
            bytes_before = running.log_bytes()
            load.run()
            log_bytes = running.log_bytes() - bytes_before
            return Result(load.latencies["write"] + load.latencies["script"], load.latencies["read"], log_bytes / load.writes_count)


def median_and_p99(latencies: list[float]) -> str:
    return f"{statistics.median(latencies):.2f} and {statistics.quantiles(latencies, n=100)[-1]:.2f}"


def table(servers: list[str], results: dict[str, list[Result]]) -> str:
    def log_bytes(row: list[Result]) -> str:
        return " / ".join(f"{result.log_bytes_per_write:,.0f}" for result in row[:2])

    rows = [[name, *(median_and_p99(result.writes) for result in row), log_bytes(row)] for name, row in results.items()]
    for name, row in results.items():
        if WORKLOADS[name].manner == "pool":
            rows.append(["a read in that pool", *(median_and_p99(result.reads) for result in row), ""])
    heads = ["latency of a write, in syncs: median and p99", *servers, "log bytes per write, " + " / ".join(servers[:2])]
    return str(page.table(heads, rows))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", nargs="+", choices=WORKLOADS, default=list(WORKLOADS), metavar="ROW", help="the rows to measure")
    parser.add_argument("--only", nargs="+", choices=SERVERS, default=list(SERVERS), metavar="COLUMN", help="the servers to measure")
    parser.add_argument("--page", action="store_true", help="write the table into docs/benchmarks.md")
    options = parser.parse_args()
    # The compiler must not run with slowed clocks.
    Kv.version()
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    results = {}
    with tempfile.TemporaryDirectory() as directory:
        library = pathlib.Path(directory, "slow_time.so")
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, pathlib.Path(__file__).with_name("slow_time.c"), "-ldl"], check=True)
        for name in options.rows:
            workload = WORKLOADS[name]
            # Servers with few requests are idle nearly all the time, so they do not disturb each other.
            at_once = 1 if workload.manner == "closed" else len(SERVERS)
            with concurrent.futures.ProcessPoolExecutor(at_once, multiprocessing.get_context("fork")) as processes:
                turns = [processes.submit(measure, library, server, workload) for server in options.only]
                results[name] = [turn.result() for turn in turns]

    text = table(options.only, results)
    print(text)
    if options.page:
        page.update(ROOT / "docs/benchmarks.md", {"syncs": text})


if __name__ == "__main__":
    main()
