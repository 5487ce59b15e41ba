//! Plain paths: the names and indexes that lead from the root of a document to one value.
//!
//! ```text
//! path    := step*
//! step    := ordered(index) | 9 negative index:signed | 10 bytes(name)
//! ordered := count:u8  count x byte        a number without its leading zeros, big-endian
//! ```
//!
//! So the bytes of a path begin with those of its ancestors, and items sort by their indexes.

use super::binary::read_bytes;
use super::{NAME_BYTES_MAX, extra_levels};
use crate::base::wire::{Reader, Sink};

const FROM_END: u8 = 9;
const MEMBER: u8 = 10;

/// The way from a value to one of its children.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// The member of an object with this name.
    Member(&'a [u8]),
    /// The item of an array with this index. The last one has -1 too.
    Item(i64),
}

/// A plain path. The default is the root.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Path(Vec<u8>);

/// A borrowed [`Path`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PathRef<'a>(pub(super) &'a [u8]);

impl Path {
    /// Adds a step. A name must be UTF-8, and at most [`NAME_BYTES_MAX`] long.
    pub fn push(&mut self, step: Step<'_>) {
        match step {
            Step::Member(name) => self.0.byte(MEMBER).bytes(name),
            Step::Item(index @ ..0) => self.0.byte(FROM_END).signed(index),
            Step::Item(index) => put_ordered(index.unsigned_abs(), &mut self.0),
        }
    }

    /// Borrows the path.
    pub fn as_ref(&self) -> PathRef<'_> {
        PathRef(&self.0)
    }
}

impl From<PathRef<'_>> for Path {
    fn from(path: PathRef<'_>) -> Path {
        Path(path.0.to_vec())
    }
}

impl<'a> PathRef<'a> {
    /// The path without steps.
    pub const ROOT: PathRef<'static> = PathRef(b"");

    /// `None` unless the bytes are a path.
    pub(super) fn new(bytes: &'a [u8]) -> Option<PathRef<'a>> {
        let mut reader = Reader::new(bytes);
        while reader.remaining() > 0 {
            if let Step::Member(name) = read_step(&mut reader)? {
                str::from_utf8(name).ok().filter(|name| name.len() <= NAME_BYTES_MAX)?;
            }
        }
        Some(PathRef(bytes))
    }

    /// The encoded path.
    pub fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// Whether it has no steps.
    pub fn is_root(self) -> bool {
        self.0.is_empty()
    }

    /// Its steps, from the root on.
    pub fn steps(self) -> impl Iterator<Item = Step<'a>> {
        let mut reader = Reader::new(self.0);
        std::iter::from_fn(move || read_step(&mut reader))
    }

    /// How many levels lie above its value, as [`DEPTH_MAX`](super::DEPTH_MAX) counts them.
    pub(super) fn depth(self) -> usize {
        self.steps().map(|step| if let Step::Member(name) = step { 1 + extra_levels(name.len()) } else { 1 }).sum()
    }

    /// The path to a child.
    pub fn join(self, step: Step<'_>) -> Path {
        let mut path = Path::from(self);
        path.push(step);
        path
    }

    pub(super) fn split_first(self) -> Option<(Step<'a>, PathRef<'a>)> {
        let mut reader = Reader::new(self.0);
        let step = read_step(&mut reader)?;
        Some((step, PathRef(&self.0[self.0.len() - reader.remaining()..])))
    }

    /// The path to the parent, and the last step.
    pub(super) fn split_last(self) -> Option<(PathRef<'a>, Step<'a>)> {
        let mut rest = self;
        loop {
            let (step, after) = rest.split_first()?;
            if after.is_root() {
                return Some((PathRef(&self.0[..self.0.len() - rest.0.len()]), step));
            }
            rest = after;
        }
    }
}

fn read_step<'a>(reader: &mut Reader<'a>) -> Option<Step<'a>> {
    match reader.u8()? {
        MEMBER => read_bytes(reader).map(Step::Member),
        FROM_END => reader.signed().filter(|index| *index < 0).map(Step::Item),
        count @ ..FROM_END => {
            let digits = reader.bytes(count.into()).filter(|digits| digits.first() != Some(&0))?;
            let index = digits.iter().fold(0u64, |index, digit| index << 8 | u64::from(*digit));
            index.try_into().ok().map(Step::Item)
        }
        _ => None,
    }
}

/// Writes a number so that the bytes of numbers sort like them, and none begins with another one.
pub(super) fn put_ordered(number: u64, out: &mut Vec<u8>) {
    let digits = &number.to_be_bytes()[number.leading_zeros() as usize / 8..];
    out.byte(digits.len() as u8).put(digits);
}

/// The rank of the item with this index among so many, if there is one.
pub(super) fn rank_of(index: i64, len: u64) -> Option<u64> {
    let rank = if index < 0 { len.checked_sub(index.unsigned_abs())? } else { index.unsigned_abs() };
    (rank < len).then_some(rank)
}
