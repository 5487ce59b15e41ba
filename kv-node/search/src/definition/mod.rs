//! What `FT.CREATE` defines: which keys are documents, and which fields these have.

mod parse;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kv_store::ReadView;
use kv_store::unstable::{Excerpt, ReadViewExt, Slots, hash_tag, slot_of};

use crate::error::Result;
use crate::formula::Formula;
use crate::language::Language;
use crate::path;
use crate::vector::Shape;

/// The default stop words of Redis, in order.
const STOP_WORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it", "no", "not", "of",
    "on", "or", "such", "that", "the", "their", "then", "there", "these", "they", "this", "to", "was", "will", "with",
];

const STOP_WORD_BYTES_MAX: usize = 5;

/// The definition of an index.
#[derive(Debug)]
pub struct Definition {
    pub(crate) name: Bytes,
    /// Those of `FT.CREATE` after the name.
    pub(crate) words: Vec<Bytes>,
    pub(crate) is_json: bool,
    /// At least one, as they were given.
    pub(crate) prefixes: Vec<Bytes>,
    /// The factor of every score.
    pub(crate) score: f64,
    /// `None` stands for the default ones.
    pub(crate) stop_words: Option<BTreeSet<Vec<u8>>>,
    pub(crate) language: Language,
    pub(crate) fields: Vec<Field>,
    pub(crate) formula: Formula,
}

#[derive(Debug)]
pub(crate) struct Field {
    /// The field of a hash or the path, as it was given.
    pub(crate) identifier: Bytes,
    /// What queries call it.
    pub(crate) name: Bytes,
    pub(crate) source: Source,
    pub(crate) kind: FieldKind,
    pub(crate) flags: BTreeSet<Flag>,
}

/// Where a document has a value.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    Field(Bytes),
    Path(Arc<path::Query>),
}

#[derive(Debug)]
pub(crate) enum FieldKind {
    Text {
        weight: f64,
    },
    Tag {
        separator: Option<u8>,
    },
    Numeric,
    Geo,
    /// With the parameters `M` and `EF_CONSTRUCTION` if it was declared as `HNSW`. They have no
    /// effect, but clients compare them with their own schemas.
    Vector {
        shape: Shape,
        graph: Option<[usize; 2]>,
    },
}

/// In the order of `FT.INFO`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Flag {
    CaseSensitive,
    Sortable,
    Unnormalized,
    NoStem,
    NoIndex,
    SuffixTrie,
    IndexEmpty,
    IndexMissing,
}

/// A value of a document that a request returns, sorts by or computes with.
#[derive(Clone, Debug)]
pub(crate) struct Property {
    pub(crate) source: Source,
    pub(crate) is_numeric: bool,
    /// Whether it is converted to lower case.
    pub(crate) is_folded: bool,
    /// Whether a boolean is `true` or `false`, and not the number 1 or 0.
    pub(crate) spells_booleans: bool,
}

impl Flag {
    pub(crate) const NAMES: [(&str, Flag); 8] = [
        ("CASESENSITIVE", Flag::CaseSensitive),
        ("SORTABLE", Flag::Sortable),
        ("UNF", Flag::Unnormalized),
        ("NOSTEM", Flag::NoStem),
        ("NOINDEX", Flag::NoIndex),
        ("WITHSUFFIXTRIE", Flag::SuffixTrie),
        ("INDEXEMPTY", Flag::IndexEmpty),
        ("INDEXMISSING", Flag::IndexMissing),
    ];
}

impl FieldKind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            FieldKind::Text { .. } => "TEXT",
            FieldKind::Tag { .. } => "TAG",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::Vector { .. } => "VECTOR",
        }
    }
}

impl Field {
    pub(crate) fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    /// Whether its values must fit its type.
    pub(crate) fn is_checked(&self) -> bool {
        !self.has(Flag::NoIndex) || self.has(Flag::Sortable)
    }

    /// Whether a query can find its words.
    pub(crate) fn has_words(&self) -> bool {
        matches!(self.kind, FieldKind::Text { .. }) && !self.has(Flag::NoIndex)
    }

