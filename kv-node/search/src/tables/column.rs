//! The values of one field in all documents, and how a document's values get there.

use super::postings::{Dictionary, Edit, Id, Ordered, Postings, rank_of};
use super::vectors::Vectors;
use super::words::Words;
use crate::budget::Budget;
use crate::definition::{Definition, Field, FieldKind, Flag};
use crate::document::Document;
use crate::error::Result;
use crate::query::Tokens;
use crate::vector::Vector;

pub(super) struct Column {
    pub(super) values: Values,
    /// The documents without the field, if it has `INDEXMISSING`.
    pub(super) missing: Postings,
}

pub(super) enum Values {
    /// No query looks at them.
    Ignored,
    Words(Words),
    Tags(Dictionary),
    Numbers {
        ranks: Ordered<u64>,
        /// The documents with more than one.
        several: Postings,
    },
    Latitudes(Ordered<u64>),
    Vectors(Vectors),
}

/// What the columns have of one document. It is read again when the document is removed, so the
/// tables need no copy of it.
pub(super) struct Content {
    tokens: Tokens,
    /// Each with the place of its field.
    entries: Vec<(usize, Entry)>,
}

enum Entry {
    Missing,
    Empty,
    Several,
    Tag(Vec<u8>),
    Number(f64),
    Vector(Vector),
}

impl Column {
    pub(super) fn new(field: &Field) -> Column {
        let values = match field.kind {
            FieldKind::Numeric if field.is_checked() => {
                Values::Numbers { ranks: Ordered::default(), several: Postings::default() }
            }
            _ if field.has(Flag::NoIndex) => Values::Ignored,
            FieldKind::Text { .. } => Values::Words(Words::new(!field.has(Flag::NoStem))),
            FieldKind::Tag { .. } => Values::Tags(Dictionary::default()),
            FieldKind::Vector { shape, .. } => Values::Vectors(Vectors::new(shape)),
            FieldKind::Geo => Values::Latitudes(Ordered::default()),
            FieldKind::Numeric => Values::Ignored,
        };
        Column { values, missing: Postings::default() }
    }

    fn edit(&mut self, edit: Edit, entry: &Entry, id: Id) {
        match (entry, &mut self.values) {
            (Entry::Missing, _) => self.missing.edit(edit, id),
            (Entry::Empty, Values::Words(words)) => words.empty.edit(edit, id),
            (Entry::Several, Values::Numbers { several, .. }) => several.edit(edit, id),
            (Entry::Tag(tag), Values::Tags(tags)) => _ = tags.edit(edit, tag, id),
            (Entry::Number(number), Values::Numbers { ranks, .. } | Values::Latitudes(ranks)) => {
                ranks.edit(edit, rank_of(*number), id);
            }
            (Entry::Vector(vector), Values::Vectors(vectors)) if edit == Edit::Add => vectors.add(vector, id),
            (Entry::Vector(_), Values::Vectors(vectors)) => vectors.remove(id),
            _ => unreachable!("the entry was read for this column"),
        }
    }

    pub(super) fn size_bytes(&self) -> usize {
        let values_bytes = match &self.values {
            Values::Ignored => 0,
            Values::Words(words) => words.size_bytes(),
            Values::Tags(tags) => tags.size_bytes(),
            Values::Numbers { ranks, several } => ranks.size_bytes() + several.size_bytes(),
            Values::Latitudes(ranks) => ranks.size_bytes(),
            Values::Vectors(vectors) => vectors.size_bytes(),
        };
        values_bytes + self.missing.size_bytes()
    }

    /// Visits what it would have of a document, but for words.
    fn read(&self, field: &Field, document: &Document<'_>, budget: &Budget, add: &mut Add<'_>) -> Result {
        if field.has(Flag::IndexMissing) && document.find(&field.source, budget)?.is_empty() {
            return add(Entry::Missing);
        }
        let scalars = || document.scalars(&field.source, budget);
        match (&self.values, &field.kind) {
            (Values::Words(_), _) if field.has(Flag::IndexEmpty) && document.has_empty_text(field, budget)? => {
                add(Entry::Empty)
            }
            (Values::Tags(_), _) => {
                document.any_tag(field, budget, |tag| add(Entry::Tag(tag.into())).map(|()| false)).map(drop)
            }
            (Values::Numbers { .. }, _) => {
                let values = scalars()?;
                let several = (values.len() > 1).then_some(Entry::Several);
                values
                    .into_iter()
                    .filter_map(|value| value.number())
                    .map(Entry::Number)
                    .chain(several)
                    .try_for_each(add)
            }
            (Values::Latitudes(_), _) => {
                let positions = scalars()?.into_iter().filter_map(|value| value.position());
                positions.map(|position| Entry::Number(position.latitude())).try_for_each(add)
            }
            (Values::Vectors(_), FieldKind::Vector { shape, .. }) => {
                let vectors =
                    document.find(&field.source, budget)?.into_iter().filter_map(|value| value.vector(*shape));
                vectors.map(Entry::Vector).try_for_each(add)
            }
            _ => Ok(()),
        }
    }
}

type Add<'a> = dyn FnMut(Entry) -> Result + 'a;

impl Content {
    /// `None` if a value does not fit its field.
    pub(super) fn of(
        document: &Document<'_>,
        definition: &Definition,
        columns: &[Column],
        budget: &Budget,
    ) -> Result<Option<Content>> {
        if document.unfit_field(definition, budget)?.is_some() {
            return Ok(None);
        }
        let mut entries = Vec::new();
        for (at, (field, column)) in definition.fields.iter().zip(columns).enumerate() {
            column.read(field, document, budget, &mut |entry| {
                let owned_bytes = match &entry {
                    Entry::Tag(tag) => tag.len(),
                    Entry::Vector(vector) => vector.capacity_bytes(),
                    _ => 0,
                };
                entries.push((at, entry));
                budget.hold(2 * size_of::<(usize, Entry)>() + owned_bytes)
            })?;
        }
        Ok(Some(Content { tokens: Tokens::of(document, definition, budget)?, entries }))
    }

    pub(super) fn edit(&self, edit: Edit, columns: &mut [Column], id: Id) {
        for (field, entry) in &self.entries {
            columns[*field].edit(edit, entry, id);
        }
        for (field, word) in self.tokens.words() {
            let Values::Words(words) = &mut columns[field].values else { unreachable!("the field has words") };
            words.edit(edit, word, id);
        }
    }
}
