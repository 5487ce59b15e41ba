//! When the counters of rare failures have last grown.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Turns counts of incidents into conditions that last for a while.
#[derive(Debug, Default)]
pub(crate) struct Incidents {
    pub(super) refusals: Growth,
    pub(super) disk: Growth,
    pub(super) memory: Growth,
}

/// The last value of a counter, and when it was last seen to grow.
#[derive(Debug, Default)]
pub(super) struct Growth(Mutex<(u64, Option<Instant>)>);

impl Growth {
    pub(super) fn has_grown(&self, count: u64, now: Instant, within: Duration) -> bool {
        let (before, grown) = &mut *self.0.lock();
        if count > std::mem::replace(before, count) {
            *grown = Some(now);
        }
        grown.is_some_and(|at| now.duration_since(at) < within)
    }
}
