//! Finds all nodes of a cluster from the address of one: asks it for its status, and then every
//! node that a status names.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kv_node_archive::ArchiveStatus;
use kv_node_resp::Frame;
use kv_server::unstable::auth::peers::PeerProtection;
use kv_server::unstable::status::NodeStatus;
use kv_server::unstable::status::conditions::Condition;
use kv_server::unstable::status::memory::MemoryStatus;
use kv_store::unstable::LEVEL_FLOOR;
use serde::Serialize;

use super::access::Access;
use super::client::{Client, ClientError};

/// How long a node may take to send its status.
const STATUS_TIME_MAX: Duration = Duration::from_secs(3);

/// What is known of one node. Most fields are `None` for a node that cannot be reached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct NodeReport {
    pub(crate) id: u64,
    pub(crate) addr: Option<String>,
    pub(crate) peer_addr: String,
    pub(crate) reachable: bool,
    /// Why a node that runs has not told its status, such as a wrong password or certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) refusal: Option<String>,
    /// Why another node has no connection to it, although something answers at its peer address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) peer_refusal: Option<String>,
    /// Whether a member has found it running without data, and it has not been added.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) awaits_addition: bool,
    pub(crate) pid: Option<u32>,
    pub(crate) role: Option<String>,
    pub(crate) member: Option<String>,
    pub(crate) removed: Option<bool>,
    pub(crate) term: Option<u64>,
    pub(crate) leader: Option<u64>,
    pub(crate) last: Option<u64>,
    pub(crate) committed: Option<u64>,
    pub(crate) applied: Option<u64>,
    pub(crate) hash_index: Option<u64>,
    pub(crate) state_hash: Option<String>,
    pub(crate) cluster_id: Option<String>,
    pub(crate) feature_level: Option<u16>,
    pub(crate) feature_level_known: Option<u16>,
    pub(crate) store_level: Option<u16>,
    pub(crate) store_level_known: Option<u16>,
    pub(crate) upgrade_held_by: Option<Vec<u64>>,
    pub(crate) upgrade_on_request: Option<bool>,
    pub(crate) clock_ahead_ms: Option<i64>,
    pub(crate) state_differs: Option<bool>,
    pub(crate) states_undecided: Option<bool>,
    pub(crate) version: Option<String>,
    pub(crate) lag: Option<u64>,
    pub(crate) uptime_s: Option<u64>,
    pub(crate) role_reason: Option<String>,
    pub(crate) problems: Option<Vec<String>>,
    pub(crate) disk_free_bytes: Option<u64>,
    pub(crate) disk_low: Option<bool>,
    pub(crate) disk_full: Option<bool>,
    pub(crate) memory: Option<MemoryStatus>,
    pub(crate) archive: Option<ArchiveStatus>,
    pub(crate) open_to: Option<String>,
    pub(crate) peer_protection: Option<PeerProtection>,
    pub(crate) cluster_keys: Option<Vec<String>>,
    pub(crate) conditions: Option<Vec<Condition>>,
    pub(crate) members: Option<BTreeMap<u64, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shard: Option<u64>,
}

/// Asks one node for its status.
pub(crate) fn ask(address: &str, access: &Access) -> Result<NodeStatus, ClientError> {
    let mut client = Client::connect_with(address, STATUS_TIME_MAX, access)?;
    match client.call(&["KV.STATUS"])? {
        Frame::Bulk(json) => NodeStatus::from_json(&json).ok_or_else(|| client.unreadable_status()),
        _ => Err(client.nonsense("the status is not a string")),
    }
}

