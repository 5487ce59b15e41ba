//! Linearizable reads that wait for the leader's confirmation. All reads that wait at the same time
//! share one request.
//!
//! Reads that wait for the request before them (see [`Pace`]) stay in their queue. Otherwise each
//! of them would cost a turn of the event loop, only to wait here.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot};

use crate::raft::Pace;
use crate::types::Index;

/// The consistency of a read. To read this node's state without any guarantee, use
/// [`Replica::local`](crate::Replica::local).
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// node.write("alice 5".to_owned()).await?;
/// let alice = |ledger: &Ledger| ledger.0["alice"];
/// assert_eq!(node.read(Consistency::default(), alice).await?, 5); // Linearizable
/// assert_eq!(node.read(Consistency::Lease, alice).await?, 5);
#[doc = include_str!("../doc/end.md")]
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consistency {
    /// The read sees every write that was confirmed before it began. The leader asks a majority,
    /// once for all reads that wait at the same time (thesis, section 6.4). On a follower this
    /// takes another round trip, unless that follower and the leader are a majority.
    #[default]
    Linearizable,
    /// The same guarantee, but a leader with a valid lease answers without asking a majority. This
    /// relies on clocks that run at nearly the same speed (thesis, section 6.4.1). Without
    /// [`raft::Options::lease`](crate::raft::Options::lease), this is the same as
    /// [`Consistency::Linearizable`]. The read may still wait for linearizable reads of this node
    /// that are under way, for 10 ms at most.
    Lease,
}

/// A read that waits for confirmation.
#[derive(Debug)]
pub(crate) struct ReadRequest {
    pub(crate) reply: oneshot::Sender<Ready>,
    pub(crate) consistency: Consistency,
}

/// The answer to a read: it may now look at the state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ready {
    /// The last applied entry.
    pub(crate) applied: Index,
    /// When the leader confirmed the read, if this node still had to apply entries then.
    pub(crate) confirmed_at: Option<Instant>,
}

/// Waits until this node has applied all entries that the cluster had committed before the call, as
/// long as that takes. Returns the last applied entry; `None` if the node stops.
pub(crate) async fn catch_up(reads: &mpsc::Sender<ReadRequest>) -> Option<Index> {
    let (reply, ready) = oneshot::channel();
    reads.send(ReadRequest { reply, consistency: Consistency::Linearizable }).await.ok()?;
    Some(ready.await.ok()?.applied)
}

/// The pause before a rejected read is sent to the leader again. A new leader ends the pause.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Most reads that are taken from the queue while there is no leader. The others wait in the queue,
/// which is bounded.
const WAITING_MAX: usize = 4096;

impl ReadRequest {
    fn may_use_lease(&self) -> bool {
        self.consistency == Consistency::Lease
    }
}

/// All reads of this node that have not been confirmed yet.
#[derive(Default)]
pub(crate) struct Reads {
    /// Reads that the core has not been asked for.
    waiting: Vec<ReadRequest>,
    /// Reads that the core has been asked for, by the token of the request.
    asked: BTreeMap<u64, Vec<ReadRequest>>,
    next_token: u64,
    retry_at: Option<Duration>,
    pace: Pace,
}

impl Reads {
    /// Whether reads are taken from their queue. Reads whose callers have given up make room.
    pub(crate) fn may_take(&mut self, now: Duration) -> bool {
        if self.waiting.len() >= WAITING_MAX {
            self.waiting.retain(|request| !request.reply.is_closed());
        }
        self.waiting.len() < WAITING_MAX && self.pace.read_deadline(self.asked.len()).is_none_or(|at| now >= at)
    }

    /// Adds reads.
    pub(crate) fn add(&mut self, requests: impl Iterator<Item = ReadRequest>) {
        self.waiting.extend(requests);
    }

    /// The token of a new request to the core, for all waiting reads; `None` if no read waits, or
    /// it is too early.
    ///
    /// A read never joins a request that was sent already: it might have to see a write that was
    /// confirmed in between.
    pub(crate) fn ask(&mut self, now: Duration, may_ask: bool) -> Option<u64> {
        self.pace.give_up_late(now);
        self.retry_at = self.retry_at.filter(|at| now < *at);
        if !may_ask || self.retry_at.is_some() {
            return None;
        }
        self.waiting.retain(|request| !request.reply.is_closed());
        if self.waiting.is_empty() {
            return None;
        }
        self.next_token += 1;
        self.pace.sent(now, self.next_token);
        self.asked.insert(self.next_token, std::mem::take(&mut self.waiting));
        Some(self.next_token)
    }

