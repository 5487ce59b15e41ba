//! Commands on streams, and what they share.

pub(super) mod entries;
pub(super) mod groups;
pub(super) mod idempotency;
pub(super) mod info;
pub(super) mod reading;
pub(super) mod settling;

use std::ops::RangeInclusive;

use bytes::BytesMut;
use kv_node_resp::{Frame, FrameExt};
use kv_store::Outcome;
use kv_store::values::stream::{Delivery, References, StreamEntry, StreamError, StreamId, StreamOutcome};

use super::collection::bulk;
use super::table::Command;
use crate::command::spec::keys::Keys;
use crate::command::spec::{Argument, CommandError, Group};
use crate::replication::errors::reply_to_write;

const STREAM: Command =
    Command { group: Group::Stream, keys: Keys::ONE, since: "5.0.0", complexity: "O(log n)", ..Command::DEFAULT };

const ID: Argument = Argument::string("id");
const GROUP: Argument = Argument::string("group");
const CONSUMER: Argument = Argument::string("consumer");
const START: Argument = Argument::string("start");
const END: Argument = Argument::string("end");
const COUNT: Argument = Argument::integer("count").after("COUNT").optional();

const REFERENCES: Argument = Argument::one_of(
    "condition",
    &[Argument::word("keepref", "KEEPREF"), Argument::word("delref", "DELREF"), Argument::word("acked", "ACKED")],
)
.optional();

const ALL: RangeInclusive<StreamId> = StreamId::ZERO..=StreamId::MAX;
const INVALID_ID: &str = "ERR Invalid stream ID specified as stream command argument";

fn number(digits: &[u8]) -> Result<u64, CommandError> {
    let number = str::from_utf8(digits.trim_ascii_start()).ok().and_then(|digits| digits.parse().ok());
    number.ok_or(CommandError::other(INVALID_ID))
}

/// An id, which has this sequence number unless it names one.
fn id_or(argument: &[u8], sequence: u64) -> Result<StreamId, CommandError> {
    match argument.iter().position(|byte| *byte == b'-') {
        None => Ok(StreamId { ms: number(argument)?, sequence }),
        Some(dash) => Ok(StreamId { ms: number(&argument[..dash])?, sequence: number(&argument[dash + 1..])? }),
    }
}

fn id(argument: &[u8]) -> Result<StreamId, CommandError> {
    id_or(argument, 0)
}

/// Like [`id_or`], but `-` and `+` are the least and the greatest id.
fn bound(argument: &[u8], sequence: u64) -> Result<StreamId, CommandError> {
    match argument {
        b"-" => Ok(StreamId::ZERO),
        b"+" => Ok(StreamId::MAX),
        _ => id_or(argument, sequence),
    }
}

/// The first id of a range. `(` excludes the one that it names.
fn start(argument: &[u8]) -> Result<StreamId, CommandError> {
    let Some(excluded) = argument.strip_prefix(b"(") else { return bound(argument, 0) };
    id(excluded)?.next().ok_or(CommandError::other("ERR invalid start ID for the interval"))
}

/// The last id of a range.
fn end(argument: &[u8]) -> Result<StreamId, CommandError> {
    let Some(excluded) = argument.strip_prefix(b"(") else { return bound(argument, u64::MAX) };
    id_or(excluded, u64::MAX)?.previous().ok_or(CommandError::other("ERR invalid end ID for the interval"))
}

/// Reads one of [`REFERENCES`].
fn references(option: &[u8]) -> Option<References> {
    match option {
        b"KEEPREF" => Some(References::Keep),
        b"DELREF" => Some(References::Remove),
        b"ACKED" => Some(References::Respect),
        _ => None,
    }
}

fn id_frame(id: StreamId) -> Frame {
    Frame::text(id.to_string())
}

fn entry_frame(entry: StreamEntry<'_>) -> Frame {
    let fields = entry.fields().flat_map(|(field, value)| [bulk(field), bulk(value)]);
    Frame::Array(vec![id_frame(entry.id), Frame::Array(fields.collect())])
}

/// Writes what [`entry_frame`] would.
fn encode_entry(entry: StreamEntry<'_>, out: &mut BytesMut) {
    Frame::encode_array_header(2, out);
    Frame::encode_bulk(entry.id.to_string().as_bytes(), out);
    Frame::encode_array_header(2 * entry.fields().count(), out);
    entry.fields().flat_map(<[_; 2]>::from).for_each(|bytes| Frame::encode_bulk(bytes, out));
}

fn delivery_frame(delivery: &Delivery) -> Frame {
    delivery.entry().map_or_else(|| Frame::Array(vec![id_frame(delivery.id), Frame::NullArray]), entry_frame)
}

/// The reply to an op. `refused` gives the texts that depend on the command.
fn reply(outcome: Outcome, refused: impl FnOnce(StreamError) -> String) -> Frame {
    match outcome {
        Outcome::Stream(StreamOutcome::Added(id)) => id_frame(id),
        Outcome::Stream(StreamOutcome::Refused { error: StreamError::NameTooLong, .. }) => {
            Frame::error("ERR the name of a group or consumer exceeds the limit of 1024 bytes")
        }
        Outcome::Stream(StreamOutcome::Refused { error, .. }) => Frame::error(refused(error)),
        other => reply_to_write(other),
    }
}

/// The error if a key or its group is absent.
fn no_key_or_group(key: &[u8], group: &[u8]) -> String {
    let [key, group] = [key, group].map(String::from_utf8_lossy);
    format!("NOGROUP No such key '{key}' or consumer group '{group}'")
}

/// The error if only the group is.
fn no_group(key: &[u8], group: &[u8]) -> String {
    let [key, group] = [key, group].map(String::from_utf8_lossy);
    format!("NOGROUP No such consumer group '{group}' for key name '{key}'")
}
