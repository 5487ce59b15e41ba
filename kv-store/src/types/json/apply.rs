//! What the ops of JSON documents do. They change [drafts](super::draft), which replace their keys
//! if all has gone well.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use bytes::Bytes;

use super::binary::{Binary, BinaryRef, Entries, JsonKind, Number, Token, Writer};
use super::draft::{Draft, Usage};
use super::op::{JsonChange, JsonOp};
use super::page::OpenPage;
use super::path::{PathRef, Step, rank_of};
use super::read::{Form, JsonRef};
use super::splice::Splice;
use crate::base::limits::{OP_BYTES_MAX, OUTCOME_BYTES_MAX};
use crate::keyspace::applying::Applying;
use crate::keyspace::applying::memory::counted_bytes;
use crate::keyspace::applying::report::Report;
use crate::outcome::Outcome;
use crate::storage::digest::Secret;
use crate::storage::value::StoredValueRef;

/// Most bytes of a result in an outcome, beside its value.
const RESULT_OVERHEAD_BYTES: usize = 16;

type Drafts<'k> = Vec<(&'k [u8], Draft)>;
/// Makes the draft of a key.
type Open<'o> = &'o dyn Fn(&[u8]) -> Result<Draft, Outcome>;

impl JsonOp<'_> {
    /// Most paths of [`JsonOp::AtEach`].
    pub const PATHS_COUNT_MAX: usize = 250_000;
    /// Most bytes of values and text that [`JsonOp::AtEach`] writes at all its paths together.
    pub const WRITTEN_BYTES_MAX: usize = OP_BYTES_MAX;

    pub(crate) fn apply(&self, entry: &mut Applying<'_>, key: &[u8]) -> Result<Outcome, Outcome> {
        let open = |key: &[u8]| Draft::of(entry.live(key), entry.secret(), entry.room_for(key), entry.wants_edits());
        let (outcome, mut drafts) = self.run(key, &open)?;
        drafts.retain(|(_, draft)| draft.is_changed);
        allow_drafts(entry, &drafts)?;
        entry.value_bytes += self.repeated_bytes();
        for (key, draft) in drafts {
            match draft.finish() {
                Some((content, changes)) => entry.write_copy(key, content, Report::of_changes(self.notices(), changes)),
                None => drop(entry.remove(key, self.notices())),
            }
        }
        Ok(outcome)
    }

    /// The outcome that the op would have for `key` without a memory limit. `get` looks up keys.
    pub fn try_on<'s>(&self, key: &[u8], get: &dyn Fn(&[u8]) -> Option<StoredValueRef<'s>>) -> Outcome {
        let mut secret = Secret::new([0; 32]);
        secret.stop_hashing();
        let open = |key: &[u8]| Draft::of(get(key), &secret, u64::MAX, false);
        self.run(key, &open).map_or_else(|failure| failure, |(outcome, _)| outcome)
    }

    /// The bytes that it writes in addition to those that it has.
    fn repeated_bytes(&self) -> usize {
        let JsonOp::AtEach { paths, change } = self else { return 0 };
        paths.len().saturating_sub(1).saturating_mul(change.added_bytes())
    }

    fn run<'k>(&'k self, key: &'k [u8], open: Open<'_>) -> Result<(Outcome, Drafts<'k>), Outcome> {
        if self.is_too_deep() {
            return Err(Outcome::TooLarge);
        }
        let (paths, change) = match self {
            JsonOp::At { path, change } => (std::slice::from_ref(path), *change),
            JsonOp::AtEach { paths, change } => (&paths[..], *change),
            JsonOp::SetMany { others, values, .. } => return set_many(key, others, values, open),
        };
        let written_bytes = paths.len().saturating_mul(change.added_bytes());
        if paths.len() > JsonOp::PATHS_COUNT_MAX || written_bytes > JsonOp::WRITTEN_BYTES_MAX {
            return Err(Outcome::TooLarge);
        }
        let mut draft = open(key)?;
        let outcome = draft.change_all(paths, change)?;
        Ok((outcome, vec![(key, draft)]))
    }
}

