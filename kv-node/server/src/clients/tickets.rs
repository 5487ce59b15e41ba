//! The claim of a connection on the [parked](crate::blocking::parking) elements of a pop.
//!
//! ```text
//! held --reply written--> in doubt --the worker goes on--> proven --copy deleted--> over
//!   |                      |     '--a moment passes, copy deleted--------------------^
//!   | dropped              | interrupted, and not proven soon after
//!   '------> abandoned <---'         the elements return to their queue
//! ```
//!
//! Only an at-least-once delivery to a direct client is ever in doubt. Its [`Recipient`] proves it.
//!
//! A worker records its job soon after the reply, often over another connection. The node cannot
//! tell which connections belong to one worker, only that they have the same user. So ending any
//! connection *interrupts* all deliveries to its user: each returns unless it is proven soon.
//!
//! Behind a load balancer, the worker's other connections may be on another node. If that
//! [member is lost](crate::blocking::members), the worker drops them all. So for some
//! seconds, a copy stays until it is proven, and returns if the connection ends instead.

use std::collections::{HashMap, HashSet};
use std::mem;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use kv_node_util::test_times::time_for_tests;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::recipient::{Fetch, Recipient};

/// How the name of a ticket begins, by the kind of its delivery.
pub(crate) const AT_LEAST_ONCE: &[u8] = b"parked:";
pub(crate) const AT_MOST_ONCE: &[u8] = b"popped:";
/// An at-least-once delivery to a client of a proxy. It names no node, because any may finish it.
pub(crate) const THROUGH_PROXY: &[u8] = b"parked:\0\0\0\0\0\0\0\0";

/// The time that a worker has to record its job, as Celery does with its next write, or to notice
/// that one of its connections has ended.
pub(crate) static REACTION_TIME: LazyLock<Duration> =
    LazyLock::new(|| time_for_tests("KV_TEST_REACTION_MS").unwrap_or(Duration::from_millis(20)));
/// How long after a delivery its proof may take, if the node stops or has interrupted it.
pub(crate) const PROOF_TIME_MAX: Duration = Duration::from_millis(500);
/// For so long after the loss of a member, that may be why a connection ends.
const LOSS_TIME: Duration = Duration::from_secs(5);
/// How long a copy then waits for its connection to go on. A load balancer needs 3.6 seconds to
/// give up a frozen node, and after five the leader would return the copy.
const HOLD_TIME_MAX: Duration = Duration::from_secs(4);

/// The tickets of a node.
#[derive(Debug, Default)]
pub(crate) struct ParkingTickets {
    book: Mutex<Book>,
    /// Notified after each delivery.
    pub(crate) news: Notify,
}

#[derive(Debug, Default)]
struct Book {
    /// The names of the tickets whose replies have not been written.
    held: HashSet<Bytes>,
    /// The other tickets, until their copies are deleted.
    delivered: HashMap<Bytes, Delivery>,
    /// When each user was last interrupted. Times older than [`REACTION_TIME`] do not matter.
    interruptions: HashMap<Bytes, Instant>,
    /// The number of listeners that are stopping. Meanwhile a copy stays until it is proven.
    stopping_count: usize,
    /// When another member has last stopped, or was lost.
    member_lost_at: Option<Instant>,
    /// Whether a ticket was abandoned whose pop may have been executed.
    has_abandoned: bool,
}

#[derive(Debug)]
struct Delivery {
    user: Bytes,
    at: Instant,
    /// Present if it needs a proof.
    fetch: Option<Fetch>,
    is_interrupted: bool,
}

impl Delivery {
    fn has_recipient_left(&self) -> bool {
        self.fetch.as_ref().is_some_and(Fetch::has_recipient_left)
    }

    /// Whether nothing shows yet that the worker has its job.
    fn is_in_doubt(&self) -> bool {
        self.fetch.as_ref().is_some_and(|fetch| !fetch.is_proven())
    }
}

impl ParkingTickets {
    /// Whether the copy of this name must stay.
    pub(crate) fn holds(&self, name: &[u8]) -> bool {
        let book = self.book.lock();
        book.held.contains(name) || book.delivered.contains_key(name)
    }

    /// Whether an at-least-once pop of a direct client waits or runs.
    pub(crate) fn has_open_pops(&self) -> bool {
        self.book.lock().held.iter().any(|name| is_at_least_once(name))
    }

    pub(crate) fn has_abandoned(&self) -> bool {
        self.book.lock().has_abandoned
    }

    /// Whether the copy of any delivery is not deleted yet.
    pub(crate) fn has_deliveries(&self) -> bool {
        !self.book.lock().delivered.is_empty()
    }

    /// Whether the loss of a member would matter to a delivery up to this time.
    pub(crate) fn has_doubts_until(&self, time: Instant) -> bool {
        self.book.lock().delivered.values().any(|delivery| delivery.at <= time && delivery.is_in_doubt())
    }

    pub(crate) fn note_lost_member(&self) {
        self.book.lock().member_lost_at = Some(Instant::now());
    }

