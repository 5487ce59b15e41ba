//! A round of the leader: the jobs that run under one lock of the log, and their commands.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_node_resp::{Frame, FrameExt, Refusal};
use kv_repl::unstable::{DerivedCommand, LogLock, ReceiptId};
use kv_store::{Index, Op, Store};

use super::job::{Discarded, Runner};
use super::passenger;
use super::pending_reads::{PendingReads, is_small, only_reads};
use super::plan::Guard;
use super::task::{Kept, Task};
use super::tip::{Commands, Tip};
use crate::jobs::trace::{JobTrace, ReadKeys, Trace};
use crate::jobs::{Job, Passenger, wire};
use crate::node::Node;
use crate::users::rules::Rules;

/// A round starts no more jobs after this time. A job that takes longer is a slow one.
const RUN_TIME_MAX: Duration = Duration::from_millis(10);
/// A round starts no more jobs when their commands have this many bytes.
const ROUND_BYTES_MAX: usize = 1 << 20;
/// Most bytes of the replies in one receipt.
const RECEIPT_BYTES_MAX: usize = 256 << 10;
/// The further room in a receipt with passengers, so that none of their replies is ever lost.
const PASSENGERS_BYTES_MAX: usize = 2 * Passenger::EARLIER_BYTES_MAX;
/// Most bytes of the replies in one receipt for the client of a proxy, which has no other way to
/// get a reply that was lost.
const PROXIED_BYTES_MAX: usize = 8 << 20;

/// Gets each job of a round as a function to call, on the executor's thread. A test counts the
/// job's allocations with it.
#[cfg(feature = "testing")]
pub static AROUND_JOB: std::sync::OnceLock<AroundJob> = std::sync::OnceLock::new();
#[cfg(feature = "testing")]
type AroundJob = fn(&mut dyn FnMut());

/// The jobs that have run under one lock.
pub(super) struct Round<'a> {
    pub(super) node: &'a Arc<Node>,
    pub(super) users: Arc<Rules>,
    pub(super) tip: Tip,
    pub(super) started: Instant,
    pub(super) commands: Vec<DerivedCommand>,
    commands_bytes: usize,
    pub(super) needs_time: bool,
    /// Whether the last round did not count.
    is_retry: bool,
    /// Whether no more jobs may join.
    pub(super) is_full: bool,
}

/// A job that has run, and waits for its confirmation.
pub(super) struct Ran {
    pub(super) reply: Frame,
    pub(super) has_command: bool,
    /// Whether a receipt ends with its reply.
    pub(super) ends_receipt: bool,
    /// The command that has to be executed for it to count: its own, or the last one that it has
    /// seen. The first one also confirms that this node leads.
    pub(super) command: usize,
}

impl<'a> Round<'a> {
    pub(super) fn new(node: &'a Arc<Node>, mut tip: Tip, is_retry: bool) -> Self {
        Round {
            node,
            users: node.access.rules_of(tip.state()),
            tip,
            started: Instant::now(),
            commands: Vec::new(),
            commands_bytes: 0,
            needs_time: false,
            is_retry,
            is_full: false,
        }
    }

