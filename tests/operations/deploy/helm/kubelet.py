"""Stands in for the scheduler, the kubelet and the cluster's DNS.

A container is a process with the arguments, variables, user and mounts of its pod, unchanged. Each pod has a network
namespace and a new address. Its root has the binary and the system's libraries, and no shell, like the image. A
container with the command kubectl has that program instead, and the image of release 0.1.6 has that release's.

Resource limits, affinities, the preStop pause, Service addresses and NetworkPolicies have no effect here.
"""

import base64
import http.client
import itertools
import json
import os
import re
import shlex
import signal
import ssl
import subprocess
import threading
import time
import traceback
from pathlib import Path

from control_plane import HOST, ROOT, run, tool

BINARY = Path(os.environ.get("KV_NODE_BINARY", ROOT / "target/debug/kv-node")).resolve()
# The last release whose nodes start with an open peer port unasked. `tests/releases/build 81646353` builds it.
OPEN_COMMIT, OPEN_IMAGE = "81646353", "kv-node:0.1.6"
OPEN_BINARY = Path(os.environ.get("KV_RELEASE_BINARIES", ROOT / "target/releases")).resolve() / f"kv-node-{OPEN_COMMIT}"
# The current binary stands in for these.
EARLIER_IMAGES = re.compile(r"kv-node:0\.1\.[0-5]")
DOCKERFILE = (ROOT / "deploy/docker/Dockerfile").read_text().replace("\\\n", " ")
ENTRYPOINT = json.loads(re.search(r"^ENTRYPOINT (.*)", DOCKERFILE, re.M)[1])
IMAGE_VARIABLES = dict(pair.split("=") for pair in re.search(r"^ENV (.*)", DOCKERFILE, re.M)[1].split())
POLL_SECONDS = 0.2


class Missing(Exception):
    """An object that a pod needs does not exist yet."""


def expand(text, variables):
    return re.sub(r"\$\((\w+)\)", lambda name: variables.get(name[1], name[0]), text)


def variables_of(container, pod_name, read):
    """The environment of a container. `read(kind, name)` returns the data of a Secret or a ConfigMap."""
    # References in values do not see the image's variables.
    own = {}
    for source in container.get("envFrom", []):
        [(field, reference)] = source.items()
        try:
            own |= read({"secretRef": "secrets", "configMapRef": "configmaps"}[field], reference["name"])
        except Missing:
            if not reference.get("optional"):
                raise
    for variable in container.get("env", []):
        match variable.get("valueFrom"):
            case None:
                value = expand(variable.get("value", ""), own)
            case {"fieldRef": {"fieldPath": "metadata.name"}}:
                value = pod_name
            case {"configMapKeyRef": {"name": name, "key": key}}:
                value = read("configmaps", name)[key]
            case other:
                raise NotImplementedError(other)
        own[variable["name"]] = value
    return IMAGE_VARIABLES | own


def handles_sigterm(pid):
    caught = re.search(r"^SigCgt:\s*(\w+)", Path(f"/proc/{pid}/status").read_text(), re.M)[1]
    return bool(int(caught, 16) & 1 << (signal.SIGTERM - 1))


def http_get(address, port, path, context=None, name=None, headers=None):
    """Returns status and body. With `context`, it uses TLS and expects the host `name`."""
    connection = http.client.HTTPConnection(address, port, timeout=30)
    try:
        connection.connect()
        if context:
            connection.sock = context.wrap_socket(connection.sock, server_hostname=name)
        connection.request("GET", path, headers=headers or {})
        reply = connection.getresponse()
        return reply.status, reply.read().decode()
    finally:
        connection.close()


