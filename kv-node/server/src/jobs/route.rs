//! Gets the jobs of a client to the node that runs them, each exactly once.
//!
//! A follower calls the leader. The receipts in its own log say which jobs were executed, with
//! their replies, and often do so before the leader answers. If no answer comes, the end of the
//! term says that no other jobs will be executed. The follower sends those to the next leader, so a
//! failover is only a pause. If only the connection broke, it cancels the jobs first.
//!
//! For the client of a proxy, the proxy has the follower's part. Its jobs run here or not at all.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Code, Effect, Frame, FrameExt, Refusal};
use kv_repl::calls::CallError;
use kv_repl::unstable::{Receipt, ReceiptId, Receipts, ReplicaExt, has_caller_given_up};
use kv_repl::{Consistency, NodeId, Replica, Role, WriteError};
use kv_store::Store;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::queue::{JobQueue, StartExecutor};
use crate::jobs::{Done, Job, Rest, RunAt, wire};
use crate::monitor::counters::Counters;
use crate::node::calls;
use crate::proxy::attachment::Attachment;
use crate::replication::backend::Backend;
use crate::replication::backend::CallRefused;
use crate::replication::{Replication, errors};

/// How often jobs are sent without any of them being executed.
const ATTEMPTS_MAX: u32 = 1000;
/// The pause between two attempts grows by a millisecond each time, up to this.
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// The pause between two attempts to cancel jobs.
const CANCEL_PAUSE: Duration = Duration::from_millis(100);

const UNKNOWN: &str = "not acknowledged in time: the command may or may not have been executed";
const NOT_UNDERSTOOD: &str = "ERR the leader does not know this request; nothing was written";

/// The calls with jobs that got `UNKNOWN`, and may still be executed by their leader.
#[derive(Default)]
struct Unanswered {
    calls: Mutex<Vec<(NodeId, ReceiptId)>>,
    /// One connection at a time cancels them, for all.
    turn: tokio::sync::Mutex<()>,
}

/// Sends jobs to where they run, and answers the calls of other nodes about jobs.
pub(crate) struct Jobs {
    replication: Arc<Replication>,
    counters: Arc<Counters>,
    unanswered: Unanswered,
    executor: JobQueue,
}

impl Jobs {
    pub(crate) fn new(replication: Arc<Replication>, counters: Arc<Counters>, start_executor: StartExecutor) -> Jobs {
        Jobs {
            executor: JobQueue::new(Arc::clone(&replication.backend), start_executor),
            replication,
            counters,
            unanswered: Unanswered::default(),
        }
    }

    /// Runs the first of a client's jobs, until the executor stops: at large replies, or at a
    /// [passenger](super::Passenger) that it returns.
    pub(crate) async fn execute_some(&self, jobs: &Arc<[Job]>) -> Vec<Frame> {
        let mut replies = Vec::new();
        let mut attempts = 0;
        let refusal = loop {
            if has_caller_given_up() && !jobs.iter().all(Job::is_read_only) {
                break errors::write_error(&self.replication, WriteError::GivenUp);
            }

            let done = self.attempt(jobs).await;
            attempts += 1;
            replies = done.replies;
            if replies.len() >= jobs.len() {
                replies.truncate(jobs.len());
                return replies;
            } else if done.rest == Rest::Unknown {
                break errors::unknown(UNKNOWN);
            } else if let Some(last) = replies.last().filter(|last| last.refusal().is_some_and(Refusal::is_retryable)) {
                break last.clone();
            } else if !replies.is_empty() || jobs[0].is_passenger() {
                return replies;
            } else if attempts == ATTEMPTS_MAX {
                let refusal = Code::TryAgain.because("other clients change the same keys all the time");
                break Frame::Refused(refusal.with(Effect::NotWritten));
            }

            debug!(attempts, "sending jobs again that were not executed");
            sleep(Duration::from_millis((attempts - 1).into()).min(PAUSE_MAX)).await;
            // This waits for a leader.
            if let Err(error) = self.replication.backend.barrier().await {
                break errors::write_error(&self.replication, errors::for_write(error));
            }
        };
        replies.resize(jobs.len(), refusal);
        replies
    }

