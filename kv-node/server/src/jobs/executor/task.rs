//! Tasks: consecutive jobs of one client, while they wait for the executor's thread.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use kv_node_resp::{Frame, FrameExt};
use kv_repl::unstable::ReceiptId;
use kv_store::Term;
use tokio::sync::oneshot;

use super::Waits;
use super::draft::Draft;
use crate::jobs::{Address, Done, Job, LockNotice, Order, Orders, Rest, RunAt};
use crate::planted::{self, Mistake, rule};
use crate::proxy::attachment::Departure;

/// What is kept of a job whose round did not count, so that it need not run again.
pub(super) enum Kept {
    /// It was stopped, or was slow to meet a limit. It has this reply in any state.
    Reply(Frame),
    /// It took long. It is valid as long as nothing that it has read changes.
    Slow { draft: Box<Draft>, reply: Frame, took: Duration },
}

/// Consecutive jobs of one client. They run in this order.
///
/// A task without jobs *cancels* the one with the same receipts. It ends with [`Rest::NotExecuted`]
/// when this leader will commit nothing more for them. If the receipts have an owner, it cancels
/// all earlier tasks of that owner.
pub(super) struct Task {
    jobs: Arc<[Job]>,
    /// How many of its jobs are to run: all, or those before a returned passenger, or before a
    /// write that would take large replies into the log.
    pub(super) wanted_count: usize,
    pub(super) place: RunAt,
    pub(super) arrived: Instant,
    departure: Option<Departure>,
    /// The confirmed replies.
    pub(super) replies: Vec<Frame>,
    /// The memory of these.
    pub(super) replies_bytes: usize,
    /// How many jobs have run, whether or not that has counted.
    pub(super) tried_count: usize,
    /// How many replies are in receipts.
    pub(super) receipted_count: usize,
    /// By the number of the job.
    pub(super) kept: BTreeMap<usize, Kept>,
    /// How many rounds in a row did not count for it.
    pub(super) failed_rounds: u32,
    done: oneshot::Sender<Done>,
}

impl Task {
    fn new(Order { jobs, place, arrived, departure, done }: Order) -> Task {
        Task {
            wanted_count: jobs.len(),
            jobs,
            place,
            arrived,
            departure,
            replies: Vec::new(),
            replies_bytes: 0,
            tried_count: 0,
            receipted_count: 0,
            kept: BTreeMap::new(),
            failed_rounds: 0,
            done,
        }
    }

    /// Confirms the reply to the next job.
    pub(super) fn add_reply(&mut self, reply: Frame) {
        assert!(self.replies.len() < self.wanted_count, "only a job that was to run has a reply");
        self.kept.remove(&self.replies.len());
        self.replies_bytes += reply.size_bytes();
        self.replies.push(reply);
    }

    pub(super) fn receipts(&self) -> Option<ReceiptId> {
        if let RunAt::LogEnd(receipts) = self.place { receipts } else { None }
    }

    /// Whether its client is behind a proxy.
    pub(super) fn is_proxied(&self) -> bool {
        self.receipts().is_some_and(|id| id.owner().is_some())
    }

    /// Whether its client may send its next request as soon as it has the replies. The requests of
    /// a shared connection do not depend on that.
    pub(super) fn may_return(&self) -> bool {
        let is_shared = |job: &Job| match &job.work.origin.address {
            Address::Local(connection) => connection.activity.is_shared.load(Relaxed),
            Address::Unknown | Address::Forwarded(_) => false,
        };
        !self.jobs().iter().any(is_shared)
    }

    /// Whether its client has given up waiting for it.
    pub(super) fn is_abandoned(&self) -> bool {
        self.departure.as_ref().is_some_and(Departure::drops_writes)
    }

    pub(super) fn jobs(&self) -> &[Job] {
        &self.jobs
    }

    /// Whether it may run on the state of a round that is not committed yet. The versions in that
    /// state are not those that a client has watched, and a cancellation needs the whole log
    /// committed.
    pub(super) fn may_run_ahead(&self) -> bool {
        let is_plain = self.failed_rounds == 0 && self.kept.is_empty() && self.next_job().is_some();
        is_plain && self.jobs().iter().all(|job| job.work.watched.is_empty() && job.work.absent_until.is_none())
    }

    /// The first job without a confirmed reply.
    pub(super) fn next_job(&self) -> Option<&Job> {
        self.jobs()[..self.wanted_count].get(self.replies.len())
    }

    /// Whether it has jobs left, of which none is to run.
    pub(super) fn is_cut_short(&self) -> bool {
        self.wanted_count < self.jobs().len() && self.next_job().is_none()
    }

