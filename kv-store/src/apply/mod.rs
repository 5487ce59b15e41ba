//! Applies ops. The outcome and the change depend only on the state, the index, the timestamp and
//! the op. There is no machine clock, no randomness and no hash map with a random order. So all
//! replicas agree.
//!
//! Keys and values are copied out of the command, so that the store keeps no log segment or network
//! buffer in memory.
//!
//! | file | ops |
//! |---|---|
//! | `put.rs` | put, put many |
//! | `remove.rs` | delete, take, delete range, clear |
//! | `spaces.rs` | ops in other spaces, swap, clear all |
//! | `bits.rs` | change bits, combine bits |
//! | `collections.rs` | what the ops in [`collection`](crate::collection) share |
//! | `numbers.rs` | increments |
//! | `parts.rs` | append, set range |
//! | `deadlines.rs` | set deadline, expire in |
//! | `copy.rs` | copy |
//! | `reads.rs` | get, get range, scan, clock |
//! | `memory.rs` | the memory limit, evict |
//! | `notices.rs` | what an op tells listeners |
//! | `sequence.rs` | ops that span several entries |
//! | `settings.rs` | settings |
//! | `transaction.rs` | transactions and their conditions |

mod bits;
mod collections;
mod copy;
mod deadlines;
mod memory;
mod notices;
mod numbers;
mod parts;
mod put;
mod reads;
mod remove;
mod sequence;
mod settings;
mod spaces;
mod transaction;

use std::borrow::Cow;

use bytes::Bytes;
use kv_wal::Index;

use self::memory::Limits;
use crate::chunks::{CHUNKED_BYTES_MIN, Chunks};
use crate::collection::{Elements, Kind, WrongType};
use crate::message::Message;
use crate::op::{Deadline, Failure, Op};
use crate::outcome::Outcome;
use crate::pair::{Body, Pair, PairRef, Version};
use crate::store::Store;
pub(crate) use deadlines::holds as deadline_condition_holds;
pub(crate) use numbers::{add_decimal, add_integer, parse_integer};
pub use sequence::Parts;
pub(crate) use transaction::holds;

impl Store {
    /// Applies the op encoded in `command`, as the entry at `index` with this timestamp, and
    /// returns its outcome. If `command` is not a valid op at the store's
    /// [level](Store::set_level), only the clock changes and the outcome is [`Outcome::Invalid`].
    /// This is no error, because the command is in the log and all replicas must agree on its
    /// effect.
    ///
    /// If the store has [rules](crate::ReadView::rules), and the op was checked against others,
    /// only the clock changes as well, and the outcome is [`Outcome::OtherRules`].
    ///
    /// First the clock advances, as in [`Store::advance_clock`]. Then the op runs at that time. At
    /// the end as many more expired pairs are removed as the op has made changes, so that expired
    /// pairs do not accumulate.
    ///
    /// Each command of a history needs an index of its own, and indexes must rise, because versions
    /// are made from them.
    pub fn apply(&mut self, index: Index, stamp_ms: u64, command: &[u8]) -> Outcome {
        self.apply_entry(index, stamp_ms, command, None)
    }

    /// As [`Store::apply`], and also returns the weight of the op: how much of the limits of a
    /// transaction it would use. Consecutive ops that weigh at most
    /// [`TRANSACTION_WEIGHT_MAX`](crate::TRANSACTION_WEIGHT_MAX) together would not exceed the
    /// limits on work and outcomes as one transaction either. An op that cannot be part of a
    /// transaction weighs `u64::MAX`.
    ///
    /// ```
    /// use kv_store::{Index, Op, Store, TRANSACTION_WEIGHT_MAX};
    ///
    /// let mut store = Store::new([7; 32]);
    /// let small = Op::SetRange { key: b"k", offset: 0, value: b"v" }.encode()?;
    /// let large = Op::SetRange { key: b"k", offset: 8 << 20, value: b"v" }.encode()?;
    /// assert!(store.apply_and_weigh(Index::new(1), 0, &small).1 < 100);
    /// assert!(store.apply_and_weigh(Index::new(2), 0, &large).1 > TRANSACTION_WEIGHT_MAX);
    /// # Ok::<(), kv_store::OpError>(())
    /// ```
    pub fn apply_and_weigh(&mut self, index: Index, stamp_ms: u64, command: &[u8]) -> (Outcome, u64) {
        let mut weight = u64::MAX;
        (self.apply_entry(index, stamp_ms, command, Some(&mut weight)), weight)
    }

