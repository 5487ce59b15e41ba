"""The launcher of the tests and benchmarks in Python: clusters of kv-node processes on free ports of this machine."""

import contextlib
import functools
import json
import os
import random
import shutil
import socket
import subprocess
import tempfile
import time
import urllib.request

from setup_files import SetupFiles

TAKEN_PORTS = set()
# The nodes of `sharded_cluster`, and the distance between the client port and the peer port of each.
NODES = 9
PEER_PORT_OFFSET = 100
# The distance between the client port and the HTTP port of a node of `kv-node init`.
HTTP_PORT_OFFSET = 200
# Whether clients that may use any node connect to `kv-node proxy` instead.
USES_PROXY = os.environ.get("KV_TEST_PROXY") == "1"


class Cluster:
    def __init__(self, root, count=3, place=None, options=(), program=None, starts=True):
        """Starts `count` nodes with their data below the directory `place`, and more `options` for `kv-node serve`.

        `program` replaces the one that `binary` finds. Without `starts`, the nodes only get their addresses.
        """
        self.options = options
        self.binary = program or binary(root)
        self.dir = tempfile.mkdtemp(prefix="kv-nodes-", dir=place)
        self.ports = {node: free_port() for node in range(1, count + 1)}
        self.peers = {node: f"127.0.0.1:{free_port()}" for node in self.ports}
        self.processes = {}
        self.proxy = None
        if not starts:
            return

        try:
            self.restart()
        except BaseException as error:
            self.close(keep_logs=isinstance(error, TimeoutError))
            raise

    def start(self, node, wrapper=()):
        """`wrapper` is a command that runs the node, such as valgrind."""
        command, environment = self.node_launch(node)
        with open(f"{self.dir}/node{node}.log", "a") as log:
            self.processes[node] = subprocess.Popen([*wrapper, *command], stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment)

    def node_launch(self, node):
        """The command line and the environment of a node."""
        peers, options, environment = self.settings(node)
        serve = serve_command(self.binary, node, f"{self.dir}/node{node}", f"127.0.0.1:{self.ports[node]}", self.peers[node], peers)
        return [*serve, *options], environment

    def proxy_launch(self, listen):
        """The command line and the environment of a proxy."""
        return proxy_command(self.binary, listen, [f"127.0.0.1:{port}" for port in self.ports.values()]), None

    def settings(self, node):
        """The addresses of the peers, further options and the environment of a node."""
        return self.peers, self.options, None

    def connect(self, node, seconds_max):
        """A socket on which a node takes requests."""
        return socket.create_connection(("127.0.0.1", self.ports[node]), timeout=seconds_max)

    def reply(self, node, command, seconds_max=10):
        """The bytes of the reply to an inline command; none if the node does not answer."""
        try:
            with self.connect(node, seconds_max) as connection:
                connection.sendall(f"{command}\r\nQUIT\r\n".encode())
                return b"".join(iter(lambda: connection.recv(65536), b"")).removesuffix(b"+OK\r\n")
        except OSError:
            return b""

    def status(self, node):
        """What KV.STATUS answers; None if the node does not answer."""
        answer = self.reply(node, "KV.STATUS", seconds_max=2)
        try:
            return json.loads(answer[answer.index(b"{"):answer.rindex(b"}") + 1])
        except ValueError:
            return None

    def leader(self, seconds_max=60, among=None):
        """Waits until the running nodes follow one leader, or those of them that are `among` these."""
        until = time.monotonic() + seconds_max
        while time.monotonic() < until:
            states = {node: self.status(node) for node in self.processes if among is None or node in among}
            leaders = [node for node, status in states.items() if status and status["role"] == "leader"]
            if all(states.values()) and len(leaders) == 1 and len({status["term"] for status in states.values()}) == 1:
                return leaders[0]
            time.sleep(0.05)
        raise TimeoutError(f"no leader; see {self.dir}")

    def urls(self):
        """The addresses of all nodes. The leader's is the last. With KV_TEST_PROXY=1, each is that of one proxy."""
        leader = self.leader()
        if USES_PROXY:
            return [f"redis://127.0.0.1:{(self.proxy or self.start_proxy()).port}/0"] * len(self.ports)
        nodes = sorted(self.ports, key=lambda node: node == leader)
        return [f"redis://127.0.0.1:{self.ports[node]}/0" for node in nodes]

    def start_proxy(self, port=None):
        """Starts a proxy in front of all nodes, and returns it when it is ready."""
        self.proxy = Proxy(self, port or free_port())
        self.proxy.await_ready()
        return self.proxy

    def kill_leader(self):
        process = self.processes.pop(self.leader())
        process.kill()
        process.wait()
        self.leader()

    def restart(self):
        """Starts the nodes that do not run."""
        for node in self.ports.keys() - self.processes.keys():
            self.start(node)
        self.leader()

    def close(self, keep_logs=False):
        for process in [*([self.proxy.process] if self.proxy else []), *self.processes.values()]:
            process.kill()
            process.wait()
        if keep_logs:
            print(f"logs of the nodes: {self.dir}")
        else:
            shutil.rmtree(self.dir)


