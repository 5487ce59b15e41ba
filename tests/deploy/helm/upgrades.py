"""Tests of upgrades that restart the pods."""

import json
import subprocess
import time

from control_plane import CHART, ROOT, eventually
from release import WAIT
from scenarios import expect

# The commit of release 0.1.3, the first with the chart.
RELEASED = "6d95db43"
# The controller stops a pod within milliseconds of a change.
REACTION_SECONDS = 3
# The usual setting of CoreDNS.
DNS_CACHE_SECONDS = 30


def install_the_released_chart(release, values):
    archive = subprocess.check_output(["git", "archive", RELEASED, "deploy/helm/kv"], cwd=ROOT)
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
    repair = ("upgrade", "kv", CHART, "--reuse-values", "--set=auth.existingSecret=second,readinessDelaySeconds=0")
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
    release.upgrade()
    eventually(lambda: expect(old[0].deleted.is_set(), True))
    for ordinal in (0, 1):
        pause = old[ordinal].deleted_at - release.node(ordinal + 1).started_at
        assert pause > DNS_CACHE_SECONDS, f"kv-{ordinal} was stopped {pause:.0f} s after the start of the previous pod"
    release.expect_cluster(3)
    assert release.password not in eventually(lambda: release.expect_metrics(release.node(0)))
