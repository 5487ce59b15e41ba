//! The tables as one view sees them, and the documents that a search has to read.

use std::collections::BTreeMap;

use kv_store::unstable::{Excerpt, Slots};
use roaring::RoaringBitmap;

use super::collectors::{Collector, Groups};
use super::column::Values;
use super::id_set::IdSet;
use super::occurrences::Occurrences;
use super::postings::{Id, List as _, Union};
use super::scorer::Scorer;
use super::selection::{Selection, Selector};
use super::{Key, Tables};
use crate::budget::{Budget, TOO_LARGE};
use crate::definition::Definition;
use crate::error::Result;
use crate::index::in_order;
use crate::options::Options;
use crate::planted::{self, Mistake};
use crate::query::{Nearest, Query, Term};
use crate::scoring::{Counts, Statistics};
use crate::value::Value;

/// What a key in a list takes, beside its bytes.
const KEY_BYTES: usize = 48;
/// Looking up an id in the occurrences of a word costs as much as passing so many postings.
const PROBE_POSTINGS_COUNT: usize = if cfg!(test) { 2 } else { 128 };

pub(crate) struct Lookup<'a> {
    tables: &'a Tables,
    budget: &'a Budget,
    /// The listed documents that the view has as the tables describe them.
    current: RoaringBitmap,
    /// The documents that the view may have otherwise, or must not find.
    outdated: RoaringBitmap,
    /// The keys about which only the view can tell, in order.
    pub(crate) unknown: Vec<Key>,
}

/// Which matches the caller needs. It only counts the others.
#[derive(Clone, Copy)]
pub(crate) enum Wanted {
    All,
    First(usize, Order),
    /// None, but how many have each value of a field.
    CountsBy(usize),
}

#[derive(Clone, Copy)]
pub(crate) enum Order {
    Key,
    Score,
    Field { field: usize, is_descending: bool },
}

#[derive(Default)]
pub(crate) struct Candidates {
    /// The documents to read, in any order. `None` if it is cheaper to read all.
    pub(crate) keys: Option<Vec<Key>>,
    /// The scores of these documents, if the tables know all that a hit has.
    pub(crate) scores: Option<Vec<f64>>,
    /// So many other documents match, but are not wanted.
    pub(crate) unread_count: u64,
    /// The values of the unread documents, for [`Wanted::CountsBy`].
    pub(crate) groups: Groups,
}

