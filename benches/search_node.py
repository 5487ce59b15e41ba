"""One node with one index, for the benchmarks of searches."""

import contextlib
import os
import pathlib
import socket
import sys
import time

ROOT = pathlib.Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT / "tests/support"))
from launcher import Cluster

BATCH_COUNT = 500


class Connection:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.replies = self.socket.makefile("rb")

    def ask_all(self, requests):
        encoded = [[word if isinstance(word, bytes) else str(word).encode() for word in request] for request in requests]
        self.socket.sendall(b"".join(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
                                     for words in encoded))
        return [self.reply() for _ in requests]

    def reply(self):
        line = self.replies.readline()
        kind, rest = line[:1], line[1:].strip()
        if kind in (b"-", b""):
            raise ConnectionError(rest.decode())
        if kind == b"*":
            return [self.reply() for _ in range(int(rest))]
        return self.replies.read(int(rest) + 2)[:-2] if kind == b"$" else rest


def connect(port):
    deadline = time.monotonic() + 30
    while True:
        try:
            connection = Connection(port)
            connection.ask_all([["FT._LIST"]])
            return connection
        except ConnectionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


class Node:
    def __init__(self, program, stack):
        options = ["--audit-bytes-per-second=0", "--script-timeout-ms=50000", "--checkpoint-log-bytes=100gb"]
        cluster = stack.enter_context(contextlib.closing(Cluster(ROOT, 1, options=options, program=program)))
        self.process = cluster.processes[1]
        self.connection = connect(cluster.ports[1])

    def ask(self, *words):
        return self.connection.ask_all([words])[0]

    def figures(self, *names):
        info = self.ask("FT.INFO", "i")
        return [int(info[info.index(name.encode()) + 1]) for name in names]

    def memory_bytes(self):
        with open(f"/proc/{self.process.pid}/status") as status:
            return next(int(line.split()[1]) * 1024 for line in status if line.startswith("RssAnon"))

    def cpu_seconds(self):
        """The CPU time of all its threads. The id of that clock is what `clock_getcpuclockid` returns."""
        return time.clock_gettime(~self.process.pid << 3 | 2)

    def fill(self, name, schema, count, fields_of):
        """Writes documents, and then returns a row about the building of their tables."""
        for first in range(0, count, BATCH_COUNT):
            self.connection.ask_all([["HSET", f"doc:{at}", *fields_of(at)] for at in range(first, min(first + BATCH_COUNT, count))])
        before_bytes = self.memory_bytes()
        started = time.perf_counter()
        self.ask("FT.CREATE", "i", "PREFIX", 1, "doc:", "SCHEMA", *schema.split())
        # Under a memory limit, and in release 0.1.4, documents can stay outside. The tables then stop changing.
        looks = [None] * 3
        while True:
            asked = time.perf_counter()
            looks.append(self.figures("docs_outside_tables", "memory_used", "memory_reserved"))
            outside_count, _, reserved_bytes = looks[-1]
            if outside_count == 0 or looks[-1] == looks[-4]:
                break
            # Each look reads the documents that are outside, which takes seconds if they are a million.
            time.sleep(max(0.2, (asked - started) / 20, 10 * (time.perf_counter() - asked)))
        seconds = time.perf_counter() - started
        if outside_count > 0:
            name += f", of which {outside_count:,} stay outside"
        real, reserved = (self.memory_bytes() - before_bytes) / 1e6, reserved_bytes / 1e6
        return f"| {count:,} {name} | {seconds:.1f} | {count / seconds:,.0f} | {reserved:,.0f} | {real:,.0f} |"


@contextlib.contextmanager
def one_core(*nodes):
    cores = os.sched_getaffinity(0)
    for node in nodes:
        for thread in os.listdir(f"/proc/{node.process.pid}/task"):
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread), {min(cores)})
    os.sched_setaffinity(0, {min(cores)})
    yield
    os.sched_setaffinity(0, cores)
