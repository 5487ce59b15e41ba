//! Sets the cluster's time to the clocks of a majority, if these agree and are far from it.
//!
//! The step is an entry that moves all deadlines by as much, so it shortens no TTL even if those
//! clocks are wrong. That is why the leader need not wait until they are steady. It appends the
//! step before any other command, so an absolute time in a command means what the clocks show.
//!
//! `docs/decisions/0055-the-time-steps-with-the-clocks.md` has the proof.

use std::time::Duration;

use tracing::{debug, warn};

use super::bounds::FAR;
use super::{Reading, micros};
use crate::driver::event_loop::Task;
use crate::driver::state::step::Step;
use crate::driver::traits::{LogReader, StateMachine};
use crate::planted::{self, Mistake};

/// Clocks agree if they bound the true time so closely, in microseconds.
const AGREED_WITHIN: u64 = FAR / 2;

impl<S: StateMachine, R: LogReader> Task<S, R> {
    /// The time that the clocks of a majority show, if they agree and are far from this reading. It
    /// is their latest bound, so that the time need not gain on the monotonic clock afterwards.
    fn far_clocks(&self, reading: Reading) -> Option<u64> {
        let known = self.time.clocks.known().aged(reading.bounds.at);
        let is_agreed = known.latest.saturating_sub(known.earliest) <= AGREED_WITHIN;
        let is_manual = self.shared.time.manual_ms().is_some();
        (is_agreed && !is_manual && known.is_far_from(reading.time)).then_some(known.latest)
    }

    /// Appends a step if one is due. Call it only on a leader that may append. Returns the time
    /// after that, unless commands have to wait because it may still be far from the clocks.
    pub(in crate::driver::event_loop) fn settle_time(&mut self, now: Duration) -> Option<Reading> {
        // A client may have read its absolute time from this clock, just after it was set.
        if self.time.clocks.was_own_set(micros(self.host.wall_clock())) {
            self.time.bounds = None;
        }
        let reading = self.read_time();
        let far = self.far_clocks(reading);
        self.time.is_unsettled = false;
        if far.is_none() && !self.time.clocks.is_in_doubt() || planted::is(Mistake::TimeNeverSteps) {
            return Some(reading);
        }

        let from_ms = (reading.time + reading.outage) / 1000;
        let first = self.time.stamps.steps.first_moved(from_ms, far.map_or(from_ms, |to| to / 1000));
        let Some(command) = S::clock_step(self.raft.configuration().levels().machine, from_ms, first) else {
            return Some(reading);
        };
        self.time.is_unsettled = true;
        let to = far.filter(|_| !self.shared.is_halted())?;
        if let Err(error) = self.raft.propose(now, to / 1000, &[Step::proposal(from_ms, &command)]) {
            debug!(?error, "could not propose a step of the time");
            return None;
        }
        self.time.is_unsettled = false;
        self.time.stamps.note_step(reading.bounds.at, to);

        let direction = if to > reading.time { "forward" } else { "back" };
        warn!(
            "the cluster time steps {direction} by {} s, to the clocks of a majority of the nodes. Each TTL keeps the \
             time that it has left",
            from_ms.abs_diff(to / 1000) / 1000
        );
        Some(self.read_time())
    }

    /// Tells the handle what follows from a reading that it is about to get.
    pub(super) fn show_distance(&self, reading: Reading) {
        let shared = &self.shared.time;
        let ahead = self.far_clocks(reading).map_or(0, |clocks| reading.time.wrapping_sub(clocks).cast_signed());
        shared.set_time_ahead_ms(ahead / 1000);

        // The time follows the log, which is ahead of the state.
        match shared.at(Duration::from_micros(reading.bounds.at)).map(Duration::from_millis) {
            None => shared.hold_from(self.time.stamps.steps.last),
            Some(shown) if micros(shown).abs_diff(reading.time) > FAR / 2 => shared.hold_from(self.raft.last().index),
            Some(_) => {}
        }
    }
}
