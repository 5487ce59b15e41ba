//! Bounds the threads that tasks take by [blocking](crate::blocking::block).
//!
//! A task holds a thread only while it is polled, however long it blocks there. So a gate admits a
//! limited number of polls at a time, and the other tasks wait without a thread. A task that waits
//! for anything asynchronous holds no place, so tasks behind one gate cannot deadlock each other.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::task::ready;

use tokio::sync::Notify;

/// The places for the polls of some tasks. It is no `Semaphore`, because that takes a lock at each
/// release, and every request passes here.
#[derive(Debug)]
pub struct Gate {
    free_count: AtomicUsize,
    waiting_count: AtomicUsize,
    freed: Notify,
}

struct Place<'a>(&'a Gate);

/// Counts a task as waiting.
struct Waiting<'a>(&'a Gate);

impl Gate {
    /// A gate with so many places.
    pub fn new(count: usize) -> Gate {
        Gate { free_count: AtomicUsize::new(count), waiting_count: AtomicUsize::new(0), freed: Notify::new() }
    }

    /// Runs a task, and polls it only while it has a place.
    pub fn pass<F: Future + Unpin>(&self, mut task: F) -> impl Future<Output = F::Output> {
        let mut waiting = None;
        poll_fn(move |context| {
            let free = if waiting.is_none() { self.try_enter() } else { None };
            let _place = match free {
                Some(place) => place,
                None => {
                    let place = ready!(waiting.get_or_insert_with(|| Box::pin(self.enter())).as_mut().poll(context));
                    waiting = None;
                    place
                }
            };
            Pin::new(&mut task).poll(context)
        })
    }

    fn try_enter(&self) -> Option<Place<'_>> {
        self.free_count.fetch_update(SeqCst, SeqCst, |count| count.checked_sub(1)).ok()?;
        Some(Place(self))
    }

    async fn enter(&self) -> Place<'_> {
        self.waiting_count.fetch_add(1, SeqCst);
        let _waiting = Waiting(self);
        loop {
            // If the attempt fails, another task has a place, and will see this one when it leaves.
            let mut freed = pin!(self.freed.notified());
            freed.as_mut().enable();
            if let Some(place) = self.try_enter() {
                return place;
            }
            freed.await;
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.0.free_count.fetch_add(1, SeqCst);
        if self.0.waiting_count.load(SeqCst) > 0 {
            self.0.freed.notify_one();
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting_count.fetch_sub(1, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, RwLock};

    use tokio::runtime::Builder;
    use tokio::task::yield_now;

    use super::*;
    use crate::blocking::block;

    #[test]
    fn tasks_beyond_the_places_wait_without_a_thread_and_none_is_forgotten() {
        // With a fourth blocked task, no thread would be left for the others.
        let runtime = Builder::new_multi_thread().worker_threads(1).max_blocking_threads(3).build().unwrap();
        let gate = Arc::new(Gate::new(3));
        let lock = Arc::new(RwLock::new(()));
        let held = lock.write().unwrap();
        let start = |_| {
            let (gate, lock) = (gate.clone(), lock.clone());
            let task = async move {
                for _ in 0..20 {
                    block(|| drop(lock.read()));
                    yield_now().await;
                }
            };
            runtime.spawn(async move { gate.pass(pin!(task)).await })
        };
        let mut tasks: Vec<_> = (0..100).map(start).collect();

        // A task outside of the gate, as the event loop is.
        let watched = gate.clone();
        let other = runtime.spawn(async move {
            while watched.waiting_count.load(SeqCst) < 97 {
                yield_now().await;
            }
        });
        runtime.block_on(other).unwrap();

        tasks.drain(40..60).for_each(|task| task.abort());
        drop(held);
        tasks.into_iter().for_each(|task| runtime.block_on(task).unwrap());
        drop(runtime);
        assert_eq!((gate.free_count.load(SeqCst), gate.waiting_count.load(SeqCst)), (3, 0));
    }
}
