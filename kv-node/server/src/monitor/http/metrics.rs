//! The metrics of a node. A metric keeps its name: dashboards and alerts use it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use kv_node_archive::ArchiveStatus;
use kv_repl::Role;
use kv_repl::status::{ReplicaStatus, Stats};
use kv_store::unstable::ReadViewExt;

use super::Source;
use super::text::Page;
use crate::clients::counts::Clients;
use crate::command;
use crate::command::search::indexes::IndexStatus;
use crate::monitor::certificates;
use crate::monitor::counters::memory_corruptions;
use crate::monitor::status::conditions;
use crate::monitor::status::databases::{self, Database};
use crate::monitor::status::health::{checks, is_disk_full, lag_entries};
use crate::monitor::status::import::{ImportStatus, STATES};
use crate::node::Node;
use crate::replication::backend::since_1970_ms;
use crate::shards::map::unavailable_slots;

/// All metrics of a node. It holds no lock for longer than it takes to copy some numbers.
pub(super) async fn page(source: &Source) -> String {
    let node = &*source.node;
    let mut page = Page::default();
    let status = node.backend.status();
    let stats = node.backend.stats();
    about(&mut page, node);
    raft(&mut page, &status, &stats);
    peers(&mut page, &status, node.replication.followers_lag().await);
    log(&mut page, &stats);
    // Without them if the disk does not answer, since 0 would be wrong.
    if let Some(stored) = source.disk.stored().await {
        page.gauge("kv_log_bytes", "Size of the log on disk.", stored.log_bytes);
        page.gauge("kv_checkpoint_bytes", "Size of the checkpoints on disk.", stored.checkpoint_bytes);
    }
    // The node looks at this itself, from time to time.
    if let Some(disk) = status.disk {
        page.gauge("kv_disk_free_bytes", "Free disk space for the data directory.", disk.free_bytes);
        let help = "Whether disk space is low: the next checkpoints may not fit.";
        page.gauge("kv_disk_low", help, u8::from(disk.is_low()));
    }
    let help = "Whether the disk is full. If so, the node refuses commands that add data, or all writes.";
    page.gauge("kv_disk_full", help, u8::from(is_disk_full(node, &status)));
    data(&mut page, node);
    databases(&mut page, node);
    indexes(&mut page, node);
    archive(&mut page, node);
    import(&mut page, node);
    shards(&mut page, node);
    requests(&mut page, node);
    page.into_text()
}

fn about(page: &mut Page, node: &Node) {
    let version = [(env!("CARGO_PKG_VERSION"), 1)];
    page.labelled("gauge", ["kv_build_info", "Version of the kv-node binary.", "version"], version);
    let started_s = node.started_at_ms as f64 / 1000.0;
    page.gauge("kv_start_time_seconds", "Start time of the node, in seconds since the Unix epoch.", started_s);
    let checks = checks(node).into_iter().map(|check| (check.name, u8::from(check.problem.is_none())));
    page.labelled("gauge", ["kv_healthcheck", "Whether a /readyz health check passes.", "name"], checks);
    let present = conditions::of(node);
    let holds = |name: &str| u8::from(present.iter().any(|condition| condition.name == name));
    let all = conditions::names().map(|(name, severity)| (name, severity, holds(name)));
    page.gauge_by_two(["kv_condition", "Whether a condition that needs an operator holds.", "name", "severity"], all);
    let ends =
        certificates::in_use().into_iter().map(|(port, one)| (port.name(), since_1970_ms(one.own.not_after) / 1000));
    let help = "When the certificate of a port expires, in seconds since the Unix epoch.";
    page.labelled("gauge", ["kv_certificate_expiry_timestamp_seconds", help, "port"], ends);
}

fn raft(page: &mut Page, status: &ReplicaStatus, stats: &Stats) {
    page.gauge("kv_is_leader", "Whether this node is the leader.", u8::from(status.role == Role::Leader));
    page.gauge("kv_has_leader", "Whether this node has a known leader.", u8::from(status.leader.is_some()));
    page.counter("kv_leader_changes_seen_total", "Leader changes seen by this node.", stats.leader_changes);
    page.gauge("kv_term", "Current Raft term.", status.term);
    page.gauge("kv_last_index", "Index of the last log entry.", status.last);
    page.gauge("kv_committed_index", "Index of the last entry known to be committed.", status.committed);
    page.gauge("kv_applied_index", "Index of the last applied entry.", status.applied);
    page.counter("kv_entries_applied_total", "Entries applied by this node.", stats.entries_applied);
    page.gauge("kv_lag_entries", "Committed entries that this node has not applied.", lag_entries(status));
    let ahead_s = status.clock_ahead_ms as f64 / 1000.0;
    page.gauge("kv_clock_ahead_seconds", "Clock skew from the majority; positive if this clock is ahead.", ahead_s);
}

