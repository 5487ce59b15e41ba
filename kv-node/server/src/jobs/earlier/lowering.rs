//! Replicates an op that the cluster does not know yet as older ops with the same result.

use bytes::Bytes;
use kv_store::description::is_expiry;
use kv_store::internal::Effect;
use kv_store::journal::Mutation;
use kv_store::values::CollectionOp;
use kv_store::{Op, Outcome, Space, Store};

use crate::replication::Replication;
use crate::replication::levels::Feature;

/// Whether the cluster does not know an op yet, but can do without it.
pub(crate) fn must_lower(replication: &Replication, op: &[u8]) -> bool {
    !replication.knows(op) && Op::decode(op).is_ok_and(|op| can_lower(&op, replication.backend.level()))
}

/// Whether a job replicates an op in [another form](lower), because the cluster does not know it.
pub(crate) fn is_lowered(op: &Op<'_>, level: u16) -> bool {
    level < Store::LEVEL_MAX && op.level() > level && can_lower(op, level)
}

/// Encodes ops of this level that do what `op` has done on a job's copy of the state. Returns false
/// if only the final values of its keys can describe that.
pub(crate) fn lower(
    op: &Op<'_>,
    outcome: &Outcome,
    mutations: &[Mutation],
    level: u16,
    now_ms: u64,
    keep: &mut dyn FnMut(Bytes),
) -> bool {
    // The mutations have the expiry time of this copy, which is later on the replicas.
    if let Some(ops) = op.without_condition(outcome) {
        for op in ops {
            keep(op.encode().expect("it is no longer").into());
        }
        return true;
    }

    let mut changes = mutations.iter().filter(|mutation| !is_expiry(mutation));
    Feature::NewerCommands.exists_at(level)
        && changes.all(|change| change.for_each_op(now_ms, &mut |op| op.encode().map(|op| keep(op.into()))).is_ok())
}

/// Whether a cluster at this level can do without an op that it does not know: every leader has its
/// command, and the ops of that level can describe its result.
fn can_lower(op: &Op<'_>, level: u16) -> bool {
    if Feature::NewerCommands.exists_at(level) {
        let op = if let Op::InSpace { op, .. } = op { op } else { op };
        return matches!(
            op,
            Op::Rebuild { .. } | Op::Collection { op: CollectionOp::HyperLogLog(_) | CollectionOp::Conditional(_), .. }
        );
    }
    // It may change only strings in database 0.
    let mut can_lower = match op {
        Op::Rebuild { ops, .. } => matches!(ops[..], [Op::Put { .. }]),
        _ => !matches!(op, Op::InSpace { .. } | Op::Collection { .. }),
    };
    op.for_each_effect(&mut |effect| {
        can_lower &=
            matches!(effect, Effect::Key(Space::ZERO, ..) | Effect::Range(Space::ZERO, ..) | Effect::AllSpaces);
    });
    can_lower
}
