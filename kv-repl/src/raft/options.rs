//! The settings of the core, and which of them are valid together.

use std::time::Duration;

use thiserror::Error;

use crate::message::PROPOSAL_BYTES_MAX;
use crate::types::WAIT_MAX;

/// How long a follower helps to elect no other leader after a message of one with a short lease. It
/// is part of the protocol.
pub(super) const SHORT_PROMISE: Duration = Duration::from_millis(40);

/// Settings of the core.
///
/// For nodes in distant places:
///
/// ```
/// use std::time::Duration;
/// use kv_repl::raft::Options;
///
/// let mut options = Options::default();
/// options.heartbeat_interval = Duration::from_millis(300);
/// options.election_timeout_min = Duration::from_secs(2);
/// options.election_timeout_max = Duration::from_secs(4);
/// assert_eq!(options.validate(), Ok(()));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Options {
    /// A follower stands for election when it has heard no leader for a random time between this
    /// and `election_timeout_max`. A node that has heard a leader within this time refuses
    /// pre-votes. While the default timeouts are in use, see also `fast_failover`.
    pub election_timeout_min: Duration,
    /// See `election_timeout_min`. A leader that hears nothing from a majority for this long steps
    /// down.
    pub election_timeout_max: Duration,
    /// How often a leader sends heartbeats.
    pub heartbeat_interval: Duration,
    /// How long a new commit index waits for entries to be sent with, which saves every second
    /// message under load. Followers learn it that much later, unless their clients wait for it, or
    /// it is the only new commit for that long.
    pub commit_delay_max: Duration,
    /// AppendEntries messages with entries in flight to one follower, at most. A quarter of that
    /// while the entries come from the disk, but not reduced below four. A message with an entry
    /// beyond `message_bytes_max` counts once for each MiB, but two messages always fit.
    pub inflight_messages_max: usize,
    /// Bytes of entries in one AppendEntries, at most 24 MiB. One entry is sent
    /// however large it is.
    pub message_bytes_max: usize,
    /// Bytes of recent entries that are kept in memory to send them to followers. Entries that are
    /// not durable or not committed stay in memory beyond that.
    pub tail_bytes_max: usize,
    /// Bytes of entries that a leader accepts before they are committed and durable in its own log.
    /// Beyond it the leader refuses proposals, unless nothing waits.
    pub uncommitted_bytes_max: usize,
    /// A node whose disk has not completed a write for this long does not stand for election, and
    /// does not lead if the others commit without it.
    pub write_stall_max: Duration,
    /// How long a leader may answer reads after a majority has answered it; see
    /// [`Raft::lease_read`](super::Raft::lease_read). `None`, the default: no lease, and no trust
    /// in clocks.
    ///
    /// Must be below `election_timeout_min` by more than the clocks of two nodes can drift apart in
    /// that time, or reads may be stale. Set it on all nodes before you ask one for such a read.
    pub lease: Option<Duration>,
    /// Whether this node uses `lease` when it leads; true by default. If not, it still respects the
    /// leases of other nodes, and allows a fast failover.
    pub serves_lease_reads: bool,
    /// Whether the lease that this node serves is a short one, which keeps the
    /// [fast failover](Options::fast_failover): followers promise 40 ms instead of
    /// `election_timeout_min`, and `lease` shrinks in the same ratio. Reads renew it. Below feature
    /// level 6 the node then serves no lease. Without fast failover this has no effect.
    pub short_lease: bool,
    /// Whether a leader may be replaced before `election_timeout_min`; true by default. Followers
    /// then give it up at once if its connection closes and a new one fails. If it is only silent,
    /// they wait for a time between 200 ms and `election_timeout_max`, which adapts to the round
    /// trip and to its recent silences. It sends twice as many heartbeats.
    ///
    /// This has no effect if you change `election_timeout_min`, `election_timeout_max` or
    /// `heartbeat_interval`: then these alone decide. Nor has it under a leader that serves lease
    /// reads, or below feature level 5.
    pub fast_failover: bool,
    /// Whether a voter that has heard no leader since its start asks for pre-votes at once, and on
    /// each new connection; false by default. A new cluster then needs no election timeout. It
    /// disturbs no leader. Set it on one node only, because several would split their votes.
    pub campaigns_at_start: bool,
    /// Seed of the election timeouts and of the tokens of requests. Use another one at each start
    /// of a node, so that it can tell late replies to the process before. The node's identity is
    /// mixed in.
    pub seed: u64,
}

/// Settings that contradict each other. The operator has to change them.
///
/// ```
/// use std::time::Duration;
/// use kv_repl::raft::{Options, OptionsError};
///
/// let mut options = Options::default();
/// options.lease = Some(Duration::from_secs(1));
/// assert!(matches!(options.validate(), Err(OptionsError::Lease { .. })), "it would end too late");
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum OptionsError {
    /// The times must grow from the first to the last, and none may be zero.
    #[error(
        "timeouts must satisfy 0 < heartbeat_interval ({heartbeat_interval:?}) < election_timeout_min \
         ({election_timeout_min:?}) < election_timeout_max ({election_timeout_max:?})"
    )]
    Times {
        /// As given.
        heartbeat_interval: Duration,
        /// As given.
        election_timeout_min: Duration,
        /// As given.
        election_timeout_max: Duration,
    },
    /// A lease must have ended before another leader can be elected.
    #[error("lease ({lease:?}) must be less than election_timeout_min ({election_timeout_min:?})")]
    Lease {
        /// As given.
        lease: Duration,
        /// As given.
        election_timeout_min: Duration,
    },
    /// Messages would not fit in a frame.
    #[error("message_bytes_max ({bytes}) exceeds the limit of {PROPOSAL_BYTES_MAX}")]
    MessageBytes {
        /// As given.
        bytes: usize,
    },
    /// With this at zero the core could never send or propose anything.
    #[error("{name} must not be zero")]
    Zero {
        /// Name of the setting.
        name: &'static str,
    },
}

