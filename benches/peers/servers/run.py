#!/usr/bin/env python3
"""Measures this store beside Valkey, Redis and etcd, and prints tables for docs/benchmarks.md.

    benches/peers/servers/run.py                   throughput, latency, and what each request costs
    benches/peers/servers/run.py --page            writes the tables of that page, its chart, and the README's figures
    benches/peers/servers/run.py --long            prints further tables: large data, memory and shards
    benches/peers/servers/run.py --grow clients    how they change with 1 to 1,024 clients
    benches/peers/servers/run.py --grow nodes      ... with 1, 3, 5 and 7 nodes
    benches/peers/servers/run.py --grow keys       ... with ten thousand to ten million keys
    benches/peers/servers/run.py --failures        memory, restarts, lost followers and failover
    benches/peers/servers/run.py --chart FILE      also draws the throughput as an SVG file

The servers get their load in turns, each while the others are idle, and every write is synced before
it is confirmed. A round that the control measurement finds disturbed is repeated, and the run fails if
the machine does not get quiet. A server that is not installed is skipped, but `--page` needs all of its
servers. KV_NODE_BINARY, VALKEY_SERVER, VALKEY_BENCHMARK, REDIS_SERVER and ETCD name other programs.
`--only kv baseline` compares this build with the kv-node in KV_BASELINE_BINARY.
"""

import argparse
import contextlib
import datetime
import functools
import os
import platform
import resource
import signal
import subprocess
import sys
import tempfile
import time
from typing import NamedTuple

import chart
import costs
import failures
import front_page
import page
import shapes
import tables
from rounds import Control, Machine, NeverQuiet
from servers import REQUESTS, ROOT, SERVERS, VALUE, Kv, Valkey, binary, call

sys.path.append(str(ROOT / "benches"))
import failover

KEYS = 1_000_000
BY_NAME = {server.name: server for server in SERVERS}
# The rows of the chart, if they are measured.
HEADLINE = ("SET, 256 clients", "SET, 64 clients, pipeline of 16", "GET, 64 clients")
# The columns and rows of `--page`.
PAGE_SERVERS = {"kv": "kv", "kv1": "kv, one node", "valkey": "Valkey", "waitaof": "`WAITAOF`", "etcd": "etcd"}
VARIANTS = {
    "leases": ({"short-lease": "`--short-lease-reads`", "lease": "`--lease-reads`"}, ("GET, 1 client", "GET, 64 clients")),
}
# For each row: the server, the signal, and whether there is load.
FAILOVERS = {
    "is killed": (Kv, signal.SIGKILL, False),
    "is killed under load": (Kv, signal.SIGKILL, True),
    "is killed, with `--short-lease-reads`": (BY_NAME["short-lease"], signal.SIGKILL, False),
    "hangs": (Kv, signal.SIGSTOP, False),
    "hangs under load": (Kv, signal.SIGSTOP, True),
}
# The shapes of data in the memory table of `--long`. All of them would take twice as long.
PAGE_SHAPES = ("strings of 1 byte, keys of 7", "strings of 100 bytes", "strings of 17,000 bytes", "strings of 1 byte with TTLs, keys of 64",
               "sessions with ids of 32 hex digits", "sessions with ids of 56 hex digits", "sessions of Django",
               "strings after churn", "hashes of 3 fields", "hashes of 1 field with a TTL", "hashes of 130 fields with TTLs",
               "lists of 10 elements", "one list", "sets of 200 members", "one sorted set", "streams of 5 entries with a group", "one stream")
assert set(PAGE_SHAPES) <= set(shapes.SHAPES), "a shape of the page was renamed"


class Case(NamedTuple):
    """A row of the tables."""
    name: str
    command: str
    clients: int = 64
    pipeline: int = 1
    nodes: int = 3
    keys: int = KEYS
    value_bytes: int = len(VALUE)


def cases(grow):
    if grow == "clients":
        counts = [1, 4, 16, 64, 256, 1024]
        return [Case(f"{command}, clients: {n:,}", command, clients=n) for command in ("SET", "GET") for n in counts]
    if grow == "nodes":
        return [Case(f"{command}, nodes: {n}", command, nodes=n) for n in (1, 3, 5, 7) for command in ("SET", "GET")]
    if grow == "keys":
        counts = [10**4, 10**5, 10**6, 10**7]
        return [Case(f"{command}, keys: {n:,}", command, keys=n) for n in counts for command in ("SET", "GET")]
    return [
        Case("SET, 1 client", "SET", 1),
        Case("SET, 16 clients", "SET", 16),
        Case("SET, 64 clients", "SET", 64),
        Case("SET, 256 clients", "SET", 256),
        Case("SET, 64 clients, pipeline of 16", "SET", 64, 16),
        Case("SET, 64 clients, pipeline of 64", "SET", 64, 64),
        Case("GET, 1 client", "GET", 1),
        Case("GET, 64 clients", "GET", 64),
        Case("GET, 64 clients, pipeline of 16", "GET", 64, 16),
        Case("SET of 4 KiB, 64 clients", "SET", 64, keys=10_000, value_bytes=4096),
        *(Case(f"{command}, 64 clients", command) for command in REQUESTS),
    ]


