//! Tasks: consecutive jobs of one client, while they wait for the executor's thread.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use kv_repl::ReceiptId;
use tokio::sync::oneshot;

use super::draft::Draft;
use super::job::Job;
use crate::resp::Frame;

/// On which state jobs run.
#[derive(Clone, Copy)]
pub(super) enum Place {
    /// At the end of this leader's log. Another node may expect receipts.
    LogEnd(Option<ReceiptId>),
    /// On the applied state of this node.
    OwnState,
}

/// The result of a task.
#[derive(Debug, PartialEq)]
pub(super) struct Done {
    /// The replies to its first jobs.
    pub(super) replies: Vec<Frame>,
    /// What holds for the jobs without a reply.
    pub(super) rest: Rest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rest {
    /// They were not executed, and can be sent again.
    NotExecuted,
    /// They may or may not be executed.
    Unknown,
}

impl Done {
    pub(super) fn without_replies(rest: Rest) -> Done {
        Done { replies: Vec::new(), rest }
    }
}

/// What is kept of a job whose round did not count, so that it need not run again.
pub(super) enum Kept {
    /// It was stopped, and has this reply in any state.
    Reply(Frame),
    /// It took long. It is valid as long as nothing that it has read changes.
    Slow { draft: Box<Draft>, reply: Frame, took: Duration },
}

/// Consecutive jobs of one client. They run in this order.
pub(super) struct Task {
    jobs: Arc<[Job]>,
    first: usize,
    pub(super) place: Place,
    pub(super) arrived: Instant,
    /// The confirmed replies.
    pub(super) replies: Vec<Frame>,
    /// How many of them are in receipts.
    pub(super) receipted_count: usize,
    /// By the number of the job.
    pub(super) kept: BTreeMap<usize, Kept>,
    /// How many rounds in a row did not count for it.
    pub(super) failed_rounds: u32,
    done: oneshot::Sender<Done>,
}

impl Task {
    pub(super) fn new(jobs: Arc<[Job]>, first: usize, place: Place) -> (Task, oneshot::Receiver<Done>) {
        let (done, result) = oneshot::channel();
        let (replies, kept, arrived) = (Vec::new(), BTreeMap::new(), Instant::now());
        (Task { jobs, first, place, arrived, replies, receipted_count: 0, kept, failed_rounds: 0, done }, result)
    }

    pub(super) fn jobs(&self) -> &[Job] {
        &self.jobs[self.first..]
    }

    /// The first job without a confirmed reply.
    pub(super) fn next_job(&self) -> Option<&Job> {
        self.jobs().get(self.replies.len())
    }

    pub(super) fn end(self, rest: Rest) {
        // The client may have disconnected; ignore the error.
        let _ = self.done.send(Done { replies: self.replies, rest });
    }

    /// Ends the task with this reply to each job that has none.
    pub(super) fn refuse(mut self, refusal: &Frame) {
        self.replies.resize(self.jobs().len(), refusal.clone());
        self.end(Rest::NotExecuted);
    }
}

/// The tasks that wait, by their place, each in the order of arrival.
pub(super) struct Queues {
    arrivals: Receiver<Task>,
    pub(super) at_log_end: VecDeque<Task>,
    pub(super) on_own_state: VecDeque<Task>,
}

impl Queues {
    pub(super) fn new(arrivals: Receiver<Task>) -> Queues {
        Queues { arrivals, at_log_end: VecDeque::new(), on_own_state: VecDeque::new() }
    }

    /// Waits until there is a task. Returns false if none can come any more.
    pub(super) fn wait(&mut self) -> bool {
        loop {
            self.take_arrivals();
            // A client that has disconnected needs no reply.
            self.at_log_end.retain(|task| !task.done.is_closed());
            self.on_own_state.retain(|task| !task.done.is_closed());
            if !self.at_log_end.is_empty() || !self.on_own_state.is_empty() {
                return true;
            }
            let Ok(task) = self.arrivals.recv() else { return false };
            self.add(task);
        }
    }

    pub(super) fn take_arrivals(&mut self) {
        while let Ok(task) = self.arrivals.try_recv() {
            self.add(task);
        }
    }

    fn add(&mut self, task: Task) {
        match task.place {
            Place::LogEnd(_) => self.at_log_end.push_back(task),
            Place::OwnState => self.on_own_state.push_back(task),
        }
    }
}
