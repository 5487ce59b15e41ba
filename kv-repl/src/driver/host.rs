//! What a node needs from its machine besides log and network: clocks, random numbers, threads, and
//! files. The simulator replaces it.
//!
//! The simulator runs the production driver, because tests of the Raft core alone find no bugs in
//! sessions, startup, checkpoints or the log. A separate driver would not be the one that ships,
//! and a deterministic runtime either patches crates or does not cover threads.
//!
//! So the event loop, the log writer, the applier and the checkpoint transfer each do their pending
//! work in one call, which a thread or the simulator makes. A new thread needs the same split. The
//! loops around these calls, dialing and the handshake are not simulated. Tests with real processes
//! cover them.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kv_wal::fs::{Fs, RealFs};

use crate::driver::config::StartError;
use crate::driver::traits::BoxError;
pub(crate) use crate::system::monotonic;

/// The services of the machine.
pub(crate) trait Host: Debug + Send + Sync + 'static {
    /// See [`monotonic`].
    fn monotonic(&self) -> Duration;

    /// The wall clock: time since 1970. It may jump.
    fn wall_clock(&self) -> Duration;

    /// The same in milliseconds.
    fn wall_clock_ms(&self) -> u64 {
        self.wall_clock().as_millis() as u64
    }

    /// A random number that no other process draws.
    fn draw(&self) -> Result<u64, StartError>;

    /// Runs work that may block on a disk, on a thread that may block.
    fn run_aside(&self, work: Box<dyn FnOnce() + Send>);

    /// The files other than the log.
    fn fs(&self) -> Arc<dyn Fs>;
}

/// The machine of this process. Needs a tokio runtime.
#[derive(Debug)]
pub(crate) struct RealHost;

impl Host for RealHost {
    fn monotonic(&self) -> Duration {
        monotonic()
    }

    fn wall_clock(&self) -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    fn draw(&self) -> Result<u64, StartError> {
        let mut bytes = [0; 8];
        getrandom::fill(&mut bytes).map_err(|error| StartError::Other(BoxError::from(error.to_string())))?;
        Ok(u64::from_le_bytes(bytes))
    }

    fn run_aside(&self, work: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(work);
    }

    fn fs(&self) -> Arc<dyn Fs> {
        Arc::new(RealFs)
    }
}
