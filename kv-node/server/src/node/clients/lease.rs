//! The claim of a connection on the [parked](crate::node::blocking::parking) elements of a pop.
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

use std::collections::{HashMap, HashSet};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How the name of a lease begins, by the kind of its delivery.
pub(crate) const AT_LEAST_ONCE: &[u8] = b"parked:";
pub(crate) const AT_MOST_ONCE: &[u8] = b"popped:";

/// The time that a worker has to record its job, as Celery does with its next write, or to notice
/// that one of its connections has ended.
pub(crate) const REACTION_TIME: Duration = Duration::from_millis(20);

/// The leases of a node.
#[derive(Debug, Default)]
pub(crate) struct PopLeases {
    book: Mutex<Book>,
    /// Notified after each delivery.
    pub(crate) news: Notify,
}

#[derive(Debug, Default)]
struct Book {
    /// The names of the leases whose replies have not been written.
    held: HashSet<Bytes>,
    /// The other leases, until their copies are deleted.
    delivered: HashMap<Bytes, Delivery>,
    /// When each user was last interrupted. Times older than [`REACTION_TIME`] do not matter.
    interruptions: HashMap<Bytes, Instant>,
    /// The number of listeners that are stopping. Meanwhile all users count as interrupted.
    stopping_count: usize,
    /// Whether a lease was abandoned whose pop may have been executed.
    has_abandoned: bool,
}

#[derive(Debug)]
struct Delivery {
    user: Bytes,
    at: Instant,
}

impl PopLeases {
    /// Whether the copy of this name must stay.
    pub(crate) fn holds(&self, name: &[u8]) -> bool {
        let book = self.book.lock();
        book.held.contains(name) || book.delivered.contains_key(name)
    }

    pub(crate) fn has_abandoned(&self) -> bool {
        self.book.lock().has_abandoned
    }

    /// The names of the leases that were delivered up to this time.
    pub(crate) fn delivered_until(&self, time: Instant) -> Vec<Bytes> {
        let book = self.book.lock();
        book.delivered.iter().filter(|(_, delivery)| delivery.at <= time).map(|(name, _)| name.clone()).collect()
    }

    /// Ends delivered leases. Their copies return unless they have been deleted.
    pub(crate) fn forget(&self, names: &[Bytes]) {
        let delivered = &mut self.book.lock().delivered;
        for name in names {
            delivered.remove(name);
        }
    }

    /// Abandons the at-least-once deliveries to a user, and those of the next moment.
    pub(crate) fn interrupt(&self, user: Bytes) {
        let mut book = self.book.lock();
        let now = Instant::now();
        book.abandon(|delivery| delivery.user == user);
        book.interruptions.retain(|_, at| now < *at + REACTION_TIME);
        book.interruptions.insert(user, now);
    }

    /// Abandons the at-least-once deliveries to all users up to this time.
    pub(crate) fn interrupt_until(&self, time: Instant) {
        self.book.lock().abandon(|delivery| delivery.at <= time);
    }

    /// Abandons all at-least-once deliveries, and those until [`end_stop`](PopLeases::end_stop).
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
        self.delivered.retain(|name, delivery| !(is_at_least_once(name) && is_interrupted(delivery)));
        self.has_abandoned |= self.delivered.len() < count;
    }
}

fn is_at_least_once(name: &[u8]) -> bool {
    name.starts_with(AT_LEAST_ONCE)
}

/// Keeps parked elements from returning while their reply is on its way.
#[derive(Debug)]
pub(crate) struct PopLease {
    leases: Arc<PopLeases>,
    /// The name of the parked copy. It is empty once the lease is confirmed or discarded.
    pub(crate) name: Bytes,
    user: Bytes,
}

impl PopLease {
    pub(crate) fn new(leases: &Arc<PopLeases>, name: Bytes, user: Bytes) -> PopLease {
        leases.book.lock().held.insert(name.clone());
        PopLease { leases: Arc::clone(leases), name, user }
    }

    pub(crate) fn is_at_least_once(&self) -> bool {
        is_at_least_once(&self.name)
    }

    /// The reply has been written.
    pub(crate) fn confirm(mut self) {
        let name = mem::take(&mut self.name);
        let user = mem::take(&mut self.user);
        let mut book = self.leases.book.lock();
        let now = Instant::now();
        book.held.remove(&name);
        let is_interrupted = book.interruptions.get(&user).is_some_and(|at| now < *at + REACTION_TIME);
        if is_at_least_once(&name) && (is_interrupted || book.stopping_count > 0) {
            book.has_abandoned = true;
            return;
        }
        book.delivered.insert(name, Delivery { user, at: now });
        drop(book);
        self.leases.news.notify_one();
    }

    /// The pop has certainly taken nothing.
    pub(crate) fn discard(mut self) {
        self.leases.book.lock().held.remove(&mem::take(&mut self.name));
    }
}

impl Drop for PopLease {
    fn drop(&mut self) {
        if !self.name.is_empty() {
            let mut book = self.leases.book.lock();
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
        let leases = Arc::<PopLeases>::default();
        let deliver =
            |name: &'static str, user: &'static str| PopLease::new(&leases, name.into(), user.into()).confirm();
        deliver("parked:before", "ada");
        deliver("parked:other", "bob");
        deliver("popped:before", "ada");
        leases.interrupt("ada".into());
        deliver("parked:after", "ada");
        deliver("popped:after", "ada");
        tokio::time::advance(REACTION_TIME).await;
        deliver("parked:later", "ada");
        let mut kept = leases.delivered_until(Instant::now());
        kept.sort();
        assert_eq!(kept, ["parked:later", "parked:other", "popped:after", "popped:before"]);

        leases.begin_stop();
        deliver("parked:stopping", "bob");
        leases.end_stop();
        assert_eq!(leases.delivered_until(Instant::now()).len(), 2, "only those of at most once are left");
    }
}