/// Only in a sharded cluster.
fn shards(page: &mut Page, node: &Node) {
    let Some(shards) = &node.shards else { return };
    let map = node.shard_map();
    let own = node.access.rules.current().ownership.clone().unwrap_or_default();
    page.gauge("kv_shard", "Number of this node's shard.", shards.options.shard);
    page.gauge("kv_shards", "Shards known to this node.", map.len());
    page.gauge("kv_slots_owned", "Hash slots owned by this node's shard.", own.slots.len());
    let help = "Hash slots without an owner that has a leader, as far as this node knows.";
    page.gauge("kv_slots_unavailable", help, unavailable_slots(&map).len());
    let moving = [("out", own.outgoing.map(|one| one.slots)), ("in", own.incoming.map(|one| one.slots))];
    let moving = moving.map(|(direction, slots)| (direction, slots.map_or(0, |slots| slots.len())));
    page.labelled("gauge", ["kv_slots_moving", "Hash slots that move from or to this shard.", "direction"], moving);
}

fn peers(page: &mut Page, status: &ReplicaStatus, followers_lag: BTreeMap<u64, u64>) {
    let connected = status.peers.iter().map(|peer| (peer.id, u8::from(peer.connected)));
    page.labelled("gauge", ["kv_peer_connected", "Whether this node is connected to the peer.", "peer"], connected);
    let help = "Replication lag: entries that a follower does not yet have on disk. Reported by the leader.";
    page.labelled("gauge", ["kv_follower_lag_entries", help, "peer"], followers_lag);
}

fn log(page: &mut Page, stats: &Stats) {
    let range = |(range, count)| (Stats::log_sync_range_us(range).map(|us| us as f64 / 1e6), count);
    let ranges = stats.log_sync_ranges.into_iter().enumerate().map(range);
    let sum_s = stats.log_sync_us_total as f64 / 1e6;
    page.histogram("kv_log_sync_duration_seconds", "Latency of log fsyncs.", ranges, sum_s);
    let help = "Lost log entries recovered from peers or from memory.";
    page.counter("kv_entries_repaired_total", help, stats.entries_repaired);
    page.counter("kv_checkpoints_written_total", "Checkpoints written.", stats.checkpoints_written);
    let help = "Comparisons that found this node's state diverged from the majority's.";
    page.counter("kv_state_differences_total", help, stats.state_differences);
    let help = "Times that this node's diverged state was replaced with the leader's.";
    page.counter("kv_states_replaced_total", help, stats.states_replaced);
    let help = "Completed scrub passes over the log and checkpoints.";
    page.counter("kv_scrubs_total", help, stats.scrubs);
    page.counter("kv_scrub_bytes_total", "Log and checkpoint bytes verified by scrubbing.", stats.scrub_bytes);
    let help = "Corruptions that scrubbing found in the log and checkpoints.";
    page.counter("kv_scrub_flaws_total", help, stats.scrub_flaws);
    page.counter("kv_scrub_repairs_total", "Corrupt log entries repaired by scrubbing.", stats.scrub_repairs);
    page.counter("kv_audits_total", "Completed audit passes over the data in memory.", stats.audits);
    page.counter("kv_audit_bytes_total", "Bytes verified by the memory audit.", stats.audit_bytes);
    let help = "Times that this process detected memory corruption and reloaded its data from disk.";
    page.counter("kv_memory_corruptions_total", help, memory_corruptions(stats));
}

fn data(page: &mut Page, node: &Node) {
    let (keys_count, data_bytes) = node.backend.with_state(|view| view.total_len_and_bytes());
    page.gauge("kv_keys", "Keys in the store.", keys_count);
    page.gauge("kv_data_bytes", "Size of all keys and values in memory.", data_bytes);
    let (used_bytes, limit_bytes) = node.backend.with_state(|view| (view.memory_bytes(), view.memory_limit_bytes()));
    page.gauge("kv_memory_used_bytes", "Size of the data as it counts against maxmemory.", used_bytes);
    page.gauge("kv_memory_limit_bytes", "The setting maxmemory; 0 if there is no limit.", limit_bytes.unwrap_or(0));
    page.gauge("kv_process_memory_bytes", "Memory used by the process.", command::process_memory_bytes());
}

fn databases(page: &mut Page, node: &Node) {
    let all = databases::in_use(node);
    let mut add = |kind, name, help, value: fn(&Database) -> u64| {
        page.labelled(kind, [name, help, "db"], all.iter().map(|database| (database.number, value(database))));
    };

    add("gauge", "kv_database_keys", "Keys in a database.", |one| one.keys);
    add("gauge", "kv_database_used_bytes", "Size of a database as it counts against the limits.", |one| one.bytes);
    let help = "A database's own memory limit; 0 if it has none.";
    add("gauge", "kv_database_limit_bytes", help, |one| one.limit_bytes.unwrap_or(0));
    add("counter", "kv_database_hits_total", "Keys that reads on this node have found.", |one| one.hits);
    add("counter", "kv_database_misses_total", "Keys that reads on this node have not found.", |one| one.misses);
    add("counter", "kv_database_expired_keys_total", "Keys that have expired. Each node counts all.", |one| {
        one.expired
    });
    add("counter", "kv_database_evicted_keys_total", "Keys that were evicted. Each node counts all.", |one| {
        one.evicted
    });
}

