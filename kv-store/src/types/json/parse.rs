//! Reads JSON text (RFC 8259) into the binary form.
//!
//! An integer outside the range of [`Number`] becomes a double, and a double is the nearest one to
//! its text. If an object repeats a name, the last value stands in the place of the first.

use std::collections::BTreeMap;

use thiserror::Error;

use super::binary::{Binary, Entries, JsonKind, Number, Writer};
use super::{DEPTH_MAX, NAME_BYTES_MAX, extra_levels};

const TOO_DEEP: &str = "recursion limit exceeded";
const NAME_TOO_LONG: &str = "the name of a member exceeds 64 KiB";
const TOO_LARGE: &str = "too large";
const INVALID_ESCAPE: &str = "invalid escape";
const INVALID_NUMBER: &str = "invalid number";

/// Why a text is not a JSON value that can be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{reason} at line {line} column {column}")]
pub struct ParseError {
    reason: &'static str,
    line: usize,
    /// In bytes, from 1.
    column: usize,
}

impl ParseError {
    /// Whether Redis would accept the text.
    pub fn is_own_limit(&self) -> bool {
        self.reason == NAME_TOO_LONG
    }
}

impl Binary {
    /// Reads a JSON text.
    ///
    /// # Errors
    ///
    /// The text is not one JSON value in UTF-8, or exceeds [`DEPTH_MAX`] or [`NAME_BYTES_MAX`].
    pub fn parse(text: &[u8]) -> Result<Binary, ParseError> {
        Binary::parse_up_to(text, usize::MAX)
    }

    /// The same, but it stops with `None` as soon as the value exceeds `bytes_max`.
    pub fn parse_within(text: &[u8], bytes_max: usize) -> Result<Option<Binary>, ParseError> {
        match Binary::parse_up_to(text, bytes_max) {
            Err(ParseError { reason: TOO_LARGE, .. }) => Ok(None),
            parsed => parsed.map(|value| Some(value).filter(|value| value.0.len() <= bytes_max)),
        }
    }

    fn parse_up_to(text: &[u8], bytes_max: usize) -> Result<Binary, ParseError> {
        let (at, reason) = match str::from_utf8(text) {
            Err(error) => (error.valid_up_to(), "invalid UTF-8"),
            Ok(text) => {
                let out = Writer(Vec::with_capacity(text.len().min(bytes_max) + 8));
                let mut parser = Parser { text, at: 0, out, bytes_max };
                match parser.value(DEPTH_MAX) {
                    Ok(()) if parser.peek().is_none() => return Ok(Binary(parser.out.0)),
                    Ok(()) => (parser.at, "trailing characters"),
                    Err(reason) => (parser.at, reason),
                }
            }
        };
        let mut lines = text[..at].split(|byte| *byte == b'\n');
        let column = lines.next_back().map_or(0, <[u8]>::len) + 1;
        Err(ParseError { reason, line: lines.count() + 1, column })
    }
}

struct Parser<'a> {
    text: &'a str,
    at: usize,
    out: Writer,
    bytes_max: usize,
}

type Parsed<T = ()> = Result<T, &'static str>;

