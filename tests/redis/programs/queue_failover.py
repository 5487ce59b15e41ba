#!/usr/bin/env python3
"""Pushes jobs through a queue framework while the leader is killed, and prints a row of a table.

    tests/redis/programs/queue_failover.py kv --kill-every 5
    tests/redis/programs/queue_failover.py kv --framework sidekiq --server-options='--lease-reads'
    tests/redis/programs/queue_failover.py sentinel --kill-every 5
    tests/redis/programs/queue_failover.py single --binary valkey-server

Targets:
    kv        three nodes behind HAProxy, which must be installed; KV_NODE_BINARY skips the build
    sentinel  a master, two replicas and three Sentinels, with `appendfsync everysec`
    single    one server with `appendfsync always`

A producer enqueues jobs, one per call, until --jobs are confirmed, while two worker processes run
them. It does not repeat a call that fails, but the client library may. Both append to local files,
so the tally does not depend on the server. A killed leader is restarted as soon as there is another.

The load ends when the producer is done and no job is waiting. The program then waits for the
framework to redeliver the jobs that were fetched and never acknowledged, which can take minutes.

Columns:
    jobs/s         distinct jobs that ran during the load, by its duration
    lost           confirmed jobs that never ran
    run twice      jobs that ran more than once: redelivered, or sent again by the client library
    longest pause  the longest time during the load in which no job ran
"""

import argparse
import collections
import contextlib
import json
import os
import pathlib
import shlex
import shutil
import signal
import sys
import tempfile
import time

sys.path.insert(1, str(pathlib.Path(__file__).resolve().parents[2] / "support"))
import run
from load import targets

LOAD = run.HERE / "load"
WORKERS = 2
# Celery looks for jobs to redeliver every 100 seconds.
IDLE_SECONDS_MAX = 240
# After a crash, a job is in no queue for about five seconds before it returns.
IDLE_SECONDS_MIN = 8
# The commands that count a framework's waiting jobs, and its other unfinished ones.
BACKLOG = {
    "bullmq": (["LLEN bull:load:wait"], ["LLEN bull:load:active"]),
    "sidekiq": (["LLEN queue:default"], ["ZCARD retry"]),
    "celery": (["LLEN celery"], ["HLEN unacked"]),
    "rq": (["LLEN rq:queue:default"], ["LLEN rq:queue:default:intermediate", "ZCARD rq:wip:default"]),
    "arq": (["ZCARD arq:queue"], []),
}


class Clients:
    """The producer and the workers. They get their settings as JSON in the environment variable LOAD."""

    def __init__(self, stack, place, target, arguments):
        self.stack, self.place, self.target, self.arguments = stack, place, target, arguments
        self.command = command_of(arguments.framework)
        self.exits_count = 0
        for name in ["ready", "confirmed", "failed", "ran"]:
            (place / name).touch()
        self.workers = [self.start("worker", number) for number in range(1, WORKERS + 1)]
        targets.wait_until(lambda: len(self.tally("ready")) == WORKERS, "the workers have not started")
        self.producer = self.start("producer", 0)
        targets.wait_until(lambda: self.tally("confirmed"), "the producer has not started")

    def start(self, role, number):
        ports = self.target.ports
        settings = {
            "role": role, "ports": ports if self.target.master_name else [ports[number % len(ports)]],
            "master_name": self.target.master_name, "tally": str(self.place),
            "jobs": self.arguments.jobs, "concurrency": self.arguments.concurrency, "pause": self.arguments.pause,
            "defaults": self.arguments.defaults, "password": getattr(self.target, "password", None),
        }
        environment = dict(os.environ, LOAD=json.dumps(settings), PYTHONDONTWRITEBYTECODE="1")
        return targets.start(self.stack, self.place, f"{role}{number}", self.command, env=environment)

    def supervise(self):
        """Restarts the workers that have exited, as a service manager would."""
        if self.producer.poll():
            raise RuntimeError("the producer has failed")
        for index, worker in enumerate(self.workers):
            if worker.poll() is not None:
                print(f"restarting a worker that exited with status {worker.returncode}", file=sys.stderr)
                self.exits_count += 1
                run.kill_group(worker)
                self.workers[index] = self.start("worker", index + 1)

    def tally(self, name):
        """The lines of a tally file, as pairs of job id and Unix time."""
        lines = (self.place / name).read_text().split("\n")[:-1]
        return [(job, float(at)) for job, at in map(str.split, lines)]

    def idle_seconds(self):
        return time.time() - (self.place / "ran").stat().st_mtime


def command_of(framework):
    if framework == "bullmq":
        return ["node", shutil.copy(LOAD / "bullmq_load.mjs", run.install_node())]
    if framework in ("celery", "rq"):
        return [run.install_python(run.HERE / "python" / "requirements.txt"), LOAD / f"{framework}_load.py"]
    if framework == "arq":
        return [run.install_python(run.HERE / "python" / "arq_jobs.txt"), LOAD / "arq_load.py"]
    return ["ruby", LOAD / "sidekiq_load.rb"]


