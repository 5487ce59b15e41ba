//! What a worker's connection proves about the jobs that at-least-once pops have given it.
//!
//! A worker that sends a request on data after the reply to its pop was written has that job. A
//! `PING` may come from another thread of its library, and a request that was already in the
//! pipeline was sent without the job. So neither proves anything.
//!
//! The deliveries of a connection are numbered from 1, and `proven <= provable <= delivered`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The connection of a pop. Only its session writes this.
#[derive(Debug, Default)]
pub(crate) struct Recipient {
    delivered_count: AtomicU64,
    /// The deliveries that were written before the next request arrives.
    provable_count: AtomicU64,
    proven_count: AtomicU64,
    last: Mutex<Option<LastDelivery>>,
    has_left: AtomicBool,
}

#[derive(Debug)]
struct LastDelivery {
    /// The name of its parked copy.
    name: Bytes,
    at: Instant,
}

/// One delivery to a recipient.
#[derive(Debug)]
pub(crate) struct Fetch {
    recipient: Arc<Recipient>,
    number: u64,
    at: Instant,
}

impl Recipient {
    /// Notes that the reply to the pop with this parked copy has been written.
    pub(super) fn fetch(self: &Arc<Self>, name: Bytes) -> Fetch {
        let at = Instant::now();
        let mut last = self.last.lock();
        *last = Some(LastDelivery { name, at });
        Fetch { recipient: Arc::clone(self), number: self.delivered_count.fetch_add(1, Relaxed) + 1, at }
    }

    /// Whether there are deliveries that its next request would not prove.
    pub(crate) fn has_unprovable(&self) -> bool {
        self.provable_count.load(Relaxed) < self.delivered_count.load(Relaxed)
    }

    /// No request was waiting when the last reply was written.
    pub(crate) fn note_empty_pipeline(&self) {
        self.provable_count.store(self.delivered_count.load(Relaxed), Relaxed);
    }

    /// A request on data begins.
    pub(crate) fn go_on(&self) {
        self.proven_count.store(self.provable_count.load(Relaxed), Relaxed);
    }

    pub(crate) fn leave(&self) {
        self.has_left.store(true, Relaxed);
    }

    pub(crate) fn last_fetch(self: &Arc<Self>) -> Option<Fetch> {
        let last = self.last.lock();
        Some(Fetch { recipient: Arc::clone(self), number: self.delivered_count.load(Relaxed), at: last.as_ref()?.at })
    }

    /// The name of the copy of its last delivery, if that is proven.
    pub(super) fn last_proven(&self) -> Option<Bytes> {
        let is_proven = self.proven_count.load(Relaxed) == self.delivered_count.load(Relaxed);
        self.last.lock().as_ref().filter(|_| is_proven).map(|last| last.name.clone())
    }
}

impl Fetch {
    pub(crate) fn is_proven(&self) -> bool {
        self.recipient.proven_count.load(Relaxed) >= self.number
    }

    pub(super) fn is_of(&self, recipient: &Arc<Recipient>) -> bool {
        Arc::ptr_eq(&self.recipient, recipient)
    }

    pub(crate) fn has_recipient_left(&self) -> bool {
        self.recipient.has_left.load(Relaxed)
    }

    pub(crate) fn age(&self) -> Duration {
        self.at.elapsed()
    }
}
