//! A page of a large array, kept open while an op changes many of its items.
//!
//! Storing a page copies and hashes it, and needs a walk from the root. An open page is stored once
//! for all its changes. It takes only changes after which it still fits, so the elements of the
//! document are the same as if each change had been stored by itself.

use std::borrow::Cow;
use std::ops::Range;

use super::binary::{Entries, JsonKind, Token, take_slot};
use super::node::SLOTS_BYTES_MAX;
use super::path::{PathRef, Step};
use super::read::{Form, JsonRef};
use super::splice::Splice;

pub(super) struct OpenPage<'p> {
    /// The path to the array.
    array: &'p [u8],
    /// The key of its element.
    pub(super) key: Vec<u8>,
    pub(super) slots: Vec<u8>,
    first_rank: u64,
    /// Where the slots begin, up to the last one that has changed. Ops change later items first.
    starts: Vec<usize>,
    pub(super) is_changed: bool,
}

/// A value in an open page.
pub(super) struct Place<'a> {
    pub(super) value: &'a [u8],
    /// The position of its item in the page.
    position: usize,
    item: &'a [u8],
    /// The path from the item to the value.
    below: PathRef<'a>,
}

/// The bytes that take the place of a part of a page.
pub(super) struct Replacement<'v> {
    position: usize,
    range: Range<usize>,
    bytes: Cow<'v, [u8]>,
}

impl<'p> OpenPage<'p> {
    /// Opens the page with the value at a path, if that is in a page.
    pub(super) fn at(root: JsonRef<'_>, path: PathRef<'p>) -> Option<OpenPage<'p>> {
        let mut parent = root;
        let mut rest = path;
        loop {
            let Form::Node(node) = parent.0 else { return None };
            let (step, below) = rest.split_first()?;
            parent = parent.child(step)?;
            if let (Form::Inline(_), Step::Item(index)) = (parent.0, step) {
                let (key, first_rank, slots) = node.page_with(index.try_into().ok()?)?;
                let array = &path.0[..path.0.len() - rest.0.len()];
                let starts = Entries::of(JsonKind::Array, slots).map(|(_, slot)| offset_in(slots, slot)).collect();
                return Some(OpenPage { array, key, slots: slots.to_vec(), first_rank, starts, is_changed: false });
            }
            rest = below;
        }
    }

    /// `None` unless the path leads to a value in this page.
    pub(super) fn find<'a>(&'a self, path: PathRef<'a>) -> Option<Place<'a>> {
        let (Step::Item(index), below) = PathRef(path.0.strip_prefix(self.array)?).split_first()? else { return None };
        let position = usize::try_from(u64::try_from(index).ok()?.checked_sub(self.first_rank)?).ok()?;
        let item = take_slot(&mut &self.slots[*self.starts.get(position)?..])?;
        if let Token::Node(_) = Token::of(item) {
            return None;
        }

        let Form::Inline(value) = JsonRef(Form::Inline(item)).at(below)?.0 else { return None };
        Some(Place { value, position, item, below })
    }

    /// How the page gets a new value at a place; `None` if it would have to be split.
    pub(super) fn replacement<'v>(&self, place: &Place<'_>, value: &'v [u8]) -> Option<Replacement<'v>> {
        let (old, bytes) = match place.below.split_last() {
            // The lengths of the values around it change too.
            Some((above, step)) if value.len() != place.value.len() => {
                let len = || JsonRef(Form::Inline(place.item)).at(above).map_or(0, JsonRef::len);
                (place.item, Splice::replacing(step, value, len).applied(place.item, above).into())
            }
            _ => (place.value, Cow::from(value)),
        };

        let start = offset_in(&self.slots, old);
        let fits = self.slots.len() - old.len() + bytes.len() <= SLOTS_BYTES_MAX;
        fits.then_some(Replacement { position: place.position, range: start..start + old.len(), bytes })
    }

    pub(super) fn replace(&mut self, Replacement { position, range, bytes }: Replacement<'_>) {
        if range.len() == bytes.len() {
            self.slots[range].copy_from_slice(&bytes);
        } else {
            self.slots.splice(range, bytes.iter().copied());
        }
        self.starts.truncate(position + 1);
        self.is_changed = true;
    }
}

/// Where a part of some bytes begins.
fn offset_in(all: &[u8], part: &[u8]) -> usize {
    part.as_ptr().addr() - all.as_ptr().addr()
}
