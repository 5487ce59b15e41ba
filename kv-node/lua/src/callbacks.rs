//! Lets native functions call a script's functions without changing their errors.
//!
//! An error can be any Lua value, but Rust can neither catch nor raise one. So a helper in
//! `callbacks.lua` catches it, the native function keeps it in [`Run::thrown`] and raises
//! [`Raised::Thrown`] instead, and whatever catches that takes the value back with [`recover`].

use std::rc::Rc;

use mlua::{Error, Function, IntoLuaMulti, Lua, Result, Table, Value};

use super::arguments::{Arguments, native};
use super::error::{Raised, SourceLine, place_of_error, raise};
use super::machine::PRELUDE_NAME;
use super::run::Run;
use super::strings;

/// The only error that Lua's own `table.sort` raises in the name of its caller.
const INVALID_ORDER: &str = "invalid order function for sorting";

/// An error of a callback on its way through a native function.
#[derive(Default)]
pub(super) struct Thrown {
    value: Value,
    place: Option<SourceLine>,
}

/// The functions of `callbacks.lua`. The interpreter must still have its original globals.
pub(super) fn helpers(lua: &Lua, run: &Rc<Run>) -> Result<Table> {
    let natives = (native(lua, run, note_place)?, native(lua, run, strings::next_match)?);
    lua.load(include_str!("callbacks.lua")).set_name(PRELUDE_NAME).call(natives)
}

/// The message handler of the helpers.
fn note_place(arguments: &Arguments<'_>) -> Result<Value> {
    let value = arguments.get(1).cloned().unwrap_or_default();
    if !is_thrown(&value) {
        arguments.run.thrown.borrow_mut().place = place_of_error(arguments.lua);
    }
    Ok(value)
}

/// Calls a helper that returns what `xpcall` returns. Returns its result, or raises its error.
pub(super) fn call(caller: &Arguments<'_>, helper: &Function, values: impl IntoLuaMulti) -> Result<Value> {
    let (has_succeeded, mut value): (bool, Value) = helper.call(values)?;
    if has_succeeded {
        return Ok(value);
    }
    if let Some(text) = value.as_string().map(|text| text.as_bytes())
        && let Some(text) = without_position_of_helper(&text)
    {
        if text == INVALID_ORDER.as_bytes() {
            return Err(raise(caller.lua, INVALID_ORDER));
        }
        value = Value::String(caller.lua.create_string(text)?);
    }
    if let Value::Error(error) = &value
        && !is_thrown(&value)
    {
        caller.run.note_error(caller.lua, error)?;
    }
    if !is_thrown(&value) {
        caller.run.thrown.borrow_mut().value = value;
    }
    Err(Error::external(Raised::Thrown))
}

/// The original of a caught error, and where it was raised if the stack no longer shows that.
pub(super) fn recover(run: &Run, caught: Value) -> (Value, Option<SourceLine>) {
    let Thrown { value, place } = run.thrown.take();
    if is_thrown(&caught) { (value, place) } else { (caught, None) }
}

fn is_thrown(value: &Value) -> bool {
    matches!(value, Value::Error(error) if matches!(error.downcast_ref(), Some(Raised::Thrown)))
}

/// In Redis the helper is C code, for which errors name no line.
fn without_position_of_helper(text: &[u8]) -> Option<&[u8]> {
    let position = text.strip_prefix(&PRELUDE_NAME.as_bytes()[1..])?;
    position.splitn(2, |byte| *byte == b' ').nth(1)
}
