"""The seeded schedules of a campaign: an operator who moves slots all the time, and faults that aim at the moves."""

import contextlib
import enum
import itertools
import random
import subprocess
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass

import redis

from hosts import HOSTS, SHARDS, hosts_of, partition
from systems import Move, System

# The slots that go back and forth. They are the lowest ones, which redis-cli moves first.
BUSY_SLOTS = range(48)
REBALANCE_EVERY = 6
AIMING_SECONDS = 2


class Operator:
    """Runs one resharding command after the other."""

    def __init__(self, system: System, seed: int) -> None:
        self.system = system
        self.random = random.Random(f"moves {seed}")
        self.process: subprocess.Popen[str] | None = None
        self.last_target = 0
        self.completed = 0

    def run(self, stop: threading.Event) -> None:
        for number in itertools.count(1):
            if stop.is_set():
                return
            try:
                if not self.execute(self.next_move() if number % REBALANCE_EVERY else self.system.rebalance_command()):
                    stop.wait(0.25)
                    self.system.repair()
            except (redis.RedisError, LookupError):
                stop.wait(0.25)

    def next_move(self) -> list[str]:
        slot, distance = self.random.choice(BUSY_SLOTS), self.random.randrange(1, len(SHARDS))
        count, is_slow = self.random.randint(4, 24), self.random.random() < 0.3
        owners = self.system.owners(BUSY_SLOTS, self.last_target)
        source = owners[slot]
        self.last_target = (source + distance) % len(SHARDS)
        slots = sorted(slot for slot, owner in owners.items() if owner == source)[:count]
        return self.system.move_command(slots, source, self.last_target, is_slow)

    def execute(self, command: list[str]) -> bool:
        self.process = process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        output, _ = process.communicate()
        self.system.record(command, process.returncode, output)
        self.completed += process.returncode == 0 and self.system.MOVED in output
        return process.returncode == 0

    def kill_command(self, patience: float = 5) -> bool:
        """Returns whether a command was running within so many seconds."""
        until = time.monotonic() + patience
        while (process := self.process) is None or process.poll() is not None:
            if time.monotonic() >= until:
                return False
            time.sleep(0.01)
        process.kill()
        return True


class Kind(enum.Enum):
    KILL_SOURCE = "kill the source's leader"
    KILL_TARGET = "kill the target's leader"
    KILL_SHARD = "kill a shard"
    KILL_COMMAND = "kill the command"
    CANCEL = "cancel"
    PAUSE = "pause a leader"
    ISOLATE = "isolate a leader"
    SPLIT = "cut the source off from the target"


@dataclass(frozen=True)
class Fault:
    kind: Kind
    calm_seconds: float
    seconds: float
    hits_source: bool
    awaits_handover: bool
    # Stands in if no move is under way.
    fallback: Move


def schedule(seed: int, seconds: float) -> Iterator[Fault]:
    """Rounds with all kinds of faults, each in a random order. The time for aiming comes on top."""
    chance = random.Random(f"faults {seed}")
    kinds = [*Kind, Kind.KILL_SOURCE, Kind.KILL_TARGET]
    while True:
        for kind in chance.sample(kinds, len(kinds)):
            if kind in (Kind.KILL_COMMAND, Kind.CANCEL):
                duration = 0.0
            else:
                # Long enough for a failover of Redis, except after some of the kills.
                duration = chance.uniform(0.2 if kind.name.startswith("KILL") else 2.5, 4)
            source, target = chance.sample(SHARDS, 2)
            fault = Fault(kind, chance.uniform(1, 2.5), duration, chance.random() < 0.5,
                          chance.random() < 0.7 and kind != Kind.CANCEL, Move(source, target, False))
            seconds -= fault.calm_seconds + fault.seconds
            if seconds < 0:
                return
            yield fault


class Nemesis:
    """Causes one fault at a time, and heals it."""

    def __init__(self, system: System, operator: Operator) -> None:
        self.system, self.servers, self.operator = system, system.servers, operator
        self.happened: list[Kind] = []
        self.during_moves = 0

    def cause(self, fault: Fault) -> None:
        time.sleep(fault.calm_seconds)
        leaders = [self.leader_or_first(shard) for shard in SHARDS]
        move = self.aim(leaders, fault.awaits_handover)
        started = time.time()
        if self.strike(fault, move or fault.fallback, leaders):
            self.happened.append(fault.kind)
            self.during_moves += move is not None
        with (self.servers.directory / "faults.log").open("a") as log:
            moment = time.strftime("%T", time.gmtime(started)) + f"{started % 1:.3f}"[1:]
            print(moment, fault, f"leaders={leaders}", move, file=log)

    def leader_or_first(self, shard: int) -> int:
        try:
            return self.servers.leader(shard)
        except LookupError:
            return hosts_of(shard)[0]

    def aim(self, leaders: list[int], awaits_handover: bool) -> Move | None:
        """Waits for a move. One that does not reach its hand-over in time will do as well."""
        until = time.monotonic() + AIMING_SECONDS
        while True:
            is_late = time.monotonic() > until
            for shard, leader in enumerate(leaders):
                with contextlib.suppress(redis.RedisError):
                    move = self.system.move_from(shard, leader)
                    if move and (move.is_in_handover or not awaits_handover or is_late):
                        return move
            if is_late:
                return None
            time.sleep(0.001)

    def strike(self, fault: Fault, move: Move, leaders: list[int]) -> bool:
        """Returns whether the fault has had an effect."""
        shard = move.source if fault.hits_source else move.target
        match fault.kind:
            case Kind.KILL_SOURCE:
                self.restart([leaders[move.source]], fault.seconds)
            case Kind.KILL_TARGET:
                self.restart([leaders[move.target]], fault.seconds)
            case Kind.KILL_SHARD:
                self.restart(list(hosts_of(shard)), fault.seconds)
            case Kind.KILL_COMMAND:
                return self.operator.kill_command()
            case Kind.CANCEL:
                return self.system.cancel() or self.operator.kill_command()
            case Kind.PAUSE:
                self.servers.pause(leaders[shard], fault.seconds)
            case Kind.ISOLATE:
                return partition([leaders[shard]], [host for host in HOSTS if host != leaders[shard]], fault.seconds)
            case Kind.SPLIT:
                return partition(hosts_of(move.source), hosts_of(move.target), fault.seconds)
        return True

    def restart(self, hosts: list[int], seconds: float) -> None:
        self.servers.kill(hosts)
        time.sleep(seconds)
        self.servers.start(hosts)
