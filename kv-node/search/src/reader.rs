//! Reads the text of a query or of an expression, byte by byte.

use crate::error::{Result, SearchError, mistake, shown};
use crate::text::read_word;

/// So much of the text is shown in a syntax error.
const NEAR_BYTES_MAX: usize = 24;

pub(crate) struct Reader<'a> {
    text: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(text: &'a [u8]) -> Reader<'a> {
        Reader { text, at: 0 }
    }

    pub(crate) fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    pub(crate) fn advance(&mut self, bytes: usize) {
        self.at += bytes;
    }

    /// Takes this text if it is next.
    pub(crate) fn take(&mut self, text: &str) -> bool {
        let is_next = self.rest().starts_with(text.as_bytes());
        self.at += if is_next { text.len() } else { 0 };
        is_next
    }

    /// Takes spaces, and then this text if it is next.
    pub(crate) fn accept(&mut self, text: &str) -> bool {
        self.take_while(|byte| byte.is_ascii_whitespace());
        self.take(text)
    }

    pub(crate) fn expect(&mut self, text: &str) -> Result {
        if self.accept(text) { Ok(()) } else { Err(self.syntax_error()) }
    }

    pub(crate) fn take_while(&mut self, holds: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = self.rest();
        let length = rest.iter().take_while(|byte| holds(**byte)).count();
        self.at += length;
        &rest[..length]
    }

    /// Takes the text before the first of these bytes that is not escaped. It keeps its escapes.
    pub(crate) fn take_until(&mut self, ends: &[u8]) -> Result<&'a [u8]> {
        let rest = self.rest();
        let mut length = 0;
        while !ends.contains(rest.get(length).ok_or_else(|| self.syntax_error())?) {
            length += if rest[length] == b'\\' { 2 } else { 1 };
        }
        self.at += length;
        Ok(&rest[..length])
    }

    /// Takes a text in single or double quotes, if one is next. It keeps its escapes.
    pub(crate) fn quoted(&mut self) -> Result<Option<&'a [u8]>> {
        let [quote @ (b'"' | b'\''), ..] = *self.rest() else { return Ok(None) };
        self.at += 1;
        let text = self.take_until(&[quote])?;
        self.at += 1;
        Ok(Some(text))
    }

    /// Takes a word that is not empty, and removes its escapes.
    pub(crate) fn word(&mut self) -> Result<Vec<u8>> {
        let mut word = Vec::new();
        self.at += read_word(self.rest(), &mut word);
        if word.is_empty() { Err(self.syntax_error()) } else { Ok(word) }
    }

    pub(crate) fn syntax_error(&self) -> SearchError {
        let rest = self.rest();
        let near = if rest.is_empty() { b"the end" } else { &rest[..rest.len().min(NEAR_BYTES_MAX)] };
        mistake(format!("Syntax error at offset {} near {}", self.at, shown(near)))
    }
}

/// Removes each backslash that precedes punctuation or a space.
pub(crate) fn unescape(mut text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    loop {
        match text {
            [b'\\', byte, rest @ ..] if byte.is_ascii_punctuation() || byte.is_ascii_whitespace() => {
                plain.push(*byte);
                text = rest;
            }
            [byte, rest @ ..] => {
                plain.push(*byte);
                text = rest;
            }
            [] => return plain,
        }
    }
}
