"""Tests of what the chart renders."""

import itertools
import json
import random
import re
import subprocess
from pathlib import Path

import yaml

from control_plane import CHART, ROOT, eventually, path_of, run
from kubelet import BINARY, variables_of

# The choices for each feature. These share templates, so the long run takes every combination of them.
FEATURES = {
    "auth": [{}, {"enabled": False}, {"password": "new: \"one\"", "previousPassword": "old"},
             {"existingSecret": "given", "existingSecretKey": "given.key", "users": {"shop": "on >a +@read"},
              "existingUsersSecret": "given"}],
    "tls": [{}, {"enabled": True, "existingSecret": "given"},
            {"enabled": True, "clientAuth": True, "certManager": {"enabled": True}},
            {"enabled": True, "certManager": {"enabled": True, "issuerRef": {"kind": "ClusterIssuer", "name": "given"},
                                              "extraDnsNames": ["*.example.org"]}}],
    "sentinel": [{}, {"enabled": True, "port": 5000, "masterName": "1"}],
    "archive": [{}, {"existingClaim": "archive"},
                {"url": "s3://bucket/kv", "existingSecret": "given", "region": "test", "endpoint": "http://s3:9000",
                 "keep": "30d"}],
    "backup": [{}, {"enabled": True, "existingClaim": "backup", "bytesPerSecond": "20mb",
                    "schedules": {"weekly": None, "fifteen-letters": "@hourly"}, "withUsers": False}],
    "restore": [{}, {"from": "-", "withUsers": False},
                {"from": "s3://bucket/kv", "args": ["--to-time", "2026-05-01 12:00:00"]}],
    "metrics": [{}, {"serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}}},
                {"serviceMonitor": {"enabled": True, "existingSecret": "given", "tlsSecret": "given", "alerts": False}}],
}
# These are combined with the others in pairs.
DETAILS = {
    "replicas": [3, 1, 7],
    "shards": [0, 2],
    "clusterKey": [{}, {"enabled": True}, {"enabled": True, "existingSecret": "given", "existingSecretKey": "given.key"}],
    "dropIn": [True, False],
    "reportAsPrimary": [False, True],
    "memory": ["2Gi", "512Mi"],
    "maxmemory": ["", 0, "100mb"],
    "maxmemoryPolicy": ["noeviction", "allkeys-lru"],
    "maxmemoryDatabases": ["", "1=64mb:allkeys-lru,2=1gb"],
    "storage": [{}, {"size": "100Gi", "className": "fast"}],
    "resources": [{}, {"limits": {"cpu": 2}}],
    "image": [{}, {"tag": "1.0", "pullSecrets": ["given"]}, {"digest": "sha256:" + "0" * 64}],
    "fullnameOverride": ["", "long-" * 12 + "name"],
    "settings": [{}, {"max-clients": 2000000, "hide-cluster": False, "log-format": "text"}],
    "extraEnv": [[], [{"name": "KV_LOG", "value": "debug"}]],
    "membership": [{}, {"hook": False}],
    "rollout": [{}, {"hook": "always", "image": "kubectl", "deadlineSeconds": 60}, {"hook": "never"}],
    "service": [{}, {"type": "LoadBalancer", "port": 6379, "annotations": {"a": "b"}}],
    "networkPolicy": [{}, {"enabled": False}, {"clients": []}],
    "podDisruptionBudget": [{}, {"enabled": False}],
    "spread": [{}, {"machines": "preferred", "zones": "required"}, {"machines": "none", "zones": "none"}],
    "affinity": [{}, {"podAntiAffinity": {}, "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
        "nodeSelectorTerms": [{"matchExpressions": [{"key": "disk", "operator": "Exists"}]}]}}}],
    "nodeSelector": [{}, {"disk": "ssd"}],
    "tolerations": [[], [{"key": "kv", "operator": "Exists"}]],
    "priorityClassName": ["", "system-cluster-critical"],
    "podLabels": [{}, {"team": "1"}],
    "podAnnotations": [{}, {"note": "true"}],
    "commonLabels": [{}, {"team": "1"}],
    "serviceAccount": [{}, {"create": True, "annotations": {"role": "kv"}}],
}
REFUSED = [
    ("replicas=0", "replicas"),
    ("replicas=8", "replicas"),
    ("replica=3", "replica"),
    ("shards=17", "shards"),
    ("shards=2,sentinel.enabled=true", "only one of"),
    ("shards=2,reportAsPrimary=true", "true roles"),
    ("settings.follower-mode=redirect,reportAsPrimary=true", "true roles"),
    ("memory=2G", "memory"),
    ("memory=256Mi", "at least 512Mi"),
    ("sentinel.port=7001", "sentinel"),
    ("sentinel.enabled=true,service.port=26379", "must differ"),
    ("settings.peers=x", "peers"),
    ("auth.password=a,auth.existingSecret=b", "only one of"),
    ("auth.previousPassword=a", "needs auth.password"),
    ("auth.users.default=off", "default"),
    ("clusterKey.enabled=false,clusterKey.existingSecret=a", "needs clusterKey.enabled"),
    ("clusterKey.enabled=auto", "set clusterKey.existingSecret"),
    ("clusterKey.enabled=false", "allowOpenPeerPort=true"),
    ("clusterKey.enabled=true,allowOpenPeerPort=true", "cannot be used with"),
    ("tls.enabled=true,tls.existingSecret=a,allowOpenPeerPort=true", "cannot be used with"),
    ("settings.allow-open-peer-port=true", "allow-open-peer-port"),
    ("tls.enabled=true,tls.existingSecret=a,tls.clientAuth=true,metrics.serviceMonitor.enabled=true", "tlsSecret"),
    ("restore.withUsers=false,restore.args={--users-from=a}", "cannot be used with"),
    ("clusterKey.enabled=true,image.tag=0.1.4", "leave the peer port open"),
    ("settings.cluster-key-file=a", "cluster-key-file"),
    ("archive.required=true", "set archive.url"),
    ("tls.enabled=true", "exactly one of"),
    ("tls.existingSecret=a", "need tls.enabled"),
    ("archive.url=s3://a,archive.existingClaim=b", "only one of"),
    ("backup.enabled=true", "needs backup.existingClaim"),
    ("restore.from=/backup/a", "needs backup.existingClaim"),
    ("restore.from=/archive/kv", "needs archive.existingClaim"),
]
# Without access to a cluster, the chart generates no key.
KEY = {"clusterKey": {"existingSecret": "given"}}


