//! The conditions that need an operator, beside those that fail `/readyz`.
//!
//! [`ALL`] is the only list of them. `kv-node status`, the log, the metric `kv_condition`, the
//! alerts and the status page are made from it, so a new row appears in all five.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, SystemTime};

use kv_node_archive::ArchiveStatus;
use kv_node_util::memory::{anonymous_bytes, cgroup_limit_bytes};
use kv_node_util::units::{show_bytes, show_seconds};
use kv_repl::NodeId;
use kv_repl::health::{Halt, Obstacle};
use kv_repl::status::{PeerProblem, ReplicaStatus};
use kv_store::Space;
use kv_store::unstable::Slots;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use crate::monitor::certificates::{self, Chain, Port};
use crate::monitor::counters::memory_corruptions;
use crate::monitor::status::databases::Fill;
use crate::monitor::status::halt;
use crate::monitor::status::health::is_disk_full;
use crate::monitor::status::import::ImportStatus;
use crate::node::Node;
use crate::node::startup::{empty_start, rollback};
use crate::shards::map::{unarchived_shards, unavailable_slots};
use crate::shards::ownership::{CONTESTED, Ownership, Stage};
use crate::users::tls::peers::PeerProtection;

/// Clients are affected now.
const CRITICAL: &str = "critical";
/// Clients will be affected unless an operator acts.
const WARNING: &str = "warning";

/// A clock that differs by more is wrong.
pub const CLOCK_DIFFERENCE_MS_MAX: i64 = 1000;
/// The part of a limit from which it is near.
const NEAR: f64 = 0.9;
/// The same for the memory of a container. A checkpoint can take the rest.
const CONTAINER_NEAR: f64 = 0.85;
/// How long a refused write counts.
const REFUSAL_TIME: Duration = Duration::from_secs(60);
/// How long a repaired corruption counts: an operator should see it the next morning.
const CORRUPTION_TIME: Duration = Duration::from_secs(24 * 3600);
/// How long a condition must be absent before the log says so. One that flaps has one line.
const CLEARED_AFTER: Duration = Duration::from_secs(60);

/// A row of [`ALL`]: the name, the severity, and what finds the message while the condition holds.
struct Rule(&'static str, &'static str, fn(&Facts) -> Option<String>);

/// Names stay as they are: alerts use them.
const ALL: &[Rule] = &[
    Rule("halted", CRITICAL, halted),
    Rule("started_empty", CRITICAL, started_empty),
    Rule("rolled_back", CRITICAL, rolled_back),
    Rule("memory_full", CRITICAL, memory_full),
    Rule("memory_high", WARNING, memory_high),
    Rule("database_full", CRITICAL, database_full),
    Rule("database_high", WARNING, database_high),
    Rule("container_memory_high", WARNING, container_memory_high),
    Rule("disk_full", CRITICAL, disk_full),
    Rule("disk_low", WARNING, disk_low),
    Rule("disk_corruption", WARNING, disk_corruption),
    Rule("memory_corruption", CRITICAL, memory_corruption),
    Rule("certificate_expired", CRITICAL, certificate_expired),
    Rule("certificate_expiring", WARNING, certificate_expiring),
    Rule("peer_transition", WARNING, peer_transition),
    Rule("other_cluster", WARNING, other_cluster),
    // Any client can pose as a proxy, so it must not page an operator.
    Rule("proxies_stranded", WARNING, proxies_stranded),
    Rule("states_undecided", CRITICAL, states_undecided),
    Rule("cluster_time_wrong", CRITICAL, |facts| cluster_time_text(facts.status.time_ahead_ms)),
    Rule("clock_skew", WARNING, clock_skew),
    Rule("client_limit", WARNING, client_limit),
    Rule("search_unindexed", WARNING, search_unindexed),
    Rule("archive_behind", WARNING, archive_behind),
    Rule("archive_problem", WARNING, archive_problem),
    Rule("shard_unarchived", WARNING, shard_unarchived),
    Rule("slots_unavailable", CRITICAL, slots_unavailable),
    Rule("slots_contested", CRITICAL, slots_contested),
    Rule("shard_halted", CRITICAL, shard_halted),
    Rule("shard_stranger", WARNING, shard_stranger),
    Rule("shard_isolated", WARNING, shard_isolated),
    Rule("move_failing", WARNING, move_failing),
    Rule("import_running", WARNING, |facts| import(facts, false)),
    Rule("import_abandoned", CRITICAL, |facts| import(facts, true)),
];

