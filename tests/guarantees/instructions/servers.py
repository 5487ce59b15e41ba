#!/usr/bin/env python3
"""Counts the instructions that a whole optimized leader and follower need for each request.

Fails if a count is over a tenth above the one in tests/guarantees/instructions/server_instructions.json, which is
that of `cargo build --release -p kv-node`. A busy machine makes smaller batches, so a row that is too
high is measured again. Checkpoints, defragmentation and the kernel's work are not counted, and
valgrind hides SHA instructions. It also fails if a request on a JSON document of 10 MB costs the leader
over three times as much as on one of 1 KB.
"""

import argparse
import collections
import contextlib
import json
import os
import re
import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[3]
sys.path.insert(1, str(ROOT / "tests/support"))
import launcher

RECORDED = Path(__file__).parent / "server_instructions.json"
MARGIN = 1.1
ATTEMPTS_COUNT = 3
CLIENTS_COUNT = 64
KEYS_COUNT = 5000
START_SECONDS_MAX = 180
# A timer starts the passes of defragmentation, and one adds about 2,000 to each request of a row.
# The first option also turns counting off at the start, so the second must follow it.
WITHOUT_DEFRAGMENTATION = ["--toggle-collect=*Compactable>::compact", "--collect-atstart=yes"]

KEY = "key:__rand_int__"
VALUE = "v" * 128
LIMITER = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], 600) end return n"
JOB = """
local job = cmsgpack.unpack(cmsgpack.pack({a = ARGV[1], n = 3}))
local id = redis.call('INCR', KEYS[1])
redis.call('HSET', 'job:' .. id % 500, 'data', cjson.encode(job), 'at', id)
redis.call('LPUSH', 'wait', id)
redis.call('RPOP', 'wait')
redis.call('ZADD', 'done', id, id % 500)
redis.call('XADD', 'events', 'MAXLEN', '~', 1000, '*', 'id', id)
return id
"""


class Row(NamedTuple):
    command: list[str]
    requests_count: int = 6400
    pipeline: int = 1
    # The row that makes its data. Without them, a row that is measured alone would cost less.
    needs: str | None = None


FILL = Row(["SET", KEY, VALUE], 20480, 16)
ROWS = {
    "set": Row(["SET", KEY, VALUE]),
    "set-pipelined": FILL,
    "get": Row(["GET", KEY]),
    "get-pipelined": Row(["GET", KEY], 40960, 16),
    "hset": Row(["HSET", "h", KEY, "v"]),
    "zadd": Row(["ZADD", "z", "__rand_int__", KEY]),
    "hget": Row(["HGET", "h", KEY], needs="hset"),
    "increx": Row(["INCREX", "m:__rand_int__", "UBOUND", "1000", "EX", "600", "ENX"]),
    "limiter": Row(["EVAL", LIMITER, "1", "n:__rand_int__"]),
    "job-script": Row(["EVAL", JOB, "1", "id", VALUE], 1920),
}

# The number of records in documents of 1 KB and of 10 MB. A request on the large one may cost so many times as much.
DOCUMENTS = {"small": 10, "large": 100_000}
LARGE_FACTOR_MAX = 3
for size, records_count in DOCUMENTS.items():
    record = f"$.users[{records_count * 2 // 3}]"
    ROWS[f"json-get-{size}"] = Row(["JSON.GET", size, f"{record}.name"])
    ROWS[f"json-set-{size}"] = Row(["JSON.SET", size, f"{record}.name", '"user __rand_int__"'])
    ROWS[f"json-incr-{size}"] = Row(["JSON.NUMINCRBY", size, f"{record}.visits", "1"])
# Appends would soon make one small document large, so they go to many.
ROWS["json-append-small"] = Row(["JSON.ARRAPPEND", "small:__rand_int__", "$.users", "7"])
ROWS["json-append-large"] = Row(["JSON.ARRAPPEND", "large", "$.users", "7"])


def run(*words: object) -> str:
    return subprocess.run([str(word) for word in words], capture_output=True, text=True, timeout=600, check=False).stdout


def await_reply(port: int, command: list[str], expected: int, failure: str) -> None:
    deadline = time.monotonic() + START_SECONDS_MAX
    while run("redis-cli", "-p", port, *command).strip() != str(expected):
        if time.monotonic() > deadline:
            sys.exit(failure)
        time.sleep(0.5)


def document(records_count: int) -> str:
    users = [{"id": at, "name": f"user number {at:08}", "visits": 10, "score": 0.25, "email": f"u{at:08}@example.com"}
             for at in range(records_count)]
    return json.dumps({"title": "users", "users": users}, separators=(",", ":"))


def own_costs(profile: Path) -> collections.Counter[str]:
    """The instructions of each function in a file of callgrind, without those of its callees."""
    names: dict[str, str] = {}
    costs: collections.Counter[str] = collections.Counter()
    function = ""
    lines = iter(profile.read_text(errors="replace").splitlines())
    for line in lines:
        if found := re.fullmatch(r"(c?fn)=\((\d+)\) ?(.*)", line):
            kind, number, name = found.groups()
            names.setdefault(number, name)
            if kind == "fn":
                function = names[number]
        elif line.startswith("calls="):
            next(lines)  # The cost of the callee.
        elif found := re.fullmatch(r"[-+*\d]\S* (\d+)", line):
            costs[function] += int(found[1])
    return costs


