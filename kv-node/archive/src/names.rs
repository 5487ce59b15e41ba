//! The names of the objects in an archive. They say which entries an object has, so a list of names
//! shows what can be restored.
//!
//! ```text
//! CLUSTER/HISTORY/entries/FIRST-LAST-TERM-TIME-HASH
//! CLUSTER/HISTORY/copies/INDEX-TERM-TIME-RUN/000000 ...   the parts of a backup
//! CLUSTER/HISTORY/copies/INDEX-TERM-TIME-RUN/whole        written last
//! CLUSTER/HISTORY/hashes/INDEX-TERM-STATE                 empty: the name has the state hash
//! CLUSTER/HISTORY/slots/INDEX                             the slots of a shard after that entry
//! CLUSTER/HISTORY/quiet/INDEX-TIME                        empty: still the last entry at TIME
//! CLUSTER/HISTORY/steps/INDEX-FROM-TO                     empty: that entry has stepped the time
//! ```
//!
//! Numbers have leading zeros, so that names sort as numbers do. TIME is the replicated clock in
//! milliseconds. Names are never used twice: HASH depends on all bytes of the object, and RUN is
//! drawn at random. So two nodes that write at the same time cannot harm each other.

use std::fmt;

use kv_node_util::hex::{hex, parse_hash};
use kv_repl::types::EntryId;
use kv_store::{Index, Term};

use super::Point;

/// The object that makes a copy whole.
const WHOLE: &str = "whole";
/// The folders of a history.
pub(super) const ENTRIES: &str = "entries";
pub(super) const COPIES: &str = "copies";
const HASHES: &str = "hashes";
pub(super) const SLOTS: &str = "slots";
const QUIET: &str = "quiet";
const STEPS: &str = "steps";

/// A sequence of entries without a contradiction. A cluster begins another one when its data was
/// set back to an older copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HistoryId {
    /// The identity of the cluster, as in `kv-node status`.
    pub cluster: [u8; 32],
    /// From 1 on.
    pub(crate) number: u32,
}

/// The name of an object with entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PieceName {
    pub(crate) first: Index,
    pub(crate) last: EntryId,
    /// The time stamp of its last entry.
    pub(crate) clock_ms: u64,
    pub(crate) hash: u64,
}

/// The name of a backup in parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CopyName {
    pub(crate) last: EntryId,
    pub(crate) clock_ms: u64,
    pub(crate) run: u64,
}

/// The [portable hash](kv_store::ReadView::portable_digest) of the state after an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HashName {
    pub(crate) last: EntryId,
    pub(crate) hash: [u8; 32],
}

/// An entry with which the time has stepped, forward or back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StepName {
    pub(crate) index: Index,
    pub(crate) from_ms: u64,
    pub(crate) to_ms: u64,
}

/// What a name stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Object {
    Piece(PieceName),
    Part(CopyName, u32),
    Whole(CopyName),
    Hash(HashName),
    Slots(Index),
    Quiet(Point),
    Step(StepName),
}

impl HistoryId {
    pub fn number(self) -> u32 {
        self.number
    }

    /// Reads the first two parts of a name.
    pub fn parse(text: &str) -> Option<HistoryId> {
        let (cluster, number) = text.split_once('/')?;
        Some(HistoryId { cluster: parse_hash(cluster.as_bytes())?, number: number.parse().ok()? })
    }
}

impl CopyName {
    /// Reads the name of a copy's folder.
    pub(super) fn parse(folder: &str) -> Option<CopyName> {
        match Object::parse(&format!("{COPIES}/{folder}/{WHOLE}"))? {
            Object::Whole(copy) => Some(copy),
            _ => None,
        }
    }
}

