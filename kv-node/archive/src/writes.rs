//! What the entries of an archive have changed, as a replay finds it. Writes that had no effect,
//! such as a retry or a transaction whose condition failed, are not among them.

use std::collections::HashSet;

use kv_store::unstable::{Effect, OpExt, StoreExt, end_ms};
use kv_store::{Index, Op, Space, Store};

use super::Point;

/// A change that one entry has made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub at: Point,
    pub kind: WriteKind,
    /// `None` for all databases.
    pub database: Option<Space>,
    /// `None` for all keys of the database.
    pub key: Option<Vec<u8>>,
    /// When a written key is to expire. No entry says that it has.
    pub expires_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
pub enum WriteKind {
    /// A key was created or changed
    Write,
    /// A key was deleted, renamed or emptied
    Delete,
    /// A key was evicted at a memory limit
    Evict,
    /// FLUSHDB or FLUSHALL
    Flush,
    /// SWAPDB
    Swap,
}

impl WriteKind {
    pub fn name(self) -> &'static str {
        match self {
            WriteKind::Write => "write",
            WriteKind::Delete => "delete",
            WriteKind::Evict => "evict",
            WriteKind::Flush => "flush",
            WriteKind::Swap => "swap",
        }
    }
}

/// What a command may change, noted before it is applied.
pub(super) struct Expected<'a> {
    /// Each effect. For a key: its version and expiry time, if it is there.
    effects: Vec<(Effect<'a>, Option<Mark>)>,
    changes_count: u64,
}

type Mark = (kv_store::Version, Option<u64>);

fn mark(store: &Store, space: Space, key: &[u8]) -> Option<Mark> {
    store.get_in(space, key).map(|stored| (stored.version, end_ms(&stored)))
}

impl<'a> Expected<'a> {
    pub(super) fn of(store: &mut Store, ops: impl Iterator<Item = Op<'a>>) -> Expected<'a> {
        // This starts the recording.
        store.take_evictions();
        let mut effects = Vec::new();
        for op in ops {
            op.for_each_effect(&mut |effect| match effect {
                Effect::Key(Space::SYSTEM, ..) | Effect::Range(Space::SYSTEM, ..) => {}
                Effect::Key(space, key, _) => effects.push((effect, mark(store, space, key))),
                _ => effects.push((effect, None)),
            });
        }
        Expected { effects, changes_count: store.changes_count() }
    }

    /// What has happened of it, now that the entry is applied.
    pub(super) fn writes(self, store: &mut Store, index: Index) -> Vec<Write> {
        let at = Point { index, clock_ms: store.now_ms() };
        let mut writes = Vec::new();
        if store.changes_count() == self.changes_count {
            return writes;
        }
        let mut add = |kind, database, key: Option<&[u8]>, expires_ms| {
            writes.push(Write { at, kind, database, key: key.map(<[u8]>::to_vec), expires_ms });
        };

        // A write that makes room names none of its victims.
        let evictions = store.take_evictions();
        let evicted: HashSet<(Space, &[u8])> = evictions.iter().map(|(space, key)| (*space, &key[..])).collect();
        for (effect, before) in self.effects {
            match effect {
                Effect::Key(space, key, _) => match (before, mark(store, space, key)) {
                    (_, after) if after == before => {}
                    (_, Some((_, expires_ms))) => add(WriteKind::Write, Some(space), Some(key), expires_ms),
                    (Some((_, Some(expired_ms))), None) if expired_ms <= store.clock_ms() => {}
                    (_, None) if evicted.contains(&(space, key)) => {}
                    (_, None) => add(WriteKind::Delete, Some(space), Some(key), None),
                },
                Effect::Range(space, ..) => add(WriteKind::Flush, Some(space), None, None),
                Effect::AllSpaces => add(WriteKind::Flush, None, None, None),
                Effect::Swap(a, b) => [a, b].into_iter().for_each(|one| add(WriteKind::Swap, Some(one), None, None)),
                Effect::Message => {}
            }
        }
        for (space, key) in &evictions {
            add(WriteKind::Evict, Some(*space), Some(key), None);
        }
        writes.dedup();
        writes
    }
}
