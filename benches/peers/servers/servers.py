"""The servers, and how each is started and loaded. Keys have 16 bytes and values 128 at first."""

import base64
import concurrent.futures
import contextlib
import csv
import json
import math
import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request

ROOT = pathlib.Path(__file__).resolve().parents[3]
sys.path.insert(0, str(ROOT / "tests/support"))
from delay import DistantCluster  # noqa: E402
from launcher import Cluster, InitCluster, binary, free_port  # noqa: E402

VALUE = b"v" * 128
SECONDS_MAX = 120
RANDOM = "__rand_int__"
# The memory audit works at a fixed rate. It would count towards any workload that it overlaps, and slow the other servers' turns.
NO_AUDIT = ("--audit-bytes-per-second", "0")
RATE_LIMITER = ("local c = redis.call('INCR', KEYS[1]) if c == 1 then redis.call('EXPIRE', KEYS[1], ARGV[2]) end "
                "if c > tonumber(ARGV[1]) then return 0 end return 1")
# What a job queue does for one job.
JOB = """local options = cmsgpack.unpack(cmsgpack.pack({attempts = 3, delay = 0, name = 'mail', to = ARGV[1]}))
local id = redis.call('INCR', KEYS[1])
redis.call('HSET', KEYS[2], 'id', id, 'options', cjson.encode(options))
redis.call('LPUSH', KEYS[3], id)
redis.call('RPOP', KEYS[3])
redis.call('ZADD', KEYS[4], id, ARGV[1])
redis.call('XADD', KEYS[5], 'MAXLEN', '~', 10000, '*', 'event', 'added', 'id', id)
return id"""
REQUESTS = {
    "LPUSH": ["LPUSH", "list", VALUE.decode()],
    "HSET": ["HSET", "hash", f"field:{RANDOM}", VALUE.decode()],
    "ZADD": ["ZADD", "sorted", RANDOM, f"member:{RANDOM}"],
    "XADD": ["XADD", "stream", "*", "field", VALUE.decode()],
    "rate limiter": ["EVAL", RATE_LIMITER, 1, f"user:{RANDOM}", 1_000_000_000, 60],
    "job script": ["EVAL", JOB, 5, "id", f"job:{RANDOM}", "waiting", "done", "events", RANDOM],
}


def find(program, package, variable):
    """The program that a variable names, or the one that `.ci/setup` has installed, or the one in PATH."""
    return os.environ.get(variable) or shutil.which(program, path=f"/usr/local/lib/{package}/bin") or program


LOAD_GENERATOR = find("valkey-benchmark", "valkey-9.1", "VALKEY_BENCHMARK")


class Server:
    """A running server. It ends with the `with` statement."""
    name = title = packages = None
    programs = ()
    # What `--grow` can change.
    grows = ("clients", "nodes", "keys")
    commands = ("SET", "GET", *REQUESTS)
    clients_min = 1
    # Whether it is measured without `--only`.
    is_default = True

    @classmethod
    def takes(cls, case):
        return case.command in cls.commands and case.clients >= cls.clients_min

    @classmethod
    def is_installed(cls):
        return all(map(shutil.which, cls.programs))

    @classmethod
    def version(cls):
        """Name and version, for the line above the tables."""
        return f"{cls.name} " + re.search(r"\d+\.\d+\.\d+", call([cls.programs[0], "--version"]))[0]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def pids(self):
        return [process.pid for process in self.processes]

    def leader_pid(self):
        """The process that clients are connected to."""
        return self.pids()[0]

    def close(self):
        # Redis ends its own children if it is asked to end.
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            try:
                process.wait(timeout=20)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


