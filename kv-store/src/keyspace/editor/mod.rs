//! Changes the elements of a collection, and turns it into the large form when it outgrows the
//! packed one.
//!
//! The order of a large list is that of its *labels*. A push takes the next label at its end, and
//! an insertion the one halfway between its neighbours. If none is free, more and more neighbours
//! get new labels, until their range has room again.

mod bulk;

use std::ops::Range;

use bytes::Bytes;

use super::applying::report::{Notices, Report};
use super::journal::mutation::{Edit, owned};
use crate::base::kind::Layout;
use crate::base::score::Score;
use crate::storage::digest::Secret;
use crate::storage::elements::Elements;
use crate::storage::large::LargeBuf;
use crate::storage::large::element::{LABEL_STEP, name_key};
use crate::storage::packed;

pub(crate) use self::bulk::Named;

const FIRST_LABEL: u64 = 1 << 63;

/// An owned collection.
pub(crate) enum Content {
    Packed(Vec<u8>),
    Large(LargeBuf),
}

impl Content {
    pub(crate) fn elements(&self) -> Elements<'_> {
        match self {
            Content::Packed(bytes) => Elements::Packed(bytes),
            Content::Large(collection) => Elements::Large(collection.as_ref()),
        }
    }
}

pub(crate) struct Editor {
    pub(crate) content: Content,
    pub(crate) is_changed: bool,
    /// The names of the change, which an op may correct when it knows its result.
    pub(crate) notices: Notices,
    /// `None` if nothing listens.
    edits: Option<Vec<Edit>>,
    /// The fields of a hash that the notices are about; `None` if nothing listens.
    fields: Option<Vec<Bytes>>,
    /// Whether a change has no edit. Then the whole collection is reported.
    is_unreported: bool,
    /// The feature level, which decides what stays packed.
    level: u16,
    secret: Secret,
}

impl Editor {
    pub(crate) fn new(content: Content, secret: Secret) -> Editor {
        Editor {
            content,
            is_changed: false,
            notices: &[],
            edits: None,
            fields: None,
            is_unreported: false,
            level: 1,
            secret,
        }
    }

    /// Below their first levels, an editor makes no long and no wide collections.
    pub(crate) fn at_level(self, level: u16) -> Editor {
        Editor { level, ..self }
    }

    pub(crate) fn reporting(self, notices: Notices, wants_edits: bool, wants_fields: bool) -> Editor {
        Editor { notices, edits: wants_edits.then(Vec::new), fields: wants_fields.then(Vec::new), ..self }
    }

    /// Adds a field of a hash to those that the notices are about.
    pub(crate) fn note_field(&mut self, field: &[u8]) {
        if let Some(fields) = &mut self.fields {
            fields.push(owned(field));
        }
    }

    /// Describes the changes since the last call for the journal. The edit is built only if
    /// anything listens.
    pub(crate) fn note(&mut self, edit: impl FnOnce() -> Edit) {
        self.is_unreported = false;
        if let Some(edits) = &mut self.edits {
            Edit::append(edits, edit());
        }
    }

    /// Reports the whole collection, for a change that no edit describes.
    pub(crate) fn note_whole(&mut self) {
        self.edits = None;
    }

    pub(crate) fn wants_edits(&self) -> bool {
        self.edits.is_some()
    }

    /// The report of all changes. It has no edits if they do not describe all of them.
    pub(crate) fn take_report(&mut self) -> Report {
        let edits = self.edits.take().filter(|_| !self.is_unreported).unwrap_or_default();
        Report::of_edits(self.notices, edits).about_fields(self.fields.take().unwrap_or_default())
    }

    pub(crate) fn mark_changed(&mut self) {
        (self.is_changed, self.is_unreported) = (true, true);
    }

