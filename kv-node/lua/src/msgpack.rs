//! The library `cmsgpack`: MessagePack, without its types for binary data and extensions.

use std::rc::Rc;

use mlua::{Lua, MultiValue, Result, Table, Value};

use super::arguments::{Arguments, RESULTS_MAX, native};
use super::error::raise;
use super::memory::{Buffer, DECODED_BYTES_MAX};
use super::run::{Run, VALUE_WORK};
use super::values::{self, Key};

/// Tables that are nested deeper are packed as nil.
const PACK_DEPTH_MAX: usize = 16;
/// Deeper lists and maps are refused.
const UNPACK_DEPTH_MAX: usize = 1000;

pub(super) fn library(lua: &Lua, run: &Rc<Run>) -> Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("_NAME", "cmsgpack")?;
    library.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    library.raw_set("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo")?;
    library.raw_set("_DESCRIPTION", "MessagePack C implementation for Lua")?;
    library.raw_set("pack", native(lua, run, pack)?)?;
    library.raw_set("unpack", native(lua, run, |call| unpack(call, None, 0))?)?;
    library.raw_set("unpack_one", native(lua, run, |call| unpack(call, Some(1), optional(call, 2)?))?)?;
    let unpack_limit = |call: &Arguments<'_>| unpack(call, Some(call.integer(2)?), optional(call, 3)?);
    library.raw_set("unpack_limit", native(lua, run, unpack_limit)?)?;
    Ok(library)
}

fn optional(arguments: &Arguments<'_>, number: usize) -> Result<i64> {
    if arguments.has(number) { arguments.integer(number) } else { Ok(0) }
}

/// `cmsgpack.pack(...)`: all values, one after another.
fn pack(arguments: &Arguments<'_>) -> Result<Value> {
    if arguments.count() == 0 {
        return Err(arguments.refuse(0, "MessagePack pack needs input."));
    }
    let mut out = Buffer::new(arguments.lua, arguments.run);
    arguments.values.iter().try_for_each(|value| put(arguments.run, &mut out, value, 0))?;
    out.finish()
}

fn put(run: &Run, out: &mut Buffer<'_>, value: &Value, depth: usize) -> Result<()> {
    match value {
        Value::Boolean(value) => out.push(&[if *value { 0xC3 } else { 0xC2 }]),
        Value::Integer(number) => put_integer(out, *number),
        Value::Number(number) if *number == 0.0 => out.push(&[0]),
        Value::Number(number) if f64::from(*number as f32) == *number => {
            put_number(out, 0xCA, &(*number as f32).to_be_bytes())
        }
        Value::Number(number) => put_number(out, 0xCB, &number.to_be_bytes()),
        Value::String(text) => put_text(out, &text.as_bytes()),
        Value::Table(table) if depth < PACK_DEPTH_MAX => put_table(run, out, table, depth + 1),
        _ => out.push(&[0xC0]),
    }
}

fn put_integer(out: &mut Buffer<'_>, number: i64) -> Result<()> {
    match number {
        -32..=127 => out.push(&[number as u8]),
        128..=0xFF => out.push(&[0xCC, number as u8]),
        0x100..=0xFFFF => put_number(out, 0xCD, &(number as u16).to_be_bytes()),
        0x1_0000..=0xFFFF_FFFF => put_number(out, 0xCE, &(number as u32).to_be_bytes()),
        0x1_0000_0000.. => put_number(out, 0xCF, &number.to_be_bytes()),
        -0x80..-32 => put_number(out, 0xD0, &(number as i8).to_be_bytes()),
        -0x8000..-0x80 => put_number(out, 0xD1, &(number as i16).to_be_bytes()),
        -0x8000_0000..-0x8000 => put_number(out, 0xD2, &(number as i32).to_be_bytes()),
        ..-0x8000_0000 => put_number(out, 0xD3, &number.to_be_bytes()),
    }
}

#[inline]
fn put_number(out: &mut Buffer<'_>, tag: u8, bytes: &[u8]) -> Result<()> {
    out.push_byte(tag)?;
    out.push(bytes)
}

