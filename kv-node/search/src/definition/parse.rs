//! Parses the words of `FT.CREATE` and `FT.ALTER`.

use std::collections::BTreeSet;

use bstr::ByteSlice as _;
use bytes::Bytes;

use super::{Definition, Field, FieldKind, Flag, Source};
use crate::catalog;
use crate::error::{Result, SearchError, mistake, shown, unsupported};
use crate::formula::Formula;
use crate::language::{Language, STEMMED_BYTES_MIN};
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

/// An option of Valkey that earlier releases do not know. They must be able to read the definition,
/// so it is stored in other words.
struct Respelling {
    /// The number of words after the option.
    left_count: usize,
    words_count: usize,
    stored: &'static [&'static str],
}

impl Respelling {
    /// For the option that was just read, and that changes no result.
    fn omitting(words_count: usize, words: &Words<'_>) -> Respelling {
        Respelling { left_count: words.left_count(), words_count, stored: &[] }
    }
}

fn respelled(mut words: &[Bytes], respellings: &[Respelling]) -> Vec<Bytes> {
    let mut all = Vec::with_capacity(words.len());
    for Respelling { left_count, words_count, stored } in respellings {
        let (read, left) = words.split_at(words.len() - left_count);
        all.extend_from_slice(&read[..read.len() - words_count]);
        all.extend(stored.iter().copied().map(Bytes::from));
        words = left;
    }
    all.extend_from_slice(words);
    all
}

/// What the word `NOSUFFIXTRIE` means after a `TEXT` field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NoSuffixTrie {
    /// It names the next field, as in the definitions that release 0.1.4 has stored.
    Field,
    Option,
}

impl Definition {
    /// Parses the words after the name.
    pub fn parse(name: &[u8], written: &[Bytes]) -> Result<Definition> {
        Definition::parse_as(name, written, NoSuffixTrie::Field)
            .or_else(|_| Definition::parse_as(name, written, NoSuffixTrie::Option))
    }

    fn parse_as(name: &[u8], written: &[Bytes], meaning: NoSuffixTrie) -> Result<Definition> {
        let mut definition = Definition {
            name: Bytes::copy_from_slice(name),
            words: Vec::new(),
            is_json: false,
            prefixes: Vec::new(),
            score: 1.0,
            stop_words: None,
            language: Language::ENGLISH,
            fields: Vec::new(),
            formula: Formula::V1,
        };
        let mut words = Words::new(written);
        let mut respellings = Vec::new();
        definition.read_options(&mut words, &mut respellings)?;
        if definition.prefixes.is_empty() {
            definition.prefixes.push(Bytes::new());
        }
        let mut filtered_count = 0;
        while !words.is_empty() {
            if !definition.fields.is_empty() {
                words.accept_both("SCHEMA", "ADD");
            }
            let field = read_field(&mut words, definition.is_json, meaning, &mut respellings)?;
            if definition.field(&field.name).is_some() {
                return Err(mistake(format!("Duplicate field in schema - {}", shown(&field.name))));
            }
            filtered_count += usize::from(definition.is_json && field.identifier.contains_str("=~"));
            if definition.fields.len() == FIELDS_COUNT_MAX || filtered_count > FILTERED_PATHS_COUNT_MAX {
                return Err(TOO_MANY_FIELDS);
            }
            definition.fields.push(field);
        }
        definition.words = respelled(written, &respellings);
        if definition.fields.is_empty() { Err(mistake("Fields arguments are missing")) } else { Ok(definition) }
    }

    /// The definition after `FT.ALTER` with these words after the name.
    pub fn altered(self, written: &[Bytes]) -> Result<Definition> {
        let mut words = Words::new(written);
        match &words.keyword().unwrap_or_default()[..] {
            b"SCHEMA" if words.accept("ADD") => self.with_fields(&written[2..]),
            b"SCHEMA" => Err(mistake("Unknown action passed to ALTER SCHEMA")),
            b"MEMORYFORMULA" => {
                let formula = Formula::of_number(words.count()?).filter(|_| words.is_empty());
                Ok(self.with_formula(formula.ok_or_else(|| words.bad("expected 1 or 2"))?))
            }
            _ => Err(words.unsupported()),
        }
    }