fn set_many<'k>(
    key: &'k [u8],
    others: &[&'k [u8]],
    values: &[(PathRef<'_>, BinaryRef<'_>)],
    open: Open<'_>,
) -> Result<(Outcome, Drafts<'k>), Outcome> {
    let keys = [key].into_iter().chain(others.iter().copied()).chain(std::iter::repeat(key));
    let mut drafts = Vec::new();
    let mut places = BTreeMap::new();
    let mut used = Usage::default();
    for (key, (path, value)) in keys.zip(values) {
        let place = match places.entry(key) {
            Entry::Occupied(place) => *place.get(),
            Entry::Vacant(place) => {
                drafts.push((key, open(key)?));
                *place.insert(drafts.len() - 1)
            }
        };
        if !drafts[place].1.sharing(&mut used, |draft| draft.set(*path, *value))? {
            return Ok((Outcome::NotDone, Vec::new()));
        }
    }
    Ok((Outcome::Done, drafts))
}

/// Fails if the drafts together grow the state beyond the memory limit.
fn allow_drafts(entry: &Applying<'_>, drafts: &Drafts<'_>) -> Result<(), Outcome> {
    if entry.limits.are_absent() {
        return Ok(());
    }
    let before: u64 = drafts.iter().map(|(key, _)| entry.stored_bytes(key)).sum();
    let after: u64 =
        drafts.iter().filter_map(|(key, draft)| Some(counted_bytes(key, draft.size_bytes()? as usize))).sum();
    if after <= before || entry.may_grow_by(after - before) { Ok(()) } else { Err(Outcome::OutOfMemory) }
}