fn put_text(out: &mut Buffer<'_>, text: &[u8]) -> Result<()> {
    match text.len() {
        length @ 0..32 => out.push_byte(0xA0 | length as u8)?,
        length @ 32..0x100 => out.push(&[0xD9, length as u8])?,
        length @ 0x100..0x1_0000 => put_number(out, 0xDA, &(length as u16).to_be_bytes())?,
        length => put_number(out, 0xDB, &(length as u32).to_be_bytes())?,
    }
    out.push(text)
}

fn put_table(run: &Run, out: &mut Buffer<'_>, table: &Table, depth: usize) -> Result<()> {
    // A small table has a header of one byte, which is set afterwards. One key that is no index
    // makes it a map, and the first key of a map is rarely one. A list may still turn out to be a
    // map, so only its plain values are written in advance.
    let start = out.as_bytes().len();
    let mut max = 0;
    let mut count = 0usize;
    let mut written = 0;
    let mut is_list = true;
    let mut is_written = false;
    let lua = out.lua;
    out.push_byte(0)?;
    values::for_each_pair(lua, run, table, depth, |key, value| {
        count += 1;
        match key {
            Key::Any(&Value::Integer(place @ 1..)) if !is_written => {
                max = place.max(max);
                if place == written + 1 && !value.is_table() {
                    written = place;
                    put(run, out, value, depth)?;
                }
            }
            _ => (is_list, is_written) = (false, is_written || count == 1),
        }
        if is_written { put_pair(run, out, key, value, depth) } else { Ok(()) }
    })?;
    is_list &= max == count as i64;
    if is_list {
        (written + 1..=max).try_for_each(|place| put(run, out, &table.raw_get::<Value>(place)?, depth))?;
    } else if !is_written {
        out.truncate(start + 1);
        values::for_each_pair(lua, run, table, depth, |key, value| put_pair(run, out, key, value, depth))?;
    }
    let (small, short, long) = if is_list { (0x90, 0xDC, 0xDD) } else { (0x80, 0xDE, 0xDF) };
    match u16::try_from(count) {
        Ok(count @ 0..16) => out.replace_byte(start, small | count as u8, &[]),
        Ok(count) => out.replace_byte(start, short, &count.to_be_bytes()),
        Err(_) => out.replace_byte(start, long, &(count as u32).to_be_bytes()),
    }
}

fn put_pair(run: &Run, out: &mut Buffer<'_>, key: Key<'_>, value: &Value, depth: usize) -> Result<()> {
    match key {
        Key::Text(text) => put_text(out, text)?,
        Key::Any(key) => put(run, out, key, depth)?,
    }
    put(run, out, value, depth)
}

/// Values from an offset on. With a limit, the offset of the next value goes first; it is -1 after
/// the last.
fn unpack(arguments: &Arguments<'_>, limit: Option<i64>, offset: i64) -> Result<MultiValue> {
    let lua = arguments.lua;
    let text = arguments.string(1)?;
    let text = text.as_bytes();
    let length = text.len();
    if limit.is_some_and(|limit| limit < 0) || offset < 0 {
        let problem = format_args!("Invalid request to unpack with offset of {offset} and limit of {length}.");
        return Err(raise(lua, problem));
    }
    let Some(rest) = text.get(offset as usize..) else {
        return Err(raise(lua, format_args!("Start offset {offset} greater than input length {length}.")));
    };
    let limit = limit.filter(|limit| *limit > 0 || offset > 0);
    let mut input = Input { lua, run: arguments.run, rest };
    let mut values = Vec::new();
    while !input.rest.is_empty() && limit.is_none_or(|limit| (values.len() as i64) < limit) {
        if values.len() == RESULTS_MAX {
            let advice = "use unpack_one or unpack_limit instead.";
            return Err(raise(lua, format_args!("stack overflow (too many return values at once; {advice})")));
        }
        let heap_bytes = input.rest.len().saturating_mul(DECODED_BYTES_MAX);
        values.push(arguments.run.memory.within(lua, heap_bytes, || input.value(0))?);
    }
    if limit.is_some() {
        let next = if input.rest.is_empty() { -1 } else { (length - input.rest.len()) as i64 };
        values.insert(0, Value::Integer(next));
    }
    Ok(MultiValue::from_vec(values))
}