impl Default for Options {
    fn default() -> Options {
        Options {
            election_timeout_min: Duration::from_millis(500),
            election_timeout_max: Duration::from_secs(1),
            heartbeat_interval: Duration::from_millis(100),
            commit_delay_max: Duration::from_millis(2),
            inflight_messages_max: 32,
            message_bytes_max: 1 << 20,
            tail_bytes_max: 4 << 20,
            uncommitted_bytes_max: 64 << 20,
            write_stall_max: Duration::from_secs(5),
            lease: None,
            serves_lease_reads: true,
            short_lease: false,
            fast_failover: true,
            campaigns_at_start: false,
            seed: 0,
        }
    }
}

impl Options {
    /// Checks that the settings are valid together.
    ///
    /// # Errors
    ///
    /// The settings that are not.
    pub fn validate(&self) -> Result<(), OptionsError> {
        let times = [Duration::ZERO, self.heartbeat_interval, self.election_timeout_min, self.election_timeout_max];
        if !times.is_sorted_by(|earlier, later| earlier < later) {
            return Err(OptionsError::Times {
                heartbeat_interval: self.heartbeat_interval,
                election_timeout_min: self.election_timeout_min,
                election_timeout_max: self.election_timeout_max,
            });
        }
        if let Some(lease) = self.lease.filter(|lease| *lease >= self.election_timeout_min) {
            return Err(OptionsError::Lease { lease, election_timeout_min: self.election_timeout_min });
        }
        if self.message_bytes_max > PROPOSAL_BYTES_MAX {
            return Err(OptionsError::MessageBytes { bytes: self.message_bytes_max });
        }
        let limits = [
            ("inflight_messages_max", self.inflight_messages_max),
            ("message_bytes_max", self.message_bytes_max),
            ("uncommitted_bytes_max", self.uncommitted_bytes_max),
            ("write_stall_max", usize::from(!self.write_stall_max.is_zero())),
        ];
        match limits.iter().find(|(_, limit)| *limit == 0) {
            Some((name, _)) => Err(OptionsError::Zero { name }),
            None => Ok(()),
        }
    }

    /// The same settings with times that can be added to a clock. Valid ones stay valid.
    pub(crate) fn bounded(&self) -> Options {
        Options {
            election_timeout_max: self.election_timeout_max.min(WAIT_MAX),
            election_timeout_min: self.election_timeout_min.min(WAIT_MAX / 2),
            heartbeat_interval: self.heartbeat_interval.min(WAIT_MAX / 4),
            lease: self.lease.map(|lease| lease.min(WAIT_MAX / 4)),
            ..self.clone()
        }
    }

    /// Whether this node can have a lease of either kind when it leads.
    pub(super) fn serves_any_lease(&self) -> bool {
        self.lease.is_some() && self.serves_lease_reads
    }

    /// The long lease that this node has when it leads.
    pub(super) fn served_lease(&self) -> Option<Duration> {
        self.lease.filter(|_| self.serves_lease_reads && self.served_short_lease().is_none())
    }

    /// The short one.
    pub(super) fn served_short_lease(&self) -> Option<Duration> {
        let lease = self.lease.filter(|_| self.serves_lease_reads && self.short_lease && self.is_failover_fast())?;
        Some(SHORT_PROMISE.mul_f64(lease.div_duration_f64(self.election_timeout_min)))
    }

    /// Whether `fast_failover` is in effect: configured timeouts keep their meaning.
    pub(super) fn is_failover_fast(&self) -> bool {
        let times = |of: &Options| (of.election_timeout_min, of.election_timeout_max, of.heartbeat_interval);
        self.fast_failover && times(self) == times(&Options::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid() {
        assert_eq!(Options::default().validate(), Ok(()));
    }

    #[test]
    fn invalid_settings_are_refused_by_name() {
        let equal = Options { election_timeout_max: Duration::from_millis(500), ..Options::default() };
        assert!(matches!(equal.validate(), Err(OptionsError::Times { .. })), "votes would be split for ever");
        let slow = Options { heartbeat_interval: Duration::from_millis(600), ..Options::default() };
        assert!(matches!(slow.validate(), Err(OptionsError::Times { .. })));
        let lease = Some(Duration::from_millis(500));
        assert!(matches!(Options { lease, ..Options::default() }.validate(), Err(OptionsError::Lease { .. })));
        let long = Options { message_bytes_max: 40 << 20, ..Options::default() };
        assert_eq!(long.validate(), Err(OptionsError::MessageBytes { bytes: 40 << 20 }));
        let mute = Options { inflight_messages_max: 0, ..Options::default() };
        assert_eq!(mute.validate(), Err(OptionsError::Zero { name: "inflight_messages_max" }));
    }
}
