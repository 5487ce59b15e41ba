#!/usr/bin/env python3
"""Prints what requests cost through `kv-node proxy`, and how long its connections take to resume.

Each row runs redis-benchmark in turns: at the leader of three nodes, and through the proxy. It compares the leader's CPU time for
a request. Then it times a SET beside a looping script, and many connections wait in BLPOP while the leader is killed. Last, as many
idle connections are opened to a new cluster, each way in turns. KV_NODE_BINARY names another program.

Nodes and proxy run on the files of `kv-node init`. So all clients log in, and those at the leader use TLS, as the proxy does.
"""

import argparse
import contextlib
import os
import resource
import socket
import statistics
import tempfile
import time
from collections.abc import Iterator

import costs
from client import Client, encode
from servers import ROOT, VALUE, InitKv, call, kill

SET = ["SET", "key:__rand_int__", VALUE.decode()]
# For each row: the request, the clients, the length of a pipeline, and the requests of a turn.
ROWS = {
    "`SET`, 1 client": (SET, 1, 1, 1_500),
    "`SET`, 64 clients": (SET, 64, 1, 20_000),
    "`SET`, 64 clients, pipeline of 16": (SET, 64, 16, 80_000),
    "`GET`, 64 clients": (["GET", "key:__rand_int__"], 64, 1, 30_000),
    "script, 64 clients": (["EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", "1", *SET[1:]], 64, 1, 15_000),
}

WAYS = ("direct", "through the proxy")
# Idle links are dormant after five seconds, and then get a frame every 30.
IDLE_SETTLE_SECONDS, IDLE_SECONDS = 15, 30


def take_turn(kv, port, row, keys):
    """Returns the requests per second, and the microseconds of CPU time that the leader and the proxy need for each."""
    request, clients, pipeline, count = row
    files = kv.cluster.files
    access = ["-p", port, "-a", files.password, *(["--tls", "--cacert", files.authority] if port == kv.port else [])]
    pids = [kv.leader_pid(), kv.cluster.proxy.process.pid]
    before = [costs.cpu_seconds([pid]) for pid in pids]
    began = time.monotonic()
    call(["redis-benchmark", "-q", *access, "-c", str(clients), "-P", str(pipeline), "-n", str(count), "-r", str(keys), *request])
    seconds = time.monotonic() - began

    used = [(costs.cpu_seconds([pid]) - then) * 1e6 / count for pid, then in zip(pids, before, strict=True)]
    costs.wait_until_idle(kv.pids())
    return count / seconds, *used


def print_costs(kv, options):
    print("| workload | leader's CPU, proxy / direct | the proxy itself, µs | throughput, proxy / direct |")
    print("|---|--:|--:|--:|")
    for name, row in ROWS.items():
        rounds = [[take_turn(kv, port, row, options.keys) for port in (kv.port, kv.cluster.proxy.port)] for _ in range(options.rounds)]
        ratios = sorted(proxied[1] / direct[1] for direct, proxied in rounds)
        direct, proxied = ([statistics.median(field) for field in zip(*turns, strict=True)] for turns in zip(*rounds, strict=True))
        print(f"| {name} | {statistics.median(ratios):.1f} ({ratios[0]:.1f} to {ratios[-1]:.1f}) "
              f"| {proxied[2]:.0f} | {proxied[0] / direct[0]:.2f} |", flush=True)


def connect(kv: InitKv, way: str) -> socket.socket:
    """A connection that has logged in."""
    if way == "direct":
        direct: socket.socket = kv.connect()
        return direct
    proxied = socket.create_connection(("127.0.0.1", kv.cluster.proxy.port))
    ask(proxied, "AUTH", kv.cluster.files.password)
    return proxied


def ask(connection: socket.socket, *words: str) -> float:
    """Returns the milliseconds until the reply OK."""
    began = time.monotonic()
    connection.sendall(encode([words]))
    reply = connection.recv(4096)
    if reply != b"+OK\r\n":
        raise RuntimeError(f"{words[0]}: {reply!r}")
    return (time.monotonic() - began) * 1000


