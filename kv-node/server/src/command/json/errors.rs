//! The errors of the JSON commands, in the words of Redis where it has them.

use kv_node_resp::Frame;
use kv_node_search::path::Query;
use kv_store::values::json::{JsonKind, JsonRef};

/// Redis' module has only the sentence, and its other commands only the code. Clients look for
/// either.
pub(super) const WRONG_TYPE: &str = "WRONGTYPE Existing key has wrong Redis type";
pub(super) const NO_KEY: &str = "ERR could not perform this operation on a key that doesn't exist";
pub(super) const NOT_AT_ROOT: &str = "ERR new objects must be created at the root";
pub(super) const NOT_PLAIN: &str = "ERR wrong static path";
pub(super) const OUT_OF_BOUNDS: &str = "ERR index out of bounds";
pub(super) const OVERFLOW: &str = "ERR numeric overflow";
pub(super) const NOT_FINITE: &str = "ERR result is not a number";

pub(super) const TOO_DEEP: &str = "ERR recursion limit exceeded: a JSON document has at most 256 levels";
pub(super) const VALUE_TOO_LONG: &str =
    "ERR the JSON value exceeds the limit of 16 MiB for one command: add its parts with several commands";
pub(super) const TOO_LARGE: &str = "ERR the write exceeds a limit of JSON documents: 128 MiB for a document, and \
     250,000 matches or 32 MiB for one command; nothing was written";
pub(super) const REPLY_TOO_LONG: &str =
    "ERR the JSON values exceed the size limit of replies (--max-request-memory): ask for a part at a time";

/// What `JSON.TYPE` calls a value.
pub(super) fn type_name(value: JsonRef<'_>) -> &'static str {
    let is_integer = value.number().is_some_and(|number| number.integer().is_some());
    if is_integer { "integer" } else { kind_name(value.kind()) }
}

fn kind_name(kind: JsonKind) -> &'static str {
    match kind {
        JsonKind::Null => "null",
        JsonKind::Boolean => "boolean",
        JsonKind::Number => "number",
        JsonKind::String => "string",
        JsonKind::Array => "array",
        JsonKind::Object => "object",
    }
}

/// A legacy path has no match.
pub(super) fn no_path(query: &Query) -> Frame {
    Frame::error(format!("ERR Path '{}' does not exist", query.shown_with_root()))
}

/// A legacy path has no match of this type.
pub(super) fn no_path_of(query: &Query, kind: JsonKind) -> Frame {
    let ending = match kind {
        JsonKind::Array => "not an array",
        JsonKind::Object => "not an object",
        JsonKind::String => "not a string",
        JsonKind::Boolean => "not a bool",
        JsonKind::Number | JsonKind::Null => "does not contains a number",
    };
    Frame::error(format!("ERR Path '{}' does not exist or {ending}", query.shown()))
}

/// The match of a legacy path has another type.
pub(super) fn other_type(expected: JsonKind, found: JsonRef<'_>) -> Frame {
    let expected = kind_name(expected);
    Frame::error(format!("WRONGTYPE wrong type of path value - expected {expected} but found {}", type_name(found)))
}