impl<'a> Lookup<'a> {
    /// The view has this excerpt and this time, and must find nothing in the `hidden` slots. The
    /// `excluded` keys, which are in order, count as neither known nor unknown.
    pub(crate) fn new(
        tables: &'a Tables,
        excerpt: &Excerpt,
        clock_ms: u64,
        hidden: Option<&Slots>,
        excluded: &[Key],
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
        for id in excluded.iter().filter_map(|key| directory.id(key)) {
            outdated.add_id(id, budget)?;
        }

        unknown.retain(|key| excluded.binary_search(key).is_err());
        let unknown = in_order(unknown);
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

    /// Visits the tags of a field that any document has, without the unknown ones.
    pub(crate) fn for_each_tag(&self, field: usize, visit: &mut dyn FnMut(&[u8]) -> Result) -> Result {
        let Values::Tags(tags) = &self.tables.columns[field].values else { return Ok(()) };
        for (tag, postings) in tags.iter() {
            if postings.count_among(&self.current, self.budget)? > 0 {
                visit(tag)?;
            }
        }
        Ok(())
    }

    /// Adds what scores need to know about the documents, without the unknown ones.
    pub(crate) fn count(&self, query: &Query, counts: &mut Counts) -> Result {
        counts.documents_count += self.current.len();
        let mut terms = BTreeMap::<Term, Vec<&Occurrences>>::new();
        for (field, words) in self.tables.words() {
            self.budget.spend(self.outdated.len() as usize)?;
            *counts.tokens_counts.entry(field).or_default() += words.tokens_count_without(self.outdated.iter());
            for word in &query.words {
                words.find(word, self.budget, |term, occurrences| {
                    self.budget.hold(4 * size_of::<(Term, Vec<&Occurrences>)>() + term.text().len())?;
                    terms.entry(term).or_default().push(occurrences);
                    Ok(())
                })?;
            }
        }

        for (term, mut lists) in terms {
            // Several words of the query can find the same term.
            lists.sort_unstable_by_key(|list| std::ptr::from_ref(*list));
            lists.dedup_by_key(|list| std::ptr::from_ref(*list));
            *counts.frequencies.entry(term).or_default() += self.documents_count_in(&lists)? as u64;
        }
        Ok(())
    }

    /// The number of current documents that are in any of these lists.
    fn documents_count_in(&self, lists: &[&Occurrences]) -> Result<usize> {
        let outdated_count = self.outdated.len() as usize;
        let ids_count = self.tables.directory.ids_count();
        let postings_count: usize = lists.iter().map(|list| list.count()).sum();
        if let [list] = lists
            && outdated_count * PROBE_POSTINGS_COUNT <= postings_count
        {
            self.budget.spend(outdated_count * PROBE_POSTINGS_COUNT)?;
            let is_counted = |id: &Id| list.contains(*id) && !planted::is(Mistake::OutdatedWordsCounted);
            return Ok(postings_count - self.outdated.iter().filter(is_counted).count());
        }

        // A bit for each document would cost more than a few postings.
        if postings_count <= ids_count / 512 + outdated_count {
            let mut ids = Vec::with_capacity(postings_count);
            for list in lists {
                list.for_each_id(|id| ids.push(id));
            }
            self.budget.spend(8 * postings_count)?;
            ids.sort_unstable();
            ids.dedup();
            return Ok(ids.into_iter().filter(|id| !self.outdated.contains(*id)).count());
        }

        let mut ids = IdSet::with_room(ids_count);
        for list in lists {
            list.for_each_id(|id| ids.add(id));
        }
        self.budget.spend(postings_count)?;
        Ok(ids.count() - self.outdated.iter().filter(|id| ids.contains(*id)).count())
    }

    /// The documents that may be among the wanted matches, without the unknown ones. There are
    /// statistics if the caller needs the scores of words.
    pub(crate) fn candidates(
        &self,
        definition: &Definition,
        query: &Query,
        options: &Options,
        statistics: Option<&Statistics>,
        wanted: Wanted,
    ) -> Result<Candidates> {
        let directory = &self.tables.directory;
        let selector = Selector { tables: self.tables, definition, query, budget: self.budget };
        let named = options.keys.as_ref().map(|keys| keys.iter().filter_map(|key| directory.id(key)));
        let named = named.map(|ids| ids.collect::<RoaringBitmap>() & &self.current);
        let within = named.as_ref().unwrap_or(&self.current);

        let ranked_count = match wanted {
            _ if statistics.is_none() || query.nearest.is_some() => None,
            Wanted::All => Some(usize::MAX),
            Wanted::First(count, Order::Score) => Some(count),
            Wanted::First(..) | Wanted::CountsBy(_) => None,
        };
        // Words alone are matched and scored in one pass.
        if let Some(count) = ranked_count
            && query.filter.has_only_words()
            && let Some(scorer) = Scorer::new(&selector, &query.filter, within, false, statistics)?
        {
            return self.ranked(&selector, count, scorer);
        }

        let Selection { ids, is_exact } = selector.select(&query.filter, within)?;
        if let Some(count) = ranked_count
            && is_exact
            && let Some(scorer) = Scorer::new(&selector, &query.filter, &ids, true, statistics)?
        {
            return self.ranked(&selector, count, scorer);
        }

        let matches_count = ids.len();
        let (groups, read) = if is_exact { self.narrow(&selector, wanted, ids)? } else { (Groups::new(), ids) };
        let is_decided = is_exact && statistics.is_none() && query.probes.is_empty();
        let is_most = read.len() == matches_count && read.len() as usize > directory.count() * 2 / 3;
        if is_most && (query.words.is_empty() || !is_decided) {
            return Ok(Candidates::default());
        }

        // Without statistics, words add nothing.
        let score = if query.words.is_empty() { definition.score } else { definition.score * 0.0 };
        Ok(Candidates {
            keys: Some(self.keys(read.iter(), read.len() as usize)?),
            scores: is_decided.then(|| vec![score; read.len() as usize]),
            unread_count: if query.nearest.is_some() { 0 } else { matches_count - read.len() },
            groups,
        })
    }

    /// Leaves out the matches that are not wanted, as far as the columns can tell.
    fn narrow(&self, selector: &Selector<'_>, wanted: Wanted, ids: RoaringBitmap) -> Result<(Groups, RoaringBitmap)> {
        let collector = Collector { tables: self.tables, budget: self.budget };
        let columns = &self.tables.columns;
        let read = match (selector.query.nearest, wanted) {
            (Some(nearest), _) => self.nearest(selector, nearest, &ids)?,
            (None, Wanted::CountsBy(field)) => return collector.groups(&columns[field], ids),
            (None, Wanted::First(count, Order::Key)) => collector.by_key(count, ids)?,
            (None, Wanted::First(count, Order::Field { field, is_descending })) => {
                collector.by_field(count, &columns[field], is_descending, ids)?
            }
            (None, Wanted::All | Wanted::First(_, Order::Score)) => ids,
        };
        Ok((Groups::new(), read))
    }

    fn ranked(&self, selector: &Selector<'_>, count: usize, scorer: Scorer<'_>) -> Result<Candidates> {
        let collector = Collector { tables: self.tables, budget: self.budget };
        let (matches_count, best) = collector.by_score(count, scorer, selector.definition.score)?;

        // Only a read gives a hit its distances.
        let is_decided = selector.query.probes.is_empty();
        Ok(Candidates {
            keys: Some(self.keys(best.iter().map(|(id, _)| *id), best.len())?),
            scores: is_decided.then(|| best.iter().map(|(_, score)| *score).collect()),
            unread_count: matches_count - best.len() as u64,
            groups: Groups::new(),
        })
    }

    fn keys(&self, ids: impl Iterator<Item = Id>, count: usize) -> Result<Vec<Key>> {
        self.budget.hold(count * size_of::<(Key, Key, f64)>())?;
        Ok(ids.map(|id| Key::clone(self.tables.directory.key(id))).collect())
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
}
