//! `cjson.encode`

use mlua::{Error, Result, Table, Value};

use super::{DEPTH_MAX, Invalid, Settings};
use crate::arguments::{Arguments, type_name};
use crate::error::raise;
use crate::memory::Buffer;
use crate::number;
use crate::run::Run;
use crate::values::{Key, for_each_pair};

/// A table with a greater key is an object.
const INDEX_MAX: i64 = i32::MAX as i64;

const IS_ESCAPED: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < 0x80 {
        table[byte as usize] = matches!(byte, b'"' | b'\\' | b'/' | 0..0x20 | 0x7F);
        byte += 1;
    }
    table
};

pub(super) fn encode(settings: &Settings, arguments: &Arguments<'_>) -> Result<Value> {
    let lua = arguments.lua;
    let run = arguments.run;
    let integers_end = 10u64.pow(settings.digits.get() as u32);
    let mut encoder = Encoder { run, settings, integers_end, out: Buffer::new(lua, run), problem: None };
    let encoded = encoder.value(arguments.get(1).unwrap_or(&Value::Nil), 0);
    encoder.problem.take().map_or(encoded, |problem| Err(raise(lua, problem)))?;
    encoder.out.finish()
}

struct Encoder<'a> {
    run: &'a Run,
    settings: &'a Settings,
    /// Smaller integers have all their digits.
    integers_end: u64,
    out: Buffer<'a>,
    /// It is raised at the end: during the walk of a table, the script's line cannot be found.
    problem: Option<String>,
}

/// The keys of a table that may be an array.
#[derive(Clone, Copy, Default)]
struct Places {
    max: i64,
    items: i64,
    /// The first places, which have been written as those of an array.
    written: i64,
    has_other_keys: bool,
}

impl Places {
    fn add(&mut self, key: Key<'_>) {
        match key {
            Key::Any(&Value::Integer(key @ 1..=INDEX_MAX)) => {
                (self.max, self.items) = (key.max(self.max), self.items + 1);
            }
            _ => self.has_other_keys = true,
        }
    }
}

