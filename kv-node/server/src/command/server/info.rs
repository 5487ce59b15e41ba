//! `INFO`: the state of the node for people and monitoring tools. Fields that Redis has keep their
//! names and meaning; the rest is in a section `Raft`.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::SystemTime;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_node_util::hex::hex;
use kv_node_util::memory::machine_bytes;
use kv_node_util::system::Usage;
use kv_repl::status::{ReplicaStatus, Stats};
use kv_repl::{NodeId, Role};
use kv_store::{Index, Space};

use super::saving::last_save_s;
use crate::clients::counts::Census;
use crate::command::spec::flags::ANY_TIME;
use crate::command::spec::{Argument, Category, CommandError, Group, Resuming};
use crate::command::table::Command;
use crate::command::{Action, Libraries};
use crate::monitor::counters::memory_corruptions;
use crate::monitor::status::databases::{self, Database};
use crate::monitor::status::memory::{MemoryStatus, MemoryUsage};
use crate::monitor::status::role_name;
use crate::node::Node;
use crate::node::client::Client;
use crate::node::options::split_address;
use crate::pubsub::subscriptions::Kind;
use crate::replication::peers::{is_online, is_reachable, lag, linked_leader};
use crate::{REDIS_VERSION, SERVER_NAME};

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "info",
    arity: -1,
    categories: Some(&[Category::Dangerous]),
    tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    flags: ANY_TIME,
    group: Group::Server,
    resuming: Some(Resuming::Alone),
    summary: "Returns this node's status and statistics.",
    arguments: &[Argument::string("section").optional_multiple()],
    run: info,
    ..Command::DEFAULT
}];

/// The modules of Redis whose commands are built in, with the versions that they follow. Libraries
/// and tools use these commands only if the server lists the module.
pub(super) const MODULES: [(&str, i64); 2] = [("ReJSON", 80800), ("search", 80000)];

/// Asking the system takes longer than the rest of its section. Redis asks once too.
static MACHINE_BYTES: LazyLock<u64> = LazyLock::new(|| machine_bytes().unwrap_or(0));

/// What the sections are made from.
struct Facts<'a> {
    node: &'a Node,
    is_sentinel: bool,
    /// The one that the client has selected.
    database: Space,
    status: Lazy<'a, ReplicaStatus>,
    stats: Lazy<'a, Stats>,
}

/// Only some sections need it.
type Lazy<'a, T> = LazyCell<T, &'a dyn Fn() -> T>;

type Section = fn(&mut Vec<u8>, &Facts<'_>);

const SECTIONS: [(&str, Section); 15] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", processor),
    ("Modules", modules),
    ("Errorstats", errors),
    ("Commandstats", commands),
    ("Latencystats", latencies),
    ("Cluster", cluster),
    ("Raft", raft),
    ("Databases", databases),
    ("Keyspace", keyspace),
];

const SECTIONS_OF_SENTINEL: [(&str, Section); 4] = [
    ("Server", server),
    ("Clients", clients),
    ("CPU", processor),
    ("Sentinel", |text, facts| text.extend(super::sentinel::info(facts.node).bytes())),
];

/// Sections that are shown only if they are requested, alone or with all others.
const LONG: [&str; 2] = ["Commandstats", "Latencystats"];

fn info(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let node = Arc::clone(&client.node);
    let is_sentinel = client.connection.is_sentinel();
    let database = client.database;
    let asked: Vec<Vec<u8>> = request[1..].iter().map(|section| section.to_ascii_lowercase()).collect();
    Action::report(move || {
        let status = || node.backend.status();
        let stats = || node.backend.stats();
        let facts = Facts { node: &node, is_sentinel, database, status: Lazy::new(&status), stats: Lazy::new(&stats) };
        let text = report(&facts, &asked).into();
        Ok(Frame::Verbatim { format: *b"txt", text })
    })
}

/// The text of the requested sections, given in lower case, or of all but the long ones if none is
/// requested.
fn report(facts: &Facts<'_>, asked: &[Vec<u8>]) -> Vec<u8> {
    let all = asked.iter().any(|section| matches!(&section[..], b"all" | b"everything"));
    let usual = asked.is_empty() || asked.iter().any(|section| section == b"default");
    let mut text = Vec::new();
    for (name, section) in if facts.is_sentinel { &SECTIONS_OF_SENTINEL[..] } else { &SECTIONS } {
        let is_asked = asked.iter().any(|asked| asked.eq_ignore_ascii_case(name.as_bytes()));
        if all || is_asked || usual && !LONG.contains(name) {
            if !text.is_empty() {
                text.extend(b"\r\n");
            }
            line(&mut text, format_args!("# {name}"));
            section(&mut text, facts);
        }
    }
    text
}