def render(api, namespace, values, *arguments):
    text = api.client("helm", namespace, "template", "kv", CHART, "--kube-version=1.30.0", "--values=-", *arguments,
                      input=json.dumps(values))
    return [found for found in yaml.load_all(text, yaml.CSafeLoader) if found]


def install_custom_resources(api):
    def schema(shape):
        if isinstance(shape, dict):
            return {"type": "object", "required": [name[:-1] for name in shape if name.endswith("!")],
                    "properties": {name.rstrip("!"): schema(field) for name, field in shape.items()}}
        if isinstance(shape, list):
            return {"type": "array", "items": schema(shape[0])}
        return {"type": "object", "additionalProperties": {"type": "string"}} if shape == "map" else {"type": shape}

    for group, kinds in yaml.safe_load(Path(__file__).with_name("crds.yaml").read_text()).items():
        for kind, spec in kinds.items():
            plural = kind.lower() + "s"
            version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema({"spec!": spec})}}
            api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {
                "metadata": {"name": f"{plural}.{group}"},
                "spec": {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
                         "versions": [version]},
            })
            eventually(lambda: api.call("GET", path_of(f"{group}/v1", kind, "default")))


def is_allowed(values):
    return not (values.get("shards") and (values.get("sentinel") or values.get("reportAsPrimary")))


def pairwise():
    """Few combinations, in which each choice meets every allowed choice of each other value."""
    choices, chance = FEATURES | DETAILS, random.Random(1)
    pairs_of = lambda row: set(itertools.combinations(row.items(), 2))
    values_of = lambda row: {name: choices[name][index] for name, index in row.items()}
    missing = {((one, i), (other, j)) for one, other in itertools.combinations(choices, 2)
               for i in range(len(choices[one])) for j in range(len(choices[other]))
               if is_allowed(values_of({one: i, other: j}))}
    while missing:
        rows = [{name: chance.randrange(len(choices[name])) for name in choices} | dict(min(missing)) for _ in range(20)]
        row = max((row for row in rows if is_allowed(values_of(row))), key=lambda row: len(pairs_of(row) & missing))
        missing -= pairs_of(row)
        yield values_of(row)


