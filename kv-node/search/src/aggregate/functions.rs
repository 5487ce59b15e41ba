//! The functions of expressions that need the values of all their arguments.

use bstr::ByteSlice as _;
use bytes::Bytes;

use super::expression::number;
use crate::error::{Result, mistake, unsupported};
use crate::text::fold;
use crate::value::Value;

pub(super) enum Function {
    /// The result is NaN unless the argument is a number.
    Math(fn(f64) -> f64),
    /// With the number of its arguments.
    Other(usize, fn(&[Value]) -> Result<Value>),
}

static FUNCTIONS: [(&str, Function); 15] = [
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
];

impl Function {
    pub(super) fn named(name: &[u8]) -> Result<&'static Function> {
        let found = FUNCTIONS.iter().find(|(known, _)| known.as_bytes() == name);
        found.map(|(_, function)| function).ok_or_else(|| unsupported("function", name))
    }

    pub(super) fn arguments_count(&self) -> usize {
        if let Function::Other(count, _) = self { *count } else { 1 }
    }

    pub(super) fn call(&self, arguments: &[Value]) -> Result<Value> {
        match self {
            Function::Math(compute) => Ok(Value::Number(arguments[0].to_number().map_or(f64::NAN, compute))),
            Function::Other(_, compute) => compute(arguments),
        }
    }
}

fn text(value: &Value) -> Result<&Bytes> {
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
