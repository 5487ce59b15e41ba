//! Tells entries that a node had at one moment from those that it got later.

use super::replica::Replica;
use crate::driver::shared::CoreView;
use crate::driver::traits::StateMachine;
use crate::types::Index;

/// Where a node's durable log ended at one moment.
/// Every entry up to there was proposed before that moment.
///
/// ```
/// # use kv_repl::unstable::ReplicaExt;
#[doc = include_str!("../../doc/ledger.md")]
#[doc = include_str!("../../doc/node.md")]
/// let end = node.log_end();
/// let later = node.marks().add().await?;
/// assert!(!node.had_entry(end, later));
#[doc = include_str!("../../doc/end.md")]
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogEnd {
    last: Index,
    overwrites_count: usize,
}

impl<S: StateMachine> Replica<S> {
    /// The present end of this node's durable log, with the entries that are not committed yet.
    pub(crate) fn log_end(&self) -> LogEnd {
        let core = self.inner.shared.core.borrow();
        LogEnd { last: core.durable, overwrites_count: core.overwrites_count }
    }

    /// Like [`Replica::log_end`], but a leader leaves out the entries that a later read may not see
    /// yet. Other nodes cannot tell those, and [wait](Replica::wait_until_visible) for them.
    pub(crate) fn visible_log_end(&self) -> LogEnd {
        let core = self.inner.shared.core.borrow();
        LogEnd { last: core.durable_and_visible, overwrites_count: core.overwrites_count }
    }

    /// Waits until every later read sees the entries up to `end` that will ever be committed. It
    /// gives up if this node knows no leader.
    pub(crate) async fn wait_until_visible(&self, end: LogEnd) {
        // Only a later leader overwrites entries, and its reads see all earlier terms.
        let is_visible = |core: &CoreView| {
            core.committed >= end.last || core.overwrites_count > end.overwrites_count || core.leader.is_none()
        };
        let shared = &self.inner.shared;
        let mut moves = shared.moved.subscribe();
        while !is_visible(&shared.core.borrow()) {
            moves.changed().await.expect("this handle has the sender");
        }
    }

    /// Whether the entry that this node has applied at `index` was in its log at `end`. It was not
    /// if that part was overwritten since, or replaced by a checkpoint.
    pub(crate) fn had_entry(&self, end: LogEnd, index: Index) -> bool {
        let overwrites = &self.inner.shared.overwrites;
        index <= end.last && overwrites.lock().iter().skip(end.overwrites_count).all(|first| index < *first)
    }
}
