"""A small Redis client. It takes every error reply for a failure."""

import re
import socket
import threading


class Client:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")

    def send(self, *requests):
        self.socket.sendall(encode(requests))

    def receive(self):
        line = self.input.readline()
        assert line[:1] not in b"-", line
        if line[:1] == b"*":
            return [self.receive() for _ in range(int(line[1:]))]
        return self.input.read(int(line[1:]) + 2)[:-2] if line[:1] == b"$" and line[1:2] != b"-" else line[1:-2]

    def ask(self, *words):
        self.send(words)
        return self.receive()

    def fill(self, request, count):
        for first in range(0, count, 2000):
            self.send(*map(request, range(first, first + 2000)))
            for _ in range(2000):
                self.receive()

    def pour(self, encoded):
        """Sends requests that `encode` has prepared, as fast as the server takes them."""
        done = b"$4\r\ndone\r\n"
        sender = threading.Thread(target=self.socket.sendall, args=(encoded + b"ECHO done\r\n",))
        sender.start()
        received = b""
        while not received.endswith(done):
            piece = self.input.read1(1 << 20)
            received = received[-len(done):] + piece
            assert piece and b"\r\n-" not in received, received[:200]
        sender.join()

    def info(self, name):
        return int(re.search(rb"\n%b:(\d+)" % name.encode(), self.ask("INFO"))[1])


def encode(requests):
    one = lambda words: f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in map(str, words))
    return "".join(map(one, requests)).encode()