def start_target(stack, place, arguments):
    options = shlex.split(arguments.server_options)
    if arguments.target == "kv":
        return targets.Kv(stack, run.ROOT, place, options, arguments.route)
    if arguments.target == "sentinel":
        return targets.Sentinel(stack, arguments.binary, place, options, arguments.down_after_ms)
    return targets.Single(stack, arguments.binary, place, options)


def count(target, commands):
    """The sum of the replies, from the leader."""
    def replies():
        texts = [targets.ask(target.leader_port(), command) for command in commands]
        return all(text and text.isdigit() for text in texts) and texts

    return sum(map(int, targets.wait_until(replies, "the server does not answer")))


def measure(target, clients, arguments):
    """Returns the number of kills, and the Unix time at which the load ended."""
    waiting, unfinished = BACKLOG[arguments.framework]
    kills, healthy_since = 0, time.monotonic()
    while clients.producer.poll() is None or count(target, waiting):
        if clients.idle_seconds() > IDLE_SECONDS_MAX:
            raise TimeoutError("the workers have stopped running jobs")
        if arguments.kill_every and time.monotonic() - healthy_since > arguments.kill_every:
            target.fail_over()
            kills, healthy_since = kills + 1, time.monotonic()
        clients.supervise()
        time.sleep(0.1)
    ended = time.time()
    clients.supervise()
    while (left := count(target, waiting + unfinished)) or clients.idle_seconds() < IDLE_SECONDS_MIN:
        if clients.idle_seconds() > IDLE_SECONDS_MAX:
            print(f"the server still has {left} unfinished jobs; any that never ran count as lost", file=sys.stderr)
            break
        clients.supervise()
        time.sleep(0.5)
    return kills, ended


def figures(confirmed, ran, ended):
    """The last four columns."""
    runs = collections.Counter(job for job, _ in ran)
    during = [(job, at) for job, at in ran if at <= ended]
    times = sorted([confirmed[0][1], *(at for _, at in during)])
    return [
        f"{len(dict(during)) / (times[-1] - times[0]):,.0f}",
        f"{sum(job not in runs for job, _ in confirmed):,}",
        f"{sum(count > 1 for count in runs.values()):,}",
        f"{max(later - earlier for earlier, later in zip(times, times[1:])):.2f} s",
    ]


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("target", choices=["kv", "sentinel", "single"])
    add("--framework", choices=BACKLOG, default="bullmq", help="default: %(default)s")
    add("--jobs", type=int, default=100_000, help="default: %(default)s")
    add("--concurrency", type=int, default=16, help="calls or jobs in flight in each process (default: %(default)s)")
    add("--pause", type=float, default=0, metavar="SECONDS", help="the pause after each enqueue (default: none)")
    add("--kill-every", type=float, metavar="SECONDS", help="kill the leader this long after each recovery")
    add("--server-options", default="", help="more options for `kv-node serve` or the Redis servers")
    add("--direct", dest="route", action="store_const", const="direct", default="haproxy",
        help="kv: connect each process to one node, without HAProxy")
    add("--as-sentinels", dest="route", action="store_const", const="sentinel",
        help="kv: the clients ask the nodes for the leader, without HAProxy")
    add("--binary", default="redis-server", help="sentinel, single: the server (default: %(default)s)")
    # With 1,000 ms, Sentinel sometimes fails over a master that it has just promoted.
    add("--down-after-ms", type=int, default=2000, help="sentinel: the failure timeout (default: %(default)s)")
    add("--dir", help="where to put data and logs (default: the temporary directory)")
    add("--keep", action="store_true", help="keep the tally and the clients' logs")
    parser.set_defaults(defaults=False)
    arguments = parser.parse_args()
    if arguments.target == "single" and arguments.kill_every:
        parser.error("a single server cannot fail over")
    return arguments


def main():
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    place = pathlib.Path(tempfile.mkdtemp(prefix="queue-failover-", dir=arguments.dir)).resolve()
    try:
        with contextlib.ExitStack() as stack:
            target = start_target(stack, place, arguments)
            clients = Clients(stack, place, target, arguments)
            kills, ended = measure(target, clients, arguments)
        if arguments.target == "sentinel" and target.promotions() > kills:
            print(f"{target.promotions()} failovers for {kills} kills: raise --down-after-ms", file=sys.stderr)
        confirmed = clients.tally("confirmed")
        title = f"{target.title} {arguments.server_options}".strip()
        row = [arguments.framework, title, f"{len(confirmed):,}", str(kills), *figures(confirmed, clients.tally("ran"), ended)]
        print("| framework | target | jobs | kills | jobs/s | lost | run twice | longest pause |", file=sys.stderr)
        print(f"| {' | '.join(row)} |")
        if not arguments.keep:
            shutil.rmtree(place)
    finally:
        if place.exists():
            print(f"tally and logs: {place}", file=sys.stderr)


if __name__ == "__main__":
    main()
