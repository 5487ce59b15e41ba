//! Consecutive list elements or stream entries in one allocation. A key is stored as its distance
//! from the one before, and usually takes no byte.
//!
//! ```text
//! block   := bytes(names)  element*
//! element := head:varint  [high:varint  low:varint]  value
//! head    := 4 x value bytes + 2 x has the block's names + is the usual step
//! ```
//!
//! The usual step is that of a push, or to the next sequence number of a stream. Otherwise `high`
//! is the difference, and `low` the number itself. `names` are the field names of the entry that
//! began the block; an entry with the same ones stores only its values. These bytes exist only in
//! memory.

use std::ops::Range;

use super::element::{ElementValue, LABEL_STEP, Number};
use crate::base::kind::{Kind, Layout};
use crate::base::wire::{Reader, Sink};

/// Most elements. Finding one takes a scan. Tests use small blocks, so that few make a deep tree.
const COUNT_MAX: u64 = if cfg!(test) { 6 } else { 128 };
/// A block takes about this many elements of any size, within the next two bounds. The bounds are
/// powers of two, which allocators do not round up. A larger element has a block of its own.
const COUNT_USUAL_MIN: usize = 16;
const BYTES_MAX_LEAST: usize = 2 << 10;
const BYTES_MAX: usize = 32 << 10;
/// Most bytes of an element beside its value.
const HEAD_BYTES_MAX: usize = 25;
/// The names outlive the entry that brought them, and then no limit counts them.
const NAMES_BYTES_MAX: usize = 512;
const IS_USUAL: u64 = 1;
const HAS_NAMES: u64 = 2;

#[derive(Clone, Debug)]
pub(super) struct Block {
    kind: Kind,
    count: u8,
    last: Number,
    bytes: Vec<u8>,
}

/// Reads the elements of a block in order.
pub(super) struct Cursor<'a> {
    kind: Kind,
    names: &'a [u8],
    reader: Reader<'a>,
    previous: Number,
}

/// The numbers before a value, without an allocation.
#[derive(Default)]
struct Head {
    bytes: [u8; HEAD_BYTES_MAX],
    length: usize,
}

impl Head {
    fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl Sink for Head {
    fn put(&mut self, bytes: &[u8]) {
        self.bytes[self.length..][..bytes.len()].copy_from_slice(bytes);
        self.length += bytes.len();
    }
}

impl Block {
    pub(super) fn of(kind: Kind, number: Number, value: ElementValue<'_>) -> Block {
        let mut names = Vec::new();
        if kind.layout() == Layout::Records {
            value.raw_fields().for_each(|(name, _)| names.put(name));
        }
        if names.len() > NAMES_BYTES_MAX {
            names.clear();
        }
        let mut block = Block { kind, count: 0, last: (0, 0), bytes: Vec::with_capacity(value.len() + HEAD_BYTES_MAX) };
        block.bytes.bytes(&names);
        block.push(number, value);
        block
    }

    pub(super) fn len(&self) -> u64 {
        self.count.into()
    }

    pub(super) fn last(&self) -> Number {
        self.last
    }

    pub(super) fn elements(&self) -> Cursor<'_> {
        let mut reader = Reader::new(&self.bytes);
        let names = reader.varint().and_then(|length| reader.bytes(length as usize)).unwrap_or_default();
        Cursor { kind: self.kind, names, reader, previous: (0, 0) }
    }

    pub(super) fn has_room(&self, value: ElementValue<'_>) -> bool {
        self.fits(1, value.len() + HEAD_BYTES_MAX)
    }

    /// Whether `next` can be appended, and leaves room for as much again.
    pub(super) fn can_merge(&self, next: &Block) -> bool {
        let (smaller, larger) = if self.bytes.len() < next.bytes.len() { (self, next) } else { (next, self) };
        // Entries with other names grow by those of their block.
        let names = next.elements().names;
        let grown_bytes = if names == self.elements().names { 0 } else { names.len() * usize::from(next.count) };
        larger.fits(2 * smaller.len(), 2 * smaller.bytes.len() + grown_bytes)
    }

    fn fits(&self, more_count: u64, more_bytes: usize) -> bool {
        let count = self.len() + more_count;
        let bytes = self.bytes.len() + more_bytes;
        let usual_bytes = || COUNT_USUAL_MIN * self.bytes.len() / usize::from(self.count);
        count <= COUNT_MAX && (bytes <= BYTES_MAX_LEAST || bytes <= usual_bytes().next_power_of_two().min(BYTES_MAX))
    }

    /// Adds an element after the last one.
    pub(super) fn push(&mut self, number: Number, value: ElementValue<'_>) {
        let end = self.bytes.len();
        self.write(end..end, self.last, Some((number, value)), None);
        (self.count, self.last) = (self.count + 1, number);
    }

