//! Spreads the leaders of groups over the nodes.
//!
//! Each group has a preferred leader, which every node computes from the number of the group and
//! its voters. Any other leader hands over to it. So the nodes need not agree on anything else, and
//! leadership cannot go round in circles.
//!
//! A leader that was handed its leadership keeps it, because the program or a failing disk has
//! asked for that. This ends when the voters change, because the preferred leader may then be
//! another one. It also ends when a connection to a voter changes: a node that shuts down hands
//! over too, and must get its groups back.
//!
//! [Priorities](super::priority) come first: no leader hands over to a voter that is outranked.
//! Nor does it hand over to one that would [cut off](super::reach) another voter.
//!
//! Counting the leaders of each node would not work: nodes with different groups see different
//! counts. Load plays no part, and while a node is away, its groups stay with whichever nodes were
//! elected.

use std::time::Duration;

use kv_wal::unstable::Backoff;
use tracing::{debug, info};

use super::Task;
use super::reach::{SURVEY_INTERVAL, Verdict};
use crate::driver::traits::{LogReader, StateMachine};
use crate::raft::{Cause, Options, Role};
use crate::types::{Member, NodeId};

/// The pause doubles with each transfer, up to this. A transfer that is twice as old is forgotten.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Decides when a leader hands over to the preferred one.
pub(super) struct Balance {
    /// The place of the group between 0 and 1, in units of 2^-64.
    place: u64,
    /// How long leadership and connections must be unchanged before the first transfer.
    pause_min: Duration,
    /// The same for the next transfer.
    backoff: Backoff,
    transferred_at: Duration,
    due_at: Duration,
    /// The voters among which this node was handed its leadership, while it keeps it.
    pinned_among: Option<Vec<Member>>,
}

fn backoff_from(pause_min: Duration) -> Backoff {
    Backoff::new(pause_min, PAUSE_MAX.max(pause_min))
}

impl Balance {
    pub(super) fn new(group: u64, options: &Options) -> Balance {
        // Multiples of the golden ratio spread evenly, also if the numbers have gaps (Knuth,
        // section 6.4).
        let place = group.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        // The groups of a node do not all move at the same moment.
        let pause = options.bounded().election_timeout_max.mul_f64(2.0 + f64::from((place >> 32) as u8) / 128.0);
        let transferred_at = Duration::ZERO;
        let due_at = Duration::ZERO;
        Balance { place, pause_min: pause, backoff: backoff_from(pause), transferred_at, due_at, pinned_among: None }
    }

    /// The preferred one of these voters, which are in the order of their ids.
    fn preferred(&self, voters: &[Member]) -> Option<Member> {
        voters.get(((u128::from(self.place) * voters.len() as u128) >> 64) as usize).copied()
    }

    /// When to hand over, if this node leads and is not the preferred leader.
    fn deadline(&self) -> Option<Duration> {
        self.pinned_among.is_none().then_some(self.due_at)
    }

    fn see_role(&mut self, now: Duration, role: Role, cause: Cause, voters: &[Member]) {
        // A leader that was removed has handed over only because it had to.
        let is_voter = |id| voters.iter().any(|voter| voter.id == id);
        let is_requested = matches!(cause, Cause::HandedOver { leader } if leader.is_none_or(is_voter));
        match role {
            Role::Leader => self.postpone(now),
            role => self.pinned_among = (role == Role::Candidate && is_requested).then(|| voters.to_vec()),
        }
    }

    fn see_voters(&mut self, now: Duration, voters: &[Member]) {
        if self.pinned_among.take_if(|pinned| pinned.as_slice() != voters).is_some() {
            self.postpone(now);
        }
    }

    fn see_connection(&mut self, now: Duration) {
        self.pinned_among = None;
        self.postpone(now);
    }

    /// A transfer has begun. If it fails, or the preferred leader does not last, the next one waits
    /// longer.
    fn transferred(&mut self, now: Duration) {
        self.transferred_at = now;
        self.backoff.advance();
        self.postpone(now);
    }

    fn postpone(&mut self, now: Duration) {
        if now >= self.transferred_at + PAUSE_MAX * 2 {
            self.backoff = backoff_from(self.pause_min);
        }
        self.due_at = now + self.backoff.pause();
    }
}

impl<S: StateMachine, R: LogReader> Task<S, R> {
    pub(super) fn see_role(&mut self, now: Duration, role: Role) {
        self.priority.see_role();
        if let Some(balance) = &mut self.balance {
            balance.see_role(now, role, self.raft.cause(), self.raft.configuration().voters());
            if self.priority.may_balance(self.raft.term()) {
                balance.pinned_among = None;
            }
        }
    }

    /// The connection to a peer has begun or ended.
    pub(super) fn see_connection(&mut self, now: Duration, peer: Member) {
        self.priority.forget(peer);
        self.reach.forget(peer.id);
        if let Some(balance) = &mut self.balance
            && self.raft.configuration().voter(peer.id).is_some()
        {
            balance.see_connection(now);
        }
    }

    /// Whether this leader would hand over to `voter` if priorities allowed it.
    pub(super) fn balances_to(&self, voter: Member) -> bool {
        self.balancing_transfer().is_some_and(|(preferred, _)| preferred == voter)
    }

    /// Whether this node leads, and a transfer would disturb nothing that is under way.
    pub(super) fn is_free_to_transfer(&self) -> bool {
        self.may_append() && self.raft.transfer_to().is_none() && self.raft.is_configuration_committed()
    }

