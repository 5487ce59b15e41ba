//! What the commands do to the model's document, and their replies in RESP2.

use std::cmp::Reverse;

use kv_node_resp::Frame;
use serde_json::{Value, json};

use super::paths::{Path, Selector};
use super::values::{self, Place, are_equal, at, children, integer, member, text};

/// A reply, or some words of an error. A `|` separates alternatives.
pub(super) type Reply<T = Frame> = Result<T, &'static str>;

const NO_PATH: &str = "does not exist";
/// If several matches fail, the error of any may be reported.
const OUT_OF_RANGE: &str = "numeric overflow|result is not a number";
const OUT_OF_BOUNDS: &str = "index out of bounds";

pub(super) fn bulk(value: &Value) -> Frame {
    Frame::text(text(value))
}

pub(super) fn get(root: &Value, paths: &[&Path]) -> Reply {
    let mut by_path = serde_json::Map::new();
    for path in paths {
        let mut found = path.matches(root).into_iter().map(|(_, value)| value.clone());
        let is_legacy = paths.iter().all(|path| path.is_legacy);
        *member(&mut by_path, &path.text) = if is_legacy { found.next().ok_or(NO_PATH)? } else { found.collect() };
    }
    let by_path = Value::Object(by_path);
    Ok(bulk(if paths.len() == 1 { children(&by_path)[0].1 } else { &by_path }))
}

/// A read of each match. `read` returns `None` for a value of another type, and `absent` is the
/// reply for a legacy path without a match.
pub(super) fn inspect(root: &Value, path: &Path, absent: Reply, read: impl Fn(&Value) -> Option<Frame>) -> Reply {
    let mut replies = path.matches(root).into_iter().map(|(_, value)| read(value));
    if path.is_legacy {
        return replies.next().map_or(absent, |first| first.ok_or("wrong type of path value"));
    }
    Ok(Frame::Array(replies.map(|reply| reply.unwrap_or(Frame::Null)).collect()))
}

pub(super) fn type_name(value: &Value) -> Frame {
    Frame::text(match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) if value.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    })
}

/// The reply of `JSON.RESP`.
pub(super) fn frame(value: &Value) -> Frame {
    let opening = match value {
        Value::Null => return Frame::Null,
        Value::Bool(boolean) => return Frame::Simple(boolean.to_string().into()),
        Value::Number(_) => return value.as_i64().map_or_else(|| bulk(value), Frame::Integer),
        Value::String(string) => return Frame::text(string),
        Value::Array(_) => "[",
        Value::Object(_) => "{",
    };
    let parts =
        children(value).into_iter().flat_map(|(name, child)| name.map(Frame::text).into_iter().chain([frame(child)]));
    Frame::Array([Frame::Simple(opening.into())].into_iter().chain(parts).collect())
}

/// The position that is nearest to an index, in an array that is not empty.
fn nearest(index: i64, items: &[Value]) -> usize {
    let length = items.len() as i64;
    (if index < 0 { index + length } else { index }).clamp(0, length - 1) as usize
}

pub(super) fn find(items: &[Value], wanted: &Value, start: i64, stop: i64) -> Frame {
    let end = if stop <= 0 { stop + items.len() as i64 } else { stop };
    let found = (0..items.len()).find(|position| {
        *position >= nearest(start, items)
            && (*position as i64) < end
            && are_equal(&items[*position], wanted, Value::eq)
    });
    found.map_or(Frame::Integer(-1), Frame::count)
}

/// The places of the matches that are not within another one, from the last to the first.
fn outermost(root: &Value, path: &Path) -> Vec<Place> {
    let mut places: Vec<Place> = path.matches(root).into_iter().map(|(place, _)| place).collect();
    places.sort();
    places.dedup_by(|later, earlier| later.starts_with(earlier));
    places.reverse();
    places
}

pub(super) fn delete(document: &mut Option<Value>, path: &Path) -> Frame {
    let root = document.as_mut().unwrap();
    let places = outermost(root, path);
    for (position, parent) in places.iter().filter_map(|place| place.split_last()) {
        values::remove(at(root, parent), *position);
    }
    if places.iter().any(Vec::is_empty) || !places.is_empty() && children(root).is_empty() {
        *document = None;
    }
    Frame::count(places.len())
}

pub(super) fn clear(root: &mut Value, path: &Path) -> Frame {
    let mut count = 0;
    for place in outermost(root, path) {
        let value = at(root, &place);
        *value = match &*value {
            Value::Array(items) if !items.is_empty() => json!([]),
            Value::Object(members) if !members.is_empty() => json!({}),
            Value::Number(number) if number.as_f64() != Some(0.0) => json!(0),
            _ => continue,
        };
        count += 1;
    }
    Frame::count(count)
}

