#!/usr/bin/env python3
"""Runs the test suites of client libraries against kv, and against Redis or Valkey as the control.

    tests/redis/programs/suites.py          all of them; needs a network, and the servers from .ci/setup
    tests/redis/programs/suites.py rq       one of them
    KV_TEST_PROXY=1 tests/redis/programs/suites.py rq    the same with `kv-node proxy` in place of the follower

    redis, rq, kombu     the suites of redis-py, RQ and kombu, on a follower and on Redis 7.4
    redis-cluster        the suite of redis-py in cluster mode, on three shards and on a Redis Cluster 7.4
    glide-cluster        our own tests with the cluster client of Valkey GLIDE, on three shards and on a Valkey Cluster 9.1
    json-resp2, json-resp3, json-cluster-resp2, json-cluster-resp3
                         redis-py's tests of JSON, on a follower and on three shards; no control has the module
    search-resp2, search-resp3
                         redis-py's tests of search, on a follower and without a control
    redisvl              RedisVL's integration tests that need no model and no network service, in the same way

It fails if a test passes only on the control and is not in suites.txt, or if a test in that file passes. For the
clusters, the file must also list the tests that fail on both. Without a control, it must list every test that fails or is
skipped.
The libraries' suites come from their source packages, and stay below target/. They expect fixed ports, so each run
has a network namespace of its own.
"""

import contextlib
import dataclasses
import fnmatch
import os
import pathlib
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from xml.etree import ElementTree

sys.path.insert(1, str(pathlib.Path(__file__).resolve().parents[2] / "support"))
from launcher import NODES, USES_PROXY, Cluster, binary, sharded_cluster
from run import HERE, INSTALLED, ROOT, install_python

REDIS = "/usr/local/lib/redis-7.4/bin/redis-server"
VALKEY = "/usr/local/lib/valkey-9.1/bin/valkey-server"
PORT = 6379
CLUSTER_PORT = 16379
PLACE = INSTALLED / "suites"


@dataclasses.dataclass
class Suite:
    # The source package that has the tests; None if they are ours.
    package: str | None
    # The arguments of pytest.
    arguments: list
    # The keys in SERVERS of the control, which may be None, and of kv.
    servers: tuple = ("redis", "kv")
    # Whether suites.txt must also list the tests that fail on both.
    lists_all: bool = False
    # The packages of its virtual environment.
    requirements: pathlib.Path = HERE / "suites-requirements.txt"


# The other files of redis-py test its modules, its other clients, or no server at all.
REDIS_PY = [f"tests/test_{name}.py" for name in (
    "cache", "commands", "credentials", "encoding", "function", "hash", "keyspace_notifications", "lock", "pipeline", "pubsub",
    "scripting")]
REDIS_PY_MARKS = "not redismod and not replica and not ssl and not cp_integration"


def module_suite(module, server, protocol):
    url = f"redis://localhost:{CLUSTER_PORT if server == 'shards' else PORT}/0"
    on_shards = ["-m", "not onlynoncluster", f"--redis-cluster-nodes={NODES}"] if server == "shards" else []
    return Suite("redis", [
        f"tests/test_{module}.py", "-p", "any_version", f"--protocol={protocol}", f"--redis-url={url}", f"--redis-mod-url={url}", *on_shards,
    ], (None, server))


SUITES = {
    "redis": Suite("redis", [
        *sorted([*REDIS_PY, "tests/test_connection_pool.py", "tests/test_monitor.py"]), "-m", f"not onlycluster and {REDIS_PY_MARKS}"]),
    "rq": Suite("rq", ["tests", "-p", "rq_plugin"]),
    "kombu": Suite("kombu", ["t/integration/test_redis.py", "t/integration/test_redis_brpop_qos.py"]),
    "redis-cluster": Suite("redis", [
        *REDIS_PY, *(f"tests/test_{name}.py" for name in ("cluster", "cluster_transaction", "command_parser", "command_policies")),
        "-m", f"not onlynoncluster and {REDIS_PY_MARKS}", f"--redis-url=redis://localhost:{CLUSTER_PORT}/0",
        f"--redis-cluster-nodes={NODES}"], ("redis-cluster", "shards"), lists_all=True),
    "glide-cluster": Suite(None, [HERE / "glide_cluster.py"], ("valkey-cluster", "shards"), lists_all=True),
    **{f"json-resp{protocol}": module_suite("json", "kv", protocol) for protocol in (2, 3)},
    **{f"json-cluster-resp{protocol}": module_suite("json", "shards", protocol) for protocol in (2, 3)},
    **{f"search-resp{protocol}": module_suite("search", "kv", protocol) for protocol in (2, 3)},
    "redisvl": Suite("redisvl", ["tests/integration", "-p", "redisvl_plugin", "-o", "log_cli=false"], (None, "kv"),
                     requirements=HERE / "redisvl-requirements.txt"),
}


