//! Whether a request to other nodes waits for the answer to the one before.
//!
//! Each request costs messages and wake-ups on every node, whatever it carries. While answers come
//! soon, one request is under way at a time, and what gathers meanwhile goes with the next one. If
//! the majority is far away, requests do not wait for each other: that would take too long.
//!
//! A request for reads costs no sync, so sharing it pays only if the majority is very near. Nor
//! does it pay for writes that spend most of their time in the network, because the nodes are idle.

use std::time::Duration;

/// Answers come soon if they take less time than this. A busy majority in the same place is
/// quicker, and one in another region slower. In between, a request may take twice as long as
/// without waiting.
const SOON: Duration = Duration::from_millis(10);

/// The majority is very near if an answer takes less time than this.
const VERY_NEAR: Duration = Duration::from_micros(500);
/// One such answer counts for this long. Load delays the others, and then sharing pays most.
const VERY_NEAR_FOR: Duration = Duration::from_secs(10);
/// Otherwise reads wait only if so many of their requests are under way.
const READS_IN_FLIGHT_MAX: usize = 8;

/// A round trip counts for the rest of its period of this length, and for the next one.
const PERIOD: Duration = Duration::from_secs(4);

/// The shortest of the recent round trips. Load raises it far less than their average.
#[derive(Debug, Default)]
pub(super) struct Distance {
    in_last_period: Option<Duration>,
    in_this_period: Option<Duration>,
    period_ends_at: Duration,
}

impl Distance {
    pub(super) fn add(&mut self, now: Duration, round_trip: Duration) {
        if now >= self.period_ends_at {
            self.in_last_period = self.in_this_period.take();
            self.period_ends_at = now + PERIOD;
        }
        self.in_this_period = Some(self.in_this_period.map_or(round_trip, |shortest| shortest.min(round_trip)));
    }

    /// Zero before the first round trip.
    pub(super) fn round_trip(&self) -> Duration {
        self.in_last_period.into_iter().chain(self.in_this_period).min().unwrap_or_default()
    }
}

/// The pace of the numbered requests of one kind.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// The first request that was sent after the last answer, and when.
    unanswered: Option<(u64, Duration)>,
    /// How long the last answer took.
    answer_time: Duration,
    /// Until when the majority counts as very near.
    very_near_until: Duration,
    /// Whether the last answer came after that.
    reads_overlap: bool,
}

impl Pace {
    /// A request was sent. Numbers go back only if they begin again.
    pub(crate) fn sent(&mut self, now: Duration, number: u64) {
        if self.unanswered.is_none_or(|(first, _)| number < first) {
            self.unanswered = Some((number, now));
        }
    }

    /// The request with this number was answered, or refused.
    pub(crate) fn answered(&mut self, now: Duration, number: u64) {
        if let Some((_, sent_at)) = self.unanswered.take_if(|(first, _)| *first <= number) {
            self.answer_time = now.saturating_sub(sent_at);
            if self.answer_time < VERY_NEAR {
                self.very_near_until = now + VERY_NEAR_FOR;
            }
            self.reads_overlap = now >= self.very_near_until;
        }
    }

    /// Waits no longer for an answer that is late: it comes from far away, or was lost.
    pub(crate) fn give_up_late(&mut self, now: Duration) {
        if self.unanswered.take_if(|(_, sent_at)| now >= *sent_at + SOON).is_some() {
            self.answer_time = SOON;
        }
    }

    /// Whether it expects no answer.
    pub(crate) fn is_idle(&self) -> bool {
        self.unanswered.is_none()
    }

    /// How long the last answer took, if it came soon.
    pub(crate) fn round(&self) -> Option<Duration> {
        Some(self.answer_time).filter(|time| *time < SOON)
    }

    /// Whether the next request waits for an answer.
    pub(crate) fn must_wait(&self, now: Duration) -> bool {
        self.deadline().is_some_and(|deadline| now < deadline)
    }

    /// Whether the last answer has spent most of its time on this `round_trip`.
    pub(crate) fn is_bound_by_network(&self, round_trip: Duration) -> bool {
        round_trip >= VERY_NEAR && round_trip > self.answer_time / 2
    }