    pub(crate) fn elements(&self) -> Elements<'_> {
        self.content.elements()
    }

    /// Sets a field, or adds a member of a set. Returns whether it is new.
    pub(crate) fn put(&mut self, name: &[u8], value: &[u8]) -> bool {
        let before = self.elements().len();
        self.mark_changed();
        if let Content::Packed(bytes) = &mut self.content {
            let old = packed::find(bytes, name);
            let is_new = old.is_none();
            let count = before + u64::from(is_new);
            let fits = count <= packed::COUNT_MAX && has_room(bytes, name.len() + value.len())
                || count <= packed::long_count_max(packed::kind(bytes), self.level)
                    && packed::may_be_long_with(bytes, (name, value));
            if fits {
                let place = old.unwrap_or_else(|| packed::place_for(bytes, name));
                packed::replace(bytes, place, Some((name, value)));
                return is_new;
            }
        }
        self.large().insert(&name_key(name), value);
        self.elements().len() > before
    }

    /// Sets the score of a member, which has the score `before` if it is present.
    pub(crate) fn put_score(&mut self, member: &[u8], before: Option<Score>, score: Score) {
        self.store_score(member, before, score);
        self.note(|| Edit::Scores(vec![(owned(member), score)]));
    }

    fn store_score(&mut self, member: &[u8], before: Option<Score>, score: Score) {
        match (&mut self.content, before) {
            (Content::Large(collection), Some(before)) => {
                self.is_changed = true;
                return collection.change_score(member, before, score);
            }
            (Content::Packed(_), Some(_)) => _ = self.erase(member),
            (_, None) => {}
        }
        let key = score.key(member);
        self.make_room(key.len(), true);
        match &mut self.content {
            Content::Packed(bytes) => {
                let rank = Elements::Packed(bytes).rank(&key);
                packed::splice(bytes, rank..rank, Some((&key, b"")));
            }
            Content::Large(collection) => collection.insert(&key, b""),
        }
    }

    /// Removes a field or member. Returns whether it was present.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let kind = self.elements().kind();
        let was_present = self.erase(name);
        if was_present {
            self.note(|| Edit::NamesRemoved(kind, vec![owned(name)]));
        }
        was_present
    }

    fn erase(&mut self, name: &[u8]) -> bool {
        let Some(found) = self.elements().find(name) else { return false };
        let scored = (self.elements().kind().layout() == Layout::ScoredNames).then(|| [found, name].concat());
        match &mut self.content {
            Content::Packed(bytes) => {
                let old = packed::find(bytes, scored.as_deref().unwrap_or(name)).expect("it is present");
                packed::replace(bytes, old, None);
            }
            Content::Large(collection) => collection.remove(&scored.unwrap_or_else(|| name_key(name))),
        }
        self.is_changed = true;
        true
    }

    /// Removes the elements of these ranks, which must exist.
    pub(crate) fn remove_ranks(&mut self, ranks: Range<u64>) {
        if !ranks.is_empty() {
            self.mark_changed();
        }
        match &mut self.content {
            _ if ranks.is_empty() => {}
            Content::Packed(bytes) => packed::splice(bytes, ranks, None),
            Content::Large(collection) => collection.remove_ranks(ranks),
        }
    }

    /// Replaces the element of a list at this rank, which must exist.
    pub(crate) fn replace_at(&mut self, rank: u64, value: &[u8]) {
        self.make_room(value.len(), false);
        match &mut self.content {
            Content::Packed(bytes) => packed::splice(bytes, rank..rank + 1, Some((b"", value))),
            Content::Large(list) => list.insert(&label(list, rank).expect("the rank exists").to_be_bytes(), value),
        }
    }

    /// Inserts into a list, so that `rank` elements are before the new one.
    pub(crate) fn insert_at(&mut self, rank: u64, value: &[u8]) {
        self.make_room(value.len(), true);
        let list = match &mut self.content {
            Content::Packed(bytes) => return packed::splice(bytes, rank..rank, Some((b"", value))),
            Content::Large(list) => list,
        };
        let free = match (rank.checked_sub(1).and_then(|before| label(list, before)), label(list, rank)) {
            (None, None) => Some(FIRST_LABEL),
            (Some(last), None) => last.checked_add(LABEL_STEP),
            (None, Some(first)) => first.checked_sub(LABEL_STEP),
            (Some(before), Some(after)) => Some(before.midpoint(after)).filter(|between| *between > before),
        };
        match free {
            Some(free) => list.insert(&free.to_be_bytes(), value),
            None => insert_with_new_labels(list, rank, value),
        }
    }

    /// Adds elements to the back of a list.
    pub(crate) fn append(&mut self, mut values: &[&[u8]]) {
        while let Some((first, rest)) = values.split_first() {
            let len = self.elements().len();
            if let Content::Large(list) = &mut self.content
                && let Some(last) = len.checked_sub(1).and_then(|rank| label(list, rank))
                && (u64::MAX - last) / LABEL_STEP >= values.len() as u64
            {
                list.append((1..).zip(values).map(|(place, value)| ((last + place * LABEL_STEP, 0), *value)));
                return self.mark_changed();
            }
            self.insert_at(len, first);
            values = rest;
        }
    }

    /// The large form, for a change that only it can hold.
    pub(crate) fn large(&mut self) -> &mut LargeBuf {
        self.make_room(packed::BYTES_MAX, true);
        let Content::Large(collection) = &mut self.content else { unreachable!("it has outgrown the packed form") };
        collection
    }

    /// Begins a change that may add so many bytes, and an element if `adds` says so.
    fn make_room(&mut self, more_bytes: usize, adds: bool) {
        self.mark_changed();
        let Content::Packed(bytes) = &self.content else { return };
        let is_full = packed::count(bytes) >= packed::COUNT_MAX && adds;
        if !is_full && has_room(bytes, more_bytes) {
            return;
        }
        let mut large = LargeBuf::new(packed::kind(bytes), &self.secret);
        for (rank, (key, value)) in (0..).zip(packed::entries(bytes)) {
            match packed::kind(bytes).layout() {
                Layout::Sequence => large.insert(&(FIRST_LABEL + rank * LABEL_STEP).to_be_bytes(), value),
                Layout::ScoredNames | Layout::Records | Layout::Keyed => large.insert(key, value),
                Layout::Bytes | Layout::NamedValues | Layout::Names => large.insert(&name_key(key), value),
            }
        }
        self.content = Content::Large(large);
    }
}

