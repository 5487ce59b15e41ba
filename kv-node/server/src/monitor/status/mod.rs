//! The status of a node as JSON: the reply to `KV.STATUS`, which `kv-node status` and `kv-node
//! verify` read.

pub(crate) mod conditions;
pub(crate) mod databases;
pub(crate) mod endangered;
pub(crate) mod halt;
pub(crate) mod health;
pub(crate) mod import;
pub(crate) mod memory;
pub(crate) mod overview;
pub(crate) mod sampling;
pub(crate) mod setup;
pub(crate) mod shard;
mod totals;
pub(crate) mod usage;

use std::collections::BTreeMap;

use kv_node_archive::ArchiveStatus;
use kv_node_util::hex::hex;
use kv_repl::Role;
use kv_repl::health::Obstacle;
use kv_repl::status::{PeerProblem, PeerStatus, ReplicaStatus};
use serde::{Deserialize, Serialize};

use crate::monitor::status::conditions::Condition;
use crate::monitor::status::health::{is_disk_full, lag_entries, problems};
use crate::node::Node;
use crate::users::tls::peers::PeerProtection;

/// The status of a node, as the node itself reports it.
///
/// ```
/// fn is_leader(reply: &str) -> Result<bool, serde_json::Error> {
///     let status: kv_server::unstable::status::NodeStatus = serde_json::from_str(reply)?;
///     Ok(status.role == "leader")
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The id of the node.
    pub id: u64,
    /// Its address for clients.
    pub addr: String,
    /// Its address for the other nodes.
    pub peer_addr: String,
    /// Its process id.
    pub pid: u32,
    /// `leader`, `follower`, `candidate` or `pre_candidate`; `loading` while the node reads its
    /// data, and while a leader completes the bootstrap.
    pub role: String,
    /// `voter` or `learner`; `None` if the node is not a member of a cluster.
    pub member: Option<String>,
    /// Whether the node was removed from its cluster, as far as it knows.
    pub removed: bool,
    /// Its current term.
    pub term: u64,
    /// The id of the leader, if the node knows one.
    pub leader: Option<u64>,
    /// Index of the last entry in its log.
    pub last: u64,
    /// Index of the last entry that it knows to be committed.
    pub committed: u64,
    /// Index of the last entry that it has applied.
    pub applied: u64,
    /// The index up to which `state_hash` covers the state.
    pub hash_index: u64,
    /// The hash of the replicated state, in hexadecimal.
    pub state_hash: String,
    /// The id of its cluster, in hexadecimal; `None` before the cluster is bootstrapped.
    pub cluster_id: Option<String>,
    /// The version of `kv-node`.
    pub version: String,
    /// The other nodes.
    pub peers: Vec<PeerAddress>,
    /// The feature level of the cluster, which all its members support.
    pub feature_level: u16,
    /// The highest feature level that this node supports.
    pub feature_level_known: u16,
    /// The feature level of the cluster's store.
    pub store_level: u16,
    /// The highest feature level of the store that this node supports.
    pub store_level_known: u16,
    /// Ids of the members that keep the cluster from a higher level, because they are unreachable
    /// or run an older release.
    pub upgrade_held_by: Vec<u64>,
    /// Whether, as the leader, it raises the level only when `kv-node upgrade` asks for it.
    pub upgrade_on_request: bool,
    /// How far the clock of its machine is ahead of those of a majority of the nodes, in
    /// milliseconds; negative if it is behind.
    pub clock_ahead_ms: i64,
    /// How far the cluster time is ahead of the clocks of a majority, in milliseconds; negative if
    /// it is behind. It is zero unless these agree, and differ from it by more than ten seconds.
    // Release 0.1.6 does not send it.
    #[serde(default)]
    pub time_ahead_ms: i64,
    /// Whether its state differs from the majority's. It serves no one until it has the same state
    /// again.
    pub state_differs: bool,
    /// Whether, as the leader, it knows that the nodes have different states and that no majority
    /// has the same one.
    pub states_undecided: bool,
    /// How many entries it has not applied that the leader has committed.
    pub lag: u64,
    /// How long it has been running, in seconds.
    pub uptime_s: u64,
    /// Why it has its role. On a leader, this is the reason of the last election.
    pub role_reason: String,
    /// Why it cannot serve clients, one sentence for each reason; empty if it can.
    pub problems: Vec<String>,
    /// The free space on the disk of its data directory, in bytes; `None` if it is unknown.
    pub disk_free_bytes: Option<u64>,
    /// How far the archive of the cluster is; `None` if the node keeps none.
    pub archive: Option<ArchiveStatus>,
    /// The size of its data.
    pub memory: memory::MemoryStatus,
    /// The unfinished import, if there is one.
    pub import: Option<import::ImportStatus>,
    /// The space that it needs to go on for long: two checkpoints and a log segment. With less, it
    /// may soon refuse writes.
    pub disk_needed_bytes: Option<u64>,
    /// Whether its disk is full, so that it accepts at most commands that remove data.
    pub disk_full: bool,
    /// Which clients need neither a password nor a certificate: `nobody`, `loopback` (those on its
    /// own machine, as the cluster is in protected mode) or `anyone`. `None` while the node has no
    /// state.
    pub open_to: Option<String>,
    /// How its connections with other nodes are protected. `None` from an embedded server.
    pub peer_protection: Option<PeerProtection>,
    /// The fingerprints of its cluster keys, beginning with the one that it presents.
    pub cluster_keys: Vec<String>,
    /// What needs an operator, beside its `problems`.
    pub conditions: Vec<Condition>,
    /// The members in its configuration by id: `voter` or `learner`.
    pub members: BTreeMap<u64, String>,
    /// The number of its shard, in a sharded cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<u64>,
}

