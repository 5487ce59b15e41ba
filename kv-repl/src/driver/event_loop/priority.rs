//! Leader priority: a leader hands over to a healthy voter whose priority is above its own.
//!
//! A node is configured only with its own priority. While it is fit to lead, it keeps offering that
//! to its leader, which hands over once the offers have been steady for a while. Each such transfer
//! raises the leader's priority, so no settings make leadership go round in circles. Elections know
//! nothing of this, and safety does not depend on it.
//!
//! The leader passes over a voter that would [cut off](super::reach) another one.
//!
//! A node that is handed its leadership ignores offers in that term, because an operator may have
//! chosen it. A leader that hands over for a reason of its own, such as a shutdown, says so first.
//!
//! ```text
//! notice := "\0kv-repl priority 1"  term:u64le  body
//! body   := 0 priority:u8 (Offer) | 1 (Decline) | 2 (Unrequested)
//!         | 3 priority:u8 (Offer) | 4 (Survey) | 5 count:u8 id:u64le* (Unreached)
//! ```
//!
//! A notice travels as a call whose answer is not awaited. A release refuses those that it does not
//! know.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tracing::{debug, info};

use super::Task;
use super::reach::Verdict;
use crate::driver::config::ReplicaConfig;
use crate::driver::shared::Stage;
use crate::driver::traits::{LogReader, StateMachine};
use crate::message::{Call, Message};
use crate::raft::Role;
use crate::types::{Index, Member, NodeId, Term};

const PREFIX: &[u8] = b"\0kv-repl priority 1";
const OFFER_INTERVAL: Duration = Duration::from_millis(250);
/// An offer that is not repeated within this time has ended.
const OFFER_LIFETIME: Duration = Duration::from_secs(1);
/// The pause after an offer was declined, so that idle groups stay quiet.
const DECLINED_PAUSE: Duration = Duration::from_secs(60);
/// The delay doubles with each transfer, up to this. A transfer that is twice as old is forgotten.
const DELAY_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Notice {
    /// The sender is fit to lead, and has this priority. Zero withdraws its offer.
    Offer(u8),
    /// The leader has no use for the receiver's offers.
    Decline,
    /// No operator has asked for the TimeoutNow that follows.
    Unrequested,
    /// The leader asks which voters the receiver does not reach.
    Survey,
    /// The answer to a survey.
    Unreached(Vec<NodeId>),
}

impl Notice {
    fn encode(&self, term: Term) -> Bytes {
        let mut bytes = [PREFIX, &term.get().to_le_bytes()].concat();
        match self {
            Notice::Offer(priority) => bytes.extend([0, *priority]),
            Notice::Decline => bytes.push(1),
            Notice::Unrequested => bytes.push(2),
            Notice::Survey => bytes.push(4),
            Notice::Unreached(voters) => {
                bytes.extend([5, voters.len() as u8]);
                bytes.extend(voters.iter().flat_map(|id| id.get().to_le_bytes()));
            }
        }
        bytes.into()
    }

    pub(super) fn decode(request: &[u8]) -> Option<(Term, Notice)> {
        let (term, body) = request.strip_prefix(PREFIX)?.split_first_chunk()?;
        let notice = match *body {
            [0, priority] => Notice::Offer(priority),
            [1] => Notice::Decline,
            [2] => Notice::Unrequested,
            // Release 0.1.6 sends this while it does not reach all voters.
            [3, priority] => Notice::Offer(priority),
            [4] => Notice::Survey,
            [5, count, ref ids @ ..] if ids.len() == usize::from(count) * 8 => {
                let (ids, _) = ids.as_chunks::<8>();
                Notice::Unreached(ids.iter().map(|id| NodeId::new(u64::from_le_bytes(*id))).collect())
            }
            _ => return None,
        };
        Some((Term::new(u64::from_le_bytes(*term)), notice))
    }
}

/// An unbroken series of offers from one voter.
#[derive(Clone, Copy)]
struct Offer {
    priority: u8,
    since: Duration,
    until: Duration,
}

/// What a node knows about priorities.
#[derive(Default)]
pub(super) struct Priority {
    own: u8,
    delay_min: Duration,
    /// The time of this node's last transfer by priority, and the delay for the next one.
    backoff: Option<(Duration, Duration)>,
    offers: BTreeMap<Member, Offer>,
    /// The voters that the log reports as passed over.
    passed_over: BTreeSet<NodeId>,
    offer_at: Duration,
    /// What the leader had committed at the last offer. It must be applied by the next one.
    apply_goal: Index,
    /// The target of the running transfer, if an operator has asked for it.
    requested: Option<NodeId>,
    /// The term of a [`Notice::Unrequested`] whose TimeoutNow has not arrived yet.
    unrequested_in: Option<Term>,
    /// The term in which this node ignores offers.
    pinned_in: Option<Term>,
}

impl Priority {
    pub(super) fn new(config: &ReplicaConfig) -> Priority {
        Priority { own: config.leader_priority, delay_min: config.leader_priority_delay, ..Priority::default() }
    }