/// Something that needs an operator, in
/// [`NodeStatus::conditions`](crate::monitor::status::NodeStatus::conditions).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Condition {
    /// Its name, such as `memory_full`.
    pub name: String,
    /// `critical` if clients are affected, otherwise `warning`.
    pub severity: String,
    /// What is wrong, and what to do.
    pub message: String,
}

/// The conditions that hold on a node now. Cheap, and needs no other node.
pub(crate) fn of(node: &Node) -> Vec<Condition> {
    let facts = Facts::of(node);
    let find = |Rule(name, severity, find): &Rule| {
        Some(Condition { name: (*name).to_owned(), severity: (*severity).to_owned(), message: find(&facts)? })
    };
    ALL.iter().filter_map(find).collect()
}

/// The names and severities of all conditions.
pub(crate) fn names() -> impl Iterator<Item = (&'static str, &'static str)> {
    ALL.iter().map(|Rule(name, severity, _)| (*name, *severity))
}

/// What the rules look at.
struct Facts {
    id: NodeId,
    status: ReplicaStatus,
    /// Present if data that cannot make room is near the limit of the cluster.
    high_memory: Option<Fill>,
    /// The databases that are near a limit of their own, at which their writes are refused.
    high_databases: Vec<(Space, Fill)>,
    /// `maxmemory`.
    memory_limit_bytes: u64,
    has_refused_write: bool,
    /// The anonymous memory of the process, and the limit of its cgroup.
    container_memory: Option<(u64, u64)>,
    is_disk_full: bool,
    had_disk_corruption: bool,
    had_memory_corruption: bool,
    certificates: BTreeMap<Port, Chain>,
    peer_protection: Option<PeerProtection>,
    /// The slots of other shards that are not available, if this node's own has a leader.
    unavailable_slots: Slots,
    /// The ownership of this node's shard, if it has confirmed that.
    ownership: Option<Ownership>,
    strangers: Vec<String>,
    conflicts: Vec<String>,
    /// Whether no other shard has answered since this node started.
    is_isolated: bool,
    /// Why the move that this node leads does not go on.
    move_obstacle: Option<String>,
    clients_count: u64,
    clients_count_max: u64,
    /// The documents that stay outside of the tables of their search indexes.
    unindexed_count: u64,
    archive: ArchiveStatus,
    unarchived_shards: Vec<u64>,
    halt: Option<Halt>,
    empty_start: empty_start::Stage,
    is_rolled_back: bool,
    import: Option<ImportStatus>,
    /// Another cluster that proxies keep to, and their number.
    stranded_proxies: Option<(String, usize)>,
}