impl Encoder<'_> {
    fn fail<T>(&mut self, problem: String) -> Result<T> {
        self.problem = Some(problem);
        Err(Error::runtime(""))
    }

    fn refuse<T>(&mut self, value: &Value, problem: &str) -> Result<T> {
        self.fail(format!("Cannot serialise {}: {problem}", type_name(value)))
    }

    fn value(&mut self, value: &Value, depth: i64) -> Result<()> {
        match value {
            value if value.is_nil() || value.is_null() => self.out.push(b"null"),
            Value::Boolean(value) => self.out.push(if *value { b"true" } else { b"false" }),
            Value::Integer(integer) if integer.unsigned_abs() < self.integers_end => {
                self.out.push(itoa::Buffer::new().format(*integer).as_bytes())
            }
            Value::Integer(integer) => self.number(value, *integer as f64),
            Value::Number(number) => self.number(value, *number),
            Value::String(text) => self.string(&text.as_bytes()),
            Value::Table(table) => self.table(table, depth + 1),
            other => self.refuse(other, "type not supported"),
        }
    }

    fn number(&mut self, value: &Value, number: f64) -> Result<()> {
        if !number.is_finite() {
            match self.settings.encode_invalid.get() {
                Invalid::Refuse => return self.refuse(value, "must not be NaN or Inf"),
                Invalid::Null => return self.out.push(b"null"),
                Invalid::Accept if number.is_nan() => return self.out.push(b"nan"),
                Invalid::Accept => {}
            }
        }
        self.out.push(number::general(number, self.settings.digits.get() as usize).as_bytes())
    }

    fn string(&mut self, mut text: &[u8]) -> Result<()> {
        self.out.push_byte(b'"')?;
        while let Some(plain) = text.iter().position(|byte| IS_ESCAPED[usize::from(*byte)]) {
            self.out.push(&text[..plain])?;
            match text[plain] {
                byte @ (b'"' | b'\\' | b'/') => self.out.push(&[b'\\', byte]),
                0x08 => self.out.push(b"\\b"),
                0x0C => self.out.push(b"\\f"),
                b'\n' => self.out.push(b"\\n"),
                b'\r' => self.out.push(b"\\r"),
                b'\t' => self.out.push(b"\\t"),
                byte => self.out.push(format!("\\u{byte:04x}").as_bytes()),
            }?;
            text = &text[plain + 1..];
        }
        self.out.push(text)?;
        self.out.push_byte(b'"')
    }

    fn table(&mut self, table: &Table, depth: i64) -> Result<()> {
        if depth > self.settings.encode_depth_max.get().min(DEPTH_MAX) {
            return self.fail(format!("Cannot serialise, excessive nesting ({depth})"));
        }
        // One key that is no index makes it an object, and the first key of an object is rarely
        // one.
        let start = self.out.as_bytes().len();
        let mut places = Places::default();
        let mut is_object = false;
        for_each_pair(self.out.lua, self.run, table, depth as usize, |key, value| {
            let is_first = places.items == 0 && !is_object;
            is_object |= is_first && !matches!(key, Key::Any(Value::Integer(1..=INDEX_MAX)));
            if is_object {
                return self.member(key, value, is_first, depth);
            }
            places.add(key);
            // It may still turn out to be an object, so only plain values are written in advance.
            let is_next = matches!(key, Key::Any(&Value::Integer(place)) if place == places.written + 1);
            if is_next && matches!(value, Value::Boolean(_) | Value::Integer(_) | Value::String(_)) {
                places.written += 1;
                self.item(places.written, value, depth)?;
            }
            Ok(())
        })?;
        if is_object {
            return self.out.push(b"}");
        }
        match self.length(table, places)? {
            0 => {
                self.out.truncate(start);
                self.object(table, depth)
            }
            length => {
                for place in places.written + 1..=length {
                    self.item(place, &table.raw_get::<Value>(place)?, depth)?;
                }
                self.out.push(b"]")
            }
        }
    }

    fn item(&mut self, place: i64, value: &Value, depth: i64) -> Result<()> {
        self.out.push_byte(if place == 1 { b'[' } else { b',' })?;
        self.value(value, depth)
    }

    /// How many places the table has as an array; 0 if it is an object.
    fn length(&mut self, table: &Table, Places { max, items, has_other_keys, .. }: Places) -> Result<i64> {
        let ratio = self.settings.sparse_ratio.get();
        if has_other_keys {
            Ok(0)
        } else if ratio > 0 && max > items * ratio && max > self.settings.sparse_safe.get() {
            if self.settings.sparse_convert.get() {
                Ok(0)
            } else {
                self.refuse(&Value::Table(table.clone()), "excessively sparse array")
            }
        } else {
            Ok(max)
        }
    }

    fn object(&mut self, table: &Table, depth: i64) -> Result<()> {
        let mut is_first = true;
        for_each_pair(self.out.lua, self.run, table, depth as usize, |key, value| {
            self.member(key, value, std::mem::take(&mut is_first), depth)
        })?;
        self.out.push(if is_first { b"{}" } else { b"}" })
    }

    fn member(&mut self, key: Key<'_>, value: &Value, is_first: bool, depth: i64) -> Result<()> {
        self.out.push_byte(if is_first { b'{' } else { b',' })?;
        match key {
            Key::Text(text) => self.string(text)?,
            Key::Any(Value::String(text)) => self.string(&text.as_bytes())?,
            Key::Any(key @ (Value::Integer(_) | Value::Number(_))) => {
                self.out.push_byte(b'"')?;
                self.value(key, depth)?;
                self.out.push_byte(b'"')?;
            }
            Key::Any(key) => return self.refuse(key, "table key must be a number or string"),
        }
        self.out.push_byte(b':')?;
        self.value(value, depth)
    }
}