    fn apply_entry(&mut self, index: Index, stamp_ms: u64, command: &[u8], weight: Option<&mut u64>) -> Outcome {
        self.advance_clock(stamp_ms);
        let Ok(op) = Op::decode(command) else { return Outcome::Invalid };
        if self.level() < Store::LEVEL_MAX && op.level() > self.level() {
            return Outcome::Invalid;
        }
        let (rules, op, weight) = match op {
            Op::UnderRules { rules, op } => (rules, *op, None),
            op => (Index::ZERO, op, weight),
        };
        if !self.accepts_rules(rules) {
            return Outcome::OtherRules;
        }
        let mut entry = Applying::new(self, index);
        let outcome = match op {
            Op::SetSetting { name, value, is_rule } => entry.set_setting(name, value, is_rule),
            Op::SetMemoryLimit { bytes } => entry.set_memory_limit(bytes),
            Op::Part { number, is_last: false, .. } => entry.keep_part(number, command),
            Op::Part { .. } => entry.run_parts(command),
            Op::Transaction { conditions, then, otherwise, failure } => {
                let held = entry.all_hold(&conditions);
                let (ops, may_be_refused) =
                    (if held { then } else { otherwise }, failure != Failure::UndoWithoutMemoryLimit);
                entry.making_room(may_be_refused, |entry| entry.transaction(held, &ops, failure))
            }
            op => {
                let outcome = entry.making_room(!only_removes(&op), |entry| entry.run_whole(&op));
                if let Some(weight) = weight {
                    *weight = entry.weight(&outcome);
                }
                outcome
            }
        };
        let changes = entry.changes;
        if let Some(recorder) = &mut self.recorder {
            recorder.finish_entry(&self.state);
        }
        self.changes_count += u64::from(changes);
        self.remove_expired(changes as usize);
        outcome
    }
}

/// Most bytes of an encoded outcome besides the items that it lists.
const OUTCOME_HEADER_BYTES_MAX: usize = 16;

/// The entry that is being applied, and its use of the limits.
pub(crate) struct Applying<'a> {
    store: &'a mut Store,
    index: Index,
    /// The number of changes that stand: pairs written, and pairs removed by an op that names their
    /// key or range.
    changes: u32,
    /// How many pairs its range deletes have removed.
    ranged_pairs: u64,
    /// How many stored pairs its scans have read.
    scanned_pairs: u64,
    /// How many bytes its scans have collected for outcomes, including scans that were refused.
    scanned_bytes: usize,
    /// How many bytes of values it has written.
    value_bytes: usize,
    /// Whether large values count against the limits only as far as they are copied.
    counts_copies: bool,
    /// The size of the large values that its outcomes share with the store.
    shared_bytes: usize,
    /// The size of the large values that something else shares, and that no write has copied yet.
    lent_bytes: usize,
    /// How many bytes of large values it may have copied.
    pub(crate) copied_bytes: usize,
    limits: Limits,
}

/// A new value for a key, before it has a version.
struct Draft<'a> {
    value: Value<'a>,
    deadline_ms: Option<u64>,
}

enum Value<'a> {
    Bytes(Cow<'a, [u8]>),
    Packed(Vec<u8>),
    /// That of a stored pair, or a new large collection.
    Shared(Body),
}

impl<'a> Draft<'a> {
    fn new(value: impl Into<Cow<'a, [u8]>>, deadline_ms: Option<u64>) -> Self {
        let value = value.into();
        #[cfg(test)]
        if let Cow::Owned(built) = &value {
            crate::work::note_built(built.len());
        }
        Draft { value: Value::Bytes(value), deadline_ms }
    }

    fn value_bytes(&self) -> usize {
        match &self.value {
            Value::Bytes(bytes) => bytes.len(),
            Value::Packed(bytes) => bytes.len(),
            Value::Shared(Body::Chunks(chunks)) => chunks.as_ref().len(),
            Value::Shared(Body::Collection(collection)) => collection.size_bytes() as usize,
        }
    }

    /// A new value that keeps the deadline of the key's present pair.
    fn over(present: Option<PairRef<'_>>, value: impl Into<Cow<'a, [u8]>>) -> Self {
        Draft::new(value, present.and_then(|pair| pair.deadline_ms))
    }
}