class InitCluster(Cluster):
    """Nodes and proxy on the files of `kv-node init`: host names, TLS, a cluster key, a password, a memory limit, an archive and --drop-in."""

    # A host name that needs no DNS, and leads only to loopback.
    HOST = "localhost"
    INIT_OPTIONS = ()

    def __init__(self, root, count=3, place=None, options=(), program=None):
        super().__init__(root, count, place, options, program, starts=False)
        try:
            self.ports = {node: free_init_port() for node in self.ports}
            self.peers = {node: f"{self.HOST}:{port + PEER_PORT_OFFSET}" for node, port in self.ports.items()}
            self.files = SetupFiles(self.binary, self.dir, [*self.addresses(), *self.INIT_OPTIONS])
            self.restart()
            self.await_reply(self.leader(), self.files.proxy_user_request(), b"+OK\r\n")
            # The proxy may log in at any node.
            for node in self.ports:
                self.await_reply(node, "DBSIZE", b":0\r\n")
        except BaseException as error:
            self.close(keep_logs=isinstance(error, TimeoutError))
            raise

    def addresses(self):
        return [f"{self.HOST}:{port}" for port in self.ports.values()]

    def node_launch(self, node):
        # Whatever the file says, the node must listen only on loopback.
        offsets = {"listen": 0, "peer-listen": PEER_PORT_OFFSET, "http": HTTP_PORT_OFFSET}
        addresses = [f"--{option}={self.HOST}:{self.ports[node] + offset}" for option, offset in offsets.items()]
        return [self.binary, "serve", f"--config={self.files.config(node)}", f"--dir={self.dir}/node{node}", *addresses, *self.options], None

    def proxy_launch(self, listen):
        return [self.binary, "proxy", f"--listen={listen}", f"--shard-ports={free_port_block()}"], os.environ | self.files.proxy_variables()

    def connect(self, node, seconds_max):
        return self.files.log_in(super().connect(node, seconds_max), self.HOST)

    def urls(self):
        raise NotImplementedError("a URL cannot name the CA for every client library")

    def await_reply(self, node, command, wanted):
        until = time.monotonic() + 60
        while (reply := self.reply(node, command)) != wanted:
            if time.monotonic() > until:
                raise TimeoutError(f"node {node} answers {reply} to {command}; see {self.dir}")
            time.sleep(0.05)


class InitShards(InitCluster):
    """Three shards of three nodes, on the files of `kv-node init --shards`."""

    INIT_OPTIONS = ("--shards=3",)

    def __init__(self, root):
        self.shards = {shard: range(3 * shard - 2, 3 * shard + 1) for shard in range(1, 4)}
        super().__init__(root, count=NODES)

    def leader(self, seconds_max=60, among=None):
        """By default, that of the first shard."""
        return super().leader(seconds_max, among or self.shards[1])

    def leader_of(self, shard):
        return self.leader(among=self.shards[shard])

    def run_tool(self, *words):
        """Runs a command of kv-node against all nodes, and returns how it has ended."""
        access = [f"--addr={','.join(self.addresses())}", f"--tls-authority={self.files.authority}", f"--password-file={self.files.dir}/clients/password"]
        return subprocess.run([self.binary, *words, *access], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)