    /// Whether any waiting read accepts a lease.
    pub(crate) fn wants_lease(&self) -> bool {
        self.waiting.iter().any(ReadRequest::may_use_lease)
    }

    /// Takes the waiting reads that accept a lease.
    pub(crate) fn take_for_lease(&mut self) -> impl Iterator<Item = ReadRequest> {
        self.waiting.extract_if(.., |request| request.may_use_lease())
    }

    /// Takes the reads of a request that the core has answered.
    pub(crate) fn answered(&mut self, now: Duration, token: u64) -> Vec<ReadRequest> {
        self.pace.answered(now, token);
        self.asked.remove(&token).unwrap_or_default()
    }

    /// The core rejected a request: its reads wait again. A read changes nothing, so it is safe to
    /// repeat.
    pub(crate) fn rejected(&mut self, now: Duration, token: u64) {
        let callers = self.answered(now, token);
        self.waiting.extend(callers);
        self.retry_at = Some(now + RETRY_PAUSE);
    }

    /// A new leader was elected: asks again at once.
    pub(crate) fn leader_changed(&mut self) {
        self.retry_at = None;
    }

    /// When to ask the core again, or to take reads although the last ones have no answer.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        let retry_at = self.retry_at.filter(|_| !self.waiting.is_empty());
        [retry_at, self.pace.read_deadline(self.asked.len())].into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_leader_waiting_reads_are_limited_and_abandoned_ones_make_room() {
        let mut reads = Reads::default();
        let mut patient = Vec::new();
        while reads.may_take(Duration::ZERO) {
            let (reply, answer) = oneshot::channel();
            reads.add(std::iter::once(ReadRequest { reply, consistency: Consistency::Linearizable }));
            patient.push(answer);
            assert!(patient.len() <= WAITING_MAX);
            assert_eq!(reads.ask(Duration::ZERO, false), None);
        }
        patient.truncate(10);
        assert!(reads.may_take(Duration::ZERO));
        assert!(reads.ask(Duration::ZERO, true).is_some());
        assert_eq!(reads.answered(Duration::ZERO, 1).len(), 10);
    }

    #[test]
    fn reads_stay_in_their_queue_until_the_last_ones_are_answered_or_late() {
        let (mut reads, now) = (Reads::default(), Duration::from_secs(9));
        let ask = |reads: &mut Reads| {
            let (reply, _answer) = oneshot::channel();
            reads.add(std::iter::once(ReadRequest { reply, consistency: Consistency::Linearizable }));
            reads.ask(now, true).expect("a read waits")
        };
        let token = ask(&mut reads);
        assert!(!reads.may_take(now));
        reads.answered(now, token);
        assert_eq!((reads.may_take(now), reads.deadline()), (true, None));

        ask(&mut reads);
        let late = reads.deadline().expect("the event loop must wake up for the reads in the queue");
        assert!(late > now && reads.may_take(late));
        assert_eq!((reads.ask(late, true), reads.deadline()), (None, None));
        ask(&mut reads);
        assert!(reads.may_take(now), "the majority is far away");
    }

    #[test]
    fn a_lease_answers_only_reads_that_accept_it() {
        let mut reads = Reads::default();
        let request = |consistency| {
            let (reply, answer) = oneshot::channel();
            (ReadRequest { reply, consistency }, answer)
        };
        let (strict, _strict_answer) = request(Consistency::Linearizable);
        reads.add(std::iter::once(strict));
        assert!(!reads.wants_lease());
        let (lenient, _answer) = request(Consistency::Lease);
        reads.add(std::iter::once(lenient));
        assert!(reads.wants_lease());
        assert_eq!(reads.take_for_lease().map(|taken| taken.consistency).collect::<Vec<_>>(), [Consistency::Lease]);
        assert!(reads.ask(Duration::ZERO, true).is_some(), "the other read needs a confirmation");
        assert_eq!(reads.answered(Duration::ZERO, 1).len(), 1);
    }
}
