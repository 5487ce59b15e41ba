#!/usr/bin/env python3
"""Measures collections, streams and messages on three nodes, beside one server with `appendfsync always`.

    data_types.py [--server valkey-server] [--rounds 7] [speed] [memory] [latency] [fanout] [huge] [eviction]
                  [growth] [expiry] [libraries] [scale]
"""

import argparse
import concurrent.futures
import contextlib
import itertools
import math
import os
import pathlib
import random
import re
import resource
import selectors
import shutil
import statistics
import subprocess
import tempfile
import threading
import time

import costs
import shapes
from client import Client, encode
from servers import NO_AUDIT, RANDOM, ROOT, Cluster, call, free_port, kill, wait_for

MILLION = 1_000_000
REQUESTS = 12_000
# For one step of `memory` or `scale`.
STEP_SECONDS_MAX = 1800
# The rows of `redis-benchmark`, all on one key but the first of each kind, and those that it lacks.
WRITES = ["-t set", "-t lpush", "-t rpop", "-t sadd", "-t spop", "-t hset", "-t zadd", "-t zpopmin", "xadd events * field xxx"]
READS = ["-t get", f"hget myhash element:{RANDOM}", f"zscore myzset element:{RANDOM}", "lrange ranged 0 99", "xrange events - + count 10"]


@contextlib.contextmanager
def kv(*options):
    """Yields the ports, the leader's first, and a follower's process."""
    cluster = Cluster(ROOT, options=options)
    try:
        leader = cluster.leader()
        nodes = sorted(cluster.ports, key=lambda node: node != leader)
        Client(cluster.ports[leader]).ask("RPUSH", "ready", "")
        yield [cluster.ports[node] for node in nodes], cluster.processes[nodes[1]]
    finally:
        cluster.close(keep_logs=False)


@contextlib.contextmanager
def peer(*more):
    with tempfile.TemporaryDirectory() as directory:
        port = free_port()
        options = ["--bind", "127.0.0.1", "--port", str(port), "--appendonly", "yes", "--appendfsync", "always", "--save", "", *more]
        process = subprocess.Popen([ARGS.server, *options], cwd=directory, stdout=subprocess.DEVNULL)
        try:
            wait_for(port)
            yield [port] * 3, process
        finally:
            kill(process)


def row(*cells):
    print("| " + " | ".join(f"{cell:,.0f}" if isinstance(cell, (int, float)) else cell for cell in cells) + " |", flush=True)


def compare(measures, servers):
    """Rows and servers take turns. A ratio is the median of the ratios of each round."""
    rounds = [{name: [measure(ports) for ports in servers] for name, measure in measures.items()} for _ in range(ARGS.rounds)]
    for name in measures:
        pairs = [one[name] for one in rounds]
        row(name, *map(statistics.median, zip(*pairs)), f"{statistics.median(ours / theirs for ours, theirs in pairs):.2f}")


def benchmark(port, test, count=REQUESTS, clients=64, keys=100_000):
    shown = call(["redis-benchmark", "-p", port, "-q", "-c", clients, "-n", count, "-r", keys, *test.split()])
    return float(re.findall(r"([\d.]+) requests per second", shown)[-1])


def speed():
    """Requests per second with 64 clients."""
    with kv() as (ours, _), peer() as (theirs, _):
        for port in ours[0], theirs[0]:
            client = Client(port)
            client.ask("RPUSH", "ranged", *["xxx"] * 1000)
            # Pops must find elements.
            for first in range(0, REQUESTS * ARGS.rounds, 1000):
                client.ask("SADD", "myset", *range(first, first + 1000))
                client.ask("ZADD", "myzset", *(word for n in range(first, first + 1000) for word in (n, n)))
        compare({test: lambda ports, test=test: benchmark(ports[0], test) for test in WRITES + READS}, [ours, theirs])


def resident_mb(process):
    with open(f"/proc/{process.pid}/status") as status:
        return int(re.search(r"RssAnon:\s*(\d+)", status.read())[1]) / 1024