    /// The node that this leader should hand over to, and when.
    fn next_transfer(&self) -> Option<(Member, Duration)> {
        self.balancing_transfer().filter(|(preferred, _)| !self.priority.is_outranked(*preferred))
    }

    fn balancing_transfer(&self) -> Option<(Member, Duration)> {
        let balance = self.balance.as_ref().filter(|_| self.raft.role() == Role::Leader)?;
        let due_at = balance.deadline()?;
        let preferred = balance.preferred(self.raft.configuration().voters())?;
        (preferred != self.raft.me() && self.introductions.has_room(preferred)).then_some((preferred, due_at))
    }

    pub(super) fn balance_deadline(&self) -> Option<Duration> {
        self.next_transfer().map(|(_, at)| at)
    }

    /// Hands over to the preferred leader if that is due.
    pub(super) fn balance_leaders(&mut self, now: Duration) {
        if let Some(balance) = &mut self.balance {
            balance.see_voters(now, self.raft.configuration().voters());
        }
        let Some((preferred, _)) = self.next_transfer().filter(|(_, at)| now >= *at) else { return };
        let is_possible = self.is_free_to_transfer() && self.raft.can_succeed(preferred);
        let verdict = if is_possible { Some(self.survey(now, preferred)) } else { None };
        let Some(balance) = &mut self.balance else { return };
        if verdict == Some(Verdict::Harmless) {
            balance.transferred(now);
            self.transfer_to_preferred(now, preferred.id);
        } else if matches!(verdict, Some(Verdict::CutsOff(_))) {
            // A broken link lasts, and must not keep a quiet group awake.
            balance.postpone(now);
        } else {
            // A quiet leader has no recent replies. The next ones must still count then.
            let pause = balance.pause_min / 8;
            balance.due_at = now + if verdict == Some(Verdict::Unknown) { pause.min(SURVEY_INTERVAL) } else { pause };
            self.raft.wake(now);
        }
    }

    fn transfer_to_preferred(&mut self, now: Duration, to: NodeId) {
        match self.raft.transfer_leadership(now, to) {
            Ok(()) => info!(%to, "transferring leadership to the preferred leader of this group"),
            Err(error) => debug!(%error, "cannot transfer leadership"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Incarnation;

    const SECOND: Duration = Duration::from_secs(1);
    const HANDED_OVER: Cause = Cause::HandedOver { leader: None };

    #[test]
    fn the_voters_are_preferred_equally_often() {
        for (count, stride) in [(3, 1), (3, 3), (3, 10), (3, 1000), (5, 1), (5, 5), (7, 1 << 16)] {
            let voters: Vec<Member> =
                (1..=count).map(|id| Member::new(NodeId::new(id), Incarnation::new(id))).collect();
            let preferred = |group| Balance::new(group * stride, &Options::default()).preferred(&voters);
            for voter in &voters {
                let led = (0..100 * count).filter(|group| preferred(*group) == Some(*voter)).count();
                assert!((90..=110).contains(&led), "{voter} of {count} leads {led}, with stride {stride}");
            }
        }
    }

    #[test]
    fn a_requested_transfer_holds_until_a_connection_changes_or_the_next_election() {
        let mut balance = Balance::new(0, &Options::default());
        let elect = |balance: &mut Balance, cause| {
            for role in [Role::Follower, Role::Candidate, Role::Leader] {
                balance.see_role(SECOND, role, cause, &[]);
            }
        };
        elect(&mut balance, HANDED_OVER);
        assert_eq!(balance.deadline(), None);
        balance.see_connection(SECOND * 5);
        assert_eq!(balance.deadline(), Some(SECOND * 7));
        elect(&mut balance, HANDED_OVER);
        elect(&mut balance, Cause::LeaderSilent { leader: None, silence: None });
        assert_eq!(balance.deadline(), Some(SECOND * 3));

        balance.see_role(SECOND, Role::Candidate, HANDED_OVER, &[]);
        balance.see_connection(SECOND);
        balance.see_role(SECOND, Role::Leader, HANDED_OVER, &[]);
        assert!(balance.deadline().is_some(), "the last leader has shut down before this one was elected");
    }

    #[test]
    fn repeated_transfers_wait_longer_and_longer() {
        let (mut balance, mut now) = (Balance::new(0, &Options::default()), Duration::ZERO);
        let mut pauses = Vec::new();
        for _ in 0..10 {
            balance.see_connection(now);
            pauses.push((balance.due_at - now).as_secs());
            now = balance.due_at;
            balance.transferred(now);
        }
        assert_eq!(pauses, [2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
        balance.see_connection(now + PAUSE_MAX * 2);
        assert_eq!(balance.deadline(), Some(now + PAUSE_MAX * 2 + SECOND * 2));
    }

    #[test]
    fn no_transfer_holds_beyond_a_change_of_the_voters() {
        let voters = [1, 2, 3, 4].map(|id| Member::new(NodeId::new(id), Incarnation::new(id)));
        let handed_over_by = |id| {
            let (mut balance, cause) =
                (Balance::new(0, &Options::default()), Cause::HandedOver { leader: Some(NodeId::new(id)) });
            for role in [Role::Candidate, Role::Leader] {
                balance.see_role(SECOND, role, cause, &voters[..3]);
            }
            balance
        };
        let mut balance = handed_over_by(2);
        balance.see_voters(SECOND * 2, &voters[..3]);
        assert_eq!(balance.deadline(), None);
        balance.see_voters(SECOND * 5, &voters);
        assert_eq!(balance.deadline(), Some(SECOND * 7));
        assert_eq!(handed_over_by(4).deadline(), Some(SECOND * 3), "the last leader was removed");
    }
}
