//! Reads the elements of a collection in either form.

use std::collections::HashMap;
use std::ops::Range;

use super::large::element::{ElementValue, NAME_HASH_BYTES, Number, name_hash, name_key};
use super::large::sequence::Walk;
use super::large::{LargeRef, Run};
use super::value::StoredValueRef;
use super::{packed, tree};
use crate::base::kind::{Kind, Layout, WrongType};
use crate::base::score::Score;

/// Keys and values as the packed form has them: without hashes of names, and without labels.
pub(crate) type Entry<'a> = (&'a [u8], &'a [u8]);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Elements<'a> {
    Packed(&'a [u8]),
    Large(LargeRef<'a>),
}

impl<'a> Elements<'a> {
    /// The elements of a pair of this kind. An absent key has none.
    pub(crate) fn of(stored: Option<StoredValueRef<'a>>, kind: Kind) -> Result<Elements<'a>, WrongType> {
        match stored {
            None => Ok(Elements::Packed(packed::empty(kind))),
            Some(stored) => stored.elements().filter(|elements| elements.kind() == kind).ok_or(WrongType),
        }
    }

    pub(crate) fn kind(self) -> Kind {
        match self {
            Elements::Packed(bytes) => packed::kind(bytes),
            Elements::Large(collection) => collection.kind(),
        }
    }

    pub(crate) fn len(self) -> u64 {
        match self {
            Elements::Packed(bytes) => packed::count(bytes),
            Elements::Large(collection) => collection.len(),
        }
    }

    /// What it counts against the memory limit.
    pub(crate) fn size_bytes(self) -> u64 {
        match self {
            Elements::Packed(bytes) => bytes.len() as u64,
            Elements::Large(collection) => collection.size_bytes(),
        }
    }

    /// The value of a field or member of a set, or the bytes of a member's score.
    pub(crate) fn find(self, name: &[u8]) -> Option<&'a [u8]> {
        match self {
            Elements::Packed(bytes) if packed::kind(bytes) == Kind::Set => packed::find(bytes, name).map(|_| &[][..]),
            Elements::Packed(bytes) => {
                named_entries(bytes).find(|entry| packed::is_same(entry.0, name)).map(|(_, value)| value)
            }
            Elements::Large(collection) => collection.find(name),
        }
    }

    /// The number of elements before this key of a sorted set.
    pub(crate) fn rank(self, key: &[u8]) -> u64 {
        match self {
            Elements::Packed(bytes) => packed::entries(bytes).take_while(|entry| entry.0 < key).count() as u64,
            Elements::Large(collection) => collection.rank(key),
        }
    }

    /// A function that finds the rank of a member of a set or sorted set, if it is present.
    pub(crate) fn ranks_of_members(self) -> impl Fn(&[u8]) -> Option<u64> {
        // Only lookups use the table, so its order does not matter.
        let packed: HashMap<_, _> = match self {
            Elements::Packed(bytes) => named_entries(bytes).map(|(member, _)| member).zip(0..).collect(),
            Elements::Large(_) => HashMap::new(),
        };
        move |member| match self {
            Elements::Packed(_) => packed.get(member).copied(),
            Elements::Large(set) if set.kind() == Kind::Set => set.find(member).map(|_| set.rank(&name_key(member))),
            Elements::Large(set) => set.find(member).map(|score| set.rank(&[score, member].concat())),
        }
    }

    pub(crate) fn nth(self, rank: u64) -> Option<Entry<'a>> {
        match self {
            Elements::Packed(bytes) => packed::entries(bytes).nth(usize::try_from(rank).ok()?),
            Elements::Large(list) if list.kind().layout() == Layout::Sequence => {
                list.nth_numbered(rank).map(list_entry)
            }
            Elements::Large(collection) => {
                collection.nth_keyed(rank).map(|(key, stored)| (&key[prefix_bytes(self.kind())..], stored.value))
            }
        }
    }

    /// Those of these ranks that exist. A stream has other ways to its records.
    pub(crate) fn range(self, ranks: Range<u64>) -> Entries<'a> {
        let end = ranks.end.min(self.len());
        let start = ranks.start.min(end);
        match self {
            // As in a pop. It needs no iterator.
            _ if end - start == 1 => Entries::One(self.nth(start).into_iter()),
            Elements::Packed(bytes) => {
                let entries: Vec<_> = packed::entries(bytes).take(end as usize).skip(start as usize).collect();
                Entries::Packed(entries.into_iter())
            }
            Elements::Large(list) if list.kind().layout() == Layout::Sequence => {
                Entries::List(list.numbered(start..end))
            }
            Elements::Large(collection) => Entries::Large(collection.keyed(start..end), prefix_bytes(self.kind())),
        }
    }

    /// About `count` names with what [`find`](Elements::find) returns for them, and the cursor at
    /// which the scan continues; 0 at its end. A packed collection is returned whole.
    pub(crate) fn scan(self, cursor: u32, count: usize) -> (Vec<Entry<'a>>, u32) {
        match self {
            Elements::Packed(bytes) => (named_entries(bytes).collect(), 0),
            Elements::Large(collection) => page(by_name_hash(collection, cursor), count),
        }
    }

    /// The name hashes that a scan meets from `cursor` on. A packed collection has none.
    pub(crate) fn name_hashes(self, cursor: u32) -> impl Iterator<Item = u32> {
        let large = match self {
            Elements::Packed(_) => None,
            Elements::Large(collection) => Some(by_name_hash(collection, cursor)),
        };
        large.into_iter().flatten().map(|(name, _)| name_hash(name))
    }
}

