//! The words of one text field in all documents.

use std::collections::BTreeSet;

use super::postings::{Dictionary, Edit, Id, Postings, allocated_bytes, entry_bytes};
use crate::budget::Budget;
use crate::error::Result;
use crate::query::{Term, Word};
use crate::text::stem_of_form;

/// A stem, and one of its other forms.
type Form = (Box<[u8]>, Box<[u8]>);

#[derive(Default)]
pub(super) struct Words {
    pub(super) dictionary: Dictionary,
    is_stemmed: bool,
    forms: BTreeSet<Form>,
    forms_bytes: usize,
    /// The documents in which the field is an empty text.
    pub(super) empty: Postings,
    /// The number of tokens of each document, by its id.
    counts: Vec<u32>,
    total_count: u64,
}

impl Words {
    pub(super) fn new(is_stemmed: bool) -> Words {
        Words { is_stemmed, ..Words::default() }
    }

    /// Adds or removes one token of a document.
    pub(super) fn edit(&mut self, edit: Edit, word: &[u8], id: Id) {
        if self.counts.len() <= id as usize {
            self.counts.resize(id as usize + 1, 0);
        }
        let step = if edit == Edit::Add { 1 } else { -1 };
        self.counts[id as usize] = self.counts[id as usize].wrapping_add_signed(step);
        self.total_count = self.total_count.wrapping_add_signed(step.into());
        if self.dictionary.edit(edit, word, id)
            && self.is_stemmed
            && let Some(stem) = stem_of_form(word)
        {
            let bytes = entry_bytes::<Form>() + allocated_bytes(stem.len()) + allocated_bytes(word.len());
            let form = (stem.into(), word.into());
            if edit == Edit::Add {
                self.forms.insert(form);
                self.forms_bytes += bytes;
            } else {
                self.forms.remove(&form);
                self.forms_bytes -= bytes;
            }
        }
    }

    /// The number of tokens in all documents but these.
    pub(super) fn tokens_count_without(&self, ids: impl Iterator<Item = Id>) -> u64 {
        self.total_count - ids.filter_map(|id| self.counts.get(id as usize)).map(|count| u64::from(*count)).sum::<u64>()
    }

    /// Visits the documents of each term that a word of a query finds, as `Tokens::find` does for
    /// one document. A term can come several times.
    pub(super) fn find(
        &self,
        word: &Word,
        budget: &Budget,
        mut visit: impl FnMut(Term, &Postings) -> Result,
    ) -> Result {
        for (text, postings) in self.dictionary.near(&word.pattern) {
            budget.spend(8 + text.len() * word.pattern.steps_count())?;
            if word.pattern.matches(text) {
                visit(Term::Word(text.into()), postings)?;
            }
        }
        let Some(stem) = word.stem.as_ref().filter(|_| self.is_stemmed) else { return Ok(()) };
        if let Some(postings) = self.dictionary.get(stem) {
            visit(Term::Word(stem.clone()), postings)?;
        }
        let forms = self.forms.range((stem[..].into(), Box::default())..).take_while(|(other, _)| **other == **stem);
        let mut postings = forms.filter_map(|(_, form)| self.dictionary.get(form));
        postings.try_for_each(|postings| visit(Term::Forms(stem.clone()), postings))
    }

    pub(super) fn size_bytes(&self) -> usize {
        let counts_bytes = self.counts.capacity() * size_of::<u32>();
        self.dictionary.size_bytes() + self.forms_bytes + self.empty.size_bytes() + counts_bytes
    }
}
