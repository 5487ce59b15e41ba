//! Matches and scores documents by the occurrences of their words, without reading them.
//!
//! A scorer is a tree like its filter. It takes the ids window by window, and each node computes
//! its matches and their scores for a whole window at once. It does the arithmetic of the
//! [`Matcher`](crate::query::Matcher) in the same order, so the scores have the same bits.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::id_set::{Bits, IdSet, WINDOW_COUNT, Window};
use super::occurrences::{Cursor, Posting};
use super::postings::List as _;
use super::selection::Selector;
use crate::budget::Budget;
use crate::definition::FieldKind;
use crate::error::Result;
use crate::options::Proximity;
use crate::planted::{self, Mistake};
use crate::query::{Node, Term, Word, are_near};
use crate::scoring::Statistics;

pub(super) struct Scorer<'a> {
    root: Clause<'a>,
    within: IdSet,
    context: Context<'a>,
}

/// The matches in one window. The value of any other document is 0.
pub(super) struct Scores {
    pub(super) ids: Bits,
    pub(super) values: Box<[f64; WINDOW_COUNT]>,
}

struct Context<'a> {
    /// Without them, only the matches are computed.
    statistics: Option<&'a Statistics>,
    lengths: &'a [f64],
    /// Whether adding a weight several times gives exactly the product.
    has_round_weights: bool,
    /// Room for the weighted frequencies of one term. They are 0 between two terms.
    frequencies: Box<[f64; WINDOW_COUNT]>,
    budget: &'a Budget,
}

struct Clause<'a> {
    kind: Kind<'a>,
    /// About how many postings it has.
    cost: usize,
    scores: Scores,
}