impl Object {
    /// Reads the rest of a name. `None` if the object does not belong to an archive: such objects
    /// are left alone.
    pub(crate) fn parse(text: &str) -> Option<Object> {
        let mut parts = text.split('/');
        let kind = parts.next()?;
        let name = parts.next()?;
        let file = parts.next();
        let mut fields = name.split('-');
        let mut number = |radix| u64::from_str_radix(fields.next()?, radix).ok();
        let object = match (kind, file) {
            (ENTRIES, None) => {
                let first = Index::new(number(10)?);
                let last = Index::new(number(10)?);
                let term = Term::new(number(10)?);
                let clock_ms = number(10)?;
                let hash = number(16)?;
                Object::Piece(PieceName { first, last: EntryId::new(term, last), clock_ms, hash })
            }
            (COPIES, Some(file)) => {
                let index = Index::new(number(10)?);
                let term = Term::new(number(10)?);
                let clock_ms = number(10)?;
                let run = number(16)?;
                let copy = CopyName { last: EntryId::new(term, index), clock_ms, run };
                if file == WHOLE { Object::Whole(copy) } else { Object::Part(copy, file.parse().ok()?) }
            }
            (HASHES, None) => {
                let index = Index::new(number(10)?);
                let term = Term::new(number(10)?);
                let hash = parse_hash(name.rsplit('-').next()?.as_bytes())?;
                Object::Hash(HashName { last: EntryId::new(term, index), hash })
            }
            (SLOTS, None) => Object::Slots(Index::new(number(10)?)),
            (QUIET, None) => Object::Quiet(Point { index: Index::new(number(10)?), clock_ms: number(10)? }),
            (STEPS, None) => {
                Object::Step(StepName { index: Index::new(number(10)?), from_ms: number(10)?, to_ms: number(10)? })
            }
            _ => return None,
        };
        // Another spelling of the same numbers would be another object.
        (object.to_string() == text).then_some(object)
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", hex(&self.cluster), self.number)
    }
}

impl fmt::Display for CopyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CopyName { last: EntryId { index, term }, clock_ms, run } = self;
        write!(f, "{COPIES}/{:020}-{:010}-{clock_ms:015}-{run:016x}", index.get(), term.get())
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Object::Piece(PieceName { first, last: EntryId { index, term }, clock_ms, hash }) => {
                let first = first.get();
                let last = index.get();
                let term = term.get();
                write!(f, "{ENTRIES}/{first:020}-{last:020}-{term:010}-{clock_ms:015}-{hash:016x}")
            }
            Object::Part(copy, number) => write!(f, "{copy}/{number:06}"),
            Object::Whole(copy) => write!(f, "{copy}/{WHOLE}"),
            Object::Quiet(Point { index, clock_ms }) => write!(f, "{QUIET}/{:020}-{clock_ms:015}", index.get()),
            Object::Step(StepName { index, from_ms, to_ms }) => {
                write!(f, "{STEPS}/{:020}-{from_ms:015}-{to_ms:015}", index.get())
            }
            Object::Slots(index) => write!(f, "{SLOTS}/{:020}", index.get()),
            Object::Hash(HashName { last: EntryId { index, term }, hash }) => {
                write!(f, "{HASHES}/{:020}-{:010}-{}", index.get(), term.get(), hex(hash))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_back() {
        let last = EntryId::new(Term::new(3), Index::new(900));
        let copy = CopyName { last, clock_ms: 1_700_000_000_000, run: 0xab };
        let piece = PieceName { first: Index::new(7), last, clock_ms: 1_700_000_000_000, hash: u64::MAX };
        for (object, text) in [
            (
                Object::Piece(piece),
                "entries/00000000000000000007-00000000000000000900-0000000003-001700000000000-ffffffffffffffff",
            ),
            (Object::Quiet(copy.point()), "quiet/00000000000000000900-001700000000000"),
            (Object::Part(copy, 12), "copies/00000000000000000900-0000000003-001700000000000-00000000000000ab/000012"),
            (Object::Whole(copy), "copies/00000000000000000900-0000000003-001700000000000-00000000000000ab/whole"),
            (
                Object::Hash(HashName { last, hash: [0xab; 32] }),
                "hashes/00000000000000000900-0000000003-abababababababababababababababababababababababababababababababab",
            ),
        ] {
            assert_eq!((object.to_string().as_str(), Object::parse(text)), (text, Some(object)));
        }
        let history = HistoryId { cluster: [0xcd; 32], number: 2 };
        assert_eq!(HistoryId::parse(&history.to_string()), Some(history));
    }

    #[test]
    fn other_files_are_no_objects() {
        for text in [
            "",
            "entries",
            "entries/",
            "entries/7-900-3-5-f",
            "entries/x#1",
            "copies/1-2-3-4",
            "copies/1-2-3-4/whole",
            ".DS_Store",
            "notes/a/b",
        ] {
            assert_eq!(Object::parse(text), None, "{text}");
        }
    }
}
