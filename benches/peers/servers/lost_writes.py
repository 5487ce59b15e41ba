#!/usr/bin/env python3
"""Puts kv and Valkey under the same faults, and counts the confirmed writes that each one loses.

    benches/peers/servers/lost_writes.py                        prints the table of docs/benchmarks.md
    benches/peers/servers/lost_writes.py --page                 writes it into that page, and draws the chart
    benches/peers/servers/lost_writes.py --systems kv sentinel --faults cut --rounds 1

Each trial starts a new cluster in a private network namespace, and makes one fault while clients write. It needs
`unshare`, `ip`, `nft`, and either root or unprivileged user namespaces. KV_NODE_BINARY and VALKEY_SERVER name the
servers; otherwise kv-node is built. The exit status is 1 if kv has lost a write, or if a trial could not be completed.
"""

import argparse
import concurrent.futures
import contextlib
import itertools
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from typing import NamedTuple

import front_page
import page
from replicated import MACHINES, SYSTEMS, Connection, ErrorReply
from servers import ROOT, Valkey, binary, call

CLIENTS_COUNT = 10
WRITE_EVERY_SECONDS = 0.02
# Half of the clients have each timeout: one that ends within a fault, and one that outlasts it.
TIMEOUTS_SECONDS = (2, 20)
CALM_SECONDS = 2
FAULT_SECONDS = 10
LAG_SECONDS = 1


def crash(system, primary):
    system.crash(primary)
    yield
    system.boot(primary)


def pause(system, primary):
    system.signal(primary, signal.SIGSTOP)
    yield
    system.signal(primary, signal.SIGCONT)


def cut(system, primary):
    system.cut_off(primary)
    yield
    system.reconnect()


def outage(system, primary):
    """One replica falls behind, and then all machines crash. The primary is the last to return."""
    replicas = [machine for machine in MACHINES if machine != primary]
    system.cut_off(random.choice(replicas))
    time.sleep(LAG_SECONDS)
    system.crash(*MACHINES)
    system.reconnect()
    system.boot(*replicas)
    yield
    system.boot(primary)


FAULTS = {fault.__name__: contextlib.contextmanager(fault) for fault in (crash, pause, cut, outage)}
FAULT_TITLES = {"crash": "primary crashes", "pause": "primary pauses", "cut": "primary is cut off", "outage": "replica lags, all crash"}


class Outcome(NamedTuple):
    confirmed: int
    lost: int
    # Whether another machine confirmed a write while the primary was away.
    has_resumed: bool


class Clients:
    """Each write sets a key of its own. The clients move to a new primary as soon as two machines name it."""

    def __init__(self, system, primary):
        self.system = system
        self.primary = primary
        # The key of each confirmed write, and the machine that has confirmed it.
        self.confirmed = []
        self.is_over = threading.Event()
        self.pool = concurrent.futures.ThreadPoolExecutor(CLIENTS_COUNT + 1)
        self.tasks = [self.pool.submit(self.follow), *(self.pool.submit(self.write, client) for client in range(CLIENTS_COUNT))]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.is_over.set()
        for task in self.tasks:
            task.result()

    def follow(self):
        while not self.is_over.wait(0.1):
            self.primary = self.system.primary() or self.primary

    def write(self, client):
        keys = (f"{{b}}:{client}:{number}" for number in itertools.count())
        while not self.is_over.wait(0.1 * random.random()):
            with (
                contextlib.suppress(OSError, ErrorReply),
                Connection(self.primary, seconds_max=TIMEOUTS_SECONDS[client % 2]) as connection,
            ):
                while connection.machine == self.primary and not self.is_over.is_set():
                    key = next(keys)
                    due = time.monotonic() + WRITE_EVERY_SECONDS
                    if is_confirmed(connection, key, self.system.replicas_awaited):
                        self.confirmed.append((key, connection.machine))
                    time.sleep(max(0, due - time.monotonic()))


def is_confirmed(connection, key, replicas_awaited):
    if not replicas_awaited:
        return connection.ask(f"SET {key} 1") == ["OK"]
    reply, (local_count, replicas_count) = connection.ask(f"SET {key} 1", f"WAITAOF 1 {replicas_awaited} 0")
    return reply == "OK" and local_count == 1 and replicas_count >= replicas_awaited


def count_missing(connection, keys):
    batches = (keys[first:first + 500] for first in range(0, len(keys), 500))
    return sum(connection.ask("MGET " + " ".join(batch))[0].count(None) for batch in batches)