class Proxy:
    """`kv-node proxy`. Its cluster ends it, and keeps its log with those of the nodes."""

    def __init__(self, cluster, port):
        self.port, self.http, self.log = port, f"127.0.0.1:{free_port()}", f"{cluster.dir}/proxy.log"
        command, environment = cluster.proxy_launch(f"127.0.0.1:{port}")
        with open(self.log, "a") as log:
            self.process = subprocess.Popen([*command, f"--http={self.http}"], stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment)

    def metric(self, name):
        """The sum of all samples of a metric."""
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{self.http}/metrics", timeout=10) as page:
            samples = [line.split() for line in page.read().decode().splitlines() if not line.startswith("#")]
        values = [int(value) for series, value in samples if series.partition("{")[0] == name]
        if not values:
            raise KeyError(name)
        return sum(values)

    def await_ready(self):
        until = time.monotonic() + 60
        while time.monotonic() < until and self.process.poll() is None:
            with contextlib.suppress(OSError):
                if self.metric("kv_proxy_ready"):
                    return
            time.sleep(0.05)
        raise TimeoutError(f"the proxy is not ready; see {self.log}")


def proxy_command(program, listen, nodes):
    """The command line of a proxy. `nodes` has the client addresses of the nodes."""
    return [program, "proxy", f"--listen={listen}", f"--addr={','.join(nodes)}"]


def serve_command(program, node, directory, listen, peer_listen, peers):
    """The command line of a node. `peers` has the address of each member, by its id."""
    members = ",".join(f"{member}={address}" for member, address in peers.items())
    return [program, "serve", f"--id={node}", f"--dir={directory}", f"--listen={listen}", f"--peer-listen={peer_listen}", f"--peers={members}"]


@contextlib.contextmanager
def sharded_cluster(root, port=None):
    """Three shards of three nodes, as `kv-node cluster` starts them.

    Yields the addresses of the first shard's nodes, and the directory with the logs. `port` is that of the first node.
    """
    port, directory = port or free_port_block(), tempfile.mkdtemp(prefix="kv-shards-")
    with open(f"{directory}/cluster.log", "w") as log:
        process = subprocess.Popen(
            [binary(root), "cluster", "--shards=3", "--drop-in", f"--port={port}", f"--dir={directory}/data"],
            stdin=subprocess.DEVNULL, stdout=log, stderr=log,
        )
    try:
        until = time.monotonic() + 60
        check = [binary(root), "shard", "status", "--check", f"--addr=127.0.0.1:{port}"]
        while subprocess.run(check, capture_output=True, check=False).returncode != 0:
            if time.monotonic() > until or process.poll() is not None:
                raise TimeoutError(f"the shards do not start; see {directory}")
            time.sleep(0.2)
        yield [f"redis://127.0.0.1:{port + node}/0" for node in range(3)], directory
    finally:
        process.terminate()
        process.wait()


@functools.cache
def binary(root):
    """The program that KV_NODE_BINARY names, or a release build."""
    if given := os.environ.get("KV_NODE_BINARY"):
        return given
    subprocess.run(["cargo", "build", "--release", "-q", "-p", "kv-node"], cwd=root, check=True)
    return root / "target" / "release" / "kv-node"


def free_port():
    """A free port that no earlier call has returned: the kernel may offer one again before it is used."""
    while True:
        with socket.socket() as listener:
            listener.bind(("127.0.0.1", 0))
            port = listener.getsockname()[1]
        if port not in TAKEN_PORTS:
            TAKEN_PORTS.add(port)
            return port


def free_init_port():
    """A client port for `kv-node init`. It and the ports that `init` derives are free, and below the ephemeral ones."""
    while True:
        first = random.randrange(20_000, 30_000)
        ports = {first, first + PEER_PORT_OFFSET, first + HTTP_PORT_OFFSET}
        with contextlib.suppress(OSError):
            for port in ports:
                socket.create_server(("127.0.0.1", port)).close()
            if TAKEN_PORTS.isdisjoint(ports):
                TAKEN_PORTS.update(ports)
                return first


def free_port_block():
    """The first client port of a cluster whose ports are all free, and below the ephemeral ones."""
    while True:
        first = random.randrange(20_000, 30_000)
        with contextlib.suppress(OSError):
            for port in range(first, first + NODES):
                socket.create_server(("127.0.0.1", port)).close()
                socket.create_server(("127.0.0.1", port + PEER_PORT_OFFSET)).close()
            return first
