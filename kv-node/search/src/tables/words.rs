//! The words of one text field in all documents.

use std::collections::BTreeSet;

use super::occurrences::Occurrences;
use super::postings::{Dictionary, Edit, Id, List as _, Postings, allocated_bytes, entry_bytes};
use crate::budget::Budget;
use crate::error::Result;
use crate::language::Language;
use crate::query::{Term, Word};

/// A stem, and one of its other forms.
type Form = (Box<[u8]>, Box<[u8]>);

#[derive(Default)]
pub(super) struct Words {
    pub(super) dictionary: Dictionary<Occurrences>,
    /// `None` if the field is not stemmed.
    language: Option<Language>,
    forms: BTreeSet<Form>,
    forms_bytes: usize,
    /// The documents in which the field is an empty text.
    pub(super) empty: Postings,
    /// The number of tokens of each document, by its id.
    counts: Vec<u32>,
    total_count: u64,
}

impl Words {
    pub(super) fn new(language: Option<Language>) -> Words {
        Words { language, ..Words::default() }
    }

    /// Adds or removes a word of a document, with all its positions there.
    pub(super) fn edit(&mut self, edit: Edit, word: &[u8], positions: &[usize], id: Id) {
        if self.counts.len() <= id as usize {
            self.counts.resize(id as usize + 1, 0);
        }
        let step = if edit == Edit::Add { positions.len() as i32 } else { -(positions.len() as i32) };
        self.counts[id as usize] = self.counts[id as usize].wrapping_add_signed(step);
        self.total_count = self.total_count.wrapping_add_signed(step.into());

        let has_come_or_gone = self.dictionary.edit(word, |occurrences| match edit {
            Edit::Add => occurrences.add(id, positions),
            Edit::Remove => occurrences.remove(id),
        });
        if has_come_or_gone && let Some(stem) = self.language.and_then(|language| language.stem_of_form(word)) {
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

    /// Visits the occurrences of each word of the field that a word of a query finds, with their
    /// term, as `Tokens::find` does for one document. The forms of a stem share one term.
    pub(super) fn find<'a>(
        &'a self,
        word: &Word,
        budget: &Budget,
        mut visit: impl FnMut(Term, &'a Occurrences) -> Result,
    ) -> Result {
        for (text, occurrences) in self.dictionary.near(&word.pattern) {
            budget.spend(8 + text.len() * word.pattern.steps_count())?;
            if word.pattern.matches(text) {
                visit(Term::Word(text.into()), occurrences)?;
            }
        }

        let Some(stem) = word.stem.as_ref().filter(|_| self.language.is_some()) else { return Ok(()) };
        if !word.pattern.matches(stem)
            && let Some(occurrences) = self.dictionary.get(stem)
        {
            visit(Term::Word(stem.clone()), occurrences)?;
        }

        let forms = self.forms.range((stem[..].into(), Box::default())..).take_while(|(other, _)| **other == **stem);
        for occurrences in forms.filter_map(|(_, form)| self.dictionary.get(form)) {
            visit(Term::Forms(stem.clone()), occurrences)?;
        }
        Ok(())
    }

    pub(super) fn size_bytes(&self) -> usize {
        let counts_bytes = self.counts.capacity() * size_of::<u32>();
        self.dictionary.size_bytes() + self.forms_bytes + self.empty.size_bytes() + counts_bytes
    }
}
