"""Tests that install the chart, and run its pods."""

import http.client
import json
import subprocess
import sys
from pathlib import Path

from control_plane import CHART, HOST, PATIENCE_SECONDS, ROOT, eventually
from release import NODES, WAIT
from values import render

MANIFESTS = ROOT / "deploy/kubernetes"


def install(release, values):
    release.install(values)
    release.password = release.secret("kv-password", "password")
    release.expect_cluster(values.get("replicas", 3))


def expect(reply, wanted):
    assert reply == wanted, f"{reply!r} is not {wanted!r}"


def lose_volumes(release, *ordinals):
    volumes = lambda: {release.node(ordinal).volumes["data"] for ordinal in ordinals}
    lost = volumes()
    release.kubectl("delete", "--wait=false", *(f"{kind}kv-{n}" for kind in ("pvc/data-", "pod/") for n in ordinals))
    eventually(lambda: expect(volumes() & lost, set()))


def back_up(release):
    release.kubectl("create", "job", "now", "--from=cronjob/kv-weekly")
    release.run_job("now")


def restore(release, values, source):
    """Replaces the cluster with a restored one."""
    release.delete_everything()
    release.install(values | {"restore": {"from": source}})
    release.upgrade("restore.from=")
    release.expect_cluster(values.get("replicas", 3))


def test_the_default_cluster_scales_and_survives_a_lost_volume(release):
    release.install({})
    assert release.ask(0, "GET", "0").startswith("-NOAUTH")
    release.password = release.secret("kv-password", "password")
    release.expect_cluster(3)
    eventually(lambda: expect(release.ask(0, "CONFIG", "GET", "maxmemory"), ["maxmemory", str(2**30)]))
    first = [release.node(ordinal) for ordinal in range(3)]

    release.upgrade("replicas=5")
    release.expect_cluster(5)
    eventually(lambda: release.node(0).execute("leader", "transfer", "5"))
    release.upgrade("replicas=3")
    release.expect_cluster(3)
    assert first == [release.node(ordinal) for ordinal in range(3)], "scaling has restarted a pod"

    lose_volumes(release, 0)
    release.expect_cluster(3)

    # Nodes 4 and 5 return with the volumes that they had when they were removed.
    release.helm("rollback", "kv", "2", *WAIT)
    release.expect_cluster(5)
    release.helm("test", "kv")


