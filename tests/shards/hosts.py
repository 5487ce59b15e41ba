"""The hosts of a campaign, and the servers on them. All of this is inside the namespaces of one run.

    clients, 10.0.0.100 --- bridge --+-- host 0, 10.0.0.1     a network namespace each,
                                     +-- host 1, 10.0.0.2     with its own packet filter

Shards and hosts are numbered from 0. Shard 0 has the hosts 0, 1 and 2.
"""

import signal
import subprocess
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

SHARDS = range(3)
SHARD_SIZE = 3
HOSTS = range(len(SHARDS) * SHARD_SIZE)
PORT = 7001
NO_RETRY = Retry(NoBackoff(), 0)


def hosts_of(shard: int) -> Sequence[int]:
    return HOSTS[shard * SHARD_SIZE:(shard + 1) * SHARD_SIZE]


def ip(host: int) -> str:
    return f"10.0.0.{host + 1}"


def address(host: int) -> str:
    return f"{ip(host)}:{PORT}"


def shard_at(host_ip: str) -> int:
    return [ip(host) for host in HOSTS].index(host_ip) // SHARD_SIZE


def on(host: int, *command: str) -> list[str]:
    """A command that runs in the network of a host."""
    return ["nsenter", f"--net=/run/netns/host{host}", *command]


def await_no_problem(problem: Callable[[], str | None], seconds: float) -> str | None:
    """Asks until there is no problem. Returns the last one if the time runs out."""
    until = time.monotonic() + seconds
    while True:
        try:
            found = problem()
        except (redis.RedisError, LookupError) as error:
            found = repr(error)
        if not found or time.monotonic() > until:
            return found
        time.sleep(0.25)


def connect_hosts() -> None:
    lines = ["mount -t tmpfs run /run", "ip link set lo up", "ip link add name hub type bridge",
             "ip address add 10.0.0.100/24 dev hub", "ip link set hub up"]
    for host in HOSTS:
        lines += [f"ip netns add host{host}",
                  f"ip link add name port{host} type veth peer name eth0 netns host{host}",
                  f"ip link set port{host} master hub up",
                  f"ip -n host{host} address add {ip(host)}/24 dev eth0",
                  f"ip -n host{host} link set eth0 up",
                  f"ip -n host{host} link set lo up"]
    subprocess.run(["sh", "-ec", "\n".join(lines)], check=True)


def nft(host: int, commands: str) -> str:
    return subprocess.run(on(host, "nft", commands), check=True, stdout=subprocess.PIPE, text=True).stdout


def partition(side: Sequence[int], others: Sequence[int], seconds: float) -> bool:
    """Drops all packets between two groups of hosts for a while. Returns whether there were any."""
    peers = f"{{ {', '.join(map(ip, others))} }}"
    for host in side:
        nft(host, f"""table ip cut {{
            chain input {{ type filter hook input priority 0; ip saddr {peers} counter drop; }}
            chain output {{ type filter hook postrouting priority 0; ip daddr {peers} counter drop; }}
        }}""")
    time.sleep(seconds)
    has_dropped = any(nft(host, "list table ip cut").count("packets 0 ") < 2 for host in side)
    for host in side:
        nft(host, "delete table ip cut")
    return has_dropped


class Servers:
    """One server on each host. `command` gives its command line from the host and the data directory."""

    def __init__(self, directory: Path, command: Callable[[int, Path], list[str]]) -> None:
        self.directory = directory
        self.command = command
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.crashes: list[str] = []
        self.clients = [
            redis.Redis(ip(host), PORT, socket_timeout=1, socket_connect_timeout=1, retry=NO_RETRY, protocol=2,
                        decode_responses=True)
            for host in HOSTS
        ]
        for client in self.clients:
            client.response_callbacks.clear()

    def log(self, host: int) -> Path:
        return self.directory / f"host{host}.log"

    def start(self, hosts: Iterable[int]) -> None:
        for host in hosts:
            data = self.directory / f"host{host}"
            data.mkdir(exist_ok=True)
            with self.log(host).open("a") as log:
                command = on(host, *self.command(host, data))
                self.processes[host] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self, hosts: Sequence[int]) -> None:
        for host in hosts:
            self.processes[host].kill()
        for host in hosts:
            if (status := self.processes.pop(host).wait()) != -signal.SIGKILL:
                self.crashes.append(f"the server on host {host} has ended by itself, with the status {status}")

    def pause(self, host: int, seconds: float) -> None:
        self.processes[host].send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        self.processes[host].send_signal(signal.SIGCONT)

    def ask(self, host: int, *words: str | int) -> Any:
        """The reply of one server, as it was sent."""
        return self.clients[host].execute_command(*words)

    def leader(self, shard: int) -> int:
        """Raises `LookupError` if no server of the shard claims to lead it."""
        for host in hosts_of(shard):
            try:
                if "role:master" in self.ask(host, "INFO", "replication"):
                    return host
            except redis.RedisError:
                continue
        raise LookupError(f"shard {shard} has no leader")
