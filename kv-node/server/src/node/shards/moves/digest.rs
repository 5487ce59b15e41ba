//! Digests of values that two shards can compare. Their state hashes have different secrets, and
//! cover versions, which are positions in different logs.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_node_util::blocking::block;
use kv_store::{
    HashRef, Kind, ListRef, ReadView, SetRef, Slots, SortedSetRef, StoredValueRef, StreamId, StreamRef, slot_of,
};
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// A larger value is hashed while other tasks have another thread.
const IN_PLACE_BYTES_MAX: u64 = 256 << 10;
const IDS: std::ops::RangeInclusive<StreamId> = StreamId::ZERO..=StreamId::MAX;

/// How much of a collection a digest covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Depth {
    Whole = 0,
    /// Its length and expiry time, and the ends of an ordered one. That shows a copy that has
    /// expired in part or whole before an edit reached it, and takes no time.
    Outline = 1,
}

/// The digest of a key, if its expiry and delivery times were later by `shift_ms`.
/// Empty if it is absent.
pub(super) fn of(stored: Option<StoredValueRef<'_>>, depth: Depth, shift_ms: i64) -> Bytes {
    let Some(stored) = stored else { return Bytes::new() };
    let mut sum = Sum { total: 0, shift_ms, count_max: if depth == Depth::Whole { usize::MAX } else { 1 } };
    match depth == Depth::Whole && stored.size_bytes() > IN_PLACE_BYTES_MAX {
        true => block(|| sum.add_value(stored)),
        false => sum.add_value(stored),
    }
    Bytes::copy_from_slice(&sum.total.to_be_bytes())
}

/// The digests of the keys of some slots in a range.
pub(super) fn of_range(
    state: &ReadView,
    slots: &Slots,
    (from, to): (&[u8], Option<&[u8]>),
    shift_ms: i64,
) -> BTreeMap<Bytes, Bytes> {
    let moving = state.range(from, to).filter(|(key, _)| slots.contains(slot_of(key)));
    moving.map(|(key, stored)| (Bytes::copy_from_slice(key), of(Some(stored), Depth::Whole, shift_ms))).collect()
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
        const KIND: &str = "it has this kind";
        let unordered_count = if self.count_max == 1 { 0 } else { usize::MAX };
        let length = match stored.kind() {
            Kind::Hash => {
                let hash = HashRef::of(Some(stored)).expect(KIND);
                for (field, value) in hash.iter().take(unordered_count) {
                    let at_ms = hash.get_with_expiry(field).and_then(|(_, at_ms)| at_ms);
                    self.add(&[self.expiry(at_ms)], [field, value]);
                }
                hash.len()
            }
            Kind::Set => {
                let set = SetRef::of(Some(stored)).expect(KIND);
                set.iter().take(unordered_count).for_each(|member| self.add(&[], [member]));
                set.len()
            }
            Kind::List => {
                let list = ListRef::of(Some(stored)).expect(KIND);
                self.add_ordered(list.range(0..list.len()), |sum, rank, value| sum.add(&[rank], [value]));
                list.len()
            }
            Kind::SortedSet => {
                let set = SortedSetRef::of(Some(stored)).expect(KIND);
                self.add_ordered(set.range(0..set.len()), |sum, _, (member, score)| {
                    sum.add(&[score.get().to_bits()], [member]);
                });
                set.len()
            }
            Kind::Stream => self.add_stream(StreamRef::of(Some(stored)).expect(KIND)),
            _ => {
                self.add(&[], [stored.value]);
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
                        one.delivered_ms.saturating_add_signed(self.shift_ms),
                        one.deliveries_count,
                    ];
                    self.add(&numbers, [name, consumer.name]);
                }
            }
        }
        stream.len()
    }
}