/// The positions of the paths, in the order in which they are changed: no change moves a value that
/// is still to come. If `covers`, a path within another one is left out.
fn order_of(paths: &[PathRef<'_>], covers: bool) -> Vec<usize> {
    let mut order: Vec<usize> = (0..paths.len()).collect();
    order.sort_unstable_by_key(|at| (paths[*at], std::cmp::Reverse(*at)));
    if covers {
        order.dedup_by(|later, kept| paths[*later].0.starts_with(paths[*kept].0));
    }
    order.reverse();
    order
}

impl Draft {
    fn change_all(&mut self, paths: &[PathRef<'_>], change: JsonChange<'_>) -> Result<Outcome, Outcome> {
        match change {
            _ if self.root().is_some() => {}
            JsonChange::Remove => return Ok(Outcome::Count(0)),
            JsonChange::Set { if_present: Some(true), .. } => return Ok(Outcome::NotDone),
            JsonChange::Set { .. } | JsonChange::Merge(_) if paths == [PathRef::ROOT] => {}
            _ => return Err(Outcome::NoSource),
        }
        let covers = matches!(change, JsonChange::Set { .. } | JsonChange::Remove | JsonChange::Clear);
        let mut results = vec![None; paths.len()];
        let mut left_bytes = OUTCOME_BYTES_MAX - RESULT_OVERHEAD_BYTES;
        let computes = matches!(change, JsonChange::Add(_) | JsonChange::Multiply(_) | JsonChange::Toggle);
        let mut page = None;
        for at in order_of(paths, covers) {
            results[at] = if computes && paths.len() > 1 {
                self.compute(&mut page, paths[at], change, left_bytes)?
            } else {
                self.change(paths[at], change, left_bytes)?
            };
            let result_bytes = results[at].as_ref().map_or(0, |result| result.0.len() + RESULT_OVERHEAD_BYTES);
            left_bytes = left_bytes.checked_sub(result_bytes).ok_or(Outcome::TooLarge)?;
        }
        self.close_page(page);

        let results = results.into_iter().flatten();
        Ok(match change {
            JsonChange::Set { .. } | JsonChange::Extend(_) | JsonChange::Merge(_) => {
                if results.count() > 0 {
                    Outcome::Done
                } else {
                    Outcome::NotDone
                }
            }
            JsonChange::Remove | JsonChange::Clear => {
                if change == JsonChange::Remove && self.is_changed && self.is_emptied() {
                    self.set_root(None)?;
                }
                Outcome::Count(results.count() as u64)
            }
            _ => {
                let elements = results.map(|result| Bytes::from(result.0)).collect();
                Outcome::Popped { key: 0, elements, scores: Vec::new() }
            }
        })
    }

    /// Returns the result, unless the path does not exist. A change without results returns an
    /// empty one if it was made.
    fn change(
        &mut self,
        path: PathRef<'_>,
        change: JsonChange<'_>,
        bytes_max: usize,
    ) -> Result<Option<Binary>, Outcome> {
        let is_made = match change {
            JsonChange::Set { value, if_present: None } => self.set(path, value)?,
            JsonChange::Set { value, if_present: Some(must_exist) } => {
                self.at(path).is_some() == must_exist && self.set(path, value)?
            }
            JsonChange::Extend(members) => self.extend(path, members)?,
            JsonChange::Merge(patch) => self.merge(path, patch.json())?,
            JsonChange::Remove => self.remove(path)?,
            JsonChange::Clear => self.clear(path)?,
            _ => return self.change_with_result(path, change, bytes_max),
        };
        Ok(is_made.then_some(Binary(Vec::new())))
    }

    /// Does what [`Draft::change`] does for a number or boolean, but in an open page if it can.
    fn compute<'p>(
        &mut self,
        page: &mut Option<OpenPage<'p>>,
        path: PathRef<'p>,
        change: JsonChange<'_>,
        bytes_max: usize,
    ) -> Result<Option<Binary>, Outcome> {
        if let Some(result) = self.compute_in_page(page, path, change)? {
            return Ok(Some(result));
        }

        self.close_page(page.take());
        *page = self.open_page(path);
        if let Some(result) = self.compute_in_page(page, path, change)? {
            return Ok(Some(result));
        }

        *page = None;
        self.change(path, change, bytes_max)
    }

    /// Returns `None`, and changes nothing, unless the page has the value and room for the result.
    fn compute_in_page(
        &mut self,
        page: &mut Option<OpenPage<'_>>,
        path: PathRef<'_>,
        change: JsonChange<'_>,
    ) -> Result<Option<Binary>, Outcome> {
        let Some(page) = page else { return Ok(None) };
        let Some(place) = page.find(path) else { return Ok(None) };

        // Walks count as they do without a page, because their limit decides the outcome.
        let new = match computed(change, BinaryRef(place.value).json()) {
            Ok(Some(new)) => new,
            Ok(None) => return self.count_walk(path).map(|()| Some(Binary::of(Writer::null))),
            Err(failure) => return self.count_walk(path).and(Err(failure)),
        };
        let Some(replacement) = page.replacement(&place, &new.0) else { return Ok(None) };
        self.count_walk(path)?;
        self.count_walk(path)?;

        page.replace(replacement);
        self.record(path, JsonChange::set(new.as_ref()));
        Ok(Some(new))
    }

    fn change_with_result(
        &mut self,
        path: PathRef<'_>,
        change: JsonChange<'_>,
        bytes_max: usize,
    ) -> Result<Option<Binary>, Outcome> {
        self.count_walk(path)?;
        let Some(value) = self.at(path) else { return Ok(None) };
        let length = |len: u64| Binary::of(|out| out.number(len.cast_signed().into()));
        let len = value.len();
        let result = match (change, value.kind()) {
            (JsonChange::Append(text), JsonKind::String) => {
                self.splice(path, Splice::Append(text.as_bytes()))?;
                self.record(path, change);
                length(len + text.len() as u64)
            }
            (JsonChange::Insert { index, items }, JsonKind::Array) => length(self.insert(path, len, index, items)?),
            (JsonChange::Trim { first, last }, JsonKind::Array) => length(self.trim(path, len, first, last)?),
            (JsonChange::Pop(_), JsonKind::Array) if len == 0 => empty(JsonKind::Array),
            (JsonChange::Pop(index), JsonKind::Array) => {
                let rank = nearest_rank(index, len);
                let item = value.item(rank.cast_signed()).expect("the rank exists");
                let item = item.to_binary(bytes_max).map_err(|_| Outcome::TooLarge)?;
                self.splice(path, Splice::Items(rank..rank + 1, b""))?;
                self.record(path, JsonChange::Pop(rank.cast_signed()));
                Binary::of(|out| out.container(JsonKind::Array, |out| out.binary(item.as_ref())))
            }
            _ => match computed(change, value)? {
                Some(new) => self.set(path, new.as_ref()).map(|_| new)?,
                None => Binary::of(Writer::null),
            },
        };
        Ok(Some(result))
    }

    /// Returns `false` if the path has no parent that could hold the value.
    fn set(&mut self, path: PathRef<'_>, value: BinaryRef<'_>) -> Result<bool, Outcome> {
        self.count_walk(path)?;
        let Some((above, step)) = path.split_last() else { return self.set_root(Some(value.0)).map(|()| true) };
        let Some(parent) = self.root().ok_or(Outcome::NoSource)?.at(above) else { return Ok(false) };
        let splice = match (step, parent.kind()) {
            (Step::Member(name), JsonKind::Object) => Splice::Put(name, value.0),
            (Step::Item(index), JsonKind::Array) => {
                let rank = rank_of(index, parent.len()).ok_or(Outcome::Overflow)?;
                Splice::Items(rank..rank + 1, value.0)
            }
            _ => return Ok(false),
        };
        self.splice(above, splice)?;
        self.record(path, JsonChange::set(value));
        Ok(true)
    }

    fn remove(&mut self, path: PathRef<'_>) -> Result<bool, Outcome> {
        self.count_walk(path)?;
        let Some((above, step)) = path.split_last() else { return self.set_root(None).map(|()| true) };
        let Some(parent) = self.at(above).filter(|parent| parent.child(step).is_some()) else { return Ok(false) };
        let splice = Splice::removing(step, || parent.len());
        self.splice(above, splice)?;
        self.record(path, JsonChange::Remove);
        Ok(true)
    }

    fn extend(&mut self, path: PathRef<'_>, members: BinaryRef<'_>) -> Result<bool, Outcome> {
        let Token::Content(kind @ JsonKind::Object, content) = Token::of(members.0) else { return Ok(false) };
        if self.at(path).map(JsonRef::kind) != Some(kind) {
            return Ok(false);
        }
        // A small object soon becomes a node, which takes all other members in one step.
        let mut rest = Entries::of(kind, content);
        while let Some(JsonRef(Form::Inline(_))) = self.at(path)
            && let Some((name, value)) = rest.next()
        {
            self.count_walk(path)?;
            self.splice(path, Splice::Put(name, value))?;
        }
        if !rest.rest.is_empty() {
            self.splice(path, Splice::PutAll(rest))?;
        }
        self.record(path, JsonChange::Extend(members));
        Ok(true)
    }

    fn merge(&mut self, path: PathRef<'_>, patch: JsonRef<'_>) -> Result<bool, Outcome> {
        self.count_walk(path)?;
        if patch.kind() != JsonKind::Object || self.at(path).map(JsonRef::kind) != Some(JsonKind::Object) {
            return self.set(path, Binary::of(|out| write_without_nulls(out, patch)).as_ref());
        }
        for (name, value) in patch.children() {
            let below = path.join(Step::Member(name));
            if value.kind() == JsonKind::Null {
                self.remove(below.as_ref())
            } else {
                self.merge(below.as_ref(), value)
            }?;
        }
        Ok(true)
    }

    fn clear(&mut self, path: PathRef<'_>) -> Result<bool, Outcome> {
        let Some(value) = self.at(path) else { return Ok(false) };
        let cleared = match (value.kind(), value.number()) {
            (kind @ (JsonKind::Array | JsonKind::Object), _) if !value.is_empty() => empty(kind),
            (_, Some(number)) if number.to_double() != 0.0 => Binary::of(|out| out.number(0.into())),
            _ => return Ok(false),
        };
        self.set(path, cleared.as_ref())
    }

    /// Returns the new length of an array that has `len` items.
    fn insert(
        &mut self,
        path: PathRef<'_>,
        len: u64,
        index: Option<i64>,
        items: BinaryRef<'_>,
    ) -> Result<u64, Outcome> {
        let Token::Content(JsonKind::Array, values @ [_, ..]) = Token::of(items.0) else { return Ok(len) };
        let rank = match index {
            Some(index) if index != len.cast_signed() => rank_of(index, len).ok_or(Outcome::Overflow)?,
            _ => len,
        };
        self.splice(path, Splice::Items(rank..rank, values))?;
        self.record(path, JsonChange::Insert { index: (rank < len).then_some(rank.cast_signed()), items });
        Ok(len + items.json().len())
    }

    /// Returns the new length of an array that has `len` items.
    fn trim(&mut self, path: PathRef<'_>, len: u64, first: i64, last: i64) -> Result<u64, Outcome> {
        let Range { start, end } = match first {
            _ if len == 0 => return Ok(0),
            first if first >= len.cast_signed() => 0..0,
            first => nearest_rank(first, len)..nearest_rank(last, len) + 1,
        };
        if start >= end {
            return self.clear(path).map(|_| 0);
        }
        if end - start < len {
            for removed in [end..len, 0..start].into_iter().filter(|removed| !removed.is_empty()) {
                self.splice(path, Splice::Items(removed, b""))?;
            }
            self.record(path, JsonChange::Trim { first: start.cast_signed(), last: end.cast_signed() - 1 });
        }
        Ok(end - start)
    }
}

/// The new value of a number or boolean; `None` if the value has another type than the change
/// needs.
///
/// IEEE 754 defines the sum and the product of doubles exactly, so all replicas get the same bits.
fn computed(change: JsonChange<'_>, value: JsonRef<'_>) -> Result<Option<Binary>, Outcome> {
    let (a, b, adds) = match (change, value.number()) {
        (JsonChange::Toggle, _) => return Ok(value.boolean().map(|before| Binary::of(|out| out.boolean(!before)))),
        (JsonChange::Add(by), Some(before)) => (before, by, true),
        (JsonChange::Multiply(by), Some(before)) => (before, by, false),
        _ => return Ok(None),
    };
    let result = match a.integer().zip(b.integer()) {
        Some((a, b)) => {
            let exact = if adds { a.checked_add(b) } else { a.checked_mul(b) };
            exact.and_then(Number::of_integer).ok_or(Outcome::Overflow)?
        }
        None => {
            let rounded = if adds { a.to_double() + b.to_double() } else { a.to_double() * b.to_double() };
            Number::of_double(rounded).ok_or(Outcome::NotANumber)?
        }
    };
    Ok(Some(Binary::of(|out| out.number(result))))
}

/// The rank that is nearest to an index, in an array that is not empty.
fn nearest_rank(index: i64, len: u64) -> u64 {
    if index < 0 { len.saturating_sub(index.unsigned_abs()) } else { index.unsigned_abs().min(len - 1) }
}

pub(super) fn empty(kind: JsonKind) -> Binary {
    Binary::of(|out| out.container(kind, |_| ()))
}

/// Writes what a merge patch makes of a value that is no object.
fn write_without_nulls(out: &mut Writer, patch: JsonRef<'_>) {
    if patch.kind() != JsonKind::Object {
        return out.copy(patch);
    }
    out.container(JsonKind::Object, |out| {
        for (name, value) in patch.children().filter(|(_, value)| value.kind() != JsonKind::Null) {
            out.name(name);
            write_without_nulls(out, value);
        }
    });
}
