"""What the programs share."""

import os
import pathlib
import subprocess
import sys
import threading
import time

URL = os.environ["KV_URL"]
# The other follower, and the leader.
OTHER_URLS = os.environ["KV_OTHER_URLS"].split()


def kill_leader():
    """Returns when the leader has been killed and there is another one."""
    print("kill the leader", flush=True)
    input()


def start_workers(command):
    """Runs `python -m command` for each of the other nodes, whose address is in KV_URL and replaces `{url}`.

    `{number}` is replaced with the number of the worker.
    """
    for number, url in enumerate(OTHER_URLS):
        subprocess.Popen(
            [sys.executable, "-m", *command.format(url=url, number=number).split()],
            cwd=pathlib.Path(__file__).parent, env=dict(os.environ, KV_URL=url), stdin=subprocess.DEVNULL,
        )


def wait_until(condition):
    until = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < until, "timed out"
        time.sleep(0.05)


def in_threads(count, run):
    """Calls run(number) in so many threads, and returns the results."""
    results = [None] * count

    def call(number):
        try:
            results[number] = run(number)
        except Exception as error:
            results[number] = error

    threads = [threading.Thread(target=call, args=[number]) for number in range(count)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    for result in results:
        if isinstance(result, Exception):
            raise result
    return results
