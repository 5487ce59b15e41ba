"""Replicated servers on three simulated machines, which can crash, pause and be cut off. lost_writes.py and noticed.py compare them.

All of this runs on the loopback interface of a private network namespace. Machine N owns the addresses 127.0.N.*, and
a packet filter cuts it off from the other machines. Clients have 127.0.0.1, so they reach every machine that runs.
"""

import collections
import json
import pathlib
import socket
import subprocess
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[3] / "tests/support"))
from launcher import serve_command
from servers import ROOT, Valkey, binary, kill, start
from setup_files import SetupFiles

MACHINES = (1, 2, 3)
PORT, SENTINEL_PORT, PEER_PORTS = 7000, 26379, 7100
PROXY = "127.0.0.1:6379"
SETTLE_SECONDS_MAX = 120
# The settings with which Valkey loses the fewest writes, and still takes writes with one server down.
VALKEY_SETTINGS = """
appendonly yes
appendfsync always
min-replicas-to-write 1
min-replicas-max-lag 1
repl-diskless-sync-delay 0
save ""
protected-mode no
"""
FAILOVER_AFTER_MS = 1000


class ErrorReply(Exception):
    """The server has answered with an error."""


class Connection:
    def __init__(self, machine, port=PORT, seconds_max=0.5, files=None):
        """With the `files` of `kv-node init`, it uses TLS and logs in."""
        self.machine = machine
        self.socket = socket.create_connection((address(machine), port), timeout=seconds_max)
        if files:
            self.socket = files.log_in(self.socket, host_name(machine))
        self.replies = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.replies.close()
        self.socket.close()

    def ask(self, *commands):
        """Sends inline commands as one pipeline, and returns their replies."""
        self.socket.sendall("".join(f"{command}\r\n" for command in commands).encode())
        return [self.read() for _ in commands]

    def read(self):
        line = self.replies.readline().decode()
        if not line.endswith("\r\n"):
            raise ConnectionError("the server has closed the connection")
        kind, rest = line[0], line[1:-2]
        if kind == "-":
            raise ErrorReply(rest)
        if kind == "+":
            return rest
        if kind == ":":
            return int(rest)
        if rest == "-1":
            return None
        if kind == "$":
            return self.replies.read(int(rest) + 2)[:-2].decode()
        return [self.read() for _ in range(int(rest))]


def ask(machine, command, port=PORT, files=None):
    """The reply to one command; None after an error or a timeout."""
    try:
        with Connection(machine, port, files=files) as connection:
            return connection.ask(command)[0]
    except (OSError, ErrorReply):
        return None


def address(machine):
    return f"127.0.{machine}.100"


def host_name(machine):
    return f"node{machine}.kv.test"


def machine_of(ip):
    return int(ip.split(".")[2])


def wait_until(condition, problem):
    until = time.monotonic() + SETTLE_SECONDS_MAX
    while not (result := condition()):
        if time.monotonic() > until:
            raise TimeoutError(problem)
        time.sleep(0.2)
    return result


def configure_network(*command):
    if [name for _, name in socket.if_nameindex() if name != "lo" and has_address(name)]:
        raise RuntimeError("this is not a private network namespace")
    subprocess.run(command, check=True)


def has_address(interface):
    return bool(subprocess.check_output(["ip", "-oneline", "address", "show", "dev", interface]))


class Machines:
    """The faults are the same for every system, and hit all processes of a machine."""

    title = None
    # The number of replicas that a client waits for with WAITAOF.
    replicas_awaited = 0

    def __init__(self, place):
        self.place = pathlib.Path(place)
        self.processes = {}
        configure_network("ip", "link", "set", "lo", "up")
        self.commands = {machine: self.install(machine) for machine in MACHINES}
        self.boot(*MACHINES)
        self.found()

    def install(self, machine):
        """Writes the files of a machine, and returns the commands that it runs at each start."""
        raise NotImplementedError

    def found(self):
        """Joins the running servers, unless their settings do that."""

    def primary_named_by(self, machine):
        """The machine of the primary, as this machine would tell a client; None if it does not know."""
        raise NotImplementedError

    def is_healthy(self, primary):
        """Whether both other servers follow this primary, and could replace it."""
        raise NotImplementedError

    def connect(self, machine, seconds_max):
        return Connection(machine, seconds_max=seconds_max)

    def directory(self, machine, name):
        path = self.place / f"machine{machine}" / name
        path.mkdir(parents=True)
        return path

    def primary(self):
        """The machine that a majority names, or None."""
        named, count = collections.Counter(map(self.primary_named_by, MACHINES)).most_common(1)[0]
        return named if count > 1 else None

    def settle(self):
        """Waits until all machines agree on a healthy primary, and returns it."""
        def agreed():
            first, *others = map(self.primary_named_by, MACHINES)
            return first if first and others == [first, first] and self.is_healthy(first) else None

        return wait_until(agreed, f"{self.title} has no primary with two replicas")

    def boot(self, *machines):
        for machine in machines:
            self.processes[machine] = [start(self.place / f"machine{machine}", *command) for command in self.commands[machine]]

    def crash(self, *machines):
        processes = [process for machine in machines for process in self.processes.pop(machine)]
        for process in processes:
            process.kill()
        for process in processes:
            kill(process)

    def signal(self, machine, number):
        for process in self.processes[machine]:
            process.send_signal(number)

    def cut_off(self, machine):
        others = ", ".join(f"127.0.{other}.0/24" for other in MACHINES if other != machine)
        configure_network("nft", f"""
            add table ip cut
            add chain ip cut input {{ type filter hook input priority 0; }}
            add rule ip cut input ip saddr 127.0.{machine}.0/24 ip daddr {{ {others} }} drop
            add rule ip cut input ip daddr 127.0.{machine}.0/24 ip saddr {{ {others} }} drop""")

    def reconnect(self):
        configure_network("nft", "delete table ip cut")


