//! `cjson.decode`
//!
//! It accepts a little more than JSON: control characters in strings, numbers as C reads them, and
//! with them infinity and NaN.

use std::borrow::Cow;

use mlua::{Either, Error, Lua, Result, Value};

use super::{DEPTH_MAX, Settings};
use crate::arguments::Arguments;
use crate::error::raise;
use crate::memory::DECODED_BYTES_MAX;
use crate::run::{Run, VALUE_WORK};
use crate::values::{self, Text};

pub(super) fn decode(settings: &Settings, arguments: &Arguments<'_>) -> Result<Value> {
    let text = arguments.string(1)?;
    let text = text.as_bytes();
    if matches!(&text[..], [0, _, ..] | [_, 0, ..]) {
        return Err(raise(arguments.lua, "JSON parser does not support UTF-16 or UTF-32"));
    }
    // For the strings, before they become values.
    let _reservation = arguments.run.memory.reserve(arguments.lua, text.len())?;
    let mut decoder = Decoder { lua: arguments.lua, run: arguments.run, settings, text: &text, position: 0, depth: 0 };
    let first = decoder.next();
    let heap_bytes = text.len().saturating_mul(DECODED_BYTES_MAX);
    let value = arguments.run.memory.within(arguments.lua, heap_bytes, || decoder.value(&first))?;
    match decoder.next() {
        (Token::End, _) => Ok(value),
        other => Err(decoder.unexpected("the end", &other)),
    }
}

enum Token<'a> {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    String(Cow<'a, [u8]>),
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    /// Not a token, with the reason.
    Invalid(&'static str),
}

impl Token<'_> {
    /// The name in error texts.
    fn name(&self) -> &'static str {
        match self {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ArrayBegin => "T_ARR_BEGIN",
            Token::ArrayEnd => "T_ARR_END",
            Token::String(_) => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::Invalid(reason) => reason,
        }
    }
}

/// A token, and the position to name if it is not expected.
type Found<'a> = (Token<'a>, usize);

struct Decoder<'a> {
    lua: &'a Lua,
    run: &'a Run,
    settings: &'a Settings,
    text: &'a [u8],
    position: usize,
    depth: i64,
}

impl<'a> Decoder<'a> {
    fn unexpected(&self, expected: &str, (token, position): &Found<'_>) -> Error {
        let found = token.name();
        raise(self.lua, format_args!("Expected {expected} but found {found} at character {}", position + 1))
    }

