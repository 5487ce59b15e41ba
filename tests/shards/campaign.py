#!/usr/bin/env python3
"""Moves slots between three shards of three nodes under kills and partitions, and checks that nothing is lost.

    tests/shards/campaign.py --seeds 1 2 3                   kv-node: KV_NODE_BINARY, or a release build
    tests/shards/campaign.py --seeds 1 2 3 --system redis    the same schedules against Redis Cluster

It needs what .ci/setup installs, and the right to create namespaces. A seed fixes the choice of faults and
moves, but not their timing. "Rolled back" counts attempts that were given up or cancelled; for Redis, it
counts the moves that needed `redis-cli --cluster fix`.

The exit status is 1 after a violation, and 3 if a run proves nothing: it broke off, a workload had no write
acknowledged, no move was completed, or a kind of fault never happened. The logs of such runs are kept.
"""

import argparse
import dataclasses
import json
import logging
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path[1:1] = [str(ROOT / "tests" / "programs"), str(ROOT / "tests" / "clients" / "site-packages")]

from cluster import binary
from faults import Kind, Nemesis, Operator, schedule
from hosts import HOSTS, SHARDS, await_no_problem, connect_hosts
from systems import FOUNDING_SECONDS, Kv, RedisCluster, System
from workloads import CLIENT_ERRORS, SLOTS, Ballast, Counters, Findings, Queues, Sets, Workload, connect, repeat

SYSTEMS: dict[str, type[System]] = {"kv": Kv, "redis": RedisCluster}
HEALING_SECONDS = 45
VIOLATED, INCONCLUSIVE = 1, 3
COLUMNS = ["system", "seed", "acknowledged", "unknown", "lost", "moves", "rolled back", "faults", "during a move"]


@dataclasses.dataclass
class Report:
    figures: list[int]
    violations: list[str]
    gaps: list[str]


def torment(nemesis: Nemesis, workloads: list[Workload], seed: int, seconds: float) -> None:
    """Runs the clients, the moves and the faults. All faults are healed when it returns."""
    stop = threading.Event()
    steps = [(step, connect(timeout=1)) for workload in workloads for step in workload.steps()]
    with ThreadPoolExecutor(len(steps) + 1) as pool:
        tasks = [pool.submit(repeat, step, client, f"{seed} {n}", stop) for n, (step, client) in enumerate(steps)]
        tasks.append(pool.submit(nemesis.operator.run, stop))
        try:
            for fault in schedule(seed, seconds):
                nemesis.cause(fault)
        finally:
            stop.set()
            nemesis.operator.kill_command(patience=0)
    for task in tasks:
        task.result()


def inspect(system: System, workloads: list[Workload], ballast: Ballast) -> Findings:
    findings = Findings()

    def miscount() -> str | None:
        total = sum(system.servers.ask(system.servers.leader(shard), "DBSIZE") for shard in SHARDS)
        return None if total == findings.keys else f"the shards hold {total} keys, but clients find {findings.keys}"

    problems = [await_no_problem(system.unsettled, HEALING_SECONDS)]
    try:
        client = connect(timeout=20)
        for workload in workloads:
            for slot in SLOTS:
                workload.check(client, slot, findings)
        ballast.check(client, findings)
        problems.append(await_no_problem(miscount, 10))
    except CLIENT_ERRORS as error:
        problems.append(f"not all keys can be read, so the figures are incomplete: {error!r}")
    problems.append(await_no_problem(system.divergence, 10))
    system.servers.kill(HOSTS)
    findings.violations[:0] = [*filter(None, problems), *system.servers.crashes]
    return findings


