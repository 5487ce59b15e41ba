//! The commands of this node that wait for their answers.

use std::collections::VecDeque;
use std::ops::Range;

use tokio::sync::oneshot;

use super::Shared;
use crate::driver::traits::StateMachine;
use crate::types::Index;

/// Smaller outcomes count against no limit.
pub(crate) const LARGE_OUTCOME_BYTES: u64 = 16 << 10;

/// The answer to a command of this node.
#[derive(Debug)]
pub(crate) enum Answer<O> {
    /// With the index of its entry.
    Outcome(O, Index),
    Marked(Index),
    /// The command was not executed, and never will be.
    Skipped,
    /// The outcome did not reach this node.
    Lost,
}

/// A batch of commands that waits for its answers.
struct Pending<O> {
    first: u64,
    count: usize,
    answers: Vec<Answer<O>>,
    /// The size of the large outcomes among them.
    large_bytes: u64,
    reply: oneshot::Sender<Vec<Answer<O>>>,
}

/// Batches in the order of their sequence numbers.
pub(super) struct PendingWrites<O> {
    batches: VecDeque<Pending<O>>,
    /// The sequence number of the next command to be answered.
    next: u64,
    /// Commands that were executed out of order. Always zero; the simulator checks it.
    left_out: u64,
}

impl<S: StateMachine> Shared<S> {
    /// Adds a batch that waits for the answers with these sequence numbers.
    pub(crate) fn expect(&self, numbers: Range<u64>, reply: oneshot::Sender<Vec<Answer<S::Outcome>>>) {
        let first = numbers.start;
        let count = (numbers.end - numbers.start) as usize;
        let answers = Vec::with_capacity(count);
        self.pending.lock().batches.push_back(Pending { first, count, answers, large_bytes: 0, reply });
    }

    /// Delivers answers in the order of their sequence numbers. A command that was skipped gets
    /// [`Answer::Lost`], and so does a large outcome once its batch has more than `bytes_max`.
    pub(crate) fn answer(&self, answers: impl Iterator<Item = (u64, Answer<S::Outcome>)>, bytes_max: u64) {
        let mut pending = self.pending.lock();
        for (sequence, answer) in answers {
            pending.left_out += sequence.saturating_sub(pending.next);
            pending.skip_to(sequence);
            if pending.next == sequence {
                let bytes = if let Answer::Outcome(outcome, _) = &answer { S::outcome_bytes(outcome) } else { 0 };
                let is_kept = bytes < LARGE_OUTCOME_BYTES || pending.make_room(bytes, bytes_max);
                pending.push(if is_kept { answer } else { Answer::Lost });
            }
        }
    }

    /// How many commands were executed out of order. A session never does that.
    #[cfg(feature = "testing")]
    pub(crate) fn left_out(&self) -> u64 {
        self.pending.lock().left_out
    }

    /// The commands up to `sequence` were executed, but their outcomes did not reach this node.
    pub(crate) fn answers_lost_up_to(&self, sequence: u64) {
        self.pending.lock().skip_to(sequence + 1);
    }

    /// The session has ended: all waiting commands are lost, and sequence numbers begin again at 1.
    pub(crate) fn answers_lost(&self) {
        let mut pending = self.pending.lock();
        let end = pending.batches.back().map_or(pending.next, |last| last.first + last.count as u64);
        pending.skip_to(end);
        pending.next = 1;
    }

    /// The sequence number of the next command to be answered.
    pub(crate) fn next_unanswered(&self) -> u64 {
        self.pending.lock().next
    }
}

impl<O> PendingWrites<O> {
    pub(super) fn new() -> Self {
        PendingWrites { batches: VecDeque::new(), next: 1, left_out: 0 }
    }

    pub(super) fn clear(&mut self) {
        self.batches.clear();
    }

    /// Counts a large outcome of the first batch. Returns whether it had room.
    fn make_room(&mut self, bytes: u64, bytes_max: u64) -> bool {
        let batch = self.batches.front_mut().filter(|batch| batch.large_bytes <= bytes_max);
        batch.map(|batch| batch.large_bytes += bytes).is_some()
    }

    fn skip_to(&mut self, sequence: u64) {
        while self.next < sequence {
            self.push(Answer::Lost);
        }
    }

    fn push(&mut self, answer: Answer<O>) {
        self.next += 1;
        let Some(front) = self.batches.front_mut() else { return };
        debug_assert_eq!(front.first + front.answers.len() as u64 + 1, self.next);
        front.answers.push(answer);
        if front.answers.len() == front.count {
            let done = self.batches.pop_front().expect("the front exists");
            // The client may have given up.
            let _ = done.reply.send(done.answers);
        }
    }
}
