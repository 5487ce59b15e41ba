//! Finds the listed documents that may match a filter.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use roaring::RoaringBitmap;

use super::Tables;
use super::column::Values;
use super::postings::{Dictionary, Id, List, Ordered, Postings, Union, rank_of, ranks_between};
use super::scorer::Scorer;
use crate::budget::Budget;
use crate::definition::{Definition, Flag};
use crate::error::Result;
use crate::options::Proximity;
use crate::query::{Node, Query, Word, radius_for};
use crate::text::Pattern;

/// Reading a document costs as much as passing so many entries of a column.
pub(super) const READ_ENTRIES_COUNT: usize = if cfg!(test) { 2 } else { 64 };
/// Ranges are counted up to this size, to find the smallest.
const PROBED_COUNT_MAX: usize = 4096;

/// All documents that match, and others too unless it is exact.
pub(super) struct Selection {
    pub(super) ids: RoaringBitmap,
    pub(super) is_exact: bool,
}

pub(super) struct Selector<'a> {
    pub(super) tables: &'a Tables,
    pub(super) definition: &'a Definition,
    pub(super) query: &'a Query,
    pub(super) budget: &'a Budget,
}

impl Selection {
    fn exact(ids: RoaringBitmap) -> Selection {
        Selection { ids, is_exact: true }
    }

    /// It is cheaper, or necessary, to read these documents.
    fn undecided(ids: RoaringBitmap) -> Selection {
        Selection { is_exact: ids.is_empty(), ids }
    }
}

