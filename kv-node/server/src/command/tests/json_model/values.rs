//! The values of the model, and random ones.
//!
//! `serde_json` sorts the members of an object, but a document keeps their order. So the model puts
//! a rank of fixed width before each name.

use std::cmp::Ordering;

use fastrand::Rng;
use serde_json::{Map, Value, json};

const RANK_DIGITS: usize = 6;
pub(super) const NAMES: [&str; 5] = ["a", "b", "c", "m7", "é \"x.y"];

/// The position of a value in its parent, for each level below the root.
pub(super) type Place = Vec<usize>;

/// The members or items of a value. An item has no name.
pub(super) fn children(value: &Value) -> Vec<(Option<&str>, &Value)> {
    match value {
        Value::Object(members) => members.iter().map(|(key, child)| (Some(&key[RANK_DIGITS..]), child)).collect(),
        Value::Array(items) => items.iter().map(|item| (None, item)).collect(),
        _ => Vec::new(),
    }
}

pub(super) fn at<'a>(root: &'a mut Value, place: &[usize]) -> &'a mut Value {
    place.iter().fold(root, |parent, position| match parent {
        Value::Object(members) => members.values_mut().nth(*position).unwrap(),
        array => &mut array[*position],
    })
}

/// The member with this name. If there is none, it is added at the end, as `null`.
pub(super) fn member<'a>(members: &'a mut Map<String, Value>, name: &str) -> &'a mut Value {
    let key = members.keys().find(|key| key[RANK_DIGITS..] == *name).cloned();
    let rank = members.keys().next_back().map_or(0, |last| last[..RANK_DIGITS].parse::<u32>().unwrap() + 1);
    members.entry(key.unwrap_or_else(|| format!("{rank:0RANK_DIGITS$}{name}"))).or_insert(Value::Null)
}

pub(super) fn remove(parent: &mut Value, position: usize) {
    match parent {
        Value::Object(members) => {
            let key = members.keys().nth(position).unwrap().clone();
            members.remove(&key);
        }
        array => _ = array.as_array_mut().unwrap().remove(position),
    }
}

/// Applies a merge patch (RFC 7396).
pub(super) fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else { return target.clone_from(patch) };
    if !target.is_object() {
        *target = json!({});
    }
    let members = target.as_object_mut().unwrap();
    for (ranked, change) in changes {
        let name = &ranked[RANK_DIGITS..];
        if change.is_null() {
            members.retain(|key, _| key[RANK_DIGITS..] != *name);
        } else {
            merge(member(members, name), change);
        }
    }
}

pub(super) fn text(value: &Value) -> String {
    let parts = children(value).into_iter().map(|(name, child)| match name {
        Some(name) => format!("{}:{}", json!(name), text(child)),
        None => text(child),
    });
    match value {
        Value::Object(_) => format!("{{{}}}", parts.collect::<Vec<_>>().join(",")),
        Value::Array(_) => format!("[{}]", parts.collect::<Vec<_>>().join(",")),
        Value::Number(number) => number.to_string().replace('+', ""),
        _ => value.to_string(),
    }
}

pub(super) fn integer(value: &Value) -> Option<i128> {
    value.as_number()?.as_i128()
}

/// Only two numbers or two strings have an order.
pub(super) fn order(left: &Value, right: &Value) -> Option<Ordering> {
    // The integer tells apart large numbers that round to the same double.
    let exact = |number: &Value| number.as_f64().map(|double| (double, integer(number).unwrap_or(double as i128)));
    match (left, right) {
        (Value::Null, Value::Null) => Some(Ordering::Equal),
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        _ => exact(left)?.partial_cmp(&exact(right)?),
    }
}

/// Whether two values are equal, whatever the order of their members.
pub(super) fn are_equal(left: &Value, right: &Value, scalars: fn(&Value, &Value) -> bool) -> bool {
    if !matches!((left, right), (Value::Object(_), Value::Object(_)) | (Value::Array(_), Value::Array(_))) {
        return scalars(left, right);
    }
    let [left, right] = [left, right].map(|value| {
        let mut sorted = children(value);
        sorted.sort_by_key(|(name, _)| *name);
        sorted
    });
    left.len() == right.len() && left.iter().zip(&right).all(|(a, b)| a.0 == b.0 && are_equal(a.1, b.1, scalars))
}

pub(super) fn pick<T: Copy>(random: &mut Rng, all: &[T]) -> T {
    all[random.usize(..all.len())]
}

pub(super) fn number(random: &mut Rng) -> Value {
    match random.u8(..20) {
        0 => json!(pick(random, &[i64::MIN, i64::MAX, 1 << 53, 70_000])),
        1..12 => json!(random.i64(-3..6)),
        _ => json!(f64::from(random.i32(-8..20)) / 4.0),
    }
}

pub(super) fn string(random: &mut Rng, length_max: usize) -> Value {
    (0..random.usize(..=length_max))
        .map(|_| pick(random, &['a', 'a', 'b', 'b', 'é', '"', '\n', '😀']))
        .collect::<String>()
        .into()
}

pub(super) fn scalar(random: &mut Rng) -> Value {
    match random.u8(..8) {
        0 => Value::Null,
        1 | 2 => json!(random.bool()),
        3 | 4 => string(random, 3),
        _ => number(random),
    }
}

/// A value of up to about so many bytes. Containers are either narrow and deep, or wide.
pub(super) fn value(random: &mut Rng, bytes: usize) -> Value {
    if bytes < 20 {
        return scalar(random);
    }
    let count = if random.u8(..3) == 0 { random.usize(..=bytes / 12) } else { random.usize(..6) };
    let child = |random: &mut Rng| {
        let share = if random.u8(..3) == 0 { 0 } else { bytes / count.max(2) };
        value(random, share)
    };
    match random.u8(..9) {
        0 => string(random, bytes / 2),
        1 => (0..random.usize(..=bytes / 8)).map(|_| json!(f64::from(random.i32(-99..99)) / 8.0)).collect(),
        2..5 => (0..count).map(|_| child(random)).collect(),
        _ => {
            let mut members = Map::new();
            for _ in 0..count {
                let name = if count < 6 { pick(random, &NAMES).to_owned() } else { format!("m{}", random.u8(..)) };
                *member(&mut members, &name) = child(random);
            }
            Value::Object(members)
        }
    }
}
