//! The packed form of a small collection. It is hashed and saved as these bytes.
//!
//! ```text
//! packed := header  count x (bytes(key)  bytes(value))
//! header := kind:u8  count:u8  |  kind + 64:u8  count:u16
//! ```
//!
//! Only two kinds of collections stay packed beyond the usual limits, as in Redis: a hash of short
//! fields, and a set of integers in ascending order. They are then *long* or *wide*.

mod integers;

use std::ops::Range;

use super::large::block;
use crate::base::integer::parse_integer;
use crate::base::kind::{Kind, Layout};
use crate::base::levels::{LONG_HASHES_SINCE, WIDE_SINCE};
use crate::base::score::Score;
use crate::base::wire::{Reader, Sink};

/// Most elements, unless it is wide. This and the next limits are part of the replicated state
/// machine.
pub(crate) const COUNT_MAX: u64 = 128;
/// Most bytes, unless it is long.
pub(crate) const BYTES_MAX: usize = 2048;
/// Most bytes of each name and each value in a long hash. Redis keeps the order of such fields too.
const SHORT_BYTES_MAX: usize = 64;

/// Most elements of a wide collection, which has more than [`COUNT_MAX`].
pub(crate) const WIDE_COUNT_MAX: u64 = 512;

/// The bit beside the kind that announces a count of two bytes.
const IS_WIDE: u8 = Kind::COUNT_MAX as u8;
const HEADER_BYTES: usize = 2;
/// Most bytes for the two lengths of an element.
pub(crate) const LENGTHS_BYTES_MAX: usize = 4;

/// A collection without elements.
pub(crate) fn empty(kind: Kind) -> &'static [u8] {
    static ALL: [[u8; HEADER_BYTES]; Kind::ALL.len()] = {
        let mut all = [[0; HEADER_BYTES]; Kind::ALL.len()];
        let mut at = 0;
        while at < all.len() {
            all[at][0] = at as u8;
            at += 1;
        }
        all
    };
    &ALL[kind as usize]
}

pub(crate) fn kind(packed: &[u8]) -> Kind {
    Kind::of_byte(packed[0] & !IS_WIDE).expect("a packed collection has a kind")
}

pub(crate) fn count(packed: &[u8]) -> u64 {
    if is_wide(packed) { u16::from_le_bytes([packed[1], packed[2]]).into() } else { packed[1].into() }
}

/// The lowest feature level whose files can hold it, or zero if that is of no concern.
pub(crate) fn level(packed: &[u8]) -> u16 {
    match (is_wide(packed), packed.len() > BYTES_MAX) {
        (false, false) => 0,
        (false, true) if packed[0] == Kind::Hash as u8 => LONG_HASHES_SINCE,
        _ => WIDE_SINCE,
    }
}

fn is_wide(packed: &[u8]) -> bool {
    packed[0] & IS_WIDE != 0
}

fn header_bytes(packed: &[u8]) -> usize {
    HEADER_BYTES + usize::from(is_wide(packed))
}

fn set_count(packed: &mut Vec<u8>, count: u64) {
    let [low, high, ..] = count.to_le_bytes();
    match (is_wide(packed), count > COUNT_MAX) {
        (false, false) => {}
        (true, true) => packed[2] = high,
        (false, true) => {
            packed[0] |= IS_WIDE;
            packed.insert(2, high);
        }
        (true, false) => {
            packed[0] &= !IS_WIDE;
            packed.remove(2);
        }
    }
    packed[1] = low;
}

/// Whether its members are known to be integers in ascending order.
fn is_ascending(packed: &[u8]) -> bool {
    packed[0] & !IS_WIDE == Kind::Set as u8 && level(packed) > 0
}

/// Most elements that it may have beyond the usual limits at a feature level; 0 if it must keep
/// them.
pub(crate) fn long_count_max(kind: Kind, level: u16) -> u64 {
    match kind {
        Kind::Hash | Kind::Set if level >= WIDE_SINCE => WIDE_COUNT_MAX,
        Kind::Hash if level >= LONG_HASHES_SINCE => COUNT_MAX,
        _ => 0,
    }
}

/// Whether its elements allow it to be long or wide, also with this one.
pub(crate) fn may_be_long_with(packed: &[u8], new: (&[u8], &[u8])) -> bool {
    is_short(kind(packed), new) && (level(packed) > 0 || may_be_long(packed))
}

fn may_be_long(packed: &[u8]) -> bool {
    let kind = kind(packed);
    let is_in_order = || entries(packed).is_sorted_by(|a, b| integers::compare(a.0, b.0).is_lt());
    entries(packed).all(|element| is_short(kind, element)) && (kind != Kind::Set || is_in_order())
}

/// Whether a long or wide collection can have this element.
pub(crate) fn is_short(kind: Kind, (name, value): (&[u8], &[u8])) -> bool {
    match kind {
        Kind::Hash => name.len() <= SHORT_BYTES_MAX && value.len() <= SHORT_BYTES_MAX,
        Kind::Set => parse_integer(name).is_some(),
        _ => false,
    }
}

/// The keys and values.
pub(crate) fn entries(packed: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut rest = &packed[header_bytes(packed)..];
    std::iter::from_fn(move || take_entry(&mut rest))
}

#[inline]
fn take_entry<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    Some((take_bytes(rest)?, take_bytes(rest)?))
}

