#!/usr/bin/env python3
"""Measures this store beside Valkey, Redis and etcd, and prints tables for docs/benchmarks.md.

    benches/peers/servers/run.py                   throughput, latency, and what each request costs
    benches/peers/servers/run.py --page            every table of that page and its chart, in about 90 minutes
    benches/peers/servers/run.py --grow clients    how they change with 1 to 1,024 clients
    benches/peers/servers/run.py --grow nodes      ... with 1, 3, 5 and 7 nodes
    benches/peers/servers/run.py --grow keys       ... with ten thousand to ten million keys
    benches/peers/servers/run.py --failures        memory, restarts, lost followers and failover
    benches/peers/servers/run.py --chart FILE      also draws the throughput as an SVG file

The servers get their load in turns, each while the others are idle, and every write is
synced before it is confirmed. A server that is not installed is skipped. REDIS_SERVER
and VALKEY_SERVER name other programs than those in PATH.
"""

import argparse
import contextlib
import datetime
import itertools
import os
import platform
import resource
import signal
import statistics
import subprocess
import sys
import tempfile
from typing import NamedTuple

import chart
import costs
import failures
import shapes
from servers import REQUESTS, ROOT, SERVERS, VALUE, Valkey, binary, call

KEYS = 1_000_000
# The rows of the chart, if they are measured.
HEADLINE = ("SET, 256 clients", "SET, 64 clients, pipeline of 16", "GET, 64 clients")
# The shapes of data in the memory table of `--page`. All of them would take twice as long.
PAGE_SHAPES = ("strings of 1 byte, keys of 7", "strings of 100 bytes", "strings of 17,000 bytes", "strings of 1 byte with TTLs, keys of 64",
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


class Sample(NamedTuple):
    """Requests a second, their latencies, and what one request costs the leader, or all processes together."""
    rate: float
    p50_ms: float
    p99_ms: float
    cpu_us: float
    leader_cpu_us: float
    written_bytes: float
    system_calls: float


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
    spent = (now - then for now, then in zip(costs.used(server.pids(), leader, place), before))
    return Sample(*speed, *(cost / count for cost in spent), calls)


def run(servers, rows, rounds, seconds, place):
    """Returns the samples of each server and row. The turns of a row are close in time, because machines drift."""
    samples = {(server, case): [] for server in servers for case in rows if server.takes(case)}
    for (nodes, keys), group in itertools.groupby(rows, key=lambda case: (case.nodes, case.keys)):
        with contextlib.ExitStack() as stack:
            running = {server: stack.enter_context(server(place, nodes, keys)) for server in servers}
            for case in group:
                plans = {server: prepare(running[server], case, seconds) for server in servers if (server, case) in samples}
                for number, server in itertools.product(range(rounds), plans):
                    sample = take_turn(running[server], case, *plans[server], place)
                    samples[server, case].append(sample)
                    say(f"{case.name}: round {number + 1}: {server.name}: {sample.rate:,.0f} a second")
    return samples


def summary(samples):
    """One sample with the median speed and the mean costs: a checkpoint happens in few turns, and must count."""
    figures = Sample(*zip(*samples))
    medians = Sample(*map(statistics.median, figures))
    means = {cost: statistics.fmean(getattr(figures, cost)) for cost in ("cpu_us", "leader_cpu_us", "written_bytes")}
    return medians._replace(**means)


def ratio(samples, others):
    """Median, lowest and highest ratio of the rates in one round."""
    ratios = [one.rate / other.rate for one, other in zip(samples, others)]
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def print_table(corner, heads, rows, cells):
    """`cells` gives those of one row."""
    print(f"| {corner} |", " | ".join(heads), "|\n|---|" + "--:|" * len(heads))
    for case in rows:
        print(f"| {case.name} |", " | ".join(cells(case)), "|")
    print()


def print_rates(servers, rows, results, samples):
    """Requests a second, and how the first server compares with the others."""
    first, *others = servers

    def cells(case):
        rates = [results[server, case].rate if (server, case) in results else 0 for server in servers]
        yield from ("" if not rate else f"**{rate:,.0f}**" if rate == max(rates) else f"{rate:,.0f}" for rate in rates)
        for other in others:
            yield ratio(samples[first, case], samples[other, case]) if (other, case) in samples else ""

    heads = [server.title for server in servers] + [f"{first.name} / {other.name}" for other in others]
    print_table("requests a second", heads, rows, cells)


def print_figures(corner, servers, rows, results, form):
    """A table of some fields of each sample. A figure that could not be measured is a dash."""
    def cell(sample):
        return form.format_map(sample._asdict()).replace("nan", "-") if sample else ""

    print_table(corner, [server.title for server in servers], rows,
                lambda case: (cell(results.get((server, case))) for server in servers))


def machine(directory, servers):
    """This machine, the date, and the versions of the servers."""
    with open("/proc/cpuinfo") as info:
        processor = next((line.split(": ")[1].strip() for line in info if line.startswith("model name")), "unknown")
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    file_system = call(["df", "--output=fstype", directory]).split()[-1]
    versions = ", ".join(server.version() for server in servers)
    return (f"{datetime.date.today()}: {os.cpu_count()} cores of {processor}, {memory:.0f} GB, {file_system}, "
            f"Linux {platform.release()}. {versions}.")


def measure_page(rounds, seconds):
    """Runs all measurements of docs/benchmarks.md in its order, with one build."""
    here = ["benches/peers/servers/run.py", "--rounds", rounds, "--seconds", seconds, "--only", "kv"]
    data_types = ["benches/peers/servers/data_types.py", "--server", Valkey.programs[0], "--rounds", rounds]
    failover = ["benches/failover.py", "--rounds", 8, "--load-seconds", 0]
    commands = [
        [*here, "kv1", "valkey", "waitaof", "etcd", "--chart", "docs/images/throughput.svg"],
        [*here, "zones", "--rows", "1 client", "SET, 64 clients", "script, 64 clients"],
        [*here, "short-lease", "lease", "valkey", "--rows", "GET, 1 client", "GET, 64 clients"],
        [*data_types, "libraries", "huge", "growth", "expiry", "eviction", "fanout"],
        failover,
        [*failover, "--loaded"],
        [*failover, "--", "--short-lease-reads"],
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


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    table = parser.add_mutually_exclusive_group()
    table.add_argument("--grow", choices=["clients", "nodes", "keys"], help="what grows from row to row")
    table.add_argument("--failures", action="store_true", help="memory, restarts, lost followers and failover")
    table.add_argument("--page", action="store_true", help="every table of docs/benchmarks.md, and its chart")
    parser.add_argument("--only", nargs="+", choices=[server.name for server in SERVERS], help="only these servers")
    parser.add_argument("--rows", nargs="+", metavar="TEXT", help="only the rows whose names end with one of these")
    parser.add_argument("--chart", metavar="FILE", help="draw the throughput as an SVG file")
    parser.add_argument("--rounds", type=int, default=5, help="turns of each server for each row (default: 5)")
    parser.add_argument("--seconds", type=float, default=3, help="time for each row and turn (default: 3)")
    return parser.parse_args()


def main():
    options = arguments()
    # Servers and files are removed also when this program is asked to end.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    if options.page:
        return measure_page(options.rounds, options.seconds)
    # For 1,024 clients.
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    wanted = options.only or [server.name for server in SERVERS if server.is_default]
    needed = "keys" if options.failures else options.grow or "clients"
    servers = [server for server in SERVERS if server.name in wanted and needed in server.grows]
    for server in [server for server in servers if not server.is_installed()]:
        say(f"skipped: {server.name}: it needs {server.packages}")
        servers.remove(server)
    if not servers:
        sys.exit("nothing to measure")
    place = os.environ.get("PEERS_DIR") or ROOT / "target"
    os.makedirs(place, exist_ok=True)
    print(machine(place, servers), "\n")
    with tempfile.TemporaryDirectory(prefix="servers-", dir=place) as directory:
        if options.failures:
            return failures.compare(servers, Case("SET", "SET"), options.rounds, options.seconds, directory)
        rows = [case for case in cases(options.grow) if case.name.endswith(tuple(options.rows or [""]))]
        rows = [case for case in rows if servers[0].takes(case)]
        samples = run(servers, rows, options.rounds, options.seconds, directory)
    results = {key: summary(found) for key, found in samples.items()}
    print_rates(servers, rows, results, samples)
    print_figures("p50 and p99, ms", servers, rows, results, "{p50_ms:.2f}, {p99_ms:.2f}")
    print_figures("CPU time of the leader, us", servers, rows, results, "{leader_cpu_us:.1f}")
    print_figures("CPU time, bytes written, system calls", servers, rows, results,
                  "{cpu_us:.1f} us, {written_bytes:,.0f} B, {system_calls:.1f}")
    if options.chart:
        rates = {case.name: {server.title: results[server, case].rate for server in servers if (server, case) in results}
                 for case in [case for case in rows if case.name in HEADLINE] or rows}
        chart.draw(options.chart, rates)


if __name__ == "__main__":
    main()