impl Selector<'_> {
    /// Selects among these documents.
    pub(super) fn select(&self, node: &Node, within: &RoaringBitmap) -> Result<Selection> {
        self.budget.spend(16 + within.len() as usize / 64)?;
        let column = |field: &usize| &self.tables.columns[*field];
        match node {
            Node::Nothing => Ok(Selection::exact(RoaringBitmap::new())),
            Node::Everything | Node::Optional(_) => Ok(Selection::exact(within.clone())),
            Node::Weighted(_, part) => self.select(part, within),
            Node::Not(part) => self.select(part, within).map(|part| match part.is_exact {
                true => Selection::exact(within - part.ids),
                false => Selection::undecided(within.clone()),
            }),
            Node::All(parts, Proximity { slop: None, is_in_order: false }) => self.all(parts, within),
            Node::All(..) if node.has_only_words() => self.by_occurrences(node, within),
            Node::All(parts, _) => match self.all(parts, within)? {
                all if all.is_exact && node.has_words() => self.by_occurrences(node, &all.ids),
                all => Ok(all),
            },
            Node::Any(parts) => self.any(parts, within),
            Node::Word(word) if self.is_too_wide(word, within) => Ok(Selection::undecided(within.clone())),
            Node::Word(_) => self.by_occurrences(node, within),
            Node::Missing(field) => self.postings(&column(field).missing, within),
            Node::Empty(field) if let Values::Words(words) = &column(field).values => {
                self.postings(&words.empty, within)
            }
            Node::Tags { field, exact, patterns } if let Values::Tags(tags) = &column(field).values => {
                self.tags(tags, exact, patterns, self.definition.fields[*field].has(Flag::IndexEmpty), within)
            }
            Node::Within { probe, radius } => self.within_radius(*probe, *radius, within),
            Node::InCircle(..) => Ok(Selection::undecided(self.range(node, within)?.ids)),
            Node::Range(..) | Node::Empty(_) | Node::Tags { .. } => self.range(node, within),
        }
    }

    /// Each part selects among the documents that the earlier ones have left.
    fn all(&self, parts: &[Node], within: &RoaringBitmap) -> Result<Selection> {
        let mut parts: Vec<&Node> = parts.iter().collect();
        if parts.len() > 1 {
            self.budget.spend(parts.len() * PROBED_COUNT_MAX / 16)?;
            parts.sort_by_cached_key(|part| self.cost(part));
        }
        let Some((first, others)) = parts.split_first() else { return Ok(Selection::exact(within.clone())) };
        let mut all = self.select(first, within)?;
        for part in others {
            let narrower = self.select(part, &all.ids)?;
            all = Selection { is_exact: all.is_exact && narrower.is_exact, ids: narrower.ids };
        }
        Ok(if all.is_exact { all } else { Selection::undecided(all.ids) })
    }

    /// Parts whose cost does not depend on the documents that are left come first.
    fn cost(&self, node: &Node) -> usize {
        match node {
            Node::Tags { patterns, .. } if patterns.is_empty() => 0,
            Node::Word(word) if let Pattern::Exact(text) = &word.pattern => {
                let occurrences = self.tables.words().filter_map(|(_, words)| words.dictionary.get(text));
                occurrences.map(List::count).sum::<usize>().min(PROBED_COUNT_MAX - 1)
            }
            Node::Nothing | Node::Missing(_) | Node::Empty(_) => 0,
            Node::Weighted(_, part) => self.cost(part),
            Node::All(parts, _) => parts.iter().map(|part| self.cost(part)).min().unwrap_or(0),
            Node::Any(parts) => parts.iter().map(|part| self.cost(part)).max().unwrap_or(0),
            Node::Range(..) | Node::InCircle(..) => {
                self.ranks(node).map_or(0, |(column, ranks)| column.range(ranks).take(PROBED_COUNT_MAX).count())
            }
            Node::Tags { .. } | Node::Word(_) => PROBED_COUNT_MAX,
            Node::Everything | Node::Optional(_) | Node::Not(_) => PROBED_COUNT_MAX + 1,
            Node::Within { .. } => PROBED_COUNT_MAX + 2,
        }
    }

    fn any(&self, parts: &[Node], within: &RoaringBitmap) -> Result<Selection> {
        let mut any = Selection::exact(RoaringBitmap::new());
        for part in parts {
            let more = self.select(part, within)?;
            any.ids |= more.ids;
            any.is_exact &= more.is_exact;
        }
        Ok(any)
    }

    fn postings(&self, postings: &Postings, within: &RoaringBitmap) -> Result<Selection> {
        let mut union = Union::default();
        union.add(postings, self.budget)?;
        Ok(Selection::exact(union.within(within)))
    }

    fn by_occurrences(&self, node: &Node, within: &RoaringBitmap) -> Result<Selection> {
        let left_bytes = self.budget.left_bytes();
        let matches = Scorer::new(self, node, within, false, None)?.map(Scorer::matches).transpose()?;
        self.budget.release(left_bytes - self.budget.left_bytes());

        Ok(matches.map_or_else(|| Selection::undecided(within.clone()), Selection::exact))
    }

    fn is_too_wide(&self, word: &Word, within: &RoaringBitmap) -> bool {
        let mut searched = self.tables.words().filter(|(field, _)| word.fields[*field]);
        searched.any(|(_, words)| is_too_wide(&words.dictionary, &word.pattern, within))
    }

    fn tags(
        &self,
        tags: &Dictionary,
        exact: &BTreeSet<Vec<u8>>,
        patterns: &[Pattern],
        finds_empty: bool,
        within: &RoaringBitmap,
    ) -> Result<Selection> {
        let mut union = Union::default();
        exact.iter().filter_map(|tag| tags.get(tag)).try_for_each(|postings| union.add(postings, self.budget))?;
        for pattern in patterns {
            if is_too_wide(tags, pattern, within) {
                return Ok(Selection::undecided(within.clone()));
            }
            for (tag, postings) in tags.near(pattern).filter(|(tag, _)| finds_empty || !tag.is_empty()) {
                self.budget.spend(8 + tag.len() * pattern.steps_count())?;
                if pattern.matches(tag) {
                    union.add(postings, self.budget)?;
                }
            }
        }
        Ok(Selection::exact(union.within(within)))
    }

    /// The entries that a range or a circle covers.
    fn ranks(&self, node: &Node) -> Option<(&Ordered<u64>, RangeInclusive<u64>)> {
        let (Node::Range(field, _) | Node::InCircle(field, _)) = node else { return None };
        match (node, &self.tables.columns[*field].values) {
            (Node::Range(_, bounds), Values::Numbers { ranks, .. }) => Some((ranks, ranks_between(*bounds))),
            (Node::InCircle(_, circle), Values::Latitudes(ranks)) => {
                let [south, north] = circle.latitudes().map(rank_of);
                Some((ranks, south..=north))
            }
            _ => None,
        }
    }

    fn range(&self, node: &Node, within: &RoaringBitmap) -> Result<Selection> {
        let Some((column, ranks)) = self.ranks(node) else { return Ok(Selection::undecided(within.clone())) };
        let mut union = Union::default();
        let mut entries = column.range(ranks);
        entries.by_ref().take(entries_count_max(within)).try_for_each(|(_, id)| union.add_id(id, self.budget))?;
        Ok(match entries.next() {
            None => Selection::exact(union.within(within)),
            Some(_) => Selection::undecided(within.clone()),
        })
    }

    fn within_radius(&self, probe: usize, radius: f64, within: &RoaringBitmap) -> Result<Selection> {
        let mut union = Union::default();
        let mut near =
            self.distances(probe, within)?.into_iter().filter(|(_, distance)| *distance <= radius_for(radius));
        near.try_for_each(|(id, _)| union.add_id(id, self.budget))?;
        Ok(Selection::exact(union.within(within)))
    }

    /// The distance of each of these documents that has a vector to a probe.
    pub(super) fn distances(&self, probe: usize, within: &RoaringBitmap) -> Result<Vec<(Id, f64)>> {
        let probe = &self.query.probes[probe];
        let Values::Vectors(vectors) = &self.tables.columns[probe.field].values else {
            unreachable!("the parser has checked the type")
        };
        vectors.distances(&probe.vector, within, self.budget)
    }
}

/// Beyond so many entries of a column, it is cheaper to read these documents.
pub(super) fn entries_count_max(ids: &RoaringBitmap) -> usize {
    (ids.len() as usize).saturating_mul(READ_ENTRIES_COUNT)
}

fn is_too_wide(dictionary: &Dictionary<impl List>, pattern: &Pattern, within: &RoaringBitmap) -> bool {
    dictionary.near(pattern).nth(entries_count_max(within)).is_some()
}
