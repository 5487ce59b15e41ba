//! Replies as values of Lua, and the other way.
//!
//! | reply | in a script | after `redis.setresp(3)` |
//! |---|---|---|
//! | text, number, list | string, number, table | the same |
//! | `OK`, an error | `{ok = ...}`, `{err = ...}` | the same |
//! | null | `false` | `nil` |
//! | boolean | number | boolean |
//! | map, set | list | `{map = {...}}`, `{set = {x = true, ...}}` |
//! | double, big number | string | `{double = ...}`, `{big_number = ...}` |
//! | verbatim text | string | `{verbatim_string = {format = ..., string = ...}}` |

use std::borrow::Cow;
use std::cell::Cell;

use bytes::Bytes;
use kv_node_resp::{Frame, Protocol};
use mlua::{Lua, LuaString, Result, Table, Value};

use super::error::{lossy, shortened};
use super::memory::out_of_memory;
use super::number;
use super::run::{Run, VALUE_WORK};

/// The deepest tables that a reply may have.
const DEPTH_MAX: usize = 200;

/// Where a value stands in a reply.
#[derive(Clone, Copy)]
struct ReplyPosition<'a> {
    run: &'a Run,
    depth: usize,
    /// The length of the reply so far, as it is in memory.
    bytes: &'a Cell<usize>,
}

impl ReplyPosition<'_> {
    /// Within a table at this place.
    fn inner(self) -> Result<Self> {
        self.run.check()?;
        Ok(ReplyPosition { depth: self.depth + 1, ..self })
    }

    /// The reply grows by so many bytes.
    fn add(self, bytes: usize) -> Result<()> {
        self.bytes.update(|total| total + bytes);
        if self.bytes.get() > self.run.memory.output_bytes_max() {
            return Err(out_of_memory());
        }
        self.run.spend(bytes)
    }

    fn copy(self, text: &LuaString) -> Result<Bytes> {
        let text = text.as_bytes();
        self.add(text.len()).map(|()| Bytes::copy_from_slice(&text))
    }

    fn text(self, text: &LuaString) -> Result<String> {
        let text = lossy(&text.as_bytes());
        self.add(text.len()).map(|()| text)
    }
}

/// The fields that give a table another meaning than a list.
pub(super) struct Names {
    err: LuaString,
    ok: LuaString,
    double: LuaString,
    map: LuaString,
    set: LuaString,
    big_number: LuaString,
    verbatim: LuaString,
    string: LuaString,
    format: LuaString,
}

impl Names {
    pub(super) fn new(lua: &Lua) -> Result<Names> {
        Ok(Names {
            err: lua.create_string("err")?,
            ok: lua.create_string("ok")?,
            double: lua.create_string("double")?,
            map: lua.create_string("map")?,
            set: lua.create_string("set")?,
            big_number: lua.create_string("big_number")?,
            verbatim: lua.create_string("verbatim_string")?,
            string: lua.create_string("string")?,
            format: lua.create_string("format")?,
        })
    }

