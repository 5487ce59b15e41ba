"""Alternating rounds under a control measurement, which finds the disturbed ones and repeats them.

In a round, each server takes one turn. Before and after each turn, a probe times a fixed piece of work on the idle machine.
A round is disturbed if a probe was much slower than the median probe of the run, or if other programs used the CPU. The
results of the servers play no part in that decision.
"""

import contextlib
import os
import statistics
import tempfile
import time
from typing import NamedTuple

# How many times slower than usual a probe may be, and what share of one core other programs may use.
CPU_FACTOR_MAX = 1.5
DISK_FACTOR_MAX = 3
OTHERS_CORES_MAX = 0.15
FIRST_PROBES_COUNT = 9
PAUSE_SECONDS = 1


class NeverQuiet(Exception):
    """The time for repetitions is used up."""


class Probe(NamedTuple):
    cpu_seconds: float
    sync_seconds: float


class Round(NamedTuple):
    results: dict
    probes: list
    others_cores: float


class Machine:
    """What the control measures. Tests replace it."""

    now = staticmethod(time.monotonic)
    sleep = staticmethod(time.sleep)

    def __init__(self, directory):
        self.directory = directory
        self.last_ticks = {}
        self.others_ticks = 0

    def probe(self):
        with tempfile.TemporaryFile(dir=self.directory) as file:
            def sync():
                os.pwrite(file.fileno(), bytes(4096), 0)
                os.fdatasync(file.fileno())

            return Probe(median_seconds(lambda: sum(range(300_000)), 9), median_seconds(sync, 51))

    def others_seconds(self):
        """The CPU time of all processes but the kernel's threads, this process and its descendants.

        It never falls when a process ends. An ended child may count again in its parent, which at worst repeats a round.
        """
        parents, ticks = {}, {}
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
            with contextlib.suppress(OSError), open(f"/proc/{pid}/stat", "rb") as stat:
                # After the name come the parent as the second field, the flags as the 7th, and the times as the 12th to 15th.
                fields = stat.read().rpartition(b")")[2].split()
                parents[pid] = int(fields[1])
                is_kernel_thread = int(fields[6]) & 0x200000
                ticks[pid] = 0 if is_kernel_thread else sum(map(int, fields[11:15]))

        def is_ours(pid):
            return pid == os.getpid() or (pid in parents and is_ours(parents[pid]))

        self.others_ticks += sum(max(0, count - self.last_ticks.get(pid, 0)) for pid, count in ticks.items() if not is_ours(pid))
        self.last_ticks = ticks
        return self.others_ticks / os.sysconf("SC_CLK_TCK")


def median_seconds(work, count):
    def seconds():
        began = time.perf_counter()
        work()
        return time.perf_counter() - began

    return statistics.median(seconds() for _ in range(count))


class Control:
    def __init__(self, machine, patience_seconds, say, is_strict=True):
        """Waits and repetitions may take `patience_seconds` in all. Unless it `is_strict`, it accepts every round."""
        self.machine = machine
        self.patience_seconds = patience_seconds
        self.say = say
        self.is_strict = is_strict
        self.rounds_count = 0
        self.repeated_count = 0
        # Only first attempts add to these. Otherwise a long disturbance would become the usual speed.
        self.probes = [machine.probe() for _ in range(FIRST_PROBES_COUNT)]

    def measure(self, rows, rounds_count):
        """`rows` has a function for each row and server, which takes a turn. Returns the results of each round for each row.

        The rounds of a row are spread over the whole time, and every other one reverses the order of the servers.
        All are judged at the end, because the usual speed is known best then.
        """
        self.wait_until_quiet()
        rounds = {}
        for number in range(rounds_count):
            for row, turns in rows.items():
                rounds[row, number] = self.play(turns, number)
                self.probes += rounds[row, number].probes
        self.rounds_count += len(rounds)
        for row, number in list(rounds):
            while complaint := self.complaint(rounds[row, number]):
                self.say(f"{row}: round {number + 1} is repeated, because {complaint}")
                self.check_patience(complaint)
                self.wait_until_quiet()
                with self.using_patience():
                    rounds[row, number] = self.play(rows[row], number)
                self.repeated_count += 1
        return {row: [rounds[row, number].results for number in range(rounds_count)] for row in rows}

    def play(self, turns, number):
        began = self.machine.now()
        others_before = self.machine.others_seconds()
        results = {}
        probes = [self.machine.probe()]
        for server in reversed(turns) if number % 2 else turns:
            results[server] = turns[server]()
            probes.append(self.machine.probe())
        return Round(results, probes, (self.machine.others_seconds() - others_before) / (self.machine.now() - began))

    def complaint(self, played):
        """Why a round is disturbed, or None."""
        if not self.is_strict:
            return None
        if played.others_cores > OTHERS_CORES_MAX:
            return f"other programs used {played.others_cores:.0%} of a core"
        usual = self.usual()
        slowest = Probe(*map(max, zip(*played.probes)))
        if slowest.cpu_seconds > CPU_FACTOR_MAX * usual.cpu_seconds:
            return f"the CPU took {slowest.cpu_seconds / usual.cpu_seconds:.1f} times as long as usual"
        if slowest.sync_seconds > DISK_FACTOR_MAX * usual.sync_seconds:
            return f"a sync took {slowest.sync_seconds / usual.sync_seconds:.1f} times as long as usual"
        return None

    def usual(self):
        return Probe(*map(statistics.median, zip(*self.probes)))

    def wait_until_quiet(self):
        while True:
            with self.using_patience():
                complaint = self.complaint(self.play({"pause": lambda: self.machine.sleep(PAUSE_SECONDS)}, 0))
            if not complaint:
                return
            self.check_patience(complaint)

    def check_patience(self, complaint):
        if self.patience_seconds <= 0:
            raise NeverQuiet(f"the machine does not get quiet: {complaint}")

    @contextlib.contextmanager
    def using_patience(self):
        began = self.machine.now()
        yield
        self.patience_seconds -= self.machine.now() - began

    def summary(self):
        if not self.is_strict:
            return "The control measurement was off, so rounds may be disturbed."
        return (f"The control measurement caused {self.repeated_count} repetitions in {self.rounds_count} rounds, "
                f"and its usual sync took {self.usual().sync_seconds * 1e6:,.0f} µs.")