impl Facts {
    fn of(node: &Node) -> Facts {
        let status = node.backend.status();
        let stats = node.backend.stats();
        let now = Instant::now();
        let memory = node.replication.with_store(Fill::of_cluster).flatten();
        let mut high_databases = node.replication.with_store(Fill::of_databases).unwrap_or_default();
        high_databases.retain(|(_, fill)| is_near(fill.used_bytes, fill.limit_bytes));
        let refusals = node.counters.errors().get(&b"OOM"[..]).copied().unwrap_or(0);
        let seen = &node.incidents;
        let flaws = stats.scrub_flaws + stats.entries_repaired + stats.checkpoints_skipped;
        let rules = node.access.rules.current();
        let own = rules.ownership.as_ref().filter(|own| status.leader.is_some() && own.confirmed_stage().is_live());
        let host = node.shards.as_ref().map(|shards| shards.host());
        let moving = node
            .shards
            .as_ref()
            .filter(|_| status.leader == Some(status.me.id) && own.is_some_and(|own| own.outgoing.is_some()));
        Facts {
            unavailable_slots: own.map(|_| unavailable_slots(&node.shard_map())).unwrap_or_default(),
            ownership: rules.ownership.clone(),
            strangers: host.map(|host| host.strangers()).unwrap_or_default(),
            conflicts: host.map(|host| host.conflicts()).unwrap_or_default(),
            is_isolated: host.is_some_and(|host| host.memory().gate.is_isolated()),
            move_obstacle: moving.and_then(|shards| shards.steward.progress.lock().obstacle.clone()),
            id: status.me.id,
            high_memory: memory.filter(|fill| is_near(fill.used_bytes, fill.limit_bytes)),
            high_databases,
            memory_limit_bytes: node.replication.with_store(|store| store.memory_limit_bytes()).flatten().unwrap_or(0),
            has_refused_write: seen.refusals.has_grown(refusals, now, REFUSAL_TIME),
            container_memory: cgroup_limit_bytes().map(|limit| (anonymous_bytes(), limit)),
            is_disk_full: is_disk_full(node, &status),
            had_disk_corruption: seen.disk.has_grown(flaws, now, CORRUPTION_TIME),
            had_memory_corruption: seen.memory.has_grown(memory_corruptions(&stats), now, CORRUPTION_TIME),
            certificates: certificates::in_use(),
            peer_protection: node.options.peer_security.protection(),
            clients_count: node.counters.connections_open.load(Relaxed),
            clients_count_max: node.options.clients_count_max as u64,
            unindexed_count: node.indexes.statuses().iter().map(|index| index.outside).sum(),
            archive: node.options.archive.as_ref().map(|archive| archive.status()).unwrap_or_default(),
            unarchived_shards: host.map(|_| unarchived_shards(&node.shard_map())).unwrap_or_default(),
            halt: node.backend.replica().and_then(|replica| replica.health().halt()),
            empty_start: node.replication.empty_start(),
            is_rolled_back: node.replication.rollback_guard() == rollback::Guard::Held,
            import: ImportStatus::of(node),
            stranded_proxies: node.proxies.most_awaited(),
            status,
        }
    }
}

fn import(facts: &Facts, is_abandoned: bool) -> Option<String> {
    facts.import.as_ref().filter(|import| import.is_abandoned() == is_abandoned).map(ImportStatus::message)
}

fn is_near(used: u64, limit: u64) -> bool {
    used as f64 >= limit as f64 * NEAR
}

fn slots_unavailable(Facts { unavailable_slots: slots, .. }: &Facts) -> Option<String> {
    (!slots.is_empty()).then(|| format!("the slots {slots} have no shard with a leader: see kv-node shard status"))
}

fn slots_contested(facts: &Facts) -> Option<String> {
    let own = facts.ownership.as_ref().filter(|own| own.confirmed_stage().is_live())?;
    let slots = &own.withheld | &own.claims.held_by(CONTESTED);
    let own =
        (!slots.is_empty()).then(|| format!("two shards have claimed the slots {slots}: see kv-node shard status"));
    joined(own.into_iter().chain(facts.conflicts.iter().cloned()))
}

/// A shard that was never added, or was emptied and removed, affects no client.
fn is_harmless(own: &Ownership) -> bool {
    matches!(own.confirmed_stage(), Stage::NotAdded | Stage::Removed) && own.withheld.is_empty()
}

fn outside_text(own: &Ownership) -> Option<String> {
    own.confirmed_stage().advice().map(|advice| format!("shard {} {advice}", own.shard))
}

fn shard_halted(facts: &Facts) -> Option<String> {
    facts.ownership.as_ref().filter(|own| !is_harmless(own)).and_then(outside_text)
}

fn shard_stranger(facts: &Facts) -> Option<String> {
    let own = facts.ownership.as_ref().filter(|own| is_harmless(own)).and_then(outside_text);
    joined(own.into_iter().chain(facts.strangers.iter().cloned()))
}

fn shard_isolated(Facts { id, is_isolated, .. }: &Facts) -> Option<String> {
    is_isolated.then(|| {
        format!("node {id} has reached no other shard, so its slots, users and settings may be out of date: start the others")
    })
}