    fn with_fields(self, fields: &[Bytes]) -> Result<Definition> {
        let first = fields.first().ok_or_else(|| mistake("Fields arguments are missing"))?;
        let last = self.fields.last().expect("a schema has a field");
        let words = [&self.words[..], &Definition::divider(last.kind.name().as_bytes(), first), fields].concat();

        catalog::check_size(&self.name, &words)?;
        Ok(Definition::parse(&self.name, &words)?.with_formula(self.formula))
    }

    /// The words that must stand between a field of this type and one with this identifier. Mostly
    /// there are none, but `weight` after a `TEXT` field would be read as an option of that.
    pub fn divider(type_before: &[u8], identifier: &[u8]) -> Vec<Bytes> {
        let (kind, options): (_, &[&str]) = match &type_before.to_ascii_uppercase()[..] {
            b"TEXT" => (FieldKind::Text { weight: 1.0 }, &["PHONETIC", "NOSUFFIXTRIE", "WEIGHT"]),
            b"TAG" => (FieldKind::Tag { separator: None }, &["SEPARATOR"]),
            _ => (FieldKind::Numeric, &[]),
        };
        let flags = Flag::NAMES.iter().filter(|(_, flag)| flag.suits(&kind)).map(|(name, _)| name);
        let is_option = flags.chain(options).any(|option| is(identifier, option));
        if is_option { ["SCHEMA", "ADD"].map(Bytes::from).into() } else { Vec::new() }
    }

    /// Reads up to and including `SCHEMA`.
    fn read_options(&mut self, words: &mut Words<'_>, respellings: &mut Vec<Respelling>) -> Result {
        loop {
            match &words.keyword().ok_or_else(|| mistake("No schema found"))?[..] {
                b"SCHEMA" => return Ok(()),
                b"ON" => self.is_json = one_of(&[("HASH", false), ("JSON", true)], "type of key", words.value()?)?,
                b"PREFIX" => self.prefixes = words.list()?.to_vec(),
                b"LANGUAGE" => self.language = Language::named(words.value()?)?,
                b"SCORE" => {
                    self.score = words.number()?;
                    if !(0.0..=1.0).contains(&self.score) {
                        return Err(words.bad("expected a number from 0 to 1"));
                    }
                }
                b"STOPWORDS" => self.stop_words = Some(words.list()?.iter().map(|word| fold(word).into()).collect()),
                // These only save memory in Redis, and change no result that this server gives.
                b"MAXTEXTFIELDS" | b"NOHL" => {}
                b"NOSTOPWORDS" => {
                    self.stop_words = Some(BTreeSet::new());
                    respellings.push(Respelling { stored: &["STOPWORDS", "0"], ..Respelling::omitting(1, words) });
                }
                b"WITHOFFSETS" => respellings.push(Respelling::omitting(1, words)),
                b"MINSTEMSIZE" => {
                    if words.count()? != STEMMED_BYTES_MIN {
                        return Err(words.bad("only 4 is supported"));
                    }
                    respellings.push(Respelling::omitting(2, words));
                }
                _ => return Err(words.unsupported()),
            }
        }
    }
}

fn one_of<T: Copy>(names: &[(&str, T)], kind: &str, word: &[u8]) -> Result<T> {
    names.iter().find(|(name, _)| is(word, name)).map(|(_, item)| *item).ok_or_else(|| unsupported(kind, word))
}

fn read_field(
    words: &mut Words<'_>,
    is_json: bool,
    meaning: NoSuffixTrie,
    respellings: &mut Vec<Respelling>,
) -> Result<Field> {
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
            FieldKind::Text { .. } if meaning == NoSuffixTrie::Option && words.accept("NOSUFFIXTRIE") => {
                respellings.push(Respelling::omitting(1, words));
            }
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
