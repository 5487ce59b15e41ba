//! Finds the settings that differ between nodes, which otherwise show only after a failover.

use std::collections::BTreeMap;

use super::names;
use super::survey::Node;
use crate::cli::doctor::Finding;

const CHECK: &str = "differences";

/// The settings that each shard may choose for itself.
const OF_ONE_SHARD: [&str; 4] = ["archive", "election-timeout-ms", "lease-reads", "short-lease-reads"];

pub(super) fn check(nodes: &[Node]) -> Vec<Finding> {
    // The nodes by setting, by the shard within which it is compared, and by value.
    let mut settings: BTreeMap<_, BTreeMap<String, Vec<&Node>>> = BTreeMap::new();
    for node in nodes {
        for (name, value) in settings_of(node) {
            let shard = node.report.shard.filter(|_| OF_ONE_SHARD.contains(&name));
            settings.entry((name, shard)).or_default().entry(value).or_default().push(node);
        }
    }

    let mut findings = Vec::new();
    for ((name, _), values) in settings.iter().filter(|(_, values)| values.len() > 1) {
        let values: Vec<_> = values.iter().map(|(value, nodes)| format!("{value:?} on {}", names(nodes))).collect();
        let advice = match *name {
            "version" => "finish the upgrade: see docs/upgrade.md",
            "cluster-key-file" => "finish the rotation: see Rotate the cluster key in docs/security.md",
            _ => "give it the same value on all nodes, and restart them one by one",
        };
        findings.push(Finding::risk(CHECK, format!("{name} is {}", values.join(", but ")), advice));
    }

    let compared: Vec<&Node> = nodes.iter().filter(|node| node.setup.is_some()).collect();
    if findings.is_empty() && compared.len() > 1 {
        findings.push(Finding::ok(CHECK, format!("{}: the settings are the same", names(&compared))));
    }
    findings
}

fn settings_of(node: &Node) -> Vec<(&str, String)> {
    let told = node.setup.iter().flat_map(|setup| &setup.settings);
    let mut settings: Vec<_> = told.map(|(name, value)| (name.as_str(), value.clone())).collect();
    settings.extend(node.report.version.clone().map(|version| ("version", version)));

    let keys = node.report.cluster_keys.as_ref().filter(|keys| !keys.is_empty());
    settings.extend(keys.map(|fingerprints| ("cluster-key-file", fingerprints.join(" "))));
    settings
}