    /// Decides about the deliveries up to this time. Returns the names of the copies to delete.
    pub(crate) fn settle_until(&self, time: Instant) -> Vec<Bytes> {
        let mut book = self.book.lock();
        let is_member_lost = book.member_lost_at.is_some_and(|at| at.elapsed() < LOSS_TIME);
        book.abandon(|delivery| {
            if delivery.is_interrupted {
                delivery.has_recipient_left() || delivery.at.elapsed() >= PROOF_TIME_MAX
            } else {
                delivery.has_recipient_left() && is_member_lost
            }
        });

        let awaits_proof = |delivery: &Delivery| {
            let is_held = book.stopping_count > 0 || is_member_lost && delivery.at.elapsed() < HOLD_TIME_MAX;
            (is_held || delivery.is_interrupted) && delivery.is_in_doubt()
        };
        let settled = book.delivered.iter().filter(|(_, delivery)| delivery.at <= time && !awaits_proof(delivery));
        settled.map(|(name, _)| name.clone()).collect()
    }

    /// The name of the recipient's last copy, if that is proven and not deleted yet.
    pub(crate) fn last_proven(&self, recipient: &Recipient) -> Option<Bytes> {
        recipient.last_proven().filter(|name| self.book.lock().delivered.contains_key(name))
    }

    /// Ends delivered tickets. Their copies return unless they have been deleted.
    pub(crate) fn forget(&self, names: &[Bytes]) {
        let delivered = &mut self.book.lock().delivered;
        for name in names {
            delivered.remove(name);
        }
    }

    /// Ends those of these tickets that are in doubt. The others stay until their copies are
    /// deleted.
    pub(crate) fn forget_unproven(&self, names: &[Bytes]) {
        let delivered = &mut self.book.lock().delivered;
        for name in names {
            if delivered.get(name).is_some_and(Delivery::is_in_doubt) {
                delivered.remove(name);
            }
        }
    }

    /// Interrupts the deliveries to a user, and those of the next moment.
    pub(crate) fn interrupt(&self, user: Bytes) {
        let mut book = self.book.lock();
        let now = Instant::now();
        for delivery in book.delivered.values_mut().filter(|delivery| delivery.user == user) {
            delivery.is_interrupted = true;
        }
        book.interruptions.retain(|_, at| now < *at + *REACTION_TIME);
        book.interruptions.insert(user, now);
    }

    /// Abandons the unproven deliveries to one connection.
    pub(crate) fn interrupt_recipient(&self, recipient: &Arc<Recipient>) {
        if recipient.last_fetch().is_some_and(|fetch| !fetch.is_proven()) {
            let is_its = |delivery: &Delivery| delivery.fetch.as_ref().is_some_and(|fetch| fetch.is_of(recipient));
            self.book.lock().abandon(is_its);
        }
    }

    /// Abandons the unproven deliveries to all users up to this time.
    pub(crate) fn interrupt_until(&self, time: Instant) {
        self.book.lock().abandon(|delivery| delivery.at <= time);
    }

    /// Keeps each copy until it is proven, or until [`end_stop`](ParkingTickets::end_stop).
    pub(crate) fn begin_stop(&self) {
        self.book.lock().stopping_count += 1;
    }

    /// Abandons all unproven deliveries.
    pub(crate) fn end_stop(&self) {
        let mut book = self.book.lock();
        book.stopping_count -= 1;
        book.abandon(|_| true);
    }
}

impl Book {
    /// A proven delivery is never abandoned.
    fn abandon(&mut self, is_interrupted: impl Fn(&Delivery) -> bool) {
        let count = self.delivered.len();
        self.delivered.retain(|_, delivery| !(delivery.is_in_doubt() && is_interrupted(delivery)));
        self.has_abandoned |= self.delivered.len() < count;
    }
}

/// Whether a delivery can be interrupted. The client of a proxy keeps its connections whatever this
/// node does.
fn is_at_least_once(name: &[u8]) -> bool {
    name.starts_with(AT_LEAST_ONCE) && !name.starts_with(THROUGH_PROXY)
}

/// Keeps parked elements from returning while their reply is on its way.
#[derive(Debug)]
pub(crate) struct ParkingTicket {
    tickets: Arc<ParkingTickets>,
    /// The name of the parked copy. It is empty once the ticket is confirmed or discarded.
    pub(crate) name: Bytes,
    user: Bytes,
    recipient: Arc<Recipient>,
}

impl ParkingTicket {
    pub(crate) fn new(
        tickets: &Arc<ParkingTickets>,
        name: Bytes,
        user: Bytes,
        recipient: Arc<Recipient>,
    ) -> ParkingTicket {
        tickets.book.lock().held.insert(name.clone());
        ParkingTicket { tickets: Arc::clone(tickets), name, user, recipient }
    }

    pub(crate) fn is_at_least_once(&self) -> bool {
        is_at_least_once(&self.name)
    }

