//! How long the latest slow commands took to apply, for a server's log of slow requests.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;

use crate::types::Index;

/// Quicker commands are not kept, so that they push out no slow one before its client has asked.
const KEPT_FROM: Duration = Duration::from_micros(100);
const KEPT_COUNT_MAX: usize = 1024;

/// In the order of the log.
#[derive(Default)]
pub(crate) struct ApplyTimes(Mutex<VecDeque<(Index, Duration)>>);

impl ApplyTimes {
    pub(crate) fn note(&self, entry: Index, took: Duration) {
        if took >= KEPT_FROM {
            super::keep(&mut self.0.lock(), KEPT_COUNT_MAX, (entry, took));
        }
    }

    /// Zero if the command was quick, or was not timed.
    pub(crate) fn of(&self, entry: Index) -> Duration {
        let times = self.0.lock();
        times.binary_search_by_key(&entry, |(index, _)| *index).map_or(Duration::ZERO, |position| times[position].1)
    }
}