    /// The reply to a command.
    pub(super) fn to_lua(&self, lua: &Lua, reply: Frame, run: &Run) -> Result<Value> {
        run.spend(VALUE_WORK)?;
        let is_new = run.protocol.get() == Protocol::Resp3;
        let list = |items: Vec<Frame>| {
            let table = lua.create_table_with_capacity(items.len(), 0)?;
            for (position, item) in items.into_iter().enumerate() {
                table.raw_seti(position + 1, self.to_lua(lua, item, run)?)?;
            }
            Ok(Value::Table(table))
        };
        match reply {
            Frame::Simple(text) => self.wrap(lua, &self.ok, lua.create_string(&*text)?),
            Frame::Error(text) => self.wrap(lua, &self.err, lua.create_string(&*text)?),
            Frame::Refused(refusal) => self.wrap(lua, &self.err, lua.create_string(refusal.to_string())?),
            Frame::Integer(number) => Ok(Value::Integer(number)),
            Frame::Bulk(text) => lua.create_string(text).map(Value::String),
            Frame::Null | Frame::NullArray => Ok(if is_new { Value::Nil } else { Value::Boolean(false) }),
            Frame::Array(items) => list(items),
            Frame::Set(items) if is_new => {
                let set = lua.create_table()?;
                for item in items {
                    set.raw_set(self.to_lua(lua, item, run)?, true)?;
                }
                self.wrap(lua, &self.set, set)
            }
            Frame::Set(items) => list(items),
            Frame::Map(pairs) | Frame::Named(pairs) if is_new => {
                let map = lua.create_table()?;
                for (key, value) in pairs {
                    map.raw_set(self.to_lua(lua, key, run)?, self.to_lua(lua, value, run)?)?;
                }
                self.wrap(lua, &self.map, map)
            }
            Frame::Pairs(pairs) if is_new => {
                list(pairs.into_iter().map(|stored| Frame::Array(<[_; 2]>::from(stored).into())).collect())
            }
            Frame::Named(pairs) => {
                list(pairs.into_iter().map(|stored| Frame::Array(<[_; 2]>::from(stored).into())).collect())
            }
            Frame::Map(pairs) | Frame::Pairs(pairs) => {
                list(pairs.into_iter().flat_map(|(key, value)| [key, value]).collect())
            }
            Frame::Boolean(value) if is_new => Ok(Value::Boolean(value)),
            Frame::Boolean(value) => Ok(Value::Integer(value.into())),
            Frame::Double(text) if is_new => self.wrap(lua, &self.double, text.parse::<f64>().unwrap_or(f64::NAN)),
            Frame::BigNumber(text) if is_new => self.wrap(lua, &self.big_number, lua.create_string(&*text)?),
            Frame::Double(text) | Frame::BigNumber(text) => lua.create_string(&*text).map(Value::String),
            Frame::Verbatim { format, text } if is_new => {
                let verbatim = lua.create_table()?;
                verbatim.raw_set(&self.format, lua.create_string(format)?)?;
                verbatim.raw_set(&self.string, lua.create_string(text)?)?;
                self.wrap(lua, &self.verbatim, verbatim)
            }
            Frame::Verbatim { text, .. } => lua.create_string(text).map(Value::String),
            Frame::Several(_) | Frame::Push(_) => unreachable!("only commands on the connection have several replies"),
            Frame::Encoded(_) => unreachable!("commands within scripts run on this node"),
            other => unreachable!("scripts have no conversion for {other:?}"),
        }
    }

    fn wrap(&self, lua: &Lua, name: &LuaString, value: impl mlua::IntoLua) -> Result<Value> {
        let table = lua.create_table_with_capacity(0, 1)?;
        table.raw_set(name, value)?;
        Ok(Value::Table(table))
    }

    /// What a script has returned, as the reply to its client.
    pub(super) fn to_reply(&self, value: &Value, run: &Run) -> Result<Frame> {
        self.to_frame(value, ReplyPosition { run, depth: 0, bytes: &Cell::new(0) })
    }

    fn to_frame(&self, value: &Value, at: ReplyPosition<'_>) -> Result<Frame> {
        at.add(size_of::<Frame>())?;
        Ok(match value {
            Value::String(text) => Frame::Bulk(at.copy(text)?),
            Value::Integer(number) => Frame::Integer(*number),
            Value::Number(number) => Frame::Integer(number::truncated(*number)),
            Value::Boolean(value) if at.run.protocol.get() == Protocol::Resp3 => Frame::Boolean(*value),
            Value::Boolean(true) => Frame::Integer(1),
            Value::Table(_) if at.depth == DEPTH_MAX => Frame::error("ERR reached lua stack limit"),
            Value::Table(table) => {
                let within = at.inner()?;
                match self.special(table, within)? {
                    Some(frame) => frame,
                    None => self.list(table, within)?,
                }
            }
            _ => Frame::Null,
        })
    }

