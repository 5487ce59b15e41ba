//! The simulated machine's clock and random numbers.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kv_wal::fs::Fs;
use kv_wal::testing::SimFs;
use parking_lot::Mutex;

use super::Random;
use crate::StartError;
use crate::driver::host::Host;

/// Work that may block; see [`Host::run_aside`].
type BlockingWork = Box<dyn FnOnce() + Send>;

/// The services of a simulated machine.
pub(super) struct SimHost {
    /// The monotonic clock and the wall clock.
    clocks: Mutex<(Duration, Duration)>,
    random: Mutex<Random>,
    blocking_work: Mutex<Vec<BlockingWork>>,
    /// The disk of the checkpoints.
    disk: Mutex<SimFs>,
}

impl SimHost {
    pub(super) fn new(seed: u64) -> SimHost {
        SimHost {
            clocks: Mutex::default(),
            random: Mutex::new(Random::new(seed)),
            blocking_work: Mutex::default(),
            disk: Mutex::new(SimFs::new(seed)),
        }
    }

    pub(super) fn set_clocks(&self, monotonic: Duration, wall_clock: Duration) {
        *self.clocks.lock() = (monotonic, wall_clock);
    }

    /// Sets the disk of the checkpoints, for the next process.
    pub(super) fn set_disk(&self, disk: SimFs) {
        *self.disk.lock() = disk;
    }

    /// Carries out the queued work. Returns whether there was any.
    pub(super) fn run_blocking_work(&self) -> bool {
        let waiting = std::mem::take(&mut *self.blocking_work.lock());
        let has_any = !waiting.is_empty();
        waiting.into_iter().for_each(|work| work());
        has_any
    }
}

impl fmt::Debug for SimHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimHost")
    }
}

impl Host for SimHost {
    fn monotonic(&self) -> Duration {
        self.clocks.lock().0
    }

    fn wall_clock(&self) -> Duration {
        self.clocks.lock().1
    }

    fn draw(&self) -> Result<u64, StartError> {
        Ok(self.random.lock().draw())
    }

    fn run_aside(&self, work: BlockingWork) {
        self.blocking_work.lock().push(work);
    }

    fn fs(&self) -> Arc<dyn Fs> {
        Arc::new(self.disk.lock().clone())
    }
}
