#!/usr/bin/env python3
"""Runs cluster clients through `kv-node proxy`, while leaders fail, slots move and a shard is removed.

    tests/redis/programs/proxied_shards.py
    tests/redis/programs/proxied_shards.py --rounds 1

Three shards and the proxy run on the files of `kv-node init --shards`. In each round, each shard's leader is killed and
frozen, and all its nodes are restarted one by one. redis-py and ioredis count in commands, pipelines, transactions and
scripts, and on shard channels. BullMQ runs jobs. The slots of half of the counters, and that of the queue, move all the
time. Those of the channels stay, because a move ends their subscriptions, as in Redis. Valkey GLIDE counts too, and scans
all keys. At the end, the clients run again without channels, while the first shard is removed and its nodes are stopped.
All clients have their default settings, except for GLIDE's timeouts. It needs what run.py needs.

The exit status is 1 if a client got an error, a duplicate or a gap, or if the proxy had to close a connection before the removal.
"""

import argparse
import concurrent.futures
import contextlib
import itertools
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import threading
import time

sys.path.insert(1, str(pathlib.Path(__file__).resolve().parents[2] / "support"))
import run
from launcher import InitShards
from proxied_queues import AWAY_SECONDS, CALM_SECONDS

# Hash tags and their slots. The first three are on shards 1, 2 and 3.
FIXED = {"b": 3300, "c": 7365, "a": 15495}
MOVING = {"f": 3168, "g": 7233, "d": 11298, "jobs": 9631}
# The tags for the removal, one on each shard.
LAST_TAGS = ["j", "k", "e"]
CLIENTS = run.HERE / "load"


def start_clients(stack, cluster, fixed_tags, moving_tags):
    """Each client prints a line when it works, and its counts when its input ends."""
    variables = {"KV_PORT": str(cluster.proxy.port), "KV_PASSWORD": cluster.files.password}
    variables |= {"KV_FIXED_TAGS": " ".join(fixed_tags), "KV_MOVING_TAGS": " ".join(moving_tags)}
    commands = {
        "redis-py": [run.install_python(run.HERE / "python" / "requirements.txt"), CLIENTS / "cluster_counters.py"],
        "ioredis and BullMQ": ["node", shutil.copy(CLIENTS / "cluster_counters.mjs", run.install_node())],
        "Valkey GLIDE": run.install(CLIENTS / "glide_counters.py"),
    }
    clients = {}
    for name, command in commands.items():
        clients[name] = subprocess.Popen(command, env=os.environ | variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        stack.callback(clients[name].wait)
        stack.callback(clients[name].kill)
        if not clients[name].stdout.readline():
            raise RuntimeError(f"{name} does not start")
    return clients


def stop_clients(clients):
    """Prints what the clients have done. Returns whether they have noticed anything."""
    for name, client in clients.items():
        print(f"{name}: {client.communicate(timeout=run.SECONDS_MAX)[0].strip()}")
    return any(client.returncode != 0 for client in clients.values())


def move_slots(cluster, is_over):
    """Returns how many moves have ended. A fault can make the command fail, and the shards then go on by themselves."""
    moves_count = 0
    for slot, shard in zip(itertools.cycle(MOVING.values()), itertools.cycle(cluster.shards)):
        if is_over.is_set():
            break
        moves_count += ": moved " in cluster.run_tool("shard", "move", str(slot), f"--to={shard}").stdout
    return moves_count


def stop_node(cluster, shard, node, number):
    """Sends a node this signal, and brings it back once its shard has a leader without it."""
    time.sleep(CALM_SECONDS)
    process = cluster.processes.pop(node)
    process.send_signal(number)
    try:
        cluster.leader_of(shard)
        time.sleep(AWAY_SECONDS)
    finally:
        cluster.processes[node] = process

    if number == signal.SIGSTOP:
        process.send_signal(signal.SIGCONT)
    else:
        process.wait()
        cluster.start(node)
    cluster.await_reply(node, "EXISTS {" + list(FIXED)[shard - 1] + "}absent", b":0\r\n")


def make_faults(cluster, rounds_count):
    for _, (shard, nodes) in itertools.product(range(rounds_count), cluster.shards.items()):
        for number in [signal.SIGKILL, signal.SIGSTOP]:
            stop_node(cluster, shard, cluster.leader_of(shard), number)
        for node in nodes:
            stop_node(cluster, shard, node, signal.SIGTERM)


def remove_shard(cluster, shard):
    time.sleep(CALM_SECONDS)
    removal = cluster.run_tool("shard", "remove", str(shard))
    if removal.returncode != 0:
        raise RuntimeError(f"shard {shard} was not removed: {removal.stderr}")

    # A request that is under way when the last node stops has an unknown outcome, as in Redis.
    time.sleep(CALM_SECONDS)
    for node in cluster.shards[shard]:
        process = cluster.processes.pop(node)
        process.terminate()
        process.wait()
    time.sleep(CALM_SECONDS)


def measure(rounds_count):
    """Returns whether the clients have noticed anything."""
    is_noticed = False
    with contextlib.ExitStack() as stack:
        cluster = InitShards(run.ROOT)
        stack.push(lambda error, *_: cluster.close(keep_logs=bool(error or is_noticed)))
        proxy = cluster.start_proxy()
        clients = start_clients(stack, cluster, FIXED, MOVING)

        is_over = threading.Event()
        with concurrent.futures.ThreadPoolExecutor() as threads:
            moves = threads.submit(move_slots, cluster, is_over)
            try:
                make_faults(cluster, rounds_count)
            finally:
                is_over.set()

        is_noticed |= stop_clients(clients)
        resumed_count, closed_count = map(proxy.metric, ["kv_proxy_resumes_total", "kv_proxy_clients_closed_total"])
        print(f"Slots moved {moves.result()} times. The proxy resumed connections {resumed_count:,} times, and had to close {closed_count}.")
        is_noticed |= closed_count > 0 or resumed_count == 0 or moves.result() == 0

        clients = start_clients(stack, cluster, [], LAST_TAGS)
        remove_shard(cluster, 1)
        print("During the removal of a shard:")
        is_noticed |= stop_clients(clients)
    return is_noticed


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=4, help="each has 15 faults (default: %(default)s)")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    sys.exit(int(measure(arguments.rounds)))


if __name__ == "__main__":
    main()
