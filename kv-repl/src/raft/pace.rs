//! Whether a request to other nodes waits for the answer to the one before.
//!
//! Each request costs messages and wake-ups on every node, whatever it carries. While answers come
//! soon, one request is under way at a time, and what gathers meanwhile goes with the next one. If
//! the majority is far away, requests do not wait for each other: that would take too long.

use std::time::Duration;

/// Answers come soon if they take less time than this. A busy majority in the same place is
/// quicker, and one in another region slower. In between, a request may take twice as long as
/// without waiting.
const SOON: Duration = Duration::from_millis(10);

/// The pace of the numbered requests of one kind.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// The first request that was sent after the last answer, and when.
    unanswered: Option<(u64, Duration)>,
    /// How long the last answer took.
    answer_time: Duration,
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
        }
    }

    /// Waits no longer for an answer that is late: it comes from far away, or was lost.
    pub(crate) fn give_up_late(&mut self, now: Duration) {
        if self.unanswered.take_if(|(_, sent_at)| now >= *sent_at + SOON).is_some() {
            self.answer_time = SOON;
        }
    }

    /// How long the last answer took, if it came soon.
    pub(crate) fn round(&self) -> Option<Duration> {
        Some(self.answer_time).filter(|time| *time < SOON)
    }

    /// Whether the next request waits for an answer.
    pub(crate) fn must_wait(&self, now: Duration) -> bool {
        self.deadline().is_some_and(|deadline| now < deadline)
    }

    /// Until when the next request waits for an answer. From then on, no request waits.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.unanswered.filter(|_| self.answer_time < SOON).map(|(_, sent_at)| sent_at + SOON)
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
    fn numbers_can_begin_again() {
        let mut pace = Pace::default();
        pace.sent(NOW, 500);
        pace.sent(NOW + SOON, 1);
        pace.answered(NOW + SOON + QUICK, 1);
        assert_eq!(pace.answer_time, QUICK);
    }
}