class RedisLike(Server):
    """A server that valkey-benchmark can load."""

    def connect(self):
        return socket.create_connection(("127.0.0.1", self.port), timeout=SECONDS_MAX)

    def fill(self, keys):
        """Sets every key that the load generator may draw."""
        with self.connect() as connection:
            for first in range(0, keys, 1000):
                numbers = range(first, min(first + 1000, keys))
                pairs = b"".join(b"$16\r\nkey:%012d\r\n$%d\r\n%s\r\n" % (n, len(VALUE), VALUE) for n in numbers)
                connection.sendall(b"*%d\r\n$4\r\nMSET\r\n%s" % (1 + 2 * len(numbers), pairs))
                reply = connection.recv(4096)
                if reply != b"+OK\r\n":
                    raise RuntimeError(f"{self.name} does not take pairs: {reply}")

    def load(self, case, count, prefix=()):
        """Makes `count` requests. Returns how many were answered in a second, and p50 and p99 in milliseconds."""
        report = self.generate(case, count, prefix, "-P", case.pipeline, "--", *request_of(case))
        return [report[column] for column in ("rps", "p50_latency_ms", "p99_latency_ms")]

    def generate(self, case, count, prefix, *arguments):
        """Runs the load generator, and returns its figures by their names."""
        output = call([*prefix, LOAD_GENERATOR, "-p", self.port, "-c", case.clients, "-n", count, "-r", case.keys, "--csv", *arguments])
        return {name: float(figure) for name, figure in next(csv.DictReader(output.splitlines())).items() if name != "test"}


def request_of(case):
    key = f"key:{RANDOM}"
    return {"SET": ["SET", key, "v" * case.value_bytes], "GET": ["GET", key], **REQUESTS}[case.command]


class Kv(RedisLike):
    name, title, packages = "kv", "kv, majority-synced", "valkey-tools"
    programs = [LOAD_GENERATOR]
    cluster_type, options = Cluster, ()
    # Replaces the usual build.
    program = None

    @classmethod
    def version(cls):
        return call([cls.program or binary(ROOT), "--version"]).strip()

    def __init__(self, place, nodes, keys):
        self.cluster = self.cluster_type(ROOT, nodes, place, NO_AUDIT + self.options, self.program)
        try:
            self.processes = self.cluster.processes.values()
            self.port = self.cluster.ports[self.cluster.leader()]
            self.fill(keys)
        except BaseException:
            self.close()
            raise

    def leader_pid(self):
        return self.cluster.processes[self.cluster.leader()].pid

    def follower(self):
        return self.cluster.leader() % len(self.cluster.ports) + 1

    @contextlib.contextmanager
    def killed(self, loses_disk=False):
        """Kills a follower, and starts it again after the `with` statement. Gives its port."""
        node = self.follower()
        kill(self.cluster.processes.pop(node))
        if loses_disk:
            shutil.rmtree(f"{self.cluster.dir}/node{node}")
        yield self.cluster.ports[node]
        self.cluster.start(node)

    @contextlib.contextmanager
    def hanging(self):
        """Stops a follower during the `with` statement. Gives its port."""
        node = self.follower()
        self.cluster.processes[node].send_signal(signal.SIGSTOP)
        yield self.cluster.ports[node]
        self.cluster.processes[node].send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def without_leader(self, fault):
        """Sends the leader a signal, and restarts it after the `with` statement."""
        node = self.cluster.leader()
        self.cluster.processes[node].send_signal(fault)
        yield
        kill(self.cluster.processes.pop(node))
        self.cluster.restart()
        self.port = self.cluster.ports[self.cluster.leader()]

    def close(self):
        self.cluster.close(keep_logs=False)


class InitKv(Kv):
    """The setup of `kv-node init`. Its clients need TLS and the password."""
    cluster_type = InitCluster

    def connect(self):
        return self.cluster.connect(self.cluster.leader(), SECONDS_MAX)


class BaselineKv(Kv):
    """Another build, with which a change is compared."""
    name, title, packages = "baseline", "baseline", "a kv-node in KV_BASELINE_BINARY"
    program = os.environ.get("KV_BASELINE_BINARY")
    is_default = False

    @classmethod
    def is_installed(cls):
        return bool(cls.program and shutil.which(cls.program)) and super().is_installed()


class OneKv(Kv):
    name, title = "kv1", "kv, one node"
    grows = ("clients",)

    @classmethod
    def version(cls):
        return "one node of it"

    def __init__(self, place, _nodes, keys):
        super().__init__(place, 1, keys)


class KvVariant(Kv):
    grows, is_default = ("clients",), False

    @classmethod
    def version(cls):
        return cls.title


class ShortLeaseKv(KvVariant):
    name, title, options = "short-lease", "kv, --short-lease-reads", ("--short-lease-reads",)


class LeaseKv(KvVariant):
    name, title, options = "lease", "kv, --lease-reads", ("--lease-reads",)


