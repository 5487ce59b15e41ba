//! The values of properties and expressions.

use std::cmp::Ordering;

use bytes::Bytes;
use kv_node_resp::Frame;

use crate::words::parse_number;

/// Redis shows a computed number with so many digits.
const DIGITS_COUNT: i32 = 12;
/// So many digits tell any two numbers apart.
const ALL_DIGITS_COUNT: i32 = 17;

#[derive(Clone, Debug, Default)]
pub(crate) enum Value {
    /// The document lacks the property. A reply leaves it out.
    #[default]
    Absent,
    Null,
    /// A number that was computed.
    Number(f64),
    /// A number from a document, with its text. A reply shows all its digits.
    Numeral(f64, Bytes),
    Text(Bytes),
    List(Vec<Value>),
}

impl Value {
    pub(crate) fn of_condition(holds: bool) -> Value {
        Value::Number(f64::from(holds))
    }

    pub(crate) fn is_absent(&self) -> bool {
        matches!(self, Value::Absent)
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self, Value::Absent | Value::Null)
    }

    /// `None` unless it is a number.
    pub(crate) fn number(&self) -> Option<f64> {
        if let Value::Number(number) | Value::Numeral(number, _) = self { Some(*number) } else { None }
    }

    /// The number that it is or spells. An empty text is 0.
    pub(crate) fn to_number(&self) -> Option<f64> {
        match self {
            Value::Text(text) if text.is_empty() => Some(0.0),
            Value::Text(text) => parse_number(text),
            _ => self.number(),
        }
    }

    pub(crate) fn is_true(&self) -> bool {
        match self {
            Value::Absent | Value::Null => false,
            Value::Number(number) | Value::Numeral(number, _) => *number != 0.0,
            Value::Text(text) => !text.is_empty(),
            Value::List(items) => !items.is_empty(),
        }
    }

    /// A total order: numbers, NaN, texts, lists. Values that are absent or null are last in both
    /// directions.
    pub(crate) fn sort_order(&self, other: &Value, is_descending: bool) -> Ordering {
        if self.is_null() || other.is_null() {
            return self.is_null().cmp(&other.is_null());
        }
        let order = match (self, other, self.number().zip(other.number())) {
            (_, _, Some((a, b))) => Value::order_of_numbers(a, b),
            (Value::Text(a), Value::Text(b), _) => a.cmp(b),
            (Value::List(a), Value::List(b), _) => {
                let mut orders = a.iter().zip(b).map(|(a, b)| a.sort_order(b, false));
                orders.find(|order| order.is_ne()).unwrap_or(a.len().cmp(&b.len()))
            }
            _ => self.kind_rank().cmp(&other.kind_rank()),
        };
        if is_descending { order.reverse() } else { order }
    }

    pub(crate) fn order_of_numbers(a: f64, b: f64) -> Ordering {
        a.partial_cmp(&b).unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
    }

    fn kind_rank(&self) -> u8 {
        match self {
            Value::Number(_) | Value::Numeral(..) => 0,
            Value::Text(_) => 1,
            Value::List(_) => 2,
            Value::Absent | Value::Null => 3,
        }
    }

    /// The memory of the value, or of its frame.
    pub(crate) fn size_bytes(&self) -> usize {
        size_of::<Value>()
            + match self {
                Value::Absent | Value::Null | Value::Number(_) => 0,
                Value::Numeral(_, text) | Value::Text(text) => text.len(),
                Value::List(items) => items.iter().map(Value::size_bytes).sum(),
            }
    }

    /// `None` unless it is a number or a text.
    pub(crate) fn to_text(&self) -> Option<Bytes> {
        match self {
            Value::Number(number) => Some(show_number(*number).into()),
            Value::Numeral(_, text) | Value::Text(text) => Some(text.clone()),
            Value::Absent | Value::Null | Value::List(_) => None,
        }
    }

    /// What `WITHSORTKEYS` shows: a number after `#`, or a text after `$`.
    pub(crate) fn to_sort_key(&self) -> Frame {
        match (self.number(), self) {
            (Some(number), _) => Frame::Bulk(format!("#{}", with_digits(number, ALL_DIGITS_COUNT)).into()),
            (None, Value::Text(text)) => Frame::Bulk([b"$", &text[..]].concat().into()),
            _ => Frame::Null,
        }
    }

    pub(crate) fn to_frame(&self) -> Frame {
        match self {
            Value::List(items) => Frame::Array(items.iter().map(Value::to_frame).collect()),
            _ => self.to_text().map_or(Frame::Null, Frame::Bulk),
        }
    }
}

/// Values are equal if they sort alike, so that they can be the keys of groups.
impl Ord for Value {
    fn cmp(&self, other: &Value) -> Ordering {
        self.sort_order(other, false)
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Value) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

/// An integer with all its digits, and any other number as C's `%.12g` writes it.
pub(crate) fn show_number(number: f64) -> String {
    with_digits(number, DIGITS_COUNT)
}

fn with_digits(number: f64, digits_count: i32) -> String {
    if !number.is_finite() {
        return number.to_string().to_ascii_lowercase();
    }
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.*e}", digits_count as usize - 1);
    let (digits, exponent) = scientific.split_once('e').expect("the format has an exponent");
    let exponent: i32 = exponent.parse().expect("the exponent is an integer");
    if (-4..digits_count).contains(&exponent) {
        scientific.parse::<f64>().expect("it is a number").to_string()
    } else {
        format!("{}e{exponent:+03}", digits.trim_end_matches('0').trim_end_matches('.'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_shown_as_in_c() {
        let numbers =
            [-0.0, 6373878785249699840.0, 2.0 / 3.0, 1e-4, -2.5e-7, 1e300, 0.1 + 0.2, f64::NAN, -f64::INFINITY];
        let texts = "0 6373878785249699840 0.666666666667 0.0001 -2.5e-07 1e+300 0.3 nan -inf";
        assert_eq!(numbers.map(show_number).join(" "), texts);
    }
}
