//! The facts of a description. They depend neither on where a piece ends, nor on the order of
//! elements that have none.

use std::convert::Infallible;

use kv_store::StoredValueRef;
use kv_store::journal::{Edit, GroupEdit, ListEdit, StreamEdit};
use kv_store::unstable::description::{Extent, Piece, StreamPiece, describe};
use kv_store::values::End;
use kv_store::values::stream::Deduplication;

use super::facts::{Facts, below, bulk, step};
use crate::cluster::resp::Reply;

/// The first step of their places.
pub(super) const ROOT: &str = "description";

fn time(at_ms: impl Into<Option<u64>>) -> i64 {
    at_ms.into().map_or(-1, u64::cast_signed)
}

/// Whether a consumer stands for the owner of released entries.
pub(super) fn is_nobody(name: &[u8], seen_ms: u64, active_ms: Option<u64>) -> bool {
    name.is_empty() && seen_ms == 0 && active_ms.is_none()
}

pub(super) fn add(facts: &mut Facts, stored: StoredValueRef<'_>) {
    let mut pieces = Vec::new();
    let Ok(()) = describe::<Infallible>(stored, Extent::Whole, &mut |piece| {
        pieces.push(piece);
        Ok(())
    });
    let mut ranks = 0..;
    let mut next = |sort: &str| format!("{sort} {}", ranks.next().expect("it has no end"));
    let mut order = Vec::new();
    for piece in &pieces {
        match piece {
            Piece::String { value, deadline_ms } => {
                facts.add(ROOT, "string", bulk(value));
                facts.add_time(ROOT, "expiry", time(*deadline_ms));
            }
            Piece::Edit(Edit::Expiry(at_ms, _)) => facts.add_time(ROOT, "expiry", time(*at_ms)),
            Piece::Edit(Edit::Fields(fields)) => {
                fields.iter().for_each(|(name, value)| facts.add(ROOT, step("field", name), bulk(value)));
                order.extend(fields.iter().map(|(name, _)| bulk(name)));
            }
            Piece::Edit(Edit::FieldExpiry(name, at_ms, _)) => {
                facts.add_time(&below(ROOT, step("field", name)), "expiry", time(*at_ms));
            }
            Piece::Edit(Edit::Members(members)) => {
                members.iter().for_each(|member| facts.add_text(ROOT, step("member", member), "present"));
            }
            Piece::Edit(Edit::Scores(members)) => {
                for (member, score) in members {
                    let score = Reply::Line(format!("{:e}", score.get()));
                    facts.add(ROOT, next("rank"), Reply::Many(b'*', vec![bulk(member), score]));
                }
            }
            Piece::Edit(Edit::List(ListEdit::Pushed(End::Back, values))) => {
                values.iter().for_each(|value| facts.add(ROOT, next("rank"), bulk(value)));
            }
            Piece::Edit(Edit::Stream(edit)) => add_stream_edit(facts, edit),
            Piece::Stream(piece) => add_stream_piece(facts, piece),
            // Pieces without a rule of their own must be equal, one by one.
            other => facts.add_text(ROOT, next("piece"), format!("{other:?}")),
        }
    }
    if !order.is_empty() {
        facts.add(ROOT, "order", Reply::Many(b'*', order));
    }
    facts.pieces = pieces;
    facts.is_packed = stored.is_packed();
}

fn add_stream_edit(facts: &mut Facts, edit: &StreamEdit) {
    match edit {
        StreamEdit::Added(id, fields) => {
            let items = fields.iter().flat_map(|(name, value)| [bulk(name), bulk(value)]);
            facts.add(ROOT, format!("entry {id}"), Reply::Many(b'*', items.collect()));
        }
        StreamEdit::Last { .. } => facts.add_text(ROOT, "last", format!("{edit:?}")),
        StreamEdit::Group(name, position @ GroupEdit::Position { .. }) => {
            facts.add_text(&below(ROOT, step("group", name)), "position", format!("{position:?}"));
        }
        StreamEdit::Deduplicated(..) => facts.add_text(ROOT, "idmp-settings", format!("{edit:?}")),
        StreamEdit::Remembered(id, producer, message) => {
            facts.add(&below(ROOT, format!("idempotency {id}")), step("producer", producer), bulk(message));
        }
        StreamEdit::Trimmed(_) | StreamEdit::Removed(_) | StreamEdit::Group(..) => {
            panic!("a description does not have {edit:?}")
        }
    }
}

fn add_stream_piece(facts: &mut Facts, piece: &StreamPiece) {
    match piece {
        StreamPiece::Empty => facts.add_text(ROOT, "empty", true),
        StreamPiece::Consumer { group, name, seen_ms, active_ms, pending } => {
            let consumer = below(&below(ROOT, step("group", group)), step("consumer", name));
            // The owner of released entries is no consumer: clients see only its entries.
            if !is_nobody(name, *seen_ms, *active_ms) {
                facts.add_text(&consumer, "exists", true);
                facts.add_time(&consumer, "seen-time", time(*seen_ms));
                facts.add_time(&consumer, "active-time", time(*active_ms));
            }
            for (id, delivered_ms, count) in pending {
                let entry = below(&consumer, format!("pending {id}"));
                facts.add_time(&entry, "delivery-time", time(*delivered_ms));
                facts.add_text(&entry, "deliveries", count);
            }
        }
        StreamPiece::Counters { deduplication, last } => {
            let Deduplication { added_count, repeated_count, shift, .. } = deduplication;
            facts.add_text(ROOT, "iids-added", added_count);
            facts.add_text(ROOT, "iids-duplicates", repeated_count);
            // A move corrects the age of all keys by the difference between the clocks.
            let by_ms = shift.filter(|shift| shift.last == *last).map_or(0, |shift| shift.by_ms);
            facts.add_text(ROOT, "idmp-shift", by_ms - facts.shift_ms);
        }
    }
}
