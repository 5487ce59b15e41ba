"""The two systems that a campaign can run: how each one is founded, resharded and inspected."""

import json
import re
import shutil
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from hosts import HOSTS, PORT, SHARDS, Servers, address, await_no_problem, hosts_of, ip, shard_at

PEER_PORT = 7101
FOUNDING_SECONDS = 60


@dataclass(frozen=True)
class Move:
    """A move under way. In the hand-over, the slots are about to change their owner."""

    source: int
    target: int
    is_in_handover: bool


class System(ABC):
    # What the output of a resharding command has if it has moved slots.
    MOVED: str

    def __init__(self, program: str, directory: Path) -> None:
        self.program = program
        self.servers = Servers(directory, self.server_command)
        self.tools_log = directory / "tools.log"

    def run_tool(self, command: Sequence[str]) -> tuple[bool, str]:
        """Returns whether the command has succeeded, and its output."""
        done = subprocess.run(["timeout", "30", *command], input="yes\n" * 3, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT, text=True)
        self.record(command, done.returncode, done.stdout)
        return done.returncode == 0, done.stdout

    def record(self, command: Sequence[str], status: int, output: str) -> None:
        with self.tools_log.open("a") as log:
            log.write(f"$ {' '.join(command)}\n{output}exit status {status}\n")

    def failure_of(self, command: Sequence[str]) -> str | None:
        has_succeeded, output = self.run_tool(command)
        return None if has_succeeded else f"{' '.join(command[1:3])} fails: {output[-400:]}"

    def owners(self, slots: range, shard: int) -> dict[int, int]:
        """The shard of each of these slots, as the leader of `shard` sees it."""
        ranges = self.servers.ask(self.servers.leader(shard), "CLUSTER", "SLOTS")
        return {slot: shard_at(node[0]) for first, last, node, *_ in ranges for slot in slots if first <= slot <= last}

    @abstractmethod
    def server_command(self, host: int, data: Path) -> list[str]: ...

    @abstractmethod
    def found(self) -> None:
        """Makes a cluster of the running servers."""

    @abstractmethod
    def move_command(self, slots: Sequence[int], source: int, target: int, is_slow: bool) -> list[str]:
        """`slots` are the lowest ones of the source, because redis-cli can move no others."""

    @abstractmethod
    def rebalance_command(self) -> list[str]: ...

    @abstractmethod
    def move_from(self, shard: int, leader: int) -> Move | None: ...

    @abstractmethod
    def cancel(self) -> bool:
        """Rolls back the moves under way. Returns false if the system cannot do that."""

    @abstractmethod
    def repair(self) -> None:
        """What an operator must do after a resharding command has failed."""

    @abstractmethod
    def unsettled(self) -> str | None:
        """Why the cluster is not at rest, with all slots served and no move unfinished."""

    @abstractmethod
    def divergence(self) -> str | None:
        """How the replicas of a shard differ."""

    @abstractmethod
    def rollbacks(self) -> int:
        """How many moves, or attempts at one, were given up."""


class Kv(System):
    MOVED = ": moved "

    def server_command(self, host: int, data: Path) -> list[str]:
        shard = shard_at(ip(host))
        peers = ",".join(f"{peer + 1}={ip(peer)}:{PEER_PORT}" for peer in hosts_of(shard))
        shard_peers = ",".join(f"{shard_at(ip(peer)) + 1}={ip(peer)}:{PEER_PORT}" for peer in HOSTS)
        return [self.program, "serve", f"--id={host + 1}", f"--dir={data}", f"--listen={address(host)}",
                f"--peer-listen={ip(host)}:{PEER_PORT}", f"--peers={peers}", f"--shard={shard + 1}",
                f"--shard-peers={shard_peers}", "--protected-mode=no",
                # So that restarts load checkpoints from the middle of a move.
                "--checkpoint-log-bytes=2mb", "--log-segment-bytes=1mb"]

    def shard_command(self, *words: str) -> list[str]:
        return [self.program, "shard", *words, "--addr", ",".join(map(address, HOSTS))]

    def found(self) -> None:
        """The servers do that by themselves."""

    def move_command(self, slots: Sequence[int], source: int, target: int, is_slow: bool) -> list[str]:
        rate = ["--bytes-per-second=200kb"] if is_slow else []
        return self.shard_command("move", ",".join(map(str, slots)), f"--to={target + 1}", *rate)

    def rebalance_command(self) -> list[str]:
        return self.shard_command("rebalance")

    def move_from(self, shard: int, leader: int) -> Move | None:
        ownership = json.loads(self.servers.ask(leader, "KV.SHARD", "STATUS"))["ownership"]
        outgoing = ownership and ownership["outgoing"]
        return Move(shard, outgoing["to"] - 1, outgoing["phase"] != "copying") if outgoing else None

    def cancel(self) -> bool:
        return self.run_tool(self.shard_command("cancel"))[0]

    def repair(self) -> None:
        """The shards finish a move or roll it back by themselves."""

    def unsettled(self) -> str | None:
        for shard in SHARDS:
            own = json.loads(self.servers.ask(self.servers.leader(shard), "KV.SHARD", "STATUS"))["ownership"]
            if not own or own["outgoing"] or own["incoming"] or own["leftovers"]:
                return f"shard {shard} has an unfinished move: {own}"
        return self.failure_of(self.shard_command("status", "--check"))

    def divergence(self) -> str | None:
        return self.failure_of([self.program, "verify", "--addr", address(0)])

    def rollbacks(self) -> int:
        failed = sum(self.servers.log(host).read_text().count("an attempt to move slots has failed") for host in HOSTS)
        return failed + sum(map(int, re.findall(r"rolled back (\d+) of the moves", self.tools_log.read_text())))


