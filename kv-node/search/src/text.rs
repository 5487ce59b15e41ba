//! Splits text into words, and compares words with the patterns of a query.

use std::borrow::Cow;
use std::ops::Range;

use bstr::ByteSlice as _;
use kv_node_util::glob;

/// Whether a byte ends a word: all ASCII but for letters, digits, `_` and the backslash.
pub(crate) fn is_separator(byte: u8) -> bool {
    byte.is_ascii() && !byte.is_ascii_alphanumeric() && !b"_\\".contains(&byte)
}

/// Appends the word at the beginning of `text`, and returns the length that it has there. A
/// backslash makes the next byte part of the word.
pub(crate) fn read_word(text: &[u8], word: &mut Vec<u8>) -> usize {
    let mut at = 0;
    while let Some(&byte) = text.get(at).filter(|byte| !is_separator(**byte)) {
        at += 1;
        if byte != b'\\' {
            word.push(byte);
        } else if let Some(&escaped) = text.get(at) {
            word.push(escaped);
            at += 1;
        }
    }
    at
}

/// Visits the words of a text, in lower case, each with its place there.
pub(crate) fn for_each_word(text: &[u8], mut visit: impl FnMut(&[u8], Range<usize>)) {
    let mut word = Vec::new();
    let mut end = 0;
    while let Some(gap) = text[end..].iter().position(|byte| !is_separator(*byte)) {
        let start = end + gap;
        word.clear();
        end = start + read_word(&text[start..], &mut word);
        word.make_ascii_lowercase();
        if !word.is_empty() {
            visit(&fold(&word), start..end);
        }
    }
}

/// Converts text to lower case. If it is not UTF-8, only its ASCII letters change.
pub(crate) fn fold(text: &[u8]) -> Cow<'_, [u8]> {
    if text.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        return text.into();
    }
    match str::from_utf8(text) {
        Ok(text) => text.chars().flat_map(char::to_lowercase).collect::<String>().into_bytes().into(),
        Err(_) => text.to_ascii_lowercase().into(),
    }
}

/// What a word or a tag must look like.
#[derive(Debug)]
pub(crate) enum Pattern {
    Exact(Vec<u8>),
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    /// A glob with `*` and `?`.
    Wildcard(Vec<u8>),
    /// A word, and the most edits that may lead to it.
    Fuzzy(String, usize),
}

impl Pattern {
    /// The pattern for a text with a `*` before it, behind it, both or neither.
    pub(crate) fn affix(has_star_before: bool, text: Vec<u8>, has_star_behind: bool) -> Pattern {
        match (has_star_before, has_star_behind) {
            (false, false) => Pattern::Exact(text),
            (false, true) => Pattern::Prefix(text),
            (true, false) => Pattern::Suffix(text),
            (true, true) => Pattern::Infix(text),
        }
    }

    pub(crate) fn wildcard(text: &[u8]) -> Pattern {
        let mut glob = Vec::with_capacity(text.len());
        let mut is_escaped = false;
        for &byte in text {
            if byte == b'[' && !is_escaped {
                glob.push(b'\\');
            }
            glob.push(byte);
            is_escaped = byte == b'\\' && !is_escaped;
        }
        Pattern::Wildcard(glob)
    }

    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Pattern::Exact(text) | Pattern::Prefix(text) | Pattern::Suffix(text) => text.len(),
            Pattern::Infix(text) | Pattern::Wildcard(text) => text.len(),
            Pattern::Fuzzy(word, _) => word.len(),
        }
    }

    /// The steps of a comparison, for each byte of the word.
    pub(crate) fn steps_count(&self) -> usize {
        match self {
            Pattern::Wildcard(_) | Pattern::Fuzzy(..) => self.size_bytes(),
            Pattern::Exact(_) | Pattern::Prefix(_) | Pattern::Suffix(_) | Pattern::Infix(_) => 1,
        }
    }

    pub(crate) fn matches(&self, word: &[u8]) -> bool {
        match self {
            Pattern::Exact(text) => word == text,
            Pattern::Prefix(text) => word.starts_with(text),
            Pattern::Suffix(text) => word.ends_with(text),
            Pattern::Infix(text) => word.len() >= text.len() && word.contains_str(text),
            Pattern::Wildcard(glob) => glob::matches(glob, word),
            Pattern::Fuzzy(wanted, edits_max) => str::from_utf8(word).is_ok_and(|word| {
                word.chars().count().abs_diff(wanted.chars().count()) <= *edits_max
                    && strsim::levenshtein(wanted, word) <= *edits_max
            }),
        }
    }
}
