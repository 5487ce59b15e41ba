//! Finds the hits of a query by reading every document of the index.

use bytes::Bytes;
use kv_store::{ReadView, Space};

use crate::best::Best;
use crate::budget::{Budget, Limits};
use crate::definition::Definition;
use crate::document::Document;
use crate::error::{Result, unsupported};
use crate::options::Options;
use crate::query::{Matcher, Query};
use crate::scoring::Statistics;
use crate::value::Value;

/// The steps of passing one key.
const KEY_STEPS_COUNT: usize = 16;

/// The documents of a definition in one state.
pub struct Index {
    database: ReadView,
    pub(crate) definition: Definition,
    pub(crate) limits: Limits,
}

/// A document that a query has found.
pub(crate) struct Hit<'a> {
    pub(crate) document: Document<'a>,
    pub(crate) score: f64,
    /// The distance to each probe of the query, if it has one.
    pub(crate) distances: Vec<Option<f64>>,
}

impl Hit<'_> {
    pub(crate) fn distance(&self, probe: usize) -> Value {
        self.distances[probe].map_or(Value::Absent, Value::Number)
    }
}

impl Index {
    /// The index on database 0 of a state. Each of its methods has these limits.
    pub fn new(state: &ReadView, definition: Definition, limits: Limits) -> Index {
        Index { database: state.space(Space::ZERO), definition, limits }
    }

    /// Its definition.
    pub fn definition(&self) -> &Definition {
        &self.definition
    }

    /// The keys of its documents, in order.
    pub fn keys(&self) -> Result<Vec<&[u8]>> {
        let budget = Budget::new(self.limits, None);
        let mut keys = Vec::new();
        self.for_each_document(&budget, &mut |document| {
            if self.is_indexed(&document, &budget)? {
                budget.hold(size_of::<&[u8]>() + document.key.len())?;
                keys.push(document.key);
            }
            Ok(())
        })?;
        Ok(keys)
    }

    /// Visits the live keys of the right type under the prefixes, once each and in order.
    pub(crate) fn for_each_document<'a>(
        &'a self,
        budget: &Budget,
        visit: &mut dyn FnMut(Document<'a>) -> Result,
    ) -> Result {
        let mut prefixes: Vec<&Bytes> = self.definition.prefixes.iter().collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        for (key, stored) in prefixes.into_iter().flat_map(|prefix| self.database.prefix(prefix)) {
            budget.spend(KEY_STEPS_COUNT)?;
            if let Some(document) = Document::of(&self.definition, key, stored) {
                visit(document)?;
            }
        }
        Ok(())
    }

    fn is_indexed(&self, document: &Document<'_>, budget: &Budget) -> Result<bool> {
        Ok(document.unfit_field(&self.definition, budget)?.is_none())
    }
}

/// One query on one index.
pub(crate) struct Scan<'a> {
    pub(crate) index: &'a Index,
    pub(crate) query: &'a Query,
    pub(crate) options: &'a Options,
    pub(crate) budget: &'a Budget,
    /// Scores of words take a second pass over the matches.
    pub(crate) needs_scores: bool,
}

impl<'a> Scan<'a> {
    /// Visits the hits: the nearest one first if the query has `KNN`, and otherwise in key order.
    pub(crate) fn for_each_hit(&self, visit: &mut dyn FnMut(Hit<'a>) -> Result) -> Result {
        let Some(nearest) = self.query.nearest else { return self.for_each_match(visit) };
        let mut best = Best::new(nearest.count, false, self.budget);
        self.for_each_match(&mut |hit| best.add(hit.distance(nearest.probe), hit))?;
        best.finish().try_for_each(visit)
    }

    fn for_each_match(&self, visit: &mut dyn FnMut(Hit<'a>) -> Result) -> Result {
        let mut judge = |document, statistics| self.hit(document, statistics)?.map_or(Ok(()), &mut *visit);
        if !self.needs_scores || self.query.words.is_empty() {
            return self.index.for_each_document(self.budget, &mut |document| judge(document, None));
        }
        if let Some(scorer) = &self.options.other_scorer {
            return Err(unsupported("scorer", scorer));
        }
        let (statistics, keys) = self.gather()?;
        for key in keys {
            let stored = self.index.database.get(key).expect("a view does not change");
            let document = Document::of(&self.index.definition, key, stored).expect("a view does not change");
            judge(document, Some(&statistics))?;
        }
        Ok(())
    }

    /// The statistics of all documents, and the keys of those that match.
    fn gather(&self) -> Result<(Statistics, Vec<&'a [u8]>)> {
        let mut statistics = Statistics::default();
        let mut keys = Vec::new();
        self.index.for_each_document(self.budget, &mut |document| {
            if !self.index.is_indexed(&document, self.budget)? {
                return Ok(());
            }
            let mut matcher = Matcher::new(document, &self.index.definition, self.query, None, self.budget);
            statistics.add_document(matcher.tokens()?, self.query, self.budget)?;
            if matcher.score()?.is_some() {
                self.budget.hold(size_of::<&[u8]>())?;
                keys.push(document.key);
            }
            Ok(())
        })?;
        Ok((statistics, keys))
    }

    fn hit(&self, document: Document<'a>, statistics: Option<&Statistics>) -> Result<Option<Hit<'a>>> {
        if self.options.keys.as_ref().is_some_and(|keys| !keys.contains(document.key)) {
            return Ok(None);
        }
        let definition = &self.index.definition;
        let mut matcher = Matcher::new(document, definition, self.query, statistics, self.budget);
        let Some(score) = matcher.score()? else { return Ok(None) };
        if let Some(nearest) = self.query.nearest {
            let Some(distance) = matcher.distance(nearest.probe)? else { return Ok(None) };
            matcher.distances[nearest.probe] = Some(distance);
        }
        if !self.index.is_indexed(&document, self.budget)? {
            return Ok(None);
        }
        let score = if self.query.words.is_empty() { definition.score } else { definition.score * score };
        Ok(Some(Hit { document, score, distances: matcher.distances }))
    }
}
