//! The texts by which the documents of a `TAG` or `SORTABLE` field sort and group.
//!
//! | a document is | if its value | which is then in |
//! |---|---|---|
//! | `plain` | is its only tag, as queries compare it | the tags of the column, at no further cost |
//! | among the `others` | is another short text | a dictionary of its own |
//! | `unranked` | is anything else, or found no room there | the document alone |
//! | in none of these | is absent | |

use super::postings::{Dictionary, Edit, Id, List as _, Postings};
use crate::budget::Budget;
use crate::definition::{Field, FieldKind, Flag};
use crate::document::{Document, Stored};
use crate::error::Result;
use crate::value::Value;

/// A longer text is not copied.
const TEXT_BYTES_MAX: usize = 256;

#[derive(Default)]
pub(super) struct SortTexts {
    pub(super) plain: Postings,
    pub(super) others: Dictionary,
    pub(super) unranked: Postings,
}

pub(super) enum SortText {
    Plain,
    Other(Vec<u8>),
    Unranked,
}

impl SortText {
    /// The text of a document that has these tags in the field; `None` if it is absent.
    pub(super) fn of(
        document: &Document<'_>,
        field: &Field,
        tags: &[&[u8]],
        budget: &Budget,
    ) -> Result<Option<SortText>> {
        match document.scalars(&field.source, budget)?.first() {
            None => return Ok(None),
            Some(Stored::Json(value)) if value.boolean().is_some() => return Ok(Some(SortText::Unranked)),
            Some(_) => {}
        }

        // Lists of tags are mostly distinct, and hardly anyone sorts by them.
        let is_worth_copying = tags.len() <= 1 || field.has(Flag::Sortable);
        Ok(Some(match document.sort_value(&field.sort_property(), budget)? {
            Value::Text(text) if tags == [&text[..]] => SortText::Plain,
            Value::Text(text) if is_worth_copying && text.len() <= TEXT_BYTES_MAX => SortText::Other(text.into()),
            _ => SortText::Unranked,
        }))
    }
}

impl SortTexts {
    /// `None` if the field has none.
    pub(super) fn of(field: &Field) -> Option<SortTexts> {
        let has_texts = match field.kind {
            FieldKind::Tag { .. } => field.is_checked(),
            FieldKind::Text { .. } => field.has(Flag::Sortable),
            _ => false,
        };
        has_texts.then(SortTexts::default)
    }

    /// Once the copies of texts take `bytes_max`, it makes no more.
    pub(super) fn edit(&mut self, edit: Edit, text: &SortText, id: Id, bytes_max: usize) {
        match text {
            SortText::Plain => self.plain.edit(edit, id),
            SortText::Unranked => self.unranked.edit(edit, id),
            SortText::Other(text) => {
                let is_copied = match edit {
                    Edit::Add => self.others.size_bytes() < bytes_max || self.others.get(text).is_some(),
                    Edit::Remove => !self.unranked.contains(id),
                };
                if is_copied {
                    self.others.edit(text, |ids| ids.edit(edit, id));
                } else {
                    self.unranked.edit(edit, id);
                }
            }
        }
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.plain.size_bytes() + self.others.size_bytes() + self.unranked.size_bytes()
    }
}
