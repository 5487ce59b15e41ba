//! The score of a term in a document: Okapi BM25, which Redis calls `BM25STD`.

use std::collections::{BTreeMap, BTreeSet};

use crate::budget::Budget;
use crate::definition::{Definition, FieldKind};
use crate::error::Result;
use crate::query::{Query, Term, Tokens};

/// How quickly more occurrences stop counting.
const K1: f64 = 1.2;
/// How much the length of a document counts against it.
const B: f64 = 0.75;

/// Counts of some documents. They are integers, so their order does not matter.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) documents_count: u64,
    /// By the place of their field.
    pub(crate) tokens_counts: BTreeMap<usize, u64>,
    /// How many documents have each term that the query finds.
    pub(crate) frequencies: BTreeMap<Term, u64>,
}

/// What scores need to know about all documents of an index.
pub(crate) struct Statistics {
    frequencies: BTreeMap<Term, u64>,
    documents_count: f64,
    total_length: f64,
}

impl Counts {
    pub(crate) fn add_document(&mut self, tokens: &Tokens, query: &Query, budget: &Budget) -> Result {
        self.documents_count += 1;
        tokens.words().for_each(|(field, _)| *self.tokens_counts.entry(field).or_default() += 1);
        let mut terms = BTreeSet::new();
        budget.spend(query.words.len())?;
        for word in &query.words {
            tokens.find(word, budget, |_, term| _ = terms.insert(term))?;
        }
        for term in terms {
            if !self.frequencies.contains_key(&term) {
                budget.hold(2 * size_of::<Term>() + term.text().len())?;
            }
            *self.frequencies.entry(term).or_default() += 1;
        }
        Ok(())
    }
}

impl Statistics {
    pub(crate) fn of(counts: Counts, definition: &Definition) -> Statistics {
        let length = |(field, count): (&usize, &u64)| match definition.fields[*field].kind {
            FieldKind::Text { weight } => weight * *count as f64,
            _ => 0.0,
        };
        let total_length = counts.tokens_counts.iter().map(length).sum();
        Statistics { frequencies: counts.frequencies, documents_count: counts.documents_count as f64, total_length }
    }

    /// The inverse document frequency of a term.
    pub(crate) fn rarity(&self, term: &Term) -> f64 {
        let with_term = self.frequencies.get(term).copied().unwrap_or(0) as f64;
        (1.0 + (self.documents_count - with_term + 0.5) / (with_term + 0.5)).ln()
    }

    /// `frequency` and `length` count each token with the weight of its field.
    #[inline]
    pub(crate) fn score(&self, rarity: f64, frequency: f64, length: f64) -> f64 {
        if frequency == 0.0 {
            return 0.0;
        }
        let relative_length = length * self.documents_count / self.total_length;
        rarity * frequency * (K1 + 1.0) / (frequency + K1 * (1.0 - B + B * relative_length))
    }
}
