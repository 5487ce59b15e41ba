"""A cluster whose nodes reach each other through relays that delay every byte."""

import contextlib
import queue
import socket
import threading
import time

from cluster import Cluster


class Relay:
    """Forwards the connections to its port, and delays each direction."""

    def __init__(self, target_port, seconds):
        self.target, self.seconds = ("127.0.0.1", target_port), seconds
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        spawn(self.accept)

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                near, _ = self.listener.accept()
                try:
                    far = socket.create_connection(self.target)
                except OSError:
                    near.close()
                    continue
                for source, sink in (near, far), (far, near):
                    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    in_flight = queue.SimpleQueue()
                    spawn(self.receive, source, in_flight)
                    spawn(deliver, in_flight, sink)

    def receive(self, source, in_flight):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 20):
                in_flight.put((time.monotonic() + self.seconds, data))
        in_flight.put(None)

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()


def deliver(in_flight, sink):
    with contextlib.suppress(OSError):
        for due, data in iter(in_flight.get, None):
            time.sleep(max(0, due - time.monotonic()))
            sink.sendall(data)
        sink.shutdown(socket.SHUT_RDWR)


def spawn(work, *arguments):
    threading.Thread(target=work, args=arguments, daemon=True).start()


class DistantCluster(Cluster):
    ROUND_TRIP_SECONDS = 0.002

    def __init__(self, *arguments):
        self.relays = {}
        super().__init__(*arguments)

    def settings(self, node):
        peers = self.peers.split(",")
        for other, peer in enumerate(peers, 1):
            if other not in self.relays:
                self.relays[other] = Relay(int(peer.rpartition(":")[2]), self.ROUND_TRIP_SECONDS / 2)
            if other != node:
                peers[other - 1] = f"{other}=127.0.0.1:{self.relays[other].port}"
        return ",".join(peers), self.options, None

    def close(self, keep_logs=False):
        super().close(keep_logs)
        for relay in self.relays.values():
            relay.close()
