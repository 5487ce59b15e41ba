#!/usr/bin/env python3
"""Times searches on one node, with made-up hashes: 30 words of 10,000, a tag, a number and a vector.

    benches/search.py target/release/kv-node

It prints the median of five runs of each request. The node's data are in a temporary directory.
"""

import argparse
import contextlib
import random
import socket
import statistics
import struct
import subprocess
import tempfile
import time

BATCH_COUNT = 500
RUNS_COUNT = 5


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


def measure(connection, documents_count, dimensions_count):
    words = ["".join(random.choices("abcdefghijklmnopqrstuvwxyz", k=random.randint(3, 9))) for _ in range(10_000)]
    vectors = [struct.pack(f"<{dimensions_count}f", *(random.random() for _ in range(dimensions_count))) for _ in range(1000)]
    schema = f"text TEXT tag TAG number NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM {dimensions_count} DISTANCE_METRIC COSINE"
    connection.ask_all([f"FT.CREATE i PREFIX 1 doc: SCHEMA {schema}".split()])
    for first in range(0, documents_count, BATCH_COUNT):
        connection.ask_all([
            ["HSET", f"doc:{at}", "text", " ".join(random.choices(words, k=30)), "tag", at % 1000, "number", at, "v", random.choice(vectors)]
            for at in range(first, min(first + BATCH_COUNT, documents_count))])
    for name, query in [("tag", "@tag:{7}"), ("range", "@number:[100 199]"), ("word", words[0]), ("KNN", "*=>[KNN 10 @v $v]"),
                        ("KNN with a tag", "@tag:{7}=>[KNN 10 @v $v]")]:
        times = []
        for _ in range(RUNS_COUNT):
            started = time.perf_counter()
            [reply] = connection.ask_all([["FT.SEARCH", "i", query, "NOCONTENT", "PARAMS", 2, "v", vectors[0], "DIALECT", 2, "TIMEOUT", 0]])
            times.append(time.perf_counter() - started)
        print(f"{name:16} {statistics.median(times) * 1000:8.1f} ms, {int(reply[0])} results", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", help="kv-node")
    parser.add_argument("--documents", type=int, default=100_000)
    parser.add_argument("--dimensions", type=int, default=768)
    arguments = parser.parse_args()
    random.seed(1)
    with contextlib.ExitStack() as stack:
        port, peer_port = (stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(2))
    with tempfile.TemporaryDirectory() as directory:
        peer = f"127.0.0.1:{peer_port}"
        node = subprocess.Popen([arguments.program, "serve", "--id=1", f"--peers=1={peer}", f"--peer-listen={peer}",
                                 f"--listen=127.0.0.1:{port}", f"--dir={directory}", "--audit-bytes-per-second=0",
                                 "--checkpoint-log-bytes=100gb"], stderr=subprocess.DEVNULL)
        try:
            measure(connect(port), arguments.documents, arguments.dimensions)
        finally:
            node.kill()
            node.wait()


if __name__ == "__main__":
    main()
