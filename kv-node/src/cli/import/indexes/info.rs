//! Turns a reply of `FT.INFO` in RESP2 into the words of `FT.CREATE`.
//!
//! Redis and kv show one definition in slightly different ways. Both become the same words, so that
//! they can be compared. What is unknown and could change a result is an error, or is passed on for
//! the parser of `FT.CREATE` to name.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_node_search::Definition;

use super::super::rewrite::is;
use super::super::shown;

const UNEXPECTED: &str = "the reply of FT.INFO has an unknown form";

/// The options of an index that change no result, and that kv does not show.
const TUNING: [&str; 2] = ["NOHL", "MAXTEXTFIELDS"];
/// The options of a field that have no value, in the order in which they are written.
const FLAGS: [&str; 8] =
    ["CASESENSITIVE", "NOSTEM", "WITHSUFFIXTRIE", "INDEXEMPTY", "INDEXMISSING", "SORTABLE", "UNF", "NOINDEX"];
/// The parameters of a vector field, each with its name in `FT.CREATE`.
const PARAMETERS: [(&str, &str); 5] = [
    ("data_type", "TYPE"),
    ("dim", "DIM"),
    ("distance_metric", "DISTANCE_METRIC"),
    ("M", "M"),
    ("ef_construction", "EF_CONSTRUCTION"),
];
/// The other entries of a field that have a value. An exact search has no use for the last one.
const ENTRIES: [&str; 7] = ["identifier", "attribute", "type", "WEIGHT", "SEPARATOR", "algorithm", "ef_runtime"];

/// The words after the name of the index, or why the reply does not tell them.
pub(super) fn words(reply: &Frame) -> Result<Vec<Bytes>, String> {
    let top = pairs(reply).ok_or(UNEXPECTED)?;
    let (mut words, is_json) = options(&top).ok_or(UNEXPECTED)?;
    words.push("SCHEMA".into());
    let mut type_before: Option<Bytes> = None;
    for attribute in find(&top, "attributes").and_then(|all| items(all)).ok_or(UNEXPECTED)? {
        let field = Field::read(attribute)?;
        let own = field.words(is_json)?;
        if let Some(type_before) = &type_before {
            words.extend(Definition::divider(type_before, &own[0]));
        }
        words.extend(own);
        type_before = field.get("type");
    }
    Ok(words)
}

/// The words before the schema, and whether the documents are JSON.
fn options(top: &[(Bytes, &Frame)]) -> Option<(Vec<Bytes>, bool)> {
    let definition = pairs(find(top, "index_definition")?)?;
    let key_type = text(find(&definition, "key_type")?)?;
    let is_json = is(&key_type, "JSON");
    let mut words = vec!["ON".into(), key_type];
    let prefixes = find(&definition, "prefixes").map_or(Some(vec![Bytes::new()]), |all| texts(all))?;
    words.extend(list("PREFIX", prefixes));
    // Redis leaves out a score of zero.
    let score = find(&definition, "default_score").map_or(Some("0".into()), |score| number(&text(score)?))?;
    words.extend(["SCORE".into(), score]);
    for (name, value) in &definition {
        match &name[..] {
            b"key_type" | b"prefixes" | b"default_score" | b"indexes_all" => {}
            b"default_language" if is(&text(value)?, "english") => {}
            b"default_language" => words.extend(["LANGUAGE".into(), text(value)?]),
            _ => words.extend([name.to_ascii_uppercase().into(), text(value)?]),
        }
    }
    let flags: Vec<Bytes> = find(top, "index_options").map_or(Some(Vec::new()), |all| texts(all))?;
    words.extend(flags.into_iter().filter(|flag| !TUNING.iter().any(|name| is(flag, name))));
    if let Some(stop_words) = find(top, "stopwords_list") {
        let sorted: BTreeSet<Bytes> = texts(stop_words)?;
        words.extend(list("STOPWORDS", sorted.into_iter().collect()));
    }
    Some((words, is_json))
}

/// An item of `attributes`.
#[derive(Default)]
struct Field {
    entries: Vec<(Bytes, Bytes)>,
    flags: Vec<Bytes>,
}

