"""Prints what a client without credentials learns on each port, as the table of docs/security.md.

It needs a network namespace of its own. Its client has an address that the servers take for that of another machine.
"""

import contextlib
import pathlib
import socket
import ssl
import struct
import subprocess
import sys
import tempfile
import time

KV_NODE = sys.argv[1]
SERVER, STRANGER = "10.9.8.7", "10.9.8.8"
CLIENTS, PEERS, SENTINEL, HTTP, PROXY, PROXY_HTTP = 7001, 7101, 26379, 9100, 6379, 9101
PATIENCE_SECONDS = 60
SECRET = b"4111-1111"
# The host under which the node is a member.
MEMBER = b"127.0.0.1"
TLS_ALERT = b"\x15"
BUS_GREETING = b"kvgroup\x01" + bytes(8)

CERTIFICATE = ["certs/node.pem", "certs/node.key", "certs/authority.pem"]
SERVER_TLS = [f"--client-{name}={file}" for name, file in zip(["cert", "key", "authority"], CERTIFICATE)]
PEER_TLS = [f"--peer-{name}={file}" for name, file in zip(["cert", "key", "authority"], CERTIFICATE)]
CLIENT_TLS = [f"--tls-{name}={file}" for name, file in zip(["cert", "key", "authority"], CERTIFICATE)]
REDIS_CLI_TLS = ["--tls", *(word for pair in zip(["--cert", "--key", "--cacert"], CERTIFICATE) for word in pair)]
KEY = ["--cluster-key-file=key"]

# The options of the node, of the proxy and of redis-cli.
PROTECTIONS = {
    "by default": ([], [], []),
    "with a password": (["--password-file=password"], [], ["-a", "admin-secret"]),
    "with client certificates": (SERVER_TLS, CLIENT_TLS, REDIS_CLI_TLS),
    "with `protected-mode no`": (["--protected-mode=no"], [], []),
}
PEER_ROWS = {
    "peers, with a key or certificates": [KEY, PEER_TLS],
    "peers, of a single node without them": [[]],
    "peers, with `--allow-open-peer-port` or `--peer-transition`": [["--allow-open-peer-port"], [*KEY, "--peer-transition"]],
}
KINDS = {"node": [], "shard": ["--shard=1", f"--shard-peers=1=127.0.0.1:{PEERS}"]}


def until(holds, what):
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not holds():
        assert time.monotonic() < deadline, what
        time.sleep(0.02)