def memory():
    """MiB that the data add to one process: counted, resident, resident after a restart, and the other server's; two ratios; the rest of the process. The
    data are loaded into one database, which also fills the buffers whose size does not depend on them, and then `--copies` times into further ones."""
    loads = 1 + ARGS.copies

    def growth(port, process, requests, rest):
        sizes = []
        for databases in range(1), range(1, loads):
            for database in databases:
                Client(port).pour(encode([("SELECT", database)]) + requests)
            Client(port).ask("SAVE")
            time.sleep(rest)
            sizes.append(resident_mb(process))
        return (sizes[1] - sizes[0]) / ARGS.copies, sizes[1]

    def measure(name):
        requests = encode(shapes.SHAPES[name]())
        with contextlib.closing(Cluster(ROOT, count=1)) as node:
            port, empty = node.ports[1], resident_mb(node.processes[1])
            Client(port).ask("RPUSH", "ready", "")
            ours, total = growth(port, node.processes[1], requests, ARGS.rest)
            counted = Client(port).info("used_memory_dataset") / 2**20 / loads
            kill(node.processes.pop(1))
            node.start(1)
            node.leader(STEP_SECONDS_MAX)
            time.sleep(ARGS.rest / 2)
            restarted = (resident_mb(node.processes[1]) - empty) / loads
        with peer("--appendonly", "no") as (ports, process):
            theirs, _ = growth(ports[0], process, requests, 0.5)
        return name, counted, ours, restarted, theirs, f"{max(ours, restarted) / counted:.2f}", f"{ours / theirs:.2f}", total - loads * ours

    # A node rests most of the time.
    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        for cells in pool.map(measure, (name for name in shapes.SHAPES if re.search(ARGS.shapes, name))):
            row(*cells)


def timed_ms(work):
    started = time.perf_counter()
    work()
    return (time.perf_counter() - started) * 1000


def latency():
    """Median time of a write through a follower, and from a push there to a worker on the other one."""
    with kv() as (ports, _):
        producer, worker, writes, jobs = Client(ports[1]), Client(ports[2]), [], []
        for _ in range(300):
            worker.send(("BLPOP", "jobs", 0))
            time.sleep(0.005)
            writes.append(timed_ms(lambda: producer.ask("SET", "k", "v")))
            time.sleep(0.005)
            jobs.append(timed_ms(lambda: (producer.send(("RPUSH", "jobs", "job")), worker.receive())))
            producer.receive()
        write, job = map(statistics.median, (writes, jobs))
        row(f"write {write:.2f} ms", f"job {job:.2f} ms", f"{job / write:.1f} writes")


