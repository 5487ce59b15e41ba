//! The library `cjson`.

mod decode;
mod encode;

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Lua, MultiValue, Result, Table, Value};

use super::arguments::{Arguments, native};
use super::error::lossy;
use super::run::Run;

/// The deepest nesting, whatever a script sets. Each level takes stack, and references to Lua
/// values of which there are 8000.
const DEPTH_MAX: i64 = 2000;

/// What to do with numbers that JSON does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Invalid {
    Refuse,
    Accept,
    /// Write `null`.
    Null,
}

/// What scripts can set with functions such as `encode_max_depth`.
#[derive(Debug)]
pub(super) struct Settings {
    /// Whether arrays with too many gaps become objects instead of errors.
    sparse_convert: Cell<bool>,
    /// An array may have so many times more places than items; 0 is no limit.
    sparse_ratio: Cell<i64>,
    /// Shorter arrays may have any gaps.
    sparse_safe: Cell<i64>,
    encode_depth_max: Cell<i64>,
    decode_depth_max: Cell<i64>,
    encode_invalid: Cell<Invalid>,
    decode_invalid: Cell<bool>,
    /// Significant digits of numbers.
    digits: Cell<i64>,
    /// Has no effect.
    keep_buffer: Cell<bool>,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            sparse_convert: Cell::new(false),
            sparse_ratio: Cell::new(2),
            sparse_safe: Cell::new(10),
            encode_depth_max: Cell::new(1000),
            decode_depth_max: Cell::new(1000),
            encode_invalid: Cell::new(Invalid::Refuse),
            decode_invalid: Cell::new(true),
            digits: Cell::new(14),
            keep_buffer: Cell::new(true),
        }
    }
}

impl Settings {
    /// Forgets what a script has set.
    pub(super) fn reset(&self) {
        let Settings {
            sparse_convert,
            sparse_ratio,
            sparse_safe,
            encode_depth_max,
            decode_depth_max,
            encode_invalid,
            decode_invalid,
            digits,
            keep_buffer,
        } = Settings::default();
        self.sparse_convert.swap(&sparse_convert);
        self.sparse_ratio.swap(&sparse_ratio);
        self.sparse_safe.swap(&sparse_safe);
        self.encode_depth_max.swap(&encode_depth_max);
        self.decode_depth_max.swap(&decode_depth_max);
        self.encode_invalid.swap(&encode_invalid);
        self.decode_invalid.swap(&decode_invalid);
        self.digits.swap(&digits);
        self.keep_buffer.swap(&keep_buffer);
    }
}

type Converter = fn(&Settings, &Arguments<'_>) -> Result<Value>;

/// Gets or sets something, and returns the present values.
type Setter = fn(&Settings, &Arguments<'_>) -> Result<Vec<Value>>;

const SETTERS: [(&str, usize, Setter); 7] = [
    ("encode_sparse_array", 3, |settings, arguments| {
        Ok(vec![
            arguments.switch(1, &settings.sparse_convert)?,
            arguments.bounded(2, &settings.sparse_ratio, 0, i32::MAX)?,
            arguments.bounded(3, &settings.sparse_safe, 0, i32::MAX)?,
        ])
    }),
    ("encode_max_depth", 1, |s, arguments| Ok(vec![arguments.bounded(1, &s.encode_depth_max, 1, i32::MAX)?])),
    ("decode_max_depth", 1, |s, arguments| Ok(vec![arguments.bounded(1, &s.decode_depth_max, 1, i32::MAX)?])),
    ("encode_number_precision", 1, |s, arguments| Ok(vec![arguments.bounded(1, &s.digits, 1, 14)?])),
    ("encode_keep_buffer", 1, |s, arguments| Ok(vec![arguments.switch(1, &s.keep_buffer)?])),
    ("decode_invalid_numbers", 1, |s, arguments| Ok(vec![arguments.switch(1, &s.decode_invalid)?])),
    ("encode_invalid_numbers", 1, |s, arguments| {
        let is_null = matches!(arguments.get(1), Some(Value::String(text)) if *text == "null");
        let accepts = Cell::new(s.encode_invalid.get() == Invalid::Accept);
        if is_null {
            s.encode_invalid.set(Invalid::Null);
        } else if arguments.get(1).is_some_and(|value| !value.is_nil()) {
            arguments.switch(1, &accepts)?;
            s.encode_invalid.set(if accepts.get() { Invalid::Accept } else { Invalid::Refuse });
        }
        Ok(vec![match s.encode_invalid.get() {
            Invalid::Null => Value::String(arguments.lua.create_string("null")?),
            other => Value::Boolean(other == Invalid::Accept),
        }])
    }),
];

/// The functions, with settings of their own.
pub(super) fn library(lua: &Lua, run: &Rc<Run>, settings: &Rc<Settings>) -> Result<Table> {
    let cjson = lua.create_table()?;
    cjson.raw_set("_NAME", "cjson")?;
    cjson.raw_set("_VERSION", "2.1.0")?;
    cjson.raw_set("null", Value::NULL)?;
    for (name, convert) in [("encode", encode::encode as Converter), ("decode", decode::decode)] {
        let settings = Rc::clone(settings);
        let function = move |arguments: &Arguments<'_>| match arguments.count() {
            1 => convert(&settings, arguments),
            _ => Err(arguments.refuse(1, "expected 1 argument")),
        };
        cjson.raw_set(name, native(lua, run, function)?)?;
    }
    for (name, arguments_max, set) in SETTERS {
        let settings = Rc::clone(settings);
        let function = move |arguments: &Arguments<'_>| {
            if arguments.count() > arguments_max {
                return Err(arguments.refuse(arguments_max + 1, "found too many arguments"));
            }
            set(&settings, arguments).map(MultiValue::from_vec)
        };
        cjson.raw_set(name, native(lua, run, function)?)?;
    }
    cjson.raw_set("new", native(lua, run, |call| library(call.lua, call.run, &Rc::default()))?)?;
    Ok(cjson)
}

impl Arguments<'_> {
    /// Sets a number, if the argument is given. Returns the present one.
    fn bounded(&self, number: usize, setting: &Cell<i64>, min: i32, max: i32) -> Result<Value> {
        if self.get(number).is_some_and(|value| !value.is_nil()) {
            let value = self.integer(number)?;
            if !(i64::from(min)..=i64::from(max)).contains(&value) {
                return Err(self.refuse(number, &format!("expected integer between {min} and {max}")));
            }
            setting.set(value);
        }
        Ok(Value::Integer(setting.get()))
    }

    /// Sets a boolean, if the argument is given. Returns the present one.
    fn switch(&self, number: usize, setting: &Cell<bool>) -> Result<Value> {
        match self.get(number) {
            None | Some(Value::Nil) => {}
            Some(Value::Boolean(value)) => setting.set(*value),
            Some(_) => match &*self.string(number)?.as_bytes() {
                b"on" => setting.set(true),
                b"off" => setting.set(false),
                other => {
                    let problem = format!("invalid option '{}'", lossy(other));
                    return Err(self.refuse(number, &problem));
                }
            },
        }
        Ok(Value::Boolean(setting.get()))
    }
}