    /// The items up to the first that is missing.
    fn list(&self, table: &Table, at: ReplyPosition<'_>) -> Result<Frame> {
        let mut items = Vec::new();
        loop {
            match table.raw_get::<Value>(items.len() + 1)? {
                Value::Nil => return Ok(Frame::Array(items)),
                item => items.push(self.to_frame(&item, at)?),
            }
        }
    }

    /// The reply for a table that is no list.
    fn special(&self, table: &Table, at: ReplyPosition<'_>) -> Result<Option<Frame>> {
        let text = |name: &LuaString| match table.raw_get::<Value>(name) {
            Ok(Value::String(text)) => Some(text),
            _ => None,
        };
        let inner = |name: &LuaString| match table.raw_get::<Value>(name) {
            Ok(Value::Table(table)) => Some(table),
            _ => None,
        };
        if let Some(text) = text(&self.err) {
            return one_line(&text, at, (b'-', Frame::Error)).map(Some);
        }
        if let Some(text) = text(&self.ok) {
            return one_line(&text, at, (b'+', Frame::Simple)).map(Some);
        }
        if let Value::Integer(_) | Value::Number(_) = table.raw_get::<Value>(&self.double)? {
            let double: f64 = table.raw_get(&self.double)?;
            return Ok(Some(Frame::Double(number::double(double).into())));
        }
        if let Some(map) = inner(&self.map) {
            let mut pairs = Vec::new();
            for stored in map.pairs::<Value, Value>() {
                let (key, value) = stored?;
                pairs.push((self.to_frame(&key, at)?, self.to_frame(&value, at)?));
            }
            return Ok(Some(Frame::Map(pairs)));
        }
        if let Some(set) = inner(&self.set) {
            let items = set.pairs::<Value, Value>().map(|stored| self.to_frame(&stored?.0, at));
            return Ok(Some(Frame::Set(items.collect::<Result<_>>()?)));
        }
        if let Some(number) = text(&self.big_number) {
            let number = at.text(&number)?.replace(['\r', '\n'], " ");
            return Ok(Some(Frame::BigNumber(number.into())));
        }
        let Some(verbatim) = inner(&self.verbatim) else { return Ok(None) };
        let parts = (verbatim.raw_get::<Value>(&self.format)?, verbatim.raw_get::<Value>(&self.string)?);
        let (Value::String(name), Value::String(text)) = parts else { return Ok(None) };
        let mut format = *b"   ";
        format.iter_mut().zip(name.as_bytes().iter()).for_each(|(to, from)| *to = *from);
        Ok(Some(Frame::Verbatim { format, text: at.copy(&text)? }))
    }
}

/// The first byte of a reply of one line, and its frame.
type LineKind = (u8, fn(Cow<'static, str>) -> Frame);

/// An error or a status. Their frames hold only UTF-8, so other bytes are encoded here.
fn one_line(text: &LuaString, at: ReplyPosition<'_>, (mark, frame): LineKind) -> Result<Frame> {
    let bytes = text.as_bytes();
    let bytes = line(shortened(&bytes));
    at.add(bytes.len())?;
    if let Ok(text) = str::from_utf8(bytes) {
        return Ok(frame(text.to_owned().into()));
    }
    let bytes = bytes.iter().map(|byte| if b"\r\n".contains(byte) { b' ' } else { *byte });
    Ok(Frame::Encoded([mark].into_iter().chain(bytes).chain(*b"\r\n").collect()))
}

/// As much of a text as Redis puts in a reply of one line.
pub(super) fn line(text: &[u8]) -> &[u8] {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    &text[..text.iter().rposition(|byte| !b"\r\n".contains(byte)).map_or(0, |last| last + 1)]
}

pub(super) fn text_line(text: &str) -> String {
    text[..line(text.as_bytes()).len()].to_owned()
}
