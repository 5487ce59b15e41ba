//! The claim of a connection on the [parked](crate::node::blocking::parking) elements of a pop.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// How the name of a lease begins, by the kind of its delivery.
pub(crate) const AT_LEAST_ONCE: &[u8] = b"parked:";
pub(crate) const AT_MOST_ONCE: &[u8] = b"popped:";

/// The leases of a node.
#[derive(Debug, Default)]
pub(crate) struct PopLeases {
    /// The names of leases, until their copies are deleted.
    pub(crate) held: Mutex<HashSet<Bytes>>,
    /// Those whose replies have been written.
    pub(crate) delivered: Mutex<HashSet<Bytes>>,
    /// Notified after each delivery.
    pub(crate) news: Notify,
    /// Whether a lease has ended whose pop may have been executed.
    pub(crate) has_abandoned: AtomicBool,
}

/// Keeps parked elements from returning while their reply is on its way.
#[derive(Debug)]
pub(crate) struct PopLease {
    leases: Arc<PopLeases>,
    /// Empty once the lease is over.
    pub(crate) name: Bytes,
}

impl PopLease {
    pub(crate) fn new(leases: &Arc<PopLeases>, name: Bytes) -> PopLease {
        leases.held.lock().insert(name.clone());
        PopLease { leases: Arc::clone(leases), name }
    }

    pub(crate) fn is_at_least_once(&self) -> bool {
        self.name.starts_with(AT_LEAST_ONCE)
    }

    /// The reply has been written, so the elements must not return.
    pub(crate) fn confirm(mut self) {
        self.leases.delivered.lock().insert(std::mem::take(&mut self.name));
        self.leases.news.notify_one();
    }

    /// The pop has certainly taken nothing.
    pub(crate) fn discard(mut self) {
        self.leases.held.lock().remove(&std::mem::take(&mut self.name));
    }
}

impl Drop for PopLease {
    fn drop(&mut self) {
        if !self.name.is_empty() {
            self.leases.held.lock().remove(&self.name);
            self.leases.has_abandoned.store(true, Relaxed);
        }
    }
}
