//! A round of the leader: lock the log, run the jobs that wait, append their commands, and reply.
//!
//! Other writes wait during a round, but only for [`SLICE`]. If a job takes longer they go on, and
//! the round does not count. Its quick jobs then simply run again. The slow one is kept, and gets a
//! round of its own: it counts if nothing that it has read has changed, and otherwise runs again
//! while other writes wait. So only a script that has ended once can delay writes for long, and one
//! that loops cannot.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_repl::{Derived, DerivedCommand, LockError, LogLock, Obstacle, Replica, Role, WriteError};
use kv_store::{Index, Op, Outcome, Store};
use tokio::runtime::Handle;

use super::job::{Discarded, Runner};
use super::returning::Returning;
use super::task::{Answer, Kept, Queues, Task};
use super::tip::{Commands, Guard, Tip, refusal};
use crate::auth::users::Users;
use crate::node::Node;
use crate::node::jobs::trace::{JobTrace, ReadKeys, Trace};
use crate::node::jobs::{REPLIES_BYTES_MAX, Rest, wire};
use crate::node::replication::errors;
use crate::resp::Frame;

/// How long other writes wait for a round. It doubles, up to three times, with each round that does
/// not count, because a busy machine may not run this thread at once.
const SLICE: Duration = Duration::from_millis(20);
/// A round starts no more jobs after this time. A job that takes longer is a slow one.
const RUN_TIME_MAX: Duration = Duration::from_millis(10);
/// A round starts no more jobs when their commands have this many bytes.
const ROUND_BYTES_MAX: usize = 1 << 20;
/// Most bytes of the replies in one receipt.
const RECEIPT_BYTES_MAX: usize = 256 << 10;
/// A task is refused after so many rounds in a row that did not count.
const FAILED_ROUNDS_MAX: u32 = 200;
/// It is refused after the first few if other writes wait longer than this for each.
const LONG_HOLD: Duration = Duration::from_secs(1);
/// The pause between such rounds, after the first few.
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// The jobs that have run under one lock.
struct Round<'a> {
    node: &'a Arc<Node>,
    users: Arc<Users>,
    tip: Tip,
    started: Instant,
    commands: Vec<DerivedCommand>,
    commands_bytes: usize,
    needs_time: bool,
    /// Whether the last round did not count.
    is_retry: bool,
    /// Whether no more jobs may join.
    is_full: bool,
}

/// A job that has run, and waits for its confirmation.
struct Ran {
    reply: Frame,
    has_command: bool,
    /// The command that has to be executed for it to count: its own, or the last one that it has
    /// seen. The first one also confirms that this node leads.
    command: usize,
}

pub(super) fn run_round(
    queues: &mut Queues,
    returning: &mut Returning,
    runner: &mut Runner,
    node: &Arc<Node>,
    runtime: &Handle,
) {
    let replica = node.backend.replica().expect("only a replica has a log");
    let first = &queues.at_log_end[0];
    let (hold_max, is_retry) = (hold_max(first), first.failed_rounds > 0);
    if first.failed_rounds > 3 {
        std::thread::sleep(RETRY_PAUSE);
    }
    let began = Instant::now();
    let lock = match runtime.block_on(replica.lock_log(hold_max)) {
        Ok(lock) => lock,
        Err(error) => return queues.at_log_end.drain(..).for_each(|task| refuse(task, node, error)),
    };
    queues.take_arrivals();
    queues.cancel(lock.term());
    let mut round = Round::new(node, replica, &lock, is_retry);
    let mut tasks = Vec::new();
    let joins = |task: &mut Task| task.arrived <= lock.granted_at();
    while !round.is_full
        && let Some(mut task) = queues.at_log_end.pop_front_if(joins)
    {
        if task.receipts().is_some_and(|id| id.term() != lock.term()) {
            task.end(Rest::NotExecuted);
            continue;
        }
        let ran = round.run_task(runner, &lock, &mut task, tasks.is_empty());
        tasks.push((task, ran));
    }
    if tasks.is_empty() {
        return;
    }
    let had_room = !round.is_full;
    let results = match runtime.block_on(round.confirm(replica, lock)) {
        Ok(results) => results,
        Err(refusal) => return tasks.into_iter().for_each(|(task, _)| task.refuse(&refusal)),
    };
    if had_room {
        // Before the replies, so that no client counts twice.
        queues.take_arrivals();
        returning.expect(queues.at_log_end.len() + tasks.len(), began.elapsed());
    }
    let (mut unserved, mut answers) = (Vec::new(), Vec::new());
    for (task, ran) in tasks {
        let replies_count = task.replies.len();
        match settle(task, ran, &results, node, &mut answers) {
            // It lets the others go first.
            Some(task) if task.replies.len() > replies_count => queues.at_log_end.push_back(task),
            task => unserved.extend(task),
        }
    }
    // From this thread, each answer could have to wake the runtime.
    runtime.spawn(async move { answers.into_iter().for_each(Answer::send) });
    unserved.into_iter().rev().for_each(|task| queues.at_log_end.push_front(task));
}

