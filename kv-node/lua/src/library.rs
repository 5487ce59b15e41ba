//! Libraries of functions: their first line, and `redis.register_function`.
//!
//! The top level of a library can only register functions, so it does the same on every run. It
//! runs once more in the interpreter of the executor, before the first call.

use std::collections::HashSet;
use std::rc::Rc;

use mlua::{Function, Lua, LuaString, Result, Table, Value, Variadic};

use super::api;
use super::arguments::{Arguments, native};
use super::error::raise_reply;
use super::options::{FLAGS, Options, first_line};
use super::run::{Run, VALUE_WORK};

/// The name of every library, as error texts have it.
pub(super) const LIBRARY_NAME: &str = "@user_function";

const FUNCTIONS_COUNT_MAX: usize = 10_000;
/// Most bytes of the names and descriptions of a library's functions.
const TEXTS_BYTES_MAX: usize = 4 << 20;
/// About what a function takes beside its texts.
const FUNCTION_BYTES: usize = 128;
const BAD_NAME: &str =
    "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

/// What a source declares.
pub struct Library {
    pub name: String,
    pub functions: Vec<Declaration>,
}

/// Why libraries are not loaded, with the text of the reply.
pub enum LoadError {
    Mistake(String),
    /// They take too much time or memory.
    Limit(String),
}

/// A function of a library.
#[derive(Clone, Debug)]
pub struct Declaration {
    pub name: String,
    /// How many functions its library registers before it.
    pub number: usize,
    /// In the order of Redis.
    pub flags: Vec<&'static str>,
    pub description: Option<Vec<u8>>,
}

/// What `redis.register_function` does with its arguments.
#[derive(Default)]
pub(super) enum Registry {
    /// It fails: no top level of a library runs.
    #[default]
    Closed,
    /// It checks and keeps them.
    Collecting { functions: Vec<Declaration>, names: HashSet<String>, bytes: usize },
    /// It appends their callbacks to this table.
    Keeping(Table),
}

impl Library {
    /// The size of its functions. Each is stored with the name of the library.
    pub(super) fn declared_bytes(&self) -> usize {
        self.functions.iter().map(|function| FUNCTION_BYTES + self.name.len() + function.texts_bytes()).sum()
    }
}

impl Declaration {
    fn texts_bytes(&self) -> usize {
        self.name.len() + self.description.as_ref().map_or(0, Vec::len)
    }

    /// The known flags among these.
    pub fn flags_among<'a>(names: impl Iterator<Item = &'a [u8]> + Clone) -> Vec<&'static str> {
        FLAGS.into_iter().filter(|flag| names.clone().any(|name| name.eq_ignore_ascii_case(flag.as_bytes()))).collect()
    }

    pub fn options(&self) -> Options {
        let has = |flag| self.flags.contains(&flag);
        Options { are_given: true, no_writes: has("no-writes"), allow_oom: has("allow-oom") }
    }
}

/// The name of a library, and its source from the first line break on.
pub(super) fn take_name(source: &[u8]) -> std::result::Result<(String, &[u8]), String> {
    if !source.starts_with(b"#!") {
        return Err("ERR Missing library metadata".to_owned());
    }
    let line = first_line(source).ok_or("ERR Invalid library metadata")?;
    let words = kv_node_resp::split_words(line).ok_or("ERR Invalid library metadata")?;
    let mut name = None;
    for word in &words[1..] {
        let Some((_, value)) = word.split_at_checked(5).filter(|(start, _)| start.eq_ignore_ascii_case(b"name="))
        else {
            return Err(format!("ERR Invalid metadata value given: {}", String::from_utf8_lossy(word)));
        };
        if name.replace(value).is_some() {
            return Err("ERR Invalid metadata value, name argument was given multiple times".to_owned());
        }
    }
    let name = valid_name(name.ok_or("ERR Library name was not given")?).ok_or(BAD_NAME)?;
    let engine = &words[0][2..];
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(format!("ERR Engine '{}' not found", String::from_utf8_lossy(engine)));
    }
    Ok((name, &source[line.len()..]))
}

fn valid_name(name: &[u8]) -> Option<String> {
    let is_valid = !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
    is_valid.then(|| String::from_utf8_lossy(name).into_owned())
}

/// The table `redis` as the top level of a library sees it.
pub(super) fn api(lua: &Lua, run: &Rc<Run>) -> Result<Table> {
    let redis = api::constants(lua)?;
    redis.raw_set("register_function", native(lua, run, register)?)?;
    let run = Rc::clone(run);
    let log = move |lua: &Lua, values: Variadic<Value>| {
        let is_repeated = matches!(*run.registry.borrow(), Registry::Keeping(_));
        if is_repeated { Ok(()) } else { api::log(lua, values) }
    };
    redis.raw_set("log", lua.create_function(log)?)?;
    Ok(redis)
}