fn line(text: &mut Vec<u8>, line: std::fmt::Arguments<'_>) {
    write!(text, "{line}\r\n").expect("a vector takes all that is written to it");
}

fn field(text: &mut Vec<u8>, name: &str, value: impl std::fmt::Display) {
    line(text, format_args!("{name}:{value}"));
}

fn modules(text: &mut Vec<u8>, _: &Facts<'_>) {
    let rest = "api=1,filters=0,usedby=[],using=[],options=[]";
    for (name, version) in MODULES {
        field(text, "module", format_args!("name={name},ver={version},{rest}"));
    }
}

fn server(text: &mut Vec<u8>, Facts { node, is_sentinel, .. }: &Facts<'_>) {
    let uptime = node.replication.uptime().as_secs();
    field(text, "redis_version", REDIS_VERSION);
    field(text, "server_name", SERVER_NAME);
    field(text, "kv_version", env!("CARGO_PKG_VERSION"));
    field(text, "redis_mode", if *is_sentinel { "sentinel" } else { node.mode() });
    field(text, "os", std::env::consts::OS);
    field(text, "arch_bits", usize::BITS);
    field(text, "process_id", std::process::id());
    field(text, "run_id", &node.process.run_id);
    field(text, "tcp_port", node.options.sentinel_port.filter(|_| *is_sentinel).unwrap_or(node.client_port()));
    field(text, "server_time_usec", SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros());
    field(text, "uptime_in_seconds", uptime);
    field(text, "uptime_in_days", uptime / 86_400);
    field(text, "executable", std::env::current_exe().unwrap_or_default().display());
}

fn clients(text: &mut Vec<u8>, Facts { node, .. }: &Facts<'_>) {
    field(text, "connected_clients", node.counters.connections_open.load(Relaxed));
    field(text, "maxclients", node.options.clients_count_max);
    let census = Census::of(&node.connections);
    field(text, "blocked_clients", census.clients.blocked + census.paused);
    field(text, "client_recent_max_output_buffer", census.unread_bytes_max);
    field(text, "total_watched_keys", census.watched_keys);
    field(text, "tracking_clients", census.tracking);
    field(text, "pubsub_clients", census.clients.subscribers);
    field(text, "watching_clients", census.watching);
}

fn memory(text: &mut Vec<u8>, Facts { node, database, .. }: &Facts<'_>) {
    let MemoryStatus { formula, bytes_by_formula, limit_bytes } = MemoryStatus::of(node);
    let limit_bytes = limit_bytes.unwrap_or(0);
    let usage = MemoryUsage::of(node);
    for (name, bytes) in [
        ("used_memory", usage.used_bytes),
        ("used_memory_peak", usage.peak_bytes),
        ("used_memory_rss", usage.resident.used_bytes),
        ("used_memory_rss_peak", usage.resident.peak_bytes),
    ] {
        field(text, name, bytes);
        field(text, &format!("{name}_human"), for_humans(bytes));
    }
    field(text, "mem_fragmentation_ratio", format_args!("{:.2}", usage.resident_ratio()));
    field(text, "mem_fragmentation_bytes", usage.uncounted_bytes());
    field(text, "mem_clients_normal", node.buffers.bytes());
    field(text, "mem_allocator", "mimalloc");
    let system_bytes = *MACHINE_BYTES;
    field(text, "total_system_memory", system_bytes);
    field(text, "total_system_memory_human", for_humans(system_bytes));
    let counts = node.backend.with_state(|view| Libraries::of(view).counts());
    field(text, "number_of_libraries", counts.0);
    field(text, "number_of_functions", counts.1);
    // What counts for the limit: it does not depend on the allocator of a node.
    field(text, "used_memory_dataset", bytes_by_formula.get(&formula).unwrap_or(&0));
    for (formula, bytes) in &bytes_by_formula {
        field(text, &format!("used_memory_dataset_formula_{formula}"), bytes);
    }
    field(text, "maxmemory", limit_bytes);
    field(text, "maxmemory_human", for_humans(limit_bytes));
    field(text, "maxmemory_formula", formula);
    // Job queues read this field, to warn if their jobs can be evicted.
    field(text, "maxmemory_policy", node.eviction.policy_of(*database).name());
    field(text, "maxmemory_policy_cluster", node.eviction.policy().name());
}

