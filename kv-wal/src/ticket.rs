//! A promise of a result, and the ticket to wait for it, by blocking or with `await`.
//!
//! A promise that is dropped answers with [`Error::Closed`], so a ticket never waits for ever.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::thread::{self, Thread};

use crate::entry::Index;
use crate::error::Error;
use crate::writer::Durable;

/// The result of a request to a [`Wal`](crate::Wal), available after the sync that covers it. Block
/// with [`Ticket::wait`], or `await` it in any runtime.
#[derive(Debug)]
#[must_use = "what is submitted is durable only when its ticket says so"]
pub struct Ticket {
    slot: Arc<Slot>,
}

/// The positions of a durable request in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Receipt {
    /// Index of the first entry. Without entries, the index after the end of the log.
    pub first: Index,
    /// Index of the last entry. Without entries, the last index of the log.
    pub last: Index,
    /// The sync that covers the request.
    pub durable: Durable,
}

/// Holds the result until the ticket takes it.
#[derive(Debug, Default)]
struct Slot {
    state: Mutex<SlotState>,
}

#[derive(Debug, Default)]
struct SlotState {
    result: Option<Result<Receipt, Error>>,
    /// The task or thread that waits for the result.
    waiter: Option<Waiter>,
}

#[derive(Debug)]
enum Waiter {
    Task(Waker),
    Thread(Thread),
}

/// The writer's end of a [`Slot`].
#[derive(Debug)]
pub(crate) struct Promise {
    slot: Arc<Slot>,
}

/// Creates a promise and its ticket.
pub(crate) fn promise() -> (Promise, Ticket) {
    let slot = Arc::<Slot>::default();
    (Promise { slot: slot.clone() }, Ticket { slot })
}

impl Promise {
    /// Whether the ticket still exists.
    pub(crate) fn is_awaited(&self) -> bool {
        Arc::strong_count(&self.slot) > 1
    }

    pub(crate) fn fulfill(self, result: Result<Receipt, Error>) {
        self.slot.put(result);
    }
}

impl Drop for Promise {
    fn drop(&mut self) {
        self.slot.put(Err(Error::Closed));
    }
}

impl Slot {
    /// Stores the first result and ignores later ones.
    fn put(&self, result: Result<Receipt, Error>) {
        let mut state = lock(&self.state);
        if state.result.is_some() {
            return;
        }
        state.result = Some(result);
        let waiter = state.waiter.take();
        drop(state);
        match waiter {
            // The waker is foreign code. If it panics, other callers must still get their answers.
            Some(Waiter::Task(waker)) => drop(catch_unwind(AssertUnwindSafe(|| waker.wake()))),
            Some(Waiter::Thread(thread)) => thread.unpark(),
            None => {}
        }
    }
}

impl Ticket {
    /// Blocks until the request is durable.
    ///
    /// # Errors
    ///
    /// The request was refused, and nothing of it is in the log. Or the sync failed, and its
    /// changes may or may not be on disk.
    pub fn wait(self) -> Result<Receipt, Error> {
        loop {
            let mut state = lock(&self.slot.state);
            if let Some(result) = &state.result {
                return result.clone();
            }
            // Another unpark may have woken this thread: register again each time.
            state.waiter = Some(Waiter::Thread(thread::current()));
            drop(state);
            thread::park();
        }
    }
}

impl Future for Ticket {
    type Output = Result<Receipt, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut state = lock(&self.slot.state);
        if let Some(result) = &state.result {
            return Poll::Ready(result.clone());
        }
        state.waiter = Some(Waiter::Task(context.waker().clone()));
        Poll::Pending
    }
}

/// The data under these locks is changed in steps that cannot panic half way.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
