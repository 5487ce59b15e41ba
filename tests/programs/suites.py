#!/usr/bin/env python3
"""Runs the test suites of redis-py, RQ and kombu against Redis 7.4 and against a follower.

    tests/programs/suites.py          all of them; needs a network, and Redis from .ci/setup
    tests/programs/suites.py rq       one of them

It fails if a test passes only on Redis and is not in suites.txt, or if a line of that file is no longer needed.
The suites come from their source packages, and stay below target/. They expect port 6379, so each run has a
network namespace of its own.
"""

import contextlib
import fnmatch
import os
import subprocess
import sys
import tarfile
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from xml.etree import ElementTree

from cluster import Cluster, binary
from run import HERE, INSTALLED, ROOT, install_python

REDIS = "/usr/local/lib/redis-7.4/bin/redis-server"
PORT = 6379
REQUIREMENTS = HERE / "suites-requirements.txt"
# The arguments of pytest. The other files of redis-py test its modules, its cluster client, or no server at all.
SUITES = {
    "redis": [
        *(f"tests/test_{name}.py" for name in (
            "cache", "commands", "connection_pool", "credentials", "encoding", "function", "hash", "keyspace_notifications",
            "lock", "monitor", "pipeline", "pubsub", "scripting")),
        "-m", "not onlycluster and not redismod and not replica and not ssl and not cp_integration",
    ],
    "rq": ["tests"],
    "kombu": ["t/integration/test_redis.py", "t/integration/test_redis_brpop_qos.py"],
}


def source(python, name):
    """Downloads the suite in the version that is installed. Returns its directory."""
    pinned = next(line for line in REQUIREMENTS.read_text().split() if line.startswith(f"{name}=="))
    place = INSTALLED / "suites" / pinned.replace("==", "-")
    if not place.exists():
        subprocess.run([python, "-m", "pip", "download", "-q", "--no-deps", "--no-binary", name, "-d", place.parent, pinned], check=True)
        with tarfile.open(f"{place}.tar.gz") as archive:
            archive.extractall(place.parent)
    return place


@contextlib.contextmanager
def serving(server):
    if server == "redis":
        with tempfile.TemporaryDirectory() as place:
            process = subprocess.Popen([REDIS, "--bind", "127.0.0.1", "::1", "--save", ""], cwd=place, stdout=subprocess.DEVNULL)
            try:
                yield
            finally:
                process.kill()
                process.wait()
        return
    cluster = Cluster(ROOT, options=["--drop-in"])
    try:
        follower = cluster.leader() % 3 + 1
        process = cluster.processes.pop(follower)
        process.terminate()
        process.wait()
        cluster.ports[follower] = PORT
        cluster.restart()
        yield
    finally:
        cluster.close()


def inside(server, *command):
    """Runs in the namespace."""
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with serving(server):
        while subprocess.run(["redis-cli", "dbsize"], capture_output=True, text=True).stdout.strip() != "0":
            time.sleep(0.1)
        subprocess.run(command)


def passed(python, name, server, more=()):
    """Returns whether each test has passed. The output of pytest is in a file beside the suite."""
    place = source(python, name)
    report, cache = (f"{place}.{server}.{suffix}" for suffix in ("xml", "cache"))
    pytest = [python, "-m", "pytest", "-q", "--timeout=60", f"--junitxml={report}", "-o", f"cache_dir={cache}", *SUITES[name], *more]
    environment = {**os.environ, "PATH": f"{python.parent}:{os.environ['PATH']}", "KV_NODE_BINARY": os.path.abspath(binary(ROOT))}
    with open(f"{place}.{server}.log", "a" if more else "w") as log:
        subprocess.run(["unshare", "--net", "--map-root-user", sys.executable, os.path.abspath(__file__), "--inside", server, *pytest],
                       cwd=place, env=environment, stdout=log, stderr=log, check=True)
    cases = ElementTree.parse(report).iter("testcase")
    return {f"{case.get('classname')}.{case.get('name')}": all(part.tag.startswith("system-") for part in case) for case in cases}


def exceptions(name):
    """The patterns of suites.txt, each with its reason."""
    rows = (line.split(None, 2) for line in (HERE / "suites.txt").read_text().splitlines() if line and not line.startswith("#"))
    return {pattern: reason for suite, pattern, reason in rows if suite == name}


def compare(python, name):
    """Prints the result of a suite, and returns whether it is as expected."""
    source(python, name)
    with ThreadPoolExecutor() as pool:
        theirs, ours = pool.map(lambda server: passed(python, name, server), ["redis", "kv"])
    wanted = [test for test, has_passed in theirs.items() if has_passed]
    # Some tests depend on timing, so a failure gets a second run.
    if not all(ours.get(test) for test in wanted):
        ours |= {test: True for test, has_passed in passed(python, name, "kv", ["--last-failed"]).items() if has_passed}
    failed, listed = [test for test in wanted if not ours.get(test)], exceptions(name)
    print(f"{name}: {len(wanted) - len(failed)} of the {len(wanted)} tests that pass on Redis", flush=True)
    problems = [] if wanted else ["no test passes on Redis"]
    for pattern, reason in listed.items():
        count = len(fnmatch.filter(failed, pattern))
        print(f"    {count} x {pattern}: {reason}")
        problems += [] if count else [f"no longer needed: {pattern}"]
    problems += [f"passes only on Redis: {test}" for test in failed if not any(fnmatch.fnmatch(test, pattern) for pattern in listed)]
    print(*(f"    FAILED: {problem}\n" for problem in problems), sep="", end="", flush=True)
    return not problems


def main():
    if sys.argv[1:2] == ["--inside"]:
        return inside(*sys.argv[2:])
    if not set(sys.argv[1:]) <= set(SUITES):
        sys.exit(__doc__)
    python = install_python(REQUIREMENTS)
    results = [compare(python, name) for name in sys.argv[1:] or SUITES]
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
