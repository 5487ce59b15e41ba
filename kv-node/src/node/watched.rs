//! The keys of `WATCH`.
//!
//! A key that was present is unchanged as long as it has its version. One that was absent may have
//! come and gone, which only the events of apply show. The client's node tracks them from `WATCH`
//! to `EXEC`, and the leader looks at those after that, up to the end of its log.

use std::sync::Arc;

use bytes::Bytes;
use kv_repl::KeyTracker;
use kv_store::{Compare, Index, ReadView, Relation, Space, Target, Version};

use crate::node::Node;

/// A key with the version that it must still have; 0.0 if it was absent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Watched {
    pub(crate) space: Space,
    pub(crate) key: Bytes,
    pub(crate) version: Version,
}

/// A key that a connection watches.
#[derive(Clone)]
pub(crate) struct Watching {
    pub(crate) watched: Watched,
    /// Only for a key that was absent.
    tracker: Option<Arc<KeyTracker>>,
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

impl Node {
    /// Watches a key from the present state of this node on.
    pub(crate) fn watch(&self, space: Space, key: &[u8]) -> Watching {
        // It begins before the version is read, so it misses nothing after that.
        let tracker = self.store().map(|store| Arc::new(store.track_key(space, key)));
        let mut watched = None;
        self.backend.read(&mut |state| watched = Some(Watched::in_state(state, space, Bytes::copy_from_slice(key))));
        let watched = watched.expect("the backend has called the closure");
        Watching { tracker: tracker.filter(|_| watched.was_absent()), watched }
    }
}

/// What this node's events say of the watched keys that were absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absent {
    /// There are none, or the backend has no events.
    Untracked,
    UnchangedUntil(Index),
    Changed,
}

impl Absent {
    pub(crate) fn of(watching: &[Watching]) -> Absent {
        let trackers = watching.iter().filter_map(|one| one.tracker.as_ref());
        match trackers.map(|tracker| tracker.unchanged_until()).min() {
            None => Absent::Untracked,
            Some(Some(index)) => Absent::UnchangedUntil(index),
            Some(None) => Absent::Changed,
        }
    }
}

/// The version of a key; 0.0 if it is absent.
pub(crate) fn version_of(state: &ReadView, space: Space, key: &[u8]) -> Version {
    state.get_in(space, key).map_or_else(Version::default, |pair| pair.version)
}

/// The condition that a key has this version.
pub(crate) fn unchanged(space: Space, key: &[u8], version: Version) -> Compare<'_> {
    let target = if space == Space::ZERO { Target::Version(version) } else { Target::VersionIn(space, version) };
    Compare { key, target, relation: Relation::Equal }
}
