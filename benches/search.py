#!/usr/bin/env python3
"""Times searches on made-up hashes, with 30 words of 10,000, a rare word, a tag and a number, or with a vector.

    pip install faiss-cpu
    benches/search.py target/release/kv-node

It compares the ten nearest vectors with `IndexFlat` of faiss, and selective queries on two sizes of an index. The two sides take
turns on one core, and each figure is a median. It also times how long a node takes to build its tables, as it does after each start.
The nodes' data are in temporary directories.
"""

import argparse
import contextlib
import os
import pathlib
import random
import socket
import statistics
import sys
import time

import faiss
import numpy

ROOT = pathlib.Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT / "tests/support"))
from launcher import Cluster

BATCH_COUNT = 500
# What each selective query finds, whatever the size of the index.
HITS_COUNT = 100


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

    def figure(self, name):
        info = self.ask("FT.INFO", "i")
        return int(info[info.index(name.encode()) + 1])

    def memory_bytes(self):
        with open(f"/proc/{self.process.pid}/status") as status:
            return next(int(line.split()[1]) * 1024 for line in status if line.startswith("RssAnon"))

    def fill(self, name, schema, count, fields_of):
        """Writes documents, and then prints a row about the building of their tables."""
        for first in range(0, count, BATCH_COUNT):
            self.connection.ask_all([["HSET", f"doc:{at}", *fields_of(at)] for at in range(first, min(first + BATCH_COUNT, count))])
        before_bytes = self.memory_bytes()
        started = time.perf_counter()
        self.ask("FT.CREATE", "i", "PREFIX", 1, "doc:", "SCHEMA", *schema.split())
        while self.figure("docs_outside_tables") > 0:
            if time.perf_counter() - started > 600:
                raise SystemExit("the tables do not get all documents")
            # Each look reads the documents that are outside.
            time.sleep(max(0.1, (time.perf_counter() - started) / 20))
        seconds = time.perf_counter() - started
        real, reserved = (self.memory_bytes() - before_bytes) / 1e6, self.figure("memory_reserved") / 1e6
        print(f"| {count:,} {name} | {seconds:.1f} | {count / seconds:,.0f} | {reserved:,.0f} | {real:,.0f} |", flush=True)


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


def compare(name, one, other, runs_count):
    """A row with the times of two functions of a number, and the ratio of the first to the second."""
    def milliseconds(work, run):
        started = time.perf_counter()
        work(run)
        return (time.perf_counter() - started) * 1000

    pairs = [(milliseconds(one, run), milliseconds(other, run)) for run in range(runs_count)]
    times = " | ".join(f"{statistics.median(side):.2f}" for side in zip(*pairs, strict=True))
    return f"| {name} | {times} | {statistics.median(first / second for first, second in pairs):.2f} |"


def nearest(node, count, dimensions_count, metric):
    vectors = numpy.random.default_rng(1).standard_normal((count, dimensions_count), dtype=numpy.float32)
    schema = f"tag TAG v VECTOR FLAT 6 TYPE FLOAT32 DIM {dimensions_count} DISTANCE_METRIC {metric}"
    node.fill(f"vectors, `{metric}`", schema, count, lambda at: ["tag", at % (count // HITS_COUNT), "v", vectors[at].tobytes()])
    flat = faiss.IndexFlat(dimensions_count, faiss.METRIC_L2 if metric == "L2" else faiss.METRIC_INNER_PRODUCT)
    if metric == "COSINE":
        faiss.normalize_L2(vectors)
    flat.add(vectors)

    def ours(run, among="*"):
        return node.ask("FT.SEARCH", "i", f"{among}=>[KNN 10 @v $v]", "NOCONTENT", "PARAMS", 2, "v", vectors[run].tobytes(), "DIALECT", 2)[1:]

    def theirs(run):
        return [b"doc:%d" % at for at in flat.search(vectors[run:run + 1], 10)[1][0]]

    if set(ours(0)) != set(theirs(0)):
        raise SystemExit("faiss has found other neighbors")
    with one_core(node):
        return [compare(f"KNN, `{metric}`", ours, theirs, 41),
                compare(f"the same among {HITS_COUNT} with a tag", lambda run: ours(run, f"@tag:{{{run}}}"), theirs, 41)]


def selective(nodes, counts):
    words = ["".join(random.choices("abcdefghijklmnopqrstuvwxyz", k=random.randint(3, 9))) for _ in range(10_000)]
    for node, count in zip(nodes, counts, strict=True):
        def fields_of(at, groups_count=count // HITS_COUNT):
            return ["text", f"{' '.join(random.choices(words, k=30))} rare{at % groups_count}", "tag", at % groups_count,
                    "number", at % groups_count]

        node.fill("texts", "text TEXT tag TAG number NUMERIC", count, fields_of)
    queries = [("a tag", "@tag:{%d}"), ("a numeric range", "@number:[%d]"), ("a word, with scores", "rare%d"),
               ("a tag and a wide range", "@number:[0 inf] @tag:{%d}")]

    def search(node, query):
        def run(number):
            if int(node.ask("FT.SEARCH", "i", query % number, "DIALECT", 2)[0]) != HITS_COUNT:
                raise SystemExit(f"{query} has found other documents")
        return run

    with one_core(*nodes):
        return [compare(name, *(search(node, query) for node in nodes), min(counts) // HITS_COUNT) for name, query in queries]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", help="kv-node")
    parser.add_argument("--documents", type=int, default=100_000, help="the larger index has ten times as many")
    parser.add_argument("--dimensions", type=int, default=768)
    arguments = parser.parse_args()
    random.seed(1)
    faiss.omp_set_num_threads(1)
    counts = [10 * arguments.documents, arguments.documents]
    print("| documents | seconds | documents a second | reserved MB | real MB |\n|---|--:|--:|--:|--:|")
    rows = ["", "| query | kv, ms | faiss, ms | ratio |", "|---|--:|--:|--:|"]
    for metric in ["L2", "COSINE"]:
        with contextlib.ExitStack() as stack:
            rows += nearest(Node(arguments.program, stack), arguments.documents, arguments.dimensions, metric)
    rows += ["", f"| query | ms on {counts[0]:,} | ms on {counts[1]:,} | ratio |", "|---|--:|--:|--:|"]
    with contextlib.ExitStack() as stack:
        rows += selective([Node(arguments.program, stack) for _ in counts], counts)
    print("\n".join(rows))


if __name__ == "__main__":
    main()
