//! What each node of a production cluster needs.

use kv_node_util::units::show_bytes;
use kv_server::unstable::auth::peers::PeerProtection;
use kv_server::unstable::status::setup::{Endangered, Storage};
use kv_store::integrity::HashFunction;

use super::survey::Node;
use crate::cli::doctor::Finding;
use crate::cli::remote::nodes::NodeReport;

/// Fewer voters have no quorum without one of them.
const VOTERS_MIN: usize = 3;
const BACKUP: &str = "backup";
const SHARE_IT: &str = "set --archive to s3://BUCKET/PREFIX, or to a network file system that all nodes mount";

/// Judges a node, given all nodes. There is no verdict if the node has not told the facts, which
/// the survey has noted.
pub(super) type Check = fn(&Node, &[Node]) -> Option<Finding>;

pub(super) const ALL: [Check; 10] = [
    voters,
    same_state,
    peer_port,
    password,
    memory_limit,
    eviction,
    archive,
    archive_storage,
    held_upgrade,
    state_hash,
];

fn voters(node: &Node, _: &[Node]) -> Option<Finding> {
    const CHECK: &str = "voters";
    let members = node.report.members.as_ref().filter(|_| node.has_current_state())?;
    Some(match members.values().filter(|place| *place == "voter").count() {
        count @ ..VOTERS_MIN => Finding::risk(
            CHECK,
            format!("there are fewer than three voters ({count}), so the loss of one stops the cluster"),
            "add nodes with kv-node member add: see docs/runbooks.md",
        ),
        count => Finding::ok(CHECK, format!("the cluster has {count} voters")),
    })
}

/// Nodes under load are rarely at the same index. The cluster compares those itself, and a node
/// that it outvotes cannot serve.
fn same_state(node: &Node, all: &[Node]) -> Option<Finding> {
    let own = &node.report;
    let is_comparable = |other: &&NodeReport| other.cluster_id == own.cluster_id && other.hash_index == own.hash_index;
    let other =
        all.iter().map(|other| &other.report).filter(is_comparable).find(|other| other.state_hash != own.state_hash)?;
    let found = format!("the state at index {} differs from that of node {}", own.hash_index?, other.id);
    Some(Finding::risk("state", found, "kv-node verify lists the keys"))
}

fn peer_port(node: &Node, _: &[Node]) -> Option<Finding> {
    const CHECK: &str = "peer port";
    let open = "any machine that reaches the peer port can join the cluster, and read and change all data";
    Some(match node.report.peer_protection? {
        PeerProtection::Key if node.report.cluster_keys.as_ref().is_some_and(|keys| keys.len() > 1) => {
            Finding::warning(
                CHECK,
                "peers may use either of two cluster keys",
                "finish the rotation: see Rotate the cluster key in docs/security.md",
            )
        }
        PeerProtection::Key => Finding::ok(CHECK, "peers need the cluster key"),
        PeerProtection::Certificates => Finding::ok(CHECK, "peers need a certificate"),
        PeerProtection::Local => Finding::ok(CHECK, "the node is alone, and accepts no peer from another machine"),
        PeerProtection::Open => {
            Finding::risk(CHECK, open, "set --cluster-key-file: see Protect the peers in docs/security.md")
        }
        PeerProtection::Transition => Finding::risk(
            CHECK,
            format!("--peer-transition is set, so {open}"),
            "once all nodes have a key or a certificate, restart them one by one without --peer-transition",
        ),
        _ => Finding::risk(CHECK, "this binary does not know the kind of protection", "use the release of the nodes"),
    })
}

fn password(node: &Node, _: &[Node]) -> Option<Finding> {
    const CHECK: &str = "access";
    let found = match node.report.open_to.as_deref()? {
        "nobody" => return Some(Finding::ok(CHECK, "clients need a password or a certificate")),
        "loopback" => "there is no password, so protected mode admits only local clients, who can change all data",
        _ => "there is no password, so any machine that reaches the client port can change all data",
    };
    Some(Finding::risk(CHECK, found, "set --password-file, or --client-authority without --tls-listen"))
}

fn memory_limit(node: &Node, _: &[Node]) -> Option<Finding> {
    const CHECK: &str = "maxmemory";
    let memory = node.report.memory.as_ref().filter(|_| node.has_current_state())?;
    Some(match memory.limit_bytes {
        Some(bytes) => Finding::ok(CHECK, format!("the data is limited to {}", show_bytes(bytes))),
        None => Finding::risk(
            CHECK,
            "there is no memory limit, so growing data exhausts the memory of all nodes at once",
            "run CONFIG SET maxmemory with half of a node's memory, or set --max-memory on all nodes",
        ),
    })
}

