//! Work that may block a thread which also runs other tasks.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use tokio::runtime::{Handle, Runtime, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio::task::{JoinError, block_in_place, spawn_blocking};

/// Well below the ten seconds after which tokio ends an idle thread.
const SPARE_INTERVAL: Duration = Duration::from_secs(4);

/// Does the work here, while another thread takes over the other tasks of this one: the connections
/// of other clients, and the heartbeats. If clients decide how many tasks call this, those must
/// pass a [`Gate`](crate::gate::Gate).
pub fn block<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => block_in_place(work),
        _ => work(),
    }
}

/// Runs one kind of blocking work on a limited number of the runtime's threads, in turn.
#[derive(Debug)]
pub struct Lane(Arc<Semaphore>);

impl Lane {
    /// A lane that takes at most so many threads.
    pub fn new(threads_count: usize) -> Lane {
        Lane(Arc::new(Semaphore::new(threads_count)))
    }

    /// Waits for a turn, and does the work. Once it has begun, it keeps its turn even if the caller
    /// gives up.
    ///
    /// # Errors
    ///
    /// The work has panicked, or the runtime is shutting down.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
        let turn = Arc::clone(&self.0).acquire_owned().await.expect("it is never closed");
        let running = spawn_blocking(move || {
            let _turn = turn;
            work()
        });
        running.await
    }
}

/// Lets a runtime go on when the system refuses new threads, until this is dropped.
///
/// Tokio then queues the work if its pool has any thread, and panics otherwise. So this occupies
/// one thread for good. From there it submits an empty task now and then, which keeps a second one
/// alive for the queued work, or tries again to start it.
#[derive(Debug)]
pub struct SpareThreads {
    _stop: Sender<()>,
}

impl SpareThreads {
    /// Starts them. The runtime's shutdown waits until the result is dropped.
    pub fn keep(runtime: &Runtime) -> SpareThreads {
        let (stop, stopped) = channel();
        runtime.spawn_blocking(move || {
            loop {
                spawn_blocking(|| ());
                if stopped.recv_timeout(SPARE_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        });
        SpareThreads { _stop: stop }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn abandoned_work_keeps_its_turn_until_it_ends() {
        let runtime = Builder::new_current_thread().build().unwrap();
        let _within = runtime.enter();
        let lane = Lane::new(1);
        let (hold, held) = channel::<()>();

        let mut abandoned = Box::pin(lane.run(move || held.recv()));
        assert!(abandoned.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        drop(abandoned);
        assert_eq!(lane.0.available_permits(), 0);

        drop(hold);
        assert_eq!(runtime.block_on(lane.run(|| 7)).unwrap(), 7);
    }
}
