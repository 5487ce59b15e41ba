//! How far a subscriber has got the messages of other shards.
//! [`other_shards`](crate::pubsub::other_shards) explains how it resumes from there.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_store::Index;

/// An entry in the log of another shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShardPosition {
    /// Names that log. The indexes of a shard that was restored or put back mean other entries.
    pub(crate) log: Arc<str>,
    pub(crate) index: Index,
    /// The term and the epoch of the shard's last report. Only they show a node that has started
    /// since that the shard was put back.
    pub(crate) term: u64,
    pub(crate) epoch: u64,
}

impl ShardPosition {
    /// Whether this is a position in the log from which `reported` comes, as far as that can tell.
    pub(crate) fn is_in_log_of(&self, reported: &ShardPosition) -> bool {
        self.term <= reported.term && self.epoch <= reported.epoch && self.log == reported.log
    }

    /// Whether `other` is this entry or an earlier one.
    pub(crate) fn covers(&self, other: &ShardPosition) -> bool {
        other.index <= self.index && self.is_in_log_of(other)
    }
}

/// By the number of a shard: the subscriber has got its messages up to this entry, and no later
/// ones. Nothing is known about a shard that is absent.
pub(crate) type ShardPositions = BTreeMap<u64, ShardPosition>;

/// Which messages of other shards the client of a proxy takes from this node.
#[derive(Debug, Default)]
pub(crate) enum Intake {
    /// It has not resumed any subscriptions.
    #[default]
    All,
    /// It is resuming, and must first get those that it has missed.
    Paused,
    /// It has resumed at these positions, which may be ahead of this node's.
    After(ShardPositions),
}

impl Intake {
    /// Whether it takes the messages of this entry.
    pub(crate) fn takes(&self, shard: u64, entry: &ShardPosition) -> bool {
        match self {
            Intake::All => true,
            Intake::Paused => false,
            Intake::After(positions) => !positions.get(&shard).is_some_and(|position| position.covers(entry)),
        }
    }

    /// The positions at which it has resumed, if it has.
    pub(crate) fn resumed_at(&self) -> Option<&ShardPositions> {
        match self {
            Intake::After(positions) => Some(positions),
            Intake::All | Intake::Paused => None,
        }
    }
}
