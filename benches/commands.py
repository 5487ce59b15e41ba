#!/usr/bin/env python3
"""Compares the CPU time of every command on one node with that on a Valkey which syncs each write.

The rows are in command_rows.txt, and the run fails if a command of the server has none. Each is sent in pipelines at several sizes of
its data: directly, from scripts, and through the proxy, whose time counts too. Valkey has no proxy. The servers take turns, and a ratio
is the median of the rounds. A row that Valkey refuses has no ratio. Use an idle machine.
"""

import argparse
import contextlib
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import NamedTuple

from command_rows import (
    ROOT,
    Command,
    Scene,
    Stage,
    commands_of,
    commands_without_rows,
    read_scenes,
    read_table,
)

# isort: split
import launcher
from client import Client

ROUTES = ("direct", "script", "proxy")
ROUNDS_COUNT = 3
ROUND_SECONDS = 0.01
REPETITIONS_MAX = 1000
# Their cost follows the wall clock.
WITHOUT_BACKGROUND_WORK = ["--audit-bytes-per-second=0", "--scrub-bytes-per-second=0"]


class Target(NamedTuple):
    """Where requests go, and the processes that work on them."""

    port: int
    pids: list[int]


class Result(NamedTuple):
    route: str
    size: int
    row: str
    seconds: float
    ratio: float | None

    def __str__(self) -> str:
        ratio = "" if self.ratio is None else f"{self.ratio:.1f}"
        return f"| `{self.row}` | {self.route} | {self.size:,} | {self.seconds * 1e6:,.1f} | {ratio} |"


@contextlib.contextmanager
def valkey(program: str, directory: str) -> Iterator[Target]:
    port = launcher.free_port()
    options = ["--bind", "127.0.0.1", "--port", str(port), "--dir", directory, "--save", ""]
    options += ["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"]
    with subprocess.Popen([program, *options], stdout=subprocess.PIPE) as process:
        try:
            if not any(b"Ready to accept connections" in line for line in process.stdout or []):
                sys.exit(f"{program} has not started")
            yield Target(port, [process.pid])
        finally:
            process.kill()


def cpu_seconds(target: Target) -> float:
    """Reads the clocks that `clock_getcpuclockid` names on Linux. They count all threads."""
    # The time of a thread that still runs is added only at the next tick.
    time.sleep(0.001)
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in target.pids)


def cost(target: Target, stage: Stage, row: str, count: int, route: str) -> float:
    """The CPU seconds for one repetition."""
    requests = stage.prepare(row, count, in_scripts=route == "script")
    client = Client(target.port)
    with client.socket, client.input:
        client.ask("PING")
        before = cpu_seconds(target)
        client.pour(requests)
        return (cpu_seconds(target) - before) / count


def measure(row: str, route: str, own: tuple[Target, Stage], peer: tuple[Target, Stage] | None) -> Result:
    seconds = cost(*own, row, 2, route)
    if not peer:
        return Result(route, own[1].size, row, seconds, None)

    seconds = cost(*own, row, max(1, min(50, int(ROUND_SECONDS / seconds))), route)
    count = max(1, min(REPETITIONS_MAX, int(ROUND_SECONDS / seconds)))
    costs, ratios = [], []
    for _ in range(ROUNDS_COUNT):
        costs.append(cost(*own, row, count, route))
        with contextlib.suppress(AssertionError):
            ratios.append(costs[-1] / cost(*peer, row, count, route))
    return Result(route, own[1].size, row, statistics.median(costs), statistics.median(ratios) if ratios else None)


def measure_scene(scene: Scene, size: int, table: dict[str, Command], targets: dict[str, Target], peer: Target | None) -> Iterator[Result]:
    stage = Stage(targets["direct"].port, scene, size)
    beside = None
    with contextlib.suppress(AssertionError):
        beside = (peer, Stage(peer.port, scene, size)) if peer else None

    for row in scene.rows:
        for route, target in targets.items():
            if route == "script" and not all(command.is_for_scripts for command in commands_of(row, table)):
                continue
            try:
                yield measure(row, route, (target, stage), beside)
            except AssertionError as error:
                sys.exit(f"{row} has failed ({route}, size {size}): {error}")


def summarize(results: list[Result]) -> None:
    print("\n| route | rows | median | up to 1 | 1 to 2 | 2 to 4 | 4 to 10 | above 10 |\n|---|--:|--:|--:|--:|--:|--:|--:|")
    for route in ROUTES:
        if ratios := [result.ratio for result in results if result.route == route and result.ratio]:
            bounds = [(0, 1), (1, 2), (2, 4), (4, 10), (10, float("inf"))]
            counts = " | ".join(str(sum(low < ratio <= high for ratio in ratios)) for low, high in bounds)
            print(f"| {route} | {len(ratios)} | {statistics.median(ratios):.1f} | {counts} |")

    worst: dict[str, Result] = {}
    for result in sorted(results, key=lambda result: -(result.ratio or 0)):
        worst.setdefault(result.row, result)
    print("\n| row | route | size | µs | ratio |\n|---|---|--:|--:|--:|", *list(worst.values())[:10], sep="\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="kv-node")
    parser.add_argument("valkey", nargs="?", help="valkey-server. Without it, each row is only tried")
    parser.add_argument("--sizes", type=int, nargs="+", default=[10, 1000, 30_000], help="the numbers of elements or keys")
    parser.add_argument("--scenes", default="", metavar="REGEX", help="measure only the scenes whose names match")
    args = parser.parse_args()

    with contextlib.ExitStack() as stack:
        cluster = launcher.Cluster(ROOT, count=1, options=WITHOUT_BACKGROUND_WORK, program=args.program)
        stack.enter_context(contextlib.closing(cluster))
        node = Target(cluster.ports[1], [cluster.processes[1].pid])
        proxy = cluster.start_proxy()
        targets = {"direct": node, "script": node, "proxy": Target(proxy.port, [*node.pids, proxy.process.pid])}
        peer = stack.enter_context(valkey(args.valkey, cluster.dir)) if args.valkey else None

        table = read_table(node.port)
        if missing := commands_without_rows(table):
            sys.exit(f"these commands need a row in benches/command_rows.txt: {' '.join(sorted(missing))}")

        results = []
        for scene in (scene for scene in read_scenes()[0] if re.search(args.scenes, scene.name)):
            for size in args.sizes if scene.steps else args.sizes[:1]:
                for result in measure_scene(scene, size, table, targets, peer):
                    results.append(result)
                    if peer:
                        print(result, flush=True)
    if peer:
        summarize(results)


if __name__ == "__main__":
    main()