class Kubelet:
    def __init__(self, api, directory):
        self.api, self.directory, self.numbers = api, directory, itertools.count(2)
        # All pods that have existed, by uid.
        self.pods = {}
        # By namespace: what went wrong in its pods.
        self.problems = {}
        self.hosts_lock = threading.Lock()
        threading.Thread(target=self.watch, daemon=True).start()

    @staticmethod
    def create_network():
        run("ip", "-batch", "-", input=f"link set lo up\nlink add name pods address 02:00:00:00:00:01 type bridge\n"
                                       f"address add {HOST}/16 dev pods\nlink set pods up\n")

    def watch(self):
        while True:
            listed = {pod["metadata"]["uid"]: pod for pod in self.api.call("GET", "/api/v1/pods")["items"]}
            for uid in listed.keys() - self.pods.keys():
                self.pods[uid] = Pod(self, listed[uid], next(self.numbers))
                threading.Thread(target=self.pods[uid].live, daemon=True).start()
            for uid, pod in self.pods.items():
                if uid not in listed or "deletionTimestamp" in listed[uid]["metadata"]:
                    pod.deleted_at = pod.deleted_at or time.monotonic()
                    pod.deleted.set()
            time.sleep(POLL_SECONDS)

    def pods_in(self, namespace):
        return [pod for pod in list(self.pods.values()) if pod.namespace == namespace]

    def update_hosts(self, namespace):
        """Writes the names that the headless Services give to the pods. Returns the file."""
        path = self.directory / f"{namespace}.hosts"
        with self.hosts_lock:
            lines = ["127.0.0.1 localhost"]
            for service in self.api.call("GET", f"/api/v1/namespaces/{namespace}/services")["items"]:
                name, spec = service["metadata"]["name"], service["spec"]
                for pod in self.pods_in(namespace):
                    is_selected = spec["selector"].items() <= pod.labels.items() and pod.spec.get("subdomain") == name
                    is_published = spec["clusterIP"] == "None" and spec.get("publishNotReadyAddresses")
                    if is_selected and is_published and pod.has_network:
                        host = f"{pod.spec['hostname']}.{name}"
                        lines.append(f"{pod.address} {host} {host}.{namespace}.svc.cluster.local")
            # In place and in one write of a fixed size, because the pods have this file mounted.
            path.touch()
            with open(path, "r+") as file:
                file.write(("\n".join(lines) + "\n").ljust(4096, "\n"))
        return path