impl<'a> Parser<'a> {
    fn rest(&self) -> &'a [u8] {
        &self.text.as_bytes()[self.at..]
    }

    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.skip(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
        self.rest().first().copied()
    }

    /// Returns what it has skipped.
    fn skip(&mut self, is_skipped: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = self.rest();
        let count = rest.iter().position(|byte| !is_skipped(*byte)).unwrap_or(rest.len());
        self.at += count;
        &rest[..count]
    }

    fn accept(&mut self, expected: &[u8]) -> bool {
        let is_next = self.rest().starts_with(expected);
        self.at += if is_next { expected.len() } else { 0 };
        is_next
    }

    fn accept_after_space(&mut self, expected: u8) -> bool {
        self.peek() == Some(expected) && self.accept(&[expected])
    }

    fn value(&mut self, depth_max: usize) -> Parsed {
        match self.peek().ok_or("EOF while parsing a value")? {
            b'[' => return self.container(JsonKind::Array, depth_max),
            b'{' => return self.container(JsonKind::Object, depth_max),
            b'-' | b'0'..=b'9' => return self.number(),
            b'"' => {
                let start = self.out.open(JsonKind::String);
                self.characters()?;
                self.out.close(start);
            }
            _ if self.accept(b"null") => self.out.null(),
            _ if self.accept(b"true") => self.out.boolean(true),
            _ if self.accept(b"false") => self.out.boolean(false),
            _ => return Err("expected value"),
        }
        Ok(())
    }

    fn container(&mut self, kind: JsonKind, depth_max: usize) -> Parsed {
        let depth_max = depth_max.checked_sub(1).ok_or(TOO_DEEP)?;
        let is_object = kind == JsonKind::Object;
        self.at += 1;
        let start = self.out.open(kind);
        while !self.accept_after_space(if is_object { b'}' } else { b']' }) {
            if self.out.0.len() > start && !self.accept(b",") {
                return Err(if is_object { "expected `,` or `}`" } else { "expected `,` or `]`" });
            }
            if self.out.0.len() > self.bytes_max {
                return Err(TOO_LARGE);
            }
            let name_bytes = if is_object { self.name()? } else { 0 };
            self.value(depth_max.checked_sub(extra_levels(name_bytes)).ok_or(TOO_DEEP)?)?;
        }
        if is_object {
            self.merge_repeated_names(start);
        }
        self.out.close(start);
        Ok(())
    }

    /// Reads a name, and the colon after it. Returns the length of the name.
    fn name(&mut self) -> Parsed<usize> {
        if self.peek() != Some(b'"') {
            return Err("key must be a string");
        }
        self.out.name(b"");
        let start = self.out.0.len();
        self.characters()?;
        let length = self.out.0.len() - start;
        if length > NAME_BYTES_MAX {
            return Err(NAME_TOO_LONG);
        }
        self.out.close(start);
        if self.accept_after_space(b':') { Ok(length) } else { Err("expected `:`") }
    }

    /// The members of the object begin at `start` of the output.
    fn merge_repeated_names(&mut self, start: usize) {
        let members = Entries::of(JsonKind::Object, &self.out.0[start..]);
        let mut names: Vec<&[u8]> = members.clone().map(|(name, _)| name).collect();
        names.sort_unstable();
        if names.is_sorted_by(|a, b| a < b) {
            return;
        }
        let mut last_values = BTreeMap::new();
        members.clone().for_each(|(name, value)| _ = last_values.insert(name, value));
        let mut merged = Writer(Vec::new());
        for (name, _) in members {
            if let Some(value) = last_values.remove(name) {
                merged.name(name);
                merged.0.extend_from_slice(value);
            }
        }
        self.out.0.truncate(start);
        self.out.0.append(&mut merged.0);
    }

    /// Reads a string with its quotes, and writes its characters.
    fn characters(&mut self) -> Parsed {
        self.at += 1;
        loop {
            let plain = self.skip(|byte| !matches!(byte, b'"' | b'\\' | ..b' '));
            self.out.0.extend_from_slice(plain);
            if self.accept(b"\"") {
                return Ok(());
            } else if self.accept(b"\\") {
                let character = self.escaped()?;
                self.out.0.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            } else if self.rest().is_empty() {
                return Err("EOF while parsing a string");
            } else {
                return Err("control character in a string");
            }
        }
    }

    /// Reads what follows a backslash.
    fn escaped(&mut self) -> Parsed<char> {
        let letter = *self.rest().first().ok_or(INVALID_ESCAPE)?;
        self.at += 1;
        Ok(match letter {
            b'"' | b'\\' | b'/' => letter.into(),
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => {
                let first = self.code_unit()?;
                let second = if first & 0xfc00 == 0xd800 && self.accept(b"\\u") { self.code_unit()? } else { 0 };
                char::decode_utf16([first, second]).next().and_then(Result::ok).ok_or("lone surrogate in an escape")?
            }
            _ => return Err(INVALID_ESCAPE),
        })
    }

    fn code_unit(&mut self) -> Parsed<u16> {
        let digits = self.rest().get(..4).ok_or(INVALID_ESCAPE)?;
        let add = |unit: u16, digit: &u8| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16);
        let unit = digits.iter().try_fold(0, add).ok_or(INVALID_ESCAPE)?;
        self.at += digits.len();
        Ok(unit)
    }

    fn number(&mut self) -> Parsed {
        let start = self.at;
        self.accept(b"-");
        if let [b'0', _, ..] = self.digits()? {
            return Err(INVALID_NUMBER);
        }
        if self.accept(b".") {
            self.digits()?;
        }
        if self.accept(b"e") || self.accept(b"E") {
            _ = self.accept(b"+") || self.accept(b"-");
            self.digits()?;
        }
        let text = &self.text[start..self.at];
        // Only a double has a negative zero.
        let integer = text.parse().ok().filter(|_| text != "-0").and_then(Number::of_integer);
        let number = integer.or_else(|| Number::of_double(text.parse().ok()?));
        self.out.number(number.ok_or("number out of range")?);
        Ok(())
    }

    fn digits(&mut self) -> Parsed<&'a [u8]> {
        let digits = self.skip(|byte| byte.is_ascii_digit());
        if digits.is_empty() { Err(INVALID_NUMBER) } else { Ok(digits) }
    }
}
