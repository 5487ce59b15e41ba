//! How late the true time can be, for deadlines that a node has to compute.

use super::replica::Replica;
use crate::driver::traits::StateMachine;
use crate::types::Index;

impl<S: StateMachine> Replica<S> {
    /// How far [`Replica::clock_ms`] may be behind the true time, in milliseconds. It can jump
    /// forward by as much. `None` until this node knows the clocks of a majority.
    pub(crate) fn clock_lag_ms(&self) -> Option<u64> {
        self.inner.shared.time.lag_ms_at(self.inner.host.monotonic())
    }
}

/// [`Replica::clock_ms`] for a state that the caller has taken before, and that ends with
/// `applied`. `None` if the time has stepped since: the deadlines of that state have not moved yet.
pub fn clock_ms_for<S: StateMachine>(replica: &Replica<S>, applied: Index) -> Option<u64> {
    let clock_ms = replica.clock_ms();
    replica.inner.shared.time.holds_for(applied).then_some(clock_ms)
}

/// [`ReplicaStatus::time_ahead_ms`](crate::status::ReplicaStatus::time_ahead_ms), at the cost of
/// one load.
pub fn time_ahead_ms<S: StateMachine>(replica: &Replica<S>) -> i64 {
    replica.inner.shared.time.time_ahead_ms()
}
