//! Commands on JSON documents, and what they share.
//!
//! The node that gets a request parses its text and its path. A write at a plain path is an op. The
//! leader runs any other one: it finds the matches, and logs an op with their plain paths.
//!
//! A path that begins with `$` has a reply for each match. A legacy path has one reply: that for
//! the first match of a read, or for the last match that a write has changed.

mod errors;
pub(super) mod reads;
mod reply;
pub(super) mod writes;

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_node_search::path::{Budget, NAME_TOO_LONG, Query};
use kv_node_util::blocking::block;
use kv_store::limits::VALUE_BYTES_MAX;
use kv_store::unstable::json::Binary;
use kv_store::values::json::Number;

use super::CountedView;
use super::table::Command;
use crate::command::spec::keys::Keys;
use crate::command::spec::{Argument, CommandError, Group};

/// `since` is the version of Redis that has brought the module into its distribution.
const JSON: Command = Command {
    group: Group::Json,
    keys: Keys::ONE,
    since: "8.0.0",
    complexity: "O(log n + size of the values at the path) for a plain path, else O(size of the document)",
    ..Command::DEFAULT
};

const PATH: Argument = Argument::string("path");
const VALUE: Argument = Argument::string("value");
const INDEX: Argument = Argument::integer("index");

/// A longer text is parsed while another thread serves the other connections.
const QUICK_BYTES_MAX: usize = 64 << 10;

/// Parses the path of a request. Without one, it is the legacy root.
fn query(path: Option<&Bytes>) -> Result<Query, CommandError> {
    let Some(text) = path else { return Ok(Query::LEGACY_ROOT) };
    // Compiling a regular expression can take long.
    let is_quick = text.len() <= QUICK_BYTES_MAX && !text.contains(&b'~');
    Ok(if is_quick { Query::parse(text) } else { block(|| Query::parse(text)) }?)
}

/// The budget of a request with these paths on these keys.
fn budget<'a>(
    view: &CountedView<'_>,
    keys: impl IntoIterator<Item = &'a Bytes>,
    queries: impl IntoIterator<Item = &'a Query>,
) -> Budget {
    if queries.into_iter().all(|query| query.plain().is_some()) {
        return Budget::for_documents_of(0);
    }
    let database = view.database();
    let documents = BTreeSet::from_iter(keys).into_iter().filter_map(|key| database.get(key));
    Budget::for_documents_of(documents.map(|stored| stored.size_bytes()).sum())
}

fn parse_value(text: &[u8]) -> Result<Binary, CommandError> {
    let parsed = if text.len() <= QUICK_BYTES_MAX { Binary::parse(text) } else { block(|| Binary::parse(text)) };
    match parsed {
        Ok(value) => within_limit(value),
        Err(error) if error.is_own_limit() => Err(CommandError::ValueLimit(NAME_TOO_LONG)),
        Err(error) => Err(CommandError::other(format!("ERR {error}"))),
    }
}

fn within_limit(value: Binary) -> Result<Binary, CommandError> {
    let fits = value.as_ref().as_bytes().len() <= VALUE_BYTES_MAX;
    if fits { Ok(value) } else { Err(CommandError::ValueLimit(errors::VALUE_TOO_LONG)) }
}

/// A number as RESP has it. An integer above `i64::MAX` is a double there.
fn number_frame(number: Number) -> Frame {
    match number.integer().map(i64::try_from) {
        Some(Ok(integer)) => Frame::Integer(integer),
        _ => Frame::Double(number.to_string().into()),
    }
}
