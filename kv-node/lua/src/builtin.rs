//! Functions of Lua's own libraries that scripts must not have as they are.

use std::rc::Rc;

use mlua::{Error, Function, Lua, MultiValue, Result, Table, Value};

use super::arguments::{Arguments, native};
use super::compiler::Compiler;
use super::error::{Failure, Raised, lossy, place_of_error, plain_text, raise, text_for_client};
use super::memory::Buffer;
use super::run::{Run, VALUE_WORK};
use super::{callbacks, pace, random, strings, tables};

/// Replaces them in a new interpreter. Returns the native functions that the prelude needs.
pub(super) fn replace(lua: &Lua, run: &Rc<Run>, compiler: &Rc<Compiler>) -> Result<Table> {
    let helpers = callbacks::helpers(lua, run)?;
    strings::replace(lua, run, &helpers)?;
    tables::replace(lua, run, &helpers)?;

    let globals = lua.globals();
    let for_load = Rc::clone(compiler);
    let for_string = Rc::clone(compiler);
    globals.raw_set("load", native(lua, run, move |call| load(call, &for_load))?)?;
    globals.raw_set("loadstring", native(lua, run, move |call| load_string(call, &for_string))?)?;
    globals.raw_set("collectgarbage", native(lua, run, collect_garbage)?)?;
    globals.raw_set("gcinfo", lua.create_function(|lua, ()| Ok(lua.used_memory() / 1024))?)?;

    let math: Table = globals.raw_get("math")?;
    math.raw_set("random", native(lua, run, random::random)?)?;
    math.raw_set("randomseed", native(lua, run, random::seed)?)?;
    math.raw_set("max", native(lua, run, |call| extreme(call, f64::gt))?)?;
    math.raw_set("min", native(lua, run, |call| extreme(call, f64::lt))?)?;

    let coroutine: Table = globals.raw_get("coroutine")?;
    for name in ["create", "wrap"] {
        let stock: Function = coroutine.raw_get(name)?;
        coroutine.raw_set(name, native(lua, run, move |call| new_coroutine(call, &stock))?)?;
    }

    lua.create_table_from([
        ("failed", native(lua, run, failed)?),
        ("reason", native(lua, run, |call| reason(call, call.get(1).cloned().unwrap_or_default()))?),
        ("collected", native(lua, run, |call| pace::adjust(call.lua, call.run))?),
    ])
}

/// Notes an error that the script does not catch, while the stack still shows where it happened.
fn failed(arguments: &Arguments<'_>) -> Result<Value> {
    let (value, place) = callbacks::recover(arguments.run, arguments.get(1).cloned().unwrap_or_default());
    let failure = Failure { text: text_for_client(&value), place: place.or_else(|| place_of_error(arguments.lua)) };
    arguments.run.failure.borrow_mut().get_or_insert(failure);
    Ok(Value::Nil)
}

/// The value of a caught error, as scripts get it.
fn reason(Arguments { lua, run, .. }: &Arguments<'_>, caught: Value) -> Result<Value> {
    run.still_runs()?;
    if let Value::Error(error) = &caught {
        run.note_error(lua, error)?;
    }
    let (value, _) = callbacks::recover(run, caught);
    let Value::Error(error) = &value else { return Ok(value) };
    let text = match error.downcast_ref::<Raised>() {
        Some(Raised::Reply(text)) => return lua.create_table_from([("err", text.as_str())]).map(Value::Table),
        Some(Raised::Text(text) | Raised::Stopped(text)) => text.clone(),
        Some(Raised::Thrown) | None => plain_text(error),
    };
    lua.create_string(text).map(Value::String)
}

/// `math.max` and `math.min`. The originals could convert one long string thousands of times.
fn extreme(arguments: &Arguments<'_>, beats: fn(&f64, &f64) -> bool) -> Result<f64> {
    (2..=arguments.count()).try_fold(arguments.number(1)?, |best, number| {
        arguments.number(number).map(|next| if beats(&next, &best) { next } else { best })
    })
}

/// `coroutine.create` and `coroutine.wrap`
fn new_coroutine(arguments: &Arguments<'_>, stock: &Function) -> Result<Value> {
    let body = arguments.function(1).ok().filter(|body| body.info().what != "C");
    let body = body.ok_or_else(|| arguments.refuse(1, "Lua function expected"))?;
    pace::before_coroutine(arguments.lua, arguments.run)?;
    stock.call(body)
}

/// The longest name of a chunk. Lua shows less of it.
const CHUNK_NAME_BYTES_MAX: usize = 100;

/// Compiles a text under the name in the second argument. Returns the function, or nil and an
/// error.
fn compile(arguments: &Arguments<'_>, compiler: &Compiler, text: &[u8], default_name: &[u8]) -> Result<MultiValue> {
    let given = arguments.has(2).then(|| arguments.string(2)).transpose()?.map(|name| name.as_bytes());
    let name = given.as_deref().unwrap_or(default_name);
    let name = name[..name.len().min(CHUNK_NAME_BYTES_MAX)].split(|byte| *byte == 0).next().unwrap_or_default();
    let compiled = compiler.chunk(arguments.lua, text, &lossy(name), &|| arguments.run.check());
    arguments.run.check()?;
    compiled.map_or_else(
        |error| failure(arguments, error),
        |function| Ok(MultiValue::from_iter([Value::Function(function)])),
    )
}

/// What a function returns if it does not raise its errors.
fn failure(arguments: &Arguments<'_>, error: Error) -> Result<MultiValue> {
    Ok(MultiValue::from_iter([Value::Nil, reason(arguments, Value::Error(error.into()))?]))
}

/// `loadstring(text [, name])`
fn load_string(arguments: &Arguments<'_>, compiler: &Compiler) -> Result<MultiValue> {
    let text = arguments.string(1)?.as_bytes();
    compile(arguments, compiler, &text, &text)
}

/// `load(function [, name])`: the function returns the text piece by piece.
fn load(arguments: &Arguments<'_>, compiler: &Compiler) -> Result<MultiValue> {
    let next = arguments.function(1)?;
    let mut text = Buffer::new(arguments.lua, arguments.run);
    loop {
        arguments.run.spend(VALUE_WORK)?;
        match next.call::<Value>(()) {
            Ok(Value::String(piece)) if !piece.as_bytes().is_empty() => text.push(&piece.as_bytes())?,
            Ok(Value::String(_) | Value::Nil) => break,
            Ok(_) => return Err(raise(arguments.lua, "reader function must return a string")),
            Err(error) => return failure(arguments, error),
        }
    }
    compile(arguments, compiler, text.as_bytes(), b"=(load)")
}

/// Like Lua's, but the collector stays on, as other scripts need it.
fn collect_garbage(arguments: &Arguments<'_>) -> Result<Value> {
    let lua = arguments.lua;
    let option = if arguments.count() == 0 { None } else { Some(lossy(&arguments.string(1)?.as_bytes())) };
    match option.as_deref() {
        None | Some("collect") => lua.gc_collect().map(|()| Value::Integer(0)),
        Some("step") => arguments.run.memory.step(lua).map(Value::Boolean),
        Some("count") => Ok(Value::Number(lua.used_memory() as f64 / 1024.0)),
        Some("stop" | "restart") => Ok(Value::Integer(0)),
        Some("setpause" | "setstepmul") => Ok(Value::Integer(200)),
        Some(other) => Err(arguments.refuse(1, &format!("invalid option '{other}'"))),
    }
}
