//! Frees large trees on one other thread, so that the writer need not wait.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;

/// What waits to be dropped. `None` while there is no thread.
type Queue = Option<VecDeque<Box<dyn Send>>>;

/// Drops something on another thread, or here if none can be started.
pub(super) fn free_elsewhere(garbage: impl Send + 'static) {
    let mut queue = queue();
    if queue.is_none() && thread::Builder::new().name("kv-store-free".to_owned()).spawn(free_all).is_ok() {
        *queue = Some(VecDeque::new());
    }

    match &mut *queue {
        Some(waiting) => waiting.push_back(Box::new(garbage)),
        None => {
            // Dropping it may call this function again.
            drop(queue);
            drop(garbage);
        }
    }
}

fn free_all() {
    loop {
        let mut queue = queue();
        let Some(garbage) = queue.as_mut().and_then(VecDeque::pop_front) else {
            *queue = None;
            return;
        };
        drop(queue);
        drop(garbage);
    }
}

fn queue() -> MutexGuard<'static, Queue> {
    static QUEUE: Mutex<Queue> = Mutex::new(None);
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::mpsc::{Receiver, Sender, channel};
    use std::thread::ThreadId;

    use super::*;

    /// Its drop waits until the other end of `held` is gone, and then names its thread.
    struct Slow {
        held: Receiver<()>,
        dropped_on: Sender<ThreadId>,
    }

    impl Drop for Slow {
        fn drop(&mut self) {
            assert!(self.held.recv().is_err());
            self.dropped_on.send(thread::current().id()).unwrap();
        }
    }

    #[test]
    fn one_other_thread_frees_all_that_waits() {
        let (dropped_on, threads) = channel();
        let mut holds = Vec::new();
        for _ in 0..20 {
            let (hold, held) = channel();
            holds.push(hold);
            free_elsewhere(Slow { held, dropped_on: dropped_on.clone() });
        }

        drop(holds);
        let threads: HashSet<ThreadId> = threads.iter().take(20).collect();
        assert_eq!(threads.len(), 1);
        assert!(!threads.contains(&thread::current().id()));
    }
}
