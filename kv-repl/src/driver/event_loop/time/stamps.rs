//! The cluster's time: it goes on from the last stamp in the log, towards the true time.
//!
//! | the time is | it |
//! |---|---|
//! | within the bounds | runs with the monotonic clock |
//! | after them | runs at half speed |
//! | before them | jumps to the earliest bound |
//! | before them, during a [`Slew`] | runs at double speed |
//! | before them, by at least as much as it has just stepped back | runs with the monotonic clock, until it steps |
//!
//! So it gains on the monotonic clock only where it is certainly behind. Times without a unit are
//! in microseconds. `now` is of the monotonic clock.

use super::bounds::{Bounds, FAR};
use crate::driver::state::slew::Slew;
use crate::driver::state::step::Steps;
use crate::planted::{self, Mistake};
use crate::types::Term;

/// A time that may be behind by no more counts as right: clocks cannot be compared much better.
const LAG_IGNORED: u64 = 2000;
/// A [`Slew`] asks for so much more than is needed, so that few entries have one.
const SLEW_SPARE_MS: u64 = 1000;

/// The cluster's time at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reading {
    pub(super) time: u64,
    /// How much time has passed that it does not have yet, because it waits for a step.
    pub(super) outage: u64,
    /// The bounds on the true time at that moment.
    pub(super) bounds: Bounds,
}

impl Reading {
    pub(crate) fn stamp_ms(self) -> u64 {
        self.time / 1000
    }

    /// How far the stamp may be behind the true time.
    pub(super) fn lag_ms(self) -> u64 {
        let is_right = self.bounds.latest.saturating_sub(self.time) <= LAG_IGNORED;
        if is_right { 0 } else { self.bounds.latest.div_ceil(1000) - self.stamp_ms() }
    }

    /// Whether the time runs at double speed.
    pub(super) fn is_catching_up(self) -> bool {
        self.time < self.bounds.earliest
    }

    /// Whether the time is known, and runs with the monotonic clock.
    pub(super) fn is_steady(self) -> bool {
        let is_ahead = self.time.saturating_sub(self.bounds.latest) > LAG_IGNORED;
        self.bounds.is_bounded() && !self.is_catching_up() && !is_ahead
    }

    /// What a TTL has to be in an entry with this stamp, so that it lasts while the time catches
    /// up. Adds to `needed` what that relies on.
    pub(super) fn extend(self, ttl_ms: u64, needed: &mut Slew) -> u64 {
        let lag_ms = self.lag_ms();
        let extended_ms = ttl_ms.saturating_add(lag_ms.min(ttl_ms));
        if (1..lag_ms).contains(&ttl_ms) {
            needed.add(Slew { until_ms: self.stamp_ms().saturating_add(extended_ms), lag_ms }, self.stamp_ms());
        }
        extended_ms
    }
}

/// What the time goes on from.
#[derive(Default)]
pub(super) struct Stamps {
    /// A moment of the monotonic clock, and the time then.
    anchor: Option<(u64, u64)>,
    /// The last stamp in the log, at the last reading.
    stamped_ms: u64,
    /// Whether new stamps in the log are earlier readings.
    was_stamping: bool,
    /// What the state and the log require, or have required before entries were replaced.
    pub(super) slew: Slew,
    pub(super) steps: Steps,
    /// What this node has appended as the leader of a term. Only that is certainly in its log.
    appended: (Term, Slew),
}

impl Stamps {
    pub(super) fn new(slew: Slew) -> Stamps {
        Stamps { slew, ..Stamps::default() }
    }

    /// The time at the moment of `bounds`.
    ///
    /// Only a node that stamps entries goes on from its own readings. Any other goes on from when
    /// it got the last stamp, so that it has gained nothing on the log when it becomes the leader.
    pub(super) fn read(&mut self, bounds: Bounds, stamped_ms: u64, is_stamping: bool) -> Reading {
        let now = bounds.at;
        if stamped_ms != self.stamped_ms && !(self.was_stamping && is_stamping) {
            self.anchor = None;
        }
        (self.stamped_ms, self.was_stamping) = (stamped_ms, is_stamping);
        let (since, from) = *self.anchor.get_or_insert((now, stamped_ms.saturating_mul(1000)));
        let passed = now.saturating_sub(since);
        let [slow, steady, fast] = [passed / 2, passed, passed * 2].map(|gone| from.saturating_add(gone));
        let mut time = steady.min(bounds.latest).max(bounds.earliest).max(slow);
        if time > fast && !planted::is(Mistake::TimeStepsDuringSlew) {
            let slewed = fast.max(bounds.earliest.saturating_sub(self.slew.lag_ms.saturating_mul(1000)));
            if slewed / 1000 < self.slew.until_ms {
                time = slewed;
            }
        }
        let outage = self.outage_beside_correction(steady, bounds).map_or(0, |outage| {
            let unheld = std::mem::replace(&mut time, steady);
            outage.min(unheld.saturating_sub(steady))
        });
        if is_stamping {
            self.anchor = Some((now, time));
        }
        Reading { time, outage, bounds }
    }

