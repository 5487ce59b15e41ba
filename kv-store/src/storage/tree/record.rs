//! A pair as bytes in a leaf.
//!
//! ```text
//! record := flags:u8  index  [created]  [op:u32]  [deadline:u64]  [contribution:32]
//!           key length  key  value, to the end; none if it is chunked or a collection in trees
//! flags  := bits 0-2: bytes of `index` and `created`, less one
//!           bit 3: created is there, and is not the index of the version
//!           bit 4: op is there, and is not 0
//!           bit 5: deadline is there
//!           bit 6: contribution is there
//!           bit 7: the value is a packed or flat collection
//! ```
//!
//! Each pair adds a hash to the sum of its tree, and takes it away when it is replaced. Splitting
//! or merging a leaf needs the hashes of all its pairs, and a series of small writes can split the
//! same leaf again and again. So the record of a large pair holds this contribution. For a small
//! pair, hashing again is cheap, and storing the contribution would double the metadata. Only
//! SHA-256 on a processor without instructions for it takes ten times as long. Its contribution is
//! stored unless the pair is very small. A small collection gets it with its first change.
//!
//! A stored contribution does not make the overwrite of a small pair faster, because memory latency
//! dominates. Without it, a split hashes half a leaf, and the digest of a range hashes two leaves.
//!
//! All integers are little-endian. The length of the key is one byte, or 255 followed by a u32.
//! Records exist only in memory, so their format may change with any release.

use std::ops::Range;

use kv_wal::Index;

use crate::base::version::Version;
use crate::storage::digest::{HashFunction, Secret, Sum};
use crate::storage::value::StoredValueRef;

const WIDTH: u8 = 0b111;
const HAS_CREATED: u8 = 1 << 3;
const HAS_OP: u8 = 1 << 4;
const HAS_EXPIRY: u8 = 1 << 5;
const HAS_CONTRIBUTION: u8 = 1 << 6;
const IS_PACKED: u8 = 1 << 7;

/// The contribution of a pair, if its record stores it.
pub(super) fn kept(key: &[u8], stored: &StoredValueRef<'_>, secret: Option<&Secret>, contribution: Sum) -> Option<Sum> {
    let is_costly =
        |secret: &Secret| key.len() + inline_value(stored).len() >= kept_bytes_min(stored, secret.function());
    (stored.has_body() || secret.is_some_and(is_costly)).then_some(contribution)
}

/// The contribution is stored if key and value have at least this many bytes together.
fn kept_bytes_min(stored: &StoredValueRef<'_>, function: HashFunction) -> usize {
    if cfg!(test) {
        // Low, so that many pairs reach it, inside and outside of their leaf.
        350
    } else if function == HashFunction::Highway || has_sha_instructions() {
        4096
    } else if stored.created == stored.version.index && stored.inline_collection().is_some() {
        384
    } else {
        96
    }
}

fn has_sha_instructions() -> bool {
    #[cfg(any(target_arch = "x86", target_arch = "x86_64"))]
    return std::arch::is_x86_feature_detected!("sha");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("sha2");
    #[cfg(not(any(target_arch = "x86", target_arch = "x86_64", target_arch = "aarch64")))]
    return false;
}

const CONTRIBUTION_BYTES: usize = size_of::<Sum>();
/// Most bytes before the key.
const HEAD_BYTES_MAX: usize = 1 + 8 + 8 + 4 + 8 + CONTRIBUTION_BYTES + 5;

/// Stands in place of the key length if the length is in the next four bytes.
const LONG_KEY: u8 = u8::MAX;

/// The layout of a record, computed from its flags.
struct Layout {
    flags: u8,
    /// Size of an index in bytes.
    width: usize,
    /// Offset of the key length.
    key_length_at: usize,
}

impl Layout {
    fn of_flags(flags: u8) -> Layout {
        let width = usize::from(flags & WIDTH) + 1;
        let if_set = |flag: u8, bytes: usize| if flags & flag == 0 { 0 } else { bytes };
        let optional = if_set(HAS_CREATED, width) + if_set(HAS_OP, 4) + if_set(HAS_EXPIRY, 8);
        let optional = optional + if_set(HAS_CONTRIBUTION, CONTRIBUTION_BYTES);
        Layout { flags, width, key_length_at: 1 + width + optional }
    }