    /// The role of this node or its leader has changed.
    pub(super) fn see_role(&mut self) {
        self.offers.clear();
        self.passed_over.clear();
        self.offer_at = Duration::ZERO;
    }

    /// Ends the offer of a peer.
    pub(super) fn forget(&mut self, peer: Member) {
        self.offers.remove(&peer);
    }

    /// Whether this leader or a voter that offers to lead has a higher priority than `voter`.
    pub(super) fn is_outranked(&self, voter: Member) -> bool {
        let priority = self.offers.get(&voter).map_or(0, |offer| offer.priority);
        self.own > priority || self.offers.values().any(|offer| offer.priority > priority)
    }

    /// Whether this node may pass on a leadership that it was handed, to a voter of equal priority.
    /// The offers of that voter show that it is fit.
    pub(super) fn may_balance(&self, term: Term) -> bool {
        self.own > 0 && self.pinned_in != Some(term)
    }

    fn expire_offers(&mut self, now: Duration) {
        self.offers.retain(|_, offer| now < offer.until);
    }

    /// Notes an offer, and returns whether the transfer to its voter is due.
    fn offered(&mut self, now: Duration, from: Member, priority: u8) -> bool {
        self.expire_offers(now);
        let since = self.offers.get(&from).map_or(now, |offer| offer.since);
        self.offers.insert(from, Offer { priority, since, until: now + OFFER_LIFETIME });

        let is_better = |other: &Offer| other.priority > priority && self.is_due_soon(now, other);
        priority > self.own && now - since >= self.delay(now) && !self.offers.values().any(is_better)
    }

    /// Waiting a moment for a better voter saves a second transfer.
    fn is_due_soon(&self, now: Duration, offer: &Offer) -> bool {
        now - offer.since + OFFER_LIFETIME >= self.delay(now)
    }

    fn delay(&self, now: Duration) -> Duration {
        match self.backoff {
            Some((transferred_at, delay)) if now < transferred_at + DELAY_MAX * 2 => delay.max(self.delay_min),
            _ => self.delay_min,
        }
    }

    /// If this transfer fails, or the new leader does not last, the next one waits longer.
    fn transferred(&mut self, now: Duration, to: Member) {
        self.backoff = Some((now, self.delay(now).saturating_mul(2).clamp(OFFER_INTERVAL, DELAY_MAX)));
        self.forget(to);
    }
}

impl<S: StateMachine, R: LogReader> Task<S, R> {
    /// The leader that this node makes offers to.
    fn offers_to(&self) -> Option<Member> {
        if self.priority.own == 0 || self.raft.role() != Role::Follower {
            return None;
        }
        let configuration = self.raft.configuration();
        configuration.voter(self.raft.leader()?).filter(|_| configuration.is_voter(self.raft.me()))
    }

    pub(super) fn offer_deadline(&self) -> Option<Duration> {
        self.offers_to().map(|_| self.priority.offer_at)
    }

    /// Forgets offers and transfers that have ended, and sends this node's offer if it is due.
    pub(super) fn advance_priority(&mut self, now: Duration) {
        self.priority.expire_offers(now);
        self.priority.requested.take_if(|to| self.raft.transfer_to() != Some(*to));

        let Some(leader) = self.offers_to().filter(|_| now >= self.priority.offer_at) else { return };
        let offer = Notice::Offer(if self.is_fit_to_lead() { self.priority.own } else { 0 });
        self.notify(leader, self.raft.term(), &offer);
        self.priority.apply_goal = self.raft.leader_committed();
        self.priority.offer_at = now + OFFER_INTERVAL;
    }

    fn is_fit_to_lead(&self) -> bool {
        self.takes_part()
            && self.obstacle().is_none()
            && !self.is_leaving()
            && !self.raft.is_damaged()
            && self.raft.lacks_entry_to_apply().is_none()
            && !self.shared.may_be_wrong()
            && !self.shared.is_short_of_disk.load(Ordering::Acquire)
            && self.shared.applied() >= self.priority.apply_goal
    }

    /// Whether this node stops, has halted or is being removed.
    fn is_leaving(&self) -> bool {
        self.shared.lifecycle.has_reached(Stage::Stopping)
            || self.shared.is_halted()
            || self.removals.is_requested(self.raft.me().id)
    }

    pub(super) fn handle_notice(&mut self, now: Duration, from: Member, term: Term, notice: Notice) {
        match notice {
            _ if term != self.raft.term() => {}
            Notice::Offer(_) if self.raft.role() != Role::Leader => {}
            Notice::Offer(0) => self.priority.forget(from),
            Notice::Offer(priority) => self.handle_offer(now, from, priority),
            Notice::Decline => self.priority.offer_at = now + DECLINED_PAUSE,
            Notice::Unrequested => self.priority.unrequested_in = Some(term),
            Notice::Survey => self.notify(from, term, &Notice::Unreached(self.unreached_voters(now))),
            Notice::Unreached(voters) => self.reach.reported(from.id, voters),
        }
    }

