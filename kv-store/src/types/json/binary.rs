//! The binary form of a JSON value. Each value has exactly one.
//!
//! ```text
//! value := 0 (null) | 1 (false) | 2 (true) | 3 integer:signed | 4 double | double
//!        | 5 bytes(text) | 6 bytes(value*) | 7 bytes((bytes(name)  value)*)
//! slot  := value | 8 id:varint
//! ```
//!
//! A double is big-endian and finite. It has its tag only if its first byte is below 16, as that of
//! zero is; so nearly every double takes eight bytes. A *slot* holds a child of a
//! [node](super::node): a small one itself, or the id of a large one.

use std::cmp::Ordering;

use super::{DEPTH_MAX, NAME_BYTES_MAX, extra_levels};
use crate::base::wire::{Reader, Sink};

const NULL: u8 = 0;
const FALSE: u8 = 1;
const TRUE: u8 = 2;
const INTEGER: u8 = 3;
const DOUBLE: u8 = 4;
const STRING: u8 = 5;
const ARRAY: u8 = 6;
const OBJECT: u8 = 7;
const NODE: u8 = 8;
const TAGS_END: u8 = 16;

/// The type of a JSON value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "JSON defines them")]
pub enum JsonKind {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

/// A JSON number: an integer from `i64::MIN` to `u64::MAX`, or a finite double. `1` and `1.0` are
/// not equal.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Number(Exact);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Exact {
    Integer(i128),
    Double(f64),
}

impl Eq for Number {}

impl From<i64> for Number {
    fn from(integer: i64) -> Number {
        Number(Exact::Integer(integer.into()))
    }
}

impl Number {
    /// `None` if the integer is out of range.
    pub fn of_integer(integer: i128) -> Option<Number> {
        (i128::from(i64::MIN)..=u64::MAX.into()).contains(&integer).then_some(Number(Exact::Integer(integer)))
    }

    /// `None` unless the double is finite.
    pub fn of_double(double: f64) -> Option<Number> {
        double.is_finite().then_some(Number(Exact::Double(double)))
    }

    /// `None` for a double, even if it has no fraction.
    pub fn integer(self) -> Option<i128> {
        if let Exact::Integer(integer) = self.0 { Some(integer) } else { None }
    }

    /// The nearest double.
    pub fn to_double(self) -> f64 {
        match self.0 {
            Exact::Integer(integer) => integer as f64,
            Exact::Double(double) => double,
        }
    }

    /// Compares the values, so that `1` equals `1.0`.
    pub fn compare(self, other: Number) -> Ordering {
        let exact = |number: Number| number.integer().unwrap_or(number.to_double() as i128);
        let rounded = self.to_double().partial_cmp(&other.to_double()).expect("both are finite");
        rounded.then(exact(self).cmp(&exact(other)))
    }

    pub(super) fn write(self, out: &mut impl Sink) {
        match self.0 {
            Exact::Integer(integer) => out.byte(INTEGER).signed128(integer),
            Exact::Double(double) if double.to_be_bytes()[0] < TAGS_END => out.byte(DOUBLE).put(&double.to_be_bytes()),
            Exact::Double(double) => out.put(&double.to_be_bytes()),
        }
    }
}

/// The beginning of a slot. A string, array or object comes with the bytes of its content.
#[derive(Clone, Copy)]
pub(super) enum Token<'a> {
    Null,
    Boolean(bool),
    Number(Number),
    Content(JsonKind, &'a [u8]),
    Node(u64),
}

impl<'a> Token<'a> {
    /// Reads a slot that is known to be valid.
    pub(super) fn of(slot: &'a [u8]) -> Token<'a> {
        Token::read(&mut Reader::new(slot)).expect("the slot is valid")
    }

    pub(super) fn read(reader: &mut Reader<'a>) -> Option<Token<'a>> {
        let double = |bytes| Number::of_double(f64::from_be_bytes(bytes)).map(Token::Number);
        match reader.u8()? {
            NULL => Some(Token::Null),
            tag @ (FALSE | TRUE) => Some(Token::Boolean(tag == TRUE)),
            INTEGER => Number::of_integer(reader.signed128()?).map(Token::Number),
            DOUBLE => double(reader.array().filter(|bytes| bytes[0] < TAGS_END)?),
            STRING => Some(Token::Content(JsonKind::String, read_bytes(reader)?)),
            ARRAY => Some(Token::Content(JsonKind::Array, read_bytes(reader)?)),
            OBJECT => Some(Token::Content(JsonKind::Object, read_bytes(reader)?)),
            NODE => reader.varint().map(Token::Node),
            first if first < TAGS_END => None,
            first => {
                let mut bytes = [first; 8];
                bytes[1..].copy_from_slice(reader.bytes(7)?);
                double(bytes)
            }
        }
    }
}

pub(super) fn read_bytes<'a>(reader: &mut Reader<'a>) -> Option<&'a [u8]> {
    let length = reader.varint_u32()?;
    reader.bytes(length as usize)
}

/// Takes `bytes(x)` from the front, and returns `x`.
pub(super) fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut reader = Reader::new(rest);
    let bytes = read_bytes(&mut reader)?;
    *rest = &rest[rest.len() - reader.remaining()..];
    Some(bytes)
}

/// Takes a valid slot from the front, without reading what is in it.
pub(super) fn take_slot<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (tag, mut after) = rest.split_first()?;
    let length = match *tag {
        NULL | FALSE | TRUE => 1,
        INTEGER | NODE => 2 + after.iter().position(|byte| *byte < 0x80)?,
        DOUBLE => 9,
        STRING | ARRAY | OBJECT => take_bytes(&mut after).map(|_| rest.len() - after.len())?,
        _ => 8,
    };
    rest.split_off(..length)
}