/// How long other writes may wait for a round that begins with this task.
fn hold_max(first: &Task) -> Duration {
    let slice = SLICE * 2u32.pow(first.failed_rounds.min(3));
    match first.kept.get(&first.replies.len()) {
        Some(Kept::Slow { draft, took, .. }) if draft.has_written() => {
            slice + *took * (1 + first.failed_rounds.clamp(1, 3))
        }
        _ => slice,
    }
}

fn refuse(task: Task, node: &Node, error: LockError) {
    match error {
        LockError::NotLeader => task.end(Rest::NotExecuted),
        LockError::DiskFull => task.refuse(&errors::write_error(&node.replication, WriteError::DiskFull)),
        _ => task.refuse(&errors::write_error(&node.replication, WriteError::NoLeader)),
    }
}

impl<'a> Round<'a> {
    fn new(node: &'a Arc<Node>, replica: &Replica<Store>, lock: &LogLock<Store>, is_retry: bool) -> Self {
        let (state, applied) = replica.local(|store, applied| (store.fork(), applied));
        Round {
            node,
            users: node.access.users_of(&state),
            tip: Tip::new(state, applied, lock.stamp_ms()),
            started: Instant::now(),
            commands: Vec::new(),
            commands_bytes: 0,
            needs_time: false,
            is_retry,
            is_full: false,
        }
    }

    /// Runs the jobs of a task that have no reply, as far as the round has room.
    fn run_task(&mut self, runner: &mut Runner, lock: &LogLock<Store>, task: &mut Task, is_first: bool) -> Vec<Ran> {
        let (mut ran, mut receipted_count, mut held_bytes) =
            (Vec::<Ran>::new(), task.receipted_count, task.replies_bytes);
        for number in task.replies.len()..task.jobs().len() {
            let is_slow = matches!(task.kept.get(&number), Some(Kept::Slow { .. }));
            // A job that has never run could be slow, and spoil the round again.
            let is_risk = self.is_retry && number >= task.tried_count && !self.commands.is_empty();
            if self.is_full || is_risk || is_slow && !(is_first && ran.is_empty()) {
                self.is_full = true;
                break;
            }
            let before = ran.last().map(|ran| &ran.reply).or(task.replies.last());
            let mut reads = ReadKeys::default();
            let (mut reply, commands) = match before.filter(|reply| errors::is_retryable_refusal(reply)) {
                Some(refusal) => (refusal.clone(), None),
                None => self.run_job(runner, task, number, held_bytes, &mut reads),
            };
            task.tried_count = task.tried_count.max(number + 1);
            held_bytes += reply.size_bytes();
            let has_command = commands.is_some();
            let (job, receipts) = (&task.jobs()[number], task.receipts().filter(|_| has_command));
            let seen = (job.work.trace != Trace::None).then(|| lock.index_after(&self.commands));
            if let Some(Commands { earlier, last }) = commands {
                earlier.into_iter().chain([last]).for_each(|command| self.add_command(command));
                // Its note has the reply, which may have to name the entry.
                self.commands.last_mut().expect("it was added").receipt = receipts.map(|id| (id, Bytes::new()));
            }
            if let Some(seen) = seen {
                let written_at = has_command.then(|| lock.index_after(&self.commands));
                reply = JobTrace { seen, written_at, reads }.append_to(reply, job.protocol);
            }
            ran.push(Ran { reply, has_command, command: self.commands.len().saturating_sub(1) });
            if let Some(id) = receipts {
                let replies = task.replies.iter().chain(ran.iter().map(|ran| &ran.reply));
                let note = wire::encode_replies(replies.zip(task.jobs()).skip(receipted_count), RECEIPT_BYTES_MAX);
                self.commands_bytes += note.len();
                self.commands.last_mut().expect("it was added").receipt = Some((id, note));
                receipted_count = number + 1;
            }
            self.is_full |=
                (has_command || self.tip.is_spoiled) && !self.tip.is_exact() || self.commands_bytes >= ROUND_BYTES_MAX;
            self.is_full |= is_slow || self.started.elapsed() >= RUN_TIME_MAX;
        }
        ran
    }