    /// Until when the next request waits for an answer. From then on, no request waits.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.unanswered.filter(|_| self.answer_time < SOON).map(|(_, sent_at)| sent_at + SOON)
    }

    /// Until when the next request for reads waits, while so many are under way.
    pub(crate) fn read_deadline(&self, in_flight_count: usize) -> Option<Duration> {
        self.deadline().filter(|_| !self.reads_overlap || in_flight_count >= READS_IN_FLIGHT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(9);
    const QUICK: Duration = Duration::from_micros(500);

    #[test]
    fn a_request_waits_for_an_answer_that_comes_soon() {
        let mut pace = Pace::default();
        assert!(!pace.must_wait(NOW));
        pace.sent(NOW, 3);
        pace.answered(NOW, 2);
        assert!(pace.must_wait(NOW + QUICK), "the answer was to an earlier request");
        pace.answered(NOW + QUICK, 3);
        assert!(!pace.must_wait(NOW + QUICK));
    }

    #[test]
    fn requests_to_a_distant_majority_do_not_wait() {
        let mut pace = Pace::default();
        pace.sent(NOW, 1);
        assert_eq!(pace.deadline(), Some(NOW + SOON));
        assert!(!pace.must_wait(NOW + SOON));
        pace.give_up_late(NOW + SOON);
        pace.sent(NOW + SOON, 2);
        assert!(!pace.must_wait(NOW + SOON), "the last answer was late");
        assert_eq!(pace.deadline(), None);
        pace.answered(NOW + SOON + QUICK, 2);
        pace.sent(NOW + SOON * 2, 3);
        assert!(pace.must_wait(NOW + SOON * 2), "the last answer came soon");
    }

    #[test]
    fn reads_wait_only_for_a_very_near_majority_or_for_many_requests() {
        let mut pace = Pace::default();
        let mut waits_after = |sent_at: Duration, took: Duration| {
            pace.unanswered = None;
            pace.sent(sent_at, 1);
            pace.answered(sent_at + took, 1);
            pace.sent(sent_at + took, 2);
            [1, READS_IN_FLIGHT_MAX].map(|count| pace.read_deadline(count).is_some())
        };

        assert_eq!(waits_after(NOW, VERY_NEAR), [false, true]);
        assert_eq!(waits_after(NOW + SOON, VERY_NEAR / 2), [true, true]);
        assert_eq!(waits_after(NOW + SOON * 2, SOON / 2), [true, true], "the nodes are only busy");
        assert_eq!(waits_after(NOW + VERY_NEAR_FOR * 2, SOON / 2), [false, true]);
        assert_eq!(waits_after(NOW + VERY_NEAR_FOR * 3, SOON), [false, false]);
    }

    #[test]
    fn the_network_is_the_limit_only_if_it_takes_longer_than_the_nodes() {
        let is_bound = |round_trip, took| {
            let mut pace = Pace::default();
            pace.sent(NOW, 1);
            pace.answered(NOW + took, 1);
            pace.is_bound_by_network(round_trip)
        };

        assert!(is_bound(VERY_NEAR * 4, VERY_NEAR * 7));
        assert!(!is_bound(VERY_NEAR * 4, VERY_NEAR * 8), "the disks are slow, or the nodes are busy");
        assert!(!is_bound(VERY_NEAR / 2, VERY_NEAR / 2), "another request would cost more than it saves");
    }

    #[test]
    fn a_slow_round_trip_changes_the_distance_only_after_a_while() {
        let mut distance = Distance::default();
        let mut after = |at, round_trip| {
            distance.add(at, round_trip);
            distance.round_trip()
        };

        assert_eq!(after(NOW, SOON), SOON);
        assert_eq!(after(NOW + SOON, QUICK), QUICK);
        assert_eq!(after(NOW + PERIOD, SOON), QUICK);
        assert_eq!(after(NOW + PERIOD * 2, SOON), SOON);
    }

    #[test]
    fn numbers_can_begin_again() {
        let mut pace = Pace::default();
        pace.sent(NOW, 500);
        pace.sent(NOW + SOON, 1);
        pace.answered(NOW + SOON + QUICK, 1);
        assert_eq!(pace.answer_time, QUICK);
    }
}
