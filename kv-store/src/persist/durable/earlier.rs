//! What serves only earlier releases. They refuse a directory with ops of a level that they do not
//! know, so each op is logged at the lowest level that gives it today's effect.

use crate::base::levels::{ANY_SCORES_SINCE, BUDGET_SINCE, PINNED_SINCE, PORTABLE_SINCE, ROUNDED_SINCE};
use crate::keyspace::leases::RESERVED_PREFIX;
use crate::keyspace::store::Store;
use crate::op::Op;
use crate::op::collection::CollectionOp;
use crate::storage::stream_records::IdempotencyKey;
use crate::types::sorted_set::{SortedRange, SortedSetOp};
use crate::types::stream::StreamOp;

/// The lowest level at which the ops have the effect on `store` that they have at the newest one.
pub(super) fn lowest_level_for(store: &Store, ops: &[Op<'_>]) -> u16 {
    let of_state = match store.memory_limit_bytes() {
        Some(_) if store.prefix(RESERVED_PREFIX).next().is_some() => PINNED_SINCE,
        Some(_) => BUDGET_SINCE,
        None => 1,
    };
    ops.iter().map(|op| op.level().max(corrected_at(op))).fold(of_state, u16::max)
}

/// The last level that has changed the effect of an op, or 1 if none has.
fn corrected_at(op: &Op<'_>) -> u16 {
    match op {
        Op::Collection { op, .. } => collection_corrected_at(op),
        Op::IncrementDecimal { .. } => ROUNDED_SINCE,
        Op::InSpace { op, .. } | Op::UnderRules { op, .. } => corrected_at(op),
        Op::Transaction { then, otherwise, .. } => then.iter().chain(otherwise).map(corrected_at).fold(1, u16::max),
        _ => 1,
    }
}

fn collection_corrected_at(op: &CollectionOp<'_>) -> u16 {
    match op {
        op if op.adds_decimal() => ROUNDED_SINCE,
        CollectionOp::SortedSet(op) if has_member_range(op) => ANY_SCORES_SINCE,
        CollectionOp::Stream { op: StreamOp::AddWith { once: Some(once), fields, .. }, .. }
            if once.message == IdempotencyKey::automatic_message(fields) =>
        {
            PORTABLE_SINCE
        }
        _ => 1,
    }
}

fn has_member_range(op: &SortedSetOp<'_>) -> bool {
    match op {
        SortedSetOp::RemoveRange(range) => matches!(range, SortedRange::Members(..)),
        SortedSetOp::Select { selection, .. } => matches!(selection.range, SortedRange::Members(..)),
        _ => false,
    }
}