def run_trial(system_name, fault, place):
    """Runs in namespaces of its own, so all servers end with it."""
    system = SYSTEMS[system_name](place)
    system.settle()
    # The periodic messages of a new cluster need a moment to reach every server.
    time.sleep(CALM_SECONDS)
    with Clients(system, system.settle()) as clients:
        # The periodic work of the servers must not always be in the same phase.
        time.sleep(CALM_SECONDS + random.random())
        primary = system.settle()
        if not clients.confirmed:
            raise RuntimeError("no write was confirmed before the fault")
        with FAULTS[fault](system, primary):
            before = len(clients.confirmed)
            time.sleep(FAULT_SECONDS)
            has_resumed = any(machine != primary for _, machine in clients.confirmed[before:])
        time.sleep(CALM_SECONDS)
    keys = [key for key, _ in clients.confirmed]
    with Connection(system.settle(), seconds_max=30) as connection:
        return Outcome(len(keys), count_missing(connection, keys), has_resumed)


def isolated(script, system, fault):
    """Runs `script --trial` in new namespaces. Returns the JSON that it prints, and the directory with its files."""
    parent = os.environ.get("PEERS_DIR") or ROOT / "target"
    os.makedirs(parent, exist_ok=True)
    place = tempfile.mkdtemp(prefix=f"trial-{system}-{fault}-", dir=parent)
    user = [] if os.geteuid() == 0 else ["--user", "--map-root-user"]
    command = ["unshare", *user, "--net", "--pid", "--fork", "--kill-child", sys.executable, script, "--trial", system, fault, place]
    try:
        return json.loads(call(command, seconds_max=600)), place
    except subprocess.SubprocessError:
        sys.exit(f"a trial has failed; its logs are in {place}")


def isolated_trial(system, fault, number):
    """The files of a trial are kept if it fails, or if kv loses a write."""
    fields, place = isolated(__file__, system, fault)
    outcome = Outcome(*fields)
    print(f"round {number + 1}: {system}, {fault}: {outcome.lost:,} of {outcome.confirmed:,} lost"
          f"{'' if outcome.has_resumed else ', no writes meanwhile'}", file=sys.stderr, flush=True)
    if system == "kv" and outcome.lost:
        print(f"its files are in {place}", file=sys.stderr)
    else:
        shutil.rmtree(place)
    return outcome


def tables(outcomes):
    """`outcomes` has the list of trials for each system and fault."""
    faults = [FAULT_TITLES[fault] for fault in next(iter(outcomes.values()))]
    losses, resumptions = [], []
    for system, by_fault in outcomes.items():
        title = SYSTEMS[system].title
        confirmed = sum(trial.confirmed for trials in by_fault.values() for trial in trials)
        losses.append([title, *map(losses_cell, by_fault.values()), f"{confirmed:,}"])
        resumptions.append([title, *(f"{sum(trial.has_resumed for trial in trials)} of {len(trials)}" for trials in by_fault.values())])
    return {
        "lost-writes": page.table(["confirmed writes that were lost", *faults, "all confirmed writes"], losses),
        "resumed-writes": page.table(["trials in which writes resumed", *faults], resumptions),
    }


def losses_cell(trials):
    counts = [trial.lost for trial in trials]
    return f"{sum(counts):,} ({min(counts):,} to {max(counts):,})" if any(counts) else "0"


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=list(FAULTS))
    parser.add_argument("--rounds", type=int, default=5, help="trials of each system and fault (default: %(default)s)")
    parser.add_argument("--parallel", type=int, default=4, help="trials at once (default: %(default)s)")
    parser.add_argument("--page", action="store_true", help="update docs/benchmarks.md and docs/images/lost-writes.svg")
    parser.add_argument("--trial", nargs=3, help=argparse.SUPPRESS)
    return parser.parse_args()


def prepare(systems):
    """Exits unless the programs for these systems are installed, and builds kv-node once for all trials."""
    # Debian has `ip` and `nft` only in the path of root.
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    needed = ["unshare", "ip", "nft", *([] if systems == ["kv"] else Valkey.programs[:1])]
    if missing := [program for program in needed if not shutil.which(program)]:
        sys.exit(f"not installed: {', '.join(missing)}. `.ci/setup` installs them.")
    if "kv" in systems:
        os.environ["KV_NODE_BINARY"] = str(binary(ROOT))


def main():
    options = arguments()
    if options.trial:
        print(json.dumps(run_trial(*options.trial)))
        return 0
    prepare(options.systems)
    trials = [(system, fault, number) for number in range(options.rounds) for fault in options.faults for system in options.systems]
    outcomes = {system: {fault: [] for fault in options.faults} for system in options.systems}
    with concurrent.futures.ThreadPoolExecutor(options.parallel) as pool:
        for (system, fault, _), outcome in zip(trials, pool.map(isolated_trial, *zip(*trials))):
            outcomes[system][fault].append(outcome)
    results = tables(outcomes)
    print(*results.values(), sep="\n\n")
    if options.page:
        page.update(front_page.BENCHMARKS, results)
        front_page.update()
    return int(any(trial.lost for trials in outcomes.get("kv", {}).values() for trial in trials))


if __name__ == "__main__":
    sys.exit(main())