/// The tables of each search index on this node.
fn indexes(page: &mut Page, node: &Node) {
    let all = node.indexes.statuses();
    let mut gauge = |name, help, value: fn(&IndexStatus) -> u64| {
        page.labelled("gauge", [name, help, "index"], all.iter().map(|index| (&index.name, value(index))));
    };

    gauge("kv_search_documents", "Documents in the tables of a search index.", |index| index.documents);
    gauge("kv_search_documents_invalid", "Documents with a value that does not fit its field.", |index| index.invalid);
    gauge("kv_search_documents_outside", "Documents that stay outside of the tables.", |index| index.outside);
    gauge("kv_search_keys_pending", "Keys that the tables have yet to get.", |index| index.pending);
    gauge("kv_search_building", "Whether the tables are being built.", |index| index.is_building.into());
    gauge("kv_search_memory_bytes", "Memory of the tables.", |index| index.memory_bytes);
    gauge("kv_search_reserved_bytes", "Memory of the index that counts against maxmemory.", |index| {
        index.reserved_bytes
    });
}

/// All zero without an import.
fn import(page: &mut Page, node: &Node) {
    let status = ImportStatus::of(node);
    let states = STATES.map(|state| (state, u8::from(status.as_ref().is_some_and(|status| status.state == state))));
    page.labelled("gauge", ["kv_import_state", "Whether an unfinished import is in this state.", "state"], states);
    let (lag_bytes, idle_s) = status.map(|status| (status.lag_bytes, status.idle_s)).unwrap_or_default();
    page.gauge("kv_import_lag_bytes", "How far the import is behind Redis.", lag_bytes.unwrap_or(0));
    page.gauge("kv_import_idle_seconds", "Time since the importer's last report.", idle_s.unwrap_or(0));
}

/// All zero without an archive, so that alerts need not know whether there is one.
fn archive(page: &mut Page, node: &Node) {
    let (status, failures) = match &node.options.archive {
        Some(archive) => (archive.status(), archive.failures_total()),
        None => (ArchiveStatus::default(), 0),
    };
    page.gauge("kv_archive_behind", "Whether the archive has been behind for too long.", u8::from(status.behind));
    let has_problem = u8::from(status.problem.is_some());
    page.gauge("kv_archive_problem", "Whether this node currently has an archive problem.", has_problem);
    page.gauge("kv_archive_lag_seconds", "How long entries have been waiting to be archived.", status.lag_s);
    page.gauge("kv_archive_last_index", "Last index that can be restored from the archive.", status.last);
    page.gauge("kv_archive_is_writer", "Whether this node is the archive writer.", u8::from(status.writes));
    page.counter("kv_archive_failures_total", "Failed uploads, full copies, checks and retention runs.", failures);
}

fn requests(page: &mut Page, node: &Node) {
    let counters = &node.counters;
    page.gauge("kv_clients_connected", "Connected clients.", counters.connections_open.load(Relaxed));
    page.gauge("kv_clients_max", "Maximum number of connected clients.", node.options.clients_count_max);
    let Clients { blocked, subscribers, .. } = Clients::of(&node.connections);
    page.gauge("kv_clients_blocked", "Clients that wait in a blocking command.", blocked);
    page.gauge("kv_clients_subscribed", "Clients with a Pub/Sub subscription.", subscribers);
    page.counter("kv_logins_failed_total", "Logins with a wrong user or password.", node.access.failed_logins.total());
    let refused = counters.connections_refused.load(Relaxed);
    page.counter("kv_clients_refused_total", "Connections refused because of the client limit.", refused);
    let commands =
        node.catalog.names().zip(node.latencies.totals().map(|totals| totals.count)).filter(|(_, count)| *count > 0);
    page.labelled("counter", ["kv_commands_total", "Requests by command.", "command"], commands);
    // Labels are text, so several codes may share one.
    let mut errors = std::collections::BTreeMap::<String, u64>::new();
    for (code, count) in &*counters.errors() {
        *errors.entry(String::from_utf8_lossy(code).into_owned()).or_default() += count;
    }
    page.labelled("counter", ["kv_errors_total", "Error replies by error code.", "code"], errors);
    let (ranges, sum) = node.latencies.all();
    let ranges = ranges.into_iter().map(|(end, count)| (end.map(|end| end.as_secs_f64()), count));
    let help = "Request latency, measured until the reply is ready.";
    page.histogram("kv_request_duration_seconds", help, ranges, sum.as_secs_f64());
}
