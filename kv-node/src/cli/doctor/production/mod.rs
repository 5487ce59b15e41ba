//! Whether a cluster is ready for production.
//!
//! [`survey`] asks the nodes how they run, whatever their files say by now. [`checks`] and
//! [`protections`] judge each node, and [`differences`] compares them. Nodes with the same verdict
//! share one finding. What is unknown is a risk: a node that does not answer or is too old to tell
//! passes no check.

mod checks;
mod differences;
mod options;
mod protections;
mod proxies;
mod survey;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use kv_server::unstable::status::setup::Protections;

use self::survey::{Node, Survey};
use super::Finding;
use crate::cli::remote::access::Access;
use crate::cli::remote::nodes::NodeReport;
use crate::cli::serve::ServeArgs;

/// Judges all nodes of all shards, which it finds through the nodes that have answered.
pub(super) fn of_cluster(answered: &[NodeReport], access: &Access, local: Option<&ServeArgs>) -> Vec<Finding> {
    let survey = Survey::of_cluster(answered, access);
    let local = local.map(|settings| settings.configured().given_options);
    let of_options = options::check(&survey.nodes, local.as_ref());
    [judge(survey), of_options].concat()
}

/// Judges the files and flags with which a node would start.
pub(super) fn of_stopped_node(settings: &ServeArgs) -> Vec<Finding> {
    let protections = Protections::of_machine(&settings.configured());
    let findings = [protections::exposed_files, protections::recovery_flags].map(|check| check(&protections));
    findings.into_iter().flatten().collect()
}

fn judge(Survey { nodes, gaps, remarks }: Survey) -> Vec<Finding> {
    let mut findings = [gaps, remarks].concat();
    for check in checks::ALL.into_iter().chain(protections::ALL) {
        let mut verdicts: Vec<(Finding, Vec<&Node>)> = Vec::new();
        for node in &nodes {
            let Some(verdict) = check(node, &nodes) else { continue };
            match verdicts.iter_mut().find(|(other, _)| *other == verdict) {
                Some((_, alike)) => alike.push(node),
                None => verdicts.push((verdict, vec![node])),
            }
        }

        for (verdict, alike) in verdicts {
            findings.push(Finding { found: format!("{}: {}", names(&alike), verdict.found), ..verdict });
        }
    }

    findings.extend(checks::conditions(&nodes));
    findings.extend(differences::check(&nodes));
    findings.extend(proxies::check(&nodes));
    findings
}

/// Names nodes for a message, as in `nodes 1, 2 of shard 1 and node 3 of shard 2`.
fn names(nodes: &[&Node]) -> String {
    let mut shards: BTreeMap<Option<u64>, Vec<String>> = BTreeMap::new();
    for node in nodes {
        shards.entry(node.report.shard).or_default().push(node.report.id.to_string());
    }

    let name = |(shard, ids): (Option<u64>, Vec<String>)| {
        let noun = if ids.len() == 1 { "node" } else { "nodes" };
        let shard = shard.map(|shard| format!(" of shard {shard}")).unwrap_or_default();
        format!("{noun} {}{shard}", ids.join(", "))
    };
    shards.into_iter().map(name).collect::<Vec<_>>().join(" and ")
}
