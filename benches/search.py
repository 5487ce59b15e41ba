#!/usr/bin/env python3
"""Times searches on made-up hashes, with 30 words of 10,000, a rare word, a tag and a number, or with a vector.

    pip install faiss-cpu
    benches/search.py target/release/kv-node
    benches/search.py target/release/kv-node --only-knn --documents 200000 --dimensions 768

It compares the ten nearest vectors with `IndexFlat` of faiss, and selective queries on two sizes of an index. The two sides take
turns on one core, and each figure is a median. It also times how long a node takes to build its tables, as it does after each start.
The nodes' data are in temporary directories.
"""

import argparse
import contextlib
import random
import statistics
import time

import faiss
import numpy
from search_node import Node, one_core

# What each selective query finds, whatever the size of the index.
HITS_COUNT = 100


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
    print(node.fill(f"vectors, `{metric}`", schema, count, lambda at: ["tag", at % (count // HITS_COUNT), "v", vectors[at].tobytes()]))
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

        print(node.fill("texts", "text TEXT tag TAG number NUMERIC", count, fields_of))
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
    parser.add_argument("--only-knn", action="store_true", help="leave out the selective queries")
    arguments = parser.parse_args()
    random.seed(1)
    faiss.omp_set_num_threads(1)
    counts = [10 * arguments.documents, arguments.documents]
    print("| documents | seconds | documents a second | reserved MB | real MB |\n|---|--:|--:|--:|--:|")
    rows = ["", "| query | kv, ms | faiss, ms | ratio |", "|---|--:|--:|--:|"]
    for metric in ["L2", "COSINE"]:
        with contextlib.ExitStack() as stack:
            rows += nearest(Node(arguments.program, stack), arguments.documents, arguments.dimensions, metric)
    if not arguments.only_knn:
        rows += ["", f"| query | ms on {counts[0]:,} | ms on {counts[1]:,} | ratio |", "|---|--:|--:|--:|"]
        with contextlib.ExitStack() as stack:
            rows += selective([Node(arguments.program, stack) for _ in counts], counts)
    print("\n".join(rows))


if __name__ == "__main__":
    main()
