//! Which ops fail their transaction if they find nothing: see [`Failure::Strict`] and
//! [`Failure::StrictOnParts`]. Apply decides by this, so a change needs a new level.

use super::Op;
use super::collection::CollectionOp;
use super::condition::Failure;
use crate::keyspace::read_view::ReadView;
use crate::outcome::Outcome;
use crate::types::json::{BinaryRef, JsonChange, JsonKind, JsonOp, JsonRef};

/// The mode of the lowest level that gives these ops the effect that they have in `wanted`.
pub(super) fn lowest_mode(wanted: Failure, ops: &[Op<'_>]) -> Failure {
    if !ops.iter().any(|op| can_miss(wanted, op)) {
        Failure::Undo
    } else if ops.iter().all(|op| !can_find_nothing(op) || needs_part(op)) {
        Failure::Strict
    } else {
        wanted
    }
}

/// Whether [`miss`] can fail the op in this mode.
fn can_miss(mode: Failure, op: &Op<'_>) -> bool {
    match mode {
        Failure::Strict => can_find_nothing(op),
        // A pop fails only at a value that is no array.
        Failure::StrictOnParts => needs_part(op) || matches!(change_of(op), Some(JsonChange::Pop(_))),
        Failure::Undo | Failure::GoOn | Failure::GoOnWithinLimits | Failure::UndoWithoutMemoryLimit => false,
    }
}

/// The failure that this mode makes of an op's outcome. `after` is the state that the op has left.
pub(super) fn miss(mode: Failure, op: &Op<'_>, outcome: &Outcome, after: &ReadView) -> Option<Outcome> {
    if !can_miss(mode, op) {
        return None;
    }
    let failure = strict_failure(op, outcome, after)?;
    let must_find = mode == Failure::Strict || needs_part(op);
    (must_find || failure == Outcome::WrongType).then_some(failure)
}

/// Whether the op is in the table of [`Transaction::strict`](crate::Transaction::strict).
fn can_find_nothing(op: &Op<'_>) -> bool {
    match op {
        Op::Collection { op, .. } => op.can_find_nothing(),
        op => matches!(op, Op::Delete { .. } | Op::ExpireIn { .. }),
    }
}

/// Whether the op writes to a part of a document, and would be lost without that or its parent.
fn needs_part(op: &Op<'_>) -> bool {
    let removes = |change| matches!(change, JsonChange::Remove | JsonChange::Clear | JsonChange::Pop(_));
    can_find_nothing(op) && change_of(op).is_some_and(|change| !removes(change))
}

fn change_of<'a>(op: &Op<'a>) -> Option<JsonChange<'a>> {
    if let Op::Collection { op: CollectionOp::Json(JsonOp::At { change, .. }), .. } = op { Some(*change) } else { None }
}

/// The failure of an op of the table, if it has found nothing or a part of another type.
fn strict_failure(op: &Op<'_>, outcome: &Outcome, after: &ReadView) -> Option<Outcome> {
    let is_empty = match outcome {
        Outcome::Popped { elements, .. } => elements.is_empty(),
        other => matches!(other, Outcome::NotDone | Outcome::Count(0)),
    };
    let Op::Collection { key, op: CollectionOp::Json(JsonOp::At { path, change }) } = op else {
        return is_empty.then_some(Outcome::NoSource);
    };

    let has_found = match (outcome, change) {
        // `set_new` has the same outcome for a value that is present as for an absent parent.
        (Outcome::NotDone, JsonChange::Set { .. }) => {
            after.get(key).and_then(|stored| JsonRef::of(stored).ok()?.at(*path)).is_some()
        }
        (Outcome::Popped { elements, .. }, _) if !is_empty => {
            let result = BinaryRef::new(&elements[0])?.json();
            match result.kind() {
                JsonKind::Null => return Some(Outcome::WrongType),
                JsonKind::Array => !result.is_empty(),
                _ => true,
            }
        }
        _ => !is_empty,
    };
    (!has_found).then_some(Outcome::NoSource)
}
