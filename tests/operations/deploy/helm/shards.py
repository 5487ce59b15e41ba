"""Tests that install the chart with `shards`, and run its pods."""

import json

from control_plane import PATIENCE_SECONDS, eventually, path_of, tool
from release import WAIT
from scenarios import back_up, expect
from values import render

KEYS_COUNT = 30


def first_node(release):
    return release.pod("kv-shard-1-0")


def ask(release, commands):
    """The replies of `redis-cli -c`, which follows redirects to the names that the nodes advertise."""
    node, files = first_node(release), release.directory
    tls = ["--tls", "--cacert", files / "ca.crt", "--cert", files / "tls.crt", "--key", files / "tls.key"]
    output = node.run_beside(tool("redis-cli"), "-c", "-h", node.address, "-p", "7001", "--no-auth-warning",
                             "-a", release.password, *tls * bool(release.tls), input="\n".join(commands) + "\n")
    return [line for line in output.splitlines() if not line.startswith("-> Redirected")]


def expect_shards(release, count, replicas):
    """Exactly these pods run, the shards have equal shares of the slots, and every earlier write. Then writes more."""
    def check():
        query = "?labelSelector=app.kubernetes.io/name=kv-node"
        pods = release.api.call("GET", path_of("v1", "Pod", release.namespace) + query)["items"]
        names = [f"kv-shard-{shard}-{ordinal}" for shard in range(1, count + 1) for ordinal in range(replicas)]
        expect(sorted(pod["metadata"]["name"] for pod in pods), names)
        assert all(("Ready", "True") in [(one["type"], one["status"]) for one in pod["status"].get("conditions", [])]
                   for pod in pods), "a pod is not ready"
        nodes = [line.split() for line in ask(release, ["CLUSTER NODES"]) if line]
        expect(len(nodes), len(names))
        ranges = [[[int(end) for end in part.split("-")] for part in node[8:]] for node in nodes if "master" in node[2]]
        shares = [sum(ends[-1] - ends[0] + 1 for ends in own) for own in ranges]
        assert len(shares) == count and sum(shares) == 16384 and max(shares) - min(shares) <= 1, shares

    eventually(check)
    old, new = range(release.written), range(release.written, release.written + KEYS_COUNT)
    replies = ask(release, [f"GET {key}" for key in old] + [f"SET {key} {key}" for key in new])
    expect(replies, [str(key) for key in old] + ["OK"] * KEYS_COUNT)
    release.written += KEYS_COUNT


def install(release, values):
    has_tls = "tls" in values
    release.install(values, waits=not has_tls)
    if has_tls:
        release.issue_certificate()
    release.password = release.secret("kv-password", "password")
    expect_shards(release, values["shards"], values["replicas"])


def restore(release, values, source):
    release.delete_everything()
    release.install(values | {"restore": {"from": source}})
    release.upgrade("restore.from=")
    expect_shards(release, values["shards"], values["replicas"])


def test_a_shard_is_added_and_removed(release):
    install(release, {"shards": 2, "replicas": 1})
    first = first_node(release)
    release.upgrade("shards=3")
    expect_shards(release, 3, 1)
    release.upgrade("shards=2")
    expect_shards(release, 2, 1)
    assert first == first_node(release), "scaling has restarted a pod"
    assert "cannot become unsharded" in release.upgrade("shards=0", fails=True)


def heavy_shards_and_replicas_change_together_and_are_rolled_back(release):
    install(release, {"shards": 1, "replicas": 1})
    release.upgrade("shards=2", "replicas=3")
    expect_shards(release, 2, 3)

    lost = release.pod("kv-shard-2-0").volumes["data"]
    release.kubectl("delete", "--wait=false", "pvc/data-kv-shard-2-0", "pod/kv-shard-2-0")
    eventually(lambda: expect(release.pod("kv-shard-2-0").volumes["data"] == lost, False))
    expect_shards(release, 2, 3)
    release.helm("test", "kv")

    # The hooks of the first revision were rendered before the second shard existed.
    release.helm("rollback", "kv", "1", *WAIT)
    expect_shards(release, 1, 1)
    assert "delete its volume claims" in release.upgrade("shards=2", fails=True)
    release.upgrade("shards=2", "replicas=3")
    expect_shards(release, 2, 3)


def heavy_shards_with_tls_are_restored_from_their_backup(release):
    values = {"shards": 2, "replicas": 1, "tls": {"enabled": True, "clientAuth": True, "certManager": {"enabled": True}},
              "backup": {"enabled": True, "existingClaim": "backup"}}
    release.create_claim("backup")
    install(release, values)
    release.upgrade("shards=3")
    expect_shards(release, 3, 1)
    first_node(release).execute("shard", "status", "--check")
    assert "would stop the running cluster" in release.upgrade("restore.from=-", fails=True)
    expect(ask(release, ["ACL SETUSER shop"]), ["OK"])
    back_up(release)
    restore(release, values | {"shards": 3, "replicas": 2}, "/backup/weekly.backup")
    expect(sorted(ask(release, ["ACL USERS"])), ["default", "shop"])


def heavy_shards_are_restored_from_their_archives(release):
    def is_archived(shard):
        [node] = json.loads(release.pod(f"kv-shard-{shard}-0").execute("status", "--json"))["nodes"]
        assert node["archive"]["last"], node

    values = {"shards": 2, "replicas": 1, "archive": {"existingClaim": "archive", "interval": "1s"}}
    release.create_claim("archive")
    install(release, values)
    for shard in (1, 2):
        eventually(lambda: is_archived(shard))
    restore(release, values, "/archive/kv")


def heavy_shards_are_scaled_without_the_cluster_as_with_argo_cd(release):
    def sync(count, pruned=()):
        values = {"shards": count, "replicas": 1, "readinessDelaySeconds": 0, "auth": {"password": release.password}}
        objects = render(release.api, release.namespace, values | key, "--skip-tests")

        def apply(phase):
            annotation = lambda found, name: found["metadata"].get("annotations", {}).get(f"helm.sh/{name}", "")
            items = [found for found in objects if phase in annotation(found, "hook").split(",")]
            for found in sorted(items, key=lambda found: int(annotation(found, "hook-weight") or 0)):
                release.kubectl("apply", "--filename=-", input=json.dumps(found))
                if found["kind"] == "Job":
                    release.run_job(found["metadata"]["name"])

        apply("pre-upgrade")
        apply("")
        for shard in pruned:
            release.kubectl("delete", f"statefulset/kv-shard-{shard}")
        for shard in range(1, count + 1):
            release.kubectl("rollout", "status", f"statefulset/kv-shard-{shard}", f"--timeout={PATIENCE_SECONDS}s")
        apply("post-upgrade")
        expect_shards(release, count, 1)

    release.password = "given"
    key = release.create_key("kv-key")
    sync(3)
    sync(1, pruned=(2, 3))


def heavy_an_unsharded_release_does_not_get_shards(release):
    release.install({"replicas": 1})
    assert "cannot become sharded" in release.upgrade("shards=2", fails=True)