/// A size in the units of Redis, which dashboards show as they are.
fn for_humans(bytes: u64) -> String {
    match bytes.checked_ilog(1024).unwrap_or(0).min(5) {
        0 => format!("{bytes}B"),
        power => {
            let unit = ["K", "M", "G", "T", "P"][power as usize - 1];
            format!("{:.2}{unit}", bytes as f64 / 1024_u64.pow(power) as f64)
        }
    }
}

/// The fields of RDB are about checkpoints, and those of the AOF about the log.
fn persistence(text: &mut Vec<u8>, Facts { node, status, stats, .. }: &Facts<'_>) {
    let verdict = |has_failed| if has_failed { "err" } else { "ok" };
    let last_save = verdict(status.has_checkpoint_failed || node.process.has_save_failed.load(Relaxed));
    let is_loading = status.cluster.is_none() || node.backend.is_loading() || node.replication.is_bootstrapping();
    field(text, "loading", u8::from(is_loading));
    field(text, "async_loading", 0);
    field(text, "rdb_changes_since_last_save", status.applied.get().saturating_sub(status.checkpoint.index.get()));
    field(text, "rdb_bgsave_in_progress", u8::from(node.counters.saves_running.load(Relaxed) > 0));
    field(text, "rdb_last_save_time", last_save_s(node));
    field(text, "rdb_last_bgsave_status", last_save);
    field(text, "rdb_saves", stats.checkpoints_written);
    field(text, "aof_enabled", 1);
    field(text, "aof_rewrite_in_progress", 0);
    field(text, "aof_rewrite_scheduled", 0);
    field(text, "aof_last_bgrewrite_status", last_save);
    field(text, "aof_last_write_status", verdict(node.backend.is_short_of_disk()));
    field(text, "aof_current_size", node.files.recent(stats.checkpoints_written).log_bytes);
}

fn stats(text: &mut Vec<u8>, Facts { node, .. }: &Facts<'_>) {
    let counters = &node.counters;
    field(text, "total_connections_received", counters.connections_accepted.load(Relaxed));
    field(text, "total_commands_processed", counters.commands.load(Relaxed));
    field(text, "instantaneous_ops_per_sec", node.history.requests_per_second());
    field(text, "total_net_input_bytes", counters.received_bytes.load(Relaxed));
    field(text, "total_net_output_bytes", counters.sent_bytes.load(Relaxed));
    field(text, "rejected_connections", counters.connections_refused.load(Relaxed));
    field(text, "expired_keys", node.backend.expired_count());
    field(text, "evicted_keys", node.eviction.evicted_count());
    field(text, "evicted_clients", node.buffers.evicted_count.load(Relaxed));
    let lookups = counters.lookups.by_database();
    field(text, "keyspace_hits", lookups.values().map(|hits| hits.found).sum::<u64>());
    field(text, "keyspace_misses", lookups.values().map(|hits| hits.missed).sum::<u64>());
    for (name, kind) in [
        ("pubsub_channels", Kind::Channel),
        ("pubsub_patterns", Kind::Pattern),
        ("pubsubshard_channels", Kind::ShardChannel),
    ] {
        field(text, name, node.pubsub.subscribed_count(kind));
    }
    let (keys_count, items_count, prefixes_count) = node.pubsub.listeners.lock().caches.counts();
    field(text, "tracking_total_keys", keys_count);
    field(text, "tracking_total_items", items_count);
    field(text, "tracking_total_prefixes", prefixes_count);
    field(text, "total_error_replies", counters.errors().values().sum::<u64>());
    for (name, count) in node.access.refusals.counters() {
        field(text, name, count);
    }
}

/// A follower reports the leader as its master, as a Redis replica would. Unlike one, it accepts
/// writes and forwards them.
fn replication(text: &mut Vec<u8>, Facts { node, status, .. }: &Facts<'_>) {
    if node.reports_as_primary() {
        field(text, "role", "master");
        field(text, "connected_slaves", 0);
    } else if status.role == Role::Leader {
        field(text, "role", "master");
        followers(text, status);
    } else {
        let leader = status.peers.iter().find(|peer| Some(peer.id) == status.leader);
        let (host, port) = split_address(leader.and_then(|peer| peer.client_address.as_deref()).unwrap_or_default());
        let (link, silent_s) = match linked_leader(status) {
            Some(leader) => ("up", leader.last_heard.unwrap_or_default().as_secs() as i64),
            None => ("down", -1),
        };
        field(text, "role", "slave");
        field(text, "master_host", host);
        field(text, "master_port", port);
        field(text, "master_link_status", link);
        field(text, "master_last_io_seconds_ago", silent_s);
        field(text, "master_sync_in_progress", u8::from(node.backend.is_loading()));
        field(text, "slave_repl_offset", status.applied);
        // Datadog's check fails without this field.
        let unlinked = node.history.note_leader(status);
        if linked_leader(status).is_none() {
            field(text, "master_link_down_since_seconds", unlinked.map_or(-1, |time| time.as_secs() as i64));
        }
        field(text, "slave_read_only", 0);
        field(text, "connected_slaves", 0);
    }
    field(text, "master_failover_state", "no-failover");
    field(text, "master_repl_offset", status.committed);
    let replicas = node.replicas.lines(status.applied);
    field(text, "redis_replicas", replicas.len());
    replicas.iter().enumerate().for_each(|(number, line)| field(text, &format!("redis_replica{number}"), line));
}

