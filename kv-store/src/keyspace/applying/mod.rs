//! The entry that is being applied: the reads and writes that the ops of all types are made of.
//!
//! Keys and values are copied out of the command, so that the store keeps no log segment or network
//! buffer in memory.

pub(crate) mod collections;
pub(crate) mod memory;
pub(crate) mod report;

use std::borrow::Cow;

use kv_wal::Index;

use self::memory::Limits;
use self::report::{DEL, Notices, Report};
use crate::base::kind::{Kind, WrongType};
use crate::base::space::Space;
use crate::base::version::Version;
use crate::keyspace::store::Store;
use crate::outcome::Outcome;
use crate::storage::chunks::{CHUNKED_BYTES_MIN, Chunks};
use crate::storage::large::LargeRef;
use crate::storage::large::flat::Flat;
use crate::storage::value::{Body, StoredValue, StoredValueRef};

/// Most bytes of an encoded outcome besides the items that it lists.
pub(crate) const OUTCOME_HEADER_BYTES_MAX: usize = 16;

/// The entry that is being applied, and its use of the limits.
pub(crate) struct Applying<'a> {
    pub(crate) store: &'a mut Store,
    pub(crate) index: Index,
    /// The number of changes that were not rolled back: keys written, and keys removed by an op
    /// that names their key or range.
    pub(crate) changes: u32,
    /// How many keys its range deletes have removed.
    pub(crate) ranged_keys: u64,
    /// How many stored keys its scans have read.
    pub(crate) scanned_keys: u64,
    /// How many bytes its scans have collected for outcomes, including scans that were refused.
    pub(crate) scanned_bytes: usize,
    /// How many bytes of values it has written.
    pub(crate) value_bytes: usize,
    /// Whether large values count against the limits only as far as they are copied.
    pub(crate) counts_copies: bool,
    /// The size of the large values that its outcomes share with the store.
    pub(crate) shared_bytes: usize,
    /// The size of the large values that something else shares, and that no write has copied yet.
    pub(crate) lent_bytes: usize,
    /// How many bytes of large values it may have copied.
    pub(crate) copied_bytes: usize,
    pub(crate) limits: Limits,
    /// Whether writes send no notices and record no mutations, because their op reports them as
    /// one.
    pub(crate) is_muted: bool,
}

/// A new value for a key, before it has a version.
pub(crate) struct Draft<'a> {
    value: Value<'a>,
    deadline_ms: Option<u64>,
}

pub(crate) enum Value<'a> {
    Bytes(Cow<'a, [u8]>),
    /// A packed or flat collection.
    Inline(Vec<u8>),
    /// That of a stored key, or a new large collection.
    Shared(Body),
}

impl<'a> Draft<'a> {
    pub(crate) fn new(value: impl Into<Cow<'a, [u8]>>, deadline_ms: Option<u64>) -> Self {
        let value = value.into();
        #[cfg(test)]
        if let Cow::Owned(built) = &value {
            crate::base::work::note_built(built.len());
        }
        Draft { value: Value::Bytes(value), deadline_ms }
    }

    fn value_bytes(&self) -> usize {
        match &self.value {
            Value::Bytes(bytes) => bytes.len(),
            Value::Inline(bytes) => {
                Flat::of(bytes).map_or(bytes.len(), |flat| LargeRef::Flat(flat).size_bytes() as usize)
            }
            Value::Shared(Body::Chunks(chunks)) => chunks.as_ref().len(),
            Value::Shared(Body::Collection(collection)) => collection.size_bytes() as usize,
        }
    }

    /// A new value that keeps the expiry time of the key's present key.
    pub(crate) fn over(present: Option<StoredValueRef<'_>>, value: impl Into<Cow<'a, [u8]>>) -> Self {
        Draft::new(value, present.and_then(|stored| stored.deadline_ms))
    }
}

impl<'a> Applying<'a> {
    pub(crate) fn new(store: &'a mut Store, index: Index) -> Self {
        Applying {
            limits: Limits::of(store),
            store,
            index,
            changes: 0,
            ranged_keys: 0,
            scanned_keys: 0,
            scanned_bytes: 0,
            value_bytes: 0,
            counts_copies: false,
            shared_bytes: 0,
            lent_bytes: 0,
            copied_bytes: 0,
            is_muted: false,
        }
    }

    /// Does something with this space selected.
    pub(crate) fn in_space<T>(&mut self, space: Space, work: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.store.select(space);
        let result = work(self);
        self.store.select(before);
        result
    }

    /// The selected space.
    pub(crate) fn space(&self) -> Space {
        self.store.selected
    }

    /// The replicated clock.
    pub(crate) fn clock_ms(&self) -> u64 {
        self.store.clock_ms()
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.store.now_ms()
    }

