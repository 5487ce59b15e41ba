"""A TCP relay between two nodes, which can delay every byte or be cut."""

import contextlib
import queue
import socket
import threading
import time

from launcher import free_port


class Relay:
    """Forwards the connections to its port, and delays each direction. While it is cut, nothing passes, and nothing is closed."""

    def __init__(self, target_port, delay_seconds=0):
        self.target, self.delay_seconds = ("127.0.0.1", target_port), delay_seconds
        self.is_open = threading.Event()
        self.is_open.set()
        self.listener = socket.create_server(("127.0.0.1", free_port()))
        self.port = self.listener.getsockname()[1]
        spawn(self.accept)

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                near, _ = self.listener.accept()
                self.is_open.wait()
                try:
                    far = socket.create_connection(self.target)
                except OSError:
                    near.close()
                    continue
                for source, sink in (near, far), (far, near):
                    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    in_flight = queue.SimpleQueue()
                    spawn(self.receive, source, in_flight)
                    spawn(self.deliver, in_flight, sink)

    def receive(self, source, in_flight):
        with contextlib.suppress(OSError):
            while (data := source.recv(1 << 20)) and self.is_open.wait():
                in_flight.put((time.monotonic() + self.delay_seconds, data))
        self.is_open.wait()
        in_flight.put(None)

    def deliver(self, in_flight, sink):
        with contextlib.suppress(OSError):
            for due, data in iter(in_flight.get, None):
                time.sleep(max(0, due - time.monotonic()))
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()


def spawn(work, *arguments):
    threading.Thread(target=work, args=arguments, daemon=True).start()
