//! Decides whether one document matches a filter, and computes its score.
//!
//! A field is read only when a clause needs it. A value that does not fit its field matches
//! nothing here; the scan then drops the whole document.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds as _;
use std::rc::Rc;

use super::{Node, Query, Term, Tokens, Word};
use crate::budget::Budget;
use crate::definition::{Definition, Flag};
use crate::document::{Document, Stored};
use crate::error::Result;
use crate::options::Proximity;
use crate::scoring::Statistics;
use crate::text::Pattern;
use crate::vector::Numbers;

/// The score of a part if it matches.
type Score = Option<f64>;

/// Where the words of a part stand, if something needs to know.
type Positions<'p> = Option<&'p mut Vec<usize>>;

pub(crate) struct Matcher<'a> {
    document: Document<'a>,
    definition: &'a Definition,
    query: &'a Query,
    budget: &'a Budget,
    /// Without them, every score is 0.
    statistics: Option<&'a Statistics>,
    tokens: Option<Tokens>,
    /// The distance to each probe, where a clause has found it within its radius.
    pub(crate) distances: Vec<Option<f64>>,
}

impl<'a> Matcher<'a> {
    pub(crate) fn new(
        document: Document<'a>,
        definition: &'a Definition,
        query: &'a Query,
        statistics: Option<&'a Statistics>,
        budget: &'a Budget,
    ) -> Self {
        let distances = vec![None; query.probes.len()];
        Matcher { document, definition, query, budget, statistics, tokens: None, distances }
    }

    /// The score of the document; `None` if it does not match.
    pub(crate) fn score(&mut self) -> Result<Score> {
        self.node(&self.query.filter, None)
    }

    /// The words of the query by which the document matches. They are neither negated, nor in an
    /// alternative that fails.
    pub(crate) fn matched_words(&mut self) -> Result<Vec<Rc<Word>>> {
        let mut words = Vec::new();
        let mut left = vec![&self.query.filter];
        while let Some(node) = left.pop() {
            if !node.has_words() || self.node(node, None)?.is_none() {
                continue;
            }
            match node {
                Node::Word(word) => words.push(Rc::clone(word)),
                Node::All(parts, _) | Node::Any(parts) => left.extend(parts),
                Node::Optional(part) | Node::Weighted(_, part) => left.push(part),
                _ => {}
            }
        }
        Ok(words)
    }

    pub(crate) fn tokens(&mut self) -> Result<&Tokens> {
        if self.tokens.is_none() {
            self.tokens = Some(Tokens::of(&self.document, self.definition, self.budget)?);
        }
        Ok(self.tokens.as_ref().expect("they were just read"))
    }

    /// The distance of the nearest vector of the probe's field; `None` if that has no vector.
    pub(crate) fn distance(&self, probe: usize) -> Result<Option<f64>> {
        let probe = &self.query.probes[probe];
        let values = self.document.find(&self.definition.fields[probe.field].source, self.budget)?;
        self.budget.spend(values.len() * probe.shape.dimensions_count)?;
        let vectors = values.into_iter().filter_map(|value| value.vector(probe.shape));
        let to = probe.vector.numbers();
        let distance = |from: Numbers<'_>| probe.shape.metric.distance(to, from, || to.square() * from.square());
        Ok(vectors.map(|vector| distance(vector.numbers())).reduce(f64::min))
    }

    fn node(&mut self, node: &Node, positions: Positions<'_>) -> Result<Score> {
        self.budget.spend(1)?;
        let holds = match node {
            Node::All(parts, proximity) => return self.all(parts, *proximity, positions),
            Node::Any(parts) => return self.any(parts, positions),
            Node::Optional(part) => return Ok(self.node(part, None)?.or(Some(0.0))),
            Node::Weighted(weight, part) => return Ok(self.node(part, positions)?.map(|score| weight * score)),
            Node::Word(word) => return self.word(word, positions),
            Node::Nothing => false,
            Node::Everything => true,
            Node::Not(part) => self.node(part, None)?.is_none(),
            Node::Empty(field) => self.document.has_empty_text(&self.definition.fields[*field], self.budget)?,
            Node::Tags { field, exact, patterns } => self.has_tag(*field, exact, patterns)?,
            Node::Range(field, range) => {
                self.has(*field, |value| value.number().is_some_and(|n| range.contains(&n)))?
            }
            Node::InCircle(field, circle) => {
                self.has(*field, |value| value.position().is_some_and(|position| circle.contains(position)))?
            }
            Node::Missing(field) => self.document.find(&self.definition.fields[*field].source, self.budget)?.is_empty(),
            Node::Within { probe, radius } => {
                self.distances[*probe] = self.distance(*probe)?.filter(|distance| *distance <= radius_for(*radius));
                self.distances[*probe].is_some()
            }
        };
        Ok(holds.then_some(0.0))
    }

