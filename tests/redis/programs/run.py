#!/usr/bin/env python3
"""Runs popular programs that keep their data in Redis against a cluster, as their manuals say.

    tests/redis/programs/run.py                 all of them; needs python3, npm, cargo, a network
                                          and the package ruby-sidekiq of Debian 12
    tests/redis/programs/run.py flask_login     one of them
    tests/redis/programs/run.py --url redis://127.0.0.1:6379    the same with a server that is running
    KV_TEST_PROXY=1 tests/redis/programs/run.py                 the same through `kv-node proxy`

Each program is a file in python/, node/ or ruby/. It gets the address of a follower in KV_URL, and
those of the other follower and the leader in KV_OTHER_URLS. When it prints 'kill the leader' it
waits for a line of input; by then the cluster has another leader. The processes that it starts are
killed when it exits. A Python program whose packages conflict with requirements.txt pins them in
a .txt file of its own name. A program whose name ends with _sharded gets three shards of its own,
and kv-node in KV_NODE_BINARY to move slots; --url and the proxy leave it out.
"""

import argparse
import contextlib
import functools
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import threading
import time

sys.path.insert(1, str(pathlib.Path(__file__).resolve().parents[2] / "support"))
from launcher import USES_PROXY, Cluster, binary, sharded_cluster

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[2]
INSTALLED = ROOT / "target" / "programs"
SECONDS_MAX = 120


def install(program):
    """Installs the program's pinned packages below target/. Returns the command that runs it."""
    if program.suffix == ".py":
        own = program.with_suffix(".txt")
        return [install_python(own if own.exists() else HERE / "python" / "requirements.txt"), program]
    if program.suffix == ".rb":
        return ["ruby", program]
    # Node.js looks for packages beside the file.
    return ["node", shutil.copy(program, install_node())]


@functools.cache
def install_python(requirements):
    """Returns the interpreter of a virtual environment with these requirements."""
    place = INSTALLED / "python" / requirements.stem
    if not (place / "bin" / "pip").exists():
        subprocess.run([sys.executable, "-m", "venv", place], check=True)
    subprocess.run([place / "bin" / "pip", "install", "-q", "--disable-pip-version-check", "-r", requirements], check=True)
    return place / "bin" / "python"


@functools.cache
def install_node():
    """Returns the directory that has the packages."""
    place = INSTALLED / "node"
    place.mkdir(parents=True, exist_ok=True)
    for name in ["package.json", "package-lock.json", "failover.mjs"]:
        shutil.copy(HERE / "node" / name, place)
    subprocess.run(["npm", "ci", "--silent", "--no-audit", "--no-fund"], cwd=place, check=True)
    return place


def kill_group(process):
    """Kills a process group leader and the processes that it has started."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def run(command, urls, kill_leader, **variables):
    """Runs a program to its end. Returns None, or why it failed."""
    environment = dict(os.environ, KV_URL=urls[0], KV_OTHER_URLS=" ".join(urls[1:]), PYTHONDONTWRITEBYTECODE="1")
    environment.update(variables)
    process = subprocess.Popen(
        ["timeout", str(SECONDS_MAX), *command], start_new_session=True,
        env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
    )
    # The program's workers would keep its output open.
    threading.Thread(target=lambda: (process.wait(), kill_group(process))).start()
    output = []
    try:
        for line in process.stdout:
            output.append(line)
            if line.strip() == "kill the leader":
                kill_leader()
                process.stdin.write("done\n")
                process.stdin.flush()
        if process.wait() == 0:
            return None
    finally:
        kill_group(process)
    # Node.js prints an error's message first, and Python last.
    if len(output) > 60:
        output[20:-40] = ["...\n"]
    return f"exit status {process.returncode}\n" + "".join(output)


def run_sharded(command):
    with sharded_cluster(ROOT) as (urls, directory):
        problem = run(command, urls, lambda: None, KV_NODE_BINARY=os.path.abspath(binary(ROOT)))
    if problem:
        return f"{problem}logs of the nodes: {directory}"
    shutil.rmtree(directory)
    return None


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", help="programs to run; all if none is named")
    parser.add_argument("--url", help="use this server instead of a new cluster")
    arguments = parser.parse_args()
    paths = [*HERE.glob("python/*.py"), *HERE.glob("node/*.mjs"), *HERE.glob("ruby/*.rb")]
    programs = sorted(path for path in paths if path.stem != "failover")
    if arguments.url or USES_PROXY:
        programs = [path for path in programs if not path.stem.endswith("_sharded")]
    unknown = set(arguments.names) - {path.stem for path in programs}
    if unknown:
        parser.error(f"no such program: {', '.join(sorted(unknown))}")
    commands = {path: install(path) for path in programs if not arguments.names or path.stem in arguments.names}
    cluster = None if arguments.url else Cluster(ROOT)
    failed = 0
    try:
        for program, command in commands.items():
            urls = cluster.urls() if cluster else [arguments.url] * 3
            started = time.monotonic()
            if program.stem.endswith("_sharded"):
                problem = run_sharded(command)
            else:
                problem = run(command, urls, cluster.kill_leader if cluster else lambda: None)
            if cluster:
                cluster.restart()
            print(f"{'FAILED' if problem else 'ok':6} {program.stem:24} {time.monotonic() - started:5.1f} s", flush=True)
            if problem:
                failed += 1
                print(problem)
    finally:
        if cluster:
            cluster.close(keep_logs=failed > 0)
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
