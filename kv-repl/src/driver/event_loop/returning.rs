//! Lets the clients that were just answered join the next batch.
//!
//! Most clients send their next write as soon as they have an answer. If the next batch leaves
//! before that, they miss it, and the clients split into two groups that take turns:
//!
//! ```text
//!   taking turns   | sync of A | sync of B | sync of A | sync of B |    a write takes two rounds
//!   together       | sync of A and B |.| sync of A and B |.|            one round, and a short wait
//! ```
//!
//! So the event loop lets other tasks run until as many requests have gathered as there were
//! clients, for a part of a round at most. The journal of ext4 does the same (`max_batch_time`). If
//! the clients do not come in that time, it tries less and less often.
//!
//! The loop yields instead of sleeping, because the runtime's timers count milliseconds. So the
//! wait keeps a CPU busy, and delays the node's reads and the messages of peers. A single client
//! never waits, and neither do writes to a distant quorum.

use std::time::Duration;

use super::TURN_REQUESTS_MAX;

/// The longest wait. A processor is busy meanwhile, because timers are too coarse for it.
const WAIT_MAX: Duration = Duration::from_micros(250);
/// Clients that stay away for this long after their answers are no longer expected.
const EXPECTED_WITHIN: Duration = Duration::from_millis(10);
/// If the clients never come in time, one in so many batches waits for them.
const PAUSE_BATCHES_MAX: u32 = 128;

/// Decides whether a batch waits for clients to return.
#[derive(Debug, Default)]
pub(super) struct Returning {
    /// The requests of the last batch.
    taken: usize,
    taken_at: Duration,
    /// The requests that have gathered while it was under way.
    queued: usize,
    /// The number of batches from the last wait to the next.
    pause_batches: u32,
    /// How many of them have not left yet.
    batches_left: u32,
}

/// What the next batch waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Wait {
    /// The number of requests at which it leaves.
    pub(super) requests: usize,
    pub(super) time_max: Duration,
}

impl Returning {
    /// A batch has left with this many requests.
    pub(super) fn took(&mut self, now: Duration, requests: usize) {
        if requests > 0 {
            (self.taken, self.taken_at, self.queued) = (requests, now, 0);
            self.batches_left = self.batches_left.saturating_sub(1);
        }
    }

    /// The last batch is under way, and this many requests wait for it.
    pub(super) fn see_queued(&mut self, requests: usize) {
        self.queued = requests;
    }

    /// What a batch waits for that has this many requests so far. The last one took `round`.
    pub(super) fn wait(&self, now: Duration, gathered: usize, round: Duration) -> Option<Wait> {
        let requests = (self.taken + self.queued).min(TURN_REQUESTS_MAX);
        let is_due = self.batches_left == 0 && now < self.taken_at + round + EXPECTED_WITHIN;
        (is_due && gathered < requests).then(|| Wait { requests, time_max: WAIT_MAX.min(round / 2) })
    }

    /// A wait has ended, with all requests or without. Requests of other clients may come in time
    /// by chance, which does not pay. So it takes two successes to make up for one wait in vain.
    pub(super) fn waited(&mut self, have_come: bool) {
        let longer = (4 * self.pause_batches).clamp(2, PAUSE_BATCHES_MAX);
        self.pause_batches = if have_come { self.pause_batches / 2 } else { longer };
        self.batches_left = self.pause_batches;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(9);
    const ROUND: Duration = Duration::from_micros(400);

    fn after(taken: usize, queued: usize) -> Returning {
        let mut returning = Returning::default();
        returning.took(NOW, taken);
        returning.see_queued(queued);
        returning
    }

    /// Two groups of 8 clients take turns for so many batches. Returns those that have waited.
    fn take_turns(returning: &mut Returning, batches: usize, have_come: bool) -> Vec<usize> {
        let has_waited = |_: &usize| {
            let wait = returning.wait(NOW, 8, ROUND).inspect(|_| returning.waited(have_come));
            returning.took(NOW, 8);
            returning.see_queued(8);
            wait.is_some()
        };
        (0..batches).filter(has_waited).collect()
    }

    #[test]
    fn a_batch_waits_for_the_clients_of_the_last_one() {
        let requests = |returning: Returning, gathered| returning.wait(NOW, gathered, ROUND).map(|wait| wait.requests);
        assert_eq!(requests(after(5, 3), 3), Some(8));
        assert_eq!(requests(after(5, 3), 7), Some(8));
        assert_eq!(requests(after(5, 3), 8), None);
        assert_eq!(requests(after(1, 0), 1), None, "a single client never waits");
        assert_eq!(requests(after(TURN_REQUESTS_MAX, 900), TURN_REQUESTS_MAX), None, "the batch is full");
        assert_eq!(after(5, 3).wait(NOW + ROUND + EXPECTED_WITHIN, 1, ROUND), None, "they have left");
    }

    #[test]
    fn a_wait_is_short_beside_a_round() {
        let time_max = |round| after(5, 3).wait(NOW, 3, round).map(|wait| wait.time_max);
        assert_eq!([ROUND, ROUND * 20].map(time_max), [Some(ROUND / 2), Some(WAIT_MAX)]);
    }

    #[test]
    fn clients_that_do_not_come_are_awaited_rarely_until_they_do() {
        let mut returning = after(8, 8);
        assert_eq!(take_turns(&mut returning, 299, false), [0, 2, 10, 42, 170, 298]);
        assert_eq!(take_turns(&mut returning, 256, true), [127, 191, 223, 239, 247, 251, 253, 254, 255]);
    }

    #[test]
    fn requests_that_come_in_time_by_chance_are_awaited_rarely() {
        let mut returning = after(8, 8);
        (0..20).for_each(|wait| returning.waited(wait % 2 == 0));
        assert_eq!(returning.batches_left, PAUSE_BATCHES_MAX);
    }
}