class Kv(Machines):
    title = "kv"

    def route_peers(self, machine):
        """Returns the address at which this machine reaches each machine."""
        # A node cannot choose its source address. So it dials each peer at an address of its own, whose route sets the source.
        peers = {other: f"127.0.{other}.{machine}" for other in MACHINES}
        for ip in peers.values():
            configure_network("ip", "route", "add", "local", ip, "dev", "lo", "src", address(machine))
        return peers

    def install(self, machine):
        peers = self.route_peers(machine)
        serve = serve_command(binary(ROOT), machine, self.directory(machine, "kv"), f"{address(machine)}:{PORT}",
                              f"0.0.0.0:{PEER_PORTS + machine}", {other: f"{ip}:{PEER_PORTS + other}" for other, ip in peers.items()})
        key = self.place / "cluster.key"
        if not key.exists():
            subprocess.run([binary(ROOT), "keygen", key], check=True, capture_output=True)
        return [[*serve, "--drop-in", f"--cluster-key-file={key}"]]

    def ask(self, machine, command):
        return ask(machine, command)

    def primary_named_by(self, machine):
        return json.loads(self.ask(machine, "KV.STATUS") or "{}").get("leader")

    def is_healthy(self, primary):
        return all(self.ask(machine, "EXISTS absent") == 0 for machine in MACHINES)


class ProxiedKv(Kv):
    """Nodes and proxy run on the files of `kv-node init`. The proxy runs beside the clients, so no fault hits it."""

    title = "kv with its proxy"

    def __init__(self, place):
        # The nodes listen on all addresses of the one network namespace, so each needs ports of its own.
        self.files = SetupFiles(binary(ROOT), place, [f"{host_name(machine)}:{PORT + machine}" for machine in MACHINES])
        super().__init__(place)

    def install(self, machine):
        directory = self.directory(machine, "kv")
        serve = [binary(ROOT), "serve", f"--config={self.files.config(machine)}", f"--dir={directory}"]
        return [with_names(directory.parent, self.route_peers(machine), serve)]

    def found(self):
        request = self.files.proxy_user_request()
        wait_until(lambda: self.ask(self.settle(), request), "the proxy's user is not created")
        self.settle()

        variables = [f"{name}={value}" for name, value in self.files.proxy_variables().items()]
        proxy = ["env", *variables, binary(ROOT), "proxy", f"--listen={PROXY}"]
        start(self.place, *with_names(self.place, {machine: address(machine) for machine in MACHINES}, proxy))

    def connect(self, machine, seconds_max):
        return Connection(machine, PORT + machine, seconds_max, self.files)

    def ask(self, machine, command):
        return ask(machine, command, PORT + machine, self.files)


def with_names(directory, addresses, command):
    """Wraps a command in a mount namespace, whose hosts file has these addresses for the names of the machines."""
    hosts = directory / "hosts"
    hosts.write_text("127.0.0.1 localhost\n" + "".join(f"{ip} {host_name(machine)}\n" for machine, ip in addresses.items()))
    return ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', hosts, *command]


class ValkeyMachines(Machines):
    def process(self, machine, name, port, settings):
        """Writes a configuration file, which Valkey rewrites after a failover. Returns the command that uses it."""
        directory = self.directory(machine, name)
        file = directory / "valkey.conf"
        file.write_text(f'bind {address(machine)}\nbind-source-addr {address(machine)}\nport {port}\ndir "{directory}"\n{settings}')
        return [Valkey.programs[0], file]

    def is_replicated(self, primary, port=PORT):
        return (ask(primary, "INFO replication", port) or "").count("state=online") == 2