struct Input<'a> {
    lua: &'a Lua,
    run: &'a Run,
    rest: &'a [u8],
}

impl<'a> Input<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8]> {
        let (taken, rest) =
            self.rest.split_at_checked(count).ok_or_else(|| raise(self.lua, "Missing bytes in input."))?;
        self.rest = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        Ok(self.take(N)?.try_into().expect("so many bytes were taken"))
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        self.run.spend(VALUE_WORK)?;
        let [tag] = self.array()?;
        Ok(match tag {
            0..0x80 | 0xE0.. => Value::Integer((tag as i8).into()),
            0x80..0x90 => self.map((tag & 0xF).into(), depth)?,
            0x90..0xA0 => self.list((tag & 0xF).into(), depth)?,
            0xA0..0xC0 => self.text((tag & 0x1F).into())?,
            0xC0 => Value::Nil,
            0xC2 | 0xC3 => Value::Boolean(tag == 0xC3),
            0xCA => Value::Number(f32::from_be_bytes(self.array()?).into()),
            0xCB => Value::Number(f64::from_be_bytes(self.array()?)),
            0xCC => Value::Integer(u8::from_be_bytes(self.array()?).into()),
            0xCD => Value::Integer(u16::from_be_bytes(self.array()?).into()),
            0xCE => Value::Integer(u32::from_be_bytes(self.array()?).into()),
            0xD0 => Value::Integer(i8::from_be_bytes(self.array()?).into()),
            0xD1 => Value::Integer(i16::from_be_bytes(self.array()?).into()),
            0xD2 => Value::Integer(i32::from_be_bytes(self.array()?).into()),
            0xCF | 0xD3 => Value::Integer(i64::from_be_bytes(self.array()?)),
            0xD9 => {
                let [length] = self.array()?;
                self.text(length.into())?
            }
            0xDA..=0xDF => {
                let length = match tag % 2 {
                    0 => u16::from_be_bytes(self.array()?).into(),
                    _ => u32::from_be_bytes(self.array()?),
                } as usize;
                match tag {
                    0xDA | 0xDB => self.text(length)?,
                    0xDC | 0xDD => self.list(length, depth)?,
                    _ => self.map(length, depth)?,
                }
            }
            _ => return Err(raise(self.lua, "Bad data format in input.")),
        })
    }

    /// The next value, if it is a string of less than 32 bytes.
    fn short_text(&mut self) -> Result<Option<&'a [u8]>> {
        let Some(tag @ 0xA0..0xC0) = self.rest.first() else { return Ok(None) };
        self.run.spend(VALUE_WORK)?;
        Ok(Some(&self.take(1 + usize::from(tag & 0x1F))?[1..]))
    }

    fn text(&mut self, length: usize) -> Result<Value> {
        let text = self.take(length)?;
        self.lua.create_string(text).map(Value::String)
    }

    fn table(&self, depth: usize) -> Result<Table> {
        if depth >= UNPACK_DEPTH_MAX {
            return Err(raise(self.lua, "stack overflow (too many nested tables)"));
        }
        self.lua.create_table()
    }

    fn list(&mut self, count: usize, depth: usize) -> Result<Value> {
        let list = self.table(depth)?;
        for place in 1..=count {
            match self.short_text()? {
                Some(text) => list.raw_seti(place, values::text(text))?,
                None => list.raw_seti(place, self.value(depth + 1)?)?,
            }
        }
        Ok(Value::Table(list))
    }

    fn map(&mut self, count: usize, depth: usize) -> Result<Value> {
        let map = self.table(depth)?;
        for _ in 0..count {
            match self.short_text()? {
                Some(key) => match self.short_text()? {
                    Some(text) => map.raw_set(values::text(key), values::text(text))?,
                    None => map.raw_set(values::text(key), self.value(depth + 1)?)?,
                },
                None => map.raw_set(self.value(depth + 1)?, self.value(depth + 1)?)?,
            }
        }
        Ok(Value::Table(map))
    }
}
