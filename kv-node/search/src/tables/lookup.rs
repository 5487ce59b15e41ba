//! The tables as one view sees them, and the documents that a search has to read.

use std::collections::BTreeMap;

use kv_store::{Excerpt, Slots};
use roaring::RoaringBitmap;

use super::column::Values;
use super::postings::{Id, Union};
use super::selection::{Selection, Selector, entries_count_max};
use super::{Key, Tables};
use crate::budget::{Budget, TOO_LARGE};
use crate::definition::Definition;
use crate::error::Result;
use crate::options::Options;
use crate::planted::{self, Mistake};
use crate::query::{Nearest, Query, Term};
use crate::scoring::Counts;
use crate::value::Value;

/// What a key in a list takes, beside its bytes.
const KEY_BYTES: usize = 48;

pub(crate) struct Lookup<'a> {
    tables: &'a Tables,
    budget: &'a Budget,
    /// The listed documents that the view has as the tables describe them.
    current: RoaringBitmap,
    /// The documents that the view may have otherwise, or must not find.
    outdated: RoaringBitmap,
    /// The keys about which only the view can tell.
    pub(crate) unknown: Vec<Key>,
}

/// Which matches the caller needs. It only counts the others.
#[derive(Clone, Copy)]
pub(crate) enum Wanted {
    All,
    First(usize, Order),
}

#[derive(Clone, Copy)]
pub(crate) enum Order {
    Key,
    Number { field: usize, is_descending: bool },
}

pub(crate) struct Candidates {
    /// The documents to read, in any order. `None` if it is cheaper to read all.
    pub(crate) keys: Option<Vec<Key>>,
    /// So many other documents match, but are not wanted.
    pub(crate) unread_count: u64,
}