def source(python, suite):
    """Downloads a suite in the version that is installed. Returns its directory."""
    package = suite.package
    pinned = next(line for line in suite.requirements.read_text().split() if line.startswith(f"{package}=="))
    place = PLACE / pinned.replace("==", "-")
    if not place.exists():
        subprocess.run([python, "-m", "pip", "download", "-q", "--no-deps", "--no-binary", package, "-d", PLACE, pinned], check=True)
        with tarfile.open(f"{place}.tar.gz") as archive:
            archive.extractall(PLACE)
    return place


def wait_for(text, *command, port=PORT):
    """Repeats a command until its reply has a line that starts with the text."""
    until = time.monotonic() + 60
    while True:
        reply = subprocess.run(["redis-cli", "-p", str(port), *command], capture_output=True, text=True).stdout
        if any(line.startswith(text) for line in reply.splitlines()):
            return
        if time.monotonic() > until:
            raise TimeoutError(f"port {port} replies to {command} with {reply!r}")
        time.sleep(0.1)


@contextlib.contextmanager
def redis(program=REDIS, port=PORT, options=()):
    with tempfile.TemporaryDirectory() as place:
        command = [program, "--bind", "127.0.0.1", "::1", "--port", str(port), "--save", "", *options]
        process = subprocess.Popen(command, cwd=place, stdout=subprocess.DEVNULL)
        try:
            wait_for("PONG", "ping", port=port)
            yield
        finally:
            process.kill()
            process.wait()


@contextlib.contextmanager
def redis_cluster(program):
    """Three masters with two replicas each, like the shards of kv."""
    ports = range(CLUSTER_PORT, CLUSTER_PORT + NODES)
    options = ["--cluster-enabled", "yes", "--cluster-node-timeout", "5000", "--repl-diskless-sync-delay", "0",
               # A replica shows in CLUSTER SLOTS only once it has replicated something, such as a ping.
               "--repl-ping-replica-period", "1"]
    with contextlib.ExitStack() as stack:
        for port in ports:
            stack.enter_context(redis(program, port, options))
        subprocess.run([program.replace("-server", "-cli"), "--cluster", "create", *(f"127.0.0.1:{port}" for port in ports),
                        "--cluster-replicas", "2", "--cluster-yes"], stdout=subprocess.DEVNULL, check=True)
        for port in ports:
            wait_for("cluster_state:ok", "cluster", "info", port=port)
            for other in ports:
                wait_for(str(other), "cluster", "slots", port=port)
        yield


@contextlib.contextmanager
def follower():
    cluster = Cluster(ROOT, options=["--drop-in"])
    try:
        if USES_PROXY:
            cluster.start_proxy(PORT)
        else:
            node = cluster.leader() % 3 + 1
            process = cluster.processes.pop(node)
            process.terminate()
            process.wait()
            cluster.ports[node] = PORT
            cluster.restart()
        wait_for("0", "dbsize")
        yield
    finally:
        cluster.close()


@contextlib.contextmanager
def shards():
    with sharded_cluster(ROOT, CLUSTER_PORT) as (_, directory):
        yield
    shutil.rmtree(directory)


SERVERS = {
    "redis": redis,
    "redis-cluster": lambda: redis_cluster(REDIS),
    "valkey-cluster": lambda: redis_cluster(VALKEY),
    "kv": follower,
    "shards": shards,
}


def inside(server, *command):
    """Runs in the namespace."""
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with SERVERS[server]():
        subprocess.run(command)