class Cluster:
    """Three nodes. The first leads, and the first two run under callgrind."""

    def __init__(self, program: Path, stack: contextlib.ExitStack) -> None:
        self.program = program
        # The work of the audit and the scrub follows the wall clock, so it would make the counts depend on the machine's speed.
        options = ["--election-timeout-ms=5000", "--audit-bytes-per-second=0", "--scrub-bytes-per-second=0", "--checkpoint-log-bytes=100gb"]
        nodes = stack.enter_context(contextlib.closing(launcher.Cluster(ROOT, options=options, program=program, starts=False)))
        self.dir = Path(nodes.dir)
        self.port, self.follower_port = nodes.ports[1], nodes.ports[2]

        self.counted: dict[str, int] = {}
        for number, role in enumerate(["leader", "follower"], 1):
            output = f"--callgrind-out-file={self.dir}/{role}"
            valgrind = ["valgrind", "--tool=callgrind", "--fair-sched=yes", "--trace-children=yes"]
            nodes.start(number, [*valgrind, *WITHOUT_DEFRAGMENTATION, output])
            self.counted[role] = nodes.processes[number].pid
        nodes.start(3)

        self.await_readiness()
        # Under valgrind, nearly every request would count as slow.
        run("redis-cli", "-p", self.port, "CONFIG", "SET", "slowlog-log-slower-than", -1)

    def await_readiness(self) -> None:
        deadline = time.monotonic() + START_SECONDS_MAX
        while time.monotonic() < deadline:
            if not run("redis-cli", "-p", self.port, "ROLE").startswith("master"):
                run(self.program, "leader", "transfer", 1, "--addr", f"127.0.0.1:{self.port}")
            elif "highway128" in run("redis-cli", "-p", self.port, "KV.REHASH", "DRYRUN"):
                return
            time.sleep(0.5)
        sys.exit("node 1 has not become the leader of a cluster with all features")

    def load(self, row: Row) -> None:
        options = ["-c", CLIENTS_COUNT, "-P", row.pipeline, "-n", row.requests_count, "-r", KEYS_COUNT, "-q"]
        if "requests per second" not in run("redis-benchmark", "-p", self.port, *options, *row.command):
            sys.exit(f"{row.command[0]} has failed")

    def store_documents(self) -> None:
        for size, records_count in DOCUMENTS.items():
            words = ["redis-cli", "-p", str(self.port), "-x", "JSON.SET", size, "$"]
            subprocess.run(words, input=document(records_count), capture_output=True, text=True, check=True)
        # Under valgrind, the large one may take longer than a write waits.
        await_reply(self.port, ["EXISTS", *DOCUMENTS], len(DOCUMENTS), "the documents were not stored")
        self.load(Row(["COPY", "small", "small:__rand_int__"], 64_000, 16))

    def await_follower(self) -> None:
        """The third node is enough for a quorum, so the follower under valgrind may be far behind. A read waits for it."""
        await_reply(self.follower_port, ["EXISTS", "absent"], 0, "the follower has not caught up")

    def measure(self, row: Row) -> dict[str, collections.Counter[str]]:
        self.await_follower()
        for pid in self.counted.values():
            run("callgrind_control", "--zero", pid)
        self.load(row)
        self.await_follower()
        for pid in self.counted.values():
            run("callgrind_control", "--dump", pid)
        return {role: own_costs(max(self.dir.glob(f"{role}.*"), key=os.path.getmtime)) for role in self.counted}


def per_request(costs: dict[str, collections.Counter[str]], row: Row) -> dict[str, int]:
    return {role: one.total() // row.requests_count for role, one in costs.items()}


def is_within(counts: dict[str, int], recorded: dict[str, int]) -> bool:
    """A follower has next to no work for reads, so its margin is a share of the leader's count."""
    floor = recorded["leader"] // 10
    return counts["leader"] > 0 and all(count <= max(recorded[role], floor) * MARGIN for role, count in counts.items())


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="kv-node")
    parser.add_argument("rows", nargs="*", help=f"of: {' '.join(ROWS)}")
    parser.add_argument("--top", type=int, default=0, help="list so many of the leader's costliest functions")
    parser.add_argument("--update", action="store_true", help="record the median of three counts, and check against that")
    args = parser.parse_args()
    recorded = json.loads(RECORDED.read_text())
    names, failed_count = args.rows or list(ROWS), 0
    measured: dict[str, dict[str, int]] = {}
    with contextlib.ExitStack() as stack:
        cluster = Cluster(args.program, stack)
        cluster.load(FILL)
        first_json = next((name for name in names if name.startswith("json-")), None)
        for name in names:
            if name == first_json:
                cluster.store_documents()
            row = ROWS[name]
            if row.needs:
                cluster.load(ROWS[row.needs])
            cluster.load(row)  # It creates the keys.
            if args.update:
                rounds = [per_request(cluster.measure(row), row) for _ in range(ATTEMPTS_COUNT)]
                recorded[name] = {role: statistics.median_low(one[role] for one in rounds) for role in cluster.counted}
            for _ in range(ATTEMPTS_COUNT):
                costs = cluster.measure(row)
                counts = per_request(costs, row)
                if has_passed := is_within(counts, recorded[name]):
                    break
            measured[name] = counts
            if name.endswith("-large") and (small := measured.get(name.replace("-large", "-small"))):
                has_passed &= counts["leader"] <= LARGE_FACTOR_MAX * small["leader"]
            failed_count += not has_passed
            print(f"{'ok' if has_passed else 'FAILED':6} {name:18} {counts}, recorded {recorded[name]}", flush=True)
            for function, count in costs["leader"].most_common(args.top):
                print(f"{count // row.requests_count:14,}  {function[:140]}")
    if args.update:
        RECORDED.write_text(json.dumps(recorded, indent=2) + "\n")
    print(f"{len(names) - failed_count} passed, {failed_count} failed")
    return int(failed_count > 0)


if __name__ == "__main__":
    sys.exit(main())
