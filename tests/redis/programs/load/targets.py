"""The servers that queue_failover.py measures, on free ports of this machine.

Clients connect to one of the `ports` of a target. These are Sentinels if it has a `master_name`.
"""

import pathlib
import re
import shutil
import socket
import subprocess
import time

from launcher import Cluster, free_port
from run import kill_group


class Kv:
    """Three nodes. Clients reach them through HAProxy, directly, or by asking them as Sentinels."""

    def __init__(self, stack, root, place, options, route):
        self.cluster = Cluster(root, place=place, options=options)
        stack.push(lambda error, *_: self.cluster.close(keep_logs=error is not None))
        self.title = "kv-node, 3 nodes"
        self.ports = list(self.cluster.ports.values())
        self.master_name = "mymaster" if route == "sentinel" else None
        if route == "sentinel":
            self.title += " as Sentinels"
        if route == "haproxy":
            self.title += ", HAProxy"
            self.ports = [start_haproxy(stack, place, self.ports)]

    def leader_port(self):
        return self.cluster.ports[self.cluster.leader()]

    def fail_over(self):
        """Kills the leader, and restarts it when there is another one."""
        self.cluster.kill_leader()
        self.cluster.restart()


class Single:
    """One server that syncs each write."""
    master_name = None

    def __init__(self, stack, binary, place, options):
        self.title = f"{version_of(binary)}, appendfsync always"
        self.ports = [free_port()]
        start_redis(stack, binary, place, self.ports[0], ["--appendfsync", "always", *options])

    def leader_port(self):
        return self.ports[0]


class Sentinel:
    """A master, two replicas and three Sentinels."""
    master_name = "jobs"

    def __init__(self, stack, binary, place, options, down_after_ms):
        self.title = f"{version_of(binary)}, 2 replicas, 3 Sentinels"
        self.stack, self.binary, self.place, self.options = stack, binary, place, options
        self.servers = {}
        master = free_port()
        self.start(master, master)
        for _ in range(2):
            self.start(free_port(), master)
        wait_until(lambda: self.is_replicated(master), "the replicas have not synchronized")
        self.ports = []
        for _ in range(3):
            self.ports.append(port := free_port())
            config = pathlib.Path(place, f"sentinel{port}.conf")
            config.write_text(
                f"bind 127.0.0.1\nport {port}\nsentinel monitor jobs 127.0.0.1 {master} 2\n"
                f"sentinel down-after-milliseconds jobs {down_after_ms}\n"
                f"sentinel failover-timeout jobs {3 * down_after_ms}\n"
            )
            start(stack, place, f"sentinel{port}", [binary, config, "--sentinel"])
        wait_until(self.is_monitored, "the Sentinels have not found each other")

    def start(self, port, master):
        role = [] if port == master else ["--replicaof", "127.0.0.1", str(master)]
        options = ["--repl-diskless-sync-delay", "0", *role, *self.options]
        self.servers[port] = start_redis(self.stack, self.binary, self.place, port, options)

    def is_replicated(self, master):
        return (ask(master, "INFO replication") or "").count("state=online") == 2

    def is_monitored(self):
        """Whether each Sentinel knows the others, and sees a healthy master with two synchronized replicas."""
        return all(
            re.search("status=ok,.*,slaves=2,sentinels=3", ask(port, "INFO sentinel") or "")
            and len(re.findall(" flags slave .*? master-link-status ok ", ask(port, "SENTINEL replicas jobs") or "")) == 2
            for port in self.ports
        )

    def leader_port(self):
        """Waits until the Sentinels agree."""
        def agreed():
            masters = {re.search(r"address=[\d.]+:(\d+)", ask(port, "INFO sentinel"))[1] for port in self.ports}
            return len(masters) == 1 and masters.pop()

        return int(wait_until(agreed, "the Sentinels disagree"))

    def promotions(self):
        return sum(log.read_text().count("+promoted-slave") for log in self.place.glob("sentinel*.log"))

    def fail_over(self):
        """Kills the master, and restarts it as a replica when there is another one."""
        old = self.leader_port()
        kill(self.servers[old])
        wait_until(lambda: self.leader_port() != old, "no replica was promoted")
        self.start(old, self.leader_port())
        wait_until(lambda: self.is_replicated(self.leader_port()), "the replicas have not synchronized")
        wait_until(self.is_monitored, "the Sentinels have not seen the recovery")


def start_haproxy(stack, place, node_ports):
    """Returns the port of a TCP load balancer over the nodes that can answer a read."""
    port = free_port()
    config = pathlib.Path(place, "haproxy.cfg")
    config.write_text(f"""
global
    nbthread 1
    maxconn 1000
listen kv
    bind 127.0.0.1:{port}
    mode tcp
    balance roundrobin
    option redispatch 1
    timeout connect 1s
    timeout check 5s
    timeout client 1h
    timeout server 1h
    option tcp-check
    tcp-check send EXISTS\\ health\\r\\n
    tcp-check expect string :0
    default-server check inter 200ms fall 1 rise 1
""" + "".join(f"    server node{node} 127.0.0.1:{node}\n" for node in node_ports))
    start(stack, place, "haproxy", [shutil.which("haproxy") or "/usr/sbin/haproxy", "-db", "-f", config])
    wait_until(lambda: ask(port, "PING") == "PONG", "HAProxy does not answer")
    return port


def start_redis(stack, binary, place, port, options):
    directory = pathlib.Path(place, f"server{port}")
    directory.mkdir(exist_ok=True)
    process = start(stack, place, directory.name, [
        binary, "--bind", "127.0.0.1", "--port", str(port), "--dir", directory,
        "--save", "", "--appendonly", "yes", *options,
    ])
    wait_until(lambda: ask(port, "PING") == "PONG", f"{binary} does not answer")
    return process


def version_of(binary):
    words = subprocess.check_output([binary, "--version"], text=True).split()
    return f"{words[0]} {words[2].removeprefix('v=')}"


def start(stack, place, name, command, **options):
    """Starts a process that is killed with its children when `stack` closes."""
    with open(f"{place}/{name}.log", "a") as log:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True, **options,
        )
    stack.callback(kill, process)
    return process


def kill(process):
    # A process id may be reused once the process has been waited for.
    if process.returncode is None:
        kill_group(process)


def ask(port, command):
    """The text of the reply to an inline command; None if the server does not answer."""
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=10) as connection:
            connection.sendall(command.encode() + b"\r\n")
            return read_reply(connection.makefile("rb"))
    except (OSError, ValueError):
        return None


def read_reply(replies):
    line = replies.readline().decode().strip()
    if line.startswith("$"):
        return replies.read(int(line[1:]) + 2).decode().strip()
    if line.startswith("*"):
        return " ".join(read_reply(replies) for _ in range(int(line[1:])))
    return line[1:]


def wait_until(condition, problem):
    until = time.monotonic() + 120
    while not (result := condition()):
        if time.monotonic() > until:
            raise TimeoutError(problem)
        time.sleep(0.05)
    return result