fn move_failing(facts: &Facts) -> Option<String> {
    facts.move_obstacle.as_ref().map(|obstacle| format!("a move of slots is held up: {obstacle}"))
}

/// It names no keys, because the status needs no password.
fn halted(Facts { id, halt, .. }: &Facts) -> Option<String> {
    let Halt { entry, command, .. } = halt.as_ref()?;
    let index = entry.index;
    let command = halt::commands_of(command);
    Some(format!(
        "node {id} has died twice while applying entry {index} ({command}), and has halted: restart a node with more \
         memory, or run kv-node skip-entry {index}"
    ))
}

fn started_empty(facts: &Facts) -> Option<String> {
    let empty_start::Stage::Unconfirmed(history) = &facts.empty_start else { return None };
    Some(format!(
        "the cluster began empty, but its archive has the earlier history {history}: if its disks were lost or not \
         mounted, bring the data back as in docs/runbooks.md. If it is meant to be empty, run kv-node start-empty"
    ))
}

fn rolled_back(facts: &Facts) -> Option<String> {
    facts.is_rolled_back.then(|| rollback::HELD.to_owned())
}

/// A write is refused if it would exceed the limit, so the data usually stays just below it.
fn is_full(facts: &Facts, high: Fill) -> bool {
    high.used_bytes >= high.limit_bytes || facts.has_refused_write
}

fn memory_full(facts: &Facts) -> Option<String> {
    facts.high_memory.filter(|fill| is_full(facts, *fill))?;
    Some(format!(
        "the data has reached the memory limit of {}, so writes fail with OOM: delete keys, or raise maxmemory",
        show_bytes(facts.memory_limit_bytes)
    ))
}

fn memory_high(facts: &Facts) -> Option<String> {
    facts.high_memory.filter(|_| memory_full(facts).is_none())?;
    let limit = show_bytes(facts.memory_limit_bytes);
    Some(format!("the data is near the memory limit of {limit}: delete keys, or raise maxmemory"))
}

fn database_full(facts: &Facts) -> Option<String> {
    let (database, fill) = facts.high_databases.iter().find(|(_, fill)| is_full(facts, *fill))?;
    Some(format!(
        "database {database} has reached its limit of {}, so its writes fail with OOM: delete keys, or raise it in \
         maxmemory-databases",
        show_bytes(fill.limit_bytes)
    ))
}

fn database_high(facts: &Facts) -> Option<String> {
    let (database, fill) = facts.high_databases.iter().find(|(_, fill)| !is_full(facts, *fill))?;
    let limit = show_bytes(fill.limit_bytes);
    Some(format!("database {database} is near its limit of {limit}: delete keys, or raise it in maxmemory-databases"))
}

fn container_memory_high(facts: &Facts) -> Option<String> {
    let (_, limit) = facts.container_memory.filter(|(used, limit)| *used as f64 >= *limit as f64 * CONTAINER_NEAR)?;
    Some(format!(
        "node {} is near its container's memory limit of {}, at which the system kills it: raise that limit, or set \
         maxmemory to half of it",
        facts.id,
        show_bytes(limit)
    ))
}

fn disk_full(facts: &Facts) -> Option<String> {
    facts.is_disk_full.then(|| disk_full_text(facts.id.get()))
}

fn disk_low(facts: &Facts) -> Option<String> {
    let disk = facts.status.disk.filter(|disk| disk.is_low() && !facts.is_disk_full)?;
    Some(disk_low_text(facts.id.get(), disk.free_bytes))
}

fn disk_corruption(Facts { id, had_disk_corruption, .. }: &Facts) -> Option<String> {
    had_disk_corruption.then(|| {
        format!("node {id} found corruption on its disk within the last day. It repairs the data, but check the disk")
    })
}

fn memory_corruption(Facts { id, had_memory_corruption, .. }: &Facts) -> Option<String> {
    had_memory_corruption.then(|| {
        format!("node {id} found corruption in its memory within the last day, and reloaded its data: test the memory")
    })
}

