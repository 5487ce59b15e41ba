"""What a user does with the release `kv` in one namespace."""

import base64
import json
import secrets
import socket
import ssl

from control_plane import CHART, PATIENCE_SECONDS, eventually, path_of, run
from kubelet import http_get

WAIT = ("--wait", f"--timeout={PATIENCE_SECONDS}s")
NODES = "--selector=app.kubernetes.io/name=kv-node,app.kubernetes.io/instance=kv"


def read_reply(stream):
    line = stream.readline().decode().rstrip("\r\n")
    assert line, "the node closed the connection"
    if line[0] == "*":
        return [read_reply(stream) for _ in range(int(line[1:]))]
    if line[0] == "$":
        return None if line == "$-1" else stream.read(int(line[1:]) + 2)[:-2].decode()
    return line


class Release:
    def __init__(self, api, kubelet, namespace):
        self.api, self.kubelet, self.namespace = api, kubelet, namespace
        self.directory = api.directory / namespace
        self.directory.mkdir()
        # How clients connect.
        self.password, self.tls = None, None
        self.written = 0
        api.create_namespace(namespace)

    def helm(self, *arguments, **options):
        return self.api.client("helm", self.namespace, *arguments, **options)

    def kubectl(self, *arguments, **options):
        return self.api.client("kubectl", self.namespace, *arguments, **options)

    def install(self, values, waits=True):
        # No DNS cache runs here.
        values = {"readinessDelaySeconds": 0} | values
        self.helm("install", "kv", CHART, "--values=-", *(*WAIT, "--wait-for-jobs") * waits, input=json.dumps(values))

    def upgrade(self, *settings, **options):
        return self.helm("upgrade", "kv", CHART, "--reuse-values", *WAIT, *(f"--set={one}" for one in settings), **options)

    def get(self, version, kind, name):
        return self.api.call("GET", f"{path_of(version, kind, self.namespace)}/{name}")

    def create(self, kind, name, **fields):
        self.api.call("POST", path_of("v1", kind, self.namespace), {"metadata": {"name": name}, **fields})

    def create_claim(self, name):
        self.create("PersistentVolumeClaim", name,
                    spec={"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}})

    def create_key(self, name):
        """Returns the values that name this new Secret."""
        self.create("Secret", name, stringData={"cluster.key": secrets.token_hex(32) + "\n"})
        return {"clusterKey": {"existingSecret": name}}

    def secret(self, name, key):
        return base64.b64decode(self.get("v1", "Secret", name)["data"][key]).decode()

    def expect_metrics(self, pod):
        """Scrapes the pod as the ServiceMonitor says. Returns the user name and the password."""
        [endpoint] = self.get("monitoring.coreos.com/v1", "ServiceMonitor", "kv")["spec"]["endpoints"]
        login = [self.secret(**endpoint["basicAuth"][field]) for field in ("username", "password")]
        headers = {"Authorization": f"Basic {base64.b64encode(':'.join(login).encode()).decode()}"}
        context, name = None, None
        if endpoint.get("scheme") == "https":
            tls = endpoint["tlsConfig"]
            context, name = ssl.create_default_context(cadata=self.secret(**tls["ca"]["secret"])), tls["serverName"]
            if "cert" in tls:
                status, _ = http_get(pod.address, pod.port(endpoint["port"]), endpoint["path"], context, name, headers)
                assert status == 403, f"{status} without a certificate"
                file = self.directory / "prometheus.pem"
                file.write_text(self.secret(**tls["cert"]["secret"]) + self.secret(**tls["keySecret"]))
                context.load_cert_chain(file)
        status, metrics = http_get(pod.address, pod.port(endpoint["port"]), endpoint["path"], context, name, headers)
        assert status == 200 and "kv_has_leader" in metrics, metrics
        return login

    def pod(self, name):
        pods = [pod for pod in self.kubelet.pods_in(self.namespace) if pod.name == name and not pod.deleted.is_set()]
        assert pods and pods[-1].process, f"{name} is not running"
        return pods[-1]

    def node(self, ordinal):
        return self.pod(f"kv-{ordinal}")

    def ask(self, ordinal, *command, port="clients", host="kv", login=None):
        """The reply of a node. With TLS, its certificate must name `host`."""
        pod = self.node(ordinal)
        connection = socket.create_connection((pod.address, pod.port(port)), timeout=30)
        with self.tls.wrap_socket(connection, server_hostname=host) if self.tls else connection as connection:
            stream = connection.makefile("rb")
            for words in [("AUTH", *(login or [self.password])), command] if self.password else [command]:
                request = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
                connection.sendall(request.encode())
                reply = read_reply(stream)
            return reply

    def expect_cluster(self, count):
        """Exactly `count` nodes are the voters, and have every earlier write. Then writes one more key."""
        def check():
            query = "?labelSelector=app.kubernetes.io/name=kv-node"
            pods = self.api.call("GET", path_of("v1", "Pod", self.namespace) + query)
            assert len(pods["items"]) == count, "other pods exist"
            for ordinal in range(count):
                reply = self.ask(ordinal, "KV.STATUS")
                assert reply.startswith("{"), reply
                status = json.loads(reply)
                assert status["members"] == {str(id): "voter" for id in range(1, count + 1)}, status
                assert (status["id"], status["member"], status["problems"]) == (ordinal + 1, "voter", []), status
                assert len(status["peers"]) == count - 1, status
                keys = [str(key) for key in range(self.written)]
                assert not keys or self.ask(ordinal, "MGET", *keys) == keys, f"node {ordinal + 1} lacks writes"
            assert self.ask(count - 1, "SET", str(self.written), str(self.written)) == "+OK"

        eventually(check)
        self.written += 1

    def run_job(self, name):
        def ended():
            status = self.get("batch/v1", "Job", name)["status"]
            assert status.get("succeeded") or status.get("failed")
            return status

        assert not eventually(ended).get("failed"), f"the job {name} failed"
        self.kubectl("delete", "job", name)

    def delete_pods(self, *ordinals):
        """Returns when they have stopped. kubectl's own wait can mistake the next pod of that name for the old one."""
        old = [pod for pod in self.kubelet.pods_in(self.namespace) if pod.name in [f"kv-{n}" for n in ordinals]]
        self.kubectl("delete", "pods", "--wait=false", "--ignore-not-found", *(f"kv-{n}" for n in ordinals))
        for pod in old:
            assert pod.deleted.wait(PATIENCE_SECONDS)
            if pod.process:
                pod.process.wait(PATIENCE_SECONDS)

    def delete_everything(self):
        """The first steps of a restore."""
        self.helm("uninstall", "kv", *WAIT)
        self.kubectl("delete", "pvc", NODES)

    def issue_certificate(self):
        """Does what cert-manager does for the Certificates of the release, and gives that of `kv` to the clients too."""
        new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        run(*new, "-subj", "/CN=CA", "-keyout", "ca.key", "-out", "ca.crt", cwd=self.directory)
        wanted = self.api.call("GET", path_of("cert-manager.io/v1", "Certificate", self.namespace))["items"]
        specs = {found["metadata"]["name"]: found["spec"] for found in wanted}
        # The files of the last one stay.
        for spec in (specs[name] for name in ("kv-metrics", "kv") if name in specs):
            usages = [usage.replace(" auth", "Auth") for usage in spec["usages"] if usage.endswith(" auth")]
            hosts = ",".join(f"DNS:{name}" for name in spec.get("dnsNames", []))
            run(*new, "-subj", f"/CN={spec['commonName']}", "-keyout", "tls.key", "-out", "tls.crt",
                "-CA", "ca.crt", "-CAkey", "ca.key",
                "-addext", "basicConstraints=CA:FALSE", "-addext", f"extendedKeyUsage={','.join(usages)}",
                *("-addext", f"subjectAltName={hosts}") * bool(hosts), cwd=self.directory)
            files = {name: (self.directory / name).read_text() for name in ("ca.crt", "tls.crt", "tls.key")}
            self.create("Secret", spec["secretName"], stringData=files)
        self.tls = ssl.create_default_context(cadata=files["ca.crt"])
        self.tls.load_cert_chain(self.directory / "tls.crt", self.directory / "tls.key")
