"""Three shards of three nodes, as `kv-node cluster` starts them, on free ports of this machine."""

import contextlib
import random
import socket
import subprocess
import tempfile
import time

from launcher import binary

NODES = 9
PEER_PORT_OFFSET = 100


@contextlib.contextmanager
def sharded_cluster(root, port=None):
    """Yields the addresses of the first shard's nodes, and the directory with the logs. `port` is that of the first node."""
    port, directory = port or free_port_block(), tempfile.mkdtemp(prefix="kv-shards-")
    with open(f"{directory}/cluster.log", "w") as log:
        process = subprocess.Popen(
            [binary(root), "cluster", "--shards=3", "--drop-in", f"--port={port}", f"--dir={directory}/data"],
            stdin=subprocess.DEVNULL, stdout=log, stderr=log,
        )
    try:
        until = time.monotonic() + 60
        check = [binary(root), "shard", "status", "--check", f"--addr=127.0.0.1:{port}"]
        while subprocess.run(check, capture_output=True).returncode != 0:
            if time.monotonic() > until or process.poll() is not None:
                raise TimeoutError(f"the shards do not start; see {directory}")
            time.sleep(0.2)
        yield [f"redis://127.0.0.1:{port + node}/0" for node in range(3)], directory
    finally:
        process.terminate()
        process.wait()


def free_port_block():
    """The first client port of a cluster whose ports are all free, and below the ephemeral ones."""
    while True:
        first = random.randrange(20_000, 30_000)
        with contextlib.suppress(OSError):
            for port in range(first, first + NODES):
                socket.create_server(("127.0.0.1", port)).close()
                socket.create_server(("127.0.0.1", port + PEER_PORT_OFFSET)).close()
            return first