    /// Runs the jobs of a task that have no reply, as far as the round has room.
    pub(super) fn run_task(
        &mut self,
        runner: &mut Runner,
        lock: &LogLock<Store>,
        task: &mut Task,
        is_first: bool,
    ) -> Vec<Ran> {
        let mut ran = Vec::<Ran>::new();
        let mut receipted_count = task.receipted_count;
        let mut held_bytes = task.replies_bytes;
        let mut last_receipt_start = None;
        let has_passengers = task.jobs().iter().any(Job::is_passenger);
        let note_bytes_max = RECEIPT_BYTES_MAX + if has_passengers { PASSENGERS_BYTES_MAX } else { 0 };
        let mut pending_reads = PendingReads::of(self.node, task);

        for number in task.replies.len()..task.wanted_count {
            let is_slow = matches!(task.kept.get(&number), Some(Kept::Slow { .. }));
            // A job that has never run could be slow, and spoil the round again.
            let is_risk = self.is_retry && number >= task.tried_count && !self.commands.is_empty();
            if self.is_full || is_risk || is_slow && !(is_first && ran.is_empty()) {
                self.is_full = true;
                break;
            }

            if !pending_reads.fit_receipt() && !only_reads(self.node, &task.jobs()[number]) {
                task.wanted_count = number;
                break;
            }

            // The client sends the jobs behind such a refusal again, so they must not run.
            let before = ran.last().map(|ran| &ran.reply).or(task.replies.last());
            let mut reads = ReadKeys::default();
            let (mut reply, commands) = match before.filter(|reply| reply.refusal().is_some_and(Refusal::is_retryable))
            {
                Some(refusal) => (refusal.clone(), None),
                None if task.jobs()[number].is_passenger() => {
                    let Some(result) = observed(|| self.run_passenger(task, number, held_bytes)) else {
                        task.wanted_count = number;
                        break;
                    };
                    result
                }
                None => observed(|| self.run_job(runner, task, number, held_bytes, &mut reads)),
            };
            task.tried_count = task.tried_count.max(number + 1);
            held_bytes += reply.size_bytes();
            let has_command = commands.is_some();
            let job = &task.jobs()[number];
            let receipts = task.receipts().filter(|_| has_command);
            let seen = (job.work.trace != Trace::None).then(|| lock.index_after(&self.commands));
            if let Some(commands) = commands {
                self.add_commands(commands, receipts);
            }
            if let Some(seen) = seen {
                let written_at = has_command.then(|| lock.index_after(&self.commands));
                reply = JobTrace { seen, written_at, reads }.append_to(reply, job.protocol);
            }
            if has_command {
                pending_reads = PendingReads::default();
            } else if task.receipts().is_some() {
                pending_reads.add(self.node, job, &reply);
            }
            let command = self.commands.len().saturating_sub(1);
            ran.push(Ran { reply, has_command, ends_receipt: false, command });
            if receipts.is_some() {
                self.write_receipt(task, &mut ran, receipted_count, note_bytes_max);
                last_receipt_start = Some(receipted_count);
                receipted_count = number + 1;
            }
            self.is_full |= self.tip.is_spoiled || self.commands_bytes >= ROUND_BYTES_MAX;
            self.is_full |= is_slow || self.started.elapsed() >= RUN_TIME_MAX;
        }

        if let Some(start) = last_receipt_start.filter(|_| !task.is_proxied() && pending_reads.fit_receipt()) {
            self.extend_receipt(task, &mut ran, start..receipted_count, note_bytes_max);
        }
        ran
    }

    /// Adds the passengers behind the last command to its receipt, which has these jobs so far.
    /// They count with that command, so a batch that ends with reads needs no more of the leader
    /// than its log.
    fn extend_receipt(&mut self, task: &Task, ran: &mut [Ran], jobs: Range<usize>, bytes_max: usize) {
        let first = jobs.end - task.replies.len();
        let behind = ran[first..].iter().zip(&task.jobs()[jobs.end..]);
        let count = behind.take_while(|(ran, job)| job.is_passenger() && ran.reply.refusal().is_none()).count();
        if count > 0 {
            self.write_receipt(task, &mut ran[..first + count], jobs.start, bytes_max);
        }
    }

    /// Sets the note in the last command's receipt: the replies of a task from its job `start` to
    /// the last one that `ran`.
    fn write_receipt(&mut self, task: &Task, ran: &mut [Ran], start: usize, bytes_max: usize) {
        ran.last_mut().expect("the command has a job").ends_receipt = true;
        let confirmed = &task.replies[start.min(task.replies.len())..];
        let own = &ran[start.saturating_sub(task.replies.len())..];
        let replies = confirmed.iter().chain(own.iter().map(|ran| &ran.reply)).zip(&task.jobs()[start..]);
        let (_, note) = self.commands.last_mut().and_then(|last| last.receipt.as_mut()).expect("it has a receipt");

        self.commands_bytes -= note.len();
        *note = match task.is_proxied() {
            true => wire::encode_numbered(replies, PROXIED_BYTES_MAX),
            false => wire::encode_replies(replies, bytes_max),
        };
        self.commands_bytes += note.len();
    }

