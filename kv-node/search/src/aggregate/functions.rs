//! The functions of expressions that need the values of all their arguments.

use bstr::ByteSlice as _;
use bytes::Bytes;
use chrono::Datelike as _;

use super::expression::number;
use super::times::{self, Time, rounded_down};
use crate::error::{Result, mistake, unsupported};
use crate::text::fold;
use crate::value::Value;

pub(super) enum Function {
    /// The result is NaN unless the argument is a number.
    Math(fn(f64) -> f64),
    /// The result is null unless the argument is a time.
    Calendar(fn(Time) -> i64),
    /// It has one argument, and may have a second one.
    WithOption(fn(&[Value]) -> Result<Value>),
    /// With the number of its arguments.
    Other(usize, fn(&[Value]) -> Result<Value>),
}

const DAY_S: i64 = 24 * 3600;

static FUNCTIONS: [(&str, Function); 26] = [
    ("abs", Function::Math(f64::abs)),
    ("ceil", Function::Math(f64::ceil)),
    ("exp", Function::Math(f64::exp)),
    ("floor", Function::Math(f64::floor)),
    ("log", Function::Math(f64::ln)),
    ("log2", Function::Math(f64::log2)),
    ("sqrt", Function::Math(f64::sqrt)),
    ("lower", Function::Other(1, |arguments| Ok(in_case(&arguments[0], |text| fold(text).into_owned())))),
    ("upper", Function::Other(1, |arguments| Ok(in_case(&arguments[0], upper)))),
    ("strlen", Function::Other(1, |arguments| Ok(Value::Number(text(&arguments[0])?.len() as f64)))),
    ("startswith", Function::Other(2, starts_with)),
    ("contains", Function::Other(2, contains)),
    ("substr", Function::Other(3, substring)),
    ("to_number", Function::Other(1, |arguments| number(&arguments[0]).map(Value::Number))),
    ("to_str", Function::Other(1, |arguments| Ok(arguments[0].to_text().map_or(Value::Null, Value::Text)))),
    ("timefmt", Function::WithOption(times::format)),
    ("parsetime", Function::Other(2, times::parse)),
    ("minute", Function::Calendar(|time| rounded_down(time, 60))),
    ("hour", Function::Calendar(|time| rounded_down(time, 3600))),
    ("day", Function::Calendar(|time| rounded_down(time, DAY_S))),
    ("month", Function::Calendar(|time| rounded_down(time, DAY_S) - DAY_S * i64::from(time.day0()))),
    ("dayofweek", Function::Calendar(|time| time.weekday().num_days_from_sunday().into())),
    ("dayofmonth", Function::Calendar(|time| time.day().into())),
    ("dayofyear", Function::Calendar(|time| time.ordinal0().into())),
    ("monthofyear", Function::Calendar(|time| time.month0().into())),
    ("year", Function::Calendar(|time| time.year().into())),
];

impl Function {
    pub(super) fn named(name: &[u8]) -> Result<&'static Function> {
        let found = FUNCTIONS.iter().find(|(known, _)| known.as_bytes() == name);
        found.map(|(_, function)| function).ok_or_else(|| unsupported("function", name))
    }

    pub(super) fn takes(&self, arguments_count: usize) -> bool {
        match self {
            Function::Math(_) | Function::Calendar(_) => arguments_count == 1,
            Function::WithOption(_) => matches!(arguments_count, 1 | 2),
            Function::Other(count, _) => arguments_count == *count,
        }
    }

    pub(super) fn call(&self, arguments: &[Value]) -> Result<Value> {
        match self {
            Function::Math(compute) => Ok(Value::Number(arguments[0].to_number().map_or(f64::NAN, compute))),
            Function::Calendar(function) => Ok(times::compute(&arguments[0], *function)),
            Function::WithOption(compute) | Function::Other(_, compute) => compute(arguments),
        }
    }
}

pub(super) fn text(value: &Value) -> Result<&Bytes> {
    if let Value::Text(text) = value {
        Ok(text)
    } else {
        Err(mistake("Invalid type of an argument: expected a string"))
    }
}

/// The result is null unless the value is a text.
fn in_case(value: &Value, convert: fn(&[u8]) -> Vec<u8>) -> Value {
    text(value).map_or(Value::Null, |text| Value::Text(convert(text).into()))
}

fn upper(text: &[u8]) -> Vec<u8> {
    str::from_utf8(text).map_or_else(|_| text.to_ascii_uppercase(), |text| text.to_uppercase().into_bytes())
}

fn starts_with(arguments: &[Value]) -> Result<Value> {
    Ok(Value::of_condition(text(&arguments[0])?.starts_with(text(&arguments[1])?)))
}

/// Counts the occurrences that do not overlap.
fn contains(arguments: &[Value]) -> Result<Value> {
    Ok(Value::Number(text(&arguments[0])?.find_iter(text(&arguments[1])?).count() as f64))
}

/// A negative offset counts from the end. A negative count leaves out so many bytes at the end.
fn substring(arguments: &[Value]) -> Result<Value> {
    let text = text(&arguments[0])?;
    let length = text.len() as i64;
    let offset = number(&arguments[1])? as i64;
    let count = number(&arguments[2])? as i64;
    let start = if offset < 0 { length + offset } else { offset };
    if !(0..length).contains(&start) {
        return Ok(Value::Text(Bytes::new()));
    }
    let end = if count < 0 { length + count } else { start.saturating_add(count) }.clamp(start, length);
    // A slice would keep the whole text, and count only its own length.
    Ok(Value::Text(Bytes::copy_from_slice(&text[start as usize..end as usize])))
}