    /// Replaces the elements of these ranks by one, or by none.
    pub(super) fn replace(&mut self, ranks: Range<u64>, new: Option<(Number, ElementValue<'_>)>) {
        let mut cursor = self.elements();
        cursor.by_ref().take(ranks.start as usize).for_each(drop);
        let start = self.bytes.len() - cursor.reader.remaining();
        let previous = cursor.previous;
        cursor.by_ref().take((ranks.end - ranks.start) as usize).for_each(drop);
        // The head of the next element depends on the number before it.
        let next = cursor.head();
        let end = self.bytes.len() - cursor.reader.remaining();
        self.write(start..end, previous, new, next);
        self.count = self.count - (ranks.end - ranks.start) as u8 + u8::from(new.is_some());
        if next.is_none() {
            self.last = new.map_or(previous, |(number, _)| number);
        }
        if self.bytes.len() < self.bytes.capacity() / 2 {
            self.seal();
        }
    }

    /// Keeps the first `rank` elements, and returns the others. Neither part may be empty.
    pub(super) fn split_off(&mut self, rank: u64) -> Block {
        let mut right = self.clone();
        right.replace(0..rank, None);
        self.replace(rank..self.len(), None);
        right
    }

    /// Returns its spare memory.
    pub(super) fn seal(&mut self) {
        if self.bytes.capacity() - self.bytes.len() > self.bytes.len() / 16 {
            // An allocator may shrink in place, and keep the memory.
            self.bytes = self.bytes.clone();
        }
    }

    /// Replaces bytes by an element and the head of the one after it.
    fn write(
        &mut self,
        place: Range<usize>,
        mut previous: Number,
        new: Option<(Number, ElementValue<'_>)>,
        next: Option<(Number, u64)>,
    ) {
        let mut head = Head::default();
        let mut next_head = Head::default();
        let mut buffer = Vec::new();
        let mut bytes = &b""[..];
        if let Some((number, value)) = new {
            let has_names = self.has_names_of(value);
            bytes = if has_names {
                value.raw_fields().for_each(|(_, raw)| buffer.put(raw));
                &buffer
            } else {
                value.whole(&mut buffer)
            };
            self.write_head(&mut head, previous, number, 4 * bytes.len() as u64 + u64::from(has_names) * HAS_NAMES);
            previous = number;
        }
        if let Some((number, head)) = next {
            self.write_head(&mut next_head, previous, number, head & !IS_USUAL);
        }
        splice(&mut self.bytes, place, &[head.as_slice(), bytes, next_head.as_slice()]);
    }

    fn has_names_of(&self, value: ElementValue<'_>) -> bool {
        if self.kind.layout() != Layout::Records {
            return false;
        }
        let names = self.elements().names;
        !names.is_empty() && value.raw_fields().try_fold(names, |left, (name, _)| left.strip_prefix(name)) == Some(b"")
    }

    fn write_head(&self, out: &mut Head, previous: Number, number: Number, head: u64) {
        if number == usual_after(self.kind, previous) {
            return out.varint(head | IS_USUAL);
        }
        [head, number.0 - previous.0, number.1].into_iter().for_each(|number| out.varint(number));
    }

    /// Flips a bit of its last value, as faulty memory would.
    #[cfg(test)]
    pub(super) fn flip_bit(&mut self, from_end: usize) {
        *self.bytes.iter_mut().nth_back(from_end).expect("the value is long enough") ^= 1;
    }
}

fn usual_after(kind: Kind, (high, low): Number) -> Number {
    if kind.layout() == Layout::Sequence { (high.wrapping_add(LABEL_STEP), 0) } else { (high, low.wrapping_add(1)) }
}

/// Replaces a part of `bytes`. It grows in small steps, because there are many such vectors.
pub(crate) fn splice(bytes: &mut Vec<u8>, place: Range<usize>, parts: &[&[u8]]) {
    let new_bytes: usize = parts.iter().map(|part| part.len()).sum();
    let before = bytes.len();
    let after = before - place.len() + new_bytes;
    if after > bytes.capacity() {
        bytes.reserve_exact((after + after / 8).min(after.next_power_of_two()) - before);
    }
    if place.start == before {
        return parts.iter().for_each(|part| bytes.extend_from_slice(part));
    }

    bytes.resize(after.max(before), 0);
    bytes.copy_within(place.end..before, place.start + new_bytes);
    bytes.truncate(after);
    parts.iter().fold(place.start, |at, part| {
        bytes[at..at + part.len()].copy_from_slice(part);
        at + part.len()
    });
}

impl Cursor<'_> {
    /// Reads the number and the head of the next element.
    #[inline(always)]
    fn head(&mut self) -> Option<(Number, u64)> {
        let head = self.reader.varint()?;
        self.previous = match head & IS_USUAL {
            0 => (self.previous.0.wrapping_add(self.reader.varint()?), self.reader.varint()?),
            _ => usual_after(self.kind, self.previous),
        };
        Some((self.previous, head))
    }
}

impl<'a> Iterator for Cursor<'a> {
    type Item = (Number, ElementValue<'a>);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let (number, head) = self.head()?;
        let names = if head & HAS_NAMES == 0 { b"" } else { self.names };
        Some((number, ElementValue { names, bytes: self.reader.bytes(head as usize / 4)? }))
    }
}