    /// Like [`execute_some`](Jobs::execute_some), for the client of a proxy. The jobs run only if
    /// this node leads in the attachment's term, and are never sent again. If they get `UNKNOWN`,
    /// the client has to resume, and then learns from its receipts what has happened.
    pub(crate) async fn execute_attached(&self, jobs: &Arc<[Job]>, attachment: &Attachment) -> Vec<Frame> {
        if has_caller_given_up() {
            return vec![errors::write_error(&self.replication, WriteError::GivenUp); jobs.len()];
        }

        let place = RunAt::LogEnd(Some(attachment.receipt_id(jobs[0].work.request)));
        let departure = Some(attachment.departure.clone());
        let Done { mut replies, rest } = self.executor.run(departure, jobs, place).await;
        if rest == Rest::Unknown || replies.is_empty() && !jobs[0].is_passenger() {
            replies.resize(jobs.len(), errors::unknown(UNKNOWN));
        }
        replies
    }

    /// Returns `true` when this leader has applied all that it will ever execute of the jobs that
    /// it has got from the owner of `id`.
    pub(crate) async fn cancel_attached(&self, id: ReceiptId) -> bool {
        self.executor.run(None, &Arc::default(), RunAt::LogEnd(Some(id))).await.rest == Rest::NotExecuted
    }

    /// Sends jobs to where they run.
    async fn attempt(&self, jobs: &Arc<[Job]>) -> Done {
        let Some(replica) = self.replication.backend.replica().filter(|_| !jobs.iter().all(Job::is_read_only)) else {
            return self.executor.run(None, jobs, RunAt::OwnState).await;
        };

        if replica.summary().role == Role::Leader {
            self.executor.run(None, jobs, RunAt::LogEnd(None)).await
        } else if let Some(receipts) = replica.expect_receipts() {
            let called = self.call_with_receipts(replica, receipts, jobs).await;
            self.end_call(called, jobs).await
        } else {
            // There is no leader, and the caller waits for one.
            Done::without_replies(Rest::NotExecuted)
        }
    }

    /// Counts the jobs of a call to the leader. If none could be made, they run on this node.
    async fn end_call(&self, called: Option<Done>, jobs: &Arc<[Job]>) -> Done {
        let Some(done) = called else { return self.executor.run(None, jobs, RunAt::OwnState).await };
        self.counters.jobs_forwarded.fetch_add(done.replies.len() as u64, Relaxed);
        if done.rest == Rest::Unknown {
            let unanswered = jobs.len().saturating_sub(done.replies.len()) as u64;
            self.counters.jobs_forwarded.fetch_add(unanswered, Relaxed);
            self.counters.jobs_unanswered.fetch_add(unanswered, Relaxed);
        }
        done
    }

    /// Returns `None` if the jobs are too large for a call.
    async fn call_with_receipts(&self, replica: &Replica<Store>, receipts: Receipts, jobs: &[Job]) -> Option<Done> {
        let leader = receipts.leader();
        let id = receipts.id();
        let done = self.call_and_read_receipts(replica, receipts, jobs).await?;
        if done.rest == Rest::Unknown && done.replies.len() < jobs.len() {
            debug!(%leader, term = %id.term(), "the leader may still execute the jobs of a call");
            let mut unanswered = self.unanswered.calls.lock();
            unanswered.retain(|(_, earlier)| earlier.term() >= id.term());
            unanswered.push((leader, id));
        }
        Some(done)
    }

