//! The formulas for the memory that is reserved for the tables of an index.
//!
//! A definition is stored with its rates, so the store of any release counts the same. The rates
//! also tell which formula it has: the two never give the same ones.

use kv_store::unstable::Rates;

use crate::definition::{Definition, Field, FieldKind, Flag};
use crate::tables::{BASE_BYTES, FIELD_BASE_BYTES, KEY_BYTES, VECTOR_BLOCK_BYTES_MAX};

/// For a longer key or tag.
const NAME_BYTES: usize = 128;
/// A vector of this size is taken to be most of its document.
const LONG_VECTOR_BYTES: usize = 1024;

/// How the reserved memory of an index is computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Formula {
    /// That of release 0.1.4. It is enough if documents share most of their words and tags.
    V1,
    /// It also has room for a large vocabulary, and for words and tags that occur only once.
    V2,
}

/// What a formula reserves for words and tags.
struct Terms {
    /// Once for an index that has any. Its first documents have nearly only new words.
    vocabulary_bytes: usize,
    /// For each key of an index with a text field.
    text_bytes: usize,
    /// The factor of the data of an index that has any.
    factor: usize,
    /// For each key and tag field, and the most that the data may add to that.
    tag_bytes: usize,
    tags_bytes_max: usize,
}

impl Formula {
    /// The formula with this number, if there is one.
    pub fn of_number(number: usize) -> Option<Formula> {
        [Formula::V1, Formula::V2].into_iter().find(|formula| usize::from(formula.number()) == number)
    }

    /// The number by which commands call it.
    pub fn number(self) -> u8 {
        match self {
            Formula::V1 => 1,
            Formula::V2 => 2,
        }
    }

    fn terms(self) -> Terms {
        match self {
            Formula::V1 => {
                Terms { vocabulary_bytes: 0, text_bytes: 0, factor: 1, tag_bytes: 64, tags_bytes_max: NAME_BYTES }
            }
            // A word or tag that no other document has takes 130 to 170 bytes.
            Formula::V2 => {
                Terms { vocabulary_bytes: 1 << 20, text_bytes: 768, factor: 4, tag_bytes: 160, tags_bytes_max: 8192 }
            }
        }
    }

    pub(crate) fn rates(self, definition: &Definition) -> Rates {
        let terms = self.terms();
        let is_looked_at = |field: &&Field| !field.has(Flag::NoIndex) || matches!(field.kind, FieldKind::Numeric);
        let fields = || definition.fields.iter().filter(is_looked_at);
        let has_text = fields().any(Field::has_words);
        let has_terms = has_text || fields().any(|field| matches!(field.kind, FieldKind::Tag { .. }));

        let mut base_bytes = BASE_BYTES * usize::from(self.number()) + definition.fields.len() * FIELD_BASE_BYTES;
        let mut key_bytes = KEY_BYTES;
        let mut factor = 1;
        if has_terms {
            base_bytes += terms.vocabulary_bytes;
            // The store cannot tell the bytes of a vector from those of words.
            factor = if fields().any(is_long_vector) { terms.factor.div_ceil(2) } else { terms.factor };
        }
        if has_text {
            key_bytes += terms.text_bytes;
        }

        let mut scaled_bytes_max = 2 * NAME_BYTES;
        for field in fields() {
            let (fixed_bytes, bytes_max) = match field.kind {
                FieldKind::Text { .. } => (16, usize::MAX),
                FieldKind::Tag { .. } => (terms.tag_bytes, terms.tags_bytes_max),
                FieldKind::Numeric | FieldKind::Geo => (48, 0),
                FieldKind::Vector { shape, .. } => {
                    base_bytes += VECTOR_BLOCK_BYTES_MAX;
                    factor = factor.max(shape.decoded_bytes() / shape.bytes());
                    (64, shape.decoded_bytes())
                }
            };
            let may_have_many = definition.is_json && field.identifier.contains(&b'*');
            key_bytes += fixed_bytes;
            scaled_bytes_max = scaled_bytes_max.saturating_add(if may_have_many { usize::MAX } else { bytes_max });
        }

        let [base_bytes, key_bytes, factor, scaled_bytes_max] =
            [base_bytes, key_bytes, factor, scaled_bytes_max].map(|number| u32::try_from(number).unwrap_or(u32::MAX));
        Rates { base_bytes, key_bytes, factor, scaled_bytes_max }
    }
}

fn is_long_vector(field: &Field) -> bool {
    matches!(field.kind, FieldKind::Vector { shape, .. } if shape.bytes() >= LONG_VECTOR_BYTES)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// Golden numbers: stored rates are recognized by them.
    #[test]
    fn the_rates_of_a_formula_never_change() {
        let vector = "g TAG v VECTOR FLAT 6 TYPE FLOAT32 DIM 256 DISTANCE_METRIC L2";
        let vector_bytes = VECTOR_BLOCK_BYTES_MAX as u32;
        for (schema, first, second) in [
            ("n NUMERIC", [6144, 208, 1, 256], [10_240, 208, 1, 256]),
            ("t TEXT", [6144, 176, 1, u32::MAX], [1_058_816, 944, 4, u32::MAX]),
            (vector, [8192 + vector_bytes, 288, 1, 1408], [1_060_864 + vector_bytes, 384, 2, 9472]),
        ] {
            let words: Vec<Bytes> = ["SCHEMA"].into_iter().chain(schema.split(' ')).map(Bytes::from).collect();
            let definition = Definition::parse(b"i", &words).unwrap();
            let numbers = |rates: Rates| [rates.base_bytes, rates.key_bytes, rates.factor, rates.scaled_bytes_max];
            assert_eq!([Formula::V1, Formula::V2].map(|formula| numbers(formula.rates(&definition))), [first, second]);
        }
    }
}