class RedisCluster(System):
    MOVED = "Moving "

    def __init__(self, program: str, directory: Path) -> None:
        super().__init__(program, directory)
        self.ids: list[str] = []
        self.repaired = 0

    @staticmethod
    def find_program() -> str:
        return shutil.which("redis-server", path="/usr/local/lib/redis-7.4/bin") or shutil.which("redis-server") or ""

    def server_command(self, host: int, data: Path) -> list[str]:
        settings = {
            "bind": ip(host), "port": PORT, "dir": data, "protected-mode": "no", "enable-debug-command": "yes",
            "appendonly": "yes", "appendfsync": "always", "save": "", "repl-diskless-sync-delay": 0,
            "cluster-enabled": "yes", "cluster-node-timeout": 1000, "cluster-require-full-coverage": "no",
            "cluster-replica-validity-factor": 0,
            # Replicas stay in their shard.
            "cluster-migration-barrier": len(HOSTS),
        }
        return [self.program, *(word for name, value in settings.items() for word in (f"--{name}", str(value)))]

    def cli(self, *words: str) -> list[str]:
        return [str(Path(self.program).with_name("redis-cli")), "--cluster", *words, "--cluster-yes"]

    def entry(self) -> str:
        return address(self.servers.leader(0))

    def found(self) -> None:
        def insist(step: str | None) -> None:
            if step:
                raise RuntimeError(f"Redis Cluster cannot be founded: {step}")

        def replicate(host: int, master: int) -> None:
            insist(await_no_problem(lambda: order(host, "REPLICATE", self.ids[master]), FOUNDING_SECONDS))
            insist(await_no_problem(lambda: unlinked(host), FOUNDING_SECONDS))

        def order(host: int, *words: str | int) -> None:
            self.servers.ask(host, "CLUSTER", *words)

        def unlinked(host: int) -> str | None:
            return None if "master_link_status:up" in self.servers.ask(host, "INFO", "replication") else "no link"

        for host in HOSTS:
            insist(await_no_problem(lambda: order(host, "MYID"), FOUNDING_SECONDS))
        self.ids = [self.servers.ask(host, "CLUSTER", "MYID") for host in HOSTS]
        insist(self.failure_of(self.cli("create", *(address(hosts_of(shard)[0]) for shard in SHARDS))))
        for master, *replicas in map(hosts_of, SHARDS):
            for host in replicas:
                order(host, "MEET", ip(master), PORT)
                replicate(host, master)

    def move_command(self, slots: Sequence[int], source: int, target: int, is_slow: bool) -> list[str]:
        source_id, target_id = (self.ids[self.servers.leader(shard)] for shard in (source, target))
        return self.cli("reshard", self.entry(), "--cluster-from", source_id, "--cluster-to", target_id,
                        "--cluster-slots", str(len(slots)), "--cluster-pipeline", "2" if is_slow else "10")

    def rebalance_command(self) -> list[str]:
        return self.cli("rebalance", self.entry(), "--cluster-threshold", "0.01")

    def move_from(self, shard: int, leader: int) -> Move | None:
        migrating = re.search(r"\[\d+->-(\w+)\]", self.servers.ask(leader, "CLUSTER", "NODES"))
        return Move(shard, shard_at(ip(self.ids.index(migrating[1]))), True) if migrating else None

    def cancel(self) -> bool:
        return False

    def repair(self) -> None:
        has_succeeded, output = self.run_tool(self.cli("fix", self.entry()))
        # If two shards have a key with different values, redis-cli stops and advises this option.
        if not has_succeeded and "--cluster-replace" in output:
            has_succeeded, output = self.run_tool(self.cli("fix", self.entry(), "--cluster-replace"))
        self.repaired += has_succeeded and "Fixing" in output

    def unsettled(self) -> str | None:
        if problem := self.failure_of(self.cli("check", self.entry())):
            self.repair()
            return problem
        is_up = all("cluster_state:ok" in self.servers.ask(host, "CLUSTER", "INFO") for host in HOSTS)
        return None if is_up else "the cluster is down"

    def divergence(self) -> str | None:
        for shard in SHARDS:
            if len({self.servers.ask(host, "DEBUG", "DIGEST") for host in hosts_of(shard)}) > 1:
                return f"the replicas of shard {shard} differ"
        return None

    def rollbacks(self) -> int:
        """Redis rolls nothing back. These are the moves that needed `--cluster fix`."""
        return self.repaired