    async fn call_and_read_receipts(
        &self,
        replica: &Replica<Store>,
        mut receipts: Receipts,
        jobs: &[Job],
    ) -> Option<Done> {
        let leader = receipts.leader();
        let id = receipts.id();

        // A script may wait for another one, and run twice.
        let patience = replica.write_timeout().saturating_add(self.replication.script_time_max().saturating_mul(3));
        let mut logged = Vec::new();
        let wrap = |request| self.replication.backend.wrap_call(request);
        let answer = tokio::select! {
            biased;
            answer = replica.calls().send_within(leader, wrap(wire::encode_jobs(jobs, id)), patience) => answer,
            () = settled_by_log(&mut receipts, &mut logged, jobs.len()) => {
                return Some(Done { replies: logged, rest: Rest::NotExecuted });
            }
            () = quorum_lost(replica) => return Some(Done { replies: logged, rest: Rest::Unknown }),
        };
        let mut done = match answer {
            Ok(answer) => wire::decode_done(answer).unwrap_or_else(|| not_understood(jobs)),
            Err(CallError::TooLarge) => return None,
            Err(error) if error.may_have_arrived() => Done::without_replies(Rest::Unknown),
            Err(_) => Done::without_replies(Rest::NotExecuted),
        };
        if done.rest == Rest::Unknown && done.replies.len() < jobs.len() {
            done.rest = tokio::select! {
                biased;
                rest = read_receipts(&mut receipts, &mut logged, jobs.len()) => rest,
                () = cancel(&*self.replication.backend, replica, leader, id, patience) => read_applied_receipts(&mut receipts, &mut logged),
                () = quorum_lost(replica) => Rest::Unknown,
                () = sleep(patience) => Rest::Unknown,
            };
            done.replies.extend(logged.into_iter().skip(done.replies.len()));
        }
        Some(done)
    }

    /// Makes sure that no job that has got `UNKNOWN` is appended after this node's next write.
    /// Returns false if its leader cannot be reached in time, and no later term has begun.
    pub(crate) async fn cancel_unanswered_jobs(&self) -> bool {
        let Some(replica) = self.replication.backend.replica() else { return true };
        let first = || self.unanswered.calls.lock().first().copied();
        let all_ended = async {
            let _turn = self.unanswered.turn.lock().await;
            while let Some((leader, id)) = first() {
                tokio::select! {
                    biased;
                    _ = replica.wait_for_leadership(move |term, _| term > id.term()) => {}
                    () = cancel(&*self.replication.backend, replica, leader, id, replica.write_timeout()) => {}
                }
                self.unanswered.calls.lock().retain(|(_, other)| *other != id);
            }
        };
        timeout(replica.write_timeout(), all_ended).await.is_ok()
    }

    /// Stops the script that runs, on the leader if not here.
    pub(crate) async fn kill_script(&self) -> Frame {
        let is_killed = self.executor.switch.kill()
            || match self.replication.backend.call_leader(Box::new(|| Bytes::from_static(&[calls::KILL_SCRIPT]))).await
            {
                Ok(answer) => answer == *wire::KILLED,
                Err(CallRefused::NotSent) => false,
                Err(CallRefused::Unknown) => {
                    return errors::unknown("the leader did not answer in time: the script may still run");
                }
            };
        reply_to_kill(is_killed)
    }

    /// Stops the script that runs on this node. A transaction cannot wait for the leader.
    pub(crate) fn kill_local_script(&self) -> Frame {
        reply_to_kill(self.executor.switch.kill())
    }

    #[cfg(test)]
    pub(crate) fn running_script(&self) -> u64 {
        self.executor.switch.running()
    }

    /// Answers another node's call to kill the running script.
    pub(crate) fn answer_kill(&self) -> Bytes {
        if self.executor.switch.kill() { Bytes::from_static(wire::KILLED) } else { Bytes::new() }
    }

