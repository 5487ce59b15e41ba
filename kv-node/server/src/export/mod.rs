//! Sends the data to Redis: as an RDB file, and then as the commands that keep it up to date.
//!
//! ```text
//! view of the state ---> pieces of an RDB file ------------------> session of the replica
//! apply ---> mutations ---> tail ---> translator ---> commands ------^
//! ```
//!
//! This file has the list of the attached replicas, and how far each is.

pub(crate) mod backups;
mod commands;
pub(crate) mod large;
pub(crate) mod pieces;
pub(crate) mod probes;
pub(crate) mod translator;

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use kv_node_rdb::Extension;
use kv_node_rdb::write::Dialect;
use kv_store::Index;
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::probes::Probes;

/// Most replicas of a node, including clients that only download an RDB file.
pub(crate) const REPLICAS_COUNT_MAX: usize = 4;
/// Most bytes of log entries that wait for a replica, and of the commands for one entry.
pub(crate) const BACKLOG_BYTES_MAX: usize = 256 << 20;
/// With this `REPLCONF capa`, `kv-node import` asks for the idempotency keys of streams.
pub const IDEMPOTENCY_CAPABILITY: &str = "kv-idmp";
/// Most positions that wait for an acknowledgement. Beyond that, the newest one moves on.
const MARKS_COUNT_MAX: usize = 1 << 16;

/// What a client has said with `REPLCONF`.
#[derive(Debug, Default)]
pub(crate) struct Handshake {
    pub(crate) listening_port: u16,
    /// Whether it accepts a file that ends with a mark, instead of beginning with its length.
    pub(crate) knows_end_mark: bool,
    pub(crate) is_rdb_only: bool,
    pub(crate) is_functions_only: bool,
    pub(crate) dialect: Dialect,
}

/// The Redis servers that follow this node, by the ids of their connections.
#[derive(Default)]
pub(crate) struct Replicas {
    attached: Mutex<BTreeMap<u64, Progress>>,
    /// Is notified when one of them has got further.
    pub(crate) advanced: Notify,
}

/// How far a replica is. Offsets count the bytes of the commands after the file.
#[derive(Debug)]
struct Progress {
    host: String,
    port: u16,
    /// The offset that it has acknowledged; `None` until it has loaded the file.
    offset: Option<u64>,
    /// The last entry that it has applied.
    index: Index,
    /// The offsets that it has to reach to have later entries.
    marks: VecDeque<(u64, Index)>,
    last_heard: Instant,
    probes: Probes,
}

/// A place in the list. It is given up when this is dropped.
pub(crate) struct Attached<'a> {
    replicas: &'a Replicas,
    id: u64,
}

impl Replicas {
    /// Lists a replica. `None` if there are too many.
    pub(crate) fn attach(&self, id: u64, host: &str, port: u16) -> Option<Attached<'_>> {
        let mut attached = self.attached.lock();
        if attached.len() >= REPLICAS_COUNT_MAX {
            return None;
        }
        let host = host.to_owned();
        let marks = VecDeque::new();
        let last_heard = Instant::now();
        let probes = Probes::default();
        attached.insert(id, Progress { host, port, offset: None, index: Index::ZERO, marks, last_heard, probes });
        Some(Attached { replicas: self, id })
    }

    /// How many have applied this entry, and have skipped nothing.
    pub(crate) fn count_at(&self, index: Index) -> usize {
        let has_all = |one: &&Progress| one.offset.is_some() && one.index >= index && !one.probes.has_failed();
        self.attached.lock().values().filter(has_all).count()
    }

    /// A line of `INFO` for each, if this node has applied the entries up to `applied`.
    pub(crate) fn lines(&self, applied: Index) -> Vec<String> {
        let line = |Progress { host, port, offset, index, last_heard, probes, .. }: &Progress| {
            let state = match offset {
                None => "send_bulk",
                Some(_) if probes.has_failed() => "incomplete",
                Some(_) => "online",
            };
            let offset = offset.unwrap_or(0);
            let lag_s = last_heard.elapsed().as_secs();
            let behind = applied.get().saturating_sub(index.get());
            format!(
                "ip={host},port={port},state={state},offset={offset},lag={lag_s},index={index},entries_behind={behind}"
            )
        };
        self.attached.lock().values().map(line).collect()
    }
}

impl Attached<'_> {
    /// The replica will have the entries up to `index` when it has reached `offset`.
    pub(crate) fn expect(&self, offset: u64, index: Index) {
        self.change(|progress| {
            let is_full = progress.marks.len() >= MARKS_COUNT_MAX;
            progress.marks.pop_back_if(|(last, _)| *last == offset || is_full);
            progress.marks.push_back((offset, index));
        });
    }

    /// The replica gets a [probe](probes) that begins at `offset`.
    pub(crate) fn expect_probe(&self, extension: Extension, offset: u64) {
        self.change(|progress| progress.probes.add(extension, offset));
    }

    /// Returns the extensions that the replica turns out to lack.
    pub(crate) fn acknowledge(&self, offset: u64) -> Vec<Extension> {
        let mut lacking = Vec::new();
        self.change(|progress| {
            lacking = progress.probes.acknowledge(offset);
            progress.offset = Some(offset);
            if !progress.probes.is_open_at(offset) {
                progress.last_heard = Instant::now();
            }
        });
        lacking
    }

    /// The time since the last acknowledgement. Before the first one, it is still loading.
    pub(crate) fn silence(&self) -> Duration {
        let progress = &self.replicas.attached.lock()[&self.id];
        progress.offset.map_or(Duration::ZERO, |_| progress.last_heard.elapsed())
    }

    /// Whether it has yet to acknowledge an entry.
    pub(crate) fn is_behind(&self) -> bool {
        !self.replicas.attached.lock()[&self.id].marks.is_empty()
    }

    fn change(&self, change: impl FnOnce(&mut Progress)) {
        let mut attached = self.replicas.attached.lock();
        let progress = attached.get_mut(&self.id).expect("it is listed until it is dropped");
        change(progress);
        while let Some((_, index)) = progress.marks.pop_front_if(|(offset, _)| Some(*offset) <= progress.offset) {
            progress.index = index;
            self.replicas.advanced.notify_waiters();
        }
    }
}

impl Drop for Attached<'_> {
    fn drop(&mut self) {
        self.replicas.attached.lock().remove(&self.id);
    }
}
