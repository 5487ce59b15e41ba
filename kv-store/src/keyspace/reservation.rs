//! Memory that counts against the limit for structures outside of the store, such as indexes.
//!
//! The value of a key with the [`SCHEMA_PREFIX`] begins with a reservation. The rest of it belongs
//! to the program.
//!
//! ```text
//! reservation := 1  base:u32  key:u32  factor:u32  scaled max:u32  count:u32  count x prefix
//! prefix      := bytes:u32  bytes                                  numbers are little-endian
//! ```
//!
//! The reserved size is a function of the state, so it is the same on all replicas, and is in no
//! hash and no file. Each write keeps it up to date, but it counts only from level 6 on: release
//! 0.1.3 restores backups with such keys, and reserves nothing for them.

use std::sync::Arc;

use bytes::Bytes;

use super::read_view::{ReadView, end_of_prefix};
use crate::base::levels::SCHEMAS_SINCE;
use crate::base::space::Space;
use crate::base::wire::Reader;
use crate::storage::key_tree::KeyTree;

/// The keys of [`Space::SYSTEM`] with this prefix describe the keys of space 0, as the definitions
/// of search indexes do. An op that clears space 0 removes them too.
pub const SCHEMA_PREFIX: &[u8] = b"schema:";

const VERSION: u8 = 1;

/// Memory that is reserved for the keys of space 0 with some prefixes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reservation {
    /// Each is charged by itself.
    pub prefixes: Vec<Bytes>,
    /// What each costs.
    pub rates: Rates,
}

/// A prefix with n stored keys, which have b bytes with their values, costs
/// `base_bytes + n * key_bytes + min(b * factor, n * scaled_bytes_max)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "unstable", expect(missing_docs, reason = "the formula explains them"))]
pub struct Rates {
    pub base_bytes: u32,
    pub key_bytes: u32,
    pub factor: u32,
    pub scaled_bytes_max: u32,
}

/// The reservations of a state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reserved {
    /// In the order of their prefixes.
    ranges: Vec<(Arc<ReservedRange>, Size)>,
    bytes: u64,
}

#[derive(Debug)]
struct ReservedRange {
    /// The key of its reservation.
    schema: Box<[u8]>,
    prefix: Bytes,
    rates: Rates,
}

/// The stored keys of a range.
#[derive(Clone, Copy, Debug)]
struct Size {
    count: u64,
    bytes: u64,
}

impl Reservation {
    /// The bytes with which the value of a schema begins.
    pub fn encode(&self) -> Vec<u8> {
        let Rates { base_bytes, key_bytes, factor, scaled_bytes_max } = self.rates;
        let numbers = [base_bytes, key_bytes, factor, scaled_bytes_max, self.prefixes.len() as u32];
        let mut out = vec![VERSION];
        out.extend(numbers.into_iter().flat_map(u32::to_le_bytes));
        for prefix in &self.prefixes {
            out.extend((prefix.len() as u32).to_le_bytes());
            out.extend_from_slice(prefix);
        }
        out
    }

    /// Splits the value of a schema into its reservation and the rest; `None` if it has none.
    pub fn decode(value: &[u8]) -> Option<(Reservation, &[u8])> {
        let mut reader = Reader::new(value.strip_prefix(&[VERSION])?);
        let rates = Rates {
            base_bytes: reader.u32()?,
            key_bytes: reader.u32()?,
            factor: reader.u32()?,
            scaled_bytes_max: reader.u32()?,
        };
        let mut prefixes = Vec::new();
        for _ in 0..reader.u32()? {
            let bytes = reader.u32()? as usize;
            prefixes.push(Bytes::copy_from_slice(reader.bytes(bytes)?));
        }
        Some((Reservation { prefixes, rates }, &value[value.len() - reader.remaining()..]))
    }

    /// What it costs in a state, in O(log n) for each prefix.
    pub fn bytes_in(&self, state: &ReadView) -> u64 {
        self.prefixes.iter().map(|prefix| self.rates.bytes_of(state.size_under(prefix))).sum()
    }
}

impl Rates {
    /// No sum of such results overflows, whatever the rates are.
    fn bytes_of(self, Size { count, bytes }: Size) -> u64 {
        const BYTES_MAX: u128 = 1 << 44;
        let times = |number: u64, rate: u32| u128::from(number) * u128::from(rate);
        let scaled = times(bytes, self.factor).min(times(count, self.scaled_bytes_max));
        (u128::from(self.base_bytes) + times(count, self.key_bytes) + scaled).min(BYTES_MAX) as u64
    }
}

