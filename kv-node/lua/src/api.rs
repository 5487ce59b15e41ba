//! The table `redis`.

use std::rc::Rc;

use kv_node_resp::{Frame, Protocol};
use kv_node_util::hex::hex;
use mlua::{Lua, Result, Table, Value, Variadic};
use sha1::{Digest, Sha1};
use tracing::{debug, info, warn};

use super::arguments::{Arguments, native};
use super::error::{lossy, raise_reply, shortened};
use super::pace;
use super::reply::{Names, line};
use super::request::Request;
use super::run::Run;

/// The levels of `redis.log`, from 0.
const LEVELS: [&str; 4] = ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"];
/// What `redis.set_repl` takes. All effects of a script are always replicated.
const REPLICATION: [(&str, i64); 5] =
    [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)];

/// A longer message of `redis.log` is cut off.
const LOG_BYTES_MAX: usize = 16 << 10;

/// `redis.call(command, ...)`, which raises errors, and `redis.pcall`, which returns them.
fn call(words: &Arguments<'_>, names: &Names, raises: bool) -> Result<Value> {
    let lua = words.lua;
    let run = words.run;
    // One command can take as long as millions of instructions.
    run.check()?;
    let _reservation = run.memory.reserve(lua, words.string_bytes())?;

    let mut request = run.request.take();
    let reply = match request.read(&words.values) {
        Ok(request) => run.host()?.borrow_mut().call(request, run.refuses_writes.get(), run.protocol.get()),
        Err(refusal) => Ok(Frame::error(refusal)),
    };
    request.clear();
    run.request.set(request);

    let value = match reply.map_err(|reason| run.stop(reason))? {
        Frame::Error(text) if raises => return Err(raise_reply(text)),
        Frame::Refused(refusal) if raises => return Err(raise_reply(refusal.to_string())),
        reply => names.to_lua(lua, reply, run)?,
    };
    pace::adjust(lua, run).map(|()| value)
}

pub(super) fn library(lua: &Lua, run: &Rc<Run>, names: &Rc<Names>) -> Result<Table> {
    let redis = constants(lua)?;
    for (name, raises) in [("call", true), ("pcall", false)] {
        let names = Rc::clone(names);
        redis.raw_set(name, native(lua, run, move |words| call(words, &names, raises))?)?;
    }
    redis.raw_set("acl_check_cmd", native(lua, run, acl_check_cmd)?)?;
    for (name, value) in REPLICATION {
        redis.raw_set(name, value)?;
    }
    redis.raw_set("sha1hex", lua.create_function(sha1hex)?)?;
    redis.raw_set("error_reply", lua.create_function(error_reply)?)?;
    redis.raw_set("status_reply", lua.create_function(status_reply)?)?;
    redis.raw_set("log", lua.create_function(log)?)?;
    redis.raw_set("replicate_commands", lua.create_function(|_, ()| Ok(true))?)?;
    redis.raw_set("set_repl", lua.create_function(set_repl)?)?;
    redis.raw_set("breakpoint", lua.create_function(|_, ()| Ok(false))?)?;
    redis.raw_set("debug", lua.create_function(|_, _: Variadic<Value>| Ok(()))?)?;
    let run = Rc::clone(run);
    redis.raw_set("setresp", lua.create_function(move |lua, values| setresp(lua, &run, values))?)?;
    Ok(redis)
}

/// A table with the constants that the top level of a library sees too.
pub(super) fn constants(lua: &Lua) -> Result<Table> {
    let redis = lua.create_table()?;
    for (level, name) in LEVELS.iter().enumerate() {
        redis.raw_set(*name, level)?;
    }
    redis.raw_set("REDIS_VERSION", kv_node_resp::REDIS_VERSION)?;
    redis.raw_set("REDIS_VERSION_NUM", version_number(kv_node_resp::REDIS_VERSION))?;
    Ok(redis)
}

/// A version as one number: a byte for each part.
fn version_number(version: &str) -> u32 {
    version.split('.').fold(0, |number, part| number << 8 | part.parse::<u32>().unwrap_or(0))
}