    pub(super) fn end(self, rest: Rest) {
        self.into_answer(rest).send();
    }

    pub(super) fn into_answer(self, rest: Rest) -> Answer {
        Answer { to: self.done, done: Done { replies: self.replies, rest } }
    }

    /// Ends the task with this reply to each job that has none.
    pub(super) fn refuse(mut self, refusal: &Frame) {
        self.replies.resize(self.jobs().len(), refusal.clone());
        self.end(Rest::Unknown);
    }
}

/// The result of a task that has ended, before its client gets it.
pub(super) struct Answer {
    to: oneshot::Sender<Done>,
    done: Done,
}

impl Answer {
    pub(super) fn send(self) {
        // The client may have disconnected; ignore the error.
        let _ = self.to.send(self.done);
    }
}

/// The tasks that wait, by their place, each in the order of arrival.
pub(super) struct Queues {
    arrivals: Receiver<Order>,
    pub(super) notice: Arc<LockNotice>,
    pub(super) at_log_end: VecDeque<Task>,
    pub(super) on_own_state: VecDeque<Task>,
    /// The cancelled receipts of this term: their task may arrive after its cancellation.
    cancelled: BTreeSet<ReceiptId>,
}

impl Queues {
    pub(super) fn new(Orders { arrivals, notice }: Orders) -> Queues {
        Queues {
            arrivals,
            notice,
            at_log_end: VecDeque::new(),
            on_own_state: VecDeque::new(),
            cancelled: BTreeSet::new(),
        }
    }

    /// Waits until there is a task. Returns false if none can come any more.
    pub(super) async fn wait(&mut self, waits: &impl Waits) -> bool {
        loop {
            self.refresh();
            if !self.at_log_end.is_empty() || !self.on_own_state.is_empty() {
                return true;
            }
            let Ok(order) = waits.receive(&self.arrivals, None).await else { return false };
            self.add(Task::new(order));
        }
    }

    /// Whether there is a task now, or within this time.
    pub(super) async fn has_task_within(&mut self, time: Duration, waits: &impl Waits) -> bool {
        let has_task = !self.at_log_end.is_empty() || !self.on_own_state.is_empty();
        has_task || waits.receive(&self.arrivals, Some(time)).await.map(|order| self.add(Task::new(order))).is_ok()
    }

    /// Takes the new tasks, and drops those whose client has disconnected.
    pub(super) fn refresh(&mut self) {
        self.take_arrivals();
        self.at_log_end.retain(|task| !task.done.is_closed());
        self.on_own_state.retain(|task| !task.done.is_closed());
    }

    pub(super) fn take_arrivals(&mut self) {
        while let Ok(order) = self.arrivals.try_recv() {
            self.add(Task::new(order));
        }
    }

    /// Carries out the cancellations that had arrived when the log was locked, at `locked_at`. The
    /// whole log of `term` was committed then.
    pub(super) fn cancel(&mut self, term: Term, locked_at: Instant) {
        // The lock may have lapsed since, so that ops of the owner of a later one are under way.
        let is_due =
            |task: &Task| task.jobs().is_empty() && rule(Mistake::CancelledUnderOlderLock, task.arrived <= locked_at);
        let cancelling = self.at_log_end.iter().filter(|task| is_due(task));
        let ids: BTreeSet<ReceiptId> = cancelling.filter_map(Task::receipts).collect();
        if ids.is_empty() {
            return;
        }
        let owners: BTreeSet<u64> = ids.iter().filter_map(|id| id.owner()).collect();
        let is_cancelled = |owner| owners.contains(&owner);
        for task in std::mem::take(&mut self.at_log_end) {
            let ends = task.receipts().is_some_and(|id| ids.contains(&id) || id.owner().is_some_and(is_cancelled));
            let may_end = if task.jobs().is_empty() { is_due(&task) } else { !planted::is(Mistake::CancelledJobRuns) };
            if ends && may_end {
                task.end(Rest::NotExecuted);
            } else {
                self.at_log_end.push_back(task);
            }
        }
        // Tasks of earlier terms are refused anyway.
        self.cancelled.retain(|id| id.term() >= term);
        // The tasks of an owner come from this process, so they cannot arrive late.
        self.cancelled.extend(ids.into_iter().filter(|id| id.owner().is_none()));
    }

    fn add(&mut self, task: Task) {
        match task.place {
            RunAt::LogEnd(Some(id)) if self.cancelled.contains(&id) => task.end(Rest::NotExecuted),
            RunAt::LogEnd(_) => self.at_log_end.push_back(task),
            RunAt::OwnState => self.on_own_state.push_back(task),
        }
    }
}
