//! The log of a durable store: encodes ops as entries, and makes them durable with a sync.

use bytes::BytesMut;
use kv_wal::record::HEADER_BYTES;
use kv_wal::{Entry, EntryId, Index, Kind, Log, Term};

use super::DurableError;
use super::identity::Identity;
use crate::keyspace::store::Store;
use crate::op::level::OP_LEVEL_MAX;
use crate::outcome::Outcome;

/// A store without replication has no elections, so one term is enough.
pub(super) const TERM: Term = Term::new(1);
/// An entry with an op, which is applied at [`LEVEL_OF_KIND_OP`].
const KIND_OP: Kind = Kind(1);
/// An entry with only a timestamp, which advances the clock.
const KIND_CLOCK: Kind = Kind(2);
/// An entry with an op that is applied at level 5.
const KIND_OP_5: Kind = Kind(3);
/// An entry with an op that is applied at level 6.
const KIND_OP_6: Kind = Kind(4);
/// An entry with an op that is applied at level 8.
const KIND_OP_8: Kind = Kind(5);
/// An entry with an op that is applied at level 9.
const KIND_OP_9: Kind = Kind(6);
/// Earlier releases wrote every op as [`KIND_OP`], and it must replay as they applied it.
const LEVEL_OF_KIND_OP: u16 = 4;

const _: () = assert!(OP_LEVEL_MAX == 9, "a new level of ops needs a new kind of entry");

pub(super) const fn id_of(index: Index) -> EntryId {
    EntryId::new(TERM, index)
}

/// The request of one caller. After a crash, all of it is there or nothing.
#[derive(Debug)]
pub(super) enum WriteRequest {
    Ops {
        encoded: Vec<Vec<u8>>,
        /// The highest feature level that the ops need for their newest effect.
        level: u16,
    },
    /// Advances the clock to the machine's time, so that expired pairs are removed.
    Clock {
        /// The clock advances at least to this time, even if the machine's clock has been set back.
        until_ms: u64,
    },
}

impl WriteRequest {
    pub(super) fn bytes(&self) -> usize {
        match self {
            WriteRequest::Ops { encoded, .. } => encoded.iter().map(|op| HEADER_BYTES + op.len()).sum(),
            WriteRequest::Clock { .. } => HEADER_BYTES,
        }
    }
}

/// The state that reads see. It includes every entry up to `last`, all of which are durable.
#[derive(Debug)]
pub(super) struct AppliedState {
    pub(super) store: Store,
    pub(super) last: Index,
}

impl AppliedState {
    /// Applies the next entry, which must be durable unless this is a fork.
    pub(super) fn apply(&mut self, entry: &Entry) -> Option<Outcome> {
        assert_eq!(entry.index(), self.last.next(), "entries are applied in the order of the log");
        let outcome = match entry.kind() {
            KIND_OP => Some(self.apply_op(entry, LEVEL_OF_KIND_OP)),
            KIND_OP_5 => Some(self.apply_op(entry, 5)),
            KIND_OP_6 => Some(self.apply_op(entry, 6)),
            KIND_OP_8 => Some(self.apply_op(entry, 8)),
            KIND_OP_9 => Some(self.apply_op(entry, 9)),
            _ => {
                self.store.advance_clock(entry.stamp_ms());
                None
            }
        };
        self.last = entry.index();
        outcome
    }

    /// A copy, in O(1).
    pub(super) fn fork(&self) -> AppliedState {
        AppliedState { store: self.store.fork(), last: self.last }
    }

    /// Tries an encoded transaction as the next entry. Returns its outcome, unless it is done.
    pub(super) fn objection_to(&self, transaction: &[u8], stamp_ms: u64) -> Option<Outcome> {
        let outcome = self.store.fork().apply(self.last.next(), stamp_ms, transaction);
        (!matches!(outcome, Outcome::Transaction { held: true, .. })).then_some(outcome)
    }

    fn apply_op(&mut self, entry: &Entry, level: u16) -> Outcome {
        let known = self.store.level();
        self.store.set_op_level(level.min(known));
        let outcome = self.store.apply(entry.index(), entry.stamp_ms(), &entry.payload());
        self.store.set_op_level(known);
        outcome
    }
}

/// Whether this release knows the kind of an entry.
pub(super) fn is_known(entry: &Entry) -> bool {
    [KIND_OP, KIND_CLOCK, KIND_OP_5, KIND_OP_6, KIND_OP_8, KIND_OP_9].contains(&entry.kind())
}