/// Changes each match, from the last in the document to the first, so that none moves too early.
/// Returns the results in the order of the matches.
fn change_all<T>(root: &mut Value, path: &Path, change: impl Fn(&mut Value) -> Reply<T>) -> Reply<Vec<T>> {
    let mut places: Vec<_> = path.matches(root).into_iter().map(|(place, _)| place).enumerate().collect();
    places.sort_by_key(|(_, place)| Reverse(place.clone()));
    let mut results = Vec::new();
    for (number, place) in places {
        results.push((number, change(at(root, &place))?));
    }
    results.sort_by_key(|(number, _)| *number);
    Ok(results.into_iter().map(|(_, result)| result).collect())
}

/// `JSON.SET` and `JSON.MERGE`. The condition is `NX`, `XX` or empty.
pub(super) fn put(root: &mut Value, path: &Path, condition: &str, change: impl Fn(&mut Value)) -> Reply {
    let exists = !path.matches(root).is_empty();
    if condition == if exists { "NX" } else { "XX" } {
        return Ok(Frame::Null);
    }
    if !exists && !path.is_plain() {
        return Err("wrong static path");
    }
    if !exists {
        let Some((place, step)) = path.parent(root) else { return Ok(Frame::Null) };
        match (at(root, &place), step) {
            (Value::Object(members), Selector::Name(name)) => _ = member(members, name),
            (Value::Array(_), Selector::Index(_)) => return Err(OUT_OF_BOUNDS),
            _ => return Ok(Frame::Null),
        }
    }
    change_all(root, path, |value| {
        change(value);
        Ok(())
    })?;
    Ok(Frame::OK)
}

/// A change of values of one type. `change` returns `None` for a value of another type.
pub(super) fn update(root: &mut Value, path: &Path, change: impl Fn(&mut Value) -> Option<Reply>) -> Reply {
    let results = change_all(root, path, |value| change(value).transpose())?;
    if path.is_legacy {
        return results.into_iter().flatten().next_back().ok_or(NO_PATH);
    }
    Ok(Frame::Array(results.into_iter().map(|result| result.unwrap_or(Frame::Null)).collect()))
}

pub(super) fn calculate(root: &mut Value, path: &Path, command: &str, by: &Value) -> Reply {
    let results = change_all(root, path, |value| {
        if value.is_number() {
            *value = result_of(command, value, by)?;
            return Ok(value.clone());
        }
        Ok(Value::Null)
    })?;
    if path.is_legacy {
        return results.iter().rfind(|result| result.is_number()).map(bulk).ok_or(NO_PATH);
    }
    Ok(bulk(&Value::Array(results)))
}

fn result_of(command: &str, left: &Value, right: &Value) -> Reply<Value> {
    if let Some((left, right)) = integer(left).zip(integer(right)) {
        let exact = match command {
            "JSON.NUMINCRBY" => left.checked_add(right),
            "JSON.NUMMULTBY" => left.checked_mul(right),
            _ => {
                u32::try_from(right).ok().and_then(|power| i64::try_from(left.checked_pow(power)?).ok()).map(i128::from)
            }
        };
        return exact.and_then(serde_json::Number::from_i128).map(Value::Number).ok_or(OUT_OF_RANGE);
    }
    let [left, right] = [left, right].map(|number| number.as_f64().unwrap());
    let rounded = match command {
        "JSON.NUMINCRBY" => left + right,
        "JSON.NUMMULTBY" => left * right,
        _ => left.powf(right),
    };
    serde_json::Number::from_f64(rounded).map(Value::Number).ok_or(OUT_OF_RANGE)
}

pub(super) fn insert(items: &mut Vec<Value>, index: Option<i64>, new: &[Value]) -> Reply {
    let length = items.len() as i64;
    let position = index.map_or(length, |index| if index < 0 { index + length } else { index });
    if !(0..=length).contains(&position) {
        return Err(OUT_OF_BOUNDS);
    }
    items.splice(position as usize..position as usize, new.iter().cloned());
    Ok(Frame::count(items.len()))
}

pub(super) fn pop(items: &mut Vec<Value>, index: i64) -> Frame {
    if items.is_empty() { Frame::Null } else { bulk(&items.remove(nearest(index, items))) }
}

pub(super) fn trim(items: &mut Vec<Value>, start: i64, stop: i64) -> Frame {
    if items.is_empty() || start >= items.len() as i64 {
        items.clear();
    } else {
        *items = items.get(nearest(start, items)..=nearest(stop, items)).unwrap_or_default().to_vec();
    }
    Frame::count(items.len())
}
