#!/usr/bin/env python3
"""Runs those tests of the Helm chart that only lint and render it. They need Helm, but no control plane and no root.

run.py runs them too, together with all others.
"""

import os
import sys
import tempfile
import traceback
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[1] / "site-packages"))

import values
from control_plane import run, tool
from release import Release

TESTS = [
    values.test_the_generated_files_are_current,
    values.test_wrong_values_are_refused,
    values.test_the_hook_can_drain_every_shard_that_the_schema_allows,
    values.test_maxmemory_is_half_of_the_memory_limit,
    values.test_the_notes_warn_of_a_small_volume,
    values.test_only_the_client_service_changes_its_port,
    values.test_the_nodes_and_the_restore_get_extra_volumes,
    values.test_the_restore_knows_the_databases_of_the_nodes,
    values.test_the_recommended_values_secure_archive_and_monitor_the_cluster,
    values.test_only_the_nodes_get_the_cluster_key,
    values.test_the_peer_port_is_protected_unless_that_is_declined,
    values.test_prometheus_gets_a_client_certificate_but_not_the_key_of_the_nodes,
]


class NoCluster:
    """Stands in for the control plane. Helm gets a home of its own, so it knows no cluster."""

    def __init__(self, directory):
        self.directory = directory
        self.environment = {"PATH": f"{Path(tool('helm')).parent}:{os.environ['PATH']}", "HOME": str(directory)}

    def create_namespace(self, name):
        """Rendering needs none."""

    def client(self, name, namespace, *arguments, **options):
        return run(name, "--namespace", namespace, *arguments, env=self.environment, **options)


def main():
    failed_count = 0
    with tempfile.TemporaryDirectory(prefix="kv-helm-") as directory:
        for number, test in enumerate(TESTS):
            try:
                test(Release(NoCluster(Path(directory)), None, f"test-{number}"))
                print(f"ok  {test.__name__}")
            except AssertionError:
                failed_count += 1
                print(f"FAILED {test.__name__}\n{traceback.format_exc()}")
    print(f"{len(TESTS) - failed_count} passed, {failed_count} failed")
    sys.exit(failed_count > 0)


if __name__ == "__main__":
    main()