class KeyKv(KvVariant):
    name, title = "key", "kv, --cluster-key-file"

    def __init__(self, place, nodes, keys):
        key_file = os.path.join(place, "cluster.key")
        with open(key_file, "w") as file:
            file.write(os.urandom(32).hex())
        self.options = ("--cluster-key-file", key_file)
        super().__init__(place, nodes, keys)


class DistantKv(KvVariant):
    name, title, cluster_type = "zones", "kv, 2 ms round trip", DistantCluster


class Redis(RedisLike):
    name, title, packages = "redis", "Redis, synced", "redis-server"
    programs = [os.environ.get("REDIS_SERVER", "redis-server"), LOAD_GENERATOR]
    grows = ("clients", "keys")

    def __init__(self, place, _nodes, keys):
        self.port = free_port()
        self.dir = tempfile.mkdtemp(prefix=f"{self.name}-", dir=place)
        self.processes = []
        try:
            self.start()
            wait_for(self.port)
            self.fill(keys)
        except BaseException:
            self.close()
            raise

    def start(self):
        self.processes = [self.process(self.dir, self.port)]

    def process(self, directory, port, *options):
        return start(
            directory, self.programs[0], "--port", port, "--bind", "127.0.0.1", "--dir", directory,
            "--appendonly", "yes", "--appendfsync", "always", "--save", "", *options,
        )

    @contextlib.contextmanager
    def killed(self):
        """Kills the server, and starts it again after the `with` statement. Gives its port."""
        kill(self.processes.pop())
        yield self.port
        self.start()


class Valkey(Redis):
    name, title, packages = "valkey", "Valkey, synced", "valkey-server"
    programs = [find("valkey-server", "valkey-9.1", "VALKEY_SERVER"), LOAD_GENERATOR]


class ReplicatedValkey(Valkey):
    """A primary and two replicas. A write counts when WAITAOF says that two of the three have synced it.

    A client sends one WAITAOF behind each pipeline, in the same packet.
    A replica reports a sync only when it is asked again, or once a second. So if all clients wait,
    they stall. One more client prevents that, as on a server that is always busy.
    """
    name, title, packages = "waitaof", "Valkey, 2 replicas, WAITAOF", "valkey-server"
    grows = ("clients",)
    commands = ("SET", "LPUSH", "HSET", "ZADD", "XADD")
    clients_min = 64

    def start(self):
        self.processes.append(self.process(self.dir, self.port, "--repl-diskless-sync-delay", 0))
        for _ in range(2):
            directory = tempfile.mkdtemp(dir=self.dir)
            self.processes.append(self.process(directory, free_port(), "--replicaof", "127.0.0.1", self.port))

    def fill(self, keys):
        super().fill(keys)
        with self.connect() as connection:
            connection.sendall(b"SET replicated 1\r\nWAITAOF 1 2 0\r\n")
            with connection.makefile("rb") as replies:
                if (lines := [replies.readline() for _ in range(4)])[-1] != b":2\r\n":
                    raise RuntimeError(f"{self.name} has no two replicas: {lines}")

    def load(self, case, count, prefix=()):
        # The load generator counts each WAITAOF as a request.
        commands_count = count + count // case.pipeline
        with self.asking_replicas():
            report = self.generate(case, commands_count, prefix, "--", case.pipeline, *request_of(case), ";", "WAITAOF", 1, 1, 0)
        # Its latencies end with the first reply of a pipeline.
        return report["rps"] * count / commands_count, math.nan, math.nan

    @contextlib.contextmanager
    def asking_replicas(self):
        """Makes the primary ask for acknowledgements every few milliseconds, during the `with` statement."""
        has_ended = threading.Event()

        def ask_again_and_again(connection):
            while not has_ended.wait(0.003):
                connection.sendall(b"SET asked 1\r\nWAITAOF 1 1 1\r\n")

        with self.connect() as connection, concurrent.futures.ThreadPoolExecutor(1) as threads:
            asking = threads.submit(ask_again_and_again, connection)
            try:
                yield
            finally:
                has_ended.set()
            asking.result()