/// The entries whose name hash is at least `first`, in the order of these hashes.
fn by_name_hash<'a>(collection: LargeRef<'a>, first: u32) -> Box<dyn Iterator<Item = Entry<'a>> + 'a> {
    match collection {
        LargeRef::Flat(flat) => {
            let mut named: Vec<_> = flat.named().filter(|(name, _)| name_hash(name) >= first).collect();
            named.sort_by_cached_key(|(name, _)| (name_hash(name), *name));
            Box::new(named.into_iter())
        }
        LargeRef::Trees(trees) => {
            let named = trees.by_name().into_iter().flat_map(move |named| named.range(&first.to_be_bytes(), None));
            Box::new(named.map(|(key, stored)| (&key[NAME_HASH_BYTES..], stored.value)))
        }
    }
}

/// The first of some entries in the order of their name hashes, and the cursor of the others.
fn page<'a>(named: impl Iterator<Item = Entry<'a>>, count: usize) -> (Vec<Entry<'a>>, u32) {
    let mut found: Vec<Entry<'a>> = Vec::new();
    for (name, value) in named {
        // No cursor lies between names with the same hash.
        if found.len() >= count && found.last().is_some_and(|last| name_hash(last.0) != name_hash(name)) {
            return (found, name_hash(name));
        }
        found.push((name, value));
    }
    (found, 0)
}

fn list_entry((_, value): (Number, ElementValue<'_>)) -> Entry<'_> {
    (b"", value.bytes)
}

fn named_entries(bytes: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    let has_scores = packed::kind(bytes).layout() == Layout::ScoredNames;
    packed::entries(bytes).map(move |(key, value)| match has_scores {
        true => (&key[Score::BYTES..], &key[..Score::BYTES]),
        false => (key, value),
    })
}

/// What the keys of the large form have before those of the packed one.
fn prefix_bytes(kind: Kind) -> usize {
    match kind.layout() {
        Layout::NamedValues | Layout::Names => NAME_HASH_BYTES,
        Layout::Bytes | Layout::Sequence | Layout::ScoredNames | Layout::Records | Layout::Keyed => 0,
    }
}

pub(crate) enum Entries<'a> {
    One(std::option::IntoIter<Entry<'a>>),
    Packed(std::vec::IntoIter<Entry<'a>>),
    Large(Run<tree::Range<'a>>, usize),
    List(Run<Walk<'a>>),
}

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a>;

    fn next(&mut self) -> Option<Entry<'a>> {
        match self {
            Entries::One(entry) => entry.next(),
            Entries::Packed(entries) => entries.next(),
            Entries::List(elements) => elements.next().map(list_entry),
            Entries::Large(range, prefix_bytes) => {
                range.next().map(|(key, stored)| (&key[*prefix_bytes..], stored.value))
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Entries::One(entry) => entry.size_hint(),
            Entries::Packed(entries) => entries.size_hint(),
            Entries::List(elements) => elements.size_hint(),
            Entries::Large(range, _) => range.size_hint(),
        }
    }
}

impl<'a> DoubleEndedIterator for Entries<'a> {
    fn next_back(&mut self) -> Option<Entry<'a>> {
        match self {
            Entries::One(entry) => entry.next_back(),
            Entries::Packed(entries) => entries.next_back(),
            Entries::List(elements) => elements.next_back().map(list_entry),
            Entries::Large(range, prefix_bytes) => {
                range.next_back().map(|(key, stored)| (&key[*prefix_bytes..], stored.value))
            }
        }
    }
}

impl ExactSizeIterator for Entries<'_> {}
