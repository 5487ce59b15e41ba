//! Finds the hits of a query by reading documents: all of them, or those that the tables name.

use crate::best::Best;
use crate::budget::Budget;
use crate::document::Document;
use crate::error::{Result, unsupported};
use crate::index::{Index, in_order};
use crate::options::Options;
use crate::query::{Matcher, Query, Tokens};
use crate::scoring::{Counts, Statistics};
use crate::tables::{Candidates, Key, Wanted};
use crate::value::Value;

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

/// One query on one index.
pub(crate) struct Scan<'a> {
    index: &'a Index,
    query: &'a Query,
    options: &'a Options,
    budget: &'a Budget,
    /// The documents to read, in order; `None` for all.
    keys: Option<Vec<Key>>,
    /// Absent unless the scores of words are needed.
    statistics: Option<Statistics>,
    /// So many documents match beside the hits, but are not wanted.
    pub(crate) unread_count: u64,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(
        index: &'a Index,
        query: &'a Query,
        options: &'a Options,
        budget: &'a Budget,
        needs_scores: bool,
        wanted: Wanted,
    ) -> Result<Scan<'a>> {
        let needs_counts = needs_scores && !query.words.is_empty();
        if let Some(scorer) = options.other_scorer.as_ref().filter(|_| needs_counts) {
            return Err(unsupported("scorer", scorer));
        }
        let mut scan = Scan { index, query, options, budget, keys: None, statistics: None, unread_count: 0 };
        let found = index.look_up(budget, |lookup| {
            let counts = if needs_counts { lookup.counts(query)? } else { Counts::default() };
            Ok((lookup.candidates(&index.definition, query, options, wanted)?, counts))
        })?;
        match found {
            Some(((Candidates { keys, unread_count }, counts), unknown)) => {
                if needs_counts {
                    scan.statistics = Some(scan.complete(counts, &unknown)?);
                }
                scan.keys = keys.map(|keys| in_order([keys, unknown].concat()));
                scan.unread_count = unread_count;
            }
            None if needs_counts => scan.count_all()?,
            None => {}
        }
        Ok(scan)
    }

    /// Visits the hits: the nearest one first if the query has `KNN`, and otherwise in key order.
    pub(crate) fn for_each_hit<'s>(&'s self, visit: &mut dyn FnMut(Hit<'s>) -> Result) -> Result {
        let Some(nearest) = self.query.nearest else { return self.for_each_match(visit) };
        let mut best = Best::new(nearest.count, false, self.budget);
        self.for_each_match(&mut |hit| best.add(hit.distance(nearest.probe), hit))?;
        best.finish().try_for_each(visit)
    }

    fn for_each_match<'s>(&'s self, visit: &mut dyn FnMut(Hit<'s>) -> Result) -> Result {
        let mut judge = |document| self.hit(document)?.map_or(Ok(()), &mut *visit);
        self.index.for_each_document(self.keys.as_deref(), self.budget, &mut judge)
    }

    /// Adds the documents that the tables have left out to their counts.
    fn complete(&self, mut counts: Counts, unknown: &[Key]) -> Result<Statistics> {
        let definition = &self.index.definition;
        self.index.for_each_document(Some(unknown), self.budget, &mut |document| {
            if self.index.is_indexed(&document, self.budget)? {
                counts.add_document(&Tokens::of(&document, definition, self.budget)?, self.query, self.budget)?;
            }
            Ok(())
        })?;
        Ok(Statistics::of(counts, definition))
    }

    /// Counts the words of all documents, and keeps the keys of those that match.
    fn count_all(&mut self) -> Result {
        let mut counts = Counts::default();
        let mut keys = Vec::new();
        self.index.for_each_document(None, self.budget, &mut |document| {
            if !self.index.is_indexed(&document, self.budget)? {
                return Ok(());
            }
            let mut matcher = Matcher::new(document, &self.index.definition, self.query, None, self.budget);
            counts.add_document(matcher.tokens()?, self.query, self.budget)?;
            if matcher.score()?.is_some() {
                self.budget.hold(2 * size_of::<Key>() + document.key.len())?;
                keys.push(document.key.into());
            }
            Ok(())
        })?;
        self.statistics = Some(Statistics::of(counts, &self.index.definition));
        self.keys = Some(keys);
        Ok(())
    }

    fn hit<'s>(&'s self, document: Document<'s>) -> Result<Option<Hit<'s>>> {
        if self.options.keys.as_ref().is_some_and(|keys| !keys.contains(document.key)) {
            return Ok(None);
        }
        let definition = &self.index.definition;
        let mut matcher = Matcher::new(document, definition, self.query, self.statistics.as_ref(), self.budget);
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
