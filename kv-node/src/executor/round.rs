//! Rounds: run the tasks that wait, replicate their writes, and reply.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_repl::COMMAND_BYTES_MAX;
use kv_store::{Index, OpError, Outcome, Store};
use tokio::runtime::Handle;

use super::Task;
use super::attempt::Attempt;
use super::group::{Group, Span};
use super::job::{Discarded, Runner};
use crate::command::{Item, Work, errors, reply_to_write};
use crate::node::Node;
use crate::resp::Frame;
use crate::script::Engine;
use crate::submit::{LEVEL_PAUSE, LEVEL_TIME_MAX};
use crate::users::Users;

/// A round starts no more tasks after this time, so that its first clients need not wait for long.
const RUN_TIME_MAX: Duration = Duration::from_millis(20);
/// A round starts no more tasks when they have made so many ops.
const OPS_MAX: usize = 8192;
/// How often a task is tried while the keys that it reads keep changing.
const ROUNDS_MAX: u32 = 1000;

/// The feature level of the store at which all commands work that jobs may have.
const LEVEL_OF_JOBS: u16 = 2;

/// The tasks that wait, and what runs them.
pub(super) struct Rounds {
    waiting: VecDeque<Waiting>,
    /// So many of the next rounds have one task only.
    single_rounds: usize,
    /// Whether the last round has discarded a job. The next one then finds all such jobs at once,
    /// which takes a copy of the state for each job.
    has_discarded: bool,
    /// Until then a round waits for the highest feature level. The first round sets it.
    level_until: Option<Instant>,
    runner: Runner,
}

struct Waiting {
    task: Task,
    /// How many rounds did not count for it, because the state had changed.
    failed_rounds: u32,
}

/// What a group of tasks has to wait for.
enum Confirmation {
    /// The outcome of its op.
    Op(Bytes),
    /// A barrier after which its conditions still hold.
    Barrier,
    /// Nothing: it cannot be done, or must be tried again.
    None(Option<Frame>),
}

