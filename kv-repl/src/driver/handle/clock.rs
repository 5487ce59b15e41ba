//! The time that a deadline counts from, if a node has to compute it.

use super::replica::Replica;
use crate::driver::host::{Host, RealHost, monotonic};
use crate::driver::traits::StateMachine;

impl<S: StateMachine> Replica<S> {
    /// Like [`Replica::clock_ms`], but never behind the true time if a majority's clocks are known
    /// and right.
    pub(crate) fn latest_clock_ms(&self) -> u64 {
        let latest_ms = self.inner.shared.time.latest_at(monotonic());
        latest_ms.unwrap_or_else(|| self.clock_ms().max(RealHost.wall_clock_ms()))
    }
}