    fn of(stored: &StoredValueRef<'_>, has_contribution: bool) -> Layout {
        let greatest = stored.version.index.get().max(stored.created.get());
        let width = (u64::BITS - (greatest | 1).leading_zeros()).div_ceil(8) as u8;
        let if_so = |holds: bool, flag: u8| if holds { flag } else { 0 };
        let created = if_so(stored.created != stored.version.index, HAS_CREATED);
        let op = if_so(stored.version.op != 0, HAS_OP);
        let deadline = if_so(stored.deadline_ms.is_some(), HAS_EXPIRY);
        let contribution = if_so(has_contribution, HAS_CONTRIBUTION);
        let packed = if_so(stored.inline_collection().is_some(), IS_PACKED);
        Layout::of_flags((width - 1) | created | op | deadline | contribution | packed)
    }

    /// The position of the contribution, if it is stored.
    fn contribution(&self) -> Option<Range<usize>> {
        self.has(HAS_CONTRIBUTION).then(|| self.key_length_at - CONTRIBUTION_BYTES..self.key_length_at)
    }

    fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// The length of the record of a pair.
pub(super) fn bytes(key: &[u8], stored: &StoredValueRef<'_>, contribution: Option<Sum>) -> usize {
    let length_bytes = if key.len() < usize::from(LONG_KEY) { 1 } else { 5 };
    Layout::of(stored, contribution.is_some()).key_length_at + length_bytes + key.len() + inline_value(stored).len()
}

fn inline_value<'a>(stored: &StoredValueRef<'a>) -> &'a [u8] {
    if stored.has_body() { b"" } else { stored.inline_collection().unwrap_or(stored.value) }
}

/// Writes the record of a pair to `out`, whose length must be that returned by [`bytes`].
pub(super) fn write(key: &[u8], stored: &StoredValueRef<'_>, contribution: Option<Sum>, out: &mut [u8]) {
    let layout = Layout::of(stored, contribution.is_some());
    let value = inline_value(stored);

    // A number is written with all of its bytes, which needs no call, and the next field overwrites
    // those that it does not use.
    let mut head = [0; HEAD_BYTES_MAX];
    let mut at = 0;
    let mut put = |bytes: &[u8], used: usize| {
        head[at..at + bytes.len()].copy_from_slice(bytes);
        at += used;
    };
    put(&[layout.flags], 1);
    put(&stored.version.index.get().to_le_bytes(), layout.width);
    if layout.has(HAS_CREATED) {
        put(&stored.created.get().to_le_bytes(), layout.width);
    }
    if layout.has(HAS_OP) {
        put(&stored.version.op.to_le_bytes(), 4);
    }
    if let Some(deadline_ms) = stored.deadline_ms {
        put(&deadline_ms.to_le_bytes(), 8);
    }
    if let Some(contribution) = contribution {
        put(&contribution.to_bytes(), CONTRIBUTION_BYTES);
    }
    if key.len() < usize::from(LONG_KEY) {
        put(&[key.len() as u8], 1);
    } else {
        put(&[LONG_KEY], 1);
        put(&(key.len() as u32).to_le_bytes(), 4);
    }

    assert_eq!(out.len(), at + key.len() + value.len(), "the record has the computed length");
    out[..at].copy_from_slice(&head[..at]);
    out[at..at + key.len()].copy_from_slice(key);
    out[at + key.len()..].copy_from_slice(value);
}

/// The key of a record, and as much of its value as is stored there.
pub(super) fn key_and_value(record: &[u8]) -> (&[u8], &[u8]) {
    split(record, &Layout::of_flags(record[0]))
}

fn split<'a>(record: &'a [u8], layout: &Layout) -> (&'a [u8], &'a [u8]) {
    let (length, rest) = record[layout.key_length_at..].split_first().expect("a record has a key length");
    if *length != LONG_KEY {
        return rest.split_at(usize::from(*length));
    }
    let (length, rest) = rest.split_first_chunk::<4>().expect("a long key has a long length");
    rest.split_at(u32::from_le_bytes(*length) as usize)
}

