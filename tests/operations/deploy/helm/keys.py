"""Tests of the cluster key in a running release."""

import base64
import json
import re

import yaml
from control_plane import CHART, eventually
from kubelet import OPEN_BINARY, OPEN_COMMIT
from release import WAIT
from scenarios import expect, install
from shards import expect_shards
from upgrades import expect_running, install_the_released_chart
from values import render

# The steps of the changelog.
FIRST_STEP = "clusterKey.enabled=true,settings.peer-transition=true"
SECOND_STEP = "clusterKey.enabled=true,settings.peer-transition=false"


def install_the_open_release(release, values):
    assert OPEN_BINARY.exists(), f"{OPEN_BINARY} is missing: run tests/releases/build {OPEN_COMMIT}"
    install_the_released_chart(release, {"readinessDelaySeconds": 0} | values, OPEN_COMMIT)
    release.password = release.secret("kv-password", "password")


def protections(release, count):
    return [json.loads(release.ask(ordinal, "KV.STATUS"))["peer_protection"] for ordinal in range(count)]


def expect_refusal(release, cause, *arguments):
    """Returns the message. The release stays at its revision."""
    revisions = release.helm("history", "kv")
    error = release.helm("upgrade", "kv", CHART, *arguments, fails=True)
    assert cause in error, error
    expect(release.helm("history", "kv"), revisions)
    return error


def restart_stepwise(release, settings, before, after):
    """Upgrades, and pauses the restart after each pod. Every node must serve, and reach the others, at each pause."""
    def hold(count):
        strategy = {"type": "RollingUpdate", "rollingUpdate": {"partition": count}}
        release.kubectl("patch", "statefulset", "kv", "--patch", json.dumps({"spec": {"updateStrategy": strategy}}))

    hold(3)
    notes = release.helm("upgrade", "kv", CHART, "--reuse-values", f"--set={settings}")
    expect("the peer port is still open" in notes, after == "transition")
    for count in (2, 1, 0):
        hold(count)
        eventually(lambda count=count: expect(protections(release, 3), [before] * count + [after] * (3 - count)))
        release.expect_cluster(3)
        release.kubectl("wait", "--for=condition=Ready", "pod/kv-0", "pod/kv-1", "pod/kv-2", WAIT[1])
        yield count


def test_an_open_release_gets_a_key_without_downtime(release):
    install_the_open_release(release, {})
    release.expect_cluster(3)
    for arguments in ([], ["--reuse-values"], ["--reset-then-reuse-values"], ["--reuse-values", f"--set={SECOND_STEP}"]):
        assert SECOND_STEP in expect_refusal(release, FIRST_STEP, *arguments)

    for open_count in restart_stepwise(release, FIRST_STEP, "open", "transition"):
        if open_count:
            expect_refusal(release, "kv-0 runs without a cluster key", "--reuse-values", f"--set={SECOND_STEP}")
    key = release.secret("kv-cluster-key", "cluster.key")
    list(restart_stepwise(release, SECOND_STEP, "transition", "key"))
    expect(release.secret("kv-cluster-key", "cluster.key"), key)


def test_open_shards_get_a_key(release):
    install_the_open_release(release, {"shards": 2, "replicas": 1})
    expect_shards(release, 2, 1)
    expect_refusal(release, "kv-shard-1-0 runs without a cluster key")
    for step in (FIRST_STEP, SECOND_STEP):
        release.upgrade(step)
        expect_shards(release, 2, 1)
    for shard in (1, 2):
        [node] = json.loads(release.pod(f"kv-shard-{shard}-0").execute("status", "--json"))["nodes"]
        expect(node["peer_protection"], "key")


def test_a_single_open_node_needs_no_transition(release):
    install_the_open_release(release, {"replicas": 1})
    release.expect_cluster(1)
    expect_refusal(release, "kv-0 runs without a cluster key", "--reset-then-reuse-values", "--set=replicas=3")
    release.helm("upgrade", "kv", CHART, *WAIT)
    eventually(lambda: expect(protections(release, 1), ["key"]))
    release.expect_cluster(1)


def test_no_upgrade_replaces_the_key(release):
    install(release, {"replicas": 2})
    expect(protections(release, 2), ["key"] * 2)
    key = release.secret("kv-cluster-key", "cluster.key")
    release.helm("upgrade", "kv", CHART, *WAIT)
    expect(release.secret("kv-cluster-key", "cluster.key"), key)

    release.create_key("other")
    expect_refusal(release, "would not talk", "--reuse-values", "--set=clusterKey.existingSecret=other")
    expect_refusal(release, "To remove the key", "--reuse-values", "--set=allowOpenPeerPort=true")
    release.kubectl("delete", "secret/kv-cluster-key")
    expect_refusal(release, "would generate another key")

    release.create("Secret", "copy", stringData={"cluster.key": f"{key}\n{release.secret('other', 'cluster.key')}"})
    release.upgrade("clusterKey.existingSecret=copy")
    release.expect_cluster(2)
    expect_refusal(release, "would generate another key", "--reuse-values", "--set=clusterKey.existingSecret=")


def test_each_installation_generates_another_key(release):
    def generate():
        text = release.helm("template", "kv", CHART, "--dry-run=server", "--show-only=templates/cluster-key.yaml")
        return base64.b64decode(yaml.safe_load(text)["data"]["cluster.key"]).decode()

    assert re.fullmatch("[0-9a-f]{64}", generate()) and generate() != generate()


def test_a_sync_without_the_transition_stops_at_the_first_pod(release):
    """Argo CD has no access to the cluster while it renders, so the chart cannot refuse this."""
    def sync(values):
        objects = render(release.api, release.namespace, values, "--show-only=templates/nodes.yaml")
        release.kubectl("apply", "--filename=-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    install_the_open_release(release, {})
    release.expect_cluster(3)
    others = [release.node(0), release.node(1)]
    values = {"readinessDelaySeconds": 0} | release.create_key("kv-key")
    sync(values)
    eventually(lambda: expect(protections(release, 3), ["open", "open", "key"]))
    expect_running(others)
    eventually(lambda: expect(release.ask(0, "SET", "meanwhile", "1"), "+OK"))

    sync(values | {"settings": {"peer-transition": True}})
    eventually(lambda: expect(protections(release, 3), ["transition"] * 3))
    release.expect_cluster(3)
    expect(release.ask(2, "GET", "meanwhile"), "1")


def heavy_the_key_is_removed_by_choice(release):
    install(release, {})
    release.upgrade("settings.peer-transition=true")
    assert "the peer port is open" in release.upgrade("settings.peer-transition=false", "allowOpenPeerPort=true")
    release.expect_cluster(3)
    expect(protections(release, 3), ["open"] * 3)
