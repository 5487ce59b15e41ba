//! Log lines about slow requests.

use std::time::Duration;

use tokio::time::Instant;
use tracing::{Level, debug, enabled};

use crate::driver::obstacle::Obstacle;
use crate::driver::reads::Ready;

/// Requests that take longer are logged at the level debug, with the cause.
const SLOW: Duration = Duration::from_millis(100);

/// Whether a request that began at `started` is logged. Reads the clock only at the level debug.
pub(super) fn is_logged(started: Instant) -> bool {
    enabled!(Level::DEBUG) && started.elapsed() >= SLOW
}

pub(super) fn log_slow_write(started: Instant, taken_at: Option<std::time::Instant>, is_answered: bool) {
    let queued_ms = taken_at.map(|at| at.saturating_duration_since(started.into_std()).as_millis());
    let confirmed_ms = taken_at.filter(|_| is_answered).map(|at| at.elapsed().as_millis());
    let waited_ms = started.elapsed().as_millis();
    debug!(
        waited_ms,
        queued_ms, confirmed_ms, "slow write: time waiting for a leader to accept it, then for the acknowledgement"
    );
}

pub(super) fn log_slow_read(started: Instant, ready: Option<Ready>, obstacle: Option<Obstacle>) {
    let applying_ms = ready.and_then(|ready| ready.confirmed_at).map_or(0, |at| at.elapsed().as_millis());
    let leader_ms = started.elapsed().as_millis().saturating_sub(applying_ms);
    let obstacle = obstacle.filter(|_| ready.is_none()).map(tracing::field::display);
    debug!(
        leader_ms,
        applying_ms,
        obstacle,
        "slow read: time waiting for the leader's confirmation, then for entries to be applied locally"
    );
}
