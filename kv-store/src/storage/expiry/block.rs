//! A leaf of the expiry index: consecutive deadlines, each as its difference from one *base*.
//!
//! ```text
//! deadline := time - base time: signed varint
//!             bytes that its key shares with the base key: u8
//!             bits of each further character + subject: u8
//!             number of these characters: varint
//!             the characters
//! ```
//!
//! Keys that expire at about the same time usually begin alike, as `session:` does, and end in an
//! id that can be [packed](super::packing). The base is chosen when a block is built, and stays if
//! its own deadline is removed. So a change moves bytes, but encodes no other deadline again.
//! Blocks exist only in memory.

use std::cmp::Ordering;
use std::ops::Range;

use super::packing::{Packed, bits_for, pack, packed_bytes};
use super::{Deadline, Subject};
use crate::base::wire::{Reader, Sink};

#[derive(Clone, Debug, Default)]
pub(super) struct Block {
    base_ms: u64,
    /// No deadline is later. Most new ones are, and then need no search.
    latest_ms: u64,
    /// The base key, and then the deadlines.
    bytes: Vec<u8>,
    base_bytes: u8,
}

/// A deadline in a block. Its key has two parts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stored<'a> {
    pub(super) at_ms: u64,
    pub(super) subject: Subject,
    shared: &'a [u8],
    rest: Packed<'a>,
}

impl Stored<'_> {
    pub(super) fn key(&self) -> Vec<u8> {
        // Unpacking writes up to seven bytes too many.
        let mut key = Vec::with_capacity(self.shared.len() + self.rest.count + 7);
        self.put_key(&mut key);
        key
    }

    pub(super) fn put_key(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.shared);
        self.rest.unpack(out);
    }

    fn compare(&self, other: Deadline<'_>) -> Ordering {
        (self.at_ms, self.subject).cmp(&(other.at_ms, other.subject)).then_with(|| {
            let (start, rest) = other.key.split_at(self.shared.len().min(other.key.len()));
            let own_rest = (0..self.rest.count).map(|at| self.rest.get(at));
            self.shared.cmp(start).then_with(|| own_rest.cmp(rest.iter().copied()))
        })
    }
}

/// Where a deadline is in a block, or would be.
pub(super) struct Place {
    /// The number of deadlines before it.
    pub(super) rank: u64,
    /// Empty if the deadline is absent.
    span: Range<usize>,
}

impl Place {
    pub(super) fn is_taken(&self) -> bool {
        !self.span.is_empty()
    }
}

impl Block {
    /// A block of these deadlines, which are in order.
    pub(super) fn of(deadlines: &[Deadline<'_>]) -> Block {
        let Some(last) = deadlines.last() else { return Block::default() };
        // If most keys have some prefix, their median has it too.
        let mut keys: Vec<&[u8]> = deadlines.iter().map(|deadline| deadline.key).collect();
        let median = *keys.select_nth_unstable(deadlines.len() / 2).1;
        let base_bytes = u8::try_from(median.len()).unwrap_or(u8::MAX);

        let mut bytes = median[..base_bytes.into()].to_vec();
        let base = Base { at_ms: last.at_ms, key: &median[..base_bytes.into()] };
        for deadline in deadlines {
            base.encode(*deadline, &mut bytes);
        }
        // A copy, because an allocator may keep the room of a list that shrinks.
        Block { base_ms: last.at_ms, latest_ms: last.at_ms, bytes: bytes.as_slice().to_vec(), base_bytes }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Stored<'_>> {
        self.with_spans().map(|(stored, _)| stored)
    }

    pub(super) fn find(&self, deadline: Deadline<'_>) -> Place {
        let mut rank = 0;
        for (stored, span) in self.with_spans() {
            match stored.compare(deadline) {
                Ordering::Less => rank += 1,
                Ordering::Equal => return Place { rank, span },
                Ordering::Greater => return Place { rank, span: span.start..span.start },
            }
        }
        Place { rank, span: self.bytes.len()..self.bytes.len() }
    }

    /// Adds a deadline that is absent.
    pub(super) fn insert(&mut self, deadline: Deadline<'_>) {
        if self.bytes.is_empty() {
            *self = Block::of(&[deadline]);
            return;
        }
        let mut at = self.bytes.len();
        if deadline.at_ms <= self.latest_ms {
            let place = self.find(deadline);
            assert!(!place.is_taken(), "a deadline is listed once");
            at = place.span.start;
        }
        self.latest_ms = self.latest_ms.max(deadline.at_ms);

        let mut encoded = Vec::with_capacity(HEADER_BYTES_MAX + deadline.key.len());
        self.base().encode(deadline, &mut encoded);
        self.bytes.reserve_exact(encoded.len());
        self.bytes.splice(at..at, encoded);
    }

    /// Removes a deadline that is present.
    pub(super) fn remove(&mut self, deadline: Deadline<'_>) {
        let place = self.find(deadline);
        assert!(place.is_taken(), "every expiry time is listed");
        self.bytes.drain(place.span);
        if self.bytes.len() < self.bytes.capacity() / 4 * 3 {
            self.bytes = self.bytes.as_slice().to_vec();
        }
    }

    fn base(&self) -> Base<'_> {
        Base { at_ms: self.base_ms, key: &self.bytes[..self.base_bytes.into()] }
    }

    fn with_spans(&self) -> impl Iterator<Item = (Stored<'_>, Range<usize>)> {
        let base = self.base();
        let mut reader = Reader::new(&self.bytes[base.key.len()..]);
        std::iter::from_fn(move || {
            let start = self.bytes.len() - reader.remaining();
            let stored = (start < self.bytes.len()).then(|| base.decode(&mut reader).expect("it was encoded here"))?;
            Some((stored, start..self.bytes.len() - reader.remaining()))
        })
    }
}

/// The longest four numbers of a deadline.
const HEADER_BYTES_MAX: usize = 10 + 1 + 1 + 3;

#[derive(Clone, Copy)]
struct Base<'a> {
    at_ms: u64,
    key: &'a [u8],
}

impl<'a> Base<'a> {
    fn encode(self, deadline: Deadline<'_>, out: &mut Vec<u8>) {
        let shared_bytes = self.key.iter().zip(deadline.key).take_while(|(a, b)| a == b).count();
        let rest = &deadline.key[shared_bytes..];
        out.signed(deadline.at_ms.wrapping_sub(self.at_ms).cast_signed());
        out.push(shared_bytes as u8);
        let bits = bits_for(rest);
        out.push(bits + deadline.subject as u8);
        out.varint(rest.len() as u64);
        pack(rest, bits, out);
    }

    #[inline]
    fn decode(self, reader: &mut Reader<'a>) -> Option<Stored<'a>> {
        let at_ms = self.at_ms.wrapping_add_signed(reader.signed()?);
        let shared = self.key.get(..reader.u8()?.into())?;
        let form = reader.u8()?;
        let subject = if form % 2 == Subject::Pair as u8 { Subject::Pair } else { Subject::Field };
        let bits = form - subject as u8;
        let count = reader.varint()? as usize;
        let rest = Packed { bits, count, bytes: reader.bytes(packed_bytes(count, bits))? };
        Some(Stored { at_ms, subject, shared, rest })
    }
}