def all_features():
    chance = random.Random(1)
    for row in itertools.product(*FEATURES.values()):
        values = dict(zip(FEATURES, row)) | {name: chance.choice(choices) for name, choices in DETAILS.items()}
        yield values if is_allowed(values) else values | {"shards": 0}


def references(value):
    """The Secrets and ConfigMaps that an object reads, with the keys if it names some."""
    match value:
        case {"secret": {"secretName": name} as source} | {"configMap": {"name": name} as source}:
            yield name, [item["key"] for item in source.get("items", [])]
        case {"secretRef": {"name": name}} | {"configMapRef": {"name": name}}:
            yield name, []
        case {"name": name, "key": key}:
            yield name, [key]
        case dict() | list():
            for inner in value.values() if isinstance(value, dict) else value:
                yield from references(inner)


def check_selectors(objects):
    """The Services select only nodes, a disruption budget only those of its StatefulSet, and the NetworkPolicy admits
    the chart's other pods to the client port only."""
    for found in objects:
        pod = found.get("spec", {}).get("jobTemplate", found)
        pod = pod.get("spec", {}).get("template", pod)
        if "containers" not in pod.get("spec", {}):
            continue
        is_node, selects = found["kind"] == "StatefulSet", lambda labels: labels.items() <= pod["metadata"]["labels"].items()
        for other in objects:
            if other["kind"] == "Service":
                assert selects(other["spec"]["selector"]) == is_node, found["metadata"]["name"]
            elif other["kind"] in ("StatefulSet", "PodDisruptionBudget"):
                is_own = is_node and other["metadata"]["name"] == found["metadata"]["name"]
                assert selects(other["spec"]["selector"]["matchLabels"]) == is_own, found["metadata"]["name"]
            elif other["kind"] == "NetworkPolicy":
                ports = {port["port"] for rule in other["spec"]["ingress"] for port in rule["ports"]
                         if any(selects(peer["podSelector"].get("matchLabels", {})) for peer in rule.get("from", []))}
                assert "clients" in ports and ("peers" in ports) == is_node, found["metadata"]["name"]


def check_combinations(release, combinations):
    api, namespace, seen = release.api, release.namespace, set()

    def is_new(value):
        text = json.dumps(value, sort_keys=True)
        return text not in seen and not seen.add(text)

    for count, values in enumerate(combinations, 1):
        objects = render(api, namespace, values, "--dry-run=server", "--take-ownership")
        check_selectors(objects)
        data = {"given": dict.fromkeys(["given.key", "username", "password", "ca.crt", "tls.crt", "tls.key", "users.acl"], "")}
        for found in objects:
            kind, path = found["kind"], path_of(found["apiVersion"], found["kind"], namespace)
            if kind in ("Secret", "ConfigMap"):
                data[found["metadata"]["name"]] = found.get("data", {})
            elif kind == "Certificate":
                data[found["spec"]["secretName"]] = dict.fromkeys(["ca.crt", "tls.crt", "tls.key"], "")
            if is_new(found):
                # A pod is refused unless its ServiceAccount exists.
                dry_run = "" if kind == "ServiceAccount" else "&dryRun=All"
                status, reply, warning = api.request("POST", f"{path}?fieldValidation=Strict{dry_run}", found)
                is_accepted = status == 201 or (status == 409 and not dry_run)
                assert is_accepted and not warning, f"{kind}: {warning or reply['message']}\nvalues: {json.dumps(values)}"
        for name, keys in references(objects):
            assert name in data and data[name].keys() >= set(keys), f"{name} {keys} is missing\nvalues: {json.dumps(values)}"
        for nodes in (found for found in objects if found["kind"] == "StatefulSet"):
            last = f"{nodes['metadata']['name']}-{nodes['spec']['replicas'] - 1}"
            variables = variables_of(nodes["spec"]["template"]["spec"]["containers"][0], last, lambda _, name: data[name])
            done = subprocess.run([BINARY, "config", "print"], env=variables, capture_output=True, text=True)
            assert done.returncode == 0, f"{done.stderr}\nvalues: {json.dumps(values)}"
            assert ("report-as-primary = true" in done.stdout) == values["reportAsPrimary"], done.stdout
            unknown = [name for name in variables if name.startswith("KV_") and name not in done.stdout]
            assert set(unknown) <= {"KV_ADDR", "KV_LOG", "KV_TLS_AUTHORITY", "KV_TLS_CERT", "KV_TLS_KEY"}, unknown
    return f"{count} combinations"


