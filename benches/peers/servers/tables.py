"""Turns measurements into the tables of the manual.

`results` has a list of rounds for each row, and a round has a sample for each server, by its name.
"""

import math
import statistics
from typing import NamedTuple

from page import table


class Sample(NamedTuple):
    """Requests a second, their latencies, and what one request costs the leader, or all processes together."""
    rate: float
    p50_ms: float
    p99_ms: float
    cpu_us: float
    leader_cpu_us: float
    written_bytes: float
    system_calls: float


def label(row):
    """The name of a row, with its command as code."""
    command = row.replace(",", " ").split()[0]
    return row.replace(command, f"`{command}`", 1) if command.isupper() else row


def figure(value, form):
    """A figure that could not be measured is an empty cell."""
    return "" if math.isnan(value) else format(value, form)


def middle_round(rounds, server, base):
    """The round with the median ratio of two rates. Medians of single rates could contradict that ratio."""
    def key(one):
        return one[server].rate / (one[base].rate if base in one else 1)

    return sorted(rounds, key=key)[(len(rounds) - 1) // 2]


def ratio(rounds, server, base, field="rate"):
    """The median, lowest and highest ratio of two figures within a round."""
    if server not in rounds[0] or base not in rounds[0]:
        return ""
    # A very short turn may take less CPU time than the kernel counts.
    if not all(getattr(one[base], field) for one in rounds):
        return ""
    ratios = [getattr(one[server], field) / getattr(one[base], field) for one in rounds]
    return f"{statistics.median_low(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def throughput(results, titles, base, peer=None):
    """`titles` has the heading of each server. The first server is compared with `peer` and with `base`.

    The rates of a row agree with its first ratio.
    """
    bases = list(filter(None, [peer, base]))
    first = next(iter(titles))
    rows = []
    for row, rounds in results.items():
        rates = {server: sample.rate for server, sample in middle_round(rounds, first, peer if peer in rounds[0] else base).items()}
        cells = {server: f"**{rate:,.0f}**" if rate == max(rates.values()) else f"{rate:,.0f}" for server, rate in rates.items()}
        rows.append([label(row), *(ratio(rounds, first, other) for other in bases), *(cells.get(server) for server in titles)])
    return table(["workload", *(f"{titles[first]} / {titles[other]}" for other in bases), *titles.values()], rows)


def latency(results, titles, base):
    """The latencies are from the round with the median ratio to `base`. The median CPU time leaves out a rare checkpoint."""
    def cells(rounds, server):
        if server not in rounds[0]:
            return ["", "", ""]
        sample = middle_round(rounds, next(iter(titles)), base)[server]
        cpu_us = statistics.median(one[server].leader_cpu_us for one in rounds)
        return [figure(sample.p50_ms, ".2f"), figure(sample.p99_ms, ".2f"), figure(cpu_us, ".1f")]

    heads = [head for title in titles.values() for head in (f"{title}: p50", "p99", "CPU")]
    rows = [[label(row), *(cell for server in titles for cell in cells(rounds, server))] for row, rounds in results.items()]
    return table(["workload", *heads], rows)


def cpu_ratios(results, titles, base):
    """The CPU time of each leader for a request, as a multiple of that of `base` in the same round."""
    others = [server for server in titles if server != base]
    rows = [[label(row), *(ratio(rounds, server, base, "leader_cpu_us") for server in others)] for row, rounds in results.items()]
    return table(["workload", *(f"{titles[server]} / {titles[base]}" for server in others)], rows)


def costs(results, titles):
    """The costs of all processes are means, so that every checkpoint counts."""
    def cell(rounds, server, field, form):
        return figure(statistics.fmean(getattr(one[server], field) for one in rounds), form) if server in rounds[0] else ""

    fields = [("CPU, µs", "cpu_us", ".1f"), ("bytes", "written_bytes", ",.0f"), ("syscalls", "system_calls", ".1f")]
    heads = [title if position else f"{what}: {title}" for what, _, _ in fields for position, title in enumerate(titles.values())]
    rows = [[label(row), *(cell(rounds, server, field, form) for _, field, form in fields for server in titles)]
            for row, rounds in results.items()]
    return table(["workload", *heads], rows)


def variants(results, titles):
    """Only ratios to the default settings, whose rates stand in `throughput`."""
    rows = [[label(row), *(ratio(rounds, server, "kv") for server in titles)] for row, rounds in results.items()]
    return table(["workload", *(f"{title} / default" for title in titles.values())], rows)


def failover(results):
    """A result is a pair of seconds and elections."""
    rows = []
    for row, pairs in results.items():
        times, elections = zip(*pairs)
        rows.append([row, *(f"{1000 * of(times):,.0f}" for of in (statistics.median, min, max)), f"{statistics.fmean(elections):.1f}"])
    return table(["the leader", "median", "min", "max", "terms per failover"], rows)
