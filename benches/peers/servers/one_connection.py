#!/usr/bin/env python3
"""Prints the throughput of a web server whose handlers share one connection, on kv and on one synced Valkey.

For each web request, a handler runs a rate limiter, reads a session, and half of the time writes that. It sends each command
when it has the reply to the one before. So scripts, reads and writes of different handlers reach the server together.
The servers take turns under the control measurement of run.py. KV_NODE_BINARY and VALKEY_SERVER name other programs.
"""

import argparse
import collections
import functools
import math
import os
import random
import sys
import tempfile
import time

import costs
import tables
from client import Client, encode
from rounds import Control, Machine, NeverQuiet
from servers import RATE_LIMITER, ROOT, VALUE, Kv, Valkey

USERS_COUNT = 10_000
TITLES = {Kv.name: "kv", Valkey.name: "Valkey"}
# For each row: whether the rate limiter is a script, and whether kv's client is connected to a follower.
ROWS = {
    "script, `GET` and `SET`, on the leader": (True, False),
    "script, `GET` and `SET`, on a follower": (True, True),
    "INCR, `GET` and `SET`, on the leader": (False, False),
    "INCR, `GET` and `SET`, on a follower": (False, True),
}


@functools.cache
def web_requests(digest):
    """The encoded commands of many web requests. Without the digest of a script, the rate limiter is an INCR."""
    def commands(user):
        limiter = ["EVALSHA", digest, 1, f"rate:{user}", 1_000_000_000, 60] if digest else ["INCR", f"rate:{user}"]
        update = [["SET", f"session:{user}", VALUE.decode(), "EX", 600]] if random.random() < 0.5 else []
        return [encode([words]) for words in (limiter, ["GET", f"session:{user}"], *update)]

    return [commands(random.randrange(USERS_COUNT)) for _ in range(2 * USERS_COUNT)]


def serve(port, has_script, handlers_count, seconds):
    """Returns the web requests per second. Each command is a write to the socket of its own, as in most client libraries."""
    client = Client(port)
    with client.socket, client.input:
        requests = web_requests(client.ask("SCRIPT", "LOAD", RATE_LIMITER).decode() if has_script else None)
        # The commands that each handler has yet to send, in the order in which the handlers get their replies.
        waiting = collections.deque()

        def send_next(commands):
            command = next(commands, None)
            if command:
                client.socket.sendall(command)
                waiting.append(commands)
            return command is not None

        began = time.monotonic()
        for _ in range(handlers_count):
            send_next(iter(random.choice(requests)))

        handled_count = 0
        while waiting:
            client.receive()
            if send_next(waiting.popleft()):
                continue
            handled_count += 1
            if time.monotonic() < began + seconds:
                send_next(iter(random.choice(requests)))
        return handled_count / (time.monotonic() - began)


def take_turn(server, has_script, is_on_follower, options):
    port = server.port
    if isinstance(server, Kv):
        port = server.cluster.ports[server.follower() if is_on_follower else server.cluster.leader()]

    rate = serve(port, has_script, options.handlers, options.seconds)
    costs.wait_until_idle(server.pids())
    return tables.Sample(rate, *(math.nan for _ in tables.Sample._fields[1:]))


def measure(options, control, place):
    with Kv(place, 3, 0) as kv, Valkey(place, 1, 0) as valkey:
        turns = {row: {server.name: functools.partial(take_turn, server, *case, options) for server in (kv, valkey)}
                 for row, case in ROWS.items()}
        # This creates the keys.
        for turn in next(iter(turns.values())).values():
            turn()
        return control.measure(turns, options.rounds)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--handlers", type=int, default=100, help="web requests at a time (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="turns of each server for each row (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=1, help="time for each turn (default: %(default)s)")
    parser.add_argument("--patience", type=float, default=6, metavar="MINUTES",
                        help="the most time for repeating disturbed rounds (default: %(default)s)")
    parser.add_argument("--no-control", action="store_true", help="accept disturbed rounds")
    options = parser.parse_args()
    if not Valkey.is_installed():
        sys.exit(f"not installed: valkey needs {Valkey.packages}")

    parent = os.environ.get("PEERS_DIR") or ROOT / "target"
    os.makedirs(parent, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="servers-", dir=parent) as place:
        say = functools.partial(print, file=sys.stderr)
        control = Control(Machine(place), 60 * options.patience, say, is_strict=not options.no_control)
        try:
            results = measure(options, control, place)
        except NeverQuiet as error:
            sys.exit(f"FAILED: {error}. Stop other programs, or allow more time with --patience.")
    print("Web requests per second:", tables.throughput(results, TITLES, Valkey.name), control.summary(), sep="\n\n")


if __name__ == "__main__":
    main()