def test_the_api_server_and_the_node_accept_all_pairs_of_values(release):
    return check_combinations(release, pairwise())


def heavy_the_api_server_and_the_node_accept_all_combinations_of_features(release):
    return check_combinations(release, all_features())


def test_wrong_values_are_refused(release):
    for values, cause in REFUSED:
        error = release.helm("template", "kv", CHART, "--kube-version=1.30.0", "--set", values, fails=True)
        assert cause in error, f"{values}: {error}"


def test_the_hook_can_drain_every_shard_that_the_schema_allows(release):
    most = json.loads((CHART / "values.schema.json").read_text())["properties"]["shards"]["maximum"]
    for count in (1, most):
        objects = render(release.api, release.namespace, KEY | {"shards": count}, "--show-only=templates/resharding.yaml")
        drained = [int(number) for number in re.findall(r"\$\(SHARD_(\d+)\)", json.dumps(objects))]
        assert drained == list(range(most, count, -1)), drained


def test_the_generated_files_are_current(release):
    release.helm("lint", "--strict", "--kube-version=1.30.0", CHART)
    subprocess.run([ROOT / "deploy/helm/generate", release.directory], env=release.api.environment, check=True)
    for name in ("kubernetes/kv-node.yaml", "kubernetes/restore.yaml", "helm/kv/alerts.yml"):
        is_current = (release.directory / name).read_text() == (ROOT / "deploy" / name).read_text()
        assert is_current, f"deploy/{name} is stale: run deploy/helm/generate"
    version = re.search(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.M)[1]
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == version, "update Chart.yaml"


def expect_alerts(release, rules, series, job, count):
    firing = {"expr": "count by (job) (ALERTS{alertstate='firing'})", "eval_time": "5m",
              "exp_samples": [{"labels": f'{{job="{job}"}}', "value": count}]}
    (release.directory / "rules.yml").write_text(json.dumps(rules))
    (release.directory / "test.yml").write_text(json.dumps(
        {"rule_files": ["rules.yml"], "tests": [{"interval": "1m", "input_series": series, "promql_expr_test": [firing]}]}))
    run("promtool", "test", "rules", release.directory / "test.yml")


def test_the_alerts_fire_only_for_their_release(release):
    objects = render(release.api, release.namespace, KEY | {"metrics": {"serviceMonitor": {"enabled": True}}})
    spec = {found["kind"]: found.get("spec") for found in objects}
    [endpoint] = spec["ServiceMonitor"]["endpoints"]
    [job] = [rule["replacement"] for rule in endpoint["relabelings"] if rule["targetLabel"] == "job"]
    for rule in spec["PrometheusRule"]["groups"][0]["rules"]:
        selectors = re.findall(r"\b(?:kv_\w+|up)\b(\{[^}]*\})?", rule["expr"])
        assert selectors and all(f'job="{job}"' in selector for selector in selectors), rule["expr"]
    series = [{"series": f'up{{job="{name}",instance="kv-0"}}', "values": "0x5"} for name in (job, "kv-other")]
    expect_alerts(release, spec["PrometheusRule"], series, job, 2)


