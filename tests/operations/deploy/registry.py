#!/usr/bin/env python3
"""Publishes all crates to a registry on loopback, which limits new crates as crates.io does, and fails once."""

import hashlib
import http.server
import json
import math
import os
import struct
import subprocess
import threading
import time
from email.utils import formatdate

from packages import ROOT, published

BURST_COUNT = 5
INTERVAL_S = 3
# The upload of this crate fails once, so the first run ends there.
FAILING = "kv-node-search"


class Registry(http.server.ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Request)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.entries = {}
        self.packages = {}
        self.next_s = 0
        self.refusals_count = 0
        self.has_failed = False

    def publish(self, metadata, package):
        """Returns the status, and the text of an error."""
        name = metadata["name"]
        if name in self.entries:
            return 400, "it was uploaded twice"
        missing = [one["name"] for one in metadata["deps"] if not one.get("registry") and one["name"] not in self.entries]
        if missing:
            return 400, f"no known crate named {missing}"
        if time.time() < self.next_s:
            self.refusals_count += 1
            moment = formatdate(self.next_s, usegmt=True)
            return 429, f"You have published too many new crates. Please try again after {moment} or ask for more."
        if name == FAILING and not self.has_failed:
            self.has_failed = True
            return 400, "the registry is in maintenance"

        self.packages[name] = package
        self.entries[name] = index_entry(metadata, package)
        if len(self.entries) >= BURST_COUNT:
            self.next_s = math.ceil(time.time()) + INTERVAL_S
        return 200, None


def index_entry(metadata, package):
    def dependency(one):
        renamed = {"name": one["explicit_name_in_toml"], "package": one["name"]} if one.get("explicit_name_in_toml") else {}
        return {**one, "req": one["version_req"], **renamed}

    checksum = hashlib.sha256(package).hexdigest()
    return {**metadata, "deps": [dependency(one) for one in metadata["deps"]], "cksum": checksum, "yanked": False}


class Request(http.server.BaseHTTPRequestHandler):
    # Cargo waits for "100 Continue" before an upload.
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        match self.path.split("/")[1:]:
            case ["index", "config.json"]:
                self.reply(200, {"dl": f"{self.server.url}/crates", "api": self.server.url})
            case ["index", *_, name] if name in self.server.entries:
                self.reply(200, self.server.entries[name])
            case ["crates", name, _, "download"] if name in self.server.packages:
                self.reply(200, self.server.packages[name])
            case _:
                self.reply(404, {})

    def do_PUT(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        end = 4 + struct.unpack_from("<I", body)[0]
        status, error = self.server.publish(json.loads(body[4:end]), body[end + 4 :])
        self.reply(status, {"errors": [{"detail": error}]} if error else {})

    def reply(self, status, body):
        body = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def main():
    with Registry() as registry:
        threading.Thread(target=registry.serve_forever, daemon=True).start()
        variables = {"CARGO_REGISTRIES_MOCK_INDEX": f"sparse+{registry.url}/index/", "CARGO_REGISTRIES_MOCK_TOKEN": "any"}

        def publish(*more):
            command = [ROOT / "deploy/publish", "publish", "--registry", "mock", "--no-verify", *more]
            return subprocess.run(command, env={**os.environ, **variables}, check=False).returncode

        assert publish() != 0 and registry.has_failed, "the first run must end at the failure of the registry"
        assert publish("--dry-run") == 0, "without --no-verify, each run begins with this"
        assert publish() == 0, "the second run must complete the first"
        assert sorted(registry.entries) == sorted(published())
        assert 0 < registry.refusals_count <= len(registry.entries), "it must wait for as long as it is asked to"
        print(f"{len(registry.entries)} crates are published, after {registry.refusals_count} waits")


if __name__ == "__main__":
    main()