fn certificate_expired(Facts { id, certificates, .. }: &Facts) -> Option<String> {
    let now = SystemTime::now();
    joined(certificates.iter().filter_map(|(port, chain)| {
        let own = format!("--{}-cert of node {id}", port.name());
        if chain.own.not_after < now {
            return Some(format!("{own} has expired, so new connections fail: replace the file"));
        }
        let advice = "get a certificate from a new CA";
        let message = format!("a CA of {own} has expired, so connections that check the CA fail: {advice}");
        chain.has_expired_issuer(now).then_some(message)
    }))
}

fn certificate_expiring(Facts { id, certificates, .. }: &Facts) -> Option<String> {
    let now = SystemTime::now();
    joined(certificates.iter().filter_map(|(port, chain)| {
        let own = format!("--{}-cert of node {id}", port.name());
        let own_left = certificates::overdue(&chain.own, now);
        match chain.overdue_issuer(now) {
            Some(left) if own_left.is_none_or(|own_left| left <= own_left) => {
                let left = show_seconds(left.as_secs());
                Some(format!("a CA of {own} expires in {left}: get a certificate from a new CA"))
            }
            _ => Some(format!("{own} expires in {}: renew it", show_seconds(own_left?.as_secs()))),
        }
    }))
}

fn peer_transition(Facts { id, peer_protection, .. }: &Facts) -> Option<String> {
    (*peer_protection == Some(PeerProtection::Transition)).then(|| {
        format!(
            "node {id} still accepts peers without a cluster key or certificate: once all nodes have one, restart it \
             without --peer-transition"
        )
    })
}

fn other_cluster(Facts { id, status, .. }: &Facts) -> Option<String> {
    let strangers = status.peers.iter().filter(|peer| peer.problem.as_ref().is_some_and(PeerProblem::is_other_cluster));
    let named = joined(strangers.map(|peer| format!("node {} at {}", peer.id, peer.peer_address)));
    let named =
        named.or_else(|| (status.obstacle == Some(Obstacle::OtherCluster)).then(|| "see its log".to_owned()))?;
    Some(format!("node {id} has peers of another cluster ({named}): correct --peers or --dir"))
}

fn proxies_stranded(facts: &Facts) -> Option<String> {
    let (cluster, count) = facts.stranded_proxies.as_ref()?;
    Some(format!(
        "proxies ({count}) do not use this cluster, because they keep to cluster {cluster}: if this one replaces it, run \
         kv-node declare-successor {cluster}, or restart them. If it is a drill, take it off their addresses"
    ))
}

fn states_undecided(facts: &Facts) -> Option<String> {
    facts.status.states_undecided.then(|| UNDECIDED_TEXT.to_owned())
}

fn clock_skew(facts: &Facts) -> Option<String> {
    clock_skew_text(facts.id.get(), facts.status.clock_ahead_ms)
}

fn client_limit(Facts { id, clients_count, clients_count_max, .. }: &Facts) -> Option<String> {
    is_near(*clients_count, *clients_count_max).then(|| {
        format!(
            "node {id} is near its limit of {clients_count_max} clients: raise --max-clients and the open file limit"
        )
    })
}

/// It names no index, because the status needs no password.
fn search_unindexed(Facts { id, unindexed_count, memory_limit_bytes, .. }: &Facts) -> Option<String> {
    let advice = match memory_limit_bytes {
        0 => "split the largest texts, or raise --max-request-memory",
        _ => "run FT.ALTER with MEMORYFORMULA 2, index fewer fields, split texts of over 1 MiB, or remove maxmemory",
    };
    (*unindexed_count > 0).then(|| {
        format!(
            "the search tables of node {id} have no room for {unindexed_count} of their documents, which every search \
             reads: see docs_outside_tables in FT.INFO, and {advice}"
        )
    })
}

fn archive_behind(facts: &Facts) -> Option<String> {
    facts.archive.behind.then(|| "the archive lacks recent writes, which are lost if all nodes are lost".to_owned())
}