class Pod:
    def __init__(self, kubelet, pod, number):
        self.kubelet, self.api, self.spec = kubelet, kubelet.api, pod["spec"]
        self.name, self.namespace, self.uid, self.labels = (
            pod["metadata"].get(field, {}) for field in ("name", "namespace", "uid", "labels"))
        self.path = f"/api/v1/namespaces/{self.namespace}/pods/{self.name}"
        self.address, self.network = f"10.0.{number // 250}.{number % 250 + 2}", f"pod{number}"
        self.directory = kubelet.directory / self.network
        self.directory.mkdir()
        self.log = self.directory / "log"
        self.log.touch()
        self.deleted, self.has_network, self.status, self.process = threading.Event(), False, None, None
        # When its last container started, and when its deletion was noticed.
        self.started_at, self.deleted_at = None, None
        # Directories by volume name, and environments by container name.
        self.volumes, self.variables = {}, {}

    def live(self):
        try:
            if self.prepare():
                self.connect()
                self.run_containers()
                self.has_network = False
                self.kubelet.update_hosts(self.namespace)
                run("ip", "-batch", "-", input=f"link delete {self.network}\nnetns delete {self.network}\n")
            self.deleted.wait()
            self.api.request("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})
        except Exception:
            self.complain(traceback.format_exc())

    def complain(self, text):
        self.kubelet.problems.setdefault(self.namespace, []).append(f"{self.name}: {text}")

    def report(self, phase, is_ready=False, message=""):
        conditions = [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": "2000-01-01T00:00:00Z"}]
        status = {"phase": phase, "message": message, "conditions": conditions}
        if status != self.status:
            self.status = status
            # The pod may be gone.
            self.api.request("PATCH", f"{self.path}/status", {"metadata": {"uid": self.uid}, "status": status})

    def get(self, kind, name):
        status, found, _ = self.api.request("GET", f"/api/v1/namespaces/{self.namespace}/{kind}/{name}")
        if status != 200 or "deletionTimestamp" in found["metadata"]:
            raise Missing(f"{kind}/{name}: {status}")
        return found

    def read(self, kind, name):
        data = self.get(kind, name).get("data", {})
        return {key: base64.b64decode(value).decode() for key, value in data.items()} if kind == "secrets" else data

    def prepare(self):
        """Waits for everything that the pod needs. Returns false if it is deleted first."""
        while not self.deleted.is_set():
            try:
                for volume in self.spec.get("volumes", []):
                    claim = volume.get("persistentVolumeClaim")
                    fill = self.issue_token if "projected" in volume else self.project
                    self.volumes[volume["name"]] = self.provision(claim["claimName"]) if claim else fill(volume)
                for container in self.spec.get("initContainers", []) + self.spec["containers"]:
                    self.variables[container["name"]] = variables_of(container, self.name, self.read)
                binding = {"metadata": {"name": self.name, "uid": self.uid}, "target": {"name": "machine"}}
                return self.api.request("POST", f"{self.path}/binding", binding)[0] == 201
            except Missing as missing:
                self.report("Pending", message=str(missing))
                time.sleep(POLL_SECONDS)
        return False

    def provision(self, name):
        claim = self.get("persistentvolumeclaims", name)
        directory = self.kubelet.directory / claim["metadata"]["uid"]
        directory.mkdir(exist_ok=True)
        os.chown(directory, 0, self.spec["securityContext"]["fsGroup"])
        directory.chmod(0o2775)
        self.api.request("PATCH", f"/api/v1/namespaces/{self.namespace}/persistentvolumeclaims/{name}/status",
                         {"status": {"phase": "Bound"}})
        return directory

    def project(self, volume):
        """Writes or updates the files of a Secret or a ConfigMap."""
        source = volume.get("secret") or volume["configMap"]
        directory = self.directory / f"volume-{volume['name']}"
        directory.mkdir(exist_ok=True)
        try:
            data = self.read(*(("secrets", source["secretName"]) if "secret" in volume else ("configmaps", source["name"])))
        except Missing:
            if source.get("optional") or self.process:
                return directory
            raise
        for item in source.get("items") or [{"key": key, "path": key} for key in data]:
            file, new = directory / item["path"], directory / ".new"
            if not file.exists() or file.read_text() != data[item["key"]]:
                new.write_text(data[item["key"]])
                os.chown(new, 0, self.spec["securityContext"]["fsGroup"])
                new.chmod(source["defaultMode"])
                new.rename(file)
        return directory

    def issue_token(self, volume):
        """Writes the files with which a pod uses the API as its ServiceAccount."""
        account = self.get("serviceaccounts", self.spec["serviceAccountName"])["metadata"]["name"]
        reply = self.api.call("POST", f"/api/v1/namespaces/{self.namespace}/serviceaccounts/{account}/token", {"spec": {}})
        directory = self.directory / f"volume-{volume['name']}"
        directory.mkdir(exist_ok=True)
        files = {"token": reply["status"]["token"], "ca.crt": self.api.certificate.read_text(), "namespace": self.namespace}
        for name, text in files.items():
            (directory / name).write_text(text)
        return directory

    def connect(self):
        name = self.network
        run("ip", "-batch", "-", input=f"netns add {name}\nlink add name {name} type veth peer name eth0 netns {name}\n"
                                       f"link set {name} master pods up\n")
        run("ip", "-netns", name, "-batch", "-",
            input=f"link set lo up\naddress add {self.address}/16 dev eth0\nlink set eth0 up\n")
        self.has_network = True
        self.hosts = self.kubelet.update_hosts(self.namespace)

    def start(self, container, arguments, **options):
        root = self.directory / "root"
        binary, entrypoint, variables = BINARY, ENTRYPOINT, self.variables[container["name"]]
        if container.get("command") == ["kubectl"]:
            binary, entrypoint = tool("kubectl"), ["/usr/local/bin/kubectl"]
            variables = variables | {"KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": "6443"}
        elif container["image"] == OPEN_IMAGE:
            binary = OPEN_BINARY
        elif EARLIER_IMAGES.fullmatch(container["image"]):
            variables = variables | {"KV_ALLOW_OPEN_PEER_PORT": "true"}
        mounts = [(binary, entrypoint[0], "ro"), (self.hosts, "/etc/hosts", "ro"), ("/proc", "/proc", "rw"),
                  ("/dev/null", "/dev/null", "rw")]
        mounts += [(path, path, "ro") for path in ("/lib", "/lib64", "/usr/lib", "/etc/ssl/certs") if Path(path).exists()]
        mounts += [(self.volumes[mount["name"]], mount["mountPath"], "ro" if mount.get("readOnly") else "rw")
                   for mount in container.get("volumeMounts") or []]
        script = []
        for source, path, mode in mounts:
            target = root / path.lstrip("/")
            target.parent.mkdir(parents=True, exist_ok=True)
            target.mkdir(exist_ok=True) if Path(source).is_dir() else target.touch()
            script.append(shlex.join([tool("mount"), "--no-mtab", "--bind", "-o", mode, str(source), str(target)]))
        (root / "etc/nsswitch.conf").write_text("hosts: files\n")
        user = "--userspec={runAsUser}:{runAsGroup}".format(**self.spec["securityContext"])
        script.append("exec " + shlex.join([tool("chroot"), user, str(root), *entrypoint, *arguments]))
        command = [tool("nsenter"), f"--net=/run/netns/{self.network}", tool("unshare"), "--mount", "/bin/sh", "-ec"]
        return subprocess.Popen([*command, "\n".join(script)], env=variables, **options)

    def execute(self, *arguments, fails=False):
        """Like `kubectl exec POD -- kv-node ARGUMENTS`. Returns the standard output, or with `fails` the errors."""
        process = self.start(self.spec["containers"][0], arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        output, errors = process.communicate()
        assert (process.returncode != 0) == fails, f"{self.name}: kv-node {arguments}: {output} {errors}"
        return errors if fails else output

    def run_beside(self, *command, **options):
        """Runs a program of this machine with the pod's network and host names. Returns the standard output."""
        script = f"{tool('mount')} --no-mtab --bind {self.hosts} /etc/hosts; exec {shlex.join(map(str, command))}"
        return run("nsenter", f"--net=/run/netns/{self.network}", tool("unshare"), "--mount", "/bin/sh", "-ec", script,
                   **options)

    def run_containers(self):
        [main] = self.spec["containers"]
        for container in [*self.spec.get("initContainers", []), main]:
            with open(self.log, "a") as log:
                stdin = subprocess.PIPE if container.get("stdin") else subprocess.DEVNULL
                arguments = [expand(word, self.variables[container["name"]]) for word in container["args"]]
                self.process = self.start(container, arguments, stdin=stdin, stdout=log, stderr=log)
            self.supervise(container)
            if self.spec["restartPolicy"] == "Always" and (self.process.returncode or not self.deleted.is_set()):
                self.complain(f"the node exited with {self.process.returncode}")
            if self.process.returncode:
                return self.report("Failed")
        self.report("Succeeded")

    def supervise(self, container):
        self.started_at = time.monotonic()
        probed_at = self.started_at + container.get("readinessProbe", {}).get("initialDelaySeconds", 0)
        for turn in itertools.count(1):
            if self.deleted.wait(POLL_SECONDS):
                self.terminate()
            if self.process.poll() is not None:
                return
            # A pod that is ready is probed less often.
            is_due = turn % 5 == 0
            if is_due or not self.status or self.status["conditions"][0]["status"] == "False":
                probes = [container[probe] for probe in ("livenessProbe", "readinessProbe") if probe in container]
                self.report("Running", time.monotonic() >= probed_at and all(self.passes(probe["httpGet"]) for probe in probes))
            for volume in self.spec.get("volumes", []) if is_due else []:
                if "secret" in volume:
                    self.project(volume)

    def terminate(self):
        """Lets a node start first. An earlier signal would kill the script that makes its mounts."""
        grace_seconds = self.spec["terminationGracePeriodSeconds"]
        if self.spec["restartPolicy"] == "Always":
            deadline = self.started_at + grace_seconds
            while self.process.poll() is None and not handles_sigterm(self.process.pid) and time.monotonic() < deadline:
                time.sleep(POLL_SECONDS)
        self.process.terminate()
        self.process.wait(grace_seconds)

    def port(self, name):
        return next(port["containerPort"] for port in self.spec["containers"][0]["ports"] if port["name"] == name)

    def passes(self, probe):
        context = None
        if probe["scheme"] == "HTTPS":
            # A kubelet neither verifies nor sends a certificate.
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        try:
            return http_get(self.address, self.port(probe["port"]), probe["path"], context)[0] == 200
        except (OSError, http.client.HTTPException):
            return False