/// `redis.register_function(name, callback)`, or with a table of named arguments.
fn register(arguments: &Arguments<'_>) -> Result<()> {
    let registry = &mut *arguments.run.registry.borrow_mut();
    match registry {
        Registry::Closed => {
            return Err(raise_reply("ERR redis.register_function can only be called on FUNCTION LOAD command"));
        }
        Registry::Keeping(callbacks) => callbacks.raw_push(read(arguments, 0)?.1)?,
        Registry::Collecting { functions, names, bytes } => {
            let (function, _) = read(arguments, functions.len())?;
            *bytes += function.texts_bytes();
            if functions.len() == FUNCTIONS_COUNT_MAX || *bytes > TEXTS_BYTES_MAX {
                return Err(raise_reply(format!(
                    "ERR a library can have {FUNCTIONS_COUNT_MAX} functions, with {TEXTS_BYTES_MAX} bytes of names and descriptions"
                )));
            }
            if !names.insert(function.name.to_ascii_lowercase()) {
                return Err(raise_reply("ERR Function already exists in the library"));
            }
            functions.push(function);
        }
    }
    Ok(())
}

/// The arguments of `redis.register_function`.
#[derive(Default)]
struct Given {
    name: Option<LuaString>,
    callback: Option<Function>,
    description: Option<LuaString>,
    flags: Vec<&'static str>,
}

fn read(arguments: &Arguments<'_>, number: usize) -> Result<(Declaration, Function)> {
    let given = match (arguments.count(), arguments.get(1)) {
        (1, Some(Value::Table(table))) => read_named(arguments, table)?,
        (1, _) => {
            return Err(raise_reply(
                "ERR calling redis.register_function with a single argument is only applicable to Lua table \
                 (representing named arguments).",
            ));
        }
        (2, _) => Given {
            name: Some(arguments.string(1).map_err(|_| wrong("first argument to", "string"))?),
            callback: Some(arguments.function(2).map_err(|_| wrong("second argument to", "function"))?.clone()),
            ..Given::default()
        },
        _ => return Err(raise_reply("ERR wrong number of arguments to redis.register_function")),
    };
    let lacks = |what| raise_reply(format!("ERR redis.register_function must get a {what} argument"));
    let name = given.name.ok_or_else(|| lacks("function name"))?;
    let callback = given.callback.ok_or_else(|| lacks("callback"))?;
    let name = valid_name(&name.as_bytes()).ok_or_else(|| raise_reply(BAD_NAME))?;
    let description = given.description.map(|text| text.as_bytes().to_vec());
    Ok((Declaration { name, number, flags: given.flags, description }, callback))
}

fn read_named(arguments: &Arguments<'_>, table: &Table) -> Result<Given> {
    let text = |value: Value, what| arguments.lua.coerce_string(value)?.ok_or_else(|| wrong(what, "string"));
    let mut given = Given::default();
    for field in table.pairs::<Value, Value>() {
        let (name, value) = field?;
        arguments.run.spend(VALUE_WORK)?;
        let name = name.as_string().map(|name| name.as_bytes().to_ascii_lowercase()).unwrap_or_default();
        match (&name[..], value) {
            (b"function_name", value) => given.name = Some(text(value, "function_name argument given to")?),
            (b"description", value) => given.description = Some(text(value, "description argument given to")?),
            (b"callback", Value::Function(callback)) => given.callback = Some(callback),
            (b"callback", _) => return Err(wrong("callback argument given to", "function")),
            (b"flags", Value::Table(flags)) => given.flags = read_flags(arguments.run, &flags)?,
            (b"flags", _) => return Err(wrong("flags argument to", "table representing function flags")),
            _ => return Err(raise_reply("ERR unknown argument given to redis.register_function")),
        }
    }
    Ok(given)
}

fn read_flags(run: &Run, table: &Table) -> Result<Vec<&'static str>> {
    let mut flags = HashSet::new();
    for value in table.sequence_values::<Value>() {
        run.spend(VALUE_WORK)?;
        let name = value?.as_string().map(LuaString::as_bytes);
        let flag = Declaration::flags_among(name.as_deref().into_iter()).pop();
        flags.insert(flag.ok_or_else(|| raise_reply("ERR unknown flag given"))?);
    }
    Ok(Declaration::flags_among(flags.iter().map(|flag| flag.as_bytes())))
}

fn wrong(argument: &str, kind: &str) -> mlua::Error {
    raise_reply(format!("ERR {argument} redis.register_function must be a {kind}"))
}