@contextlib.contextmanager
def running(*arguments):
    with open("log", "ab") as log:
        process = subprocess.Popen([KV_NODE, *arguments], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


@contextlib.contextmanager
def node(options, login):
    ports = [f"--listen={CLIENTS}", f"--peer-listen={PEERS}", f"--sentinel-listen={SENTINEL}", f"--http={HTTP}"]
    with tempfile.TemporaryDirectory(dir=".") as data:
        own = ["--id=1", f"--dir={data}", f"--peers=1=127.0.0.1:{PEERS}", "--log-segment-bytes=65536"]
        with running("serve", *own, *ports, *options) as process:
            write = ["redis-cli", "-p", str(CLIENTS), *login, "SET", "card", SECRET]
            until(lambda: subprocess.run(write, capture_output=True, check=False).stdout == b"OK\n", f"a write with {options}")
            yield process


def exchange(port, request, is_complete=lambda _: False):
    """All that the port answers, with and without TLS, until it closes the connection or the answer is complete."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with connect(port) as plain:
        answer = converse(plain, request, is_complete)
    if not answer.startswith(TLS_ALERT):
        return answer
    with connect(port) as plain, contextlib.suppress(ssl.SSLError, ConnectionError):
        return converse(context.wrap_socket(plain), request, is_complete)
    return b""


def connect(port):
    return socket.create_connection((SERVER, port), PATIENCE_SECONDS, (STRANGER, 0))


def converse(connection, request, is_complete):
    answer = b""
    with contextlib.suppress(ssl.SSLError, ConnectionError):
        connection.sendall(request)
        while not is_complete(answer) and (more := connection.recv(1 << 16)):
            answer += more
    return answer


def names_member(answer):
    # The refusal of protected mode has an example of a loopback address.
    return MEMBER in answer.replace(b"such as " + MEMBER, b"")


def of_resp(port, may_pose_as_proxy=True):
    requests = ["GET card", "INFO everything", "KV.STATUS", "CLUSTER NODES", "ROLE", "HELLO 3", "CLIENT LIST", "SENTINEL MASTERS"]
    answers = b"".join(exchange(port, f"{request}\r\nQUIT\r\n".encode()) for request in requests)
    if SECRET in answers:
        return "**all data**"
    if names_member(answers):
        return "the members"

    def has_status(answer):
        return answer.startswith(b"-") or len(answer) >= 5 and len(answer) >= 5 + struct.unpack("<I", answer[1:5])[0]

    discovery = b"*2\r\n$9\r\nKV.ATTACH\r\n$6\r\n\x01\x01\0\0\0\0\r\n"
    return "the leader's address" if may_pose_as_proxy and names_member(exchange(port, discovery, has_status)) else "nothing"


def get(port, path):
    head, _, body = exchange(port, f"GET {path} HTTP/1.1\r\nHost: kv\r\nConnection: close\r\n\r\n".encode()).partition(b"\r\n\r\n")
    return int(head.split()[1]), body


def of_http():
    assert get(HTTP, "/livez") == (200, b"ok\n")
    until(lambda: get(HTTP, "/readyz") == (200, b"ok\n"), "readiness")
    answers = {path: get(HTTP, path) for path in ["/", "/cluster.json", "/metrics", "/readyz?verbose"]}
    assert not any(SECRET in body for _, body in answers.values())
    if all(status == 200 for status, _ in answers.values()):
        assert names_member(answers["/cluster.json"][1])
        return "the members and the metrics"

    status = answers["/metrics"][0]
    # A client that only lacks a login gets the page, which asks for it.
    expected = {"/": {401: 200, 403: 403}[status], "/cluster.json": status, "/metrics": status, "/readyz?verbose": 200}
    assert {path: status for path, (status, _) in answers.items()} == expected, answers
    assert answers["/readyz?verbose"][1] == b"ok\n" and not any(names_member(body) for _, body in answers.values()), answers
    return "whether it is ready"


def of_proxy_http():
    """The node has ended, so the proxy has a reason to name it."""
    until(lambda: get(PROXY_HTTP, "/readyz")[0] == 503, "the proxy misses the node")
    assert get(PROXY_HTTP, "/readyz")[1] == b"not ready\n"
    status, metrics = get(PROXY_HTTP, "/metrics")
    assert status == 200 and not names_member(metrics), metrics
    return "its counters"


def greeting_of_a_peer():
    """What a node sends first that wants to join."""
    with socket.create_server(("127.0.0.1", PEERS)) as listener:
        listener.settimeout(PATIENCE_SECONDS)
        peers = f"--peers=1=127.0.0.1:{PEERS},2=127.0.0.1:7102"
        own = ["--id=2", "--dir=joiner", "--join", "--listen=127.0.0.1:7002", "--peer-listen=127.0.0.1:7102"]
        with running("serve", *own, peers), listener.accept()[0] as connection:
            return connection.recv(1 << 16)


def of_peers(greeting):
    # A node that answers a greeting takes the other end for a node.
    return "**all data**" if exchange(PEERS, greeting, is_complete=bool) else "nothing"


def walk(protection, kind, greeting):
    """Yields the name of each row with what was learned."""
    options, of_proxy, login = PROTECTIONS[protection]
    options = [*options, *KINDS[kind]]
    proxy = ["proxy", f"--addr=127.0.0.1:{CLIENTS}", f"--listen={SERVER}:{PROXY}", f"--http={SERVER}:{PROXY_HTTP}", *of_proxy]
    with node([*options, *KEY], login) as process, running(*proxy, *(["--shard-ports=6380"] if kind == "shard" else [])):
        yield "clients", of_resp(CLIENTS)
        yield "[Sentinel](sentinel.md)", of_resp(SENTINEL)
        yield "[HTTP](monitoring.md#http-endpoints)", of_http()
        until(lambda: is_ready(PROXY_HTTP), "the proxy serves")
        yield "[proxy](proxy.md#security), if it listens beyond loopback", of_resp(PROXY, may_pose_as_proxy=False)
        process.kill()
        yield "HTTP of the proxy", of_proxy_http()
    for row, variants in PEER_ROWS.items():
        for variant in variants:
            with node([*options, *variant], login):
                yield row, of_peers(BUS_GREETING if kind == "shard" else greeting)


def is_ready(port):
    with contextlib.suppress(ConnectionError):
        return get(port, "/readyz")[0] == 200
    return False


def main():
    for command in ["link set lo up", f"addr add {SERVER}/32 dev lo", f"addr add {STRANGER}/32 dev lo"]:
        subprocess.run(["ip", *command.split()], check=True)
    subprocess.run([KV_NODE, "cert", "--dir=certs"], check=True, stdout=subprocess.DEVNULL)
    pathlib.Path("password").write_text("admin-secret")
    pathlib.Path("key").write_text("a" * 64)
    greeting = greeting_of_a_peer()

    table = {}
    for protection in PROTECTIONS:
        for kind in KINDS:
            for row, learned in walk(protection, kind, greeting):
                # Nodes and shards have one table.
                assert table.setdefault(row, {}).setdefault(protection, learned) == learned, (row, protection, kind, learned)
    print(f"| port | {' | '.join(PROTECTIONS)} |\n|{'---|' * (len(PROTECTIONS) + 1)}")
    for row, cells in table.items():
        print(f"| {row} | {' | '.join(cells.values())} |")


with tempfile.TemporaryDirectory() as place, contextlib.chdir(place):
    try:
        main()
    except BaseException:
        print(pathlib.Path("log").read_text()[-3000:], file=sys.stderr)
        raise
