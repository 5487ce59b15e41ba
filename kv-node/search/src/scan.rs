//! Finds the hits of a query by reading documents: all of them, or those that the tables name.

use crate::best::Best;
use crate::budget::Budget;
use crate::document::Document;
use crate::error::{Result, unsupported};
use crate::index::{Index, in_order};
use crate::options::Options;
use crate::query::{Matcher, Query, Tokens};
use crate::scoring::{Counts, Statistics};
use crate::tables::{Candidates, Groups, Key, Lookup, Wanted};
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
    /// The keys that the tables have found to be hits, in order, with their scores.
    decided: Vec<(Key, f64)>,
    /// Absent unless the scores of words are needed.
    statistics: Option<Statistics>,
    /// So many documents match beside the hits, but are not wanted.
    pub(crate) unread_count: u64,
    /// The values of those documents, for [`Wanted::CountsBy`].
    pub(crate) groups: Groups,
}

/// What the tables have answered.
struct Answer {
    candidates: Candidates,
    statistics: Option<Statistics>,
    /// The keys about which only the view can tell.
    unknown: Vec<Key>,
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

        let mut scan = Scan {
            index,
            query,
            options,
            budget,
            keys: None,
            decided: Vec::new(),
            statistics: None,
            unread_count: 0,
            groups: Groups::new(),
        };
        let answer = if needs_counts { scan.ask_with_statistics(wanted)? } else { scan.ask(wanted)? };
        match answer {
            Some(answer) => scan.follow(answer),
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
        let mut decided = self.decided.iter().peekable();
        self.index.for_each_document(self.keys.as_deref(), self.budget, &mut |document| match decided
            .next_if(|(key, _)| **key == *document.key)
        {
            Some((_, score)) => visit(Hit { document, score: *score, distances: Vec::new() }),
            None => self.hit(document)?.map_or(Ok(()), &mut *visit),
        })
    }

    fn ask(&self, wanted: Wanted) -> Result<Option<Answer>> {
        let definition = &self.index.definition;
        let ask = |lookup: &Lookup<'_>| lookup.candidates(definition, self.query, self.options, None, wanted);
        let found = self.index.look_up(self.budget, ask)?;
        Ok(found.map(|(candidates, unknown)| Answer { candidates, statistics: None, unknown }))
    }

    /// The tables can rank only when the words of the unknown documents are counted. Those may be
    /// many, so they are read between two lookups, while the indexer goes on. The second lookup
    /// reads only what the indexer has changed meanwhile.
    fn ask_with_statistics(&self, wanted: Wanted) -> Result<Option<Answer>> {
        let definition = &self.index.definition;
        let rank = |lookup: &Lookup<'_>, mut counts: Counts| {
            self.count(&lookup.unknown, &mut counts)?;
            lookup.count(self.query, &mut counts)?;
            let statistics = Some(Statistics::of(counts, definition));
            let candidates = lookup.candidates(definition, self.query, self.options, statistics.as_ref(), wanted)?;
            Ok(Answer { candidates, statistics, unknown: Vec::new() })
        };

        let first = self.index.look_up(self.budget, |lookup| {
            if lookup.unknown.is_empty() { rank(lookup, Counts::default()).map(Some) } else { Ok(None) }
        })?;
        let counted = match first {
            Some((None, unknown)) => unknown,
            Some((answer, _)) => return Ok(answer),
            None => return Ok(None),
        };

        let mut counts = Counts::default();
        self.count(&counted, &mut counts)?;
        let second = self.index.look_up_without(&counted, self.budget, |lookup| rank(lookup, counts))?;
        Ok(second.map(|(answer, unknown)| Answer { unknown: [counted, unknown].concat(), ..answer }))
    }

    /// Adds some documents to the counts. Their keys are in order.
    fn count(&self, keys: &[Key], counts: &mut Counts) -> Result {
        let definition = &self.index.definition;
        self.index.for_each_document(Some(keys), self.budget, &mut |document| {
            if self.index.is_indexed(&document, self.budget)? {
                counts.add_document(&Tokens::of(&document, definition, self.budget)?, self.query, self.budget)?;
            }
            Ok(())
        })
    }

    fn follow(&mut self, Answer { candidates, statistics, unknown }: Answer) {
        let Candidates { keys, scores, unread_count, groups } = candidates;
        if let (Some(keys), Some(scores)) = (&keys, scores) {
            self.decided = keys.iter().cloned().zip(scores).collect();
            self.decided.sort_by(|(one, _), (other, _)| one.cmp(other));
        }

        self.keys = keys.map(|keys| in_order([keys, unknown].concat()));
        self.statistics = statistics;
        self.unread_count = unread_count;
        self.groups = groups;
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