enum Kind<'a> {
    Everything,
    /// The matches of a part without words.
    Set(IdSet),
    /// The terms are in the order in which their scores are added.
    Word(Vec<TermCursors<'a>>, Option<Found<'a>>),
    All(Intersection<'a>),
    Any(Vec<Clause<'a>>),
    Not(Box<Clause<'a>>),
    Optional(Box<Clause<'a>>),
    Weighted(f64, Box<Clause<'a>>),
}

struct TermCursors<'a> {
    rarity: f64,
    /// In the order of their fields, each with the weight of that.
    cursors: Vec<(Cursor<'a>, f64)>,
}

/// The postings of a word in the present window, for their positions.
struct Found<'a> {
    /// Each with the index of the one before it of the same document.
    postings: Vec<(Posting<'a>, Option<u32>)>,
    /// The index of the last posting of each document. It is outdated if there is none.
    last: Box<[u32; WINDOW_COUNT]>,
}

struct Intersection<'a> {
    parts: Vec<Clause<'a>>,
    /// The indexes of the parts, the rarest one first.
    order: Vec<usize>,
    proximity: Proximity,
    /// Room for the positions of each part in one document.
    lists: Vec<Vec<usize>>,
}

/// What the parents of a node know about it, or need of it.
#[derive(Clone, Copy)]
struct Role {
    is_known_to_match: bool,
    needs_positions: bool,
}

struct Builder<'s, 'a> {
    selector: &'s Selector<'a>,
    within: &'s RoaringBitmap,
    statistics: Option<&'a Statistics>,
    /// Cleared if only the documents can tell about some part.
    is_exact: bool,
}

impl<'a> Scorer<'a> {
    /// A scorer for these documents, which may be known to match. `None` if the columns cannot
    /// decide a part of the filter.
    pub(super) fn new(
        selector: &Selector<'a>,
        filter: &Node,
        within: &RoaringBitmap,
        is_known_to_match: bool,
        statistics: Option<&'a Statistics>,
    ) -> Result<Option<Scorer<'a>>> {
        let mut builder = Builder { selector, within, statistics, is_exact: true };
        let root = builder.clause(filter, Role { is_known_to_match, needs_positions: false })?;
        if !builder.is_exact {
            return Ok(None);
        }

        let is_round = |kind: &FieldKind| match kind {
            FieldKind::Text { weight } => *weight <= 1024.0 && (weight * 1024.0).fract() == 0.0,
            _ => true,
        };
        let has_round_weights = selector.definition.fields.iter().all(|field| is_round(&field.kind));
        let context = Context {
            statistics,
            lengths: &selector.tables.lengths,
            has_round_weights: has_round_weights || planted::is(Mistake::WeightsMultiplied),
            frequencies: zeros(),
            budget: selector.budget,
        };
        selector.budget.check_room(IdSet::size_bytes_of(within))?;
        Ok(Some(Scorer { root, within: IdSet::of(within), context }))
    }

    /// Visits the matches of each window, with the id at which that starts.
    pub(super) fn run(mut self, mut visit: impl FnMut(usize, &Scores) -> Result) -> Result {
        for window in self.within.windows() {
            self.root.evaluate(&window, &mut self.context)?;
            visit(window.start, &self.root.scores)?;
        }
        Ok(())
    }

    pub(super) fn matches(self) -> Result<RoaringBitmap> {
        let mut matches = IdSet::default();
        self.run(|start, scores| {
            matches.push(Window { start, ids: scores.ids });
            Ok(())
        })?;
        Ok(matches.to_bitmap())
    }
}

impl<'a> Builder<'_, 'a> {
    fn clause(&mut self, node: &Node, role: Role) -> Result<Clause<'a>> {
        let unknown = Role { is_known_to_match: false, ..role };
        let apart = Role { is_known_to_match: false, needs_positions: false };
        let mut cost = usize::MAX;
        let kind = match node {
            Node::Word(word) => {
                let terms;
                (terms, cost) = self.terms(word)?;
                Kind::Word(terms, role.needs_positions.then(Found::new))
            }
            Node::All(parts, _) if let [part @ (Node::Word(_) | Node::All(..) | Node::Any(_))] = &parts[..] => {
                return self.clause(part, role);
            }
            Node::All(parts, proximity) if node.has_words() => {
                let needs_positions = role.needs_positions || *proximity != Proximity::default();
                let parts = self.clauses(parts, Role { needs_positions, ..role })?;
                let mut order: Vec<usize> = (0..parts.len()).collect();
                order.sort_by_key(|at| parts[*at].cost);
                cost = parts[order[0]].cost;
                Kind::All(Intersection { lists: vec![Vec::new(); parts.len()], parts, order, proximity: *proximity })
            }
            Node::Any(parts) if node.has_words() => {
                let parts = self.clauses(parts, unknown)?;
                cost = parts.iter().map(|part| part.cost).fold(0, usize::saturating_add);
                Kind::Any(parts)
            }
            Node::Weighted(weight, part) if part.has_words() => {
                let part = self.clause(part, role)?;
                cost = part.cost;
                Kind::Weighted(*weight, Box::new(part))
            }
            Node::Optional(part) if part.has_words() => Kind::Optional(Box::new(self.clause(part, apart)?)),
            _ if role.is_known_to_match => Kind::Everything,
            Node::Not(part) if part.has_words() => Kind::Not(Box::new(self.clause(part, apart)?)),
            _ => {
                let selection = self.selector.select(node, self.within)?;
                self.selector.budget.hold(IdSet::size_bytes_of(&selection.ids))?;
                self.is_exact &= selection.is_exact;
                cost = 0;
                Kind::Set(IdSet::of(&selection.ids))
            }
        };

        self.selector.budget.hold(size_of::<Clause<'_>>() + WINDOW_COUNT * (size_of::<f64>() + size_of::<u32>()))?;
        Ok(Clause { kind, cost, scores: Scores::new() })
    }

    fn clauses(&mut self, nodes: &[Node], role: Role) -> Result<Vec<Clause<'a>>> {
        nodes.iter().map(|node| self.clause(node, role)).collect()
    }

    /// The terms that a word finds, and the number of their postings.
    fn terms(&self, word: &Word) -> Result<(Vec<TermCursors<'a>>, usize)> {
        let Selector { tables, definition, budget, .. } = *self.selector;
        let mut terms = BTreeMap::<Term, Vec<(Cursor<'a>, f64)>>::new();
        let mut postings_count = 0;
        for (field, words) in tables.words().filter(|(field, _)| word.fields[*field]) {
            let FieldKind::Text { weight } = definition.fields[field].kind else { continue };
            words.find(word, budget, |term, occurrences| {
                postings_count += occurrences.count();
                budget.hold(4 * size_of::<(Term, Cursor<'_>)>() + term.text().len())?;
                terms.entry(term).or_default().push((occurrences.cursor(), weight));
                Ok(())
            })?;
        }

        let rarity = |term: &Term| self.statistics.map_or(0.0, |statistics| statistics.rarity(term));
        let terms = terms.into_iter().map(|(term, cursors)| TermCursors { rarity: rarity(&term), cursors });
        Ok((terms.collect(), postings_count))
    }
}

impl<'a> Clause<'a> {
    /// Computes its scores for the documents of a window.
    fn evaluate(&mut self, window: &Window, context: &mut Context<'_>) -> Result {
        context.budget.spend(WINDOW_COUNT / 16)?;
        let scores = &mut self.scores;
        scores.clear(context);

        match &mut self.kind {
            Kind::Everything => scores.ids = window.ids,
            Kind::Set(set) => scores.ids = window.ids.zip(&set.at(window.start), |all, own| all & own),
            Kind::Word(terms, found) => {
                if let Some(found) = found {
                    found.postings.clear();
                }
                context.budget.spend(terms.len())?;
                for term in terms.iter_mut().filter(|term| !term.is_beyond(window)) {
                    term.add_scores(window, found.as_mut(), scores, context)?;
                }
            }
            Kind::All(intersection) => intersection.evaluate(window, scores, context)?,
            Kind::Any(parts) => {
                for part in parts {
                    part.evaluate(window, context)?;
                    scores.add_all(&part.scores, context);
                }
            }
            Kind::Not(part) => {
                part.evaluate(window, context)?;
                scores.ids = window.ids.zip(&part.scores.ids, |all, excluded| all & !excluded);
            }
            Kind::Optional(part) => {
                part.evaluate(window, context)?;
                scores.ids = window.ids;
                part.scores.ids.for_each(|at| scores.values[at] = part.scores.values[at]);
            }
            Kind::Weighted(weight, part) => {
                part.evaluate(window, context)?;
                scores.ids = part.scores.ids;
                part.scores.ids.for_each(|at| scores.values[at] = *weight * part.scores.values[at]);
            }
        }
        Ok(())
    }

    /// Appends the positions at which it has matched in a document of the last window.
    fn add_positions(&self, at: usize, positions: &mut Vec<usize>) {
        if !self.scores.ids.has(at) {
            return;
        }
        match &self.kind {
            Kind::Word(_, Some(found)) => {
                let mut next = Some(found.last[at]);
                while let Some(index) = next {
                    let (posting, before) = &found.postings[index as usize];
                    positions.extend(posting.positions());
                    next = *before;
                }
            }
            Kind::All(Intersection { parts, .. }) | Kind::Any(parts) => {
                for part in parts {
                    part.add_positions(at, positions);
                }
            }
            Kind::Weighted(_, part) => part.add_positions(at, positions),
            Kind::Word(_, None) | Kind::Everything | Kind::Set(_) | Kind::Not(_) | Kind::Optional(_) => {}
        }
    }
}

impl<'a> TermCursors<'a> {
    fn is_beyond(&self, window: &Window) -> bool {
        self.cursors.iter().all(|(cursor, _)| cursor.is_beyond(window))
    }

    /// Adds its matches in a window to those of its word.
    fn add_scores(
        &mut self,
        window: &Window,
        mut found: Option<&mut Found<'a>>,
        scores: &mut Scores,
        context: &mut Context<'_>,
    ) -> Result {
        let Context { statistics, lengths, has_round_weights, budget, .. } = *context;
        let Some(statistics) = statistics else {
            for (cursor, _) in &mut self.cursors {
                budget.spend(cursor.visit(window, |at, posting| {
                    scores.ids.add(at);
                    if let Some(found) = &mut found {
                        found.add(at, posting);
                    }
                }))?;
            }
            return Ok(());
        };

        let mut ids = Bits::default();
        let frequencies = &mut *context.frequencies;
        for (cursor, weight) in &mut self.cursors {
            let weight = *weight;
            budget.spend(cursor.visit(window, |at, posting| {
                ids.add(at);
                if has_round_weights {
                    frequencies[at] += weight * f64::from(posting.count());
                } else {
                    frequencies[at] = (0..posting.count()).fold(frequencies[at], |sum, _| sum + weight);
                }
                if let Some(found) = &mut found {
                    found.add(at, posting);
                }
            }))?;
        }

        let rarity = self.rarity;
        let lengths = lengths.get(window.start..).unwrap_or_default();
        let values = &mut *scores.values;
        ids.for_each(|at| values[at] += statistics.score(rarity, std::mem::take(&mut frequencies[at]), lengths[at]));
        scores.ids = scores.ids.zip(&ids, |earlier, new| earlier | new);
        Ok(())
    }
}

impl<'a> Found<'a> {
    fn new() -> Found<'a> {
        Found { postings: Vec::new(), last: zeros() }
    }

    #[inline]
    fn add(&mut self, at: usize, posting: Posting<'a>) {
        let last = self.last[at];
        let has_earlier = self.postings.get(last as usize).is_some_and(|(other, _)| other.id == posting.id);
        self.last[at] = self.postings.len() as u32;
        self.postings.push((posting, has_earlier.then_some(last)));
    }
}

impl Intersection<'_> {
    fn evaluate(&mut self, window: &Window, scores: &mut Scores, context: &mut Context<'_>) -> Result {
        let mut left = *window;
        for at in &self.order {
            self.parts[*at].evaluate(&left, context)?;
            left.ids = self.parts[*at].scores.ids;
            if left.ids.is_empty() {
                return Ok(());
            }
        }

        if self.proximity != Proximity::default() && !planted::is(Mistake::PhraseTakenForExact) {
            let mut from = 0;
            while let Some(id) = left.first_from(from) {
                let at = id as usize - window.start;
                from = id as usize + 1;
                if !self.are_parts_near(at, context.budget)? {
                    left.ids.remove(at);
                }
            }
        }

        scores.ids = left.ids;
        if context.statistics.is_some() {
            for part in &self.parts {
                left.ids.for_each(|at| scores.values[at] += part.scores.values[at]);
            }
        }
        Ok(())
    }

    fn are_parts_near(&mut self, at: usize, budget: &Budget) -> Result<bool> {
        let mut filled_count = 0;
        let mut positions_count = 0;
        for part in &self.parts {
            let list = &mut self.lists[filled_count];
            list.clear();
            part.add_positions(at, list);
            list.sort_unstable();

            positions_count += list.len();
            budget.check_room(positions_count * size_of::<usize>())?;
            filled_count += usize::from(!list.is_empty());
        }
        are_near(&self.lists[..filled_count], self.proximity, budget)
    }
}

impl Scores {
    fn new() -> Scores {
        Scores { ids: Bits::default(), values: zeros() }
    }

    fn clear(&mut self, context: &Context<'_>) {
        if context.statistics.is_some() {
            for first in self.ids.groups() {
                self.values[first..first + 64].fill(0.0);
            }
        }
        self.ids = Bits::default();
    }

    fn add_all(&mut self, other: &Scores, context: &Context<'_>) {
        self.ids = self.ids.zip(&other.ids, |own, other| own | other);
        if context.statistics.is_some() {
            for first in other.ids.groups() {
                for (sum, value) in self.values[first..first + 64].iter_mut().zip(&other.values[first..first + 64]) {
                    *sum += value;
                }
            }
        }
    }
}

/// The array is never on the stack, which deep queries need.
fn zeros<T: Copy + Default>() -> Box<[T; WINDOW_COUNT]> {
    vec![T::default(); WINDOW_COUNT].try_into().unwrap_or_else(|_| unreachable!("it has that length"))
}