/// The key of a record.
pub(super) fn key(record: &[u8]) -> &[u8] {
    key_and_value(record).0
}

/// The pair's contribution to the sum, if the record stores it.
pub(super) fn contribution(record: &[u8]) -> Option<Sum> {
    let place = Layout::of_flags(record[0]).contribution()?;
    Some(Sum::from_bytes(record[place].try_into().expect("as long as a sum")))
}

/// Stores the pair's contribution to the sum, if the record has room for it.
pub(super) fn set_contribution(record: &mut [u8], contribution: Sum) {
    if let Some(place) = Layout::of_flags(record[0]).contribution() {
        record[place].copy_from_slice(&contribution.to_bytes());
    }
}

/// Reads a number of `bytes` bytes. Nearly always at least eight follow, which can be read at once.
fn number(fields: &[u8], bytes: usize) -> u64 {
    let all = match fields.first_chunk::<8>() {
        Some(eight) => *eight,
        None => {
            let mut eight = [0; 8];
            eight[..bytes].copy_from_slice(&fields[..bytes]);
            eight
        }
    };
    u64::from_le_bytes(all) & u64::MAX >> (u64::BITS as usize - bytes * 8)
}

/// Decodes a record.
pub(super) fn read(record: &[u8]) -> (&[u8], StoredValueRef<'_>) {
    let layout = Layout::of_flags(record[0]);
    let mut at = 1;
    let mut number = |bytes: usize| {
        let number = number(&record[at..], bytes);
        at += bytes;
        number
    };
    let index = Index::new(number(layout.width));
    let created = if layout.has(HAS_CREATED) { Index::new(number(layout.width)) } else { index };
    let op = if layout.has(HAS_OP) { number(4) as u32 } else { 0 };
    let deadline_ms = layout.has(HAS_EXPIRY).then(|| number(8));
    let (key, value) = split(record, &layout);
    let stored = StoredValueRef::new(value, Version { index, op }, created, deadline_ms);
    (key, if layout.has(IS_PACKED) { stored.with_inline(value) } else { stored })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn records_survive_their_bytes(
            key_bytes in prop_oneof![0usize..4, 250usize..260, Just(70_000)],
            value in proptest::collection::vec(any::<u8>(), 0..9),
            numbers in proptest::array::uniform2(prop_oneof![Just(0u64), any::<u64>(), (0u32..64).prop_map(|bit| 1 << bit)]),
            is_new in any::<bool>(),
            is_kept in any::<bool>(),
            op in prop_oneof![Just(0), any::<u32>()],
            deadline_ms in proptest::option::of(any::<u64>()),
        ) {
            let key = vec![7; key_bytes];
            let [index, created] = numbers.map(Index::new);
            let created = if is_new { index } else { created };
            let stored = StoredValueRef::new(&value, Version { index, op }, created, deadline_ms);
            let [sum, other] = [1, 2].map(|byte| Sum::from_bytes([byte; 32]));
            let mut record = vec![0xaa; bytes(&key, &stored, is_kept.then_some(sum))];
            write(&key, &stored, is_kept.then_some(sum), &mut record);
            prop_assert_eq!(super::key(&record), &key[..]);
            prop_assert_eq!(read(&record), (&key[..], stored));
            prop_assert_eq!(contribution(&record), is_kept.then_some(sum));
            set_contribution(&mut record, other);
            prop_assert_eq!(contribution(&record), is_kept.then_some(other));
            prop_assert_eq!(read(&record), (&key[..], stored));
        }
    }

    /// The metadata of a typical pair.
    #[test]
    fn a_record_has_few_bytes_besides_key_and_value() {
        let index = Index::new(3_000_000_000);
        let stored = StoredValueRef::new(b"", Version { index, op: 0 }, index, None);
        assert_eq!(bytes(b"", &stored, None), 6);
        let again = StoredValueRef::new(b"", stored.version, Index::new(5), None);
        assert_eq!(bytes(b"", &again, None), 10);
    }
}
