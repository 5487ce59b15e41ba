"""Tests of upgrades that restart the pods."""

import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from control_plane import CHART, ROOT, eventually
from release import WAIT
from scenarios import expect
from shards import expect_shards

# The commit of release 0.1.3, the first with the chart.
RELEASED = "6d95db43"
# The controller stops a pod within milliseconds of a change.
REACTION_SECONDS = 3
# The usual setting of CoreDNS.
DNS_CACHE_SECONDS = 30


def install_the_released_chart(release, values, commit=RELEASED):
    archive = subprocess.check_output(["git", "archive", commit, "deploy/helm/kv"], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=release.directory, check=True)
    release.helm("install", "kv", release.directory / "deploy/helm/kv", "--values=-", *WAIT, input=json.dumps(values))


def set_strategy(release, name, kind):
    strategy = {"type": kind, "rollingUpdate": {"partition": 0} if kind == "RollingUpdate" else None}
    release.kubectl("patch", "statefulset", name, "--patch", json.dumps({"spec": {"updateStrategy": strategy}}))


def expect_running(pods):
    time.sleep(REACTION_SECONDS)
    stopped = [pod.name for pod in pods if pod.deleted.is_set()]
    assert not stopped, f"{stopped} was stopped"


def test_an_upgrade_stops_no_pod_while_another_is_down(release):
    release.password = "given"
    for name in ("first", "second"):
        release.create("Secret", name, stringData={"password": release.password})
    install_the_released_chart(release, {"auth": {"existingSecret": "first"}})
    release.expect_cluster(3)
    # From now on, a new pod waits for this Secret.
    release.kubectl("delete", "secret/first")
    release.delete_pods(0)
    others = [release.node(1), release.node(2)]
    repair = ("upgrade", "kv", CHART, "--reuse-values", "--set=auth.existingSecret=second,readinessDelaySeconds=0",
              "--set=allowOpenPeerPort=true")
    try:
        assert "kv-0 is not ready" in release.helm(*repair, fails=True)
    finally:
        expect_running(others)

    # The steps of the manual.
    set_strategy(release, "kv", "OnDelete")
    release.helm(*repair, "--no-hooks")
    expect_running(others)
    release.delete_pods(0)
    release.expect_cluster(3)
    set_strategy(release, "kv", "RollingUpdate")
    eventually(lambda: expect([pod.deleted.is_set() for pod in others], [True, True]))
    release.expect_cluster(3)


def heavy_an_upgrade_goes_ahead_if_it_stops_no_second_pod(release):
    release.password = "given"
    release.create("Secret", "first", stringData={"password": release.password})
    release.install({"auth": {"existingSecret": "first"}})
    release.expect_cluster(3)
    upgrade = ("upgrade", "kv", CHART, "--reuse-values")

    # The last pod is stuck on a wrong value, and it is the first to be replaced.
    last = release.node(2)
    release.helm(*upgrade, "--set=auth.existingSecret=missing")
    eventually(lambda: expect(last.process.poll(), 0))
    release.upgrade("auth.existingSecret=first")
    release.expect_cluster(3)

    # This change restarts no pod.
    release.kubectl("delete", "secret/first")
    release.delete_pods(0)
    release.helm(*upgrade, "--set=commonLabels.team=shop")
    expect_running([release.node(1), release.node(2)])


def test_a_released_chart_upgrades_and_each_pod_outlasts_the_dns_cache(release):
    """With --reuse-values, the templates get the defaults of the earlier chart, which lack all newer values."""
    install_the_released_chart(release, {"metrics": {"serviceMonitor": {"enabled": True}}})
    release.password = release.secret("kv-password", "password")
    release.expect_cluster(3)
    old = [release.node(ordinal) for ordinal in range(3)]
    assert "kv-0 runs without a cluster key" in release.upgrade(fails=True)
    release.upgrade("settings.peer-transition=true")
    eventually(lambda: expect(old[0].deleted.is_set(), True))
    for ordinal in (0, 1):
        pause = old[ordinal].deleted_at - release.node(ordinal + 1).started_at
        assert pause > DNS_CACHE_SECONDS, f"kv-{ordinal} was stopped {pause:.0f} s after the start of the previous pod"
    release.expect_cluster(3)
    assert release.password not in eventually(lambda: release.expect_metrics(release.node(0)))


def test_the_shards_restart_one_after_the_other(release):
    def expect_order(change):
        old = [release.pod(f"kv-shard-{shard}-0") for shard in (1, 2)]
        change()
        eventually(lambda: expect([pod.deleted.is_set() for pod in old], [True, True]))
        expect_shards(release, 2, 1)
        assert old[1].deleted_at > release.pod("kv-shard-1-0").started_at, "both shards were down at once"

    install_the_released_chart(release, {"shards": 2, "replicas": 1})
    release.password = release.secret("kv-password", "password")
    expect_shards(release, 2, 1)
    expect_order(lambda: release.upgrade("readinessDelaySeconds=0", "settings.peer-transition=true"))

    # A pod cannot start without this Secret. That must not reach the second shard.
    first, second = release.pod("kv-shard-1-0"), release.pod("kv-shard-2-0")
    broken = "--set=extraVolumes[0].name=more,extraVolumes[0].secret.secretName=missing,rollout.deadlineSeconds=15"
    assert "kv-rollout" in release.helm("upgrade", "kv", CHART, "--reuse-values", broken, fails=True)
    assert first.deleted.is_set()
    release.helm("rollback", "kv", "2", *WAIT)
    expect_shards(release, 2, 1)
    expect_running([second])

    release.upgrade("podAnnotations.round=second")
    expect_order(lambda: release.helm("rollback", "kv", "2", *WAIT))


def heavy_a_rollback_with_the_hook_waits_for_a_pod_that_is_down(release):
    release.password = "given"
    create_secret = lambda: release.create("Secret", "first", stringData={"password": release.password})
    create_secret()
    release.install({"auth": {"existingSecret": "first"}, "rollout": {"hook": "always"}})
    release.upgrade("podAnnotations.round=second")
    release.expect_cluster(3)
    release.kubectl("delete", "secret/first")
    release.delete_pods(0)
    others = [release.node(1), release.node(2)]
    with ThreadPoolExecutor() as pool:
        rollback = pool.submit(release.helm, "rollback", "kv", "1")
        try:
            template = lambda: release.get("apps/v1", "StatefulSet", "kv")["spec"]["template"]["metadata"]
            eventually(lambda: expect(template().get("annotations"), None))
            eventually(lambda: release.get("batch/v1", "Job", "kv-rollout"))
            expect_running(others)
        finally:
            create_secret()
        rollback.result()
    assert all(pod.deleted.is_set() for pod in others)
    release.expect_cluster(3)