    /// The reply has been written.
    pub(crate) fn confirm(mut self) {
        let name = mem::take(&mut self.name);
        let user = mem::take(&mut self.user);
        let fetch = is_at_least_once(&name).then(|| self.recipient.fetch(name.clone()));
        let mut book = self.tickets.book.lock();
        let now = Instant::now();
        book.held.remove(&name);
        let is_interrupted = book.interruptions.get(&user).is_some_and(|at| now < *at + *REACTION_TIME);
        book.delivered.insert(name, Delivery { user, at: now, fetch, is_interrupted });
        drop(book);
        self.tickets.news.notify_one();
    }

    /// The pop has certainly taken nothing.
    pub(crate) fn discard(mut self) {
        self.tickets.book.lock().held.remove(&mem::take(&mut self.name));
    }
}

impl Drop for ParkingTicket {
    fn drop(&mut self) {
        if !self.name.is_empty() {
            let mut book = self.tickets.book.lock();
            book.held.remove(&self.name);
            book.has_abandoned = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_interruption_concerns_one_user_for_a_moment() {
        let tickets = Arc::<ParkingTickets>::default();
        let deliver = |name: &'static str, user: &'static str| {
            ParkingTicket::new(&tickets, name.into(), user.into(), Arc::default()).confirm()
        };
        deliver("parked:before", "ada");
        deliver("parked:other", "bob");
        deliver("popped:before", "ada");
        tickets.interrupt("ada".into());
        deliver("parked:after", "ada");
        deliver("popped:after", "ada");
        tokio::time::advance(*REACTION_TIME).await;
        deliver("parked:later", "ada");
        let mut kept = tickets.settle_until(Instant::now());
        kept.sort();
        assert_eq!(kept, ["parked:later", "parked:other", "popped:after", "popped:before"]);
        tokio::time::advance(PROOF_TIME_MAX).await;
        assert_eq!(tickets.settle_until(Instant::now()).len(), kept.len());
        assert!(!tickets.holds(b"parked:before") && !tickets.holds(b"parked:after"), "they return");

        tickets.begin_stop();
        deliver("parked:stopping", "bob");
        assert_eq!(tickets.settle_until(Instant::now()).len(), 2, "the others wait for their proofs");
        tickets.end_stop();
        assert!(!tickets.holds(b"parked:stopping") && !tickets.holds(b"parked:later"), "they return");
    }

    #[tokio::test(start_paused = true)]
    async fn after_the_loss_of_a_member_a_copy_waits_for_what_its_connection_does() {
        let tickets = Arc::<ParkingTickets>::default();
        let deliver = |name: &'static str| {
            let recipient = Arc::<Recipient>::default();
            ParkingTicket::new(&tickets, name.into(), "ada".into(), recipient.clone()).confirm();
            recipient
        };
        let deleted = || {
            let names = tickets.settle_until(Instant::now());
            tickets.forget(&names);
            names
        };
        deliver("parked:healthy").leave();
        assert_eq!(deleted(), ["parked:healthy"]);

        let [leaving, going_on, _] = ["parked:leaving", "parked:going on", "parked:busy"].map(deliver);
        tickets.note_lost_member();
        deliver("popped:at most once").leave();
        assert_eq!(deleted(), ["popped:at most once"]);

        leaving.leave();
        going_on.note_empty_pipeline();
        going_on.go_on();
        going_on.leave();
        assert_eq!(deleted(), ["parked:going on"]);
        assert!(!tickets.holds(b"parked:leaving"), "it returns");

        tokio::time::advance(HOLD_TIME_MAX).await;
        assert_eq!(deleted(), ["parked:busy"]);
        tokio::time::advance(LOSS_TIME - HOLD_TIME_MAX).await;
        deliver("parked:later").leave();
        assert_eq!(deleted(), ["parked:later"]);
    }

    #[test]
    fn a_proven_delivery_never_returns() {
        let (tickets, recipient) = (Arc::<ParkingTickets>::default(), Arc::<Recipient>::default());
        let deliver = |name: &'static str| {
            ParkingTicket::new(&tickets, name.into(), "ada".into(), recipient.clone()).confirm();
            recipient.note_empty_pipeline();
        };
        tickets.interrupt("ada".into());
        deliver("parked:finished");
        recipient.go_on();
        assert_eq!(tickets.last_proven(&recipient).as_deref(), Some(&b"parked:finished"[..]));
        deliver("parked:last");
        assert_eq!(tickets.last_proven(&recipient), None);

        tickets.interrupt("ada".into());
        tickets.interrupt_until(Instant::now());
        tickets.forget_unproven(&["parked:finished".into()]);
        tickets.begin_stop();
        tickets.end_stop();
        assert_eq!(tickets.settle_until(Instant::now()), ["parked:finished"]);
    }

    #[test]
    fn what_a_proxy_has_acknowledged_does_not_return_after_a_failed_deletion() {
        let tickets = Arc::<ParkingTickets>::default();
        let names = [AT_LEAST_ONCE, AT_MOST_ONCE, THROUGH_PROXY].map(Bytes::from);
        for name in &names {
            ParkingTicket::new(&tickets, name.clone(), "ada".into(), Arc::default()).confirm();
        }

        tickets.forget_unproven(&names);
        assert_eq!(names.map(|name| tickets.holds(&name)), [false, true, true]);
    }
}
