#!/usr/bin/env python3
"""Tests the Helm chart with a real Kubernetes control plane, Helm and real nodes.

usage: run.py [--heavy] [PART_OF_A_NAME]...

--heavy runs the long tests in place of the others. KV_NODE_BINARY names the binary; the default is that of
`cargo build`. The upgrades from 0.1.6 need `tests/releases/build 81646353`. The tests need root: they run in network,
mount and PID namespaces of their own, so they reach nothing else, and all their processes end with them.
"""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[1] / "site-packages"))

import keys
import scenarios
import shards
import upgrades
import values
from control_plane import ControlPlane, run, tool
from kubelet import BINARY, Kubelet
from release import Release

PARALLEL_COUNT = 4
LOG_LINES_COUNT = 12


def run_test(api, kubelet, number, test):
    started, namespace = time.monotonic(), f"test-{number}"
    try:
        release = Release(api, kubelet, namespace)
        note = test(release)
        assert not kubelet.problems.get(namespace)
    except Exception:
        report = [f"FAILED {test.__name__}", traceback.format_exc(), *kubelet.problems.get(namespace, [])]
        for pod in kubelet.pods_in(namespace):
            report += [f"--- {pod.name}: {pod.status}", *pod.log.read_text().splitlines()[-LOG_LINES_COUNT:]]
        print("\n".join(report), flush=True)
        return False
    finally:
        # Idle nodes would slow the other tests down.
        api.request("DELETE", f"/apis/apps/v1/namespaces/{namespace}/statefulsets")
    print(f"ok {time.monotonic() - started:4.0f} s  {test.__name__}{f' ({note})' if note else ''}", flush=True)
    return True


def run_tests(directory, arguments):
    prefix = "heavy_" if "--heavy" in arguments else "test_"
    parts = [word for word in arguments if word != "--heavy"] or [""]
    tests = [test for module in (keys, scenarios, shards, upgrades, values) for name, test in vars(module).items()
             if name.startswith(prefix) and any(part in name for part in parts)]
    assert tests, "no test has such a name"
    os.umask(0o022)
    # For the pods' network namespaces. The first one prepares their directory, which must not happen twice at once.
    run("mount", "--no-mtab", "-t", "tmpfs", "run", "/run")
    run("ip", "netns", "add", "first")
    Kubelet.create_network()
    try:
        api = ControlPlane(directory)
    except Exception:
        for log in directory.glob("*.log"):
            print(f"--- {log.name}", *log.read_text().splitlines()[-LOG_LINES_COUNT:], sep="\n")
        raise
    values.install_custom_resources(api)
    kubelet = Kubelet(api, directory)
    with ThreadPoolExecutor(PARALLEL_COUNT) as pool:
        results = list(pool.map(lambda numbered: run_test(api, kubelet, *numbered), enumerate(tests)))
    print(f"{results.count(True)} passed, {results.count(False)} failed", flush=True)
    return all(results)


def main():
    if sys.argv[1:2] == ["--inside"]:
        # Without waiting for the kubelet's threads.
        os._exit(0 if run_tests(Path(sys.argv[2]), sys.argv[3:]) else 1)
    if {"-h", "--help"} & set(sys.argv):
        sys.exit(print(__doc__))
    if os.geteuid() != 0:
        sys.exit("these tests need root")
    if not BINARY.exists():
        sys.exit(f"{BINARY} is missing: run cargo build, or set KV_NODE_BINARY")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="kv-helm-", ignore_cleanup_errors=True) as directory:
        # A build beside the tests may replace the original.
        os.environ["KV_NODE_BINARY"] = shutil.copy(BINARY, directory)
        os.chmod(os.environ["KV_NODE_BINARY"], 0o755)
        isolated = [tool("unshare"), "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
        sys.exit(subprocess.run([*isolated, sys.executable, __file__, "--inside", directory, *sys.argv[1:]]).returncode)


if __name__ == "__main__":
    main()
