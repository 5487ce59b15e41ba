//! The manifests in `deploy/kubernetes`. `helm/run.py` tests the chart that they come from.

use std::collections::BTreeMap;
use std::fs::File;
use std::process::Command;

use yaml_rust2::Yaml;

use super::image::Image;
use super::nodes::{Container, Nodes};
use super::yaml::{at, read, text, texts};
use super::{STOP_SECONDS, seconds};
use crate::cluster::{Cluster, eventually, kv_node, run_kv_node};

const CONTAINER: &str = "spec.template.spec.containers.0";

struct Objects(Vec<Yaml>);

impl Objects {
    fn get(&self, kind: &str, name: &str) -> &Yaml {
        let found = self.0.iter().find(|object| text(object, "kind") == kind && text(object, "metadata.name") == name);
        found.unwrap_or_else(|| panic!("there is no {kind} {name}"))
    }

    fn nodes(&self) -> &Yaml {
        self.get("StatefulSet", "kv")
    }
}

/// The containers that Kubernetes would start, in the order of their pods.
fn containers(objects: &Objects) -> Vec<Container> {
    let set = objects.nodes();
    let container = at(set, CONTAINER);
    let (name, service) = (text(set, "metadata.name"), text(set, "spec.serviceName"));
    let replicas: usize = text(set, "spec.replicas").parse().expect("a number");
    let value = |variable: &Yaml, pod: &str| match at(variable, "valueFrom.fieldRef.fieldPath").as_str() {
        Some("metadata.name") => pod.to_owned(),
        Some(other) => panic!("this test does not know the field {other}"),
        None => match at(variable, "valueFrom.configMapKeyRef") {
            Yaml::BadValue => text(variable, "value"),
            source => text(&objects.get("ConfigMap", &text(source, "name"))["data"], &text(source, "key")),
        },
    };
    // The commands in the file make these Secrets, because a key in it would be known to all.
    assert!(objects.0.iter().all(|object| text(object, "kind") != "Secret"));
    let [password_file, key_file] = [(0, "kv-password"), (1, "kv-cluster-key")].map(|(place, secret)| {
        let volume = &at(set, "spec.template.spec.volumes")[place];
        let mount = &container["volumeMounts"][place + 1];
        assert_eq!(text(volume, "name"), text(mount, "name"));
        assert_eq!(text(volume, "secret.secretName"), secret);
        let command = format!("create secret generic {secret} --from-file={}=", text(volume, "secret.items.0.key"));
        assert!(super::read("kubernetes/kv-node.yaml").contains(&command), "{command}");
        format!("{}/{}", text(mount, "mountPath"), text(volume, "secret.items.0.path"))
    });
    let container = |ordinal| {
        let pod = format!("{name}-{ordinal}");
        let variables = at(container, "env").as_vec().expect("variables").iter();
        Container {
            arguments: texts(container, "args"),
            variables: variables.map(|variable| (text(variable, "name"), value(variable, &pod))).collect(),
            names: vec![format!("{pod}.{service}"), pod],
            password_file: password_file.clone(),
            key_file: key_file.clone(),
        }
    };
    (0..replicas).map(container).collect()
}

/// The ports of a container, by name.
fn ports(set: &Yaml) -> BTreeMap<String, u16> {
    let ports = at(set, CONTAINER)["ports"].as_vec().expect("ports").iter();
    ports.map(|port| (text(port, "name"), text(port, "containerPort").parse().expect("a port"))).collect()
}

#[test]
fn the_pods_are_a_cluster_and_pass_their_probes() {
    let objects = Objects(read("kubernetes/kv-node.yaml"));
    let set = objects.nodes();
    let nodes = Nodes::start(containers(&objects), &"5a".repeat(32));
    for probe in ["livenessProbe", "readinessProbe"] {
        let request = at(set, &format!("{CONTAINER}.{probe}.httpGet"));
        let port = ports(set)[&text(request, "port")];
        for number in 0..3 {
            eventually(probe, || match nodes.get(number, port, &text(request, "path")) {
                Ok(200) => Ok(()),
                other => Err(format!("{other:?}")),
            });
        }
    }
    nodes.expect_cluster(&[1, 2, 3]);
    nodes.expect_protection();
    nodes.stop();
}