def print_beside_script(kv: InitKv, rounds: int) -> None:
    """The script loops until it is killed, or until its time limit."""
    waits_ms: dict[str, list[float]] = {way: [] for way in WAYS}
    for way in WAYS * rounds:
        with connect(kv, "direct") as looping, connect(kv, "direct") as operator, connect(kv, way) as client:
            looping.sendall(encode([["EVAL", "while true do end", 0]]))
            time.sleep(0.2)
            waits_ms[way].append(ask(client, "SET", "key", "value"))
            operator.sendall(encode([["SCRIPT", "KILL"]]))
            looping.recv(4096)
    print("\nA `SET` beside a looping script:", ", ".join(f"{statistics.median(waits_ms[way]):.1f} ms {way}" for way in WAYS))


def cost_of_idle(kv: InitKv, way: str, count: int) -> tuple[float, float]:
    """The percent of a core that the leader uses with so many idle connections, and the MB that it has grown by."""
    leader = [kv.leader_pid()]
    before_mb = costs.memory_mb(leader, "VmRSS")
    with contextlib.ExitStack() as connections:
        for _ in range(count):
            ask(connections.enter_context(connect(kv, way)), "SET", "key", "value")
        time.sleep(IDLE_SETTLE_SECONDS)
        before_seconds = costs.cpu_seconds(leader)
        time.sleep(IDLE_SECONDS)
        return (costs.cpu_seconds(leader) - before_seconds) * 100 / IDLE_SECONDS, costs.memory_mb(leader, "VmRSS") - before_mb


def print_idle(count: int, rounds: int) -> None:
    used: dict[str, list[tuple[float, float]]] = {way: [] for way in WAYS}
    for way in WAYS * rounds:
        with new_cluster(0) as kv:
            used[way].append(cost_of_idle(kv, way, count))

    print(f"\n| {count:,} idle connections | leader's CPU, % | leader's memory, MB |\n|---|--:|--:|")
    for way in WAYS:
        percent, memory_mb = (statistics.median(field) for field in zip(*used[way], strict=True))
        print(f"| {way} | {percent:.1f} | {memory_mb:.0f} |")


@contextlib.contextmanager
def new_cluster(keys: int) -> Iterator[InitKv]:
    parent = os.environ.get("PEERS_DIR") or ROOT / "target"
    os.makedirs(parent, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="servers-", dir=parent) as place, InitKv(place, 3, keys) as kv:
        kv.cluster.start_proxy()
        yield kv


def print_resuming(kv, count):
    """The time runs from the kill, so it includes the election."""
    cluster, proxy = kv.cluster, kv.cluster.proxy
    clients = [Client(proxy.port) for _ in range(count)]
    for number, client in enumerate(clients):
        client.ask("AUTH", cluster.files.password)
        client.ask("CLIENT", "SETNAME", f"worker{number}")
        client.send(["BLPOP", f"queue:{number}", 0])
    time.sleep(2)

    leader = cluster.leader()
    term, resumes = cluster.status(leader)["term"], proxy.metric("kv_proxy_resumes_total")
    began = time.monotonic()
    kill(cluster.processes.pop(leader))
    while proxy.metric("kv_proxy_resumes_total") - resumes + proxy.metric("kv_proxy_clients_closed_total") < count:
        time.sleep(0.05)
    seconds = time.monotonic() - began

    time.sleep(2)
    terms = cluster.status(cluster.leader())["term"] - term
    closed = proxy.metric("kv_proxy_clients_closed_total")
    memory = costs.memory_mb([proxy.process.pid], "VmHWM")
    print(f"\n{count - closed:,} of {count:,} connections resumed within {seconds:.2f} s of the kill. New terms: {terms}. Closed: {closed}. "
          f"The proxy's peak: {memory:.0f} MB.")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=100_000, help="keys in the store (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="turns of each way for each row (default: %(default)s)")
    parser.add_argument("--connections", type=int, default=5_000, help="connections that resume, or are idle (default: %(default)s)")
    parser.add_argument("--idle-rounds", type=int, default=1, help="turns of each way with idle connections (default: %(default)s)")
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)

    with new_cluster(options.keys) as kv:
        if options.rounds:
            print_costs(kv, options)
            print_beside_script(kv, options.rounds)
        if options.connections:
            print_resuming(kv, options.connections)
    if options.idle_rounds:
        print_idle(options.connections, options.idle_rounds)


if __name__ == "__main__":
    main()