/// The slots in the content of an array or object, each with its name. Those of an array have an
/// empty one.
#[derive(Clone)]
pub(super) struct Entries<'a> {
    pub(super) rest: &'a [u8],
    has_names: bool,
}

impl<'a> Entries<'a> {
    /// A string has no entries.
    pub(super) fn of(kind: JsonKind, content: &'a [u8]) -> Entries<'a> {
        Entries { rest: if kind == JsonKind::String { b"" } else { content }, has_names: kind == JsonKind::Object }
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let name = if self.has_names { take_bytes(&mut self.rest)? } else { b"" };
        Some((name, take_slot(&mut self.rest)?))
    }
}

/// The tag of a string, array or object.
pub(super) fn tag_of(kind: JsonKind) -> u8 {
    match kind {
        JsonKind::String => STRING,
        JsonKind::Array => ARRAY,
        JsonKind::Object => OBJECT,
        JsonKind::Null | JsonKind::Boolean | JsonKind::Number => unreachable!("it has no content"),
    }
}

pub(super) fn write_node_slot(id: u64, out: &mut Vec<u8>) {
    out.byte(NODE).varint(id);
}

/// The string, array or object whose content is these parts.
pub(super) fn joined(kind: JsonKind, parts: &[&[u8]]) -> Vec<u8> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let mut value = Vec::with_capacity(length + 6);
    value.byte(tag_of(kind)).varint(length as u64);
    parts.iter().for_each(|part| value.put(part));
    value
}

/// A value in its binary form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binary(pub(super) Vec<u8>);

/// A borrowed [`Binary`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BinaryRef<'a>(pub(super) &'a [u8]);

impl Binary {
    /// The value that `write` writes. It must write exactly one.
    pub fn of(write: impl FnOnce(&mut Writer)) -> Binary {
        let mut writer = Writer(Vec::new());
        write(&mut writer);
        Binary(writer.0)
    }

    /// Borrows the value.
    pub fn as_ref(&self) -> BinaryRef<'_> {
        BinaryRef(&self.0)
    }
}

impl<'a> BinaryRef<'a> {
    /// `None` unless the bytes are one value. It may be an array of values of the greatest depth.
    pub fn new(bytes: &'a [u8]) -> Option<BinaryRef<'a>> {
        let mut reader = Reader::new(bytes);
        checked_depth(&mut reader, DEPTH_MAX + 1)?;
        (reader.remaining() == 0).then_some(BinaryRef(bytes))
    }

    /// The encoded value.
    pub fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// Its levels, as [`DEPTH_MAX`] counts them.
    pub(super) fn depth(self) -> usize {
        checked_depth(&mut Reader::new(self.0), DEPTH_MAX + 1).unwrap_or(usize::MAX)
    }
}

/// Reads a value, and returns its depth. `None` if it is invalid or too deep.
fn checked_depth(reader: &mut Reader<'_>, depth_max: usize) -> Option<usize> {
    let (kind, content) = match Token::read(reader)? {
        Token::Null | Token::Boolean(_) | Token::Number(_) => return Some(0),
        Token::Content(JsonKind::String, text) => return str::from_utf8(text).ok().map(|_| 0),
        Token::Content(kind, content) => (kind, content),
        Token::Node(_) => return None,
    };
    let inner_depth_max = depth_max.checked_sub(1)?;
    let mut inner = Reader::new(content);
    let mut deepest = 0;
    while inner.remaining() > 0 {
        let name = if kind == JsonKind::Object { read_bytes(&mut inner)? } else { b"" };
        if name.len() > NAME_BYTES_MAX || str::from_utf8(name).is_err() {
            return None;
        }
        let extra = extra_levels(name.len());
        deepest = deepest.max(extra + checked_depth(&mut inner, inner_depth_max.checked_sub(extra)?)?);
    }
    Some(deepest + 1)
}

/// Writes values in their binary form: see [`Binary::of`].
#[derive(Debug)]
pub struct Writer(pub(super) Vec<u8>);

impl Writer {
    /// Writes `null`.
    pub fn null(&mut self) {
        self.0.push(NULL);
    }

    /// Writes `true` or `false`.
    pub fn boolean(&mut self, boolean: bool) {
        self.0.push(if boolean { TRUE } else { FALSE });
    }

    /// Writes a number.
    pub fn number(&mut self, number: Number) {
        number.write(&mut self.0);
    }

    /// Writes a string, which must be UTF-8.
    pub fn string(&mut self, text: &[u8]) {
        self.0.byte(STRING).bytes(text);
    }

    /// Writes a whole value.
    pub fn binary(&mut self, value: BinaryRef<'_>) {
        self.0.put(value.0);
    }

    /// Writes the name before the value of a member. The names of an object must be distinct.
    pub fn name(&mut self, name: &[u8]) {
        self.0.bytes(name);
    }

    /// Writes an array or object with the entries that `write` writes.
    pub fn container<T>(&mut self, kind: JsonKind, write: impl FnOnce(&mut Writer) -> T) -> T {
        let start = self.open(kind);
        let result = write(self);
        self.close(start);
        result
    }

    /// Begins a value with content, and returns where that starts.
    pub(super) fn open(&mut self, kind: JsonKind) -> usize {
        self.0.put(&[tag_of(kind), 0]);
        self.0.len()
    }

    /// Fills in the length of the content. That is moved if the length needs more than one byte.
    pub(super) fn close(&mut self, start: usize) {
        let length = self.0.len() - start;
        if length < 0x80 {
            self.0[start - 1] = length as u8;
        } else {
            let mut encoded = Vec::new();
            encoded.varint(length as u64);
            self.0.splice(start - 1..start, encoded);
        }
    }
}
