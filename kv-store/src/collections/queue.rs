//! The handle of a reliable queue: a stream with one consumer group.
//!
//! ```text
//!   push --> ready --take--> taken --ack--> removed
//!              ^               |
//!              +---------------+  release, or the visibility timeout passes
//! ```
//!
//! Each delivery raises the job's count. A [`Delivery`] has the count of its own delivery, and
//! every later call requires that count. So a worker cannot settle a job that another one has taken
//! since.
//!
//! Other queues can have a job with the same id and count, so a delivery names its store and key.

use std::time::Duration;

use bytes::Bytes;
use kv_wal::Index;

use super::stream::{VALUE, add};
use super::{AsElement, Attempt, Check, Codec, Collection, ElementError, Entry, Reader, Runner, Step, StepError};
use super::{Wait, kind};
use crate::base::stream_id::StreamId;
use crate::keyspace::store_id::StoreId;
use crate::op::Op;
use crate::op::builder::whole_ms;
use crate::op::condition::Failure;
use crate::outcome::Outcome;
use crate::outcome::stream::StreamOutcome;
use crate::types::requirement::Requirement;
use crate::types::stream::{Claim, Deliveries, GroupOp, References, StreamOp, StreamRef};

const GROUP: &[u8] = b"workers";
const CONSUMER: &[u8] = b"embedded";

/// A job queue with at-least-once delivery. A job stays in the store until a worker acknowledges
/// it. If none does within the visibility timeout, it is delivered again, before any new job.
///
/// For effects that happen exactly once, put them into one transaction with `plan().ack(&job)`.
///
/// With a visibility timeout of `Duration::MAX`, a job returns only if it is released. With zero,
/// every `take` gets the oldest job that is not acknowledged, even while another worker has it. So
/// choose more time than a job takes.
///
/// It is a stream with the consumer group `workers`, and each job is an entry with the field
/// `value`. So `XADD key * value ...` adds a job, and after the first `take`, `XPENDING key
/// workers` shows the taken ones. Timeouts are checked for the oldest 4,096 taken jobs.
pub type Queue<S, T = Bytes> = Collection<S, T, kind::Queue>;

/// One delivery of a job of a [`Queue`].
#[derive(Debug)]
#[must_use = "a job that is not acknowledged is delivered again"]
pub struct Delivery<T = Bytes> {
    entry: Entry<T>,
    deliveries_count: u64,
    origin: Origin,
}

/// The queue that has delivered a job.
#[derive(Clone, Debug)]
struct Origin {
    store: StoreId,
    key: Bytes,
    /// The creation index of the key.
    created: Index,
}

impl<T> Delivery<T> {
    /// The id that `push` has returned. It is the same in every delivery.
    pub fn id(&self) -> StreamId {
        self.entry.id
    }

    /// What was pushed.
    ///
    /// # Errors
    ///
    /// It is not of the type. The job can still be acknowledged, to drop it.
    pub fn value(&self) -> Result<T, ElementError> {
        self.entry.value()
    }

    /// How often it was delivered, from 1. Use it to give up on a job that always fails.
    pub fn deliveries_count(&self) -> u64 {
        self.deliveries_count
    }
}

impl<S: Runner, T: Send + 'static> Queue<S, T> {
    /// Adds a job, and returns its id.
    pub fn push(&self, job: &(impl AsElement<T> + ?Sized)) -> S::Output<StreamId> {
        self.write(|| add(&self.key, [(VALUE, job)], self.codec))
    }

    /// Removes a job that is done. Returns `false` if it was delivered again meanwhile, has been
    /// acknowledged or released already, or is from another queue or store. Nothing changes then.
    pub fn ack(&self, job: &Delivery<T>) -> S::Output<bool> {
        let op = StreamOp::Discard { ids: vec![job.id()], group: Some(GROUP), references: References::Remove };
        self.settle(job, &op.on(&self.key))
    }

    /// Gives a job back, so that it is delivered again at once. Returns `false` as `ack` does.
    pub fn release(&self, job: &Delivery<T>) -> S::Output<bool> {
        let op = GroupOp::Release { ids: vec![job.id()], deliveries: Deliveries::Keep, force: false };
        self.settle(job, &op.on(&self.key, GROUP))
    }

    /// Starts the visibility timeout of a job again, for work that takes long. Returns `false` as
    /// `ack` does.
    pub fn renew(&self, job: &Delivery<T>) -> S::Output<bool> {
        let op = GroupOp::Claim {
            claim: Claim { consumer: CONSUMER, idle_ms: 0, ids_only: true },
            ids: vec![job.id()],
            delivered_ms: None,
            deliveries_count: None,
            force: false,
            last_delivered: StreamId::ZERO,
        };
        self.settle(job, &op.on(&self.key, GROUP))
    }

    fn settle(&self, job: &Delivery<T>, op: &Op<'_>) -> S::Output<bool> {
        // No entry has the index zero, so the condition fails for the job of another key.
        let created = if job.origin.key == self.key { job.origin.created } else { Index::ZERO };
        let is_latest = Requirement::Deliveries { group: GROUP, id: job.id(), count: job.deliveries_count, created };
        self.write(|| Step::checked(Check::element_in(job.origin.store, &self.key, is_latest)?, op))
    }
}