impl Rounds {
    pub(super) fn new(engine: Engine) -> Rounds {
        Rounds {
            waiting: VecDeque::new(),
            single_rounds: 0,
            has_discarded: false,
            level_until: None,
            runner: Runner::new(engine),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn add(&mut self, task: Task) {
        self.waiting.push_back(Waiting { task, failed_rounds: 0 });
    }

    /// Runs one round.
    pub(super) fn run(&mut self, node: &Arc<Node>, runtime: &Handle) {
        // A client that has disconnected needs no reply.
        self.waiting.retain(|waiting| !waiting.task.replies.is_closed());
        let Some((state, applied)) = self.fork(node) else {
            let refusal = errors::read_error(node, kv_repl::ReadError::NoLeader);
            return self.waiting.drain(..).for_each(|waiting| waiting.refuse(&refusal));
        };
        let users = node.users_of(&state);
        let mut attempt = Attempt::new(state, applied, node.backend.clock_ms());
        // Without the jobs that were discarded, the next round runs the same tasks again.
        let Some(replies) = self.run_tasks(node, &users, &mut attempt) else { return };
        let mut tasks: Vec<Option<(Waiting, Vec<Frame>)>> =
            self.waiting.drain(..replies.len()).zip(replies).map(Some).collect();
        let (groups, span) = attempt.into_groups();
        let confirmations: Vec<Confirmation> =
            groups.iter().map(|group| self.confirmation(group, &span, &tasks)).collect();
        // While a copy of the state exists, others must not change what they share with it.
        drop(span);
        let confirmed = runtime.block_on(confirm(node, &groups, confirmations, users.version));
        for (group, result) in groups.iter().zip(confirmed) {
            for number in &group.tasks {
                let (mut waiting, replies) = tasks[*number].take().expect("a task is in one group");
                match &result {
                    Ok(true) => waiting.reply(replies),
                    Err(refusal) => waiting.refuse(refusal),
                    Ok(false) if waiting.failed_rounds == ROUNDS_MAX => waiting.refuse(&Frame::error(
                        "TRYAGAIN contention: other clients keep changing the same keys; nothing was written",
                    )),
                    Ok(false) => {
                        waiting.failed_rounds += 1;
                        self.waiting.push_back(waiting);
                    }
                }
            }
        }
    }

    /// A copy of the state. A new cluster raises its feature level right after its start, and
    /// before that the copy would refuse commands such as `EXPIRE`.
    fn fork(&mut self, node: &Node) -> Option<(Store, Index)> {
        let until = *self.level_until.get_or_insert_with(|| Instant::now() + LEVEL_TIME_MAX);
        loop {
            let fork = node.backend.fork()?;
            if fork.0.level() >= LEVEL_OF_JOBS || Instant::now() >= until {
                return Some(fork);
            }
            std::thread::sleep(LEVEL_PAUSE);
        }
    }

    /// Runs waiting tasks in their order. Returns the replies of those that were run; `None` if a
    /// job was discarded.
    fn run_tasks(&mut self, node: &Arc<Node>, users: &Arc<Users>, attempt: &mut Attempt) -> Option<Vec<Vec<Frame>>> {
        let started = Instant::now();
        let tasks_max = if self.single_rounds > 0 { 1 } else { usize::MAX };
        self.single_rounds = self.single_rounds.saturating_sub(1);
        let (mut replies, goes_on) = (Vec::new(), std::mem::take(&mut self.has_discarded));
        for waiting in self.waiting.iter_mut().take(tasks_max) {
            if started.elapsed() >= RUN_TIME_MAX || attempt.ops_count() >= OPS_MAX {
                break;
            }
            attempt.begin_task();
            let mut answers = Vec::with_capacity(waiting.task.jobs.len());
            for job in &mut waiting.task.jobs {
                let before = goes_on.then(|| attempt.savepoint());
                match self.runner.run(node, users, attempt, job) {
                    Ok(reply) => answers.push(reply),
                    Err(Discarded(reply)) => {
                        job.work = Work { items: vec![Item::Reply(reply.to_bytes(job.protocol))], ..Work::default() };
                        self.has_discarded = true;
                        attempt.go_back_to(before?);
                    }
                }
            }
            replies.push(answers);
        }
        (!self.has_discarded).then_some(replies)
    }

    fn confirmation(&mut self, group: &Group, span: &Span, tasks: &[Option<(Waiting, Vec<Frame>)>]) -> Confirmation {
        let has_failed = |task: &usize| tasks[*task].as_ref().is_some_and(|(waiting, _)| waiting.failed_rounds > 0);
        if group.only_reads() && !group.tasks.iter().any(has_failed) {
            return Confirmation::Barrier;
        }
        match group.op(span) {
            Ok(op) => Confirmation::Op(op),
            Err(OpError::TooLong { bytes }) if group.tasks.len() == 1 => {
                Confirmation::None(Some(Frame::error(format!(
                    "ERR the writes total {bytes} bytes, but at most {COMMAND_BYTES_MAX} can be replicated at once"
                ))))
            }
            Err(error) if group.tasks.len() == 1 => Confirmation::None(Some(Frame::error(format!("ERR {error}")))),
            Err(_) => {
                // Together they are too large.
                self.single_rounds = tasks.len();
                Confirmation::None(None)
            }
        }
    }
}

/// Whether the tasks of each group count; an error if they were refused. They were checked against
/// the users of this version.
async fn confirm(
    node: &Node,
    groups: &[Group],
    confirmations: Vec<Confirmation>,
    users: Index,
) -> Vec<Result<bool, Frame>> {
    let needs_barrier = confirmations.iter().any(|one| matches!(one, Confirmation::Barrier));
    let ops: Vec<Bytes> = confirmations
        .iter()
        .filter_map(|one| if let Confirmation::Op(op) = one { Some(op.clone()) } else { None })
        .collect();
    let barrier = async { if needs_barrier { node.backend.barrier().await.map(drop) } else { Ok(()) } };
    let (outcomes, barrier) = futures::join!(node.submit(ops, users), barrier);
    let barrier = barrier.map_err(|error| errors::read_error(node, error));
    let mut outcomes = outcomes.into_iter();
    let mut results = Vec::with_capacity(groups.len());
    node.backend.read(&mut |view| {
        for (group, confirmation) in groups.iter().zip(&confirmations) {
            results.push(match confirmation {
                Confirmation::Barrier => barrier.clone().map(|()| view.rules() == users && group.holds_in(view)),
                Confirmation::Op(_) => outcomes.next().expect("one outcome for each op").and_then(has_held),
                Confirmation::None(refusal) => refusal.clone().map_or(Ok(false), Err),
            });
        }
    });
    results
}

/// Whether the transaction was executed. If it failed although it had succeeded on the copy, the
/// state must have changed as well: for example, it has reached its memory limit.
fn has_held(outcome: Outcome) -> Result<bool, Frame> {
    match outcome {
        // Before level 4 each op must fit by itself, which another round would not change.
        Outcome::Failed { outcome, .. } if *outcome == Outcome::OutOfMemory => Err(reply_to_write(*outcome)),
        outcome => Ok(matches!(outcome, Outcome::Transaction { held: true, .. })),
    }
}

impl Waiting {
    fn reply(self, replies: Vec<Frame>) {
        // The client may have disconnected; ignore the error.
        let _ = self.task.replies.send(replies);
    }

    fn refuse(self, refusal: &Frame) {
        let replies = self.task.jobs.iter().map(|_| refusal.clone()).collect();
        self.reply(replies);
    }
}
