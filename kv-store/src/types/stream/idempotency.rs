//! Remembers the [idempotency keys](IdempotencyKey) of recent entries.
//!
//! A key that has expired is ignored, and removed when its producer has too many. Each new key also
//! looks at a few others, so that those of producers that have left do not accumulate.

use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::xxh3_128;

use super::op::require;
use super::{STREAM_NAME_BYTES_MAX, StreamRef, VALID, end_of};
use crate::base::levels::PORTABLE_SINCE;
use crate::base::ranks::split_mix;
use crate::base::stream_id::StreamId;
use crate::keyspace::editor::Editor;
use crate::keyspace::journal::mutation::{StreamEdit, owned};
use crate::outcome::stream::StreamError;
use crate::storage::stream_records::{self, BY_AGE, DEDUPLICATION, Deduplication, IdShift, IdempotencyKey};

/// With so many looks for each new key, at most a third of the keys have expired in the long run.
const LOOKS_COUNT: usize = 3;
const AUTOMATIC_BYTES: usize = 16;

impl<'a> StreamRef<'a> {
    /// `None` if it has never had an idempotency key or a setting for them.
    pub fn deduplication(self) -> Option<Deduplication> {
        self.record(&[DEDUPLICATION]).map(|value| Deduplication::decode(value).expect(VALID))
    }

    /// The idempotency keys with their entries, by producer and age. Some may have
    /// [expired](Deduplication::has_expired).
    pub fn remembered(self) -> impl Iterator<Item = (IdempotencyKey<'a>, StreamId)> + use<'a> {
        self.remembered_at(self.rank(&[BY_AGE])..self.rank(&[BY_AGE + 1]))
    }

    fn remembered_at(
        self,
        ranks: std::ops::Range<u64>,
    ) -> impl Iterator<Item = (IdempotencyKey<'a>, StreamId)> + use<'a> {
        let records = self.0.map(|records| records.keyed(ranks)).into_iter().flatten();
        records.map(|(key, record)| IdempotencyKey::decode(key, record.value).expect(VALID))
    }

    fn stored_id_of(self, once: IdempotencyKey<'_>) -> Option<StreamId> {
        stream_records::decode_id(self.record(&once.key())?)
    }

    /// The entry that has this key at this time.
    pub(super) fn id_of(self, once: IdempotencyKey<'_>, now_ms: u64) -> Result<Option<StreamId>, StreamError> {
        once.check()?;
        Ok(self.stored_id_of(once).filter(|id| !self.deduplication().unwrap_or_default().has_expired(*id, now_ms)))
    }
}

impl IdempotencyKey<'_> {
    /// The message that names an entry by its fields, whatever their order (Redis: IDMPAUTO). Since
    /// [level 6](crate::Op#levels), a stream remembers Redis' hash of the fields in its place, so a
    /// repetition is also recognized after a migration from or to Redis.
    ///
    /// ```
    /// use kv_store::values::stream::IdempotencyKey;
    ///
    /// let message = IdempotencyKey::automatic_message(&[(b"to", b"ada"), (b"job", b"mail")]);
    /// assert_eq!(message, IdempotencyKey::automatic_message(&[(b"job", b"mail"), (b"to", b"ada")]));
    /// ```
    pub fn automatic_message(fields: &[(&[u8], &[u8])]) -> [u8; 16] {
        let mut sorted = fields.to_vec();
        sorted.sort_unstable();
        let items = sorted.into_iter().flat_map(|(field, value)| [field, value]);
        let add = |hash: Sha256, item: &[u8]| hash.chain_update((item.len() as u64).to_le_bytes()).chain_update(item);
        let hash = items.fold(Sha256::new(), add).finalize();
        std::array::from_fn(|at| hash[at])
    }

    /// What is remembered in place of the message, if that is the automatic one of these fields.
    ///
    /// The sender of the op cannot choose the hash: if it lags, it does not know the level.
    pub(super) fn portable_message(self, fields: &[(&[u8], &[u8])], level: u16) -> Option<[u8; AUTOMATIC_BYTES]> {
        if level < PORTABLE_SINCE || self.message.len() != AUTOMATIC_BYTES {
            return None;
        }
        (self.message == IdempotencyKey::automatic_message(fields)).then(|| hash_as_redis(fields))
    }

    pub(super) fn check(self) -> Result<(), StreamError> {
        require(self.producer.len().max(self.message.len()) <= STREAM_NAME_BYTES_MAX, StreamError::NameTooLong)
    }

    /// About the size of its two records.
    pub(super) fn sizes(self) -> [usize; 2] {
        [self.producer.len() + self.message.len(), self.producer.len() + 2 * self.message.len()]
    }
}

/// Combines the hashes of the pairs by sum and by parity, which do not depend on their order.
fn hash_as_redis(fields: &[(&[u8], &[u8])]) -> [u8; AUTOMATIC_BYTES] {
    let mut sums = [0u64; 2];
    let mut parity = 0u128;
    for (field, value) in fields {
        let hash = xxh3_128(&[field, &(field.len() as u64).to_le_bytes()[..], value].concat());
        sums = [sums[0].wrapping_add(hash as u64), sums[1].wrapping_add((hash >> 64) as u64)];
        parity ^= hash;
    }
    let low = sums[0] ^ ((parity >> 64) as u64).rotate_left(1);
    let high = sums[1] ^ (parity as u64).rotate_left(1);
    (u128::from(high) << 64 | u128::from(low)).to_le_bytes()
}

impl Editor {
    pub(super) fn remember(&mut self, once: IdempotencyKey<'_>, id: StreamId, now_ms: u64) {
        if let Some(before) = self.stream().stored_id_of(once) {
            self.remove_record(&once.key_by_age(before));
        }
        self.large().insert(&once.key(), &stream_records::encode(|out| out.id(id)));
        self.large().insert(&once.key_by_age(id), &stream_records::encode(|out| out.id(id).key(once.message)));
        let before = self.stream().deduplication().unwrap_or_default();
        self.set_deduplication(Deduplication { added_count: before.added_count.saturating_add(1), ..before });
        let prefix = once.producer_prefix();
        let oldest = self.stream().rank(&prefix);
        if self.stream().rank(&end_of(&prefix)) - oldest > before.count {
            self.forget_if(oldest, |_| true);
        }
        let mut seed = before.added_count;
        for _ in 0..LOOKS_COUNT {
            let first = self.stream().rank(&[BY_AGE]);
            let end = self.stream().rank(&[BY_AGE + 1]);
            let Some(offset) = split_mix(&mut seed).checked_rem(end - first) else { break };
            self.forget_if(first + offset, |id| before.has_expired(id, now_ms));
        }
        // Last, because it covers the removals too.
        self.note_remembered(once, id);
    }