def prepare(server, case, seconds):
    """Warms up. Returns how many requests take so many seconds, and the system calls for each."""
    at_once = case.clients * case.pipeline
    rate, *_ = server.load(case, max(1000, 10 * at_once))
    count = max(int(rate * seconds), 10 * at_once)
    # Outside of the turns, because counting them takes time.
    few = max(count // 4, at_once)
    calls = costs.system_calls(server.pids(), lambda prefix: server.load(case, few, prefix))
    costs.wait_until_idle(server.pids())
    return count, calls / few


def take_turn(server, case, count, calls, place):
    """Makes `count` requests. Their costs include the work that the server does afterwards."""
    leader = server.leader_pid()
    before = costs.used(server.pids(), leader, place)
    speed = server.load(case, count)
    costs.wait_until_idle(server.pids())
    say(f"{case.name}: {server.name}: {speed[0]:,.0f} a second")
    spent = (now - then for now, then in zip(costs.used(server.pids(), leader, place), before))
    return tables.Sample(*speed, *(cost / count for cost in spent), calls)


def measure(servers, rows, options, control, place):
    """Returns the rounds of each row, in the form that tables.py takes."""
    results = {}
    for nodes, keys in dict.fromkeys((case.nodes, case.keys) for case in rows):
        group = [case for case in rows if (case.nodes, case.keys) == (nodes, keys)]
        with contextlib.ExitStack() as stack:
            running = [stack.enter_context(server(place, nodes, keys)) for server in servers]
            for server in running:
                costs.wait_until_idle(server.pids())
            turns = {
                case.name: {server.name: functools.partial(take_turn, server, case, *prepare(server, case, options.seconds), place)
                            for server in running if server.takes(case)}
                for case in group
            }
            results |= control.measure(turns, options.rounds)
    return {case.name: results[case.name] for case in rows}


def measure_failovers(rounds, control, place):
    """Returns the seconds and the terms of each failover, for each row."""
    def take_one(server, failure, is_loaded):
        first = failover.term(server.cluster)
        seconds = failover.fail_over(server.cluster, failure, is_loaded)
        costs.wait_until_idle(server.pids())
        return seconds, failover.term(server.cluster) - first

    results = {}
    # The nodes adapt their timeouts to past failures, so each row has a new cluster.
    for row, (server, failure, is_loaded) in FAILOVERS.items():
        with server(place, 3, 0) as running:
            played = control.measure({row: {"kv": functools.partial(take_one, running, failure, is_loaded)}}, rounds)
        results[row] = [one["kv"] for one in played[row]]
    return results


def draw(path, results, base):
    rates = {}
    for row in [row for row in results if row in HEADLINE] or results:
        shown = tables.middle_round(results[row], next(iter(results[row][0])), base)
        rates[row] = {server.title: shown[server.name].rate for server in SERVERS if server.name in shown}
    chart.draw(path, rates)


def machine(directory, servers):
    """This machine, the date, and the versions of the servers."""
    with open("/proc/cpuinfo") as info:
        processor = next((line.split(": ")[1].strip() for line in info if line.startswith("model name")), "unknown")
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    file_system = call(["df", "--output=fstype", directory]).split()[-1]
    versions = ", ".join(server.version() for server in servers)
    return (f"Measured on {datetime.date.today()} with {os.cpu_count()} cores of {processor}, {memory:.0f} GB of memory, {file_system} "
            f"and Linux {platform.release().partition('-')[0]}.\nThe servers were {versions}.")


def measure_page(options, control, place):
    """Prints each table when it is measured, but changes the pages only after the last one."""
    began = time.monotonic()
    servers = [BY_NAME[name] for name in PAGE_SERVERS]
    if missing := [f"{server.name} needs {server.packages}" for server in servers if not server.is_installed()]:
        sys.exit("not installed: " + "; ".join(missing))
    parts = {}

    def add(name, part):
        parts[name] = part
        print(f"{name}:\n\n{part}\n", flush=True)

    def columns(*names):
        return {name: PAGE_SERVERS[name] for name in names}

    rows = chosen_cases(options)
    results = measure(servers, rows, options, control, place)
    add("throughput", tables.throughput(results, PAGE_SERVERS, "valkey", "waitaof"))
    add("latency", tables.latency(results, columns("kv", "valkey"), "valkey"))
    add("costs", tables.costs(results, columns("kv", "valkey", "etcd")))
    for name, (titles, row_names) in VARIANTS.items():
        compared = [Kv, *(BY_NAME[variant] for variant in titles)]
        add(name, tables.variants(measure(compared, [case for case in rows if case.name in row_names], options, control, place), titles))
    failovers = measure_failovers(2 * options.rounds + 1, control, place)
    add("failover", tables.failover(failovers))
    add("run", f"{machine(place, [Kv, Valkey, BY_NAME['etcd']])}\n"
               f"Each workload had {options.rounds} rounds with turns of {options.seconds:g} s, "
               f"and the run took {(time.monotonic() - began) / 60:.0f} minutes.\n{control.summary()}")
    page.update(ROOT / "benches/peers/README.md", {"costs": parts.pop("costs")})
    page.update(ROOT / "docs/benchmarks.md", parts)
    front_page.update()
    draw(ROOT / "docs/images/throughput.svg", results, "valkey")


def measure_long(rounds):
    """Measures large data, memory and shards, with one build."""
    data_types = ["benches/peers/servers/data_types.py", "--server", Valkey.programs[0], "--rounds", rounds]
    commands = [
        [*data_types, "libraries", "huge", "growth", "expiry", "eviction", "fanout"],
        [*data_types, "--rest", 12, "--shapes", f"^({'|'.join(PAGE_SHAPES)})$", "memory"],
        [*data_types, "--rest", 12, "scale"],
        [*data_types, "--rest", 12, "--keys", KEYS, "scale"],
        ["benches/shards.py", "--rounds", 25],
    ]
    environment = dict(os.environ, KV_NODE_BINARY=str(binary(ROOT)))
    failed = []
    for command in ([str(word) for word in words] for words in commands):
        print("\n$", *command, flush=True)
        if subprocess.run(command, cwd=ROOT, env=environment).returncode:
            failed.append(" ".join(command))
    if failed:
        sys.exit("failed: " + "; ".join(failed))


def say(line):
    print(line, file=sys.stderr, flush=True)


def compare(options, control, place):
    wanted = options.only or [server.name for server in SERVERS if server.is_default]
    needed = "keys" if options.failures else options.grow or "clients"
    servers = [server for server in SERVERS if server.name in wanted and needed in server.grows]
    for server in [server for server in servers if not server.is_installed()]:
        say(f"skipped: {server.name}: it needs {server.packages}")
        servers.remove(server)
    if not servers:
        sys.exit("nothing to measure")
    print(machine(place, servers), "\n")
    if options.failures:
        failures.compare(servers, Case("SET", "SET"), options.rounds, options.seconds, place)
        return
    rows = [case for case in chosen_cases(options) if servers[0].takes(case)]
    results = measure(servers, rows, options, control, place)
    titles = {server.name: server.title for server in servers}
    others = list(titles)[1:]
    base = "valkey" if "valkey" in others else next(iter(others), None)
    peer = "waitaof" if "waitaof" in others and base != "waitaof" else None
    cpu_ratios = ["Ratios of that CPU time:", tables.cpu_ratios(results, titles, base)] if base else []
    print("Requests per second:", tables.throughput(results, titles, base, peer),
          "Latency in ms, and CPU time of the leader in µs:", tables.latency(results, titles, base), *cpu_ratios,
          "Costs of a request in all processes:", tables.costs(results, titles), control.summary(), sep="\n\n")
    if options.chart:
        draw(options.chart, results, base)


def chosen_cases(options):
    rows = [case for case in cases(options.grow) if case.name.endswith(tuple(options.rows or [""]))]
    return [case._replace(keys=min(case.keys, options.keys or case.keys)) for case in rows]


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    table = parser.add_mutually_exclusive_group()
    table.add_argument("--grow", choices=["clients", "nodes", "keys"], help="what grows from row to row")
    table.add_argument("--failures", action="store_true", help="memory, restarts, lost followers and failover")
    table.add_argument("--page", action="store_true", help="write the tables of docs/benchmarks.md")
    table.add_argument("--long", action="store_true", help="measure large data, memory and shards, which takes over an hour")
    parser.add_argument("--only", nargs="+", choices=[server.name for server in SERVERS], help="only these servers")
    parser.add_argument("--rows", nargs="+", metavar="TEXT", help="only the rows whose names end with one of these")
    parser.add_argument("--chart", metavar="FILE", help="draw the throughput as an SVG file")
    parser.add_argument("--rounds", type=int, default=3, help="turns of each server for each row (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=1, help="time for each row and turn (default: %(default)s)")
    parser.add_argument("--keys", type=int, help="at most so many keys, for a quick trial")
    parser.add_argument("--patience", type=float, default=6, metavar="MINUTES",
                        help="the most time for repeating disturbed rounds (default: %(default)s)")
    parser.add_argument("--no-control", action="store_true", help="accept disturbed rounds")
    options = parser.parse_args()
    if options.page and (options.only or options.rows or options.chart):
        parser.error("--page chooses its servers, rows and chart itself")
    return options


def main():
    options = arguments()
    # Servers and files are removed also when this program is asked to end.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    if options.long:
        measure_long(options.rounds)
        return
    # For 1,024 clients.
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    parent = os.environ.get("PEERS_DIR") or ROOT / "target"
    os.makedirs(parent, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="servers-", dir=parent) as place:
        control = Control(Machine(place), 60 * options.patience, say, is_strict=not options.no_control)
        try:
            (measure_page if options.page else compare)(options, control, place)
        except NeverQuiet as error:
            sys.exit(f"FAILED: {error}. No page was changed. Stop other programs, or allow more time with --patience.")


if __name__ == "__main__":
    main()