class Sentinel(ValkeyMachines):
    """Each machine has a server and a Sentinel."""

    title = "Valkey with Sentinel"

    def install(self, machine):
        role = "" if machine == 1 else f"replicaof {address(1)} {PORT}\n"
        monitor = (f"protected-mode no\nsentinel monitor main {address(1)} {PORT} 2\n"
                   f"sentinel down-after-milliseconds main {FAILOVER_AFTER_MS}\n"
                   f"sentinel failover-timeout main {3 * FAILOVER_AFTER_MS}\n")
        return [self.process(machine, "server", PORT, VALKEY_SETTINGS + role),
                [*self.process(machine, "sentinel", SENTINEL_PORT, monitor), "--sentinel"]]

    def primary_named_by(self, machine):
        reply = ask(machine, "SENTINEL GET-MASTER-ADDR-BY-NAME main", SENTINEL_PORT)
        return machine_of(reply[0]) if reply else None

    def is_healthy(self, primary):
        return self.is_replicated(primary) and all(map(self.is_monitoring, MACHINES))

    def is_monitoring(self, machine):
        replicas = ask(machine, "SENTINEL REPLICAS main", SENTINEL_PORT) or []
        fields = [dict(zip(replica[::2], replica[1::2])) for replica in replicas]
        ready_count = sum(replica["flags"] == "slave" and replica["master-link-status"] == "ok" for replica in fields)
        return ready_count == 2 and len(ask(machine, "SENTINEL SENTINELS main", SENTINEL_PORT) or []) == 2


class Cluster(ValkeyMachines):
    """Three shards, because a majority of the primaries decides a failover. Each machine has one primary and two replicas.

    The shard at PORT has the slot of the clients' keys.
    """

    title = "Valkey Cluster"
    # By port: the machine of the first primary, and its slots. The hash tag {b} is in slot 3300.
    SHARDS = ((PORT, 1, "0 5460"), (PORT + 1, 2, "5461 10922"), (PORT + 2, 3, "10923 16383"))

    def install(self, machine):
        settings = (f"{VALKEY_SETTINGS}cluster-enabled yes\ncluster-node-timeout {FAILOVER_AFTER_MS}\n"
                    f"cluster-announce-ip {address(machine)}\ncluster-allow-replica-migration no\n")
        return [self.process(machine, f"server{port}", port, settings) for port, _, _ in self.SHARDS]

    def found(self):
        def order(machine, port, words):
            return wait_until(lambda: ask(machine, f"CLUSTER {words}", port), f"CLUSTER {words} fails")

        for port, primary, slots in self.SHARDS:
            order(primary, port, f"ADDSLOTSRANGE {slots}")
            order(primary, port, f"SET-CONFIG-EPOCH {primary}")
        for port, _, _ in self.SHARDS:
            for machine in MACHINES:
                order(machine, port, f"MEET {address(1)} {PORT}")
        for port, primary, _ in self.SHARDS:
            for machine in set(MACHINES) - {primary}:
                order(machine, port, f"REPLICATE {order(primary, port, 'MYID')}")
        for port, primary, _ in self.SHARDS:
            wait_until(lambda port=port, primary=primary: self.is_replicated(primary, port), "a shard lacks a replica")

    def primary_named_by(self, machine):
        return next((machine_of(primary[0]) for first, _, primary, *_ in ask(machine, "CLUSTER SLOTS") or [] if first == 0), None)

    def is_healthy(self, primary):
        def knows_all(machine, port):
            roles = [line.split()[2].removeprefix("myself,") for line in (ask(machine, "CLUSTER NODES", port) or "").splitlines()]
            return sorted(roles) == 3 * ["master"] + 6 * ["slave"] and "cluster_state:ok" in (ask(machine, "CLUSTER INFO", port) or "")

        return self.is_replicated(primary) and all(knows_all(machine, port) for machine in MACHINES for port, _, _ in self.SHARDS)


class SentinelWithOneReplica(Sentinel):
    title, replicas_awaited = "Sentinel, WAITAOF 1 1", 1


class ClusterWithOneReplica(Cluster):
    title, replicas_awaited = "Cluster, WAITAOF 1 1", 1


class SentinelWithBothReplicas(Sentinel):
    title, replicas_awaited = "Sentinel, WAITAOF 1 2", 2


SYSTEMS = {
    "kv": Kv,
    "sentinel": Sentinel,
    "cluster": Cluster,
    "sentinel-waitaof-1": SentinelWithOneReplica,
    "cluster-waitaof-1": ClusterWithOneReplica,
    "sentinel-waitaof-2": SentinelWithBothReplicas,
}
