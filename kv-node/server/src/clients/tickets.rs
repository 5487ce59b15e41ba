//! The claim of a connection on the [parked](crate::blocking::parking) elements of a pop.
//!
//! ```text
//! held --reply written--> delivered --copy deleted--> over
//!   |                         |
//!   | dropped                 | interrupted, if at least once
//!   '------> abandoned <------'         the elements return to their queue
//! ```
//!
//! A worker records its job soon after the reply, often over another connection. The node cannot
//! tell which connections belong to one worker, only that they have the same user. So ending any
//! connection *interrupts* all deliveries to its user, as a crash would.
//!
//! Behind a load balancer, the worker's other connections may be on another node. If that
//! [member is lost](crate::blocking::members), the worker drops them all. So for some
//! seconds, a copy stays until its connection goes on, and returns if the connection ends instead.

use std::collections::{HashMap, HashSet};
use std::mem;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use kv_node_util::test_times::time_for_tests;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How the name of a ticket begins, by the kind of its delivery.
pub(crate) const AT_LEAST_ONCE: &[u8] = b"parked:";
pub(crate) const AT_MOST_ONCE: &[u8] = b"popped:";
/// An at-least-once delivery to a client of a proxy. It names no node, because any may finish it.
pub(crate) const THROUGH_PROXY: &[u8] = b"parked:\0\0\0\0\0\0\0\0";

/// The time that a worker has to record its job, as Celery does with its next write, or to notice
/// that one of its connections has ended.
pub(crate) static REACTION_TIME: LazyLock<Duration> =
    LazyLock::new(|| time_for_tests("KV_TEST_REACTION_MS").unwrap_or(Duration::from_millis(20)));
/// For so long after the loss of a member, that may be why a connection ends.
const LOSS_TIME: Duration = Duration::from_secs(5);
/// How long a copy then waits for its connection to go on. A load balancer needs 3.6 seconds to
/// give up a frozen node, and after five the leader would return the copy.
const HOLD_TIME_MAX: Duration = Duration::from_secs(4);

/// What the connection of a pop does afterwards. Only its session writes this.
#[derive(Debug, Default)]
pub(crate) struct Recipient {
    requests_count: AtomicU64,
    has_left: AtomicBool,
}

impl Recipient {
    /// It has sent a request on data, so it has dealt with its earlier jobs.
    pub(crate) fn go_on(&self) {
        self.requests_count.store(self.requests_count.load(Relaxed) + 1, Relaxed);
    }

    pub(crate) fn leave(&self) {
        self.has_left.store(true, Relaxed);
    }
}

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
    /// The number of listeners that are stopping. Meanwhile all users count as interrupted.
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
    recipient: Arc<Recipient>,
    /// The recipient's count at the delivery.
    requests_count: u64,
    hold: Hold,
}

/// Whether a copy stays longer because a member is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hold {
    None,
    /// Otherwise it would be deleted by now.
    Held,
    /// It is deleted next, whatever happens.
    Lifted,
}

impl Delivery {
    fn has_recipient_left(&self) -> bool {
        self.recipient.has_left.load(Relaxed)
    }

    /// Whether nothing shows yet that the worker has dealt with its job.
    fn is_in_doubt(&self) -> bool {
        self.hold != Hold::Lifted && self.recipient.requests_count.load(Relaxed) == self.requests_count
    }
}

impl ParkingTickets {
    /// Whether the copy of this name must stay.
    pub(crate) fn holds(&self, name: &[u8]) -> bool {
        let book = self.book.lock();
        book.held.contains(name) || book.delivered.contains_key(name)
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
        if is_member_lost {
            book.abandon(|delivery| delivery.is_in_doubt() && delivery.has_recipient_left());
        }

        let mut settled = Vec::new();
        for (name, delivery) in book.delivered.iter_mut().filter(|(_, delivery)| delivery.at <= time) {
            let may_hold = is_member_lost && is_at_least_once(name) && delivery.at.elapsed() < HOLD_TIME_MAX;
            if may_hold && delivery.is_in_doubt() {
                delivery.hold = Hold::Held;
            } else {
                settled.push(name.clone());
            }
        }
        settled
    }