/// All nodes in the order of their ids: those that `address` or any node found through it knows.
///
/// # Errors
///
/// The node at `address` does not answer.
pub(crate) fn discover(address: &str, access: &Access) -> Result<Vec<NodeReport>, ClientError> {
    let first = ask(address, access)?;
    let mut reports = BTreeMap::new();
    let mut asked = BTreeSet::from([address.to_owned(), first.addr.clone()]);
    let mut recorded: BTreeSet<u64> = recorded_peers(&first).collect();
    // The address that a node announces may not work from this machine; this one does.
    add_report(&mut reports, first, address);
    while let Some((id, next)) = next_to_ask(&reports, &asked) {
        asked.insert(next.clone());
        match ask(&next, access) {
            Ok(status) if status.id == id => {
                recorded.extend(recorded_peers(&status));
                add_report(&mut reports, status, &next);
            }
            Err(error) if error.is_refusal() => {
                reports.entry(id).and_modify(|report| report.refusal = Some(error.to_string()));
            }
            _ => {}
        }
    }

    let mut reports: Vec<NodeReport> = reports.into_values().collect();
    if reports.iter().any(|report| report.member.is_some()) {
        reports.retain(|report| report.runs() || recorded.contains(&report.id));
    }
    correct_lags(&mut reports);
    Ok(reports)
}

/// The peers that a member names. A node that waits to be added knows only its `--peers`, which may
/// list retired machines.
fn recorded_peers(status: &NodeStatus) -> impl Iterator<Item = u64> {
    status.peers.iter().filter(|_| status.member.is_some()).map(|peer| peer.id)
}

/// A node that is cut off does not know what it lacks, but the others do. Nodes that serve keep
/// their own figure, because under load each is asked at another commit index.
fn correct_lags(reports: &mut [NodeReport]) {
    let commits: Vec<_> = reports.iter().map(|report| (report.cluster_id.clone(), report.committed)).collect();
    for report in reports {
        let serves = report.leader.is_some() && report.problems.as_ref().is_none_or(Vec::is_empty);
        let of_cluster =
            commits.iter().filter(|(cluster, _)| report.cluster_id.is_none() || *cluster == report.cluster_id);
        let committed = of_cluster.filter_map(|(_, committed)| *committed).max();
        if !serves && let Some((committed, applied)) = committed.zip(report.applied) {
            report.lag = report.lag.max(Some(committed.saturating_sub(applied)));
        }
    }
}

fn next_to_ask(reports: &BTreeMap<u64, NodeReport>, asked: &BTreeSet<String>) -> Option<(u64, String)> {
    reports.values().filter(|report| !report.reachable).find_map(|report| {
        let address = report.addr.as_ref().filter(|address| !asked.contains(*address))?;
        Some((report.id, address.clone()))
    })
}

/// Adds a node and the peers that it names to the reports.
fn add_report(reports: &mut BTreeMap<u64, NodeReport>, status: NodeStatus, address: &str) {
    for peer in &status.peers {
        let known = reports.entry(peer.id).or_insert_with(|| NodeReport::unknown(peer.id, peer.peer_addr.clone()));
        if known.addr.is_none() {
            known.addr.clone_from(&peer.addr);
        }

        // Both nodes report a missing addition, and it is the one without a cluster that waits.
        if peer.awaits_addition && status.member.is_some() {
            known.awaits_addition = true;
        } else if let Some(refusal) = peer.refusal.as_ref().filter(|_| known.peer_refusal.is_none()) {
            known.peer_refusal = Some(format!("node {} has no connection to it: {refusal}", status.id));
        }
    }

    let mut report = NodeReport::of(status, address);
    if let Some(known) = reports.remove(&report.id) {
        report.peer_refusal = known.peer_refusal;
        report.awaits_addition = known.awaits_addition;
    }
    reports.insert(report.id, report);
}