/// A follower that hangs is not counted, but keeps its line, so that alerts see its lag. Those
/// lines come last, because some tools read only as many as are counted.
fn followers(text: &mut Vec<u8>, status: &ReplicaStatus) {
    let connected = status.peers.iter().filter(|peer| peer.connected);
    let (online, offline): (Vec<_>, Vec<_>) = connected.partition(|peer| is_online(peer));
    field(text, "connected_slaves", online.len());
    for (number, peer) in online.into_iter().chain(offline).enumerate() {
        let (host, port) = split_address(peer.client_address.as_deref().unwrap_or_default());
        let state = if is_online(peer) { "online" } else { "offline" };
        let offset = peer.durable.map_or(0, Index::get);
        let lag_s = lag(peer).as_secs();
        line(text, format_args!("slave{number}:ip={host},port={port},state={state},offset={offset},lag={lag_s}"));
    }
}

fn processor(text: &mut Vec<u8>, _: &Facts<'_>) {
    let usage = Usage::now();
    for (name, time) in [("used_cpu_sys", usage.system_time), ("used_cpu_user", usage.user_time)] {
        field(text, name, format_args!("{:.6}", time.as_secs_f64()));
    }
}

fn errors(text: &mut Vec<u8>, Facts { node, .. }: &Facts<'_>) {
    for (code, count) in &*node.counters.errors() {
        // A script can choose any bytes. As in Redis, only those that structure the text change.
        text.extend(b"errorstat_");
        text.extend(code.iter().map(|byte| if b"#:\r\n".contains(byte) { b'_' } else { *byte }));
        line(text, format_args!(":count={count}"));
    }
}

fn commands(text: &mut Vec<u8>, Facts { node, .. }: &Facts<'_>) {
    for (name, totals) in node.catalog.names().zip(node.latencies.totals()) {
        if totals.count + totals.refused > 0 {
            let us = totals.time.as_micros();
            let count = totals.count;
            let us_each = totals.time.as_secs_f64() * 1e6 / count.max(1) as f64;
            let refused = totals.refused;
            let failed = totals.failed;
            line(
                text,
                format_args!(
                    "cmdstat_{name}:calls={count},usec={us},usec_per_call={us_each:.2},rejected_calls={refused},failed_calls={failed}"
                ),
            );
        }
    }
}

fn latencies(text: &mut Vec<u8>, Facts { node, .. }: &Facts<'_>) {
    for (name, number) in node.catalog.names().zip(0..) {
        let quantiles = [0.5, 0.99, 0.999].map(|part| node.latencies.quantile(number, part));
        if let [Some(p50), Some(p99), Some(p999)] = quantiles {
            line(text, format_args!("latency_percentiles_usec_{name}:p50={p50}.000,p99={p99}.000,p99.9={p999}.000"));
        }
    }
}

fn cluster(text: &mut Vec<u8>, Facts { node, .. }: &Facts<'_>) {
    field(text, "cluster_enabled", u8::from(node.has_cluster_clients()));
}

fn raft(text: &mut Vec<u8>, facts: &Facts<'_>) {
    raft_members(text, facts);
    raft_log(text, facts);
    let Facts { node, stats, .. } = facts;
    let handed_over = &node.counters.jobs_forwarded;
    let unanswered = &node.counters.jobs_unanswered;
    field(text, "proxy_reqs", stats.commands_forwarded + handed_over.load(Relaxed));
    field(text, "proxy_failed_reqs", stats.commands_forwarded_again + unanswered.load(Relaxed));
}