class Etcd(Server):
    """h2load speaks gRPC to it, as its own clients do. All requests are for one key, which spares etcd some work."""
    name, title, packages = "etcd", "etcd, majority-synced", "etcd-server nghttp2-client"
    programs = [find("etcd", "kubernetes", "ETCD"), "h2load"]
    grows = ("clients", "nodes")
    commands = ("SET", "GET")
    key = b"key:000000000001"

    def __init__(self, place, nodes, _keys):
        self.dir = tempfile.mkdtemp(prefix="etcd-", dir=place)
        urls = {f"node{n}": [f"http://127.0.0.1:{free_port()}" for _ in ("clients", "peers")] for n in range(nodes)}
        everyone = ",".join(f"{name}={peers}" for name, (_, peers) in urls.items())
        self.processes = []
        try:
            for name, (clients, peers) in urls.items():
                self.processes.append(start(
                    self.dir, self.programs[0], "--name", name, "--data-dir", f"{self.dir}/{name}",
                    "--logger", "zap", "--log-level", "error",
                    "--listen-client-urls", clients, "--advertise-client-urls", clients, "--listen-peer-urls", peers,
                    "--initial-advertise-peer-urls", peers, "--initial-cluster", everyone,
                    "--quota-backend-bytes", 8 << 30,
                ))
            self.urls = [clients for clients, _ in urls.values()]
            self.url = self.leader(self.urls)
        except BaseException:
            self.close()
            raise

    def leader_pid(self):
        return self.pids()[self.urls.index(self.url)]

    def leader(self, urls):
        """Waits for a leader. Returns its address."""
        until = time.monotonic() + 60
        while time.monotonic() < until:
            for url in urls:
                try:
                    status = ask(f"{url}/v3/maintenance/status", {})
                    if status.get("leader") == status["header"]["member_id"]:
                        return url
                except OSError:
                    pass
            time.sleep(0.1)
        raise TimeoutError("etcd has no leader")

    def write_requests(self, value):
        """Writes a PutRequest and a RangeRequest, each as a message of gRPC, for h2load."""
        def field(number, data):
            length = [len(data)] if len(data) < 128 else [len(data) % 128 + 128, len(data) // 128]
            return bytes([number << 3 | 2, *length]) + data

        for command, message in [("SET", field(1, self.key) + field(2, value)), ("GET", field(1, self.key))]:
            with open(f"{self.dir}/{command}", "wb") as file:
                file.write(b"\0" + len(message).to_bytes(4, "big") + message)

    def load(self, case, count, prefix=()):
        self.write_requests(b"v" * case.value_bytes)
        before = self.writes()
        method = {"SET": "Put", "GET": "Range"}[case.command]
        output = call([
            *prefix, "h2load", "-n", count, "-c", case.clients, "-m", case.pipeline, "-d", f"{self.dir}/{case.command}",
            "-H", "content-type: application/grpc", "-H", "te: trailers", f"{self.url}/etcdserverpb.KV/{method}",
        ])
        # An error of gRPC would still be a success of HTTP.
        if f" {count} succeeded" not in output or (case.command == "SET" and self.writes() != before + count):
            raise RuntimeError(f"etcd refused requests:\n{output}")
        return float(re.search(r"([\d.]+) req/s", output)[1]), math.nan, math.nan

    def writes(self):
        """How often the key has been written."""
        found = ask(f"{self.url}/v3/kv/range", {"key": base64.b64encode(self.key).decode()})
        return int(found["kvs"][0]["version"]) if "kvs" in found else 0


SERVERS = [Kv, BaselineKv, OneKv, ShortLeaseKv, LeaseKv, KeyKv, DistantKv, Valkey, Redis, ReplicatedValkey, Etcd]


def start(directory, *command):
    with open(f"{directory}/log", "a") as log:
        return subprocess.Popen(list(map(str, command)), stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def kill(process):
    process.kill()
    process.wait()


def call(command, seconds_max=SECONDS_MAX):
    """Runs a program to its end, and returns its output."""
    done = subprocess.run(list(map(str, command)), stdout=subprocess.PIPE, text=True, timeout=seconds_max, check=True)
    return done.stdout


def ask(url, question):
    with urllib.request.urlopen(url, json.dumps(question).encode(), timeout=10) as answer:
        return json.load(answer)


def wait_for(port):
    """Waits until a GET is answered without an error. A node of kv has then applied all confirmed writes."""
    until = time.monotonic() + 60
    while time.monotonic() < until:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=20) as connection:
            connection.sendall(b"GET absent\r\n")
            if connection.recv(4096) == b"$-1\r\n":
                return
        time.sleep(0.01)
    raise TimeoutError(f"no server answers on port {port}")
