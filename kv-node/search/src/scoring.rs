//! The score of a term in a document: Okapi BM25, which Redis calls `BM25STD`.

use std::collections::{BTreeMap, BTreeSet};

use crate::budget::Budget;
use crate::error::Result;
use crate::query::{Query, Term, Tokens};

/// How quickly more occurrences stop counting.
const K1: f64 = 1.2;
/// How much the length of a document counts against it.
const B: f64 = 0.75;

/// What scores need to know about all documents of an index.
#[derive(Default)]
pub(crate) struct Statistics {
    documents_count: u64,
    total_length: f64,
    /// How many documents have each term that the query finds.
    frequencies: BTreeMap<Term, u64>,
}

impl Statistics {
    pub(crate) fn add_document(&mut self, tokens: &Tokens, query: &Query, budget: &Budget) -> Result {
        self.documents_count += 1;
        self.total_length += tokens.length;
        let mut terms = BTreeSet::new();
        budget.spend(query.words.len())?;
        for word in &query.words {
            tokens.find(word, budget, |_, term| _ = terms.insert(term))?;
        }
        for term in terms {
            if !self.frequencies.contains_key(&term) {
                let (Term::Word(text) | Term::Forms(text)) = &term;
                budget.hold(2 * size_of::<Term>() + text.len())?;
            }
            *self.frequencies.entry(term).or_default() += 1;
        }
        Ok(())
    }

    /// `frequency` and `length` count each token with the weight of its field.
    pub(crate) fn score(&self, term: &Term, frequency: f64, length: f64) -> f64 {
        if frequency == 0.0 {
            return 0.0;
        }
        let all = self.documents_count as f64;
        let with_term = self.frequencies.get(term).copied().unwrap_or(0) as f64;
        let rarity = (1.0 + (all - with_term + 0.5) / (with_term + 0.5)).ln();
        let relative_length = length * all / self.total_length;
        rarity * frequency * (K1 + 1.0) / (frequency + K1 * (1.0 - B + B * relative_length))
    }
}