def test_one_node_with_tls_grows_and_is_restored_from_its_backup(release):
    values = {"replicas": 1, "tls": {"enabled": True, "clientAuth": True, "certManager": {"enabled": True}},
              "sentinel": {"enabled": True}, "metrics": {"serviceMonitor": {"enabled": True}},
              "backup": {"enabled": True, "existingClaim": "backup"}}
    release.create_claim("backup")
    release.install(values, waits=False)
    release.issue_certificate()
    release.password = release.secret("kv-password", "password")
    release.expect_cluster(1)
    release.upgrade("replicas=3")
    release.expect_cluster(3)
    release.node(1).execute("status")

    def ask_the_master():
        host, port = release.ask(2, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster", port="sentinel") or ("", "")
        hosts = [f"kv-{ordinal}.kv-nodes.{release.namespace}.svc.cluster.local" for ordinal in range(3)]
        assert host in hosts and port == "7001", (host, port)
        expect(release.ask(hosts.index(host), "ROLE", host=host)[0], "master")

    eventually(ask_the_master)

    prometheus = eventually(lambda: release.expect_metrics(release.node(0)))

    assert "would stop the running cluster" in release.upgrade("restore.from=-", fails=True)
    eventually(lambda: expect(release.ask(0, "ACL", "SETUSER", "shop", "on", ">own", "~*", "+get"), "+OK"))
    back_up(release)
    restore(release, values | {"replicas": 3}, "/backup/weekly.backup")
    expect(sorted(release.ask(0, "ACL", "USERS")), ["default", "kv-metrics", "shop"])
    expect(release.ask(0, "GET", "0", login=["shop", "own"]), "0")
    # Prometheus has a new password, which replaces the restored one.
    assert eventually(lambda: release.expect_metrics(release.node(0))) != prometheus
    assert release.ask(0, "GET", "0", login=prometheus).startswith("-NOAUTH")


def test_a_backup_without_users_is_restored_only_by_choice(release):
    values = {"replicas": 1, "backup": {"enabled": True, "existingClaim": "backup", "withUsers": False}}
    release.create_claim("backup")
    install(release, values)
    expect(release.ask(0, "ACL", "SETUSER", "shop"), "+OK")
    back_up(release)

    release.delete_everything()
    release.install(values | {"restore": {"from": "/backup/weekly.backup"}}, waits=False)

    def refusal():
        pods = [pod for pod in release.kubelet.pods_in(release.namespace) if pod.name.startswith("kv-restore")]
        assert pods and pods[0].process and pods[0].process.poll() is not None
        return pods[0].process.returncode, "--with-users=no" in pods[0].log.read_text()

    expect(eventually(refusal), (1, True))
    release.helm("upgrade", "kv", CHART, "--reuse-values", "--set=restore.withUsers=false", *WAIT, "--wait-for-jobs")
    release.upgrade("restore.from=")
    release.expect_cluster(1)
    expect(release.ask(0, "ACL", "USERS"), ["default"])


def test_the_users_follow_the_values_and_prometheus_reads_no_keys(release):
    def expect_code(login, command, code):
        eventually(lambda: expect(release.ask(0, *command.split(), login=login).split()[0], code))

    release.create("Secret", "more", stringData={"users.acl": "user audit on >second ~* +@read\n"})
    auth = {"users": {"shop": "on >first ~shop:* +@write"}, "existingUsersSecret": "more"}
    install(release, {"replicas": 1, "auth": auth, "metrics": {"serviceMonitor": {"enabled": True}}})
    prometheus = release.expect_metrics(release.node(0))
    assert release.password not in prometheus
    expect_code(prometheus, "GET 0", "-NOPERM")
    expect_code(["shop", "first"], "SET shop:1 1", "+OK")
    expect_code(["shop", "first"], "SET other 1", "-NOPERM")
    expect_code(["audit", "second"], "GET shop:1", "1")

    # The upgrade reads the Secret again, although no value changes.
    release.kubectl("patch", "secret/more", "--patch", json.dumps({"stringData": {"users.acl": "user audit off"}}))
    release.upgrade()
    expect_code(["audit", "second"], "GET shop:1", "-NOAUTH")
    release.upgrade("auth.users.shop=on >first ~other +@write")
    expect_code(["shop", "first"], "SET shop:1 1", "-NOPERM")
    expect(release.expect_metrics(release.node(0)), prometheus)


def apply_the_manifest(release, path):
    release.kubectl("apply", "--filename", path)
    release.kubectl("rollout", "status", "statefulset/kv", f"--timeout={PATIENCE_SECONDS}s")
    release.expect_cluster(3)


def test_the_manifest_replaces_that_of_an_earlier_release(release):
    release.password = "of-the-manifest"
    release.create("Secret", "kv-password", stringData={"password": f"{release.password}\n"})
    apply_the_manifest(release, Path(__file__).with_name("manifest-0.1.2.yaml"))

    # The nodes have no cluster key so far.
    release.create_key("kv-cluster-key")
    first = release.directory / "first.yaml"
    transition = "KV_PEER_TRANSITION, value: "
    first.write_text((MANIFESTS / "kv-node.yaml").read_text().replace(f'{transition}"false"', f'{transition}"true"'))
    apply_the_manifest(release, first)
    apply_the_manifest(release, MANIFESTS / "kv-node.yaml")


def test_rendering_without_the_cluster_works_as_with_argo_cd(release):
    """Argo CD applies the output of `helm template`, and runs the hook before every sync, even the first."""
    def sync(values):
        objects = render(release.api, release.namespace, values, "--skip-tests")
        [hook] = [found for found in objects if "helm.sh/hook" in found["metadata"].get("annotations", {})]
        release.kubectl("create", "--filename=-", input=json.dumps(hook))
        release.run_job("kv-members")
        rest = {"apiVersion": "v1", "kind": "List", "items": [found for found in objects if found != hook]}
        release.kubectl("apply", "--filename=-", input=json.dumps(rest))
        release.expect_cluster(values["replicas"])

    release.password = "given"
    key = release.create_key("kv-key")
    sync({"replicas": 3, "auth": {"password": "given"}} | key)
    sync({"replicas": 1, "auth": {"password": "given"}} | key)

    # A generated password differs each time, and must not replace the first one.
    secret = lambda: json.dumps(render(release.api, release.namespace, key, "--show-only=templates/password.yaml")[0])
    release.kubectl("apply", "--filename=-", input=secret())
    assert "immutable" in release.kubectl("apply", "--filename=-", input=secret(), fails=True)


def heavy_scaling_during_a_rolling_restart(release):
    install(release, {"replicas": 1})
    for round, count in enumerate([3, 7, 3, 5, 1, 3]):
        release.upgrade(f"replicas={count}", f"podAnnotations.round=r{round}")
        release.expect_cluster(count)


def heavy_removed_and_added_nodes_return_without_their_volumes(release):
    install(release, {})
    release.upgrade("replicas=1")
    release.kubectl("delete", "pvc/data-kv-1", "pvc/data-kv-2")
    release.upgrade("replicas=5")
    release.expect_cluster(5)
    lose_volumes(release, 0, 4)
    release.expect_cluster(5)


def heavy_tls_is_turned_on_with_a_restart_of_all_pods(release):
    install(release, {})
    release.helm("upgrade", "kv", CHART, "--set=tls.enabled=true,tls.certManager.enabled=true")
    release.issue_certificate()
    release.delete_pods(0, 1, 2)
    release.expect_cluster(3)


def heavy_an_interrupted_change_is_repeated_or_undone(release):
    """The hook has run, and Helm has stopped before the StatefulSet changed."""
    def run_the_hook(count):
        peers = ",".join(f"{ordinal + 1}=kv-{ordinal}.kv-nodes:7101" for ordinal in range(count))
        release.node(0).execute("member", "set", peers)

    install(release, {})
    for interrupted, count in [(5, 3), (1, 3), (5, 5), (3, 3)]:
        run_the_hook(interrupted)
        release.upgrade(f"replicas={count}")
        release.expect_cluster(count)


def heavy_a_broken_cluster_is_not_scaled_but_can_be_repaired(release):
    release.password = "given"
    for name in ("first", "second"):
        release.create("Secret", name, stringData={"password": release.password})
    release.install({"auth": {"existingSecret": "first"}})
    release.expect_cluster(3)
    # From now on, a new pod waits for this Secret.
    release.kubectl("delete", "secret/first")
    release.delete_pods(0)
    release.upgrade("replicas=1", "auth.existingSecret=second", fails=True)
    hook = [pod for pod in release.kubelet.pods_in(release.namespace) if pod.name.startswith("kv-members")][-1]
    assert hook.process.returncode == 1, hook.log.read_text()
    assert b"no voter was removed" in release.node(1).execute("member", "set", "1=kv-0.kv-nodes:7101", fails=True)
    expect(release.get("apps/v1", "StatefulSet", "kv")["spec"]["replicas"], 3)

    release.delete_pods(1)
    # This is refused until the last pod has noticed that the quorum is lost.
    eventually(lambda: release.helm("upgrade", "kv", CHART, "--set=auth.existingSecret=second"))
    # A StatefulSet does not replace the pods that are stuck while another one is not ready.
    release.delete_pods(0, 1)
    release.expect_cluster(3)


def heavy_the_password_changes_without_a_restart(release):
    def expect_login(password, reply):
        release.password = None
        eventually(lambda: expect(release.ask(0, "AUTH", password).split()[0], reply))

    release.install({"replicas": 1, "auth": {"password": "old"}})
    node = release.node(0)
    release.upgrade("auth.password=new", "auth.previousPassword=old")
    expect_login("new", "+OK")
    expect_login("old", "+OK")
    release.upgrade("auth.previousPassword=")
    expect_login("old", "-WRONGPASS")
    assert node == release.node(0)


def heavy_a_cluster_without_a_password_serves_other_pods(release):
    release.install({"auth": {"enabled": False}, "dropIn": False})
    release.expect_cluster(3)
    release.upgrade("replicas=4")
    release.expect_cluster(4)


def restore_from_the_archive(release, values, source):
    def is_archived():
        status = json.loads(release.ask(0, "KV.STATUS"))
        assert status["archive"]["last"], status

    install(release, values)
    eventually(is_archived)
    release.expect_cluster(3)
    restore(release, values, source)


def heavy_a_cluster_is_restored_from_an_archive_on_a_volume(release):
    release.create_claim("archive")
    restore_from_the_archive(release, {"archive": {"existingClaim": "archive", "interval": "1s"}}, "/archive/kv")


def heavy_a_cluster_is_restored_from_an_archive_in_s3(release):
    def create_bucket():
        connection = http.client.HTTPConnection(HOST, 9000)
        connection.request("PUT", "/bucket")
        expect(connection.getresponse().status, 200)

    server = subprocess.Popen([sys.executable, "-m", "moto.server", "--host", HOST, "--port=9000"],
                              stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
                              env={"PYTHONPATH": str(ROOT / "tests/data/archive/site-packages")})
    eventually(create_bucket)
    release.create("Secret", "s3", stringData={"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"})
    archive = {"url": "s3://bucket/kv", "existingSecret": "s3", "region": "us-east-1", "endpoint": f"http://{HOST}:9000",
               "interval": "1s"}
    restore_from_the_archive(release, {"archive": archive}, archive["url"])
    server.kill()


def heavy_the_restore_manifest_works_as_its_comment_says(release):
    release.password = "of-the-manifest"
    release.create("Secret", "kv-password", stringData={"password": release.password})
    release.create_key("kv-cluster-key")
    apply_the_manifest(release, MANIFESTS / "kv-node.yaml")
    backup = release.node(0).execute("backup", "--to", "-")
    release.kubectl("scale", "statefulset", "kv", "--replicas=0")
    release.kubectl("delete", "pvc", NODES)
    release.kubectl("apply", "--filename", MANIFESTS / "restore.yaml")
    release.kubectl("wait", "--for=condition=Ready", "pod/kv-restore", f"--timeout={PATIENCE_SECONDS}s")
    pod = release.pod("kv-restore")
    with pod.process.stdin as stdin:
        stdin.write(backup)
    assert pod.process.wait() == 0 and "restored" in pod.log.read_text()
    release.kubectl("delete", "pod", "kv-restore")
    release.kubectl("scale", "statefulset", "kv", "--replicas=3")
    release.expect_cluster(3)