/// The log, and the counters that decide when a checkpoint is due.
#[derive(Debug)]
pub(super) struct Journal {
    log: Log,
    /// As the log stores it, staged changes included.
    identity: Identity,
    /// The latest timestamp of all entries, staged ones included.
    stamp_ms: u64,
    /// Bytes of the entries that the last opening replayed.
    found_bytes: u64,
    /// The value of [`Journal::grown_bytes`] when the newest checkpoint began.
    covered_bytes: u64,
}

impl Journal {
    /// Wraps the log of a store whose state is `applied`. `replayed_bytes` is the size of the
    /// entries that were replayed after the checkpoint.
    pub(super) fn new(log: Log, identity: Identity, applied: &AppliedState, replayed_bytes: u64) -> Journal {
        Journal { log, identity, stamp_ms: applied.store.clock_ms(), found_bytes: replayed_bytes, covered_bytes: 0 }
    }

    pub(super) fn identity(&self) -> Identity {
        self.identity
    }

    /// The timestamp of the next op. The machine's clock may be set back, but the log's clock never
    /// goes back.
    pub(super) fn stamp_at(&self, now_ms: u64) -> u64 {
        self.stamp_ms.max(now_ms)
    }

    /// Stages the entries of a change. [`Journal::sync`] makes them durable.
    ///
    /// The first op of a feature level changes the identity. Both are in one append, so after a
    /// crash either both are there or neither is, and an older release never finds the op alone.
    ///
    /// # Errors
    ///
    /// Nothing of the change is staged, and the log can still be used.
    pub(super) fn stage(&mut self, change: &WriteRequest, now_ms: u64) -> Result<Vec<Entry>, DurableError> {
        let stamp_ms = match change {
            WriteRequest::Ops { .. } => self.stamp_at(now_ms),
            WriteRequest::Clock { until_ms } => self.stamp_at(now_ms).max(*until_ms),
        };
        let mut buffer = BytesMut::with_capacity(change.bytes());
        let mut index = self.log.last().index;
        let mut encode = |kind, payload: &[u8]| {
            index = index.next();
            Entry::encode(&mut buffer, id_of(index), stamp_ms, kind, payload)
        };
        let entries: Vec<Entry> = match change {
            WriteRequest::Ops { encoded, level } => {
                let kind = match *level {
                    ..=LEVEL_OF_KIND_OP => KIND_OP,
                    5 => KIND_OP_5,
                    6 | 7 => KIND_OP_6,
                    8 => KIND_OP_8,
                    9.. => KIND_OP_9,
                };
                encoded.iter().map(|op| encode(kind, op)).collect()
            }
            WriteRequest::Clock { .. } => vec![encode(KIND_CLOCK, b"")],
        };
        let identity = match change {
            WriteRequest::Ops { level, .. } => self.identity.with_ops_of(*level),
            WriteRequest::Clock { .. } => self.identity,
        };
        let changed = (identity != self.identity).then(|| identity.encode());
        self.log.append(&entries, changed.as_ref().map(|bytes| &bytes[..]))?;
        (self.identity, self.stamp_ms) = (identity, stamp_ms);
        Ok(entries)
    }

    /// Returns when all staged entries are durable.
    ///
    /// # Errors
    ///
    /// It is unknown which staged entries are durable, and the log must not be used again.
    pub(super) fn sync(&mut self) -> Result<(), DurableError> {
        self.log.sync().map(drop).map_err(DurableError::Failed)
    }

    /// How many bytes the log has grown by in total.
    pub(super) fn grown_bytes(&self) -> u64 {
        self.found_bytes + self.log.stats().bytes_written
    }

    /// How many bytes the log has grown by since the newest checkpoint began.
    pub(super) fn uncovered_bytes(&self) -> u64 {
        self.grown_bytes() - self.covered_bytes
    }

    /// Notes that there is a new checkpoint, which began when the log had grown by `grown_bytes`.
    pub(super) fn set_covered(&mut self, grown_bytes: u64) {
        self.covered_bytes = grown_bytes;
    }

    /// Removes the entries up to `upto`, and returns when the removal is durable.
    ///
    /// # Errors
    ///
    /// As for [`Journal::sync`]; or the disk is full, and the log is unchanged.
    pub(super) fn truncate_prefix(&mut self, upto: Index) -> Result<(), DurableError> {
        if upto <= self.log.base().index {
            return Ok(());
        }
        self.log.truncate_prefix(id_of(upto))?;
        self.sync()
    }

    /// Syncs and closes the log, and releases the lock of its directory.
    pub(super) fn close(self) -> Result<(), DurableError> {
        self.log.close().map_err(DurableError::Failed)
    }
}
