//! How the executor's loop waits. Its own thread blocks, and a simulation polls it instead.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use tokio::runtime::Handle;

pub(crate) trait Waits {
    /// Waits for a future that needs the node's runtime.
    async fn until<T>(&self, future: impl Future<Output = T>) -> T;

    /// Waits for a time, which may be far below the millisecond of the runtime's timers.
    async fn sleep(&self, time: Duration);

    /// Waits for a message: `within` a time, or for as long as there is a sender.
    async fn receive<T>(&self, receiver: &Receiver<T>, within: Option<Duration>) -> Result<T, RecvTimeoutError>;
}

/// Blocks the calling thread, so each future is ready at its first poll.
pub(super) struct Blocking(pub(super) Handle);

impl Waits for Blocking {
    async fn until<T>(&self, future: impl Future<Output = T>) -> T {
        self.0.block_on(future)
    }

    async fn sleep(&self, time: Duration) {
        std::thread::sleep(time);
    }

    async fn receive<T>(&self, receiver: &Receiver<T>, within: Option<Duration>) -> Result<T, RecvTimeoutError> {
        match within {
            Some(time) => receiver.recv_timeout(time),
            None => Ok(receiver.recv()?),
        }
    }
}