fn raft_members(text: &mut Vec<u8>, Facts { status, .. }: &Facts<'_>) {
    let yes_or_no = |is_so| if is_so { "yes" } else { "no" };
    // By id: while a member is replaced by another with its id, both vote.
    let voters: BTreeSet<NodeId> = status.configuration.all_voters().map(|member| member.id).collect();
    field(text, "node_id", status.me.id);
    field(text, "state", if status.cluster.is_some() { "up" } else { "waiting for the other nodes" });
    // Clients that find two fields `role` use the last one, and expect that of the section
    // Replication.
    if !text.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"role:")) {
        field(text, "role", role_name(status.role));
    }
    field(text, "raft_role", role_name(status.role));
    field(text, "is_voting", yes_or_no(status.configuration.is_voter(status.me)));
    field(text, "leader_id", status.leader.map_or(-1, |id| id.get().try_into().unwrap_or(i64::MAX)));
    field(text, "current_term", status.term);
    field(text, "num_nodes", status.peers.len() + 1);
    field(text, "num_voting_nodes", voters.len());
    for (number, peer) in status.peers.iter().enumerate() {
        let (host, port) = split_address(peer.client_address.as_deref().unwrap_or_default());
        let state = if is_reachable(peer) { "connected" } else { "disconnected" };
        let voting = yes_or_no(voters.contains(&peer.id));
        let connected_s = peer.last_connected.map_or(-1, |since| since.as_secs() as i64);
        let errors = peer.connections_failed;
        let successes = peer.connections_opened;
        line(
            text,
            format_args!(
                "node{number}:id={},state={state},voting={voting},addr={host},port={port},last_conn_secs={connected_s},\
                 conn_errors={errors},conn_oks={successes}",
                peer.id
            ),
        );
    }
}

fn raft_log(text: &mut Vec<u8>, Facts { node, status, stats, .. }: &Facts<'_>) {
    field(text, "log_entries", status.last.get().saturating_sub(status.base.get()));
    field(text, "current_index", status.last);
    field(text, "commit_index", status.committed);
    field(text, "last_applied_index", status.applied);
    field(text, "hash_index", status.hash_index);
    field(text, "state_hash", hex(&status.state_hash));
    field(text, "state_differences", stats.state_differences);
    field(text, "states_replaced", stats.states_replaced);
    field(text, "scrubs", stats.scrubs);
    field(text, "scrub_bytes", stats.scrub_bytes);
    field(text, "scrub_flaws", stats.scrub_flaws);
    field(text, "scrub_repairs", stats.scrub_repairs);
    field(text, "audits", stats.audits);
    field(text, "audit_bytes", stats.audit_bytes);
    field(text, "memory_corruptions", memory_corruptions(stats));
    field(text, "peer_address", &node.about.peer_address);
    let files = node.files.recent(stats.checkpoints_written);
    field(text, "file_size", files.log_bytes);
    field(text, "fsync_count", stats.log_syncs);
    field(text, "fsync_max_microseconds", stats.log_sync_us_max);
    field(text, "fsync_avg_microseconds", stats.log_sync_us_total.checked_div(stats.log_syncs).unwrap_or(0));
    field(text, "snapshots_written", stats.checkpoints_written);
    field(text, "snapshot_last_idx", status.checkpoint.index);
    field(text, "snapshot_last_term", status.checkpoint.term);
    if let Some(bytes) = files.checkpoint_bytes {
        field(text, "snapshot_last_size", bytes);
        field(text, "snapshot_last_time_secs", last_save_s(node));
    }
}

/// Exporters refuse the lines of `Keyspace` if they have more fields than in Redis.
fn databases(text: &mut Vec<u8>, Facts { node, .. }: &Facts<'_>) {
    for Database { number, keys, bytes, limit_bytes, policy, hits, misses, expired, evicted } in databases::in_use(node)
    {
        let limit_bytes = limit_bytes.unwrap_or(0);
        line(
            text,
            format_args!(
                "database{number}:keys={keys},used_memory={bytes},maxmemory={limit_bytes},maxmemory_policy={policy},\
                 hits={hits},misses={misses},expired_keys={expired},evicted_keys={evicted}"
            ),
        );
    }
}

fn keyspace(text: &mut Vec<u8>, Facts { node, .. }: &Facts<'_>) {
    let store = node.backend.fork();
    let spaces: Vec<_> =
        node.backend.with_state(|view| view.spaces().filter(|(space, _)| *space != Space::SYSTEM).collect());
    for (space, pairs) in spaces {
        let expires_count = match &store {
            Some((store, _)) => store.expiring_count_in(space),
            None => node.backend.expiring_count(),
        };
        field(text, &format!("db{space}"), format_args!("keys={},expires={expires_count},avg_ttl=0", pairs.count));
    }
}
