//! The rounds of the leader: lock the log, run the jobs that wait, append their commands, and
//! reply.
//!
//! Other writes wait during a round, but only [for a while](hold_max). If a job takes longer they
//! go on, and the round does not count. Its quick jobs then simply run again. The slow one is kept,
//! and gets a round of its own: it counts if nothing that it has read has changed, and otherwise
//! runs again while other writes wait. So only a script that has ended once can delay writes for
//! long, and one that loops cannot.
//!
//! The next round runs on the last round's copy of the state, and its lock is granted only directly
//! behind that round's commands. If enough work waits, it does not wait for their commit. Any other
//! write ends such a *chain*, and the next round begins with the applied state again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use kv_repl::unstable::{AppendId, Derived, LockError, LogLock, ReplicaExt};
use kv_repl::{Replica, Role, WriteError};
use kv_store::{Index, Outcome, Store};
use tracing::debug;

use super::Waits;
use super::job::Runner;
use super::returning::Returning;
use super::round::{Ran, Round};
use super::settling::{Settled, hold_max};
use super::task::{Answer, Queues, Task};
use super::tip::Tip;
use crate::jobs::Rest;
use crate::node::Node;
use crate::planted::{self, Mistake, rule};
use crate::replication::errors;

/// The pause between rounds that do not count, after the first few.
const RETRY_PAUSE: Duration = Duration::from_millis(25);
/// Most rounds that wait for their commit.
const COMMITTING_MAX: usize = 4;
/// Most rounds of a chain. Its copy shares less and less with the applied state.
const CHAIN_ROUNDS_MAX: usize = 64;
/// A round costs a sync on every node. So one runs ahead only for this much work, or for a task
/// that has waited this long.
const AHEAD_WORK_MIN: Duration = Duration::from_micros(1500);
const AHEAD_WAIT: Duration = Duration::from_millis(2);
/// After this time, a round leaves enough work to the next one, so that it commits meanwhile.
const SPLIT_AFTER: Duration = Duration::from_millis(3);
/// A chain ends if no task comes for so long, because its copy keeps old values in memory.
const CHAIN_IDLE_MAX: Duration = Duration::from_millis(10);
/// How often the queue is looked at during a commit. To be woken by each arrival would cost more.
const POLL_INTERVAL: Duration = Duration::from_micros(500);

pub(super) struct Rounds<'a, W> {
    waits: &'a W,
    /// The rounds that wait for their commit, the oldest first.
    committing: VecDeque<Committing>,
    chain: Option<Chain>,
    returning: Returning,
    /// Whether a round has not counted since the last step.
    has_dropped: bool,
    /// The recent time of a task.
    task_time: Duration,
}

struct Committing {
    settled: Receiver<Settled>,
    /// When the round began, if more jobs could have joined it.
    with_room_since: Option<Instant>,
}

/// The last round.
struct Chain {
    last: AppendId,
    /// The index of its last entry.
    end: Index,
    tip: Tip,
    rounds_count: usize,
}

/// A lock, the state at its place, and the length of the chain before it.
type Start = (LogLock<Store>, Tip, usize);

impl<'a, W: Waits> Rounds<'a, W> {
    pub(super) fn new(waits: &'a W) -> Self {
        Rounds {
            waits,
            committing: VecDeque::new(),
            chain: None,
            returning: Returning::default(),
            has_dropped: false,
            task_time: Duration::ZERO,
        }
    }

    /// Waits until there is something to do. Returns false if no task can come any more.
    pub(super) async fn wait(&mut self, queues: &mut Queues) -> bool {
        queues.notice.resume();
        if self.are_committing() || self.chain.is_some() && queues.has_task_within(CHAIN_IDLE_MAX, self.waits).await {
            queues.refresh();
            return true;
        }
        self.chain = None;
        queues.wait(self.waits).await
    }

    fn are_committing(&self) -> bool {
        !self.committing.is_empty()
    }

    /// Runs a round if one is due. Otherwise waits a moment for a commit.
    pub(super) async fn step(&mut self, queues: &mut Queues, runner: &mut Runner, node: &Arc<Node>) {
        while self.take_settled(queues, Duration::ZERO).await.is_some() {}
        let start = self.start(queues, node).await;
        if std::mem::take(&mut self.has_dropped) {
            runner.forget();
        }
        match start {
            Some(start) => self.run(start, queues, runner, node).await,
            None if queues.on_own_state.is_empty() => drop(self.take_settled(queues, POLL_INTERVAL).await),
            None => {}
        }
    }