impl<'a> Applying<'a> {
    fn new(store: &'a mut Store, index: Index) -> Self {
        Applying {
            limits: Limits::of(store),
            store,
            index,
            changes: 0,
            ranged_pairs: 0,
            scanned_pairs: 0,
            scanned_bytes: 0,
            value_bytes: 0,
            counts_copies: false,
            shared_bytes: 0,
            lent_bytes: 0,
            copied_bytes: 0,
        }
    }

    /// Runs an op of a kind that is allowed in a transaction, and that no other one wraps.
    fn run_whole(&mut self, op: &Op<'_>) -> Outcome {
        if self.store.notices_setting().is_some() { self.run_with_notices(op) } else { self.run(op) }
    }

    fn run(&mut self, op: &Op<'_>) -> Outcome {
        match op {
            Op::Put { key, value, condition, deadline, want_previous } => {
                self.put(key, value, *condition, *deadline, *want_previous)
            }
            Op::PutMany { pairs, condition } => self.put_many(pairs, *condition, Deadline::None),
            Op::PutManyUntil { pairs, condition, deadline } => self.put_many(pairs, *condition, *deadline),
            Op::Delete { keys } => self.delete(keys),
            Op::Evict { keys } => self.evict(keys),
            Op::Take { key } => self.take(key),
            Op::DeleteRange { from, to } => self.delete_range(from, *to),
            Op::Clear => self.clear(),
            Op::ClearAll => self.clear_all(),
            Op::SwapSpaces { a, b } => self.swap_spaces(*a, *b),
            Op::InSpace { space, op } => self.in_space(*space, |entry| entry.run(op)),
            Op::ChangeBits { key, steps } => self.change_bits(key, steps),
            Op::CombineBits { key, operator, sources } => self.combine_bits(key, *operator, sources),
            Op::Collection { key, op } => op.apply(self, key),
            Op::Publish { channel, text, is_sharded } => self.publish(channel, text, *is_sharded),
            Op::Increment { key, by } => self.increment(key, *by),
            Op::IncrementDecimal { key, by } => self.increment_decimal(key, *by),
            Op::Append { key, value } => self.append(key, value),
            Op::SetRange { key, offset, value } => self.set_range(key, *offset, value),
            Op::SetDeadline { key, deadline, condition, want_value } => {
                self.set_deadline(key, *deadline, *condition, *want_value)
            }
            Op::ExpireIn { key, after_ms, condition, want_value } => {
                let deadline_ms = self.store.now_ms().saturating_add_signed(*after_ms);
                self.set_deadline(key, Some(deadline_ms), *condition, *want_value)
            }
            Op::Copy { from, to, if_absent, remove_source } => {
                self.copy(from, self.store.selected, to, *if_absent, *remove_source)
            }
            Op::CopyToSpace { from, space, to, if_absent, remove_source } => {
                self.copy(from, *space, to, *if_absent, *remove_source)
            }
            Op::Get { key } => self.get(key),
            Op::GetRange { key, first, last } => self.get_range(key, *first, *last),
            Op::Scan { from, to, limit } => self.scan(from, *to, *limit),
            Op::Clock => Outcome::Integer(i64::try_from(self.store.clock_ms()).unwrap_or(i64::MAX)),
            // Decoding refuses these in a transaction, and `apply` handles them outside of one.
            Op::SetMemoryLimit { .. }
            | Op::SetSetting { .. }
            | Op::UnderRules { .. }
            | Op::Transaction { .. }
            | Op::Part { .. } => Outcome::Invalid,
        }
    }

    /// A message counts as a change: the entry that has it must not be left out.
    fn publish(&mut self, channel: &[u8], text: &[u8], is_sharded: bool) -> Outcome {
        let [channel, text] = [channel, text].map(Bytes::copy_from_slice);
        self.store.send(Message::Published { channel, text, is_sharded });
        self.changes += 1;
        Outcome::Done
    }

    /// The replicated clock.
    pub(crate) fn clock_ms(&self) -> u64 {
        self.store.clock_ms()
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.store.now_ms()
    }

