//! Reads the values of a document, which is a hash or JSON.
//!
//! As in Redis, a document with a value that does not fit its field is not in the index at all.

use std::borrow::Cow;

use bytes::Bytes;
use kv_store::unstable::JsonRefExt;
use kv_store::unstable::json::{Printer, Style};
use kv_store::values::hash::HashRef;
use kv_store::values::json::{JsonKind, JsonRef};
use kv_store::{StoredValueRef, Version};

use crate::budget::{Budget, TOO_LARGE};
use crate::definition::{Definition, Field, FieldKind, Flag, Property, Source};
use crate::error::Result;
use crate::geo::Position;
use crate::path;
use crate::text::fold;
use crate::value::Value;
use crate::vector::{Shape, Vector};
use crate::words::parse_number;

/// The steps of looking up one field.
const LOOKUP_STEPS_COUNT: usize = 32;
/// The steps of visiting one value on a path.
const VISIT_STEPS_COUNT: usize = 8;

#[derive(Clone, Copy)]
pub(crate) struct Document<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) version: Version,
    content: Content<'a>,
    size_bytes: u64,
}

#[derive(Clone, Copy)]
enum Content<'a> {
    Fields(HashRef<'a>),
    Json(JsonRef<'a>),
}

/// A value as it is stored.
#[derive(Clone, Copy)]
pub(crate) enum Stored<'a> {
    Bytes(&'a [u8]),
    Json(JsonRef<'a>),
}

impl<'a> Document<'a> {
    /// `None` if the key has another type than the index.
    pub(crate) fn of(definition: &Definition, key: &'a [u8], stored: StoredValueRef<'a>) -> Option<Document<'a>> {
        let content = match definition.is_json {
            true => Content::Json(JsonRef::of(stored).ok()?),
            false => Content::Fields(HashRef::of(Some(stored)).ok()?),
        };
        Some(Document { key, version: stored.version, content, size_bytes: stored.size_bytes() })
    }

    /// The value of a field, or the matches of a path.
    pub(crate) fn find(&self, source: &Source, budget: &Budget) -> Result<Vec<Stored<'a>>> {
        budget.spend(LOOKUP_STEPS_COUNT)?;
        Ok(match (self.content, source) {
            (Content::Fields(fields), Source::Field(name)) => fields.get(name).map(Stored::Bytes).into_iter().collect(),
            (Content::Json(root), Source::Path(path)) => {
                let mut visits = path::Budget::for_documents_of(self.size_bytes);
                let before_count = visits.left_count();
                let values = path.values(root, &mut visits)?;
                budget.spend((before_count - visits.left_count()) as usize * VISIT_STEPS_COUNT + path.text.len())?;
                values.into_iter().map(Stored::Json).collect()
            }
            (Content::Fields(_), Source::Path(_)) | (Content::Json(_), Source::Field(_)) => Vec::new(),
        })
    }

    /// The values of a field: the items in place of an array, and no nulls.
    pub(crate) fn scalars(&self, source: &Source, budget: &Budget) -> Result<Vec<Stored<'a>>> {
        let mut scalars = Vec::new();
        for found in self.find(source, budget)? {
            match found {
                Stored::Json(array) if array.kind() == JsonKind::Array => {
                    budget.check_room((scalars.len() + array.len() as usize) * size_of::<Stored<'_>>())?;
                    scalars.extend(array.items_from(0).map(Stored::Json));
                }
                scalar => scalars.push(scalar),
            }
        }
        scalars.retain(|scalar| !scalar.is_null());
        budget.spend(scalars.iter().map(|scalar| scalar.steps_count()).sum())?;
        Ok(scalars)
    }

    pub(crate) fn has_empty_text(&self, field: &Field, budget: &Budget) -> Result<bool> {
        Ok(self.scalars(&field.source, budget)?.into_iter().filter_map(Stored::text).any(|text| text.is_empty()))
    }

    /// Whether this holds for a tag of a field. It gets each as queries compare it.
    pub(crate) fn any_tag(
        &self,
        field: &Field,
        budget: &Budget,
        mut holds: impl FnMut(&[u8]) -> Result<bool>,
    ) -> Result<bool> {
        let FieldKind::Tag { separator } = field.kind else { return Ok(false) };
        for text in self.scalars(&field.source, budget)?.into_iter().filter_map(Stored::text) {
            for tag in text.split(|byte| Some(*byte) == separator) {
                let tag = if separator.is_some() { tag.trim_ascii() } else { tag };
                if holds(&if field.has(Flag::CaseSensitive) { tag.into() } else { fold(tag) })? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// The first field whose value does not fit its type, if any.
    pub(crate) fn unfit_field<'d>(&self, definition: &'d Definition, budget: &Budget) -> Result<Option<&'d Field>> {
        for field in definition.fields.iter().filter(|field| field.is_checked()) {
            let values = match field.kind {
                FieldKind::Vector { .. } => self.find(&field.source, budget)?,
                _ => self.scalars(&field.source, budget)?,
            };
            if !values.into_iter().all(|value| value.is_null() || value.fits(&field.kind)) {
                return Ok(Some(field));
            }
        }
        Ok(None)
    }

    /// The value of a property. That of a path is its first match.
    pub(crate) fn value(&self, property: &Property, budget: &Budget) -> Result<Value> {
        self.find(&property.source, budget)?.first().map_or(Ok(Value::Absent), |first| first.to_value(property, budget))
    }

    /// The value by which a property sorts. That of an array is its first item.
    pub(crate) fn sort_value(&self, property: &Property, budget: &Budget) -> Result<Value> {
        let scalars = self.scalars(&property.source, budget)?;
        scalars.first().map_or(Ok(Value::Absent), |first| first.to_value(property, budget))
    }

    /// All fields of a hash, or the text of a JSON document under the name `$`.
    pub(crate) fn whole(&self, budget: &Budget) -> Result<Vec<(Bytes, Value)>> {
        budget.check_room(self.size_bytes as usize)?;
        Ok(match self.content {
            Content::Fields(fields) => {
                let copy = |(name, value)| (Bytes::copy_from_slice(name), Value::Text(Bytes::copy_from_slice(value)));
                fields.iter().map(copy).collect()
            }
            Content::Json(root) => vec![(Bytes::from_static(b"$"), Value::Text(json_text(root, budget)?))],
        })
    }
}

impl<'a> Stored<'a> {
    fn is_null(self) -> bool {
        matches!(self, Stored::Json(value) if value.kind() == JsonKind::Null)
    }

    fn steps_count(self) -> usize {
        match self {
            Stored::Bytes(bytes) => bytes.len(),
            Stored::Json(value) => value.estimated_bytes() as usize,
        }
    }

    fn fits(self, kind: &FieldKind) -> bool {
        match (self, kind) {
            (Stored::Bytes(_), FieldKind::Text { .. } | FieldKind::Tag { .. }) => true,
            (Stored::Json(value), FieldKind::Text { .. }) => value.kind() == JsonKind::String,
            (Stored::Json(value), FieldKind::Tag { .. }) => {
                matches!(value.kind(), JsonKind::String | JsonKind::Boolean)
            }
            (_, FieldKind::Numeric) => self.number().is_some(),
            (_, FieldKind::Geo) => self.position().is_some(),
            (Stored::Bytes(bytes), FieldKind::Vector { shape, .. }) => bytes.len() == shape.bytes(),
            (Stored::Json(_), FieldKind::Vector { shape, .. }) => self.vector(*shape).is_some(),
        }
    }

    /// The bytes of a string. A boolean is `true` or `false`.
    pub(crate) fn text(self) -> Option<Cow<'a, [u8]>> {
        match self {
            Stored::Bytes(bytes) => Some(bytes.into()),
            Stored::Json(value) => match value.boolean() {
                Some(true) => Some(b"true".into()),
                Some(false) => Some(b"false".into()),
                None => value.string(),
            },
        }
    }

    pub(crate) fn number(self) -> Option<f64> {
        match self {
            Stored::Bytes(bytes) => parse_number(bytes),
            Stored::Json(value) => Some(value.number()?.to_double()),
        }
    }

    pub(crate) fn position(self) -> Option<Position> {
        Position::parse(&self.text()?)
    }

    pub(crate) fn vector(self, shape: Shape) -> Option<Vector> {
        match self {
            Stored::Bytes(bytes) => shape.decode(bytes),
            Stored::Json(array) => {
                let items = array.items_from(0).take(shape.dimensions_count + 1);
                shape.of_numbers(items.map(|item| Stored::Json(item).number()).collect::<Option<_>>()?)
            }
        }
    }

    fn to_value(self, property: &Property, budget: &Budget) -> Result<Value> {
        if let Stored::Json(value) = self
            && let Some(boolean) = value.boolean().filter(|_| !property.spells_booleans)
        {
            return Ok(Value::of_condition(boolean));
        }

        let text = match (self.text(), self) {
            (Some(text), _) if property.is_folded => Bytes::from(fold(&text).into_owned()),
            (Some(text), _) => Bytes::from(text.into_owned()),
            (None, Stored::Json(value)) if !self.is_null() => json_text(value, budget)?,
            (None, _) => return Ok(Value::Null),
        };
        let may_be_number = property.is_numeric || matches!(self, Stored::Json(_));
        Ok(match self.number().filter(|_| may_be_number) {
            Some(number) => Value::Numeral(number, text),
            None => Value::Text(text),
        })
    }
}

fn json_text(value: JsonRef<'_>, budget: &Budget) -> Result<Bytes> {
    let text = Printer::text(Style::default(), budget.left_bytes(), |printer| printer.value(value));
    text.map(Bytes::from).map_err(|_| TOO_LARGE)
}
