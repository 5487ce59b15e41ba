//! The client on whose behalf a task writes.
//!
//! A task gives up a write by dropping its future. But after a pause of the process, the event loop
//! may send a queued write before its task has run and seen that the client is gone. So the event
//! loop itself asks, each time before it sends the write.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Instant;

/// A client that can give up its writes.
pub trait Caller: Debug + Send + Sync + 'static {
    /// Whether its writes must no longer be sent. Once this is true, it stays true. The event loop
    /// calls it, so it must not block.
    fn has_given_up(&self, now: Instant) -> bool;
}

tokio::task_local! {
    static CALLER: Arc<dyn Caller>;
}

/// Runs `work`, whose writes fail with [`GivenUp`](crate::WriteError::GivenUp) once `caller` has
/// given up.
pub fn on_behalf_of<F: Future>(caller: Arc<dyn Caller>, work: F) -> impl Future<Output = F::Output> {
    CALLER.scope(caller, work)
}

/// Whether this task has a caller, and that has given up.
pub fn has_caller_given_up() -> bool {
    CALLER.try_with(|caller| caller.has_given_up(Instant::now())).unwrap_or(false)
}

/// The caller of this task, if it has one.
pub(crate) fn current() -> Option<Arc<dyn Caller>> {
    CALLER.try_with(Arc::clone).ok()
}
