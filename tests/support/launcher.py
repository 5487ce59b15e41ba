"""A cluster of kv-node processes on free ports of this machine."""

import functools
import json
import os
import shutil
import socket
import subprocess
import tempfile
import time

TAKEN_PORTS = set()


class Cluster:
    def __init__(self, root, count=3, place=None, options=()):
        """Starts `count` nodes with their data below the directory `place`, and more `options` for `kv-node serve`."""
        self.options = options
        self.binary = binary(root)
        self.dir = tempfile.mkdtemp(prefix="kv-nodes-", dir=place)
        self.ports = {node: free_port() for node in range(1, count + 1)}
        self.peers = ",".join(f"{node}=127.0.0.1:{free_port()}" for node in self.ports)
        self.processes = {}
        try:
            self.restart()
        except BaseException as error:
            self.close(keep_logs=isinstance(error, TimeoutError))
            raise

    def start(self, node):
        log = open(f"{self.dir}/node{node}.log", "a")
        listen = self.peers.split(",")[node - 1].split("=")[1]
        peers, options, environment = self.settings(node)
        self.processes[node] = subprocess.Popen(
            [self.binary, "serve", "--id", str(node), "--dir", f"{self.dir}/node{node}",
             "--listen", f"127.0.0.1:{self.ports[node]}", "--peer-listen", listen, "--peers", peers, *options],
            stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment,
        )

    def settings(self, node):
        """The list of peers, further options and the environment of a node."""
        return self.peers, self.options, None

    def status(self, node):
        """What KV.STATUS answers; None if the node does not answer."""
        try:
            with socket.create_connection(("127.0.0.1", self.ports[node]), timeout=2) as connection:
                connection.sendall(b"KV.STATUS\r\nQUIT\r\n")
                answer = b"".join(iter(lambda: connection.recv(65536), b""))
            return json.loads(answer[answer.index(b"{"):answer.rindex(b"}") + 1])
        except (OSError, ValueError):
            return None

    def leader(self, seconds_max=60):
        """Waits until the running nodes follow one leader."""
        until = time.monotonic() + seconds_max
        while time.monotonic() < until:
            states = {node: self.status(node) for node in self.processes}
            leaders = [node for node, status in states.items() if status and status["role"] == "leader"]
            if all(states.values()) and len(leaders) == 1 and len({status["term"] for status in states.values()}) == 1:
                return leaders[0]
            time.sleep(0.05)
        raise TimeoutError(f"no leader; see {self.dir}")

    def urls(self):
        """The addresses of all nodes. The leader's is the last."""
        leader = self.leader()
        nodes = sorted(self.ports, key=lambda node: node == leader)
        return [f"redis://127.0.0.1:{self.ports[node]}/0" for node in nodes]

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
        for process in self.processes.values():
            process.kill()
            process.wait()
        if keep_logs:
            print(f"logs of the nodes: {self.dir}")
        else:
            shutil.rmtree(self.dir)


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