def outcomes(python, name, server, more=()):
    """Returns "passed", "skipped" or "failed" for each test. The output of pytest is in a file beside the suites."""
    suite = SUITES[name]
    report, cache, log = (pathlib.Path(f"{PLACE}/{name}.{server}.{suffix}") for suffix in ("xml", "cache", "log"))
    report.unlink(missing_ok=True)
    pytest = [python, "-m", "pytest", "-q", "--timeout=60", f"--junitxml={report}", "-o", f"cache_dir={cache}", *suite.arguments, *more]
    environment = {**os.environ, "PATH": f"{python.parent}:{os.environ['PATH']}", "KV_NODE_BINARY": os.path.abspath(binary(ROOT))}
    if "-p" in suite.arguments:
        environment["PYTHONPATH"] = str(HERE)
    with open(log, "a" if more else "w") as output:
        subprocess.run(["unshare", "--net", "--map-root-user", sys.executable, os.path.abspath(__file__), "--inside", server, *pytest],
                       cwd=source(python, suite) if suite.package else HERE, env=environment, stdout=output, stderr=output,
                       check=True)
    return {f"{case.get('classname')}.{case.get('name')}": outcome(case) for case in ElementTree.parse(report).iter("testcase")}


def outcome(case):
    tags = {part.tag for part in case if not part.tag.startswith("system-")}
    if not tags:
        return "passed"
    return "skipped" if tags == {"skipped"} else "failed"


def having(wanted, results):
    """The tests with this outcome."""
    return [test for test, result in results.items() if result == wanted]


def exceptions(name):
    """The patterns of suites.txt, each with its reason."""
    rows = (line.split(None, 2) for line in (HERE / "suites.txt").read_text().splitlines() if line and not line.startswith("#"))
    return {pattern: reason for suite, pattern, reason in rows
            if fnmatch.fnmatch(name, suite) and not (USES_PROXY and reason.startswith("on a follower"))}


def compare(name):
    """Prints the result of a suite, and returns whether it is as expected."""
    suite = SUITES[name]
    python = install_python(suite.requirements)
    if suite.package:
        source(python, suite)
    has_control = suite.servers[0] is not None
    with ThreadPoolExecutor() as pool:
        theirs, ours = pool.map(lambda server: outcomes(python, name, server) if server else {}, suite.servers)
    wanted = having("passed", theirs) if has_control else list(ours)
    passed = set(having("passed", ours))
    problems = [] if wanted else ["no test passes on the control" if has_control else "no test has run"]
    if not suite.package:
        problems += [f"does not pass on the control: {test}" for test in theirs if test not in wanted]
    elif has_control and not passed.issuperset(wanted):
        # Some tests of the libraries depend on timing, so a failure gets a second run.
        passed.update(having("passed", outcomes(python, name, suite.servers[1], ["--last-failed"])))
    failed, listed = [test for test in wanted if test not in passed], exceptions(name)
    of_control = f"that pass on the control, where {len(having('failed', theirs))} more fail and {len(having('skipped', theirs))} are skipped"
    print(f"{name}: {len(wanted) - len(failed)} of the {len(wanted)} tests {of_control if has_control else 'pass'}", flush=True)
    if suite.lists_all:
        failed += [test for test in having("failed", ours) if test not in passed and test not in wanted]
    for pattern, reason in listed.items():
        count = len(fnmatch.filter(failed, pattern))
        print(f"    {count} x {pattern}: {reason}")
        problems += [] if count else [f"no longer needed: {pattern}"]
        problems += [f"is listed, but passes: {test}" for test in fnmatch.filter(sorted(passed), pattern)]
    problems += [f"is not listed, and does not pass: {test}" for test in failed
                 if not any(fnmatch.fnmatch(test, pattern) for pattern in listed)]
    print(*(f"    FAILED: {problem}\n" for problem in problems), sep="", end="", flush=True)
    return not problems


def main():
    if sys.argv[1:2] == ["--inside"]:
        return inside(*sys.argv[2:])
    if not set(sys.argv[1:]) <= set(SUITES):
        sys.exit(__doc__)
    PLACE.mkdir(parents=True, exist_ok=True)
    results = [compare(name) for name in sys.argv[1:] or SUITES]
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