    fn all(&mut self, parts: &[Node], proximity: Proximity, positions: Positions<'_>) -> Result<Score> {
        let is_constrained = proximity != Proximity::default();
        let needs_positions = is_constrained || positions.is_some();
        let mut total = 0.0;
        let mut lists = Vec::new();
        let mut held_count = 0;
        for part in parts {
            let mut list = Vec::new();
            let Some(score) = self.node(part, needs_positions.then_some(&mut list))? else { return Ok(None) };
            total += score;
            if !list.is_empty() {
                held_count += list.len();
                self.budget.check_room(held_count * size_of::<usize>())?;
                list.sort_unstable();
                lists.push(list);
            }
        }
        if is_constrained && !are_near(&lists, proximity, self.budget)? {
            return Ok(None);
        }
        if let Some(positions) = positions {
            positions.extend(lists.into_iter().flatten());
        }
        Ok(Some(total))
    }

    fn any(&mut self, parts: &[Node], mut positions: Positions<'_>) -> Result<Score> {
        let needs_every_part = self.statistics.is_some() || positions.is_some() || !self.distances.is_empty();
        let mut total = None;
        for part in parts {
            if let Some(score) = self.node(part, positions.as_deref_mut())? {
                total = Some(total.unwrap_or(0.0) + score);
                if !needs_every_part {
                    break;
                }
            }
        }
        Ok(total)
    }

    fn word(&mut self, word: &Word, mut positions: Positions<'_>) -> Result<Score> {
        let budget = self.budget;
        let statistics = self.statistics;
        let tokens = self.tokens()?;
        let mut frequencies = BTreeMap::<Term, f64>::new();
        tokens.find(word, budget, |token, term| {
            if word.fields[token.field] {
                *frequencies.entry(term).or_default() += token.weight;
                if let Some(positions) = &mut positions {
                    positions.push(token.position);
                }
            }
        })?;
        budget.check_room(positions.map_or(0, |positions| size_of_val(&positions[..])))?;
        let score =
            |(term, frequency)| statistics.map_or(0.0, |all| all.score(all.rarity(&term), frequency, tokens.length));
        Ok(frequencies.into_iter().map(score).reduce(|a, b| a + b))
    }

    /// Whether this holds for any value of a field.
    fn has(&self, field: usize, holds: impl Fn(Stored<'_>) -> bool) -> Result<bool> {
        Ok(self.document.scalars(&self.definition.fields[field].source, self.budget)?.into_iter().any(holds))
    }

    fn has_tag(&self, field: usize, exact: &BTreeSet<Vec<u8>>, patterns: &[Pattern]) -> Result<bool> {
        let field = &self.definition.fields[field];
        self.document.any_tag(field, self.budget, |tag| {
            if exact.contains(tag) {
                return Ok(true);
            }
            for pattern in patterns.iter().filter(|_| !tag.is_empty() || field.has(Flag::IndexEmpty)) {
                self.budget.spend(1 + tag.len() * pattern.steps_count())?;
                if pattern.matches(tag) {
                    return Ok(true);
                }
            }
            Ok(false)
        })
    }
}

/// Whether one position of each sorted list can be chosen so that they are near enough.
pub(crate) fn are_near(lists: &[Vec<usize>], proximity: Proximity, budget: &Budget) -> Result<bool> {
    if lists.len() < 2 {
        return Ok(true);
    }
    let first_from = |list: &Vec<usize>, from: usize| list.get(list.partition_point(|at| *at < from)).copied();
    let starts = if proximity.is_in_order { &lists[..1] } else { lists };
    for &start in starts.iter().flatten() {
        budget.spend(16 * lists.len())?;
        let end = match proximity.is_in_order {
            true => lists[1..].iter().try_fold(start, |last, list| first_from(list, last + 1)),
            false => lists.iter().try_fold(start, |last, list| Some(last.max(first_from(list, start)?))),
        };
        let between = end.map(|end| (end - start).saturating_sub(lists.len() - 1));
        if between.is_some_and(|between| proximity.slop.is_none_or(|slop| between <= slop)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A distance in single precision may have been rounded up beyond an equal radius.
pub(crate) fn radius_for(radius: f64) -> f64 {
    radius.max(f64::from(radius as f32))
}
