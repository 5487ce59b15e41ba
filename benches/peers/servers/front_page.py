#!/usr/bin/env python3
"""Makes the README's table of speed and its charts from the tables of docs/benchmarks.md. It measures nothing.

`run.py`, `lost_writes.py` and `noticed.py` do this with `--page`. Run it after you have edited one of those tables by hand.
"""

import chart
import page
from servers import ROOT

BENCHMARKS, README, CHART = ROOT / "docs/benchmarks.md", ROOT / "README.md", ROOT / "docs/images/lost-writes.svg"
NOTICED_CHART = ROOT / "docs/images/noticed.svg"
RATIO = "kv / Valkey"
# The README's heading for each column of the benchmarks that it shows.
RATIOS = {"kv / `WAITAOF`": "kv / replicated Valkey", RATIO: "kv / one Valkey"}
SERVERS = {"kv": "kv", "`WAITAOF`": "replicated Valkey", "Valkey": "one Valkey", "etcd": "etcd, three nodes"}
WORKLOADS = ("`SET`, 64 clients", "`SET`, 64 clients, pipeline of 16", "`HSET`, 64 clients", "`SET`, 1 client", "`GET`, 64 clients", "`GET`, 1 client")


def number(cell):
    """The first figure of a cell."""
    return float(cell.split()[0].strip("*").replace(",", ""))


def worst(rows):
    return min(rows, key=lambda name: number(rows[name][RATIO]))


def speed_row(name, cells):
    """The highest rate is bold. In the benchmarks, that can be one of a column that is left out here."""
    rates = [cells.get(server, "").strip("*") for server in SERVERS]
    highest = max(filter(None, rates), key=number)
    return [name, *map(cells.get, RATIOS), *(f"**{rate}**" if rate == highest else rate for rate in rates)]


def speed(benchmarks):
    """The usual workloads, and the worst row of both the throughput and the mixed workload."""
    throughput = page.read_table(benchmarks, "<!-- throughput -->")
    mixed = page.read_table(benchmarks, "## A mixed workload on one connection")
    rows = [speed_row(name, throughput[name]) for name in dict.fromkeys([*WORKLOADS, worst(throughput)])]
    rows.append(speed_row(f"mixed: {worst(mixed)}", mixed[worst(mixed)]))

    ms = {name: f"{cells['median']} ms" for name, cells in page.read_table(benchmarks, "<!-- failover -->").items()}
    return (f"{page.table(['workload', *RATIOS.values(), *SERVERS.values()], rows)}\n\n"
            f"Writes pause for {ms['is killed']} when the leader is killed, and for {ms['hangs']} when it hangs. "
            f"Under full load, the pauses are {ms['is killed under load']} and {ms['hangs under load']}.")


def draw_lost_writes(path, benchmarks):
    lost = page.read_table(benchmarks, "<!-- lost-writes -->")
    resumed = page.read_table(benchmarks, "<!-- resumed-writes -->")
    systems = {}
    for system, trials in resumed.items():
        faults = {fault: (int(number(lost[system][fault])), number(cell) > 0) for fault, cell in trials.items()}
        systems[system] = chart.Losses(int(number(lost[system]["all confirmed writes"])), faults)

    # Each cell has the form "4 of 5".
    trials_count = next(cell.split()[-1] for trials in resumed.values() for cell in trials.values())
    chart.draw_losses(path, f"Confirmed writes lost in {trials_count} trials of each fault", systems)


def draw_noticed(path, benchmarks):
    """Only the sums, whose names are bold. Each of their cells but the first has the form "4 of 5"."""
    rows = page.read_table(benchmarks, "<!-- noticed -->")
    groups = {}
    for system, cells in rows.items():
        if system.startswith("**"):
            faults_count = cells.pop("faults")
            for event, cell in cells.items():
                groups.setdefault(event, {})[system.strip("*")] = [int(number(part)) for part in cell.split(" of ")]
    chart.draw_shares(path, f"What redis-py noticed of {faults_count} failovers", groups)


def update():
    benchmarks = BENCHMARKS.read_text("utf-8")
    page.update(README, {"speed": speed(benchmarks)})
    draw_lost_writes(CHART, benchmarks)
    draw_noticed(NOTICED_CHART, benchmarks)


if __name__ == "__main__":
    update()
