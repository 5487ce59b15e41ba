//! What the clients of an [undivided](super::growth) shard do that would fail with more shards.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::clients::connections::{Connection, Connections};
use crate::node::options::split_address;

/// A full list drops the entry that was seen longest ago.
const ENTRIES_COUNT_MAX: usize = 1000;
const LIBRARY_CHARS_MAX: usize = 60;

/// What one node has seen since its start. A *source* is a host with a client library: a cluster
/// client reads the map on one connection, and uses keys on others.
#[derive(Default)]
pub(crate) struct Census {
    several_slots: List,
    key_users: List,
    map_readers: List,
}

/// The same in a status.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Findings {
    /// The requests with keys of several slots, by their command and source.
    pub several_slots: BTreeMap<String, Sighting>,
    /// The connections that have used keys, by their source.
    pub key_users: BTreeMap<String, Sighting>,
    /// The requests for the map of slots, by their source.
    pub map_readers: BTreeMap<String, Sighting>,
    /// The other databases than 0 that have keys, with the number of these.
    pub databases: Vec<(u32, u64)>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Sighting {
    pub count: u64,
    pub last_seconds_ago: u64,
}

#[derive(Default)]
struct List(Mutex<BTreeMap<String, (u64, Instant)>>);

impl List {
    fn add(&self, name: String, count: u64) {
        let mut all = self.0.lock();
        if all.len() >= ENTRIES_COUNT_MAX && !all.contains_key(&name) {
            let oldest = all.values().map(|(_, seen_at)| *seen_at).min();
            all.retain(|_, (_, seen_at)| Some(*seen_at) != oldest);
        }
        let before = all.get(&name).map_or(0, |(count, _)| *count);
        all.insert(name, (before + count, Instant::now()));
    }

    fn sightings(&self) -> BTreeMap<String, Sighting> {
        let sighting =
            |(count, seen_at): (u64, Instant)| Sighting { count, last_seconds_ago: seen_at.elapsed().as_secs() };
        self.0.lock().iter().map(|(name, seen)| (name.clone(), sighting(*seen))).collect()
    }
}

fn source_of(connection: &Connection) -> String {
    let host = split_address(&connection.endpoints.client).0;
    let library: String =
        String::from_utf8_lossy(&connection.names().library).chars().take(LIBRARY_CHARS_MAX).collect();
    if library.is_empty() { host.to_owned() } else { format!("{host} ({library})") }
}

impl Census {
    pub(crate) fn note_several_slots(&self, command: &str, connection: &Connection) {
        self.several_slots.add(format!("{} from {}", command.to_uppercase(), source_of(connection)), 1);
    }

    /// Notes a script that has used keys of several slots. Its client is on any node.
    pub(crate) fn note_script(&self) {
        self.several_slots.add("a script".to_owned(), 1);
    }

    /// Notes a connection when it first uses a key.
    pub(crate) fn note_key_user(&self, connection: &Connection) {
        let uses_keys = &connection.activity.uses_keys;
        if !uses_keys.load(Relaxed) {
            uses_keys.store(true, Relaxed);
            self.key_users.add(source_of(connection), 1);
        }
    }

    pub(crate) fn note_map_reader(&self, connection: &Connection) {
        self.map_readers.add(source_of(connection), 1);
    }

    /// A connection that is still open counts as seen now.
    pub(crate) fn findings(&self, connections: &Connections, databases: Vec<(u32, u64)>) -> Findings {
        for connection in connections.all().iter().filter(|one| one.activity.uses_keys.load(Relaxed)) {
            self.key_users.add(source_of(connection), 0);
        }
        Findings {
            several_slots: self.several_slots.sightings(),
            key_users: self.key_users.sightings(),
            map_readers: self.map_readers.sightings(),
            databases,
        }
    }
}