    /// The pair of `key`, unless it has expired.
    pub(crate) fn live(&self, key: &[u8]) -> Option<PairRef<'_>> {
        self.store.state.get(key)
    }

    /// The same, for an op on strings.
    fn string(&self, key: &[u8]) -> Result<Option<PairRef<'_>>, WrongType> {
        Some(self.live(key)).filter(|present| !is_collection(*present)).ok_or(WrongType)
    }

    /// Writes `key` and returns `outcome`, unless the memory limit refuses the write. Ops that
    /// build a large value must check the limit before they build it: a refused op should cost no
    /// more than its own bytes.
    fn write_if_allowed(&mut self, key: &[u8], draft: Draft<'_>, outcome: Outcome) -> Outcome {
        if !self.has_passed(draft.deadline_ms) && !self.has_memory_for(key, draft.value_bytes(), 0) {
            return Outcome::OutOfMemory;
        }
        self.write(key, draft);
        outcome
    }

    /// Writes `key`, which the memory limit must allow. If the deadline has passed, the key is
    /// absent afterwards.
    fn write(&mut self, key: &[u8], draft: Draft<'_>) {
        let (version, length) = (self.next_version(), draft.value_bytes());
        if self.has_passed(draft.deadline_ms) {
            self.store.remove(key);
            return;
        }
        let pair = PairRef::new(b"", version, self.index, draft.deadline_ms);
        match draft.value {
            Value::Bytes(_) => self.count_written(length, length),
            Value::Shared(Body::Chunks(_)) => self.count_written(length, 0),
            Value::Packed(_) | Value::Shared(Body::Collection(_)) => {}
        }
        match draft.value {
            Value::Packed(bytes) => self.store.overwrite(key, pair.with_packed(&bytes)),
            Value::Shared(body) => self.store.overwrite(key, pair.with_body(&body)),
            Value::Bytes(bytes) if length >= CHUNKED_BYTES_MIN && self.store.writes_chunks() => {
                let chunks = Chunks::new(bytes.into_owned(), Some(self.store.secret()));
                self.store.overwrite(key, pair.with_chunks(&chunks));
            }
            Value::Bytes(bytes) => {
                self.store.overwrite(key, PairRef::new(&bytes, version, self.index, pair.deadline_ms))
            }
        }
    }

    /// The version of the next change.
    pub(crate) fn version(&self) -> Version {
        Version { index: self.index, op: self.changes }
    }

    /// Counts a change, and returns its version.
    fn next_version(&mut self) -> Version {
        let version = self.version();
        self.changes += 1;
        version
    }

    /// Counts the write of a value of this length, of which so many bytes are new.
    fn count_written(&mut self, length: usize, new_bytes: usize) {
        self.value_bytes += if self.counts_copies { new_bytes } else { length };
    }

    /// The handle to the value of a pair, if a write may keep it.
    fn shared_value<'p>(&self, pair: &PairRef<'p>) -> Option<&'p Chunks> {
        pair.chunks().filter(|_| self.store.writes_chunks())
    }

    /// Notes that a large value is about to get a new version. If this is its first one of the
    /// entry, the undo log of the transaction shares it.
    fn count_lent(&mut self, key: &[u8]) {
        let shared = self.live(key).filter(|pair| pair.chunks().is_some() && pair.version.index != self.index);
        self.lent_bytes += shared.map_or(0, |pair| pair.value.len());
    }

    /// A draft with the value of a stored pair.
    fn same_value(&self, pair: &PairRef<'_>, deadline_ms: Option<u64>) -> Draft<'static> {
        let value = match (pair.elements(), self.shared_value(pair)) {
            (Some(Elements::Packed(bytes)), _) => Value::Packed(bytes.to_vec()),
            (Some(Elements::Large(collection)), _) => Value::Shared(Body::Collection(collection.clone())),
            (None, Some(chunks)) => Value::Shared(Body::Chunks(chunks.clone())),
            (None, None) => return Draft::new(pair.value.to_vec(), deadline_ms),
        };
        Draft { value, deadline_ms }
    }

    fn has_passed(&self, deadline_ms: Option<u64>) -> bool {
        deadline_ms.is_some_and(|deadline_ms| deadline_ms <= self.store.state.clock_ms)
    }

    /// Removes `key`. Returns its pair unless it had expired.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Pair> {
        let (removed, _) = self.store.remove(key).filter(|(_, was_live)| *was_live)?;
        self.changes += 1;
        Some(removed)
    }
}

fn only_removes(op: &Op<'_>) -> bool {
    matches!(if let Op::InSpace { op, .. } = op { op } else { op }, Op::Evict { .. } | Op::Delete { .. })
}

fn is_collection(present: Option<PairRef<'_>>) -> bool {
    present.is_some_and(|pair| pair.kind() != Kind::String)
}

#[cfg(test)]
mod tests;