impl<'a> Lookup<'a> {
    /// The view has this excerpt and this time, and must find nothing in the `hidden` slots.
    pub(crate) fn new(
        tables: &'a Tables,
        excerpt: &Excerpt,
        clock_ms: u64,
        hidden: Option<&Slots>,
        budget: &'a Budget,
    ) -> Result<Lookup<'a>> {
        let directory = &tables.directory;
        let mut outdated = Union::default();
        let mut unknown = Vec::new();
        let mut add_unknown = |key: Key| budget.hold(KEY_BYTES + key.len()).map(|()| unknown.push(key));
        // Beyond that, a scan is cheaper, and holds up no step of the indexer.
        let changes_count_max = directory.count() + 64;
        let new_count = excerpt.count().saturating_sub(tables.excerpt.count()) as usize;
        for (count, change) in tables.excerpt.changes_to(excerpt).enumerate() {
            if count.max(new_count) > changes_count_max {
                return Err(TOO_LARGE);
            }
            budget.spend(1024)?;
            directory.id(change.key).map_or(Ok(()), |id| outdated.add_id(id, budget))?;
            if change.after.is_some() && !planted::is(Mistake::NewKeysIgnored) {
                add_unknown(change.key.into())?;
            }
        }
        let due = directory.due_at(clock_ms).filter(|_| !planted::is(Mistake::ExpiryIgnored));
        for id in due.chain(&tables.unlisted) {
            outdated.add_id(id, budget)?;
            add_unknown(Key::clone(directory.key(id)))?;
        }
        for id in hidden.into_iter().flat_map(|hidden| directory.in_slots(hidden)) {
            outdated.add_id(id, budget)?;
        }
        let outdated = outdated.finish();
        Ok(Lookup { tables, budget, current: &tables.listed - &outdated, outdated, unknown })
    }

    /// The number of documents that are in the index, without the unknown ones.
    pub(crate) fn indexed_count(&self) -> u64 {
        self.current.len()
    }

    /// The number of documents with a value that does not fit, and the last of their keys. Both
    /// are without the unknown ones.
    pub(crate) fn unfit(&self) -> (u64, Option<Key>) {
        let unfit = &self.tables.unfit - &self.outdated;
        (unfit.len(), unfit.iter().map(|id| self.tables.directory.key(id)).max().cloned())
    }

    /// What scores need to know about the documents, without the unknown ones.
    pub(crate) fn counts(&self, query: &Query) -> Result<Counts> {
        let mut counts = Counts { documents_count: self.current.len(), ..Counts::default() };
        let mut terms = BTreeMap::<Term, Union>::new();
        for (field, column) in self.tables.columns.iter().enumerate() {
            let Values::Words(words) = &column.values else { continue };
            self.budget.spend(self.outdated.len() as usize)?;
            counts.tokens_counts.insert(field, words.tokens_count_without(self.outdated.iter()));
            for word in &query.words {
                words.find(word, self.budget, |term, postings| {
                    self.budget.hold(2 * size_of::<(Term, Union)>() + term.text().len() + postings.size_bytes())?;
                    terms.entry(term).or_default().add(postings, self.budget)
                })?;
            }
        }
        counts.frequencies = terms.into_iter().map(|(term, ids)| (term, ids.within(&self.current).len())).collect();
        Ok(counts)
    }

    /// The documents that may be among the wanted matches, without the unknown ones.
    pub(crate) fn candidates(
        &self,
        definition: &Definition,
        query: &Query,
        options: &Options,
        wanted: Wanted,
    ) -> Result<Candidates> {
        let directory = &self.tables.directory;
        let selector = Selector { tables: self.tables, definition, query, budget: self.budget };
        let named = options.keys.as_ref().map(|keys| keys.iter().filter_map(|key| directory.id(key)));
        let named = named.map(|ids| ids.collect::<RoaringBitmap>() & &self.current);
        let Selection { ids, is_exact } = selector.select(&query.filter, named.as_ref().unwrap_or(&self.current))?;
        let fewer = match (query.nearest, wanted) {
            _ if !is_exact => None,
            (Some(nearest), _) => Some(self.nearest(&selector, nearest, &ids)?),
            (None, Wanted::First(count, order)) if (count as u64) < ids.len() => self.first(count, order, &ids)?,
            (None, _) => None,
        };
        let read = fewer.as_ref().unwrap_or(&ids);
        if fewer.is_none() && ids.len() as usize > directory.count() * 2 / 3 {
            return Ok(Candidates { keys: None, unread_count: 0 });
        }
        self.budget.hold(read.len() as usize * size_of::<Key>())?;
        let keys = read.iter().map(|id| Key::clone(directory.key(id))).collect();
        let unread_count = if query.nearest.is_some() { 0 } else { ids.len() - read.len() };
        Ok(Candidates { keys: Some(keys), unread_count })
    }

    fn nearest(&self, selector: &Selector<'_>, nearest: Nearest, ids: &RoaringBitmap) -> Result<RoaringBitmap> {
        let mut distances = selector.distances(nearest.probe, ids)?;
        if nearest.count < distances.len() {
            let key = |id: &Id| self.tables.directory.key(*id);
            distances.select_nth_unstable_by(nearest.count, |(one, distance), (other, other_distance)| {
                Value::order_of_numbers(*distance, *other_distance).then_with(|| key(one).cmp(key(other)))
            });
        }
        let mut union = Union::default();
        distances.into_iter().take(nearest.count).try_for_each(|(id, _)| union.add_id(id, self.budget))?;
        Ok(union.finish())
    }

    /// Some of these documents, among which are the first ones of an order; `None` if it is
    /// cheaper to read all.
    fn first(&self, count: usize, order: Order, ids: &RoaringBitmap) -> Result<Option<RoaringBitmap>> {
        let Order::Number { field, is_descending } = order else {
            let ranked = (0..).zip(self.tables.directory.in_key_order());
            return self.first_of(ranked, count, ids);
        };
        let Values::Numbers { ranks, several } = &self.tables.columns[field].values else { return Ok(None) };
        // These sort by their first number, which the column does not know.
        let mut unranked = Union::default();
        unranked.add(several, self.budget)?;
        let unranked = unranked.within(ids);
        let ranked = ranks.range(0..=u64::MAX);
        let ids = &(ids - &unranked);
        let first =
            if is_descending { self.first_of(ranked.rev(), count, ids)? } else { self.first_of(ranked, count, ids)? };
        Ok(first.map(|first| first | unranked))
    }

    /// The first of these documents, and all that have the rank of the last one.
    fn first_of(
        &self,
        ranked: impl Iterator<Item = (u64, Id)>,
        count: usize,
        ids: &RoaringBitmap,
    ) -> Result<Option<RoaringBitmap>> {
        let mut first = Union::default();
        let mut found_count = 0;
        let mut last_rank = None;
        for (rank, id) in ranked.take(entries_count_max(ids)) {
            if found_count >= count && (last_rank != Some(rank) || planted::is(Mistake::TiesCut)) {
                return Ok(Some(first.finish()));
            }
            self.budget.spend(8)?;
            if ids.contains(id) {
                first.add_id(id, self.budget)?;
                found_count += 1;
                last_rank = Some(rank);
            }
        }
        Ok((count == 0).then(RoaringBitmap::new))
    }
}