def test_a_shard_without_a_leader_fires_an_alert(release):
    objects = render(release.api, release.namespace, KEY | {"shards": 2, "metrics": {"serviceMonitor": {"enabled": True}}})
    spec = {found["kind"]: found.get("spec") for found in objects}
    [rule] = [rule for rule in spec["ServiceMonitor"]["endpoints"][0]["relabelings"] if rule["targetLabel"] == "job"]
    jobs = []
    for nodes in (found for found in objects if found["kind"] == "StatefulSet"):
        labels = {"__meta_kubernetes_pod_label_" + re.sub(r"\W", "_", name): value
                  for name, value in nodes["spec"]["template"]["metadata"]["labels"].items()}
        jobs.append(rule["replacement"].replace("$1", labels[rule["sourceLabels"][0]]))
    series = [{"series": f'kv_has_leader{{job="{job}"}}', "values": f"{has_leader}x5"}
              for job, has_leader in zip([*jobs, "kv-other"], (1, 0, 0))]
    expect_alerts(release, spec["PrometheusRule"], series, jobs[1], 1)

    series = [{"series": f'{name}{{job="{job}",instance="{job}"{more}}}', "values": "1x5"}
              for job in (*jobs, "kv-other/shard-1")
              for name, more in [("kv_slots_unavailable", ""), ("kv_condition", ',name="slots_unavailable"')]]
    expect_alerts(release, spec["PrometheusRule"], series, jobs[0].removesuffix("/shard-1"), 1)


def test_maxmemory_is_half_of_the_memory_limit(release):
    for limit, request, maxmemory in [(None, "2Gi", "1024mb"), ("8Gi", "2Gi", "4096mb"), ("1.5Gi", "1.5Gi", "768mb"),
                                      ("1G", "1G", "476mb"), (2**32, "2Gi", "2048mb"), ("4e9", "2Gi", "1907mb")]:
        values = {"resources": {"limits": {"memory": limit}}} if limit else {}
        [nodes] = [found for found in render(release.api, release.namespace, KEY | values) if found["kind"] == "StatefulSet"]
        [container] = nodes["spec"]["template"]["spec"]["containers"]
        assert {"name": "KV_MAX_MEMORY", "value": maxmemory} in container["env"], (limit, container["env"])
        assert container["resources"]["requests"]["memory"] == request, (limit, container["resources"])


def test_the_notes_warn_of_a_small_volume(release):
    for values, needed in [({}, None), ({"memory": "4Gi"}, "10240"), ({"memory": "4Gi", "storage": {"size": "10Gi"}}, None),
                           ({"resources": {"limits": {"memory": "4Gi"}}, "maxmemory": 0}, "10240"),
                           ({"memory": "8Gi", "maxmemory": "1.5 GB"}, None), ({"maxmemory": "2gb", "shards": 2}, "10240"),
                           ({"maxmemory": "102400kb", "storage": {"size": "1G"}}, "1004")]:
        notes = release.helm("install", "kv", CHART, "--dry-run=client", "--values=-", input=json.dumps(KEY | values))
        assert re.findall(r"WARNING: the volumes .* (\d+)Mi", notes) == [needed] * bool(needed), values


def test_only_the_client_service_changes_its_port(release):
    objects = render(release.api, release.namespace, KEY | {"service": {"port": 6379}})
    ports = {found["metadata"]["name"]: port["port"] for found in objects if found["kind"] == "Service"
             for port in found["spec"]["ports"] if port["targetPort"] == "clients"}
    assert ports == {"kv": 6379, "kv-nodes": 7001}, ports


def test_the_nodes_and_the_restore_get_extra_volumes(release):
    volume, mount = {"name": "ca", "configMap": {"name": "given"}}, {"name": "ca", "mountPath": "/etc/ca"}
    for source, kind in [("", "StatefulSet"), ("s3://bucket/kv", "Job")]:
        values = {"extraVolumes": [volume], "extraVolumeMounts": [mount], "restore": {"from": source}}
        objects = render(release.api, release.namespace, KEY | values)
        [pod] = [found["spec"]["template"]["spec"] for found in objects if found["kind"] == kind]
        assert volume in pod["volumes"] and mount in pod["containers"][0]["volumeMounts"], pod


def test_the_restore_knows_the_databases_of_the_nodes(release):
    values = {"settings": {"databases": 32}, "restore": {"from": "s3://bucket/kv"}}
    objects = render(release.api, release.namespace, KEY | values)
    [pod] = [found["spec"]["template"]["spec"] for found in objects if found["kind"] == "Job"]
    assert {"name": "KV_DATABASES", "value": "32"} in pod["containers"][0]["env"], pod