    fn handle_offer(&mut self, now: Duration, from: Member, priority: u8) {
        let term = self.raft.term();
        let is_wanted = priority > self.priority.own && self.priority.pinned_in != Some(term);
        let helps_balance = priority >= self.priority.own && self.balances_to(from);
        if !is_wanted && !helps_balance {
            return self.notify(from, term, &Notice::Decline);
        }

        let verdict = self.survey(now, from);
        if let Verdict::CutsOff(unreached) = verdict {
            if self.priority.passed_over.insert(from.id) {
                info!(node = %from.id, %unreached, "passing over a preferred leader while it cannot reach another voter");
            }
            // Its delay begins again, so that a link that comes and goes causes no transfer.
            return self.priority.forget(from);
        }
        self.priority.passed_over.remove(&from.id);

        // A quiet leader has no recent replies by which to judge the voter.
        self.raft.wake(now);
        if !self.raft.can_succeed(from) {
            return self.priority.forget(from);
        }

        let is_due = self.priority.offered(now, from, priority);
        if is_due && is_wanted && verdict == Verdict::Harmless && self.is_free_to_transfer() {
            self.priority.transferred(now, from);
            match self.raft.transfer_leadership(now, from.id) {
                Ok(()) => info!(to = %from.id, priority, "transferring leadership to a node of higher priority"),
                Err(error) => debug!(%error, "cannot transfer leadership"),
            }
        }
    }

    /// A call of this node's handle has begun a transfer. A shutdown and a halt make that call too.
    pub(super) fn see_transfer_request(&mut self, to: NodeId) {
        self.priority.requested = (!self.is_leaving()).then_some(to);
    }

    /// This node is about to send TimeoutNow.
    pub(super) fn announce_timeout_now(&self, to: Member, term: Term) {
        if self.priority.requested != Some(to.id) {
            self.notify(to, term, &Notice::Unrequested);
        }
    }

    /// This node has received TimeoutNow.
    pub(super) fn see_timeout_now(&mut self, term: Term) {
        if term == self.raft.term() {
            let is_requested = self.priority.unrequested_in.take() != Some(term);
            self.priority.pinned_in = is_requested.then(|| term.next());
        }
    }

    pub(super) fn notify(&self, to: Member, term: Term, notice: &Notice) {
        // The ids of other calls begin at a random nonce, so a refusal matches none of them.
        self.send(to, Message::Call(Call { id: 0, request: notice.encode(term) }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Incarnation;

    /// The second and the target of each transfer by a leader of priority 2. Each voter's id is its
    /// priority, and `offers` says whether it makes offers in a second.
    fn transfers(seconds: u32, offers: fn(u8, u64) -> bool) -> Vec<(u64, u8)> {
        let mut leader = Priority { own: 2, delay_min: Duration::from_secs(10), ..Priority::default() };
        let mut all = Vec::new();
        for now in (0..4 * seconds).map(|tick| OFFER_INTERVAL * tick) {
            for id in (1..=4).filter(|id| offers(*id, now.as_secs())) {
                let voter = Member::new(NodeId::new(id.into()), Incarnation::new(1));
                if leader.offered(now, voter, id) {
                    leader.transferred(now, voter);
                    all.push((now.as_secs(), id));
                }
            }
        }
        all
    }

    #[test]
    fn the_best_steady_voter_above_the_leader_is_chosen() {
        assert_eq!(transfers(100, |id, _| id <= 2), []);
        assert_eq!(transfers(15, |id, second| id < 4 || second >= 1), [(11, 4)]);
        assert_eq!(transfers(100, |id, second| id == 4 && second % 9 != 8), []);
        assert_eq!(transfers(15, |id, second| id < 4 || second % 9 != 8), [(10, 3)]);
    }

    #[test]
    fn repeated_transfers_wait_longer_until_they_are_forgotten() {
        let all = transfers(2015, |id, second| id == 3 && !(1000..2000).contains(&second));
        assert_eq!(all, [10, 30, 70, 150, 311, 611, 911, 2010].map(|second| (second, 3)));
    }

    #[test]
    fn notices_have_fixed_bytes() {
        for (notice, body) in [
            (Notice::Offer(9), "\0\x09"),
            (Notice::Decline, "\x01"),
            (Notice::Unrequested, "\x02"),
            (Notice::Survey, "\x04"),
            (Notice::Unreached(Vec::new()), "\x05\0"),
            (
                Notice::Unreached(vec![NodeId::new(3), NodeId::new(258)]),
                "\x05\x02\x03\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0",
            ),
        ] {
            let bytes = notice.encode(Term::new(7));
            assert_eq!(bytes, format!("\0kv-repl priority 1\x07\0\0\0\0\0\0\0{body}"));
            assert_eq!(Notice::decode(&bytes), Some((Term::new(7), notice)));
            assert!((0..bytes.len()).all(|end| Notice::decode(&bytes[..end]).is_none()));
        }
    }
}
