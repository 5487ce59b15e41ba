//! Parses the words of `FT.CREATE`.

use std::collections::BTreeSet;

use bstr::ByteSlice as _;
use bytes::Bytes;

use super::{Definition, Field, FieldKind, Flag, Source};
use crate::error::{Result, SearchError, mistake, shown, unsupported};
use crate::text::fold;
use crate::vector::{Element, Metric, Shape};
use crate::words::{Words, is};

const FIELDS_COUNT_MAX: usize = 1024;
const DIMENSIONS_COUNT_MAX: usize = 1 << 16;
/// Every search compiles the regular expressions in the paths of the schema.
const FILTERED_PATHS_COUNT_MAX: usize = 4;
const TOO_MANY_FIELDS: SearchError =
    SearchError::Limit("ERR a schema has at most 1,024 fields, and at most 4 of their paths have regular expressions");
/// The defaults of Redis for `M` and `EF_CONSTRUCTION`.
const GRAPH_DEFAULTS: [usize; 2] = [16, 200];

impl Definition {
    /// Parses the words after the name.
    pub fn parse(name: &[u8], words: &[Bytes]) -> Result<Definition> {
        let mut definition = Definition {
            name: Bytes::copy_from_slice(name),
            words: words.to_vec(),
            is_json: false,
            prefixes: Vec::new(),
            score: 1.0,
            stop_words: None,
            fields: Vec::new(),
        };
        let mut words = Words::new(words);
        definition.read_options(&mut words)?;
        if definition.prefixes.is_empty() {
            definition.prefixes.push(Bytes::new());
        }
        let mut filtered_count = 0;
        while !words.is_empty() {
            let field = read_field(&mut words, definition.is_json)?;
            if definition.field(&field.name).is_some() {
                return Err(mistake(format!("Duplicate field in schema - {}", shown(&field.name))));
            }
            filtered_count += usize::from(definition.is_json && field.identifier.contains_str("=~"));
            if definition.fields.len() == FIELDS_COUNT_MAX || filtered_count > FILTERED_PATHS_COUNT_MAX {
                return Err(TOO_MANY_FIELDS);
            }
            definition.fields.push(field);
        }
        if definition.fields.is_empty() { Err(mistake("Fields arguments are missing")) } else { Ok(definition) }
    }

    /// Reads up to and including `SCHEMA`.
    fn read_options(&mut self, words: &mut Words<'_>) -> Result {
        loop {
            match &words.keyword().ok_or_else(|| mistake("No schema found"))?[..] {
                b"SCHEMA" => return Ok(()),
                b"ON" => self.is_json = one_of(&[("HASH", false), ("JSON", true)], "type of key", words.value()?)?,
                b"PREFIX" => self.prefixes = words.list()?.to_vec(),
                b"LANGUAGE" => words.english()?,
                b"SCORE" => {
                    self.score = words.number()?;
                    if !(0.0..=1.0).contains(&self.score) {
                        return Err(words.bad("expected a number from 0 to 1"));
                    }
                }
                b"STOPWORDS" => self.stop_words = Some(words.list()?.iter().map(|word| fold(word).into()).collect()),
                // These only save memory in Redis, and change no result that this server gives.
                b"MAXTEXTFIELDS" | b"NOHL" => {}
                _ => return Err(words.unsupported()),
            }
        }
    }
}

fn one_of<T: Copy>(names: &[(&str, T)], kind: &str, word: &[u8]) -> Result<T> {
    names.iter().find(|(name, _)| is(word, name)).map(|(_, item)| *item).ok_or_else(|| unsupported(kind, word))
}

fn read_field(words: &mut Words<'_>, is_json: bool) -> Result<Field> {
    let identifier = words.value()?.clone();
    let name = words.alias()?.unwrap_or(&identifier).clone();
    let invalid = |problem: String| mistake(format!("Invalid field type for field `{}`{problem}", shown(&name)));
    let mut kind = match &words.keyword().ok_or_else(|| invalid(String::new()))?[..] {
        b"TEXT" => FieldKind::Text { weight: 1.0 },
        b"TAG" => FieldKind::Tag { separator: (!is_json).then_some(b',') },
        b"NUMERIC" => FieldKind::Numeric,
        b"GEO" => FieldKind::Geo,
        b"VECTOR" => read_vector(words)?,
        other => return Err(invalid(format!(": '{}' is not supported", shown(other)))),
    };
    let mut flags = BTreeSet::new();
    loop {
        match &mut kind {
            FieldKind::Text { .. } if words.accept("PHONETIC") => return Err(words.unsupported()),
            FieldKind::Text { weight } if words.accept("WEIGHT") => {
                *weight = words.number()?;
                if !(0.0..f64::INFINITY).contains(weight) {
                    return Err(words.bad("expected a number that is not negative"));
                }
            }
            FieldKind::Tag { separator } if words.accept("SEPARATOR") => match words.value()?[..] {
                [byte] => *separator = Some(byte),
                _ => return Err(words.bad("expected a single character")),
            },
            _ => match Flag::NAMES.iter().find(|(name, flag)| flag.suits(&kind) && words.accept(name)) {
                Some((_, flag)) => _ = flags.insert(*flag),
                None => break,
            },
        }
    }
    Ok(Field { source: Source::new(&identifier, is_json)?, identifier, name, kind, flags })
}

impl Flag {
    fn suits(self, kind: &FieldKind) -> bool {
        match self {
            Flag::NoStem => matches!(kind, FieldKind::Text { .. }),
            Flag::CaseSensitive => matches!(kind, FieldKind::Tag { .. }),
            Flag::SuffixTrie | Flag::IndexEmpty => matches!(kind, FieldKind::Text { .. } | FieldKind::Tag { .. }),
            Flag::Sortable | Flag::Unnormalized | Flag::NoIndex => !matches!(kind, FieldKind::Vector { .. }),
            Flag::IndexMissing => true,
        }
    }
}

fn read_vector(words: &mut Words<'_>) -> Result<FieldKind> {
    let mut graph = one_of(&[("FLAT", None), ("HNSW", Some(GRAPH_DEFAULTS))], "vector algorithm", words.value()?)?;
    let mut words = Words::new(words.list()?);
    let mut element = None;
    let mut dimensions_count = None;
    let mut metric = None;
    while let Some(keyword) = words.keyword() {
        match (&keyword[..], &mut graph) {
            (b"TYPE", _) => element = Some(one_of(&Element::NAMES, "vector type", words.value()?)?),
            (b"DISTANCE_METRIC", _) => metric = Some(one_of(&Metric::NAMES, "distance metric", words.value()?)?),
            (b"DIM", _) => match words.count()? {
                count @ 1..=DIMENSIONS_COUNT_MAX => dimensions_count = Some(count),
                _ => return Err(words.bad("expected an integer from 1 to 65,536")),
            },
            (b"M", Some([edges_count, _])) => *edges_count = words.count()?,
            (b"EF_CONSTRUCTION", Some([_, candidates_count])) => *candidates_count = words.count()?,
            // An exact search has nothing to tune.
            (b"INITIAL_CAP" | b"BLOCK_SIZE", _) | (b"EF_RUNTIME" | b"EPSILON", Some(_)) => _ = words.number()?,
            _ => return Err(words.unsupported()),
        }
    }
    let Some(((element, dimensions_count), metric)) = element.zip(dimensions_count).zip(metric) else {
        return Err(mistake("Missing mandatory parameter: a vector field needs TYPE, DIM and DISTANCE_METRIC"));
    };
    Ok(FieldKind::Vector { shape: Shape { element, dimensions_count, metric }, graph })
}
