//! The keys of `WATCH`.
//!
//! A key must still have its version. That does not show an absent key that has come and gone, or a
//! database that was swapped and swapped back: only the events of apply do. The client's node
//! tracks them from `WATCH` to `EXEC`. For absent keys, the leader looks at those after that, up to
//! the end of its log.
//!
//! So a transaction that writes and watches an absent key costs as much as a script. Aborting after
//! any deletion would be cheaper, but deletions of other keys would starve transactions.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kv_repl::changes::KeyTracker;
use kv_store::transactions::{Compare, Relation, Target};
use kv_store::{Index, ReadView, Space, Version};

use crate::replication::Replication;

/// The memory of a watch and its tracker, beside their copies of the key.
const WATCH_BYTES: usize = 300;

/// A key with the version that it must still have; 0.0 if it was absent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Watched {
    pub(crate) space: Space,
    pub(crate) key: Bytes,
    pub(crate) version: Version,
}

/// The keys that a connection watches. Only a backend with events has trackers.
#[derive(Clone, Default)]
pub(crate) struct Watches {
    keys: BTreeMap<(Space, Bytes), Watch>,
    /// On a shard: the epoch of each slot when its first key was watched.
    pub(crate) epochs: BTreeMap<u16, u64>,
    /// About how much memory they take.
    pub(crate) held_bytes: usize,
    /// Whether a `WATCH` has failed. A transaction that was sent behind it must not run unguarded.
    pub(crate) is_incomplete: bool,
    /// Whether a key may have been written before this node has begun to track it.
    is_broken: bool,
}

type Watch = (Watched, Option<Arc<KeyTracker>>);

/// What this node's events say of the watched keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tracked {
    Written,
    /// No key was written. If some were absent, that holds for them up to this entry.
    Unwritten(Option<Index>),
}

impl Watched {
    /// The key as it is in this state.
    pub(crate) fn in_state(state: &ReadView, space: Space, key: Bytes) -> Watched {
        Watched { version: version_of(state, space, &key), space, key }
    }

    pub(crate) fn was_absent(&self) -> bool {
        self.version == Version::default()
    }

    pub(crate) fn has_version_in(&self, state: &ReadView) -> bool {
        version_of(state, self.space, &self.key) == self.version
    }
}

impl Watches {
    /// Watches a key from the present state of this node on, unless it is watched already.
    pub(crate) fn add(&mut self, replication: &Replication, space: Space, key: &[u8]) {
        self.keys.entry((space, Bytes::copy_from_slice(key))).or_insert_with_key(|(_, key)| {
            self.held_bytes += 2 * key.len() + WATCH_BYTES;
            // It begins before the version is read, so it misses nothing after that.
            let tracker = replication.store().map(|store| Arc::new(store.track_key(space, key)));
            (replication.backend.with_state(|state| Watched::in_state(state, space, key.clone())), tracker)
        });
    }

    /// Goes on with the keys that a client has watched on another node. No entry up to
    /// `unwritten_until` had written any of them; `None` if one had.
    pub(crate) fn resume(replication: &Replication, keys: Vec<Watched>, unwritten_until: Option<Index>) -> Watches {
        let mut watches = Watches::default();
        for watched in keys {
            watches.add(replication, watched.space, &watched.key);
            watches.keys.get_mut(&(watched.space, watched.key)).expect("it was added").0.version = watched.version;
        }

        let keys = watches.iter().map(|watched| (watched.space, &watched.key[..])).collect();
        let checked = replication.store().zip(unwritten_until);
        watches.is_broken = checked.is_none_or(|(store, until)| store.may_have_written(&keys, until));
        watches
    }

    pub(crate) fn clear(&mut self) {
        *self = Watches::default();
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Watched> {
        self.keys.values().map(|(watched, _)| watched)
    }

    pub(crate) fn tracked(&self) -> Tracked {
        if self.is_broken {
            return Tracked::Written;
        }

        let mut absent_until = None;
        for (watched, tracker) in self.keys.values() {
            match tracker.as_ref().map(|tracker| tracker.unwritten_until()) {
                Some(None) => return Tracked::Written,
                // The first one is the earliest.
                Some(until) if watched.was_absent() => absent_until = absent_until.or(until),
                _ => {}
            }
        }
        Tracked::Unwritten(absent_until)
    }
}

/// The version of a key; 0.0 if it is absent.
pub(crate) fn version_of(state: &ReadView, space: Space, key: &[u8]) -> Version {
    state.get_in(space, key).map_or_else(Version::default, |stored| stored.version)
}

/// The condition that a key has this version.
pub(crate) fn unchanged(space: Space, key: &[u8], version: Version) -> Compare<'_> {
    let target = if space == Space::ZERO { Target::Version(version) } else { Target::VersionIn(space, version) };
    Compare { key, target, relation: Relation::Equal }
}
