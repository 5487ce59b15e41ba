//! The one source of wake-ups of a session, apart from its socket and the work of its batch.
//!
//! Another task changes what the session may wait for, such as its mailbox, and then calls
//! [`Signal::notify`]. [`Signal::run`] registers the session's task before each poll. So the
//! session either sees the change in that poll or is polled again, and its waits only have to check
//! a condition. Such a wait must not be moved to another task, or into a future that has its own
//! wakers.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU8};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;
use tokio_util::sync::CancellationToken;

/// The session ends after its present requests.
const STOPPED: u8 = 1;
/// The session ends at once.
const KILLED: u8 = 2;

#[derive(Debug, Default)]
pub(crate) struct Signal {
    task: AtomicWaker,
    /// 0, [`STOPPED`] or [`KILLED`]. It never decreases.
    state: AtomicU8,
    /// Whether the shutdown token has been polled since it has last woken the session.
    has_checked_shutdown: AtomicBool,
}

impl Signal {
    /// Runs a session until it ends, or returns `None` when it is killed. Stops it when `shutdown`
    /// is cancelled.
    pub(crate) async fn run<F: Future>(
        self: &Arc<Self>,
        mut session: Pin<&mut F>,
        shutdown: &CancellationToken,
    ) -> Option<F::Output> {
        let waker = Waker::from(Arc::clone(self));
        let mut cancelled = pin!(shutdown.cancelled());
        poll_fn(|context| {
            self.task.register(context.waker());
            // All sessions share the token, and each poll of it takes two locks.
            if !self.has_checked_shutdown.swap(true, AcqRel)
                && cancelled.as_mut().poll(&mut Context::from_waker(&waker)).is_ready()
            {
                self.state.fetch_max(STOPPED, Release);
            }
            match session.as_mut().poll(context) {
                Poll::Pending if self.is_killed() => Poll::Ready(None),
                polled => polled.map(Some),
            }
        })
        .await
    }

    /// Makes the session check what it waits for.
    pub(crate) fn notify(&self) {
        self.task.wake();
    }

    /// Ends the session after its present requests.
    pub(crate) fn stop(&self) {
        self.state.fetch_max(STOPPED, Release);
        self.notify();
    }

    /// Ends the session at once.
    pub(crate) fn kill(&self) {
        self.state.store(KILLED, Release);
        self.notify();
    }

    /// Whether the session is stopped or killed.
    pub(crate) fn is_stopped(&self) -> bool {
        self.state.load(Acquire) >= STOPPED
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.state.load(Acquire) == KILLED
    }

    /// Waits until the session is stopped or killed. Only the session may call this.
    pub(crate) async fn stopped(&self) {
        poll_fn(|_| if self.is_stopped() { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}

/// The waker that the shutdown token gets.
impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.has_checked_shutdown.store(false, Release);
        self.task.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Release);
        }
    }

    /// Polls `run`, which must wait, and calls `cause`. Returns whether that has woken its task,
    /// and whether the next poll ends it.
    fn effect_of(cause: impl FnOnce(), mut run: Pin<&mut impl Future>) -> (bool, bool) {
        let wakes = Arc::new(Wakes::default());
        let waker = Waker::from(Arc::clone(&wakes));
        assert!(run.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        cause();
        (wakes.0.load(Acquire) > 0, run.poll(&mut Context::from_waker(&waker)).is_ready())
    }

    #[test]
    fn a_shutdown_stops_a_session_that_has_been_woken_before() {
        let (signal, shutdown) = (Arc::new(Signal::default()), CancellationToken::new());
        let session = pin!(signal.stopped());
        let mut run = pin!(signal.run(session, &shutdown));
        assert_eq!(effect_of(|| {}, run.as_mut()), (false, false));
        assert_eq!(effect_of(|| signal.notify(), run.as_mut()), (true, false));
        assert_eq!(effect_of(|| shutdown.cancel(), run), (true, true));
    }

    #[test]
    fn a_session_that_begins_after_the_shutdown_is_stopped() {
        let (signal, shutdown) = (Arc::new(Signal::default()), CancellationToken::new());
        shutdown.cancel();
        let session = pin!(signal.stopped());
        assert!(pin!(signal.run(session, &shutdown)).poll(&mut Context::from_waker(Waker::noop())).is_ready());
    }

    #[test]
    fn only_a_kill_ends_a_session_that_goes_on() {
        let (signal, shutdown) = (Arc::new(Signal::default()), CancellationToken::new());
        let session = pin!(pending::<()>());
        let mut run = pin!(signal.run(session, &shutdown));
        assert_eq!(effect_of(|| signal.stop(), run.as_mut()), (true, false));
        assert_eq!(effect_of(|| signal.kill(), run), (true, true));
        signal.stop();
        assert!(signal.is_killed());
    }
}