    /// Locks the log, if a round is due.
    async fn start(&mut self, queues: &mut Queues, node: &Node) -> Option<Start> {
        let replica = || node.backend.replica().expect("only a replica has a log");
        if self.are_committing() {
            return if self.may_start_ahead(queues) { self.start_behind(queues, replica()).await } else { None };
        }
        if queues.at_log_end.is_empty() {
            if !queues.on_own_state.is_empty() {
                self.chain = None;
            }
            return None;
        }
        self.returning.wait(queues, self.waits).await;
        if let Some(start) = self.start_behind(queues, replica()).await {
            return Some(start);
        }
        self.start_at_applied(queues, replica(), node).await
    }

    /// Ends the oldest round if it is settled within this time. Returns whether it has counted.
    async fn take_settled(&mut self, queues: &mut Queues, within: Duration) -> Option<bool> {
        let settled = match self.waits.receive(&self.committing.front()?.settled, Some(within)).await {
            Ok(settled) => Some(settled),
            Err(RecvTimeoutError::Timeout) => return None,
            // The runtime has ended, and with it the clients.
            Err(RecvTimeoutError::Disconnected) => None,
        };
        let with_room_since = self.committing.pop_front()?.with_room_since;
        let is_whole = settled.as_ref().is_some_and(|settled| settled.is_whole);
        if !is_whole {
            debug!("a round of jobs has not counted");
            self.chain = None;
            self.has_dropped = true;
        }
        if let Some(settled) = settled {
            self.requeue(queues, settled, with_room_since);
        }
        Some(is_whole)
    }

    fn requeue(&mut self, queues: &mut Queues, settled: Settled, with_room_since: Option<Instant>) {
        if let Some(began) = with_room_since
            && !self.are_committing()
        {
            queues.take_arrivals();
            let others = queues.at_log_end.iter().filter(|task| task.arrived < settled.at);
            self.returning.expect(others.count() + settled.returning_count, began.elapsed());
        }
        // Tasks that have made progress let the others go first.
        queues.at_log_end.extend(settled.served);
        for task in settled.unserved.into_iter().rev() {
            queues.at_log_end.push_front(task);
        }
    }

    async fn start_at_applied(&mut self, queues: &mut Queues, replica: &Replica<Store>, node: &Node) -> Option<Start> {
        let first = &queues.at_log_end[0];
        if first.failed_rounds > 3 {
            self.waits.sleep(RETRY_PAUSE).await;
        }
        let lock = match self.waits.until(queues.notice.redeem(replica.lock_log(hold_max(first)))).await {
            Ok(lock) => lock,
            Err(error) => {
                debug!(%error, tasks_count = queues.at_log_end.len(), "could not lock the log for jobs");
                for task in queues.at_log_end.drain(..) {
                    refuse(task, node, error);
                }
                return None;
            }
        };
        queues.take_arrivals();
        queues.cancel(lock.term(), lock.granted_at());
        let (state, applied) = replica.local(|store, applied| (store.fork(), applied));
        let mut tip = Tip::new(state, applied, lock.stamp_ms());
        tip.skips_sums = true;
        Some((lock, tip, 0))
    }

    fn may_start_ahead(&self, queues: &Queues) -> bool {
        let is_due = |first: &Task| self.has_enough_work(queues) || first.arrived.elapsed() >= AHEAD_WAIT;
        self.committing.len() < COMMITTING_MAX && queues.at_log_end.front().is_some_and(is_due)
    }

    /// Continues the chain, or ends it.
    async fn start_behind(&mut self, queues: &mut Queues, replica: &Replica<Store>) -> Option<Start> {
        // Plain writes would go ahead of the next round while the event loop refuses this lock.
        let Chain { last, tip, rounds_count, .. } =
            self.chain.take().filter(|chain| replica.summary().applied <= chain.end)?;
        let first = queues.at_log_end.front().filter(|first| first.may_run_ahead())?;
        let lock = self.waits.until(queues.notice.redeem(replica.lock_log_behind(last, hold_max(first)))).await?;
        queues.take_arrivals();
        let tip = tip.at(lock.stamp_ms())?;
        Some((lock, tip, rounds_count))
    }

    fn has_enough_work(&self, queues: &Queues) -> bool {
        self.task_time * queues.at_log_end.len() as u32 >= AHEAD_WORK_MIN
    }