def run_here(system: System, seed: int, seconds: float) -> Report:
    """One run, in namespaces of its own. They end all its processes."""
    logging.basicConfig(filename=system.servers.directory / "clients.log", format="%(asctime)s %(message)s")
    connect_hosts()
    system.servers.start(HOSTS)
    system.found()
    if problem := await_no_problem(system.unsettled, FOUNDING_SECONDS):
        raise RuntimeError(f"the cluster does not start: {problem}")
    ballast, operator = Ballast(), Operator(system, seed)
    ballast.write(connect(timeout=20))
    workloads, nemesis = [Sets(), Counters(), Queues()], Nemesis(system, operator)
    torment(nemesis, workloads, seed, seconds)
    findings = inspect(system, workloads, ballast)

    gaps = [f"this fault never happened: {kind.value}" for kind in Kind if kind not in nemesis.happened]
    gaps += [f"no write was acknowledged: {type(workload).__name__}" for workload in workloads
             if not any(ledger.replies for ledger in workload.ledgers.values())]
    if not operator.completed:
        gaps.append("no move was completed")
    if not nemesis.during_moves:
        gaps.append("no fault has hit a move")
    figures = [findings.acknowledged, findings.unknown, findings.lost, operator.completed, system.rollbacks(),
               len(nemesis.happened), nemesis.during_moves]
    return Report(figures, findings.violations, gaps)


def run_isolated(name: str, program: str, seed: int, seconds: float, directory: Path) -> Report:
    unshare = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
    if os.geteuid() != 0:
        unshare.append("--map-root-user")
    # Debian has some tools only in the path of root.
    environment = dict(os.environ, PATH=f"{os.environ['PATH']}:/usr/sbin:/sbin")
    command = [*unshare, sys.executable, __file__, f"--system={name}", f"--seeds={seed}", f"--seconds={seconds}",
               "--inside", program, str(directory), os.readlink("/proc/self/ns/net")]
    if status := subprocess.run(command, env=environment).returncode:
        return Report([], [], [f"the run broke off with the status {status}"])
    return Report(**json.loads((directory / "report.json").read_text()))


def print_row(cells: list[object]) -> None:
    print("  ".join(f"{cell:>{len(column)}}" for cell, column in zip(cells, COLUMNS)), flush=True)


def run_all(name: str, seeds: list[int], seconds: float, keeps_logs: bool) -> int:
    program = os.path.abspath(binary(ROOT)) if name == "kv" else RedisCluster.find_program()
    reports, remarks = [], []
    print_row([*COLUMNS])
    for seed in seeds:
        directory = Path(tempfile.mkdtemp(prefix=f"shards-{name}-{seed}-"))
        report = run_isolated(name, program, seed, seconds, directory)
        reports.append(report)
        print_row([name, seed, *report.figures])
        remarks += [f"seed {seed}: {remark}" for remark in report.violations[:5] + report.gaps]
        if report.violations or report.gaps or keeps_logs:
            remarks.append(f"seed {seed}: {len(report.violations)} violations; see {directory}")
        else:
            shutil.rmtree(directory)
    for remark in remarks:
        print(remark)
    if any(report.violations for report in reports):
        return VIOLATED
    return INCONCLUSIVE if any(report.gaps for report in reports) else 0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--system", choices=SYSTEMS, default="kv")
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3], help="one run for each")
    parser.add_argument("--seconds", type=float, default=60, help="length of the schedule of faults")
    parser.add_argument("--keep-logs", action="store_true", help="also those of runs that pass")
    parser.add_argument("--inside", nargs=3, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if not arguments.inside:
        sys.exit(run_all(arguments.system, arguments.seeds, arguments.seconds, arguments.keep_logs))
    program, directory, outer_network = arguments.inside
    if os.getpid() != 1 or os.readlink("/proc/self/ns/net") == outer_network:
        parser.error("--inside would change the network of the machine")
    # The first process of a namespace ignores the signals that it does not handle.
    signal.signal(signal.SIGTERM, lambda *_: os._exit(INCONCLUSIVE))
    report = run_here(SYSTEMS[arguments.system](program, Path(directory)), arguments.seeds[0], arguments.seconds)
    Path(directory, "report.json").write_text(json.dumps(dataclasses.asdict(report), indent=2))


if __name__ == "__main__":
    main()
