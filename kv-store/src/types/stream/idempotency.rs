//! Remembers the [idempotency keys](IdempotencyKey) of recent entries.
//!
//! A key that has expired is ignored, and removed when its producer has too many. Each new key also
//! looks at a few others, so that those of producers that have left do not accumulate.

use super::op::require;
use super::{NAME_BYTES_MAX, StreamRef, VALID, end_of};
use crate::base::ranks::split_mix;
use crate::base::stream_id::StreamId;
use crate::keyspace::editor::Editor;
use crate::keyspace::journal::mutation::{StreamEdit, owned};
use crate::outcome::stream::StreamError;
use crate::storage::stream_records::{self, BY_AGE, DEDUPLICATION, Deduplication, IdempotencyKey};

/// With so many looks for each new key, at most a third of the keys have expired in the long run.
const LOOKS_COUNT: usize = 3;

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
        require(once.producer.len().max(once.message.len()) <= NAME_BYTES_MAX, StreamError::NameTooLong)?;
        Ok(self.stored_id_of(once).filter(|id| !self.deduplication().unwrap_or_default().has_expired(*id, now_ms)))
    }
}

impl IdempotencyKey<'_> {
    /// About the size of its two records.
    pub(super) fn sizes(self) -> [usize; 2] {
        [self.producer.len() + self.message.len(), self.producer.len() + 2 * self.message.len()]
    }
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
            let (first, end) = (self.stream().rank(&[BY_AGE]), self.stream().rank(&[BY_AGE + 1]));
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
        let (seconds, count) = (seconds.unwrap_or(before.seconds), count.unwrap_or(before.count));
        if (seconds, count) != (before.seconds, before.count) {
            self.remove_ranks(self.stream().rank(&[DEDUPLICATION + 1])..self.stream().rank(&[BY_AGE + 1]));
        }
        self.set_deduplication(Deduplication { seconds, count, ..before });
        self.note_stream(|| StreamEdit::Deduplicated(seconds, count));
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