def fanout():
    """Messages per second that subscribers on all nodes receive from 64 publishers."""
    def deliveries(ports, subscribers):
        count = min(REQUESTS, MILLION // subscribers)
        with selectors.DefaultSelector() as selector:
            clients = [Client(ports[number % 3]) for number in range(subscribers)]
            for client in clients:
                client.ask("SUBSCRIBE", "c")
                selector.register(client.socket, selectors.EVENT_READ)
            left = count * subscribers * len(b"*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$3\r\nxxx\r\n")
            publisher = threading.Thread(target=benchmark, args=(ports[0], "publish c xxx", count))
            started = time.perf_counter()
            publisher.start()
            while left > 0:
                for key, _ in selector.select():
                    received = key.fileobj.recv(1 << 20)
                    assert received, "a subscriber was disconnected"
                    left -= len(received)
            rate = count * subscribers / (time.perf_counter() - started)
            publisher.join()
            return rate

    with kv() as (ours, _), peer() as (theirs, _):
        compare({f"{count:,} subscribers": lambda ports, count=count: deliveries(ports, count) for count in (1, 100, 1000)}, [ours, theirs])


def huge():
    """Milliseconds for a command on a huge collection, the longest write of another client meanwhile, and the other server's time."""
    def run(port):
        client, other, times = Client(port), Client(port), {}
        for first in range(0, ARGS.elements, 5000):
            client.ask("ZADD", "z", *(word for n in range(first, first + 5000) for word in (n, n)))
        for first in range(0, MILLION, 5000):
            client.ask("SADD", f"s{2 * first // MILLION}", *range(first, first + 5000))
            client.ask("RPUSH", "l", *range(first, first + 5000), *range(5000))
        for request in ["ZADD z 5 new", "ZRANK z 500000", "ZRANGE z 500000 500000", "ZREM z new", "COPY z y", "ZADD y 1 new",
                        "RENAME y x", "LTRIM l 0 999999", "LRANGE l 0 -1", "SUNIONSTORE u s0 s1", "DEL x", "ZRANGESTORE w z 0 -1",
                        f"ZRANGESTORE v z 0 {ARGS.elements // 2}", "DEL v", "SAVE",
                        f"ZREMRANGEBYRANK z 0 {ARGS.elements // 2}", "DEL z", "PEXPIRE w 500", "BLPOP until-it-has-expired 2"]:
            client.send(request.split())
            started, pauses = time.perf_counter(), []
            with selectors.DefaultSelector() as selector:
                selector.register(client.socket, selectors.EVENT_READ)
                while not pauses or not selector.select(0):
                    pauses.append(timed_ms(lambda: other.ask("INCR", "n")))
            times[request] = (time.perf_counter() - started) * 1000, max(pauses)
            client.receive()
        return times

    with kv("--write-timeout-ms", "60000") as (ports, _):
        term = lambda: int(re.search(rb'"term":\s*(\d+)', Client(ports[0]).ask("KV.STATUS"))[1])
        first_term, ours = term(), run(ports[0])
        elections = term() - first_term
    with peer("--auto-aof-rewrite-percentage", "0") as (ports, _):
        theirs = run(ports[0])
    for request, times in ours.items():
        row(request, *times, theirs[request][0])
    row("elections", elections)


def eviction():
    """Hit rate in percent of a cache for a tenth of 100,000 keys, which are asked for by Zipf's law with exponent 0.99."""
    weights, value = list(itertools.accumulate(rank**-0.99 for rank in range(1, 100_001))), "v" * 500

    def fill(client, keys):
        """Returns the number of hits."""
        client.send(*(("GET", key) for key in keys))
        missed = [key for key in keys if client.receive() == b"-1"]
        client.send(*(("SET", key, value) for key in missed))
        for _ in missed:
            client.receive()
        return len(keys) - len(missed)

    def hit_rate(ports, policy, used_field):
        clients, choose = [Client(port) for port in ports], random.Random(1).choices
        for request in ["FLUSHALL"], ["CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", policy]:
            clients[0].ask(*request)
        # The servers count memory differently. Each gets room for the same number of keys.
        for first in range(0, 10_000, 100):
            fill(clients[0], [f"cold:{number:06}" for number in range(first, first + 100)])
        clients[0].ask("CONFIG", "SET", "maxmemory", int(re.search(used_field + rb":(\d+)", clients[0].ask("INFO"))[1]))
        draw = lambda: [f"item:{number:06}" for number in choose(range(100_000), cum_weights=weights, k=50)]
        hits = [fill(clients[turn % 3], draw()) for turn in range(8000)]
        return f"{sum(hits[4000:]) / 2000:.1f} with {int(clients[0].ask('DBSIZE')):,} keys"

    with kv() as (ours, _), peer() as (theirs, _):
        for policy in "allkeys-lru", "allkeys-lfu":
            row(policy, hit_rate(ours, policy, b"used_memory_dataset"), hit_rate(theirs, policy, b"used_memory"))


def growth():
    """CPU time of all nodes for one request, in microseconds: with a number of something, and with ten times as many."""
    count = 4 * REQUESTS

    @contextlib.contextmanager
    def keys(port, number):
        Client(port).fill(lambda at: ("MSET", *(word for n in range(at * 50, at * 50 + 50) for word in (f"key:{n:012}", "v"))), number // 50)
        yield lambda: benchmark(port, "-t set", count, keys=number)

    @contextlib.contextmanager
    def elements(port, number):
        Client(port).fill(lambda at: ("ZADD", "z", *(word for n in range(at * 50, at * 50 + 50) for word in (n, f"{n:012}"))), number // 50)
        yield lambda: benchmark(port, f"zadd z {RANDOM} {RANDOM}", count, keys=number)

    @contextlib.contextmanager
    def clients(port, number):
        yield lambda: benchmark(port, "-t set", count, clients=number)

    @contextlib.contextmanager
    def blocked_clients(port, number):
        # Some stay blocked until the end.
        command = f"redis-benchmark -p {port} -q -c {number} -n {2 * count} blpop jobs 0"
        workers, client = subprocess.Popen(command.split(), stdout=subprocess.DEVNULL), Client(port)

        def until_all_wait():
            while int(client.ask("LLEN", "jobs")) or f"blocked_clients:{number}".encode() not in client.ask("INFO", "clients"):
                assert workers.poll() is None, "the workers have failed"
                time.sleep(0.05)

        try:
            until_all_wait()
            yield lambda: (benchmark(port, "rpush jobs job", count), until_all_wait())
        finally:
            kill(workers)

    @contextlib.contextmanager
    def subscribers(port, number):
        """Each has a channel of its own."""
        listening = [Client(port) for _ in range(number)]
        for channel, client in enumerate(listening):
            client.send(("SUBSCRIBE", f"{channel:012}"))
        for client in listening:
            client.receive()
        yield lambda: benchmark(port, f"publish {RANDOM} xxx", count, keys=number)

    def cost(load, number):
        with contextlib.closing(Cluster(ROOT, options=NO_AUDIT)) as cluster, load(cluster.ports[cluster.leader()], number) as run:
            pids = [process.pid for process in cluster.processes.values()]
            costs.wait_until_idle(pids)
            before = costs.cpu_seconds(pids)
            run()
            return (costs.cpu_seconds(pids) - before) / count * 1e6

    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    for load, number in (keys, 100_000), (elements, 100_000), (clients, 64), (blocked_clients, 500), (subscribers, 500):
        few, many = cost(load, number), cost(load, 10 * number)
        row(f"{number:,} {load.__name__.replace('_', ' ')}", few, many, f"{many / few:.2f}")


def expiry():
    """Seconds from the common deadline of 200,000 keys until an idle server has removed them all."""
    def seconds(ports):
        client, deadline = Client(ports[0]), time.time() + 8
        client.ask("FLUSHALL")
        client.fill(lambda n: ("SET", f"key:{n}", "v", "PXAT", int(deadline * 1000)), 200_000)
        time.sleep(deadline - time.time())
        while b"db0:" in client.ask("INFO", "keyspace"):
            time.sleep(0.02)
        return f"{time.time() - deadline:.2f}"

    with kv() as (ours, _), peer() as (theirs, _):
        row(seconds(ours), seconds(theirs))


def libraries():
    """Nanoseconds for one call of cjson or cmsgpack in a script, in the best round, and the ratio."""
    tables = {
        "4 fields": "local t = {attempts = 3, delay = 0, name = 'mail', to = '000000012345'}",
        "20 fields": "local t = {} for i = 1, 20 do t['field' .. i] = i % 2 == 0 and i * 1000 or 'value number ' .. i end",
        "nested": "local t = {name = 'mail', data = {to = {'a@example.org', 'b@example.org'}, price = 19.99, ids = {1, 2, 3, 4, 5, 6, 7, 8}}, "
                  "opts = {attempts = 3, backoff = {type = 'fixed', delay = 1000}, lifo = false}, timestamp = 1700000000123}",
    }
    count = 20_000
    with kv() as (ours, _), peer() as (theirs, _):
        clients = [Client(ours[0]), Client(theirs[0])]
        for write, read in ("cjson.encode", "cjson.decode"), ("cmsgpack.pack", "cmsgpack.unpack"):
            for (name, table), (function, argument) in itertools.product(tables.items(), [(write, "t"), (read, "s")]):
                script = f"{table} local s = {write}(t) for i = 1, {count} do {function}({argument}) end"
                rounds = [[timed_ms(lambda: client.ask("EVAL", script, 0)) for client in clients] for _ in range(ARGS.rounds)]
                best = [min(times) * 1e6 / count for times in zip(*rounds)]
                row(f"{function}, {name}", *best, f"{best[0] / best[1]:.2f}")


def scale():
    """Three nodes with many keys and one huge collection of each type, under random writes: seconds for each event, the peak of
    resident memory as a multiple of the counted one, and the longest write of another client in milliseconds."""
    with contextlib.closing(Cluster(ROOT, options=("--write-timeout-ms", "60000"))) as cluster:
        leader = cluster.leader()
        port, follower = cluster.ports[leader], leader % 3 + 1
        client, requests = Client(port), shapes.mixed(ARGS.keys)
        while chunk := encode(itertools.islice(requests, 5000)):
            client.pour(chunk)
        counted = client.info("used_memory_dataset") / 2**20
        row(f"{ARGS.keys:,} keys", f"{counted:,.0f} MiB")

        write = f"set key:{RANDOM} {'w' * shapes.VALUE_BYTES}"

        def observe(name, event):
            load = f"redis-benchmark -p {port} -q -c 16 -n {10**9} -r {ARGS.keys} {write}"
            writers, other = subprocess.Popen(load.split(), stdout=subprocess.DEVNULL), Client(port)
            with concurrent.futures.ThreadPoolExecutor() as pool:
                seconds, peak, pause = pool.submit(lambda: timed_ms(event) / 1000), 0, 0
                while not seconds.done():
                    pause = max(pause, timed_ms(lambda: other.ask("INCR", "n")))
                    with contextlib.suppress(OSError, TypeError):  # A node has just been killed.
                        peak = max(peak, *map(resident_mb, list(cluster.processes.values())))
                    time.sleep(0.01)
            kill(writers)
            row(name, f"{seconds.result():.1f}", f"{peak / counted:.2f}", pause)

        def start_follower():
            cluster.start(follower)
            position = lambda node, field, unknown: (cluster.status(node) or {}).get(field) or unknown
            while position(follower, "applied", 0) < position(leader, "committed", math.inf) - 1000:
                time.sleep(0.1)

        def crash_follower():
            """A restart loads the follower's checkpoint, and a catch-up the leader's. Both replay the log behind it, which
            grows with the keys here. The follower's files are not in the page cache."""
            with concurrent.futures.ThreadPoolExecutor() as pool:
                list(pool.map(lambda node: Client(cluster.ports[node]).ask("SAVE"), (leader, follower)))
            call(["redis-benchmark", "-p", port, "-q", "-P", 16, "-n", ARGS.keys // 10, "-r", ARGS.keys, *write.split()], STEP_SECONDS_MAX)
            kill(cluster.processes.pop(follower))
            for path in filter(pathlib.Path.is_file, pathlib.Path(cluster.dir, f"node{follower}").rglob("*")):
                with path.open() as file:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

        term = cluster.status(leader)["term"]
        # Otherwise the measured checkpoint waits for one that the filling has begun.
        client.ask("SAVE")
        time.sleep(ARGS.rest)
        row("at rest", "", f"{max(map(resident_mb, cluster.processes.values())) / counted:.2f}", "")
        observe("checkpoint", lambda: (time.sleep(0.1), client.ask("SAVE")))
        with tempfile.TemporaryDirectory() as directory:
            observe("backup", lambda: call([cluster.binary, "backup", "--addr", f"127.0.0.1:{port}", "--to", f"{directory}/backup"], STEP_SECONDS_MAX))
        with tempfile.TemporaryDirectory() as directory:
            observe("export", lambda: call(["redis-cli", "-p", port, "--rdb", f"{directory}/dump.rdb"], STEP_SECONDS_MAX))
        crash_follower()
        observe("restart of a follower", start_follower)
        kill(cluster.processes.pop(follower))
        # The log of a large node reaches far back, so only an empty follower is certain to need a checkpoint.
        shutil.rmtree(f"{cluster.dir}/node{follower}")
        observe("catch-up of an empty node", start_follower)
        assert "received a checkpoint" in open(f"{cluster.dir}/node{follower}.log").read()
        row("elections", cluster.status(leader)["term"] - term)


PARTS = {part.__name__: part for part in (speed, memory, latency, fanout, huge, eviction, growth, expiry, libraries, scale)}
parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("--server", default="valkey-server", help="the program to compare with")
parser.add_argument("--rounds", type=int, default=7)
parser.add_argument("--elements", type=int, default=10 * MILLION, help="the size of the sorted set of `huge`")
parser.add_argument("--keys", type=int, default=10 * MILLION, help="the size of `scale`: ten million keys make 4 GB")
parser.add_argument("--shapes", default="", help="a pattern for the rows of `memory`")
parser.add_argument("--copies", type=int, default=5, help="with more, the buffers of a process matter less in `memory`; at most 15")
parser.add_argument("--rest", type=int, default=6, help="seconds after which `memory` and `scale` measure a node at rest")
parser.add_argument("parts", nargs="*", metavar="PART")
ARGS = parser.parse_args()
for name in ARGS.parts or PARTS:
    print(f"\n{PARTS[name].__doc__}\n")
    PARTS[name]()
