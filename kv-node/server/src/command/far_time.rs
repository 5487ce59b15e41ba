//! Refuses writes with absolute times while the cluster time is far from the clocks, and cannot
//! step to them. The store would read such a time by another clock than the client meant.

use kv_repl::unstable::time_ahead_ms;
use kv_store::Op;
use kv_store::unstable::has_absolute_time;

use super::Action;
use crate::command::spec::CommandError;
use crate::node::Node;

pub(super) fn check(node: &Node, action: &Action) -> Result<(), CommandError> {
    let Action::Write(write) = action else { return Ok(()) };
    let ahead_ms = node.backend.replica().map_or(0, time_ahead_ms);
    if ahead_ms == 0 {
        return Ok(());
    }

    // A leader that can step does so before it appends this write.
    let can_step = node.replication.is_upgraded();
    if can_step || !Op::decode(&write.op).is_ok_and(|mut op| has_absolute_time(&mut op)) {
        return Ok(());
    }
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    Err(CommandError::other(format!(
        "ERR the cluster time is {} s {direction} the clocks of the nodes, so an absolute time would be misread; \
         nothing was written. Use a relative time, or finish the upgrade with kv-node upgrade",
        ahead_ms.unsigned_abs() / 1000
    )))
}