    fn next(&mut self) -> Found<'a> {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.text.get(self.position) {
            self.position += 1;
        }
        let start = self.position;
        let simple = match self.text.get(start) {
            None | Some(0) => return (Token::End, start),
            Some(b'{') => Token::ObjectBegin,
            Some(b'}') => Token::ObjectEnd,
            Some(b'[') => Token::ArrayBegin,
            Some(b']') => Token::ArrayEnd,
            Some(b':') => Token::Colon,
            Some(b',') => Token::Comma,
            Some(b'"') => return self.string().map_or_else(|invalid| invalid, |text| (Token::String(text), start)),
            Some(_) => return (self.word(), start),
        };
        self.position += 1;
        (simple, start)
    }

    /// A number, or a word such as `true`.
    fn word(&mut self) -> Token<'a> {
        let rest = &self.text[self.position..];
        if let Some((number, length)) = small_integer(rest) {
            self.position += length;
            return Token::Number(number);
        }
        for (word, token) in [("true", Token::Boolean(true)), ("false", Token::Boolean(false)), ("null", Token::Null)] {
            if rest.starts_with(word.as_bytes()) {
                self.position += word.len();
                return token;
            }
        }
        let is_usual = matches!(rest[0], b'-' | b'0'..=b'9');
        let accepts_all = self.settings.decode_invalid.get();
        match (is_usual, is_not_json(rest)) {
            (true, true) if !accepts_all => Token::Invalid("invalid number"),
            (false, false) => Token::Invalid("invalid token"),
            (false, true) if !accepts_all => Token::Invalid("invalid token"),
            _ => match leading_number(rest) {
                Some((number, length)) => {
                    self.position += length;
                    Token::Number(number)
                }
                None => Token::Invalid("invalid number"),
            },
        }
    }

    fn string(&mut self) -> std::result::Result<Cow<'a, [u8]>, Found<'a>> {
        self.position += 1;
        let rest = &self.text[self.position..];
        if let Some(end) =
            rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0)).filter(|end| rest[*end] == b'"')
        {
            self.position += end + 1;
            return Ok(Cow::Borrowed(&rest[..end]));
        }
        let mut text = Vec::new();
        loop {
            let rest = &self.text[self.position..];
            let invalid = |reason| Err((Token::Invalid(reason), self.position));
            let (bytes, length): (&[u8], usize) = match rest {
                [b'"', ..] => {
                    self.position += 1;
                    return Ok(text.into());
                }
                [] | [0, ..] => return invalid("unexpected end of string"),
                [b'\\', b'u', digits @ ..] => {
                    let Some((character, length)) = unicode(digits) else {
                        return invalid("invalid unicode escape code");
                    };
                    text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                    (b"", 2 + length)
                }
                [b'\\', escaped, ..] => match escaped {
                    b'"' | b'\\' | b'/' => (&rest[1..2], 2),
                    b'b' => (b"\x08", 2),
                    b'f' => (b"\x0C", 2),
                    b'n' => (b"\n", 2),
                    b'r' => (b"\r", 2),
                    b't' => (b"\t", 2),
                    _ => return invalid("invalid escape code"),
                },
                [b'\\'] => return invalid("invalid escape code"),
                _ => {
                    let length = rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0)).unwrap_or(rest.len());
                    (&rest[..length], length)
                }
            };
            text.extend_from_slice(bytes);
            self.position += length;
        }
    }

    fn value(&mut self, found: &Found<'_>) -> Result<Value> {
        self.run.spend(VALUE_WORK)?;
        match found.0 {
            Token::String(ref text) => self.lua.create_string(&**text).map(Value::String),
            Token::Number(number) => Ok(Value::Number(number)),
            Token::Boolean(value) => Ok(Value::Boolean(value)),
            Token::Null => Ok(Value::NULL),
            Token::ObjectBegin => self.nested(Decoder::object),
            Token::ArrayBegin => self.nested(Decoder::array),
            _ => Err(self.unexpected("value", found)),
        }
    }

    /// A value to store in a table. A string is stored without a reference for it.
    #[inline(always)]
    fn item<'f>(&mut self, found: &'f Found<'_>) -> Result<Either<Text<'f>, Value>> {
        let Token::String(text) = &found.0 else { return self.value(found).map(Either::Right) };
        self.run.spend(VALUE_WORK)?;
        Ok(Either::Left(values::text(text)))
    }

    fn nested(&mut self, parse: fn(&mut Self) -> Result<Value>) -> Result<Value> {
        self.depth += 1;
        if self.depth > self.settings.decode_depth_max.get().min(DEPTH_MAX) {
            let depth = self.depth;
            let position = self.position;
            let problem = format_args!("Found too many nested data structures ({depth}) at character {position}");
            return Err(raise(self.lua, problem));
        }
        let value = parse(self);
        self.depth -= 1;
        value
    }

    fn object(&mut self) -> Result<Value> {
        let object = self.lua.create_table()?;
        let mut found = self.next();
        if matches!(found.0, Token::ObjectEnd) {
            return Ok(Value::Table(object));
        }
        loop {
            let Token::String(key) = found.0 else { return Err(self.unexpected("object key string", &found)) };
            let colon = self.next();
            if !matches!(colon.0, Token::Colon) {
                return Err(self.unexpected("colon", &colon));
            }
            let first = self.next();
            object.raw_set(values::text(&key), self.item(&first)?)?;
            let after = self.next();
            match after.0 {
                Token::ObjectEnd => return Ok(Value::Table(object)),
                Token::Comma => found = self.next(),
                _ => return Err(self.unexpected("comma or object end", &after)),
            }
        }
    }

    fn array(&mut self) -> Result<Value> {
        let array = self.lua.create_table()?;
        let mut found = self.next();
        if matches!(found.0, Token::ArrayEnd) {
            return Ok(Value::Table(array));
        }
        for position in 1.. {
            array.raw_seti(position, self.item(&found)?)?;
            let after = self.next();
            match after.0 {
                Token::ArrayEnd => break,
                Token::Comma => found = self.next(),
                _ => return Err(self.unexpected("comma or array end", &after)),
            }
        }
        Ok(Value::Table(array))
    }
}