    /// Runs the jobs that another node has sent.
    pub(crate) async fn answer_jobs(&self, request: Bytes) -> Bytes {
        let Some((jobs, id)) = wire::decode_jobs(request) else { return Bytes::new() };
        if self.replication.backend.replica().is_none() {
            return Bytes::new();
        }

        let jobs: Arc<[Job]> = jobs.into();
        let done = self.executor.run(None, &jobs, RunAt::LogEnd(Some(id))).await;
        wire::encode_done(&done, &jobs)
    }
}

/// Returns when the leader's answer could add nothing: the receipts have all `count` replies, or
/// the term has ended. A leader that hangs answers nothing, and its connection stays. Cancel safe.
async fn settled_by_log(receipts: &mut Receipts, replies: &mut Vec<Frame>, count: usize) {
    let mut rest = read_receipts(receipts, replies, count).await;

    // Only the answer has the type of a refusal, and a reply that is too large for a receipt.
    if replies.len() == count && replies.iter().any(|reply| reply.error_code().is_some()) {
        rest = read_receipts(receipts, replies, usize::MAX).await;
    }
    if rest == Rest::Unknown {
        pending::<()>().await;
    }
}

/// Adds the replies in receipts to `replies`, until there are `count` of them or no more can come.
/// Cancel safe.
async fn read_receipts(receipts: &mut Receipts, replies: &mut Vec<Frame>, count: usize) -> Rest {
    while replies.len() < count {
        if let Some(rest) = take_receipt(receipts.next().await, replies) {
            return rest;
        }
    }
    Rest::NotExecuted
}

/// Adds the replies in receipts to `replies` after [`cancel`], when all receipts have arrived.
fn read_applied_receipts(receipts: &mut Receipts, replies: &mut Vec<Frame>) -> Rest {
    let rest = std::iter::from_fn(|| receipts.try_next()).find_map(|receipt| take_receipt(receipt, replies));
    rest.unwrap_or(Rest::NotExecuted)
}

/// Returns what holds for the other jobs, if no receipt can follow.
fn take_receipt(receipt: Receipt, replies: &mut Vec<Frame>) -> Option<Rest> {
    match receipt {
        Receipt::Executed(mut note) => {
            replies.extend(wire::decode_replies(&mut note).expect("a leader has encoded them"));
            None
        }
        Receipt::TermEnded => Some(Rest::NotExecuted),
        Receipt::Unknown => Some(Rest::Unknown),
    }
}

/// Returns when the leader will execute nothing more for `id`, and this node has applied all that
/// it has executed. If that node no longer leads, the barrier waits for a later term.
async fn cancel(backend: &dyn Backend, replica: &Replica<Store>, leader: NodeId, id: ReceiptId, patience: Duration) {
    loop {
        let answer = replica.calls().send_within(leader, backend.wrap_call(wire::encode_jobs(&[], id)), patience).await;
        let is_cancelled = answer.ok().and_then(wire::decode_done).is_some_and(|done| done.rest == Rest::NotExecuted);
        if is_cancelled && replica.barrier(Consistency::Linearizable).await.is_ok() {
            return;
        }
        sleep(CANCEL_PAUSE).await;
    }
}

/// Returns when this node has known no leader for as long as a write waits for one.
async fn quorum_lost(replica: &Replica<Store>) {
    const LOOKS: u32 = 8;
    let mut misses = 0;
    while misses < LOOKS {
        sleep(replica.write_timeout() / LOOKS).await;
        misses = if replica.summary().leader.is_some() { 0 } else { misses + 1 };
    }
}

/// The leader's program may run no server. Passengers need none there, so they are returned.
fn not_understood(jobs: &[Job]) -> Done {
    let replies = jobs.iter().take_while(|job| !job.is_passenger()).map(|_| Frame::error(NOT_UNDERSTOOD));
    Done { replies: replies.collect(), rest: Rest::NotExecuted }
}

fn reply_to_kill(is_killed: bool) -> Frame {
    if is_killed { Frame::OK } else { Frame::error("NOTBUSY No scripts in execution right now.") }
}
