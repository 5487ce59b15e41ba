//! The basic changes, of which all ops are made, and what they do to a binary value.

use std::ops::Range;

use super::binary::{Entries, JsonKind, Token, joined};
use super::path::{PathRef, Step, rank_of};
use crate::base::wire::Sink;

/// A change of one string, array or object. It must fit that value.
#[derive(Clone)]
pub(super) enum Splice<'a> {
    /// The member with this name gets this value. A new member is the last one.
    Put(&'a [u8], &'a [u8]),
    /// The same for several members. Only a node takes this.
    PutAll(Entries<'a>),
    /// The member with this name, which is present, is removed.
    Remove(&'a [u8]),
    /// The items of these ranks are replaced by this sequence of values.
    Items(Range<u64>, &'a [u8]),
    /// This text is appended.
    Append(&'a [u8]),
}

impl<'a> Splice<'a> {
    /// Gives this value to the child that a step leads to. `len` returns the length of an array.
    pub(super) fn replacing(step: Step<'a>, value: &'a [u8], len: impl FnOnce() -> u64) -> Splice<'a> {
        match step {
            Step::Member(name) => Splice::Put(name, value),
            Step::Item(index) => Splice::Items(ranks_of(index, len), value),
        }
    }

    /// Removes the child that a step leads to.
    pub(super) fn removing(step: Step<'a>, len: impl FnOnce() -> u64) -> Splice<'a> {
        match step {
            Step::Member(name) => Splice::Remove(name),
            Step::Item(index) => Splice::Items(ranks_of(index, len), b""),
        }
    }

    /// A binary value after the change of its descendant at `path`, which must exist.
    pub(super) fn applied(self, value: &[u8], path: PathRef<'_>) -> Vec<u8> {
        let Token::Content(kind, content) = Token::of(value) else { unreachable!("the value has content") };
        let entries = Entries::of(kind, content);
        let replaced = |part: Range<usize>, new: &[&[u8]]| {
            joined(kind, &[&[&content[..part.start]], new, &[&content[part.end..]]].concat())
        };
        if let Some((step, rest)) = path.split_first() {
            let (entry, child) = match step {
                Step::Member(name) => find_member(entries, name).expect("the member exists"),
                Step::Item(index) => {
                    let item = find_items(content, ranks_of(index, || entries.count() as u64));
                    (item.clone(), &content[item])
                }
            };
            return replaced(entry.end - child.len()..entry.end, &[&self.applied(child, rest)]);
        }
        let end = content.len()..content.len();
        match self {
            Splice::Put(name, value) => {
                let mut encoded_name = Vec::new();
                encoded_name.bytes(name);
                replaced(find_member(entries, name).map_or(end, |(entry, _)| entry), &[&encoded_name, value])
            }
            Splice::PutAll(_) => unreachable!("only a node takes it"),
            Splice::Remove(name) => replaced(find_member(entries, name).map_or(end, |(entry, _)| entry), &[]),
            Splice::Items(ranks, values) => replaced(find_items(content, ranks), &[values]),
            Splice::Append(text) => replaced(end, &[text]),
        }
    }
}

/// The rank of an item that exists, as a range.
fn ranks_of(index: i64, len: impl FnOnce() -> u64) -> Range<u64> {
    let rank = u64::try_from(index).ok().or_else(|| rank_of(index, len())).expect("the item exists");
    rank..rank + 1
}

/// The place of a member with its name in the content of an object, and its value.
fn find_member<'a>(mut members: Entries<'a>, name: &[u8]) -> Option<(Range<usize>, &'a [u8])> {
    let length = members.rest.len();
    loop {
        let start = length - members.rest.len();
        let (found, value) = members.next()?;
        if found == name {
            return Some((start..length - members.rest.len(), value));
        }
    }
}

/// The place of the slots of these ranks in a sequence of slots.
pub(super) fn find_items(slots: &[u8], ranks: Range<u64>) -> Range<usize> {
    let mut items = Entries::of(JsonKind::Array, slots);
    let mut skip = |count: u64| {
        items.by_ref().take(count as usize).for_each(drop);
        slots.len() - items.rest.len()
    };
    skip(ranks.start)..skip(ranks.end - ranks.start)
}
