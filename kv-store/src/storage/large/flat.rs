//! The layout of a large collection with few elements: one string of bytes, in the record of its
//! key. Trees would take a kilobyte for a hash with one field TTL, or a stream of one entry.
//!
//! ```text
//! flat    := kind + 128 + 64 x has sum:u8  count:u8  size:u16  count x element  [sum:32]
//! element := (2 x key bytes + has expiry):varint  value bytes:varint  [expiry:u64]  key  value
//! ```
//!
//! `size` is what the elements count against the memory limit. The sum is kept unless hashing the
//! elements again is cheap. These bytes exist only in memory.

use std::ops::Range;

use super::element::{self, NAME_HASH_BYTES};
use super::{Keyed, LargeRef};
use crate::base::kind::{Kind, Layout};
use crate::base::score::Score;
use crate::base::wire::{Reader, Sink};
use crate::storage::digest::{Secret, Sum};
use crate::storage::value::StoredValueRef;

/// Most elements. Beyond them, the fixed cost of trees no longer matters. It is highest for a hash
/// with field TTLs, which has two. Tests change the layout sooner.
pub(crate) const fn count_max(kind: Kind) -> u64 {
    match kind.layout() {
        _ if cfg!(test) => 8,
        Layout::NamedValues => 128,
        _ => 64,
    }
}

/// The same for the bytes.
pub(crate) const fn bytes_max(kind: Kind) -> usize {
    if kind.has_expiring_elements() { 8192 } else { 4096 }
}

/// Distinguishes it from the packed form, which begins with its kind.
const IS_FLAT: u8 = 0x80;
const HAS_SUM: u8 = 0x40;
const HEADER_BYTES: usize = 4;
/// Most bytes of an element beside its key and value.
const ELEMENT_HEADER_BYTES_MAX: usize = 12;
/// Up to so many elements and bytes, the sum is not kept.
const REHASHED_COUNT_MAX: usize = 2;
const REHASHED_SIZE_MAX: u64 = 256;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Flat<'a>(&'a [u8]);

impl<'a> Flat<'a> {
    /// `None` if the bytes are a packed collection.
    pub(crate) fn of(bytes: &'a [u8]) -> Option<Flat<'a>> {
        (bytes[0] & IS_FLAT != 0).then_some(Flat(bytes))
    }

    pub(crate) fn bytes(self) -> &'a [u8] {
        self.0
    }

    pub(super) fn kind(self) -> Kind {
        Kind::of_byte(self.0[0] & !(IS_FLAT | HAS_SUM)).expect("a flat collection has a kind")
    }

    pub(super) fn len(self) -> u64 {
        self.0[1].into()
    }

    pub(super) fn size_bytes(self) -> u64 {
        u16::from_le_bytes([self.0[2], self.0[3]]).into()
    }

    pub(super) fn kept_sum(self) -> Option<Sum> {
        self.0.last_chunk().filter(|_| self.0[0] & HAS_SUM != 0).map(|sum| Sum::from_bytes(*sum))
    }

    fn is_costly_to_hash(self) -> bool {
        usize::from(self.0[1]) > REHASHED_COUNT_MAX || self.size_bytes() > REHASHED_SIZE_MAX
    }

    pub(super) fn elements(self) -> impl Iterator<Item = Keyed<'a>> {
        let mut reader = Reader::new(&self.0[HEADER_BYTES..]);
        (0..self.len()).map_while(move |_| read(&mut reader))
    }

    pub(super) fn range(self, ranks: Range<u64>) -> impl Iterator<Item = Keyed<'a>> {
        self.elements().take(ranks.end as usize).skip(ranks.start as usize)
    }

    /// The fields or members, each with its value or the bytes of its score.
    pub(crate) fn named(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let has_scores = self.kind().layout() == Layout::ScoredNames;
        self.elements().map(move |(key, element)| match has_scores {
            true => (&key[Score::BYTES..], &key[..Score::BYTES]),
            false => (&key[NAME_HASH_BYTES..], element.value),
        })
    }
}

fn read<'a>(reader: &mut Reader<'a>) -> Option<Keyed<'a>> {
    let head = reader.varint()? as usize;
    let value_bytes = reader.varint()? as usize;
    let deadline_ms = if head & 1 == 1 { Some(reader.u64()?) } else { None };
    Some((reader.bytes(head / 2)?, element::of(reader.bytes(value_bytes)?, deadline_ms)))
}

/// A flat collection that is being changed.
pub(crate) struct FlatBuf {
    bytes: Vec<u8>,
    sum: Sum,
    secret: Secret,
}