/// Every access walks the elements, so the usual length of one byte has a path of its own.
#[inline]
fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, after) = match *rest {
        [length @ ..0x80, after @ ..] => (usize::from(*length), after),
        all => split_long_length(all)?,
    };
    let (bytes, after) = after.split_at_checked(length)?;
    *rest = after;
    Some(bytes)
}

#[cold]
fn split_long_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let mut reader = Reader::new(bytes);
    let length = reader.varint_u32()?;
    Some((length as usize, &bytes[bytes.len() - reader.remaining()..]))
}

/// Some adjacent elements, or a place between two.
pub(crate) struct Span {
    bytes: Range<usize>,
    count: u64,
}

/// Whether two names are equal. Those of one collection often begin alike, so the last byte saves
/// most calls of `memcmp`.
#[inline]
pub(crate) fn is_same(name: &[u8], other: &[u8]) -> bool {
    name.last() == other.last() && name == other
}

/// The element with this key.
pub(crate) fn find(packed: &[u8], key: &[u8]) -> Option<Span> {
    if is_ascending(packed) {
        return integers::search(packed, header_bytes(packed), key).ok().map(|bytes| Span { bytes, count: 1 });
    }

    let mut rest = &packed[header_bytes(packed)..];
    loop {
        let start = packed.len() - rest.len();
        if is_same(take_entry(&mut rest)?.0, key) {
            return Some(Span { bytes: start..packed.len() - rest.len(), count: 1 });
        }
    }
}

/// The place of a new field or member. In a set of integers, it follows as many as are less.
pub(crate) fn place_for(packed: &[u8], name: &[u8]) -> Span {
    let Some(new) = parse_integer(name).filter(|_| kind(packed) == Kind::Set) else { return end(packed) };
    if is_ascending(packed) {
        let at = integers::search(packed, header_bytes(packed), name).expect_err("the member is new");
        return Span { bytes: at..at, count: 0 };
    }

    let are_less = entries(packed).map(|(other, _)| parse_integer(other).map(|other| u64::from(other < new)));
    are_less.sum::<Option<u64>>().map_or_else(|| end(packed), |rank| span(packed, rank..rank))
}

/// The place after the last element.
pub(crate) fn end(packed: &[u8]) -> Span {
    Span { bytes: packed.len()..packed.len(), count: 0 }
}

/// The elements of these ranks, which must exist.
pub(crate) fn span(packed: &[u8], ranks: Range<u64>) -> Span {
    let count = ranks.end - ranks.start;
    let mut rest = &packed[header_bytes(packed)..];
    let [start, end] = [ranks.start, count].map(|skipped| {
        (0..skipped).for_each(|_| _ = take_entry(&mut rest));
        packed.len() - rest.len()
    });
    Span { bytes: start..end, count }
}

/// Replaces the elements of these ranks by one, or by none.
pub(crate) fn splice(packed: &mut Vec<u8>, ranks: Range<u64>, new: Option<(&[u8], &[u8])>) {
    let old = span(packed, ranks);
    replace(packed, old, new);
}

/// Replaces some elements by one, or by none.
pub(crate) fn replace(packed: &mut Vec<u8>, old: Span, new: Option<(&[u8], &[u8])>) {
    let mut encoded = Vec::new();
    if let Some((key, value)) = new {
        encoded.reserve(LENGTHS_BYTES_MAX + key.len() + value.len());
        encoded.bytes(key);
        encoded.bytes(value);
    }
    block::splice(packed, old.bytes, &[&encoded]);
    let added_count = u64::from(new.is_some());
    if added_count != old.count {
        set_count(packed, count(packed) - old.count + added_count);
    }
}

/// Whether bytes from a file are a packed collection.
pub(crate) fn is_valid(packed: &[u8]) -> bool {
    let Some(&[first, _]) = packed.first_chunk() else { return false };
    let Some(mut rest) = packed.get(header_bytes(packed)..) else { return false };
    let counts = if is_wide(packed) { COUNT_MAX + 1..=WIDE_COUNT_MAX } else { 1..=COUNT_MAX };
    let Some(entries) = (0..count(packed)).map(|_| take_entry(&mut rest)).collect::<Option<Vec<_>>>() else {
        return false;
    };
    let are_distinct = |skipped: usize| {
        let mut names: Vec<&[u8]> = entries.iter().map(|(key, _)| &key[skipped..]).collect();
        names.sort_unstable();
        names.is_sorted_by(|a, b| a < b)
    };
    let has_no_values = entries.iter().all(|(_, value)| value.is_empty());
    let is_whole = rest.is_empty() && counts.contains(&count(packed));
    let layout = Kind::of_byte(first & !IS_WIDE).map(Kind::layout);
    is_whole
        && (level(packed) == 0 || layout.is_some() && may_be_long(packed))
        && match layout {
            None | Some(Layout::Bytes | Layout::Records) => false,
            Some(Layout::NamedValues) => are_distinct(0),
            Some(Layout::Sequence) => entries.iter().all(|(key, _)| key.is_empty()),
            Some(Layout::Keyed) => entries.is_sorted_by(|a, b| a.0 < b.0),
            Some(Layout::Names) => has_no_values && are_distinct(0),
            Some(Layout::ScoredNames) => {
                let has_scores = entries.iter().all(|(key, _)| Score::split_key(key).is_some());
                has_no_values && has_scores && entries.is_sorted() && are_distinct(Score::BYTES)
            }
        }
}