def test_the_recommended_values_secure_archive_and_monitor_the_cluster(release):
    recommended = CHART / "values-production.yaml"
    error = release.helm("template", "kv", CHART, "--kube-version=1.30.0", "--values", recommended, fails=True)
    assert "set archive.url" in error, error

    arguments = ["--values", recommended, "--set=archive.url=s3://bucket/kv,clusterKey.existingSecret=given"]
    assert "WARNING" not in release.helm("install", "kv", CHART, "--dry-run=client", *arguments)
    objects = render(release.api, release.namespace, {}, *arguments)
    spec = {found["kind"]: found.get("spec") for found in objects}
    [container] = spec["StatefulSet"]["template"]["spec"]["containers"]
    variables = {variable["name"]: variable.get("value") for variable in container["env"]}
    expected = {"KV_DROP_IN": "true", "KV_MAX_MEMORY": "2048mb", "KV_ARCHIVE": "s3://bucket/kv", "KV_ARCHIVE_KEEP": "30d"}
    assert expected.items() <= variables.items(), variables
    assert variables["KV_HOLD_EMPTY_START"] == "true", variables
    # A node refuses to start with both a key and peer certificates.
    assert not [name for name in variables if name.startswith("KV_PEER_")], variables

    mounted = {mount["mountPath"] for mount in container["volumeMounts"]}
    for name in ("KV_CLUSTER_KEY_FILE", "KV_PASSWORD_FILE", "KV_CLIENT_CERT", "KV_CLIENT_KEY", "KV_TLS_AUTHORITY"):
        assert str(Path(variables[name]).parent) in mounted, name
    made = {found["metadata"]["name"] for found in objects if found["kind"] in ("Secret", "ConfigMap")}
    made |= {found["spec"]["secretName"] for found in objects if found["kind"] == "Certificate"}
    assert {name for name, _ in references(objects)} <= made | {"given"}, made
    assert spec["ServiceMonitor"]["endpoints"][0]["scheme"] == "https" and spec["PrometheusRule"]["groups"]


def test_only_the_nodes_get_the_cluster_key(release):
    values = {"clusterKey": {"existingSecret": "keys", "existingSecretKey": "both"}, "shards": 2,
              "backup": {"enabled": True, "existingClaim": "backup"}}
    objects = render(release.api, release.namespace, values)
    readers = [found["metadata"]["name"] for found in objects if ("keys", ["both"]) in references(found)]
    assert readers == ["kv-shard-1", "kv-shard-2"], readers
    assert "kv-cluster-key" not in json.dumps(objects)


def test_the_peer_port_is_protected_unless_that_is_declined(release):
    tls = {"tls": {"enabled": True, "existingSecret": "given"}}
    key, certificate, neither = "KV_CLUSTER_KEY_FILE", "KV_PEER_CERT", "KV_ALLOW_OPEN_PEER_PORT"
    # With --reuse-values, the values of an earlier chart have no clusterKey, or have it off.
    earlier = [{}, {"clusterKey": None}, {"clusterKey": {"enabled": False}}]
    cases = [(KEY, key), (KEY | tls, key), *((values | tls, certificate) for values in earlier),
             *((values | {"allowOpenPeerPort": True}, neither) for values in earlier)]
    for values, expected in cases:
        text = json.dumps(render(release.api, release.namespace, values))
        assert [name for name in (key, certificate, neither) if name in text] == [expected], values
        assert "kv-cluster-key" not in text, values


def test_prometheus_gets_a_client_certificate_but_not_the_key_of_the_nodes(release):
    for tls, given, expected in [({"certManager": {"enabled": True}}, "", "kv-metrics-tls"),
                                 ({"existingSecret": "nodes"}, "own", "own")]:
        values = {"tls": {"enabled": True, "clientAuth": True} | tls,
                  "metrics": {"serviceMonitor": {"enabled": True, "tlsSecret": given}}}
        [monitor] = [found for found in render(release.api, release.namespace, values) if found["kind"] == "ServiceMonitor"]
        config = monitor["spec"]["endpoints"][0]["tlsConfig"]
        assert [config["cert"]["secret"]["name"], config["keySecret"]["name"]] == [expected] * 2, config
