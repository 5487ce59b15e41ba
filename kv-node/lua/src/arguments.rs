//! Arguments of native functions, checked with the error texts of Lua.

use std::rc::Rc;

use mlua::{Error, Function, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Table, Value};

use super::error::raise;
use super::number::truncated;
use super::run::Run;

/// Most values that a native function may return: they must fit on Lua's stack.
pub(super) const RESULTS_MAX: usize = 7997;

/// Makes a function that scripts can call.
pub(super) fn native<R: IntoLuaMulti>(
    lua: &Lua,
    run: &Rc<Run>,
    function: impl Fn(&Arguments<'_>) -> Result<R> + 'static,
) -> Result<Function> {
    let run = Rc::clone(run);
    lua.create_function(move |lua, values| function(&Arguments { lua, run: &run, values }))
}

/// A call of a native function. Its arguments are counted from 1.
pub(super) struct Arguments<'a> {
    pub(super) lua: &'a Lua,
    pub(super) run: &'a Rc<Run>,
    pub(super) values: MultiValue,
}

impl Arguments<'_> {
    pub(super) fn count(&self) -> usize {
        self.values.len()
    }

    pub(super) fn get(&self, number: usize) -> Option<&Value> {
        self.values.get(number - 1)
    }

    /// Whether an optional argument is there and not nil.
    pub(super) fn has(&self, number: usize) -> bool {
        self.get(number).is_some_and(|value| !value.is_nil())
    }

    /// A string, or a number as a string.
    pub(super) fn string(&self, number: usize) -> Result<LuaString> {
        match self.get(number) {
            Some(Value::String(text)) => Ok(text.clone()),
            Some(value @ (Value::Integer(_) | Value::Number(_))) => {
                self.lua.coerce_string(value.clone())?.ok_or_else(|| self.expected(number, "string"))
            }
            _ => Err(self.expected(number, "string")),
        }
    }

    /// A number, or a string that has one.
    pub(super) fn number(&self, number: usize) -> Result<f64> {
        match self.get(number) {
            Some(Value::Integer(integer)) => Ok(*integer as f64),
            Some(Value::Number(value)) => Ok(*value),
            Some(value @ Value::String(text)) => {
                self.run.spend(text.as_bytes().len())?;
                self.lua.coerce_number(value.clone())?.ok_or_else(|| self.expected(number, "number"))
            }
            _ => Err(self.expected(number, "number")),
        }
    }

    /// A number without its fraction.
    pub(super) fn integer(&self, number: usize) -> Result<i64> {
        Ok(self.number(number)? as i64)
    }

    /// A number as Lua's own libraries read an `int`: only the lowest 32 bits count.
    pub(super) fn int(&self, number: usize) -> Result<i64> {
        Ok((truncated(self.number(number)?) as i32).into())
    }

    pub(super) fn table(&self, number: usize) -> Result<&Table> {
        self.get(number).and_then(Value::as_table).ok_or_else(|| self.expected(number, "table"))
    }

    pub(super) fn function(&self, number: usize) -> Result<&Function> {
        self.get(number).and_then(Value::as_function).ok_or_else(|| self.expected(number, "function"))
    }

    /// The length of all strings together. It can far exceed the memory in use, because one string
    /// can be passed thousands of times.
    pub(super) fn string_bytes(&self) -> usize {
        self.values.iter().filter_map(Value::as_string).map(|text| text.as_bytes().len()).sum()
    }

    /// An error about one argument. It names the function as the script has called it.
    pub(super) fn refuse(&self, number: usize, problem: &str) -> Error {
        let called = self.lua.inspect_stack(0, |function| {
            let names = function.names();
            Some((names.name?.into_owned(), names.name_what == Some("method")))
        });
        match called.flatten().unwrap_or_else(|| ("?".to_owned(), false)) {
            (name, true) if number == 1 => raise(self.lua, format_args!("calling '{name}' on bad self ({problem})")),
            (name, is_method) => {
                let number = number as i64 - i64::from(is_method);
                raise(self.lua, format_args!("bad argument #{number} to '{name}' ({problem})"))
            }
        }
    }

    /// An error about an argument of a wrong type.
    pub(super) fn expected(&self, number: usize, wanted: &str) -> Error {
        let given = self.get(number).map_or("no value", type_name);
        self.refuse(number, &format!("{wanted} expected, got {given}"))
    }
}

/// The type of a value, as Lua names it.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) | Value::Number(_) => "number",
        Value::LightUserData(_) | Value::UserData(_) | Value::Error(_) => "userdata",
        other => other.type_name(),
    }
}
