"""The folder that `kv-node init` writes, and what nodes, proxies and clients take from it."""

import pathlib
import socket
import ssl
import subprocess
from collections.abc import Iterable

# The memory limit of the cluster. No benchmark reaches it with its default options.
MAX_MEMORY = "1gb"
# Where the manual tells operators to install the proxy's files.
PROXY_INSTALL_DIR = "/etc/kv-node/"


class SetupFiles:
    def __init__(self, program: "str | pathlib.Path", parent: "str | pathlib.Path", arguments: Iterable[str]) -> None:
        """Runs `kv-node init` in `parent`, which also gets the archive. `arguments` has the HOST:PORT of each node for clients."""
        parent = pathlib.Path(parent).resolve()
        self.dir = parent / "kv-setup"
        command = [str(program), "init", *arguments, f"--dir={self.dir}", f"--max-memory={MAX_MEMORY}", f"--archive={parent}/archive"]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise RuntimeError(f"kv-node init has failed: {done.stderr}")

        self.password = (self.dir / "clients/password").read_text().strip()
        self.authority = self.dir / "clients/authority.pem"
        self.tls = ssl.create_default_context(cafile=self.authority)

    def config(self, node: int) -> pathlib.Path:
        """The configuration of a node. The name of its folder depends on the other hosts."""
        return next(path for path in self.dir.glob("*/*.toml") if f"id = {node}" in path.read_text().splitlines())

    def proxy_variables(self) -> dict[str, str]:
        """The variables of proxy.env, with paths that lead into the proxy's folder."""
        lines = (self.dir / "proxy/proxy.env").read_text().splitlines()
        settings = (line.split("=", 1) for line in lines if line.startswith("KV_"))
        return {name: value.replace(PROXY_INSTALL_DIR, f"{self.dir}/proxy/") for name, value in settings}

    def proxy_user_request(self) -> str:
        """The request that creates the proxy's user."""
        return (self.dir / "proxy/create-user.redis").read_text().strip()

    def log_in(self, plain: socket.socket, host: str) -> ssl.SSLSocket:
        """Starts TLS with the node of this host name, and logs in. It closes the socket if that fails."""
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection = self.tls.wrap_socket(plain, server_hostname=host)
        try:
            connection.sendall(f"AUTH {self.password}\r\n".encode())
            if (reply := connection.recv(4096)) != b"+OK\r\n":
                raise ConnectionError(f"the login has failed: {reply!r}")
        except OSError:
            connection.close()
            raise
        return connection
