#!/usr/bin/env python3
"""Runs queue frameworks through each kind of outage, and prints a table for each route.

    tests/redis/programs/outages.py
    tests/redis/programs/outages.py --route sentinel --framework celery --fault 'cut-off leader'
    tests/redis/programs/outages.py --route haproxy --framework celery --fault 'rolling restart' --restarts 100
    tests/redis/programs/outages.py --defaults --pause 0.2 --route haproxy --route redis --fault 'no quorum'

All frameworks share one cluster, each with a producer and two workers. They reach it through the
HAProxy configuration in deploy/, or by asking the nodes' Sentinel ports. It needs what run.py
needs, and HAProxy.

A cell has the longest time in which no job ran although a quorum was reachable. It also counts
exits of workers, which are restarted at once, and confirmed jobs that never ran or ran again. The
exit status is 1 if a worker exited, a job was lost, or a pause exceeds 5 seconds, not counting
the time in which clients cannot notice a frozen node.
"""

import argparse
import collections
import contextlib
import os
import pathlib
import shlex
import shutil
import signal
import sys
import tempfile
import threading
import time
import types

sys.path.insert(1, str(pathlib.Path(__file__).resolve().parents[2] / "support"))
import run
from launcher import free_port
from load import targets
from load.faults import FaultyCluster, RestartedRedis
from queue_failover import BACKLOG, Clients

FAULT_SECONDS = 10
RECOVERY_SECONDS = 8
PAUSE_SECONDS_MAX = 5
HAPROXY_CHECK_SECONDS = 3.6
# Celery looks for jobs to redeliver every 100 seconds.
REDELIVERY_SECONDS_MAX = 240
FAULTS = {
    "killed leader": lambda cluster: cluster.kill(cluster.leader()),
    "killed follower": lambda cluster: cluster.kill(cluster.follower()),
    "frozen leader": lambda cluster: cluster.freeze(cluster.leader()),
    "frozen follower": lambda cluster: cluster.freeze(cluster.follower()),
    "cut-off leader": lambda cluster: cluster.cut(cluster.leader()),
    "cut-off follower": lambda cluster: cluster.cut(cluster.follower()),
    "stalled disk": lambda cluster: cluster.stall(cluster.leader()),
    "closed connections": lambda cluster: cluster.disconnect(),
    "no quorum": lambda cluster: cluster.cut(1, 2, 3),
    "rolling restart": lambda cluster: cluster.restart_in_turn(signal.SIGTERM),
    "rolling kill": lambda cluster: cluster.restart_in_turn(signal.SIGKILL),
}
FAULTS_OF_REDIS = ["closed connections", "no quorum", "rolling restart", "rolling kill"]
TUNED = ["bullmq", "sidekiq", "celery", "rq"]
UNTUNED = ["celery", "rq", "arq"]
# Celery waits two seconds longer after each failed connection, also on Redis.
SLOW_TO_RECONNECT = {("celery", "no quorum")}


def start_haproxy(stack, place, cluster):
    """Returns the port of HAProxy with the shipped configuration."""
    port, text = free_port(), (run.ROOT / "deploy/haproxy/haproxy.cfg").read_text()
    text = "global\n    maxconn 1000\n" + text.replace("127.0.0.1:6379", f"127.0.0.1:{port}")
    for node, node_port in cluster.ports.items():
        text = text.replace(f"10.0.0.{node}:7001", f"127.0.0.1:{node_port}")
    (place / "haproxy.cfg").write_text(text)
    command = [shutil.which("haproxy") or "/usr/sbin/haproxy", "-db", "-f", place / "haproxy.cfg"]
    targets.start(stack, place, "haproxy", command, env=dict(os.environ, KV_PASSWORD="none"))
    targets.wait_until(lambda: targets.ask(port, "PING") == "PONG", "HAProxy does not answer")
    return port


def start_servers(stack, route, place, arguments):
    """Returns what takes the faults, and where clients connect."""
    if route.startswith("redis"):
        server = RestartedRedis(stack, place, FAULT_SECONDS, arguments.restarts)
        if route == "redis":
            return server, types.SimpleNamespace(ports=[server.port], master_name=None)
        return server, types.SimpleNamespace(ports=[server.start_sentinel(stack, place)], master_name="mymaster")
    cluster = FaultyCluster(run.ROOT, place, shlex.split(arguments.server_options), FAULT_SECONDS, arguments.restarts)
    stack.callback(cluster.close, keep_logs=arguments.keep)
    if route == "haproxy":
        return cluster, types.SimpleNamespace(ports=[start_haproxy(stack, place, cluster)], master_name=None)
    return cluster, types.SimpleNamespace(ports=list(cluster.sentinel_ports.values()), master_name="mymaster")


@contextlib.contextmanager
def supervised(frameworks):
    """Restarts workers that exit meanwhile."""
    is_over = threading.Event()

    def supervise():
        while not is_over.wait(0.2):
            for clients in frameworks.values():
                clients.supervise()

    thread = threading.Thread(target=supervise)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


def lost(clients, since, until):
    ran = dict(clients.tally("ran"))
    return sum(since <= at < until and job not in ran for job, at in clients.tally("confirmed"))


def await_jobs(frameworks, until, seconds_max):
    """Waits for the jobs that were confirmed until then. Slow workers have a backlog, so each of these that runs renews the wait."""
    last_count, deadline = None, None
    while count := sum(lost(clients, 0, until) for clients in frameworks):
        if count != last_count:
            last_count, deadline = count, time.time() + seconds_max
        elif time.time() > deadline:
            return
        time.sleep(1)