/// What a node knows of one of the others, in [`NodeStatus::peers`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PeerAddress {
    /// The id of the other node.
    pub id: u64,
    /// Its address for clients; `None` until it has connected once.
    pub addr: Option<String>,
    /// Its address for the other nodes.
    pub peer_addr: String,
    /// Whether the connection to it is open.
    pub connected: bool,
    /// Why there is no connection although something answers at its address, such as another
    /// cluster key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// Whether the only reason is that one of the two nodes waits to be added to the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_addition: bool,
}

impl PeerAddress {
    fn of(peer: &PeerStatus) -> PeerAddress {
        let problem = peer.problem.as_ref().filter(|_| !peer.connected);
        PeerAddress {
            id: peer.id.get(),
            addr: peer.client_address.clone(),
            peer_addr: peer.peer_address.clone(),
            connected: peer.connected,
            refusal: match problem {
                None | Some(PeerProblem::Unreachable { .. }) => None,
                Some(PeerProblem::Refused { reason }) => Some(reason.clone()),
                Some(other) => Some(other.to_string()),
            },
            awaits_addition: problem.is_some_and(PeerProblem::awaits_addition),
        }
    }
}

impl NodeStatus {
    /// Parses the reply to `KV.STATUS`. Callers in other crates share this one copy of the parser.
    pub fn from_json(json: &[u8]) -> Option<NodeStatus> {
        serde_json::from_slice(json).ok()
    }

    /// The current status of `node`.
    pub fn of(node: &Node) -> NodeStatus {
        let status: ReplicaStatus = node.backend.status();
        // A script that has waited for a leader expects a cluster that survives the loss of a node.
        let is_loading =
            node.backend.is_loading() || status.role == Role::Leader && node.replication.is_bootstrapping();
        NodeStatus {
            id: status.me.id.get(),
            addr: node.client_address().to_owned(),
            peer_addr: node.about.peer_address.clone(),
            pid: std::process::id(),
            role: if is_loading { "loading" } else { role_name(status.role) }.to_owned(),
            member: member_name(&status).map(str::to_owned),
            removed: status.obstacle == Some(Obstacle::Removed),
            term: status.term.get(),
            leader: status.leader.map(|id| id.get()),
            last: status.last.get(),
            committed: status.committed.get(),
            applied: status.applied.get(),
            hash_index: status.hash_index.get(),
            state_hash: hex(&status.state_hash),
            cluster_id: status.cluster.map(|id| hex(&id)),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            peers: status.peers.iter().map(PeerAddress::of).collect(),
            feature_level: status.configuration.levels().replication,
            feature_level_known: status.levels_known.replication,
            store_level: status.configuration.levels().machine,
            store_level_known: status.levels_known.machine,
            upgrade_held_by: status.level_held_by.iter().map(|id| id.get()).collect(),
            upgrade_on_request: node.options.holds_upgrade,
            clock_ahead_ms: status.clock_ahead_ms,
            time_ahead_ms: status.time_ahead_ms,
            state_differs: node.backend.obstacle() == Some(Obstacle::Diverged),
            states_undecided: status.states_undecided,
            lag: lag_entries(&status),
            uptime_s: node.replication.uptime().as_secs(),
            role_reason: status.cause.to_string(),
            problems: problems(node),
            memory: memory::MemoryStatus::of(node),
            import: import::ImportStatus::of(node),
            archive: node.options.archive.as_ref().map(|archive| archive.status()),
            disk_free_bytes: status.disk.map(|disk| disk.free_bytes),
            disk_needed_bytes: status.disk.map(|disk| disk.needed_bytes),
            disk_full: is_disk_full(node, &status),
            open_to: node.access.open_to().map(|open_to| open_to.name().to_owned()),
            peer_protection: node.options.peer_security.protection(),
            cluster_keys: node.options.peer_security.key_fingerprints(),
            conditions: conditions::of(node),
            members: members(&status),
            shard: node.options.shard.as_ref().map(|options| options.shard),
        }
    }
}

fn members(status: &ReplicaStatus) -> BTreeMap<u64, String> {
    // Voters last: a voter that has lost its disk is a learner too, until it has caught up.
    let learners = status.configuration.learners().iter().map(|learner| (learner.id, "learner"));
    let all = learners.chain(status.configuration.all_voters().map(|voter| (voter.id, "voter")));
    all.map(|(id, place)| (id.get(), place.to_owned())).collect()
}

fn member_name(status: &ReplicaStatus) -> Option<&'static str> {
    let is_voter = status.configuration.is_voter(status.me);
    // The log of a removed node may still name it.
    let is_member = status.configuration.is_member(status.me) && status.obstacle != Some(Obstacle::Removed);
    is_member.then_some(if is_voter { "voter" } else { "learner" })
}

/// The name of a role in the status and in `INFO`.
pub(crate) fn role_name(role: Role) -> &'static str {
    match role {
        Role::Follower => "follower",
        Role::PreCandidate => "pre_candidate",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
    }
}
