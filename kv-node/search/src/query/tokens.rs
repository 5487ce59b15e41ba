//! The words in the text fields of one document.

use std::ops::Range;

use super::Word;
use crate::budget::Budget;
use crate::definition::{Definition, FieldKind, Flag};
use crate::document::Document;
use crate::error::Result;
use crate::language::Language;
use crate::text::for_each_word;

/// So many positions lie between two values of a field, so that no phrase spans them.
const GAP_COUNT: usize = 100;

pub(crate) struct Tokens {
    language: Language,
    /// The words in lower case, one after the other.
    text: Vec<u8>,
    all: Vec<Token>,
    /// The sum of the weights of all tokens.
    pub(crate) length: f64,
}

pub(crate) struct Token {
    bytes: Range<usize>,
    pub(super) field: usize,
    /// Stop words have none, and the count goes on from one field to the next.
    pub(super) position: usize,
    pub(super) weight: f64,
    is_stemmed: bool,
}

/// What has a frequency of its own in scores: a word, or all other forms of a stem.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Term {
    Word(Vec<u8>),
    Forms(Vec<u8>),
}

impl Term {
    pub(crate) fn text(&self) -> &[u8] {
        let (Term::Word(text) | Term::Forms(text)) = self;
        text
    }
}

impl Tokens {
    pub(crate) fn of(document: &Document<'_>, definition: &Definition, budget: &Budget) -> Result<Tokens> {
        let mut tokens = Tokens { language: definition.language, text: Vec::new(), all: Vec::new(), length: 0.0 };
        let mut position = 0;
        for (at, field) in definition.fields.iter().enumerate().filter(|(_, field)| field.has_words()) {
            let FieldKind::Text { weight } = field.kind else { continue };
            let is_stemmed = !field.has(Flag::NoStem);
            for (rank, value) in document.scalars(&field.source, budget)?.into_iter().enumerate() {
                let text = value.text().unwrap_or_default();
                // A word and its separator take at least two bytes.
                let count_max = tokens.all.len() + text.len().div_ceil(2);
                budget.check_room(count_max * size_of::<Token>())?;
                position += if rank > 0 { GAP_COUNT } else { 0 };
                for_each_word(&text, |word, _| {
                    if !definition.is_stop_word(word) {
                        let bytes = tokens.text.len()..tokens.text.len() + word.len();
                        tokens.text.extend_from_slice(word);
                        tokens.all.push(Token { bytes, field: at, position, weight, is_stemmed });
                        tokens.length += weight;
                        position += 1;
                    }
                });
            }
        }
        Ok(tokens)
    }

    /// All words in order, each with the place of its field.
    pub(crate) fn words(&self) -> impl Iterator<Item = (usize, &[u8])> {
        self.all.iter().map(|token| (token.field, &self.text[token.bytes.clone()]))
    }

    /// Visits each distinct word of each field, with the place of the field and its positions in
    /// order.
    pub(crate) fn for_each_distinct(&self, mut visit: impl FnMut(usize, &[u8], &[usize])) {
        let word = |token: &Token| (token.field, &self.text[token.bytes.clone()]);
        let mut sorted: Vec<&Token> = self.all.iter().collect();
        sorted.sort_by_key(|token| word(token));

        let mut positions = Vec::new();
        for tokens in sorted.chunk_by(|one, other| word(one) == word(other)) {
            positions.clear();
            positions.extend(tokens.iter().map(|token| token.position));
            let (field, text) = word(tokens[0]);
            visit(field, text, &positions);
        }
    }

    /// Visits each token that a word of the query finds in any field, with its term. A token can
    /// have two terms: itself, and the forms of its stem.
    pub(crate) fn find(&self, word: &Word, budget: &Budget, mut visit: impl FnMut(&Token, Term)) -> Result {
        for token in &self.all {
            let text = &self.text[token.bytes.clone()];
            budget.spend(1 + text.len() * word.pattern.steps_count())?;
            word.for_each_term(text, token.is_stemmed.then_some(self.language), |term| visit(token, term));
        }
        Ok(())
    }
}

impl Word {
    /// Visits the terms as which it finds a word of a field. A field that is not stemmed has no
    /// language.
    #[inline]
    pub(crate) fn for_each_term(&self, text: &[u8], language: Option<Language>, mut visit: impl FnMut(Term)) {
        let stem = self.stem.as_ref().zip(language);
        if self.pattern.matches(text) || stem.is_some_and(|(stem, _)| stem == text) {
            visit(Term::Word(text.into()));
        }
        if let Some((stem, language)) = stem
            && language.is_form_of(text, stem)
        {
            visit(Term::Forms(stem.clone()));
        }
    }
}