def repeated(clients, since, until):
    runs = collections.Counter(job for job, _ in clients.tally("ran"))
    return sum(since <= at < until and runs[job] > 1 for job, at in clients.tally("confirmed"))


def longest_pause(clients, since, until):
    times = sorted([since, until, *(at for _, at in clients.tally("ran") if since < at < until)])
    return max(later - earlier for earlier, later in zip(times, times[1:]))


def usual_faults(route, arguments):
    if route.startswith("redis"):
        return FAULTS_OF_REDIS
    # Closed connections are no outage of the cluster. They show what a library does by itself.
    return [fault for fault in FAULTS if arguments.defaults or fault != "closed connections"]


def measure(route, place, arguments):
    """Returns the pause, the exits, and the lost and the repeated jobs, by fault and framework."""
    with contextlib.ExitStack() as stack:
        cluster, target = start_servers(stack, route, place, arguments)
        frameworks = {}
        for name in arguments.framework or (UNTUNED if arguments.defaults else TUNED):
            (place / name).mkdir()
            load = types.SimpleNamespace(
                framework=name, jobs=20_000, concurrency=1, pause=arguments.pause, defaults=arguments.defaults,
            )
            frameworks[name] = Clients(stack, place / name, target, load)
        rounds, since = {}, 0
        with supervised(frameworks):
            for fault in arguments.fault or usual_faults(route, arguments):
                exits = {name: clients.exits_count for name, clients in frameworks.items()}
                quorum_at = FAULTS[fault](cluster)
                time.sleep(RECOVERY_SECONDS)
                exits = {name: clients.exits_count - exits[name] for name, clients in frameworks.items()}
                rounds[fault] = since, quorum_at, time.time(), exits
                since = rounds[fault][2]
            # Some frameworks look for lost jobs only while they get others.
            await_jobs(frameworks.values(), since, REDELIVERY_SECONDS_MAX)
    return {
        fault: {
            name: (longest_pause(clients, quorum_at, until), exits[name],
                   lost(clients, since, until), repeated(clients, since, until))
            for name, clients in frameworks.items()
        }
        for fault, (since, quorum_at, until, exits) in rounds.items()
    }


def pause_seconds_max(route, fault):
    if not fault.startswith("frozen"):
        return PAUSE_SECONDS_MAX
    # A frozen node closes no connections. HAProxy does, but Sentinel clients wait for their own timeouts.
    return PAUSE_SECONDS_MAX + (HAPROXY_CHECK_SECONDS if route == "haproxy" else FAULT_SECONDS)


def report(route, results):
    """Prints a table. Returns whether every cell is acceptable."""
    names, is_good = list(next(iter(results.values()))), True
    print(f"| {route} | {' | '.join(names)} |\n|---|{'--:|' * len(names)}")
    for fault, cells in results.items():
        texts = []
        for name, (pause, exits, lost_count, repeated_count) in cells.items():
            counts = {"exited": exits, "lost": lost_count, "repeated": repeated_count}
            texts.append(", ".join([f"{pause:.1f} s", *(f"{count} {what}" for what, count in counts.items() if count)]))
            is_short = pause <= pause_seconds_max(route, fault) or (name, fault) in SLOW_TO_RECONNECT
            is_good &= is_short and not lost_count and not exits
        print(f"| {fault} | {' | '.join(texts)} |", flush=True)
    return is_good


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--route", action="append", choices=["haproxy", "sentinel", "redis", "redis-sentinel"],
                        help="default: the first two; the others lead to one Redis that is down as long as the quorum")
    parser.add_argument("--framework", action="append", choices=BACKLOG, help=f"default: {', '.join(TUNED)}")
    parser.add_argument("--defaults", action="store_true", help=f"run {', '.join(UNTUNED)} with their default settings")
    parser.add_argument("--fault", action="append", choices=FAULTS,
                        help="default: all, but closed connections only with --defaults or Redis")
    parser.add_argument("--pause", type=float, default=0.05, metavar="SECONDS",
                        help="the pause after each enqueue (default: %(default)s)")
    parser.add_argument("--restarts", type=int, default=3, help="the restarts of a rolling fault (default: %(default)s)")
    parser.add_argument("--server-options", default="--drop-in --strict-ping", help="default: %(default)s")
    parser.add_argument("--keep", action="store_true", help="keep the tallies and the logs")
    arguments = parser.parse_args()
    if arguments.defaults and set(arguments.framework or []) - set(UNTUNED):
        parser.error(f"--defaults is only for {', '.join(UNTUNED)}")
    if any(route.startswith("redis") for route in arguments.route or []) and set(arguments.fault or []) - set(FAULTS_OF_REDIS):
        parser.error(f"Redis has only these faults: {', '.join(FAULTS_OF_REDIS)}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    is_good = True
    for route in arguments.route or ["haproxy", "sentinel"]:
        place = pathlib.Path(tempfile.mkdtemp(prefix="outages-")).resolve()
        is_route_good = report(route, measure(route, place, arguments))
        if is_route_good and not arguments.keep:
            shutil.rmtree(place)
        else:
            print(f"tallies and logs: {place}", file=sys.stderr)
        is_good &= is_route_good
    sys.exit(0 if is_good else 1)


if __name__ == "__main__":
    main()