fn eviction(node: &Node, _: &[Node]) -> Option<Finding> {
    let endangered = &node.setup.as_ref().filter(|setup| !setup.endangered.is_empty())?.endangered;
    let describe = |Endangered { database, policy, owner, prefix }: &Endangered| {
        format!("in database {database}, {policy} can evict {prefix}*, which looks like {owner}")
    };
    Some(Finding::warning(
        "eviction",
        endangered.iter().map(describe).collect::<Vec<_>>().join("; "),
        "give the cache a database of its own, and evict only there: see docs/cache.md",
    ))
}

fn archive(node: &Node, all: &[Node]) -> Option<Finding> {
    let Some(archive) = &node.report.archive else {
        let found = "there is no archive, so a mistaken FLUSHALL or the loss of all disks cannot be undone";
        return Some(Finding::risk(BACKUP, found, SHARE_IT));
    };

    // The node that uploads a copy knows of it before the others do.
    let own_shard = all.iter().filter(|other| other.report.shard == node.report.shard);
    let has_copy = own_shard.filter_map(|other| other.report.archive.as_ref()).any(|archive| archive.last > 0);

    let repair = "see the archive's lines in kv-node status, and run kv-node doctor on the node's machine";
    Some(if let Some(problem) = &archive.problem {
        Finding::risk(BACKUP, format!("the archive does not work: {problem}"), repair)
    } else if archive.behind {
        Finding::risk(BACKUP, "the archive lacks recent writes", repair)
    } else if !has_copy {
        Finding::warning(BACKUP, "the archive has no full copy yet", "wait until kv-node status shows its index")
    } else {
        Finding::ok(BACKUP, "writes are archived")
    })
}

fn archive_storage(node: &Node, all: &[Node]) -> Option<Finding> {
    let storage = node.archive_directory()?;
    Some(match storage {
        Storage::Network => Finding::ok(BACKUP, "the archive is on a network file system"),
        // Such nodes are a trial, or containers. Their data has only this machine too.
        Storage::Local { .. }
            if all.len() > 1 && all.iter().all(|other| other.archive_directory() == Some(storage)) =>
        {
            Finding::warning(
                BACKUP,
                "only one disk has the archive, in the machine that runs all these nodes",
                SHARE_IT,
            )
        }
        Storage::Local { .. } => {
            Finding::risk(BACKUP, "the archive is a local directory, so only one disk has what a node writes", SHARE_IT)
        }
        Storage::Unknown => {
            Finding::risk(BACKUP, "the archive's directory is missing, or its file system is unknown", SHARE_IT)
        }
    })
}

fn held_upgrade(node: &Node, _: &[Node]) -> Option<Finding> {
    let found = "--hold-upgrade is set, so the cluster does not get the features of new releases";
    let advice = "when you need no rollback, run kv-node upgrade, and restart the nodes without --hold-upgrade";
    node.report.upgrade_on_request?.then(|| Finding::risk("upgrade", found, advice))
}

fn state_hash(node: &Node, _: &[Node]) -> Option<Finding> {
    let function = node.setup.as_ref().filter(|_| node.has_current_state())?.hash_function.as_deref()?;
    let found = "the state hash has the slow function of earlier releases, and the switch takes longer as data grows";
    let advice = "at a quiet time, run kv-node rehash --yes, once for each shard";
    (function == HashFunction::Sha256.name()).then(|| Finding::risk("state hash", found, advice))
}

/// The conditions that the nodes report and no other check covers. Each message ends with its
/// remedy.
pub(super) fn conditions(nodes: &[Node]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in nodes {
        let shard = node.report.shard.map(|shard| format!("in shard {shard}, ")).unwrap_or_default();
        for condition in node.report.conditions.iter().flatten() {
            let found = format!("{shard}{}", condition.message);
            let advice = format!("see {} in docs/monitoring.md", condition.name);
            let finding = match &*condition.name {
                "peer_transition" | "archive_behind" | "archive_problem" | "shard_unarchived" => continue,
                "certificate_expired" | "certificate_expiring" => {
                    Finding::risk("certificates", found, "see Rotate certificates in docs/security.md")
                }
                "proxies_stranded" => Finding::risk("proxies", found, advice),
                _ if condition.severity == "critical" => Finding::risk("conditions", found, advice),
                _ => Finding::warning("conditions", found, advice),
            };
            if !findings.contains(&finding) {
                findings.push(finding);
            }
        }
    }
    findings
}

impl Node {
    pub(super) fn has_current_state(&self) -> bool {
        self.report.problems.as_ref().is_none_or(Vec::is_empty)
    }

    fn archive_directory(&self) -> Option<&Storage> {
        self.setup.as_ref()?.archive_directory.as_ref()
    }
}
