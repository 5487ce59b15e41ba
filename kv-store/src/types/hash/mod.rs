//! Hashes, and how they are read.
//!
//! A field that has expired is absent at once. It stays stored until the store removes it, like an
//! expired pair, or an op sets it.

mod description;
mod editor;
pub(crate) mod losses;
pub(crate) mod op;

use crate::base::kind::{Kind, WrongType};
use crate::storage::elements::Elements;
use crate::storage::large::LargeRef;
use crate::storage::large::element::{NAME_HASH_BYTES, name_key};
use crate::storage::value::StoredValueRef;

/// The fields of a hash, borrowed from a store or a view. A small hash has them in the order in
/// which they were added. That ends once it has more than 128 fields, one with an expiry time, or
/// about 2 KiB. While no name or value exceeds 64 bytes, it may have more bytes from
/// [level 8](crate::Op#levels) on, and 512 fields from level 9 on, except in a `DurableStore`.
///
/// ```
/// use kv_store::values::hash::{HashOp, HashRef};
/// use kv_store::{Index, Outcome, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// let op = HashOp::Set { fields: vec![(b"name", b"ada"), (b"born", b"1815")], if_absent: false };
/// assert_eq!(store.apply(Index::new(1), 0, &op.on(b"user:1").encode()?), Outcome::Count(2));
///
/// let user = HashRef::of(store.get(b"user:1"))?;
/// assert_eq!((user.len(), user.get(b"name")), (2, Some(&b"ada"[..])));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct HashRef<'a> {
    elements: Elements<'a>,
    /// The time at which it is seen.
    clock_ms: u64,
}

impl<'a> HashRef<'a> {
    /// The hash of a pair. An absent key is an empty hash.
    ///
    /// # Errors
    ///
    /// The pair has another type.
    pub fn of(stored: Option<StoredValueRef<'a>>) -> Result<HashRef<'a>, WrongType> {
        Ok(HashRef {
            elements: Elements::of(stored, Kind::Hash)?,
            clock_ms: stored.map_or(0, |stored| stored.seen_ms()),
        })
    }

    /// The number of fields.
    pub fn len(self) -> u64 {
        self.elements.len() - self.expired().map_or(0, |(_, count)| count)
    }

    /// The stored form and the number of its fields that have expired, if any have.
    fn expired(self) -> Option<(LargeRef<'a>, u64)> {
        let Elements::Large(stored) = self.elements else { return None };
        Some((stored, stored.expired_count(self.clock_ms))).filter(|(_, count)| *count > 0)
    }

    /// Whether the key is absent.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The value of a field.
    pub fn get(self, field: &[u8]) -> Option<&'a [u8]> {
        self.get_with_expiry(field).map(|(value, _)| value)
    }

    /// The value of a field, and the time of the replicated clock at which it expires.
    pub fn get_with_expiry(self, field: &[u8]) -> Option<(&'a [u8], Option<u64>)> {
        let Elements::Large(stored) = self.elements else { return Some((self.elements.find(field)?, None)) };
        let found = stored.get(&name_key(field))?.seen_at(self.clock_ms)?;
        Some((found.value, found.deadline_ms))
    }

    /// The field with `rank` fields before it, and its value. See [`by_rank`](HashRef::by_rank).
    pub fn nth(self, rank: u64) -> Option<(&'a [u8], &'a [u8])> {
        self.by_rank()(rank)
    }

    /// A function that finds a field by its rank in O(log n). Making it takes O(n) while the store
    /// has yet to remove fields that have expired.
    pub fn by_rank(self) -> impl Fn(u64) -> Option<(&'a [u8], &'a [u8])> {
        let live: Option<Vec<_>> = self.expired().map(|_| self.iter().collect());
        move |rank| {
            live.as_ref().map_or_else(|| self.elements.nth(rank), |live| live.get(usize::try_from(rank).ok()?).copied())
        }
    }

    /// All fields with their values.
    pub fn iter(self) -> impl ExactSizeIterator<Item = (&'a [u8], &'a [u8])> {
        let mut all = self.elements.range(0..u64::MAX);
        let mut live = self.expired().map(|(stored, _)| {
            let live = stored.keyed(0..stored.len()).filter(move |(_, field)| !field.is_expired(self.clock_ms));
            live.map(|(key, field)| (&key[NAME_HASH_BYTES..], field.value))
        });
        (0..self.len() as usize)
            .map(move |_| live.as_mut().map_or_else(|| all.next(), Iterator::next).expect("it has so many"))
    }

    /// About `count` fields from `cursor` on, and the next cursor. A scan begins and ends with 0.
    /// It returns every field that exists throughout, whichever replicas it asks.
    #[expect(clippy::type_complexity, reason = "an alias would hide what the pairs are")]
    pub fn scan(self, cursor: u32, count: usize) -> (Vec<(&'a [u8], &'a [u8])>, u32) {
        let (mut found, next) = self.elements.scan(cursor, count);
        if self.expired().is_some() {
            found.retain(|(field, _)| self.get(field).is_some());
        }
        (found, next)
    }
}
