//! The values of one field in all documents, and how a document's values get there.

use kv_store::values::json::JsonKind;

use super::postings::{Dictionary, Edit, Id, List as _, Ordered, Postings, rank_of};
use super::sorting::{SortText, SortTexts};
use super::vectors::Vectors;
use super::words::Words;
use crate::budget::Budget;
use crate::definition::{Definition, Field, FieldKind, Flag};
use crate::document::{Document, Stored};
use crate::error::Result;
use crate::query::Tokens;
use crate::vector::Vector;

pub(super) struct Column {
    pub(super) values: Values,
    /// The documents without the field, if it has `INDEXMISSING`.
    pub(super) missing: Postings,
    pub(super) sort_texts: Option<SortTexts>,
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
    SortText(SortText),
    Number(f64),
    Vector(Vector),
}

impl Column {
    pub(super) fn new(field: &Field, definition: &Definition) -> Column {
        let values = match field.kind {
            FieldKind::Numeric if field.is_checked() => {
                Values::Numbers { ranks: Ordered::default(), several: Postings::default() }
            }
            _ if field.has(Flag::NoIndex) => Values::Ignored,
            FieldKind::Text { .. } => Values::Words(Words::new(definition.language_of(field))),
            FieldKind::Tag { .. } => Values::Tags(Dictionary::default()),
            FieldKind::Vector { shape, .. } => Values::Vectors(Vectors::new(shape)),
            FieldKind::Geo => Values::Latitudes(Ordered::default()),
            FieldKind::Numeric => Values::Ignored,
        };
        Column { values, missing: Postings::default(), sort_texts: SortTexts::of(field) }
    }

    fn edit(&mut self, edit: Edit, entry: &Entry, id: Id, sort_bytes_max: usize) {
        match (entry, &mut self.values) {
            (Entry::Missing, _) => self.missing.edit(edit, id),
            (Entry::SortText(text), _) if let Some(texts) = &mut self.sort_texts => {
                texts.edit(edit, text, id, sort_bytes_max);
            }
            (Entry::Empty, Values::Words(words)) => words.empty.edit(edit, id),
            (Entry::Several, Values::Numbers { several, .. }) => several.edit(edit, id),
            (Entry::Tag(tag), Values::Tags(tags)) => _ = tags.edit(tag, |ids| ids.edit(edit, id)),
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
        values_bytes + self.missing.size_bytes() + self.sort_texts.as_ref().map_or(0, SortTexts::size_bytes)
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
            let first = entries.len();
            column.read(field, document, budget, &mut |entry| {
                let owned_bytes = match &entry {
                    Entry::Tag(tag) => tag.len(),
                    Entry::Vector(vector) => vector.capacity_bytes(),
                    _ => 0,
                };
                entries.push((at, entry));
                budget.hold(2 * size_of::<(usize, Entry)>() + owned_bytes)
            })?;

            if column.sort_texts.is_some() {
                let tags = entries[first..].iter().filter_map(|(_, entry)| match entry {
                    Entry::Tag(tag) => Some(&tag[..]),
                    _ => None,
                });
                let text = SortText::of(document, field, &tags.take(2).collect::<Vec<_>>(), budget)?;
                entries.extend(text.map(|text| (at, Entry::SortText(text))));
            }
        }
        Ok(Some(Content { tokens: Tokens::of(document, definition, budget)?, entries }))
    }

    /// Whether two versions of a document have the same content, without reading their words.
    pub(super) fn is_same(one: &Document<'_>, other: &Document<'_>, definition: &Definition) -> bool {
        let budget = &Budget::untimed(usize::MAX);
        definition.fields.iter().filter(|field| field.is_checked() || field.has(Flag::IndexMissing)).all(
            |field| match (one.find(&field.source, budget), other.find(&field.source, budget)) {
                (Ok(one), Ok(other)) => one.len() == other.len() && one.into_iter().zip(other).all(is_same_value),
                _ => false,
            },
        )
    }

    pub(super) fn has_words(&self) -> bool {
        self.tokens.words().next().is_some()
    }

    /// The sum of the weights of its tokens.
    pub(super) fn length(&self) -> f64 {
        self.tokens.length
    }

    /// The copies of sort texts may take `sort_bytes_max` in each column.
    pub(super) fn edit(&self, edit: Edit, columns: &mut [Column], id: Id, sort_bytes_max: usize) {
        for (field, entry) in &self.entries {
            columns[*field].edit(edit, entry, id, sort_bytes_max);
        }
        self.tokens.for_each_distinct(|field, word, positions| {
            let Values::Words(words) = &mut columns[field].values else { unreachable!("the field has words") };
            words.edit(edit, word, positions, id);
        });
    }
}

/// Whether no column can tell two values apart. An object fits no field, whatever it has.
fn is_same_value((one, other): (Stored<'_>, Stored<'_>)) -> bool {
    match (one, other) {
        (Stored::Json(one), Stored::Json(other)) if one.kind() != other.kind() => false,
        (Stored::Json(one), Stored::Json(other)) if one.kind() == JsonKind::Array => {
            let mut items = one.items_from(0).map(Stored::Json).zip(other.items_from(0).map(Stored::Json));
            one.len() == other.len() && items.all(is_same_value)
        }
        (Stored::Bytes(one), Stored::Bytes(other)) => one == other,
        _ => one.text() == other.text() && one.number().map(f64::to_bits) == other.number().map(f64::to_bits),
    }
}