    pub(super) fn count_repetition(&mut self, once: IdempotencyKey<'_>, id: StreamId) {
        let before = self.stream().deduplication().unwrap_or_default();
        self.set_deduplication(Deduplication { repeated_count: before.repeated_count.saturating_add(1), ..before });
        self.note_remembered(once, id);
    }

    /// A change forgets all keys, as in Redis.
    pub(super) fn deduplicate(&mut self, seconds: Option<u64>, count: Option<u64>) {
        let before = self.stream().deduplication().unwrap_or_default();
        let seconds = seconds.unwrap_or(before.seconds);
        let count = count.unwrap_or(before.count);
        if (seconds, count) != (before.seconds, before.count) {
            self.remove_ranks(self.stream().rank(&[DEDUPLICATION + 1])..self.stream().rank(&[BY_AGE + 1]));
        }
        self.set_deduplication(Deduplication { seconds, count, ..before });
        self.note_stream(|| StreamEdit::Deduplicated(seconds, count));
    }

    pub(super) fn restore_deduplication(&mut self, added_count: u64, repeated_count: u64, shift: Option<IdShift>) {
        let before = self.stream().deduplication().unwrap_or_default();
        self.set_deduplication(Deduplication { added_count, repeated_count, shift, ..before });
        self.note_stream(|| StreamEdit::Deduplicated(before.seconds, before.count));
    }

    fn set_deduplication(&mut self, deduplication: Deduplication) {
        self.large().insert(&[DEDUPLICATION], &deduplication.encode());
    }

    fn note_remembered(&mut self, once: IdempotencyKey<'_>, id: StreamId) {
        self.note_stream(|| StreamEdit::Remembered(id, owned(once.producer), owned(once.message)));
    }

    fn forget_if(&mut self, rank: u64, is_due: impl Fn(StreamId) -> bool) {
        let found = self.stream().remembered_at(rank..rank + 1).find(|(_, id)| is_due(*id));
        for key in found.map(|(once, id)| [once.key(), once.key_by_age(id)]).into_iter().flatten() {
            self.remove_record(&key);
        }
    }
}
