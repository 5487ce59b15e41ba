//! The queue from which the thread of the executor takes jobs.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Instant;

use kv_node_lua::KillSwitch;
use kv_node_resp::Frame;
use kv_repl::ReceiptId;
use tokio::sync::oneshot;

use crate::jobs::Job;

/// Starts the thread that carries out the orders of a queue.
pub(crate) type StartExecutor = Box<dyn Fn(Receiver<Order>, Arc<KillSwitch>) + Send + Sync>;

/// The way to the thread that runs jobs. The thread ends when this is dropped.
pub(crate) struct JobQueue {
    orders: Sender<Order>,
    pub(super) switch: Arc<KillSwitch>,
}

/// Consecutive jobs of one client, on their way to the thread.
pub(crate) struct Order {
    pub(crate) jobs: Arc<[Job]>,
    /// How many of them have a reply already.
    pub(crate) first: usize,
    /// The memory of those replies.
    pub(crate) replies_bytes: usize,
    pub(crate) place: RunAt,
    pub(crate) arrived: Instant,
    pub(crate) done: oneshot::Sender<Done>,
}

impl JobQueue {
    /// Starts the thread. If it panics, the clients that wait for it panic too, which ends the
    /// server.
    pub(crate) fn start(start: &StartExecutor) -> JobQueue {
        let (orders, arrivals) = channel();
        let switch = Arc::<KillSwitch>::default();
        start(arrivals, Arc::clone(&switch));
        JobQueue { orders, switch }
    }

    /// Runs consecutive jobs of one client, but for the first ones, which have the `earlier`
    /// replies.
    pub(super) async fn run(&self, jobs: &Arc<[Job]>, earlier: &[Frame], place: RunAt) -> Done {
        let (done, result) = oneshot::channel();
        let first = earlier.len();
        let replies_bytes = earlier.iter().map(Frame::size_bytes).sum();
        let order = Order { jobs: Arc::clone(jobs), first, replies_bytes, place, arrived: Instant::now(), done };
        assert!(self.orders.send(order).is_ok(), "the executor runs");
        let done = result.await.expect("the executor ends every task");

        for (number, job) in jobs[first..].iter().enumerate() {
            match done.replies.get(number) {
                Some(reply) => job.work.origin.end(reply),
                None if done.rest == Rest::NotExecuted => job.work.origin.keep(Vec::new()),
                None => {}
            }
        }
        done
    }
}

/// On which state jobs run.
#[derive(Clone, Copy)]
pub(crate) enum RunAt {
    /// At the end of this leader's log. Another node may expect receipts.
    LogEnd(Option<ReceiptId>),
    /// On the applied state of this node.
    OwnState,
}

/// The result of an order.
#[derive(Debug, PartialEq)]
pub(crate) struct Done {
    /// The replies to its first jobs.
    pub(crate) replies: Vec<Frame>,
    /// The fate of the jobs without a reply.
    pub(crate) rest: Rest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rest {
    /// They were not executed, and can be sent again.
    NotExecuted,
    /// They may or may not be executed.
    Unknown,
}

impl Done {
    pub(crate) fn without_replies(rest: Rest) -> Done {
        Done { replies: Vec::new(), rest }
    }
}
