//! Reads from a leader's lease, without asking the voters (thesis, section 6.4.1). Off unless
//! [`Options::lease`] is set.
//!
//! ```text
//!   leader   | round begins        | a majority has answered it        | lease ends
//!   time     t0 ------------------ t1 ------------------------------- t0 + lease
//!   voter          | hears it: votes for no other node until election_timeout_min later
//! ```
//!
//! A voter that has heard a leader votes for no other node for `election_timeout_min`, unless that
//! leader has ordered the election. So no other leader can be elected while a lease runs. This
//! depends on clocks: none may run so much faster than another that it uses up the difference
//! between `election_timeout_min` and `lease`. A voter that has just started may have heard a
//! leader before, and waits as if it had.
//!
//! A leader that serves no lease reads may release the voters from this wait: see `failover`. One
//! with a [short lease](Options::short_lease) asks for a shorter wait instead. When its lease has
//! ended, the next read starts a round, which renews it.
//!
//! A leader that has sent TimeoutNow has no lease until its term ends, since that order may arrive
//! at any time (openraft #1747).

use std::collections::VecDeque;
use std::time::Duration;

use super::{Raft, State};
use crate::planted::{self, Mistake};
use crate::types::Index;

#[cfg(doc)]
use super::Options;

#[derive(Default)]
pub(super) struct Lease {
    /// Rounds that no majority has answered yet, and when they began.
    rounds: VecDeque<(u64, Duration)>,
    /// When the last round that a majority has answered began.
    begun_at: Option<Duration>,
    is_void: bool,
    /// Since when all messages ask for a short promise.
    pub(super) short_since: Option<Duration>,
}

impl Lease {
    pub(super) fn round_begins(&mut self, number: u64, now: Duration) {
        self.rounds.push_back((number, now));
    }

    /// Whether a round has not been answered by a majority yet.
    pub(super) fn is_asking(&self) -> bool {
        !self.rounds.is_empty()
    }

    /// A majority has answered this round. Returns when it began, unless that is no news.
    pub(super) fn round_answered(&mut self, number: u64) -> Option<Duration> {
        let before = self.rounds.len();
        while let Some((_, begun_at)) = self.rounds.pop_front_if(|(round, _)| *round <= number) {
            self.begun_at = Some(begun_at);
        }
        self.begun_at.filter(|_| self.rounds.len() < before)
    }

    /// No lease holds from now on.
    pub(super) fn void(&mut self) {
        self.is_void = true;
    }
}

impl Raft {
    /// If this node holds a lease, the index up to which a state must be applied to have every
    /// write that was confirmed before `now`. Such a state may be read without asking other nodes.
    ///
    /// Read `now` from a clock that goes on while the machine is suspended.
    pub fn lease_read(&mut self, now: Duration) -> Option<Index> {
        self.note_input(now);
        self.lease().filter(|(until, _)| self.now < *until).map(|(_, committed)| committed)
    }

    /// When this node's lease ends, if it has one, and the last committed entry.
    pub(crate) fn lease(&self) -> Option<(Duration, Index)> {
        let State::Leader(leader) = &self.state else { return None };
        let is_kept = planted::is(Mistake::WaivedLeaseServed);
        let is_promised = leader.lease.short_since.is_some_and(|since| leader.lease.begun_at > Some(since));
        let short = self.options.served_short_lease().filter(|_| is_promised);
        let lease = if is_kept { self.options.lease } else { self.options.served_lease().or(short) };
        let is_renewed = planted::is(Mistake::LeaseRunsWhileQuiet) && self.is_quiet();
        let until = if is_renewed { self.now } else { leader.lease.begun_at? } + lease?;
        let is_valid = !leader.lease.is_void && self.committed >= leader.first();
        is_valid.then_some((until, self.committed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_lease_runs_from_the_beginning_of_the_last_round_that_was_answered() {
        let mut lease = Lease::default();
        lease.round_begins(1, MS);
        lease.round_begins(2, MS * 5);
        lease.round_begins(3, MS * 9);
        assert_eq!(lease.begun_at, None);
        lease.round_answered(2);
        assert_eq!(lease.begun_at, Some(MS * 5));
        lease.round_answered(1);
        assert_eq!(lease.begun_at, Some(MS * 5), "an older answer does not shorten it");
        lease.round_answered(3);
        assert_eq!(lease.begun_at, Some(MS * 9));
    }
}