impl FlatBuf {
    pub(super) fn new(kind: Kind, secret: &Secret) -> FlatBuf {
        FlatBuf::of(Flat(&[kind as u8 | IS_FLAT, 0, 0, 0]), Sum::ZERO, secret)
    }

    pub(super) fn of(flat: Flat<'_>, sum: Sum, secret: &Secret) -> FlatBuf {
        let mut bytes = Vec::with_capacity(flat.0.len() + 128);
        bytes.extend_from_slice(flat.0);
        FlatBuf { bytes, sum, secret: secret.clone() }
    }

    pub(super) fn as_ref(&self) -> Flat<'_> {
        Flat(&self.bytes)
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    pub(super) fn secret(&self) -> &Secret {
        &self.secret
    }

    pub(super) fn sum(&self) -> Sum {
        self.sum
    }

    pub(super) fn has_room(&self, key: &[u8], value: &[u8]) -> bool {
        let bytes = self.bytes.len() + ELEMENT_HEADER_BYTES_MAX + key.len() + value.len() + size_of::<Sum>();
        let kind = self.as_ref().kind();
        let replaces = |(_, old): Keyed<'_>| bytes - key.len() - old.value.len() <= bytes_max(kind);
        self.as_ref().len() < count_max(kind) && bytes <= bytes_max(kind)
            || self.as_ref().elements().find(|element| element.0 == key).is_some_and(replaces)
    }

    /// Sets an element, for which there must be room.
    pub(super) fn insert(&mut self, key: &[u8], new: StoredValueRef<'_>) {
        let flat = self.as_ref();
        let next = flat.elements().enumerate().find(|(_, element)| element.0 >= key);
        let (rank, is_present) = next.map_or((flat.len(), false), |(rank, element)| (rank as u64, element.0 == key));
        self.splice(rank..rank + u64::from(is_present), Some((key, new)));
    }

    pub(super) fn remove_ranks(&mut self, ranks: Range<u64>) {
        self.splice(ranks, None);
    }

    /// Replaces the elements of these ranks by one, or by none.
    fn splice(&mut self, ranks: Range<u64>, new: Option<Keyed<'_>>) {
        let flat = Flat(&self.bytes);
        let kind = flat.kind();
        let mut size_bytes = flat.size_bytes();
        let count = flat.len() - (ranks.end - ranks.start) + u64::from(new.is_some());
        let elements_end = self.bytes.len() - flat.kept_sum().map_or(0, |sum| size_of_val(&sum));
        let mut reader = Reader::new(&self.bytes[HEADER_BYTES..elements_end]);
        (0..ranks.start).for_each(|_| _ = read(&mut reader));
        let start = elements_end - reader.remaining();
        for (key, old) in ranks.map_while(|_| read(&mut reader)) {
            size_bytes -= element::size_bytes(kind, key, &old);
            self.sum = self.sum - self.secret.contribution(key, &old);
        }
        let end = elements_end - reader.remaining();
        let mut encoded = Vec::new();
        if let Some((key, new)) = new {
            size_bytes += element::size_bytes(kind, key, &new);
            self.sum = self.sum + self.secret.contribution(key, &new);
            encoded.reserve(ELEMENT_HEADER_BYTES_MAX + key.len() + new.value.len());
            encoded.varint(2 * key.len() as u64 + u64::from(new.deadline_ms.is_some()));
            encoded.varint(new.value.len() as u64);
            new.deadline_ms.inspect(|at_ms| encoded.put(&at_ms.to_le_bytes()));
            [key, new.value].into_iter().for_each(|bytes| encoded.put(bytes));
        }
        self.bytes.truncate(elements_end);
        super::block::splice(&mut self.bytes, start..end, &[&encoded]);
        let [low, high] = u16::try_from(size_bytes).expect("the index at most doubles the size").to_le_bytes();
        self.bytes[1..HEADER_BYTES].copy_from_slice(&[count as u8, low, high]);
        let had_sum = self.bytes[0] & HAS_SUM != 0;
        self.bytes[0] &= !HAS_SUM;
        // Dropping the sum must not hide corruption from the audit.
        let is_corrupt = || had_sum && LargeRef::Flat(self.as_ref()).sum_under(&self.secret) != self.sum;
        if self.as_ref().is_costly_to_hash() || is_corrupt() {
            self.bytes[0] |= HAS_SUM;
            self.bytes.extend_from_slice(&self.sum.to_bytes());
        }
    }
}
