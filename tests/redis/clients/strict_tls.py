"""Connects a client and a server that both check everything. Argument: the directory of `kv-node cert`."""

import ssl
import sys
from pathlib import Path


def context(purpose, certs):
    made = ssl.SSLContext(purpose)
    made.load_verify_locations(certs / "authority.pem")
    made.load_cert_chain(certs / "node.pem", certs / "node.key")
    made.verify_mode = ssl.CERT_REQUIRED
    made.verify_flags |= ssl.VERIFY_X509_STRICT
    return made


def connect(certs, host):
    """Shakes hands in memory."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context(ssl.PROTOCOL_TLS_CLIENT, certs).wrap_bio(to_client, to_server, server_hostname=host)
    server = context(ssl.PROTOCOL_TLS_SERVER, certs).wrap_bio(to_server, to_client, server_side=True)
    waiting = [client, server]
    for _ in range(10):
        for side in list(waiting):
            try:
                side.do_handshake()
                waiting.remove(side)
            except ssl.SSLWantReadError:
                pass
    assert not waiting, "the handshake does not end"


certs = Path(sys.argv[1])
for host in ("localhost", "127.0.0.1", "::1", "db1.example.org"):
    connect(certs, host)
try:
    connect(certs, "db2.example.org")
    raise AssertionError("the certificate is not for this host")
except ssl.SSLCertVerificationError:
    pass