    fn add_command(&mut self, op: Bytes) {
        let rules = self.users.version;
        let command = if rules == Index::ZERO { op } else { Op::encode_under(rules, &op).into() };
        self.commands_bytes += command.len();
        self.commands.push(DerivedCommand::new(command));
    }

    /// Returns the reply to a job, and its commands if it writes.
    fn run_job(
        &mut self,
        runner: &mut Runner,
        task: &mut Task,
        number: usize,
        held_bytes: usize,
        reads: &mut ReadKeys,
    ) -> (Frame, Option<Commands>) {
        let started = Instant::now();
        let (draft, reply, took_before, guard) = match task.kept.remove(&number) {
            Some(Kept::Reply(reply)) => return (discard(task, number, reply), None),
            _ if self.tip.breaks_watch(self.node, &task.jobs()[number].work) => return (Frame::NullArray, None),
            Some(Kept::Slow { draft, reply, took }) if draft.is_valid_in(self.tip.state()) => {
                (*draft, reply, took, Guard::LaterLock)
            }
            _ => {
                let mut draft = self.tip.draft(self.node.options.request_bytes_max);
                draft.hold(held_bytes);
                match runner.run(self.node, &self.users, draft, &task.jobs()[number]) {
                    Ok((draft, reply)) => (draft, reply, Duration::ZERO, Guard::Lock),
                    Err(Discarded(reply)) => return (discard(task, number, reply), None),
                }
            }
        };
        reads.clone_from(&draft.traced_reads);
        self.needs_time |= self.tip.needs_time(&draft);
        let commands = match draft.has_written().then(|| self.tip.add(&draft, guard)).transpose() {
            Ok(commands) => commands,
            Err(reply) => return (discard(task, number, reply), None),
        };
        let took = started.elapsed().max(took_before);
        if took >= RUN_TIME_MAX {
            task.kept.insert(number, Kept::Slow { draft: Box::new(draft), reply: reply.clone(), took });
        }
        (reply, commands)
    }

    /// What became of each command. A round without commands has one result, which says whether
    /// this node has led all the time.
    async fn confirm(self, replica: &Replica<Store>, lock: LogLock<Store>) -> Result<Vec<Derived<Outcome>>, Frame> {
        let Round { node, users, tip, commands, needs_time, .. } = self;
        // While a copy of the state exists, apply has to copy what it changes.
        drop(tip);
        if !commands.is_empty() {
            // Within the runtime, its steps and its timer wake no other thread.
            let count = commands.len();
            let appended = tokio::spawn(lock.append(commands)).await;
            return Ok(appended.unwrap_or_else(|_| (0..count).map(|_| Derived::Unknown).collect()));
        }
        let term = lock.term();
        drop(lock);
        if needs_time {
            node.replication.advance_clock(users.version).await?;
        } else {
            node.backend.barrier().await.map_err(|error| errors::read_error(&node.replication, error))?;
        }
        let now = replica.summary();
        let has_led = now.term == term && now.role == Role::Leader;
        Ok(vec![if has_led { Derived::Executed(Outcome::Done) } else { Derived::Dropped }])
    }
}

/// A job has met a limit. It does not run again, because that could take as long.
fn discard(task: &mut Task, number: usize, reply: Frame) -> Frame {
    task.kept.insert(number, Kept::Reply(reply.clone()));
    reply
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
    let (before, has_run) = (task.replies.len(), !ran.is_empty());
    for Ran { reply, has_command, command } in ran {
        let Derived::Executed(outcome) = &results[command] else { break };
        let refused = (has_command && outcome.is_failure()).then(|| refusal(outcome.clone())).flatten();
        task.add_reply(refused.unwrap_or(reply));
        if has_command {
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
        task.refuse(&Frame::error("TRYAGAIN the leader could not append to its log; nothing was written"));
    } else {
        return Some(task);
    }
    None
}
