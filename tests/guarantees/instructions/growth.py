#!/usr/bin/env python3
"""Fails if the instructions of a command grow faster with its data than the complexity in `COMMAND DOCS` allows.

One node runs each row of benches/command_rows.txt under callgrind, at two sizes. The arguments of a row do not grow. So it may grow like
its data only if one of its commands names the size of the data in its complexity.
"""

import argparse
import contextlib
import re
import subprocess
import sys
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[3] / "benches"))
from command_rows import ROOT, Stage, commands_of, read_scenes, read_table

# isort: split
import launcher
from client import Client

# Both are beyond the packed forms of collections, and the chunks of strings.
SIZES = (1000, 16_000)
# What a logarithm and a deeper tree may add.
MARGIN = 2.5
LINEAR = re.compile(r"O\(n|of the (sources|values?|range|data)|size of|\(keys\)|near the area|\(rows\)")
REPETITIONS_COUNT = 200
LINEAR_REPETITIONS_COUNT = 2
OPTIONS = ["--election-timeout-ms=5000", "--write-timeout-ms=600s", "--script-timeout-ms=600s", "--audit-bytes-per-second=0",
           "--scrub-bytes-per-second=0", "--checkpoint-log-bytes=100gb"]


def take_instructions(cluster):
    """The instructions since the last call."""
    subprocess.run(["vgdb", f"--pid={cluster.processes[1].pid}", "dump"], capture_output=True, check=True, timeout=600)
    [dump] = Path(cluster.dir).glob("counts.*")
    count = int(re.search(rb"^totals: (\d+)", dump.read_bytes(), re.MULTILINE)[1])
    dump.unlink()
    return count


def count_rows(cluster, scene, size, is_linear):
    """The instructions for one repetition of each row."""
    stage = Stage(cluster.ports[1], scene, size)
    client = Client(stage.port)
    counts = {}
    for row in scene.rows:
        repetitions_count = LINEAR_REPETITIONS_COUNT if is_linear[row] else REPETITIONS_COUNT
        # The first request may pay for the rows before it.
        client.pour(stage.prepare(row, 1))
        take_instructions(cluster)
        client.pour(stage.prepare(row, repetitions_count))
        counts[row] = take_instructions(cluster) // repetitions_count
    return counts


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="kv-node")
    parser.add_argument("--scenes", default="", metavar="REGEX", help="only the scenes whose names match")
    args = parser.parse_args()

    failures = []
    with contextlib.closing(launcher.Cluster(ROOT, count=1, options=OPTIONS, program=args.program, starts=False)) as cluster:
        valgrind = ["valgrind", "--tool=callgrind", "--fair-sched=yes", f"--callgrind-out-file={cluster.dir}/counts"]
        cluster.start(1, [*valgrind, "--trace-children=yes", "--toggle-collect=*Compactable>::compact", "--collect-atstart=yes"])
        cluster.leader(180)
        Client(cluster.ports[1]).ask("CONFIG", "SET", "slowlog-log-slower-than", -1)
        table = read_table(cluster.ports[1])

        for scene in (scene for scene in read_scenes()[0] if scene.steps and re.search(args.scenes, scene.name)):
            is_linear = {row: any(LINEAR.search(command.complexity) for command in commands_of(row, table)) for row in scene.rows}
            small, large = (count_rows(cluster, scene, size, is_linear) for size in SIZES)
            for row in scene.rows:
                factor_max = MARGIN * (SIZES[1] / SIZES[0] if is_linear[row] else 1)
                line = f"{scene.name}: {row}: {small[row]:,} and {large[row]:,} instructions; {factor_max:g} times as many are allowed"
                print(line, flush=True)
                if not 0 < large[row] <= small[row] * factor_max:
                    failures.append(line)
    if failures:
        sys.exit("\n".join(["These rows grow faster than documented:", *failures]))


if __name__ == "__main__":
    main()