    /// The value by which it sorts and groups. As in Redis, that of a sortable field of a hash is
    /// in lower case, and a boolean in a sortable field is a word.
    pub(crate) fn sort_property(&self) -> Property {
        let keeps_case = self.has(Flag::Unnormalized) || self.has(Flag::CaseSensitive);
        Property {
            source: self.source.clone(),
            is_numeric: matches!(self.kind, FieldKind::Numeric),
            is_folded: self.has(Flag::Sortable) && !keeps_case && matches!(self.source, Source::Field(_)),
            spells_booleans: self.has(Flag::Sortable),
        }
    }
}

impl Definition {
    /// Its documents are the keys that begin with one of these.
    pub fn prefixes(&self) -> &[Bytes] {
        &self.prefixes
    }

    /// The name of the index.
    pub fn name(&self) -> &Bytes {
        &self.name
    }

    /// The words of `FT.CREATE` after the name.
    pub fn words(&self) -> &[Bytes] {
        &self.words
    }

    /// The formula by which its memory is reserved.
    pub fn formula(&self) -> Formula {
        self.formula
    }

    /// The same definition with another formula.
    #[must_use]
    pub fn with_formula(self, formula: Formula) -> Definition {
        Definition { formula, ..self }
    }

    /// The names by which queries call its fields.
    pub fn field_names(&self) -> impl Iterator<Item = &Bytes> {
        self.fields.iter().map(|field| &field.name)
    }

    /// The language in which a text field is stemmed, if it is.
    pub(crate) fn language_of(&self, field: &Field) -> Option<Language> {
        (!field.has(Flag::NoStem)).then_some(self.language)
    }

    /// The slots that can have its documents. A prefix with a hash tag has one.
    pub fn slots(&self) -> Slots {
        let slot = |prefix: &Bytes| hash_tag(prefix).map(|_| slot_of(prefix));
        self.prefixes.iter().map(slot).collect::<Option<_>>().unwrap_or_else(Slots::all)
    }

    /// The prefixes in order, without those that begin with another one.
    pub(crate) fn distinct_prefixes(&self) -> Vec<&Bytes> {
        let mut prefixes: Vec<&Bytes> = self.prefixes.iter().collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        prefixes
    }

    /// The keys under its prefixes.
    pub(crate) fn excerpt(&self, database: &ReadView) -> Excerpt {
        let parts = self.distinct_prefixes().into_iter().map(|prefix| database.excerpt(prefix));
        parts.fold(Excerpt::default(), Excerpt::followed_by)
    }

    /// The place of the field with this name.
    pub(crate) fn position(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }

    pub(crate) fn field(&self, name: &[u8]) -> Option<&Field> {
        self.position(name).map(|at| &self.fields[at])
    }

    /// What `RETURN` and `LOAD` mean by a name: a field of the schema, a path, or a hash's field.
    pub(crate) fn property(&self, name: &Bytes) -> Result<Property> {
        if let Some(field) = self.field(name) {
            return Ok(Property { is_folded: false, spells_booleans: false, ..field.sort_property() });
        }
        let is_path = self.is_json && name.starts_with(b"$");
        Ok(Property {
            source: Source::new(name, is_path)?,
            is_numeric: false,
            is_folded: false,
            spells_booleans: false,
        })
    }

    pub(crate) fn is_stop_word(&self, word: &[u8]) -> bool {
        match &self.stop_words {
            Some(words) => words.contains(word),
            None if word.len() > STOP_WORD_BYTES_MAX => false,
            None => STOP_WORDS.binary_search_by(|stop_word| stop_word.as_bytes().cmp(word)).is_ok(),
        }
    }
}

impl Source {
    fn new(identifier: &Bytes, is_path: bool) -> Result<Source> {
        Ok(if is_path {
            Source::Path(path::Query::parse(identifier)?.into())
        } else {
            Source::Field(identifier.clone())
        })
    }
}

/// The name of an item in a table of names.
pub(crate) fn name_in<T: PartialEq>(names: &[(&'static str, T)], item: T) -> &'static str {
    names.iter().find(|(_, named)| *named == item).expect("the table is complete").0
}