/// What keeps pods from becoming a cluster, or makes them lose one, and what processes cannot show.
#[test]
fn pods_find_each_other_and_are_stopped_one_by_one() {
    let objects = Objects(read("kubernetes/kv-node.yaml"));
    let (set, image) = (objects.nodes(), Image::read());
    assert_eq!(text(set, "spec.podManagementPolicy"), "Parallel", "the first node is not ready before the others run");
    let pod = at(set, "spec.template.spec");
    assert_eq!(pod["enableServiceLinks"], Yaml::Boolean(false), "KV_PORT and others would look like settings");
    let pause = seconds(&text(set, &format!("{CONTAINER}.lifecycle.preStop.sleep.seconds")));
    assert!(seconds(&text(pod, "terminationGracePeriodSeconds")) > pause + STOP_SECONDS);
    let mounts = at(set, &format!("{CONTAINER}.volumeMounts.0"));
    let claim = text(set, "spec.volumeClaimTemplates.0.metadata.name");
    assert_eq!((text(mounts, "mountPath"), text(mounts, "name")), (image.volume.clone(), claim));

    let ports = ports(set);
    let of_image = [("clients", "KV_LISTEN"), ("peers", "KV_PEER_LISTEN"), ("http", "KV_HTTP")];
    assert_eq!(ports, of_image.map(|(name, variable)| (name.to_owned(), image.port(variable))).into());
    let for_nodes = objects.get("Service", &text(set, "spec.serviceName"));
    assert_eq!(text(for_nodes, "spec.clusterIP"), "None");
    assert_eq!(for_nodes["spec"]["publishNotReadyAddresses"], Yaml::Boolean(true), "they could not found a cluster");
    for service in [for_nodes, objects.get("Service", "kv")] {
        for port in service["spec"]["ports"].as_vec().expect("ports") {
            assert_eq!(text(port, "port"), ports[&text(port, "targetPort")].to_string());
        }
    }

    let labels = at(set, "spec.template.metadata.labels");
    let budget = objects.get("PodDisruptionBudget", "kv");
    assert_eq!(text(budget, "spec.maxUnavailable"), "1");
    let together = at(pod, "affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution.0");
    for (object, selector) in [
        (set, "spec.selector.matchLabels"),
        (for_nodes, "spec.selector"),
        (objects.get("Service", "kv"), "spec.selector"),
        (budget, "spec.selector.matchLabels"),
        (objects.get("NetworkPolicy", "kv"), "spec.podSelector.matchLabels"),
        (together, "labelSelector.matchLabels"),
    ] {
        assert_eq!(at(object, selector), labels, "{selector} does not select the nodes");
    }
}

#[test]
fn the_restore_pod_fills_the_volume_of_the_first_node() {
    let (objects, restore) = (Objects(read("kubernetes/kv-node.yaml")), Objects(read("kubernetes/restore.yaml")));
    let (set, pod, image) = (objects.nodes(), restore.get("Pod", "kv-restore"), Image::read());
    let (template, container) = (at(set, "spec.volumeClaimTemplates.0"), at(pod, "spec.containers.0"));
    let claim = format!("{}-kv-0", text(template, "metadata.name"));
    assert_eq!(restore.get("PersistentVolumeClaim", &claim)["spec"], template["spec"]);
    assert_eq!(text(pod, "spec.volumes.0.persistentVolumeClaim.claimName"), claim);
    assert_eq!(at(pod, "spec.securityContext"), at(set, "spec.template.spec.securityContext"));
    for path in ["image", "volumeMounts.0"] {
        assert_eq!(at(container, path), at(at(set, CONTAINER), path));
    }
    let arguments = texts(container, "args");
    assert!(super::read("docker/Dockerfile").contains(&format!("KV_DIR={} ", arguments[arguments.len() - 1])));

    let old = Cluster::start_one();
    let (backup, volume) = (old.dir(0), old.dir(2).display().to_string());
    let saved = run_kv_node(&["backup", "--addr", &old.address(1), "--to", &backup.display().to_string()]);
    assert!(saved.status.success(), "{saved:?}");
    let mut command = Command::new(kv_node());
    command.args(arguments.iter().map(|word| word.replace(&image.volume, &volume)));
    let restored = command.stdin(File::open(backup).expect("it is there")).output().expect("kv-node runs");
    assert!(restored.status.success(), "{restored:?}");
}