    /// The pair of `key`, unless it has expired.
    pub(crate) fn live(&self, key: &[u8]) -> Option<StoredValueRef<'_>> {
        self.store.state.get(key)
    }

    /// The same, for an op on strings.
    pub(crate) fn string(&self, key: &[u8]) -> Result<Option<StoredValueRef<'_>>, WrongType> {
        Some(self.live(key)).filter(|present| !is_collection(*present)).ok_or(WrongType)
    }

    /// Writes `key` and returns `outcome`, unless the memory limit refuses the write. Ops that
    /// build a large value must check the limit before they build it: a refused op should cost no
    /// more than its own bytes.
    pub(crate) fn write_if_allowed(
        &mut self,
        key: &[u8],
        draft: Draft<'_>,
        report: Report,
        outcome: Outcome,
    ) -> Outcome {
        if !self.has_passed(draft.deadline_ms) && !self.has_memory_for(key, draft.value_bytes(), 0) {
            return Outcome::OutOfMemory;
        }
        self.write(key, draft, report);
        outcome
    }

    /// Writes `key`, which the memory limit must allow. If the expiry time has passed, the key is
    /// absent afterwards.
    pub(crate) fn write(&mut self, key: &[u8], draft: Draft<'_>, report: Report) {
        let version = self.next_version();
        let length = draft.value_bytes();
        if self.has_passed(draft.deadline_ms) {
            let was_live = self.store.remove(key).is_some_and(|(_, was_live)| was_live);
            return self.report_removal(key, if was_live { DEL } else { &[] });
        }
        let pair = StoredValueRef::new(b"", version, self.index, draft.deadline_ms);
        match draft.value {
            Value::Bytes(_) => self.count_written(length, length),
            Value::Shared(Body::Chunks(_)) => self.count_written(length, 0),
            Value::Inline(_) | Value::Shared(Body::Collection(_)) => {}
        }
        let replaced = if report.is_replacement { self.kind_to_replace(key) } else { None };
        let is_new = match draft.value {
            Value::Inline(bytes) => self.store.overwrite(key, pair.with_inline(&bytes)),
            Value::Shared(body) => self.store.overwrite(key, pair.with_body(&body)),
            Value::Bytes(bytes) if length >= CHUNKED_BYTES_MIN && self.store.writes_chunks() => {
                let chunks = Chunks::new(bytes.into_owned(), Some(self.store.secret()));
                self.store.overwrite(key, pair.with_chunks(&chunks))
            }
            Value::Bytes(bytes) => {
                self.store.overwrite(key, StoredValueRef::new(&bytes, version, self.index, pair.deadline_ms))
            }
        };
        self.notify_of_replacement(key, replaced);
        self.report(key, is_new, report);
    }

    /// The version of the next change.
    pub(crate) fn version(&self) -> Version {
        Version { index: self.index, op: self.changes }
    }

    /// Counts a change, and returns its version.
    pub(crate) fn next_version(&mut self) -> Version {
        let version = self.version();
        self.changes += 1;
        version
    }

    /// Counts the write of a value of this length, of which so many bytes are new.
    pub(crate) fn count_written(&mut self, length: usize, new_bytes: usize) {
        self.value_bytes += if self.counts_copies { new_bytes } else { length };
    }

    /// The handle to the value of a key, if a write may keep it.
    pub(crate) fn shared_value<'p>(&self, pair: &StoredValueRef<'p>) -> Option<&'p Chunks> {
        pair.chunks().filter(|_| self.store.writes_chunks())
    }

    /// Notes that a large value is about to get a new version. If this is its first one of the
    /// entry, the undo log of the transaction shares it.
    pub(crate) fn count_lent(&mut self, key: &[u8]) {
        let shared = self.live(key).filter(|pair| pair.chunks().is_some() && pair.version.index != self.index);
        self.lent_bytes += shared.map_or(0, |pair| pair.value.len());
    }

    /// A draft with the value of a stored key.
    pub(crate) fn same_value(&self, pair: &StoredValueRef<'_>, deadline_ms: Option<u64>) -> Draft<'static> {
        let value = match (pair.inline_collection(), pair.large(), self.shared_value(pair)) {
            (Some(bytes), ..) => Value::Inline(bytes.to_vec()),
            (_, Some(LargeRef::Trees(collection)), _) => Value::Shared(Body::Collection(collection.clone())),
            (.., Some(chunks)) => Value::Shared(Body::Chunks(chunks.clone())),
            (.., None) => return Draft::new(pair.value.to_vec(), deadline_ms),
        };
        Draft { value, deadline_ms }
    }

    pub(crate) fn has_passed(&self, deadline_ms: Option<u64>) -> bool {
        deadline_ms.is_some_and(|deadline_ms| deadline_ms <= self.store.state.clock_ms)
    }

    /// Removes `key`, with these notices. Returns its value unless it had expired.
    pub(crate) fn remove(&mut self, key: &[u8], notices: Notices) -> Option<StoredValue> {
        let (removed, _) = self.store.remove(key).filter(|(_, was_live)| *was_live)?;
        self.changes += 1;
        self.report_removal(key, notices);
        Some(removed)
    }

    /// Runs `work` without notices and mutations. The caller reports its result.
    pub(crate) fn muted<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let was_muted = std::mem::replace(&mut self.is_muted, true);
        let result = work(self);
        self.is_muted = was_muted;
        result
    }
}

pub(crate) fn is_collection(present: Option<StoredValueRef<'_>>) -> bool {
    present.is_some_and(|stored| stored.kind() != Kind::String)
}
