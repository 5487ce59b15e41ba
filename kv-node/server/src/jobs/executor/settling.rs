//! Gives the tasks of a round their replies, once the log has decided about its commands.

use std::time::{Duration, Instant};

use kv_node_resp::{Code, Effect, Frame};
use kv_repl::WriteError;
use kv_repl::health::Obstacle;
use kv_repl::unstable::Derived;
use kv_store::Outcome;

use super::round::Ran;
use super::task::{Answer, Kept, Task};
use super::tip::refusal;
use crate::jobs::{REPLIES_BYTES_MAX, Rest};
use crate::node::Node;
use crate::planted::{self, Mistake};
use crate::replication::errors;

/// How long other writes wait for a round. It doubles, up to three times, with each round that does
/// not count, because a busy machine may not run this thread at once.
const SLICE: Duration = Duration::from_millis(20);
/// A task is refused after so many rounds in a row that did not count.
const FAILED_ROUNDS_MAX: u32 = 200;
/// It is refused after the first few if other writes wait longer than this for each.
const LONG_HOLD: Duration = Duration::from_secs(1);

/// What is left of a round.
pub(super) struct Settled {
    /// Tasks that have made no progress, and those that have.
    pub(super) unserved: Vec<Task>,
    pub(super) served: Vec<Task>,
    /// How many of its clients [may return](Task::may_return) at once.
    pub(super) returning_count: usize,
    /// Whether all of its commands were executed.
    pub(super) is_whole: bool,
    /// Before any reply was sent.
    pub(super) at: Instant,
}

impl Settled {
    /// Returns the answers to the tasks that have ended too.
    pub(super) fn of(
        tasks: Vec<(Task, Vec<Ran>)>,
        results: &[Derived<Outcome>],
        node: &Node,
    ) -> (Settled, Vec<Answer>) {
        let is_whole = results.iter().all(|result| matches!(result, Derived::Executed(_)));
        let returning_count = tasks.iter().filter(|(task, _)| task.may_return()).count();
        let mut answers = Vec::new();
        let mut settled =
            Settled { unserved: Vec::new(), served: Vec::new(), returning_count, is_whole, at: Instant::now() };
        for (task, ran) in tasks {
            let replies_count = task.replies.len();
            match settle(task, ran, results, node, &mut answers) {
                Some(task) if task.replies.len() > replies_count => settled.served.push(task),
                task => settled.unserved.extend(task),
            }
        }
        (settled, answers)
    }
}

/// How long other writes may wait for a round that begins with this task.
pub(super) fn hold_max(first: &Task) -> Duration {
    let slice = SLICE * 2u32.pow(first.failed_rounds.min(3));
    match first.kept.get(&first.replies.len()) {
        Some(Kept::Slow { draft, took, .. }) if draft.has_written() => {
            slice + *took * (1 + first.failed_rounds.clamp(1, 3))
        }
        _ => slice,
    }
}

/// Gives a task the replies that count. Returns it if it has jobs left that can run again.
fn settle(
    mut task: Task,
    ran: Vec<Ran>,
    results: &[Derived<Outcome>],
    node: &Node,
    answers: &mut Vec<Answer>,
) -> Option<Task> {
    let is_unknown = ran.iter().any(|ran| ran.has_command && results[ran.command] == Derived::Unknown);
    let before = task.replies.len();
    let has_run = !ran.is_empty();
    for Ran { reply, has_command, ends_receipt, command } in ran {
        let outcome = match &results[command] {
            Derived::Executed(outcome) => outcome,
            Derived::Dropped if planted::is(Mistake::DroppedRoundCounts) => &Outcome::Done,
            Derived::Dropped | Derived::Unknown => break,
        };
        let refused = (has_command && outcome.is_failure()).then(|| refusal(outcome.clone())).flatten();
        task.add_reply(refused.unwrap_or(reply));
        if ends_receipt {
            task.receipted_count = task.replies.len();
        }
    }
    if task.replies.len() > before {
        task.failed_rounds = 0;
    } else {
        task.failed_rounds += u32::from(has_run);
    }
    if is_unknown {
        task.end(Rest::Unknown);
    } else if task.next_job().is_none() || task.replies.len() > before && task.replies_bytes > REPLIES_BYTES_MAX {
        answers.push(task.into_answer(Rest::NotExecuted));
    } else if task.failed_rounds > 0 && node.backend.obstacle() == Some(Obstacle::DiskFull) {
        task.refuse(&errors::write_error(&node.replication, WriteError::DiskFull));
    } else if task.failed_rounds >= FAILED_ROUNDS_MAX || task.failed_rounds > 3 && hold_max(&task) > LONG_HOLD {
        let refusal = Code::TryAgain.because("the leader could not append to its log");
        task.refuse(&Frame::Refused(refusal.with(Effect::NotWritten)));
    } else {
        return Some(task);
    }
    None
}
