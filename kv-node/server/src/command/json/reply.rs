//! The replies to writes.

use kv_node_resp::{Frame, Protocol};
use kv_node_search::path::Query;
use kv_store::Outcome;
use kv_store::unstable::json::{Binary, BinaryRef, JsonChange, Writer};
use kv_store::values::json::{JsonKind, JsonRef};

use super::errors::{self, NO_KEY, NOT_AT_ROOT, NOT_FINITE, OUT_OF_BOUNDS, OVERFLOW, TOO_LARGE, WRONG_TYPE};
use super::number_frame;
use crate::replication::errors::reply_to_write;

/// How the outcome of a change becomes a reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplyForm {
    /// `OK` or nil.
    Status,
    Count,
    /// A result for each match, which must have this type.
    Each(JsonKind),
}

impl ReplyForm {
    pub(super) fn of(change: JsonChange<'_>) -> ReplyForm {
        match change {
            JsonChange::Set { .. } | JsonChange::Extend(_) | JsonChange::Merge(_) => ReplyForm::Status,
            JsonChange::Remove | JsonChange::Clear => ReplyForm::Count,
            JsonChange::Toggle => ReplyForm::Each(JsonKind::Boolean),
            JsonChange::Add(_) | JsonChange::Multiply(_) => ReplyForm::Each(JsonKind::Number),
            JsonChange::Append(_) => ReplyForm::Each(JsonKind::String),
            JsonChange::Insert { .. } | JsonChange::Pop(_) | JsonChange::Trim { .. } => {
                ReplyForm::Each(JsonKind::Array)
            }
        }
    }

    pub(super) fn reply(self, outcome: Outcome, query: &Query, protocol: Protocol) -> Frame {
        match outcome {
            Outcome::Popped { elements, .. } => {
                let results = elements.iter().filter_map(|result| BinaryRef::new(result)).map(BinaryRef::json);
                self.reply_to_results(&results.collect::<Vec<_>>(), query, protocol)
            }
            Outcome::NotDone => Frame::Null,
            Outcome::NoSource => Frame::error(if self == ReplyForm::Status { NOT_AT_ROOT } else { NO_KEY }),
            Outcome::Overflow if self == ReplyForm::Each(JsonKind::Number) => Frame::error(OVERFLOW),
            Outcome::Overflow => Frame::error(OUT_OF_BOUNDS),
            Outcome::NotANumber => Frame::error(NOT_FINITE),
            Outcome::WrongType => Frame::error(WRONG_TYPE),
            Outcome::TooLarge => Frame::error(TOO_LARGE),
            other => reply_to_write(other),
        }
    }

    /// A result is `null` if its match has another type.
    pub(super) fn reply_to_results(self, results: &[JsonRef<'_>], query: &Query, protocol: Protocol) -> Frame {
        let ReplyForm::Each(kind) = self else { unreachable!("other changes have no results") };
        let text = |value: JsonRef<'_>| Frame::Bulk(value.to_text().into());
        let frame = |result: &JsonRef<'_>| match (result.number(), result.boolean()) {
            (Some(number), _) => number_frame(number),
            (_, Some(boolean)) => Frame::Integer(boolean.into()),
            _ => result.item(0).map_or(Frame::Null, text),
        };
        // Only RESP3 has doubles, so RESP2 gets numbers as JSON text.
        let is_text = kind == JsonKind::Number && protocol == Protocol::Resp2;
        if is_text && !query.is_legacy {
            let write_all = |out: &mut Writer| results.iter().for_each(|result| out.copy(*result));
            return text(Binary::of(|out| out.container(JsonKind::Array, write_all)).json());
        }
        if !query.is_legacy || kind == JsonKind::Number && !is_text {
            return Frame::Array(results.iter().map(frame).collect());
        }
        match results.iter().rfind(|result| result.kind() != JsonKind::Null) {
            Some(last) if is_text || kind == JsonKind::Boolean => text(*last),
            Some(last) => frame(last),
            None => errors::no_path_of(query, kind),
        }
    }
}