/// The character of an escape code after `\u`, and the length of the code. Two of them can be one
/// character.
fn unicode(text: &[u8]) -> Option<(char, usize)> {
    let digits = |text: &[u8]| {
        let digits = text.get(..4).filter(|digits| digits.iter().all(u8::is_ascii_hexdigit))?;
        u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
    };
    let first = digits(text)?;
    match char::from_u32(first.into()) {
        Some(character) => Some((character, 4)),
        None => {
            let second = digits(text[4..].strip_prefix(b"\\u")?)?;
            Some((char::decode_utf16([first, second]).next()?.ok()?, 10))
        }
    }
}

/// The usual number: a positive integer that a double holds exactly. With its length.
fn small_integer(text: &[u8]) -> Option<(f64, usize)> {
    let length = text.iter().take(16).position(|byte| !byte.is_ascii_digit())?;
    let is_whole = length > 0 && text[0] != b'0' && !matches!(text[length], b'.' | b'e' | b'E');
    let number = || text[..length].iter().fold(0, |number, digit| number * 10 + i64::from(digit - b'0'));
    is_whole.then(|| (number() as f64, length))
}

/// Whether this is a number that C reads and JSON does not have.
fn is_not_json(text: &[u8]) -> bool {
    let number = text.strip_prefix(b"-").unwrap_or(text);
    match number {
        [b'+', ..] => text.len() == number.len(),
        [b'0', b'x' | b'X' | b'0'..=b'9', ..] => true,
        _ => number.get(..3).is_some_and(|word| [b"inf", b"nan"].iter().any(|name| word.eq_ignore_ascii_case(*name))),
    }
}

/// The number at the beginning of a text, as C's `strtod` reads it, and its length.
fn leading_number(text: &[u8]) -> Option<(f64, usize)> {
    let sign_length = usize::from(matches!(text.first(), Some(b'-' | b'+')));
    let sign = if text.first() == Some(&b'-') { -1.0 } else { 1.0 };
    let number = &text[sign_length..];
    for (name, value) in [("infinity", f64::INFINITY), ("inf", f64::INFINITY), ("nan", f64::NAN)] {
        if number.get(..name.len()).is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes())) {
            return Some((sign * value, sign_length + name.len()));
        }
    }
    if let [b'0', b'x' | b'X', digits @ ..] = number {
        let count = digits.iter().take_while(|digit| digit.is_ascii_hexdigit()).count();
        if count > 0 {
            let value = digits[..count].iter().fold(0.0, |value, digit| {
                value * 16.0 + f64::from(char::from(*digit).to_digit(16).unwrap_or_default())
            });
            return Some((sign * value, sign_length + 2 + count));
        }
    }
    let digits_from = |start: usize| number[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let whole = digits_from(0);
    let mut length = whole;
    if number.get(whole) == Some(&b'.') {
        let fraction = digits_from(whole + 1);
        if whole + fraction > 0 {
            length = whole + 1 + fraction;
        }
    }
    if length == 0 {
        return None;
    }
    if let Some(b'e' | b'E') = number.get(length) {
        let signed = length + 1 + usize::from(matches!(number.get(length + 1), Some(b'-' | b'+')));
        let exponent = if signed <= number.len() { digits_from(signed) } else { 0 };
        if exponent > 0 {
            length = signed + exponent;
        }
    }
    let value: f64 = std::str::from_utf8(&number[..length]).ok()?.parse().ok()?;
    Some((sign * value, sign_length + length))
}