    fn add_commands(&mut self, Commands { earlier, last }: Commands, receipts: Option<ReceiptId>) {
        let rules = self.users.version;
        for op in earlier.into_iter().chain([last]) {
            let command = if rules == Index::ZERO { op } else { Op::encode_under(rules, &op).into() };
            self.commands_bytes += command.len();
            self.commands.push(DerivedCommand::new(command));
        }

        // The note is written later, because its reply may have to name the entry.
        self.commands.last_mut().expect("it was added").receipt = receipts.map(|id| (id, Bytes::new()));
    }

    /// Returns the reply to a passenger, and its command if it writes. `None` if it is returned.
    fn run_passenger(&mut self, task: &Task, number: usize, held_bytes: usize) -> Option<(Frame, Option<Commands>)> {
        // It may be what takes longer than other writes wait.
        if task.failed_rounds > 1 {
            return None;
        }

        let draft = self.tip.draft_in_place(self.node.options.request_bytes_max);
        let job = &task.jobs()[number];
        let (draft, reply) = passenger::run(self.node, &self.users, draft, job, held_bytes)?;
        if task.receipts().is_some() && !is_small(&reply, job.protocol) {
            if !draft.has_written() {
                // Otherwise the next job would have to build that state again. It has no command.
                let _ = self.tip.add_in_place(draft);
            }
            return None;
        }

        self.needs_time |= self.tip.needs_time(&draft);
        Some((reply, self.tip.add_in_place(draft).ok()?))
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
        let (mut draft, reply, took_before, guard) = match task.kept.remove(&number) {
            Some(Kept::Reply(reply)) => return discard(task, number, reply, true),
            _ if self.tip.breaks_watch(self.node, &task.jobs()[number].work) => return (Frame::NullArray, None),
            Some(Kept::Slow { draft, reply, took }) if draft.is_valid_in(self.tip.state()) => {
                (*draft, reply, took, Guard::LaterLock)
            }
            _ => {
                let mut draft = self.tip.draft_in_place(self.node.options.request_bytes_max);
                draft.hold(held_bytes);
                match runner.run(self.node, &self.users, draft, &task.jobs()[number]) {
                    Ok((draft, reply)) => (draft, reply, Duration::ZERO, Guard::Lock),
                    Err(Discarded { reply, is_stopped }) => {
                        return discard(task, number, reply, is_stopped || started.elapsed() >= RUN_TIME_MAX);
                    }
                }
            }
        };
        reads.clone_from(&draft.traced_reads);
        self.needs_time |= self.tip.needs_time(&draft);
        if guard == Guard::Lock && started.elapsed() < RUN_TIME_MAX {
            match self.tip.add_in_place(draft) {
                Ok(commands) => return (reply, commands),
                Err(refused) => draft = *refused,
            }
        }
        self.tip.complete(&mut draft);
        let commands = match draft.has_written().then(|| self.tip.add(&draft, guard)).transpose() {
            Ok(commands) => commands,
            Err(reply) => {
                runner.forget();
                return discard(task, number, reply, started.elapsed().max(took_before) >= RUN_TIME_MAX);
            }
        };
        let took = started.elapsed().max(took_before);
        if took >= RUN_TIME_MAX {
            task.kept.insert(number, Kept::Slow { draft: Box::new(draft), reply: reply.clone(), took });
        }
        (reply, commands)
    }
}

/// Runs a job within [`AROUND_JOB`], if a test has set that.
fn observed<T>(run: impl FnOnce() -> T) -> T {
    #[cfg(feature = "testing")]
    if let Some(around) = AROUND_JOB.get() {
        let mut run = Some(run);
        let mut result = None;
        around(&mut || result = run.take().map(|run| run()));
        return result.expect("it calls its argument once");
    }
    run()
}

/// A job has met a limit. If its round does not count, it runs again, because the limit may be gone
/// by then. The reply of one that was stopped or slow `is_final`: it could spoil each round.
fn discard(task: &mut Task, number: usize, reply: Frame, is_final: bool) -> (Frame, Option<Commands>) {
    if is_final {
        task.kept.insert(number, Kept::Reply(reply.clone()));
    }
    (reply, None)
}