    async fn run(&mut self, start: Start, queues: &mut Queues, runner: &mut Runner, node: &Arc<Node>) {
        let (lock, tip, rounds_count) = start;
        let is_retry = queues.at_log_end.front().is_some_and(|first| first.failed_rounds > 0);
        let mut round = Round::new(node, tip, is_retry);
        let mut tasks = Vec::new();
        let joins = |task: &mut Task| task.arrived <= lock.granted_at() && (rounds_count == 0 || task.may_run_ahead());
        while !round.is_full
            && let Some(mut task) = queues.at_log_end.pop_front_if(joins)
        {
            if task.receipts().is_some_and(|id| id.term() != lock.term()) {
                task.end(Rest::NotExecuted);
                continue;
            }
            if task.is_abandoned() {
                task.refuse(&errors::write_error(&node.replication, WriteError::GivenUp));
                continue;
            }
            let ran = round.run_task(runner, &lock, &mut task, tasks.is_empty());
            if ran.is_empty() && task.is_cut_short() {
                // It has no reply to confirm, so its client need not wait for this round.
                task.end(Rest::NotExecuted);
                continue;
            }
            tasks.push((task, ran));
            round.is_full |=
                !round.commands.is_empty() && self.has_enough_work(queues) && round.started.elapsed() >= SPLIT_AFTER;
        }
        let Some(task_time) = round.started.elapsed().checked_div(tasks.len() as u32) else { return };
        self.task_time = (3 * self.task_time + task_time) / 4;
        let with_room_since = (!round.is_full).then(|| lock.granted_at());
        if round.commands.is_empty() {
            return self.confirm_reads(round, lock, tasks, queues).await;
        }
        assert!(self.committing.len() < COMMITTING_MAX, "a round begins only if it may wait for its commit");
        let Round { mut tip, commands, .. } = round;
        tip.end_round(commands.len());
        let end = lock.index_after(&commands);
        let (last, results) = lock.begin_append(commands);
        let goes_on = !tip.is_spoiled && rounds_count < CHAIN_ROUNDS_MAX;
        self.chain = goes_on.then_some(Chain { last, end, tip, rounds_count: rounds_count + 1 });
        let node = Arc::clone(node);
        let (sender, settled) = sync_channel(1);
        self.committing.push_back(Committing { settled, with_room_since });
        // On the runtime, so that the replies neither wait for the next round nor wake another
        // thread.
        tokio::spawn(async move {
            let (settled, answers) = Settled::of(tasks, &results.await, &node);
            let _ = sender.send(settled);
            answers.into_iter().for_each(Answer::send);
        });
    }

    /// A round without commands counts if those before it do, and this node has led all the time.
    async fn confirm_reads(
        &mut self,
        round: Round<'_>,
        lock: LogLock<Store>,
        tasks: Vec<(Task, Vec<Ran>)>,
        queues: &mut Queues,
    ) {
        let Round { node, users, tip, needs_time, is_full, .. } = round;
        let term = lock.term();
        let with_room_since = (!is_full).then(|| lock.granted_at());
        let mut has_counted = true;
        drop((tip, lock));
        while self.are_committing() {
            has_counted &= self.take_settled(queues, Duration::from_secs(1)).await != Some(false);
        }
        let confirmed = self.waits.until(async {
            if planted::is(Mistake::ReadingRoundUnconfirmed) {
                Ok(())
            } else if needs_time {
                node.replication.advance_clock(users.version).await
            } else {
                node.backend.barrier().await.map(drop).map_err(|error| errors::read_error(&node.replication, error))
            }
        });
        if let Err(refusal) = confirmed.await {
            self.has_dropped = true;
            for (task, _) in tasks {
                task.refuse(&refusal);
            }
            return;
        }
        let now = node.backend.replica().expect("only a replica has a log").summary();
        // Otherwise the barrier may have been another leader's, whose writes the round has missed.
        has_counted &= rule(Mistake::ReadingRoundUnconfirmed, now.term == term && now.role == Role::Leader);
        self.has_dropped |= !has_counted;
        let result = if has_counted { Derived::Executed(Outcome::Done) } else { Derived::Dropped };
        let (settled, answers) = Settled::of(tasks, &[result], node);
        // From this thread, each answer could have to wake the runtime.
        tokio::spawn(async move { answers.into_iter().for_each(Answer::send) });
        self.requeue(queues, settled, with_room_since);
    }
}

fn refuse(task: Task, node: &Node, error: LockError) {
    match error {
        LockError::NotLeader => task.end(Rest::NotExecuted),
        LockError::DiskFull => task.refuse(&errors::write_error(&node.replication, WriteError::DiskFull)),
        _ => task.refuse(&errors::write_error(&node.replication, WriteError::NoLeader)),
    }
}