impl Size {
    fn of(tree: &KeyTree) -> Size {
        let total = tree.total();
        Size { count: total.count, bytes: total.bytes }
    }
}

impl Reserved {
    /// A change of this key has changed the size of its whole tree.
    fn account(&mut self, key: &[u8], before: Size, after: Size) {
        let mut end = self.ranges.partition_point(|(range, _)| *range.prefix <= *key);
        while let Some((range, size)) = self.ranges[..end].last_mut() {
            let common = key.iter().zip(&range.prefix).take_while(|(one, other)| one == other).count();
            if common < range.prefix.len() {
                // An earlier prefix of the key is no longer than what these two have in common.
                end = self.ranges[..end].partition_point(|(range, _)| *range.prefix <= key[..common]);
                continue;
            }
            self.bytes -= range.rates.bytes_of(*size);
            size.count = size.count + after.count - before.count;
            size.bytes = size.bytes + after.bytes - before.bytes;
            self.bytes += range.rates.bytes_of(*size);
            end -= 1;
        }
    }
}

impl ReadView {
    /// The part of [`memory_bytes`](ReadView::memory_bytes) that is reserved. It is 0 below
    /// level 6.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        match &self.reserved {
            Some(reserved) if self.own_level >= SCHEMAS_SINCE => reserved.bytes,
            _ => 0,
        }
    }

    /// Each change of one key in the selected space goes through here.
    #[inline]
    pub(crate) fn change_key<T>(&mut self, key: &[u8], change: impl FnOnce(&mut KeyTree) -> T) -> T {
        let before = Size::of(&self.tree);
        let result = change(&mut self.tree);
        if self.reserved.is_some() || self.selected == Space::SYSTEM {
            self.account(key, before);
        }
        result
    }

    fn account(&mut self, key: &[u8], before: Size) {
        match (self.selected, &mut self.reserved) {
            (Space::ZERO, Some(reserved)) => Arc::make_mut(reserved).account(key, before, Size::of(&self.tree)),
            (Space::SYSTEM, _) if key.starts_with(SCHEMA_PREFIX) => {
                let mut ranges = self.reserved.take().map(Arc::unwrap_or_clone).unwrap_or_default().ranges;
                ranges.retain(|(range, _)| *range.schema != *key);
                ranges.extend(self.tree.get(key).into_iter().flat_map(|stored| self.ranges_of(key, stored.value)));
                self.reserve(ranges);
            }
            _ => {}
        }
    }

    /// Must follow each change of a whole space.
    pub(crate) fn count_reserved(&mut self) {
        let end = end_of_prefix(SCHEMA_PREFIX);
        let schemas = self.tree_of(Space::SYSTEM).into_iter().flat_map(|all| all.range(SCHEMA_PREFIX, end.as_deref()));
        let ranges = schemas.flat_map(|(key, stored)| self.ranges_of(key, stored.value)).collect();
        self.reserve(ranges);
    }

    fn reserve(&mut self, mut ranges: Vec<(Arc<ReservedRange>, Size)>) {
        ranges.sort_by(|(one, _), (other, _)| one.prefix.cmp(&other.prefix));
        let bytes = ranges.iter().map(|(range, size)| range.rates.bytes_of(*size)).sum();
        self.reserved = (!ranges.is_empty()).then(|| Arc::new(Reserved { ranges, bytes }));
    }

    fn ranges_of(&self, schema: &[u8], value: &[u8]) -> Vec<(Arc<ReservedRange>, Size)> {
        let Some((Reservation { prefixes, rates }, _)) = Reservation::decode(value) else { return Vec::new() };
        let range = |prefix: Bytes| {
            let size = self.size_under(&prefix);
            (Arc::new(ReservedRange { schema: schema.into(), prefix, rates }), size)
        };
        prefixes.into_iter().map(range).collect()
    }

    fn size_under(&self, prefix: &[u8]) -> Size {
        let digest = self.tree_of(Space::ZERO).map(|tree| tree.digest(prefix, end_of_prefix(prefix).as_deref()));
        digest.map_or(Size { count: 0, bytes: 0 }, |digest| Size { count: digest.count, bytes: digest.bytes })
    }
}