/// A number, or a string that has one, without its fraction.
fn integer(lua: &Lua, value: &Value) -> Option<i64> {
    Some(lua.coerce_number(value.clone()).ok()?? as i64)
}

fn sha1hex(lua: &Lua, values: Variadic<Value>) -> Result<String> {
    let [value] = &values[..] else { return Err(raise_reply("ERR wrong number of arguments")) };
    // Anything else than a string or number counts as an empty string.
    let text = lua.coerce_string(value.clone()).ok().flatten();
    Ok(hex(&Sha1::digest(text.map(|text| text.as_bytes()).as_deref().unwrap_or_default())))
}

/// A table with one field, from the only argument, which must be a string.
fn one_field(lua: &Lua, name: &str, values: &[Value], convert: impl Fn(&[u8]) -> Vec<u8>) -> Result<Table> {
    let table = lua.create_table()?;
    match values {
        [Value::String(text)] => table.raw_set(name, lua.create_string(convert(shortened(&text.as_bytes())))?)?,
        _ => table.raw_set("err", "ERR wrong number or type of arguments")?,
    }
    Ok(table)
}

fn error_reply(lua: &Lua, values: Variadic<Value>) -> Result<Table> {
    one_field(lua, "err", &values, |text| {
        let text = text.strip_prefix(b"-").unwrap_or(text);
        // The first word is the code.
        if text.contains(&b' ') { line(text).to_vec() } else { [b"ERR ", line(text)].concat() }
    })
}

fn status_reply(lua: &Lua, values: Variadic<Value>) -> Result<Table> {
    one_field(lua, "ok", &values, <[u8]>::to_vec)
}

pub(super) fn log(lua: &Lua, values: Variadic<Value>) -> Result<()> {
    if values.len() < 2 {
        return Err(raise_reply("ERR redis.log() requires two arguments or more."));
    }
    let Some(level) = integer(lua, &values[0]) else {
        return Err(raise_reply("ERR First argument must be a number (log level)."));
    };
    let texts = values[1..].iter().filter_map(|value| lua.coerce_string(value.clone()).ok().flatten());
    let mut message = Vec::new();
    for text in texts.map(|text| text.as_bytes()) {
        message.extend(text.iter().chain(b" ").take(LOG_BYTES_MAX + 1 - message.len()));
    }
    message.pop();
    let text = lossy(&message);
    match level {
        0 | 1 => debug!(text, "message from a script"),
        2 => info!(text, "message from a script"),
        3 => warn!(text, "message from a script"),
        _ => return Err(raise_reply("ERR Invalid debug level.")),
    }
    Ok(())
}

fn set_repl(lua: &Lua, values: Variadic<Value>) -> Result<()> {
    match &values[..] {
        [flags] if (0..4).contains(&integer(lua, flags).unwrap_or(0)) => Ok(()),
        [_] => Err(raise_reply("ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")),
        _ => Err(raise_reply("ERR redis.set_repl() requires one argument.")),
    }
}

/// `redis.acl_check_cmd(command, ...)`: whether the user of the script may run a command.
fn acl_check_cmd(words: &Arguments<'_>) -> Result<bool> {
    let _reservation = words.run.memory.reserve(words.lua, words.string_bytes())?;
    words.run.check()?;
    let mut request = Request::default();
    let request = request.read(&words.values).map_err(raise_reply)?;
    let may_call = words.run.host()?.borrow().may_call(request);
    may_call.ok_or_else(|| raise_reply("ERR Invalid command passed to redis.acl_check_cmd()"))
}

fn setresp(lua: &Lua, run: &Run, values: Variadic<Value>) -> Result<()> {
    let [value] = &values[..] else { return Err(raise_reply("ERR redis.setresp() requires one argument.")) };
    let protocol = match integer(lua, value) {
        Some(2) => Protocol::Resp2,
        Some(3) => Protocol::Resp3,
        _ => return Err(raise_reply("ERR RESP version must be 2 or 3.")),
    };
    run.protocol.set(protocol);
    Ok(())
}