fn archive_problem(Facts { id, archive, .. }: &Facts) -> Option<String> {
    archive.problem.as_ref().map(|problem| format!("node {id} has a problem with the archive: {problem}"))
}

fn shard_unarchived(facts: &Facts) -> Option<String> {
    joined(facts.unarchived_shards.iter().map(|shard| unarchived_text(*shard)))
}

fn joined(parts: impl Iterator<Item = String>) -> Option<String> {
    parts.reduce(|all, next| format!("{all}; {next}"))
}

const UNDECIDED_TEXT: &str = "the nodes have different states, and no majority agrees: start the nodes that \
     are down. kv-node verify lists the keys";

pub fn unarchived_text(shard: u64) -> String {
    format!(
        "shard {shard} has no archive, so point-in-time recovery does not cover its keys: restart its nodes with the \
         --archive of the other shards"
    )
}

fn disk_full_text(id: u64) -> String {
    format!("the disk of node {id} is full: free space on it, or delete data")
}

fn disk_low_text(id: u64, free_bytes: u64) -> String {
    let free = show_bytes(free_bytes);
    format!("the disk of node {id} is nearly full ({free} free): free space before the node refuses writes")
}

fn clock_skew_text(id: u64, ahead_ms: i64) -> Option<String> {
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    let seconds = ahead_ms.unsigned_abs() as f64 / 1000.0;
    (ahead_ms.abs() > CLOCK_DIFFERENCE_MS_MAX)
        .then(|| format!("the clock of node {id} is {seconds:.1} s {direction} the majority's: correct it"))
}

pub fn cluster_time_text(ahead_ms: i64) -> Option<String> {
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    let seconds = ahead_ms.unsigned_abs() / 1000;
    (ahead_ms != 0).then(|| {
        format!(
            "the cluster time is {seconds} s {direction} the clocks of a majority of the nodes. If these are right, \
             leave them: the time steps to them once the cluster can write, and its upgrade is complete \
             (kv-node upgrade)"
        )
    })
}

/// The conditions that the log has reported, each with the time at which it last held.
#[derive(Debug, Default)]
pub(super) struct Logged(BTreeMap<String, Instant>);

impl Logged {
    /// Logs what has changed. Returns the messages of the new conditions.
    pub(super) fn update(&mut self, present: Vec<Condition>, now: Instant) -> Vec<String> {
        let mut raised = Vec::new();
        for Condition { name, severity, message } in present {
            if self.0.insert(name.clone(), now).is_none() {
                warn!(condition = name, severity, "{message}");
                raised.push(message);
            }
        }
        for (name, _) in self.0.extract_if(.., |_, held| now.duration_since(*held) >= CLEARED_AFTER) {
            info!(condition = name, "the condition has cleared");
        }
        raised
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::incidents::Growth;

    #[test]
    fn an_incident_counts_for_a_while() {
        let (growth, start) = (Growth::default(), Instant::now());
        // `CONFIG RESETSTAT` sets the count back at 90 s.
        for (at_s, count, expected) in
            [(0, 0, false), (1, 2, true), (60, 2, true), (61, 2, false), (90, 0, false), (91, 1, true)]
        {
            assert_eq!(growth.has_grown(count, start + Duration::from_secs(at_s), REFUSAL_TIME), expected, "{at_s}");
        }
    }

    #[test]
    fn a_condition_that_flaps_is_logged_once() {
        let (mut logged, start) = (Logged::default(), Instant::now());
        let one = Condition { name: "memory_full".into(), severity: CRITICAL.into(), message: "full".into() };
        for (at_s, holds, lines) in [(0, true, 1), (2, false, 0), (4, true, 0), (64, false, 0), (66, true, 1)] {
            let present = holds.then(|| one.clone()).into_iter().collect();
            assert_eq!(logged.update(present, start + Duration::from_secs(at_s)).len(), lines, "{at_s}");
        }
    }

    #[test]
    fn the_manual_explains_each_condition() {
        let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/monitoring.md")).unwrap();
        for Rule(name, severity, _) in ALL {
            assert!(page.contains(&format!("| `{name}` | {severity} |")), "{name}");
        }
    }
}
