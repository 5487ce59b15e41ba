//! When this node was last *stalled*: paused, or without a leader, for more than a second.
//!
//! A task notes several times a second that the node works, and a stall is a gap in these notes. So
//! whichever thread runs first after a pause sees the stall, without waiting for that task.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::{Duration, Instant};

/// Longer than an election, and shorter than the timeouts of clients.
pub(crate) const STALL_TIME_MIN: Duration = Duration::from_secs(1);

/// A time in microseconds since the start of the node.
pub(crate) type Moment = u64;

#[derive(Debug)]
pub(crate) struct Stalls {
    started: Instant,
    /// When a stall begins unless there is another note; 0 before the first note.
    due_at: AtomicU64,
    /// When the last stall ended; 0 if there was none.
    ended_at: AtomicU64,
}

impl Stalls {
    pub(crate) fn new(started: Instant) -> Stalls {
        Stalls { started, due_at: AtomicU64::new(0), ended_at: AtomicU64::new(0) }
    }

    pub(crate) fn moment(&self, time: Instant) -> Moment {
        time.saturating_duration_since(self.started).as_micros() as Moment
    }

    /// Notes that the node runs, and has a leader.
    pub(crate) fn note_working(&self, now: Instant) {
        // First, so that no reader sees the gap closed and the stall not yet recorded.
        if self.is_stalled(now) {
            self.ended_at.fetch_max(self.moment(now), Release);
        }
        self.due_at.fetch_max(self.moment(now + STALL_TIME_MIN), Release);
    }

    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        (1..self.moment(now)).contains(&self.due_at.load(Acquire))
    }

    /// Whether the node is stalled, or has been after this moment.
    pub(crate) fn has_stalled_since(&self, since: Moment, now: Instant) -> bool {
        self.is_stalled(now) || self.has_stall_ended_since(since)
    }

    pub(crate) fn has_stall_ended_since(&self, since: Moment) -> bool {
        self.ended_at.load(Acquire) > since
    }

    /// Whether the node is stalled, or has been within this time.
    pub(crate) fn has_stalled_within(&self, time: Duration, now: Instant) -> bool {
        self.has_stalled_since(self.moment(now).saturating_sub(time.as_micros() as Moment), now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_of_more_than_a_second_is_a_stall_before_and_after_the_next_note() {
        let started = Instant::now();
        let at = |ms| started + Duration::from_millis(ms);
        let stalls = Stalls::new(started);
        assert!(!stalls.is_stalled(at(5000)), "no task watches this node");

        stalls.note_working(at(5000));
        stalls.note_working(at(6000));
        assert!(!stalls.has_stalled_since(0, at(7000)));
        assert!(stalls.has_stalled_since(0, at(7001)));

        stalls.note_working(at(9000));
        assert!(stalls.has_stalled_since(stalls.moment(at(8999)), at(9500)));
        assert!(!stalls.has_stalled_since(stalls.moment(at(9000)), at(9500)));
    }
}
