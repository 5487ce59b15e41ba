//! Tells the event loop that the executor is about to lock the log.
//!
//! When a commit ends, the event loop would send the plain writes that wait before the executor's
//! thread has woken up. The next round would then wait for their commit, instead of sharing it.

use kv_repl::Replica;
use kv_repl::unstable::{Announcement, intake_of};
use kv_store::Store;
use parking_lot::Mutex;

#[derive(Default)]
pub(crate) struct LockNotice(Mutex<State>);

#[derive(Default)]
struct State {
    /// Whether the executor has asked for the lock already, or will not do so at once.
    is_busy: bool,
    announcement: Option<Announcement>,
}

impl LockNotice {
    /// Call this before the executor gets jobs that need the lock.
    pub(super) fn give(&self, replica: &Replica<Store>) {
        let mut state = self.0.lock();
        if !state.is_busy {
            state.announcement = Some(intake_of(replica).announce());
        }
    }

    /// Lets plain writes go on until the executor [is ready](LockNotice::resume) again.
    pub(crate) fn suspend(&self) {
        *self.0.lock() = State { is_busy: true, announcement: None };
    }

    pub(crate) fn resume(&self) {
        self.0.lock().is_busy = false;
    }

    /// Waits for a lock, and suspends the notice once its request is under way.
    pub(crate) async fn redeem<T>(&self, lock: impl Future<Output = T>) -> T {
        futures::join!(lock, async { self.suspend() }).0
    }
}