impl Field {
    fn read(attribute: &Frame) -> Result<Field, String> {
        let mut field = Field::default();
        let mut rest = items(attribute).ok_or(UNEXPECTED)?.iter();
        while let Some(item) = rest.next() {
            let word = text(item).ok_or(UNEXPECTED)?;
            if FLAGS.iter().any(|flag| is(&word, flag)) {
                field.flags.push(word);
            } else if ENTRIES.into_iter().chain(PARAMETERS.map(|(name, _)| name)).any(|name| is(&word, name)) {
                field.entries.push((word, rest.next().and_then(text).ok_or(UNEXPECTED)?));
            } else {
                return Err(format!("{} has the option {}, which is not supported", field.describe(), shown(&word)));
            }
        }
        Ok(field)
    }

    fn get(&self, name: &str) -> Option<Bytes> {
        find(&self.entries, name).cloned()
    }

    fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|word| is(word, flag))
    }

    fn describe(&self) -> String {
        let kinds = ["type", "algorithm"].into_iter().filter_map(|name| self.get(name));
        let kinds: String = kinds.map(|kind| format!("{} ", kind.escape_ascii())).collect();
        format!("the {kinds}field {}", shown(&self.get("attribute").unwrap_or_default()))
    }

    fn words(&self, is_json: bool) -> Result<Vec<Bytes>, String> {
        let [Some(identifier), Some(name), Some(kind)] = ["identifier", "attribute", "type"].map(|name| self.get(name))
        else {
            return Err(UNEXPECTED.to_owned());
        };
        let mut words = vec![identifier, "AS".into(), name, kind.clone()];
        if let Some(weight) = self.get("WEIGHT") {
            words.extend(["WEIGHT".into(), number(&weight).ok_or(UNEXPECTED)?]);
        }
        if let Some(separator) = self.get("SEPARATOR").filter(|separator| !separator.is_empty()) {
            words.extend(["SEPARATOR".into(), separator]);
        }
        if is(&kind, "VECTOR") {
            let hidden = || format!("this release of Redis does not show the parameters of {}", self.describe());
            let parameters = PARAMETERS.into_iter().filter_map(|(name, option)| Some([option.into(), self.get(name)?]));
            words.extend(list(self.get("algorithm").ok_or_else(hidden)?, parameters.flatten().collect()));
        }
        // Redis shows `UNF` for these, whether or not it was given.
        let is_unnormalized = self.has("SORTABLE") && (is_json || is(&kind, "NUMERIC") || self.has("CASESENSITIVE"));
        let flags = FLAGS.into_iter().filter(|flag| self.has(flag) || *flag == "UNF" && is_unnormalized);
        words.extend(flags.map(Bytes::from));
        Ok(words)
    }
}

/// A keyword, a count, and so many words.
fn list(keyword: impl Into<Bytes>, words: Vec<Bytes>) -> Vec<Bytes> {
    [vec![keyword.into(), words.len().to_string().into()], words].concat()
}

/// The shortest text of a number.
fn number(text: &[u8]) -> Option<Bytes> {
    Some(str::from_utf8(text).ok()?.parse::<f64>().ok()?.to_string().into())
}

fn find<'a, T>(pairs: &'a [(Bytes, T)], name: &str) -> Option<&'a T> {
    pairs.iter().find(|(other, _)| is(other, name)).map(|(_, value)| value)
}

fn pairs(frame: &Frame) -> Option<Vec<(Bytes, &Frame)>> {
    items(frame)?.as_chunks::<2>().0.iter().map(|[name, value]| Some((text(name)?, value))).collect()
}

fn items(frame: &Frame) -> Option<&[Frame]> {
    if let Frame::Array(items) = frame { Some(items) } else { None }
}

pub(super) fn texts<T: FromIterator<Bytes>>(frame: &Frame) -> Option<T> {
    items(frame)?.iter().map(text).collect()
}

fn text(frame: &Frame) -> Option<Bytes> {
    match frame {
        Frame::Bulk(text) => Some(text.clone()),
        // Bytes that are not UTF-8 were lost when it was decoded.
        Frame::Simple(text) if !text.contains(char::REPLACEMENT_CHARACTER) => Some(text.to_string().into()),
        Frame::Integer(number) => Some(number.to_string().into()),
        _ => None,
    }
}
