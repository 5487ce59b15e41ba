//! The digest that release 0.1.3 compares in a slot move. It covers less than the
//! [digest](super::digest()) of a description, and must stay as it is.

use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::digest::{Shift, digest};
use super::value::Value;
use crate::base::stream_id::StreamId;
use crate::storage::value::StoredValueRef;
use crate::types::piece::Extent;
use crate::types::stream::StreamRef;
use crate::types::stream::description::shifted_time;

const IDS: std::ops::RangeInclusive<StreamId> = StreamId::ZERO..=StreamId::MAX;

/// The digest of a value, if its expiry and delivery times were later by `shift_ms`.
pub fn first_digest(stored: StoredValueRef<'_>, extent: Extent, shift_ms: i64) -> u128 {
    let mut sum = Sum { total: 0, shift_ms, count_max: if extent == Extent::Whole { usize::MAX } else { 1 } };
    sum.add_value(stored);
    sum.total
}

/// A sum of hashes, because hashes and sets have another order in each shard.
struct Sum {
    total: u128,
    shift_ms: i64,
    /// Most elements from each end.
    count_max: usize,
}

impl Sum {
    fn add<'a>(&mut self, numbers: &[u64], texts: impl IntoIterator<Item = &'a [u8]>) {
        let chain = |hash: u128, part: &[u8]| xxh3_128_with_seed(part, (hash ^ hash >> 64) as u64);
        let hash = numbers.iter().fold(0, |hash, number| chain(hash, &number.to_be_bytes()));
        self.total = self.total.wrapping_add(texts.into_iter().fold(hash, chain));
    }

    fn expiry(&self, at_ms: Option<u64>) -> u64 {
        at_ms.map_or(0, |at_ms| at_ms.saturating_add_signed(self.shift_ms))
    }

    /// Adds elements with their ranks: all, or the first and the last.
    fn add_ordered<T>(&mut self, mut all: impl DoubleEndedIterator<Item = T>, add: impl Fn(&mut Sum, u64, T)) {
        (0..).zip(all.by_ref().take(self.count_max)).for_each(|(rank, element)| add(self, rank, element));
        all.next_back().into_iter().for_each(|last| add(self, u64::MAX, last));
    }

    fn add_value(&mut self, stored: StoredValueRef<'_>) {
        let unordered_count = if self.count_max == 1 { 0 } else { usize::MAX };
        let length = match Value::of(stored) {
            Value::Hash(hash) => {
                for (field, value) in hash.iter().take(unordered_count) {
                    let at_ms = hash.get_with_expiry(field).and_then(|(_, at_ms)| at_ms);
                    self.add(&[self.expiry(at_ms)], [field, value]);
                }
                hash.len()
            }
            Value::Set(set) => {
                set.iter().take(unordered_count).for_each(|member| self.add(&[], [member]));
                set.len()
            }
            Value::List(list) => {
                self.add_ordered(list.range(0..list.len()), |sum, rank, value| sum.add(&[rank], [value]));
                list.len()
            }
            Value::SortedSet(set) => {
                self.add_ordered(set.range(0..set.len()), |sum, _, (member, score)| {
                    sum.add(&[score.get().to_bits()], [member]);
                });
                set.len()
            }
            Value::Stream(stream) => self.add_stream(stream),
            Value::String(bytes) => {
                self.add(&[], [bytes]);
                0
            }
            // That release has no other type, but later shards use this while any shard runs it.
            _ => {
                let extent = if self.count_max == 1 { Extent::Outline } else { Extent::Whole };
                self.total = digest(stored, extent, Shift { now_ms: 0, by_ms: self.shift_ms }, 0);
                0
            }
        };
        self.add(&[stored.kind() as u64, length, self.expiry(stored.deadline_ms)], []);
    }

    /// Returns its length.
    fn add_stream(&mut self, stream: StreamRef<'_>) -> u64 {
        self.add_ordered(stream.range(IDS), |sum, _, entry| {
            sum.add(&[entry.id.ms, entry.id.sequence], entry.fields().flat_map(<[&[u8]; 2]>::from));
        });
        let last = stream.last_id();
        self.add(&[last.ms, last.sequence, stream.added_count()], []);
        for group in stream.groups() {
            let name = group.name;
            let delivered = group.last_delivered;
            self.add(&[delivered.ms, delivered.sequence, stream.pending_count(name, None)], [name]);
            for consumer in stream.consumers(name).take(self.count_max) {
                self.add(&[], [name, consumer.name]);
                for one in stream.pending_of(name, consumer.name, IDS).take(self.count_max) {
                    let numbers = [
                        one.id.ms,
                        one.id.sequence,
                        shifted_time(consumer.name, one.delivered_ms, self.shift_ms),
                        one.deliveries_count,
                    ];
                    self.add(&numbers, [name, consumer.name]);
                }
            }
        }
        stream.len()
    }
}
