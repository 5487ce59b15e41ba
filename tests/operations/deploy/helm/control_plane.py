"""A real etcd, API server and controller manager, with the clients for them."""

import http.client
import json
import os
import secrets
import shutil
import ssl
import subprocess
import threading
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]
CHART = ROOT / "deploy/helm/kv"
# Where `.ci/setup control-plane` installs them. HELM names another release of Helm.
TOOLS = "/usr/local/lib/kubernetes/bin"
# The address of the test in its network namespace.
HOST = "10.0.0.1"
PATIENCE_SECONDS = 240
CONTROLLERS = "statefulset,job,garbagecollector,pvc-protection,serviceaccount"


def tool(name):
    found = os.environ.get("HELM") if name == "helm" else None
    found = found or shutil.which(name, path=f"{TOOLS}:{os.environ['PATH']}:/usr/sbin")
    assert found, f"{name} is missing: run .ci/setup control-plane"
    return found


def run(*command, fails=False, **options):
    """Returns the standard output, or with `fails` the error output."""
    command = [tool(command[0]), *map(str, command[1:])]
    done = subprocess.run(command, capture_output=True, text=True, timeout=2 * PATIENCE_SECONDS, **options)
    assert (done.returncode != 0) == fails, f"{' '.join(command)}: exit {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stderr if fails else done.stdout


def eventually(check):
    """Repeats `check` until its assertions hold, and returns its result."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        try:
            return check()
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def path_of(version, kind, namespace):
    plural = kind.lower()[:-1] + "ies" if kind.endswith("y") else kind.lower() + "s"
    return f"/{'apis' if '/' in version else 'api'}/{version}/namespaces/{namespace}/{plural}"


class ControlPlane:
    def __init__(self, directory):
        self.directory, self.token, self.local = directory, secrets.token_hex(), threading.local()
        self.kubeconfig, self.certificate = directory / "kubeconfig", directory / "api.crt"
        key, tokens = directory / "api.key", directory / "tokens.csv"
        run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=api",
            "-addext", f"subjectAltName=IP:127.0.0.1,IP:{HOST}", "-keyout", key, "-out", self.certificate)
        tokens.write_text(f"{self.token},admin,admin,system:masters\n")
        cluster = {"server": "https://127.0.0.1:6443", "certificate-authority": str(self.certificate)}
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }))
        self.environment = {"PATH": f"{Path(tool('helm')).parent}:{os.environ['PATH']}", "HOME": str(directory),
                            "KUBECONFIG": str(self.kubeconfig)}
        self.start("etcd", f"--data-dir={directory}/etcd")
        # It listens on all addresses of the test's network namespace, because some pods use it.
        self.start("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--authorization-mode=RBAC",
                   f"--advertise-address={HOST}", f"--tls-cert-file={self.certificate}", f"--tls-private-key-file={key}",
                   f"--token-auth-file={tokens}", "--service-cluster-ip-range=10.1.0.0/16",
                   "--service-account-issuer=test", f"--service-account-key-file={self.certificate}",
                   f"--service-account-signing-key-file={key}", "--enable-priority-and-fairness=false")
        eventually(lambda: self.call("GET", "/api/v1/namespaces/default"))
        self.start("kube-controller-manager", f"--kubeconfig={self.kubeconfig}", f"--controllers={CONTROLLERS}",
                   "--leader-elect=false", "--secure-port=0", "--kube-api-qps=200")

    def start(self, name, *arguments):
        """The process ends with the test's PID namespace."""
        with open(self.directory / f"{name}.log", "w") as log:
            subprocess.Popen([tool(name), *arguments], stdout=log, stderr=log, env=self.environment)

    def request(self, method, path, body=None):
        """Returns the status, the object and the warnings."""
        # The server closes idle connections.
        if not getattr(self.local, "connection", None) or time.monotonic() > self.local.used_at + 30:
            context = ssl.create_default_context(cafile=self.certificate)
            self.local.connection = http.client.HTTPSConnection("127.0.0.1", 6443, context=context)
        self.local.used_at = time.monotonic()
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        try:
            self.local.connection.request(method, path, body and json.dumps(body),
                                          {"Authorization": f"Bearer {self.token}", "Content-Type": kind})
            reply = self.local.connection.getresponse()
            text, is_json = reply.read(), reply.getheader("Content-Type") == "application/json"
            return reply.status, json.loads(text) if is_json else {"message": text}, reply.getheader("Warning")
        except OSError:
            self.local.connection = None
            raise

    def call(self, method, path, body=None):
        status, reply, _ = self.request(method, path, body)
        assert status < 300, f"{method} {path}: {reply.get('message')}"
        return reply

    def create_namespace(self, name):
        """Its pods must meet the strictest Pod Security Standard."""
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        eventually(lambda: self.call("GET", f"/api/v1/namespaces/{name}/serviceaccounts/default"))

    def client(self, name, namespace, *arguments, **options):
        """Runs helm or kubectl."""
        return run(name, "--kubeconfig", self.kubeconfig, "--namespace", namespace, *arguments, env=self.environment,
                   **options)