/// Whether a packed collection has room for an element of so many bytes.
fn has_room(bytes: &[u8], more_bytes: usize) -> bool {
    bytes.len() + more_bytes + packed::LENGTHS_BYTES_MAX <= packed::BYTES_MAX
}

fn label(list: &LargeBuf, rank: u64) -> Option<u64> {
    list.as_ref().number_at(rank).map(|(label, _)| label)
}

fn insert_with_new_labels(list: &mut LargeBuf, rank: u64, value: &[u8]) {
    let len = list.as_ref().len();
    // The wider the range, the more room it must have. So the same elements are not moved again
    // soon.
    let room = |reach: u64| {
        let ranks = rank.saturating_sub(reach)..(rank + reach).min(len);
        let count = ranks.end - ranks.start + 1;
        let before = ranks.start.checked_sub(1).and_then(|at| label(list, at));
        let after = label(list, ranks.end);
        let span = (count + 1).checked_mul(LABEL_STEP)?;
        let (from, to) = match (before, after) {
            (Some(before), Some(after)) => (before, after),
            (Some(before), None) => (before, before.checked_add(span)?),
            (None, Some(after)) => (after.checked_sub(span)?, after),
            (None, None) => (FIRST_LABEL - span / 2, FIRST_LABEL + span / 2),
        };
        let step = (to - from) / (count + 1);
        (step >= reach.isqrt().clamp(2, LABEL_STEP)).then_some((ranks, from, step))
    };
    let (ranks, from, step) =
        (0..u64::BITS - 1).find_map(|bit| room(1 << bit)).expect("all labels have room for a list");
    let mut values: Vec<_> = list.as_ref().numbered(ranks.clone()).map(|(_, value)| value.bytes.to_vec()).collect();
    list.remove_ranks(ranks.clone());
    values.insert((rank - ranks.start) as usize, value.to_vec());
    (1..).zip(values).for_each(|(place, value)| list.insert(&(from + place * step).to_be_bytes(), &value));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_list_keeps_its_order_wherever_labels_run_out(
            first in prop_oneof![Just(0), Just(FIRST_LABEL), Just(u64::MAX - 5)],
            places in proptest::collection::vec(prop_oneof![Just(0), Just(1), Just(7), Just(u64::MAX), any::<u64>()], 0..200),
        ) {
            let secret = Secret::new([1; 32]);
            let mut list = LargeBuf::new(crate::Kind::List, &secret);
            list.insert(&first.to_be_bytes(), b"first");
            let (mut editor, mut twin) = (Editor::new(Content::Large(list), secret), vec![b"first".to_vec()]);
            for (number, place) in places.into_iter().enumerate() {
                let len = twin.len() as u64;
                let rank = if place == u64::MAX { len } else { place % (len + 1) };
                editor.insert_at(rank, &number.to_be_bytes());
                twin.insert(rank as usize, number.to_be_bytes().to_vec());
            }
            prop_assert!(editor.elements().range(0..u64::MAX).map(|(_, value)| value).eq(twin.iter().map(Vec::as_slice)));
        }
    }
}
