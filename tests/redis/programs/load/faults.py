"""A cluster whose links can be cut and whose disks can stall, for outages.py."""

import itertools
import os
import pathlib
import signal
import subprocess
import time

from launcher import Cluster, free_port
from load.targets import ask, kill, start, start_redis, wait_until
from relay import Relay


class FaultyCluster(Cluster):
    """Each fault returns when it is over. It returns the Unix time from which a quorum was reachable."""

    def __init__(self, root, place, options, seconds, restarts_count=3):
        self.restarts_count = restarts_count
        self.seconds, self.links, self.library = seconds, {}, pathlib.Path(place, "slow_sync.so")
        self.sentinel_ports = {node: free_port() for node in (1, 2, 3)}
        subprocess.run(["cc", "-shared", "-fPIC", "-o", self.library, root / "tests/guarantees/outages/slow_sync.c"], check=True)
        super().__init__(root, place=place, options=options)

    def settings(self, node):
        peers = {}
        for other, peer in self.peers.items():
            if other != node and (node, other) not in self.links:
                self.links[node, other] = Relay(int(peer.rpartition(":")[2]))
            peers[other] = peer if other == node else f"127.0.0.1:{self.links[node, other].port}"
        options = [*self.options, f"--sentinel-listen=127.0.0.1:{self.sentinel_ports[node]}"]
        return peers, options, dict(os.environ, LD_PRELOAD=str(self.library), SYNC_DIR=self.dir)

    def follower(self):
        return self.leader() % 3 + 1

    def kill(self, node):
        began, process = time.time(), self.processes.pop(node)
        process.kill()
        process.wait()
        time.sleep(self.seconds)
        self.restart()
        return began

    def freeze(self, node):
        """Its connections stay open, and the kernel accepts new ones."""
        began = time.time()
        self.processes[node].send_signal(signal.SIGSTOP)
        time.sleep(self.seconds)
        self.processes[node].send_signal(signal.SIGCONT)
        return began

    def disconnect(self):
        return disconnect_clients(self.ports.values(), self.seconds)

    def cut(self, *nodes):
        began, links = time.time(), [link for ends, link in self.links.items() if set(ends) & set(nodes)]
        for link in links:
            link.is_open.clear()
        time.sleep(self.seconds)
        for link in links:
            link.is_open.set()
        return began if len(nodes) == 1 else time.time()

    def stall(self, node):
        began, marker = time.time(), pathlib.Path(self.dir, str(self.processes[node].pid))
        marker.touch()
        time.sleep(self.seconds)
        marker.unlink()
        return began

    def restart_in_turn(self, how):
        began = time.time()
        for node in itertools.islice(itertools.cycle(self.ports), self.restarts_count):
            process = self.processes.pop(node)
            process.send_signal(how)
            process.wait()
            self.restart()
            wait_until(lambda: ask(self.ports[node], "EXISTS absent") == "0", "the node has not caught up")
            time.sleep(self.seconds / 3)
        return began


class RestartedRedis:
    """One Redis that syncs each write, to tell what a library does by itself. It is down in place of a quorum."""

    def __init__(self, stack, place, seconds, restarts_count):
        self.restarts_count = restarts_count
        self.seconds, self.port = seconds, free_port()
        self.start = lambda: start_redis(stack, "redis-server", place, self.port, ["--appendfsync", "always"])
        self.process = self.start()

    def start_sentinel(self, stack, place):
        """Returns the port of a Sentinel that monitors it as `mymaster`."""
        port, config = free_port(), pathlib.Path(place, "sentinel.conf")
        config.write_text(
            f"bind 127.0.0.1\nport {port}\nsentinel monitor mymaster 127.0.0.1 {self.port} 1\n"
            "sentinel down-after-milliseconds mymaster 2000\n"
        )
        start(stack, place, "sentinel", ["redis-server", config, "--sentinel"])
        wait_until(lambda: ask(port, "PING") == "PONG", "the Sentinel does not answer")
        return port

    def disconnect(self):
        return disconnect_clients([self.port], self.seconds)

    def cut(self, *_nodes):
        kill(self.process)
        time.sleep(self.seconds)
        self.process = self.start()
        return time.time()

    def restart_in_turn(self, how):
        began = time.time()
        for _ in range(self.restarts_count):
            self.process.send_signal(how)
            self.process.wait()
            self.process = self.start()
            time.sleep(self.seconds / 3)
        return began


def disconnect_clients(ports, seconds):
    """Closes the connections ten times a second. Libraries replace an idle one, so it must hit a command."""
    for _ in range(10 * seconds):
        for port in ports:
            ask(port, "CLIENT KILL TYPE normal")
        time.sleep(0.1)
    return time.time()