impl NodeReport {
    pub(crate) fn of(status: NodeStatus, address: &str) -> NodeReport {
        NodeReport {
            id: status.id,
            addr: Some(address.to_owned()),
            peer_addr: status.peer_addr,
            reachable: true,
            refusal: None,
            peer_refusal: None,
            awaits_addition: false,
            pid: Some(status.pid),
            role: Some(status.role),
            member: status.member,
            removed: Some(status.removed),
            term: Some(status.term),
            leader: status.leader,
            last: Some(status.last),
            committed: Some(status.committed),
            applied: Some(status.applied),
            hash_index: Some(status.hash_index),
            state_hash: Some(status.state_hash),
            cluster_id: status.cluster_id,
            feature_level: Some(status.feature_level),
            feature_level_known: Some(status.feature_level_known),
            store_level: Some(status.store_level),
            store_level_known: Some(status.store_level_known),
            upgrade_held_by: Some(status.upgrade_held_by),
            upgrade_on_request: Some(status.upgrade_on_request),
            clock_ahead_ms: Some(status.clock_ahead_ms),
            state_differs: Some(status.state_differs),
            states_undecided: Some(status.states_undecided),
            version: Some(status.version),
            lag: Some(status.lag),
            uptime_s: Some(status.uptime_s),
            role_reason: Some(status.role_reason),
            problems: Some(status.problems),
            disk_free_bytes: status.disk_free_bytes,
            memory: Some(status.memory),
            disk_low: status.disk_free_bytes.zip(status.disk_needed_bytes).map(|(free, needed)| free < needed),
            disk_full: Some(status.disk_full),
            archive: status.archive,
            open_to: status.open_to,
            peer_protection: status.peer_protection,
            cluster_keys: Some(status.cluster_keys),
            conditions: Some(status.conditions),
            members: Some(status.members),
            shard: status.shard,
        }
    }

    pub(crate) fn unknown(id: u64, peer_addr: String) -> NodeReport {
        NodeReport {
            id,
            addr: None,
            peer_addr,
            reachable: false,
            refusal: None,
            peer_refusal: None,
            awaits_addition: false,
            pid: None,
            role: None,
            member: None,
            removed: None,
            term: None,
            leader: None,
            last: None,
            committed: None,
            applied: None,
            hash_index: None,
            state_hash: None,
            cluster_id: None,
            feature_level: None,
            feature_level_known: None,
            store_level: None,
            store_level_known: None,
            upgrade_held_by: None,
            upgrade_on_request: None,
            clock_ahead_ms: None,
            state_differs: None,
            states_undecided: None,
            version: None,
            lag: None,
            uptime_s: None,
            role_reason: None,
            problems: None,
            disk_free_bytes: None,
            memory: None,
            disk_low: None,
            disk_full: None,
            archive: None,
            open_to: None,
            peer_protection: None,
            cluster_keys: None,
            conditions: None,
            members: None,
            shard: None,
        }
    }

    /// Whether anything has answered at one of its addresses.
    pub(crate) fn runs(&self) -> bool {
        self.reachable || self.awaits_addition || self.refusal.is_some() || self.peer_refusal.is_some()
    }

    /// Whether its cluster is below the level from which this release serves clients.
    pub(crate) fn is_below_floor(&self) -> bool {
        [self.feature_level, self.store_level].into_iter().flatten().any(|level| level < LEVEL_FLOOR)
    }

    /// The role in a table of a node that has not told its status.
    pub(crate) fn silent_role(&self) -> &'static str {
        if self.awaits_addition {
            "not a member"
        } else if self.runs() {
            "refused"
        } else {
            "unreachable"
        }
    }

    /// What keeps this node and the others apart although it runs, with the remedy.
    pub(crate) fn separation(&self) -> Option<String> {
        let NodeReport { id, peer_addr, .. } = self;
        if self.awaits_addition {
            return Some(format!("node {id} runs, and waits to be added: kv-node member add {id}={peer_addr}"));
        }
        self.peer_refusal.as_ref().map(|refusal| format!("node {id} answers at {peer_addr}, but {refusal}"))
    }

    /// The node's id and address, for messages.
    pub(crate) fn name(&self) -> String {
        format!("node {} ({})", self.id, self.addr.as_ref().unwrap_or(&self.peer_addr))
    }
}
