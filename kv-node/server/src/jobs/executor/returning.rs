//! Lets the clients that were just answered join the next round.
//!
//! A round costs a sync on every node, whatever its size. If the log is locked again at once, the
//! clients of the last round miss the next one, and two groups take turns. So a round waits for
//! them, as a batch of plain writes does. Other writes go on meanwhile.

use std::time::{Duration, Instant};

use super::Waits;
use super::task::Queues;

/// The longest wait. It is also no longer than the last round.
const WAIT_MAX: Duration = Duration::from_millis(4);
/// The pause between two looks at the queue. To be woken by each arrival would cost more.
const PAUSE: Duration = Duration::from_micros(50);
/// If the clients never come in time, one in so many rounds waits for them.
const PAUSE_ROUNDS_MAX: u32 = 128;

/// Decides whether a round waits for clients to return.
#[derive(Default)]
pub(super) struct Returning {
    /// The number of tasks that the next round waits for, and until when.
    expected: Option<(usize, Instant)>,
    /// The number of rounds from the last wait to the next.
    pause_rounds: u32,
    /// How many rounds are left until the next wait.
    rounds_left: u32,
}

impl Returning {
    /// A round has ended, and took this long. `tasks` is the expected queue length.
    pub(super) fn expect(&mut self, tasks: usize, round: Duration) {
        self.rounds_left = self.rounds_left.saturating_sub(1);
        self.expected = (self.rounds_left == 0).then(|| (tasks, Instant::now() + WAIT_MAX.min(round)));
    }

    /// Waits until the expected tasks have arrived, or their time is over. It does not delay
    /// read-only scripts that wait already.
    pub(super) async fn wait(&mut self, queues: &mut Queues, waits: &impl Waits) {
        let Some((tasks, until)) = self.expected.take() else { return };
        if queues.at_log_end.len() >= tasks || !queues.on_own_state.is_empty() || Instant::now() >= until {
            return;
        }
        queues.notice.suspend();
        while queues.at_log_end.len() < tasks && Instant::now() < until {
            waits.sleep(PAUSE).await;
            queues.take_arrivals();
        }
        self.waited(queues.at_log_end.len() >= tasks);
    }

    /// Other clients may come in time by chance. So two successes make up for one wait in vain.
    fn waited(&mut self, have_come: bool) {
        let longer = (4 * self.pause_rounds).clamp(2, PAUSE_ROUNDS_MAX);
        self.pause_rounds = if have_come { self.pause_rounds / 2 } else { longer };
        self.rounds_left = self.pause_rounds;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Which of so many rounds are followed by a wait.
    fn waits(returning: &mut Returning, rounds: usize, have_come: bool) -> Vec<usize> {
        let has_waited = |_: &usize| {
            returning.expect(8, WAIT_MAX);
            returning.expected.take().inspect(|_| returning.waited(have_come)).is_some()
        };
        (0..rounds).filter(has_waited).collect()
    }

    #[test]
    fn clients_that_do_not_come_are_awaited_rarely_until_they_do() {
        let mut returning = Returning::default();
        assert_eq!(waits(&mut returning, 299, false), [0, 2, 10, 42, 170, 298]);
        assert_eq!(waits(&mut returning, 256, true), [127, 191, 223, 239, 247, 251, 253, 254, 255]);
    }
}
