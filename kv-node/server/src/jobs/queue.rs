//! The queue from which the thread of the executor takes jobs.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Instant;

use kv_node_lua::KillSwitch;
use kv_node_resp::Frame;
use kv_repl::unstable::ReceiptId;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tracing::warn;

use crate::jobs::{Job, LockNotice};
use crate::proxy::attachment::Departure;
use crate::replication::backend::Backend;

/// Starts the thread that carries out the orders of a queue.
pub(crate) type StartExecutor = Box<dyn Fn(Orders, Arc<KillSwitch>) -> io::Result<()> + Send + Sync>;

/// It is no refusal, which a proxy would answer by sending the request again and again.
const NO_THREAD: &str = "ERR the node cannot start a thread, so nothing was written: raise its limit of processes";

/// The way to the thread that runs jobs. The thread starts with the first job, and ends when this
/// is dropped. If it panics, the clients that wait for it panic too, which ends the server.
pub(crate) struct JobQueue {
    backend: Arc<dyn Backend>,
    notice: Arc<LockNotice>,
    start: StartExecutor,
    thread: Mutex<Thread>,
    pub(super) switch: Arc<KillSwitch>,
}

/// The thread's end of the queue.
pub(crate) struct Orders {
    pub(crate) arrivals: Receiver<Order>,
    pub(crate) notice: Arc<LockNotice>,
}

enum Thread {
    Unused,
    /// The system has refused it. The next job tries again.
    Refused,
    Running(Sender<Order>),
}

/// Consecutive jobs of one client, on their way to the thread.
pub(crate) struct Order {
    pub(crate) jobs: Arc<[Job]>,
    pub(crate) place: RunAt,
    pub(crate) arrived: Instant,
    /// Present for the client of a proxy.
    pub(crate) departure: Option<Departure>,
    pub(crate) done: oneshot::Sender<Done>,
}

impl JobQueue {
    pub(crate) fn new(backend: Arc<dyn Backend>, start: StartExecutor) -> JobQueue {
        JobQueue { backend, notice: Arc::default(), start, thread: Mutex::new(Thread::Unused), switch: Arc::default() }
    }

    /// Runs consecutive jobs of one client. Those that still wait at their client's `departure` are
    /// refused.
    pub(super) async fn run(&self, departure: Option<Departure>, jobs: &Arc<[Job]>, place: RunAt) -> Done {
        let (done, result) = oneshot::channel();
        let order = Order { jobs: Arc::clone(jobs), place, arrived: Instant::now(), departure, done };
        if let (RunAt::LogEnd(_), Some(replica)) = (place, self.backend.replica()) {
            self.notice.give(replica);
        }
        let done = match self.send(order) {
            Ok(()) => result.await.expect("the executor ends every task"),
            Err(_) => without_thread(jobs.first()),
        };

        for (number, job) in jobs.iter().enumerate() {
            match done.replies.get(number) {
                Some(reply) => job.work.origin.end(reply),
                None if done.rest == Rest::NotExecuted => job.work.origin.keep(Vec::new()),
                None => {}
            }
        }
        done
    }

    fn send(&self, order: Order) -> io::Result<()> {
        let mut thread = self.thread.lock();
        if let Thread::Running(orders) = &*thread {
            assert!(orders.send(order).is_ok(), "the executor runs");
            return Ok(());
        }

        let (orders, arrivals) = channel();
        orders.send(order).expect("the receiver is here");
        if let Err(error) =
            (self.start)(Orders { arrivals, notice: Arc::clone(&self.notice) }, Arc::clone(&self.switch))
        {
            if matches!(*thread, Thread::Unused) {
                warn!(%error, "could not start a thread for scripts; they fail until it starts");
            }
            *thread = Thread::Refused;
            return Err(error);
        }
        *thread = Thread::Running(orders);
        Ok(())
    }
}

/// The result of an order that begins with this job, if the thread cannot start.
fn without_thread(job: Option<&Job>) -> Done {
    match job {
        // An order without jobs cancels earlier ones, which only the thread can promise.
        None => Done { replies: Vec::new(), rest: Rest::Unknown },
        // It is returned, and runs without the executor.
        Some(job) if job.is_passenger() => Done { replies: Vec::new(), rest: Rest::NotExecuted },
        Some(_) => Done { replies: vec![Frame::error(NO_THREAD)], rest: Rest::NotExecuted },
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