    /// Gives up the held copies of this age whose workers are still there, and those whose workers
    /// have gone on. Otherwise the next stop of a rolling restart would repeat all running jobs.
    pub(crate) fn lift_holds(&self, age_min: Duration) {
        for delivery in self.book.lock().delivered.values_mut().filter(|delivery| delivery.hold == Hold::Held) {
            if !delivery.is_in_doubt() || delivery.at.elapsed() >= age_min && !delivery.has_recipient_left() {
                delivery.hold = Hold::Lifted;
            }
        }
    }

    /// Ends delivered tickets. Their copies return unless they have been deleted.
    pub(crate) fn forget(&self, names: &[Bytes]) {
        let delivered = &mut self.book.lock().delivered;
        for name in names {
            delivered.remove(name);
        }
    }

    /// Ends those of these tickets whose elements may be delivered again. The others stay until
    /// their copies are deleted.
    pub(crate) fn forget_repeatable(&self, names: &[Bytes]) {
        let repeatable: Vec<Bytes> = names.iter().filter(|name| is_at_least_once(name)).cloned().collect();
        self.forget(&repeatable);
    }

    /// Abandons the at-least-once deliveries to a user, and those of the next moment.
    pub(crate) fn interrupt(&self, user: Bytes) {
        let mut book = self.book.lock();
        let now = Instant::now();
        book.abandon(|delivery| delivery.user == user);
        book.interruptions.retain(|_, at| now < *at + *REACTION_TIME);
        book.interruptions.insert(user, now);
    }

    /// Abandons the at-least-once deliveries to all users up to this time.
    pub(crate) fn interrupt_until(&self, time: Instant) {
        self.book.lock().abandon(|delivery| delivery.at <= time);
    }

    /// Abandons all at-least-once deliveries, and those until
    /// [`end_stop`](ParkingTickets::end_stop).
    pub(crate) fn begin_stop(&self) {
        let mut book = self.book.lock();
        book.stopping_count += 1;
        book.abandon(|_| true);
    }

    pub(crate) fn end_stop(&self) {
        self.book.lock().stopping_count -= 1;
    }
}

impl Book {
    fn abandon(&mut self, is_interrupted: impl Fn(&Delivery) -> bool) {
        let count = self.delivered.len();
        self.delivered.retain(|name, delivery| {
            !is_at_least_once(name) || delivery.hold == Hold::Lifted || !is_interrupted(delivery)
        });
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
        let mut book = self.tickets.book.lock();
        let now = Instant::now();
        book.held.remove(&name);
        let is_interrupted = book.interruptions.get(&user).is_some_and(|at| now < *at + *REACTION_TIME);
        if is_at_least_once(&name) && (is_interrupted || book.stopping_count > 0) {
            book.has_abandoned = true;
            return;
        }
        let requests_count = self.recipient.requests_count.load(Relaxed);
        book.delivered.insert(
            name,
            Delivery { user, at: now, recipient: Arc::clone(&self.recipient), requests_count, hold: Hold::None },
        );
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

        tickets.begin_stop();
        deliver("parked:stopping", "bob");
        tickets.end_stop();
        assert_eq!(tickets.settle_until(Instant::now()).len(), 2, "only those of at most once are left");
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
        going_on.go_on();
        going_on.leave();
        assert_eq!(deleted(), ["parked:going on"]);
        assert!(!tickets.holds(b"parked:leaving"), "it returns");

        tokio::time::advance(HOLD_TIME_MAX).await;
        assert_eq!(deleted(), ["parked:busy"]);
        tokio::time::advance(LOSS_TIME - HOLD_TIME_MAX).await;
        deliver("parked:later").leave();
        assert_eq!(deleted(), ["parked:later"]);

        tickets.note_lost_member();
        deliver("parked:running");
        tokio::time::advance(*REACTION_TIME).await;
        deliver("parked:fresh");
        assert!(deleted().is_empty());
        tickets.lift_holds(*REACTION_TIME);
        tickets.begin_stop();
        assert_eq!(deleted(), ["parked:running"], "a stop returns only the fresh one");
    }

    #[test]
    fn what_a_proxy_has_acknowledged_does_not_return_after_a_failed_deletion() {
        let tickets = Arc::<ParkingTickets>::default();
        let names = [AT_LEAST_ONCE, AT_MOST_ONCE, THROUGH_PROXY].map(Bytes::from);
        for name in &names {
            ParkingTicket::new(&tickets, name.clone(), "ada".into(), Arc::default()).confirm();
        }

        tickets.forget_repeatable(&names);
        assert_eq!(names.map(|name| tickets.holds(&name)), [false, true, true]);
    }
}