impl<S: Reader, T: Send + 'static> Queue<S, T> {
    /// The number of jobs that have not been acknowledged, taken or not.
    pub fn len(&self) -> S::Output<u64> {
        self.read(|stored, _| Ok(StreamRef::of(stored)?.len()))
    }

    /// Whether all jobs have been acknowledged.
    pub fn is_empty(&self) -> S::Output<bool> {
        self.read(|stored, _| Ok(StreamRef::of(stored)?.is_empty()))
    }

    /// Takes the next job. Waits up to `timeout` for one, which may be zero or `Duration::MAX`. It
    /// works at the memory limit. If the call fails or is cancelled, no job is lost.
    pub fn take(&self, timeout: Duration) -> S::Output<Option<Delivery<T>>> {
        let key = self.key.clone();
        let codec = self.codec;
        let idle_ms = whole_ms(self.kind.visibility_timeout);
        self.store.run_wait(Wait {
            key: self.key.clone(),
            timeout,
            // A job can be due for one worker, and not yet for one with a longer timeout.
            line: Some(idle_ms),
            attempt: Box::new(move |view, now_ms| {
                let stored = view.get(&key);
                let stream = StreamRef::of(stored)?;
                let created = stored.map_or(Index::ZERO, |stored| stored.created);
                let Some(group) = stream.group(GROUP) else {
                    return if stream.is_empty() { Ok(Attempt::Sleep(Duration::MAX)) } else { create_group(&key) };
                };
                let oldest = || stream.claimable(GROUP, 1, 1).pop();
                let due_ms = match stream.count_after(group.last_delivered) {
                    0 => oldest().map_or(u64::MAX, |taken| due_ms(taken.consumer, taken.delivered_ms, idle_ms)),
                    _ => 0,
                };
                match due_ms.saturating_sub(now_ms) {
                    0 => {
                        // A released job counts as delivered at time zero, so it has been idle for
                        // as long as the clock says. No job that a worker has is that old.
                        let has_released = || oldest().is_some_and(|job| job.consumer.is_empty());
                        let clock_ms = view.clock_ms();
                        let idle_ms = if idle_ms > clock_ms && has_released() { clock_ms } else { idle_ms };
                        let origin = Origin { store: view.store_id(), key: key.clone(), created };
                        deliver(origin, idle_ms, codec).map(Attempt::Run)
                    }
                    left_ms => Ok(Attempt::Sleep(Duration::from_millis(left_ms))),
                }
            }),
        })
    }
}

/// When a taken job can be delivered again. A released one has no consumer.
fn due_ms(consumer: &[u8], delivered_ms: u64, idle_ms: u64) -> u64 {
    if consumer.is_empty() { 0 } else { delivered_ms.saturating_add(idle_ms) }
}

/// Without the memory limit, so that a queue that has filled the store can be emptied.
fn create_group<R>(key: &[u8]) -> Result<Attempt<R>, StepError> {
    let create = GroupOp::Create { after: Some(StreamId::ZERO), read_count: None, creates_stream: false };
    let then = vec![create.on(key, GROUP)];
    let failure = Failure::UndoWithoutMemoryLimit;
    let op = Op::Transaction { conditions: Vec::new(), then, otherwise: Vec::new(), failure };
    // If the op itself fails, another caller was faster. The next attempt shows what it has done.
    let read = |outcome| match outcome {
        Outcome::Transaction { .. } | Outcome::Failed { .. } => Ok(()),
        refused => Err(refused.into()),
    };
    Step::new(&op, read).map(Attempt::Prepare)
}

fn deliver<T: 'static>(origin: Origin, idle_ms: u64, codec: Codec<T>) -> Result<Step<Option<Delivery<T>>>, StepError> {
    let others = Vec::new();
    let after = vec![None];
    let op = GroupOp::ReadOrClaim { idle_ms, consumer: CONSUMER, count: 1, is_acknowledged: false, others, after };
    let key = origin.key.clone();
    Step::new(&op.on(&key, GROUP), move |outcome| {
        let (streams, earlier_count) = match outcome {
            Outcome::Stream(StreamOutcome::Delivered { streams, .. }) => (streams, 0),
            Outcome::Stream(StreamOutcome::Reclaimed { streams, claimed }) => {
                (streams, claimed.iter().flatten().next().map_or(0, |(_, count)| *count))
            }
            // The queue was cleared meanwhile.
            Outcome::Stream(StreamOutcome::Refused { .. }) => return Ok(None),
            refused => return Err(refused.into()),
        };
        let entry = streams.iter().flatten().find_map(|delivery| delivery.entry());
        Ok(entry.map(|entry| Delivery {
            entry: Entry::new(entry, codec),
            deliveries_count: earlier_count.saturating_add(1),
            origin: origin.clone(),
        }))
    })
}