    /// Present if the clocks undo the last step back, before the time has made up for it. They were
    /// corrected then, and only the rest of their lead is time that has passed.
    fn outage_beside_correction(&self, time: u64, bounds: Bounds) -> Option<u64> {
        let (from_ms, back_ms) = self.steps.last_back_ms()?;
        let [from, back] = [from_ms, back_ms].map(|ms| ms.saturating_mul(1000));
        let lead = bounds.earliest.checked_sub(time)?;
        let is_correction = time.saturating_add(FAR) < from && lead.saturating_add(FAR / 2) >= back;
        (is_correction && !planted::is(Mistake::CorrectionTakenForOutage))
            .then(|| lead.saturating_sub(back.saturating_add(FAR)))
    }

    /// This node has appended a step to `time`, as the leader.
    pub(super) fn note_step(&mut self, now: u64, time: u64) {
        self.anchor = Some((now, time));
        // A step back also moves the slew in the log.
        self.appended = Default::default();
    }

    /// What has to be appended before entries that rely on `needed`, unless the log has it.
    pub(super) fn missing(&self, term: Term, needed: Slew) -> Option<Slew> {
        let [until_ms, lag_ms] = [needed.until_ms, needed.lag_ms].map(|ms| ms.saturating_add(SLEW_SPARE_MS));
        (!self.appended_in(term).covers(needed)).then_some(Slew { until_ms, lag_ms })
    }

    /// This node has appended a slew with this stamp, as the leader of `term`.
    pub(super) fn note_appended(&mut self, term: Term, slew: Slew, stamp_ms: u64) {
        self.appended = (term, self.appended_in(term));
        self.appended.1.add(slew, stamp_ms);
        self.slew.add(slew, stamp_ms);
    }

    fn appended_in(&self, term: Term) -> Slew {
        if self.appended.0 == term { self.appended.1 } else { Slew::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Index;

    /// A reading when the monotonic clock is `now`. All in milliseconds.
    fn read(stamps: &mut Stamps, now: u64, (earliest, latest): (u64, u64), stamped: u64, leads: bool) -> Reading {
        stamps.read(Bounds { at: now * 1000, earliest: earliest * 1000, latest: latest * 1000 }, stamped, leads)
    }

    /// The table at the head of this file, 100 ms after a stamp of 1000.
    #[test]
    fn the_time_moves_towards_the_bounds() {
        let slew = |until_ms, lag_ms| Slew { until_ms, lag_ms };
        for (bounds, slew, expected) in [
            ((500, 9000), Slew::default(), 1100),
            ((500, 600), Slew::default(), 1050),
            ((5000, 9000), Slew::default(), 5000),
            ((5000, 9000), slew(2000, 8000), 1200),
            ((1150, 9000), slew(2000, 8000), 1150),
            ((5000, 9000), slew(2000, 3500), 1500),
            ((5000, 9000), slew(2000, 3000), 5000),
            ((5000, 9000), slew(1200, 8000), 5000),
        ] {
            let mut stamps = Stamps::new(slew);
            read(&mut stamps, 0, bounds, 1000, false);
            assert_eq!(read(&mut stamps, 100, bounds, 1000, true).stamp_ms(), expected, "{bounds:?} {slew:?}");
        }
    }

    /// The time has stepped back from 9000 s to 1000 s, and the nodes start again.
    #[test]
    fn clocks_that_undo_a_step_back_count_as_an_outage_only_beyond_that() {
        for (stamped_s, clocks_s, expected_s) in [
            (2000, 9500, (9500, 0)),
            (2000, 10_005, (2000, 0)),
            (2000, 50_000, (2000, 39_990)),
            (9000, 50_000, (50_000, 0)),
        ] {
            let mut stamps = Stamps::default();
            stamps.steps.see_state(Index::new(7), stamped_s * 1000, Some((9_000_000, 1_000_000)));
            let reading = read(&mut stamps, 0, (clocks_s * 1000, clocks_s * 1000), stamped_s * 1000, true);
            assert_eq!((reading.time / 1_000_000, reading.outage / 1_000_000), expected_s, "{clocks_s}");
        }
    }

    #[test]
    fn a_new_leader_goes_on_from_the_log_and_not_from_what_it_knew() {
        let mut stamps = Stamps::default();
        assert_eq!(read(&mut stamps, 0, (5000, 5000), 900, true).stamp_ms(), 5000);
        // Another leader, which knew less, has granted a TTL.
        stamps.slew = Slew { until_ms: 2000, lag_ms: 8000 };
        read(&mut stamps, 100, (5100, 5100), 1000, false);
        assert_eq!(read(&mut stamps, 200, (5200, 5200), 1000, true).stamp_ms(), 1200);
    }

    #[test]
    fn a_ttl_is_extended_by_the_lag_but_at_most_doubled() {
        let (mut stamps, mut needed, term) = (Stamps::default(), Slew::default(), Term::new(1));
        let reading = read(&mut stamps, 0, (0, 1500), 1000, true);
        assert_eq!([0, 500, 9000].map(|ttl_ms| reading.extend(ttl_ms, &mut needed)), [0, 1000, 9500]);
        assert_eq!(stamps.missing(term, needed), None, "these last whatever the time does");
        assert_eq!(reading.extend(200, &mut needed), 400);
        assert_eq!(needed, Slew { until_ms: 1400, lag_ms: 500 });
        stamps.note_appended(term, stamps.missing(term, needed).unwrap(), 1000);
        assert_eq!(stamps.missing(term, needed), None);
        assert!(stamps.missing(Term::new(3), needed).is_some(), "another leader may have replaced that entry");
        assert_eq!(read(&mut stamps, 0, (999, 1002), 1000, true).extend(200, &mut needed), 200);
    }
}
