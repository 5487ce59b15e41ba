//! Gives the jobs of a batch to the executor, with the plain commands around them as
//! [passengers](Passenger).
//!
//! A passenger keeps its step until it has a reply. If the executor returns it, that step is taken
//! as if the batch had no jobs.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use kv_node_resp::{Frame, FrameExt};
use kv_repl::Role;

use super::writes::await_eviction;
use super::{Batch, Record, Step, is_hindered, may_have_run};
use crate::command::slots::is_moving;
use crate::command::spec::Request;
use crate::jobs::trace::{JobTrace, Trace};
use crate::jobs::{Job, Passenger, REPLIES_BYTES_MAX, Work};
use crate::node::Node;
use crate::node::client::Client;
use crate::planted::{self, Mistake};
use crate::replication::errors;
use crate::replication::staleness::Staleness;
use crate::session::invariants::{broken, invariant};

/// Most passengers with no job between them. More are cheaper with a commit of their own.
const NEIGHBORS_MAX: usize = 256;

const TOO_MANY_REPLIES: &str =
    "ERR the replies before this one exceed the size limit (--max-request-memory); nothing was written";

/// The jobs of a batch, and what it has learned from its last call to the executor.
pub(super) struct JobCalls {
    /// The position behind the last job.
    pub(super) end: usize,
    /// The position of the last passenger that was returned.
    returned_at: Option<usize>,
    /// Most steps of the next call.
    steps_max: usize,
}

impl JobCalls {
    pub(super) const NONE: JobCalls = JobCalls { end: 0, returned_at: None, steps_max: 4096 };

    /// The jobs that a call has not run are sent again. So that this cannot take quadratic time,
    /// each such call halves the next ones, down to about twice the steps that have run.
    fn note_progress(&mut self, run_count: usize, sent_count: usize) {
        const STEPS_MIN: usize = 4;

        if run_count < sent_count {
            self.steps_max /= 2;
        }
        self.steps_max = self.steps_max.max(STEPS_MIN + 2 * run_count);
    }
}

impl Batch<'_> {
    /// The end of the next steps that can go to the executor together, if a job is among them.
    pub(super) fn end_of_jobs(&self, client: &Client) -> Option<usize> {
        let mut seats_count = if self.takes_passengers(client) { Passenger::COUNT_MAX } else { 0 };
        let mut neighbors_count = 0;
        let mut end_of_last_job = None;
        let mut end = self.records.done();
        let has_receipts = seats_count > 0 && has_receipts(client);
        let fits = |record: &Record, request: Request<'_>| {
            can_travel(record, request, &client.node) && !(has_receipts && is_large(record, request, &client.node))
        };
        let records = self.records.undone().iter().take_while(|record| !self.ends_trip(record));
        let steps = (self.records.done()..).zip(records).filter(|(_, record)| record.step.is_some());

        for (position, record) in steps.take(self.job_calls.steps_max) {
            match record.step {
                Some(Step::Job(_)) => {
                    end_of_last_job = Some(position + 1);
                    neighbors_count = 0;
                }
                _ if neighbors_count == NEIGHBORS_MAX => return end_of_last_job,
                _ if seats_count > 0 && fits(record, self.records.request(position)) => {
                    seats_count -= 1;
                    neighbors_count += 1;
                }
                _ => break,
            }
            end = position + 1;
        }
        end_of_last_job.and(Some(end))
    }

    /// Whether there are plain steps, and they may travel with the next jobs.
    fn takes_passengers(&self, client: &Client) -> bool {
        let node = &client.node;
        self.records.end_of(|step| matches!(step, Step::Job(_))) < self.records.len()
            && client.staleness() == Staleness::None
            && client.login.is_certain()
            && self.memory.copied_bytes <= REPLIES_BYTES_MAX.min(node.options.request_bytes_max)
            && self.job_calls.returned_at != Some(self.records.done())
            && node.backend.replica().is_some()
            // Reads and read-only scripts would share the fate of the writes.
            && !is_hindered(node)
    }

    /// Gives the steps before `end` to the executor, until the replies have grown large.
    pub(super) async fn execute(&mut self, client: &mut Client, end: usize) {
        // The leader knows the permissions of the user, but not how this connection has logged in.
        if !client.login.is_certain() {
            return Box::pin(self.prove_login(client, end)).await;
        }

        await_eviction(&client.node, client.database).await;
        let numbers =
            self.replay.as_ref().map_or(self.records.done() as u64, |replay| replay.number(self.records.done()))..;
        let job = |((record, request), number)| job_of(record, request, number, client);
        let jobs: Arc<[Job]> = self.records.until_mut(end).zip(numbers).filter_map(job).collect();
        let frames = if self.memory.copied_bytes > client.node.options.request_bytes_max {
            vec![Frame::error(TOO_MANY_REPLIES); jobs.len()]
        } else {
            run(client, &jobs).await
        };

        invariant(frames.len() <= jobs.len(), "a reply would go to another request");
        note_remote_writes(client, &jobs[..frames.len()]);

        let repeats = frames.iter().any(is_moving) && Box::pin(Batch::may_repeat_jobs(client)).await;
        self.take_replies(&jobs, frames, repeats);
        if repeats {
            Box::pin(self.handle_again(client, false)).await;
        }
    }

    async fn prove_login(&mut self, client: &mut Client, end: usize) {
        if let Err(error) = client.node.backend.barrier().await {
            let refusal = errors::write_error(&client.node.replication, errors::for_write(error));
            return self.records.refuse_until(end, &refusal);
        }

        self.handle_again(client, false).await;
        if !client.needs_auth {
            client.confirm_login();
        }
    }

    /// A request keeps its step if it has not run yet, if it has met a hand-over that is over by
    /// now, or if it is a read that was refused only with the writes around it.
    fn take_replies(&mut self, jobs: &[Job], frames: Vec<Frame>, repeats: bool) {
        let is_read = |job: &Job| job.work.passenger == Some(Passenger::Read);
        let has_run =
            |(job, reply): (&Job, &Frame)| if is_read(job) { reply.refusal().is_none() } else { may_have_run(reply) };
        let last_run = jobs.iter().zip(&frames).rposition(has_run);
        let has_writes = !jobs.iter().all(Job::is_read_only);
        let frames_count = frames.len();
        self.job_calls.note_progress(frames_count, jobs.len());
        let mut frames = frames.into_iter();
        let first = self.records.done();
        let sent = (first..).zip(&mut self.records[first..]).filter(|(_, record)| record.is_pending());

        for (number, ((position, record), job)) in sent.zip(jobs).enumerate() {
            let is_read_again = has_writes && is_read(job) && Some(number) > last_run;
            match frames.next().filter(|reply| !(is_read_again || repeats && is_moving(reply))) {
                Some(reply) => {
                    let bytes = reply.size_bytes();
                    self.memory.copied_bytes += bytes;
                    if let Some(replay) = self.replay.as_ref().filter(|_| has_writes) {
                        replay.note_result(record, bytes);
                    }
                    record.end_with(reply);
                }
                None if job.work.passenger.is_none() => record.step = Some(Step::Job(job.work.clone())),
                None if number == frames_count => self.job_calls.returned_at = Some(position),
                None => {}
            }
        }
    }
}

/// Returns the replies to the first of these jobs, and tracks the keys that they have used.
async fn run(client: &mut Client, jobs: &Arc<[Job]>) -> Vec<Frame> {
    let own = client.tracking.as_ref().and_then(|tracking| tracking.begin_writes(&client.node.pubsub));
    let is_fenced = || !jobs.iter().all(Job::is_read_only) && !planted::is(Mistake::JobsForwarded);
    let mut frames = match client.attachment().filter(|_| is_fenced()) {
        Some(attachment) => client.node.jobs.execute_attached(jobs, attachment).await,
        None => client.node.jobs.execute_some(jobs).await,
    };

    // A later request of the batch may have ended the tracking.
    let traced = frames.iter_mut().zip(jobs.iter()).filter(|(_, job)| job.work.trace != Trace::None);
    let traces: Vec<_> = traced.filter_map(|(reply, _)| JobTrace::split_off(reply)).collect();
    let Some(tracking) = &mut client.tracking else { return frames };

    // The invalidations for its own writes must leave with the replies.
    if client.node.backend.role() != Role::Leader {
        client.node.pubsub.catch_up_with_cluster().await;
    }
    let entries = traces.iter().filter_map(|trace| trace.written_at).collect();
    tracking.note_script_reads(&client.node.pubsub, traces);
    if let Some(mut own) = own {
        own.entries = entries;
        tracking.end_writes(own);
    }
    frames
}

/// The replies to these jobs may have come from the leader before this node has applied them.
fn note_remote_writes(client: &mut Client, jobs: &[Job]) {
    if client.node.backend.role() != Role::Leader && !jobs.iter().all(Job::is_read_only) {
        client.connection.activity.has_remote_writes.store(true, Relaxed);
        client.has_remote_passengers |= jobs.iter().any(|job| job.work.passenger == Some(Passenger::Write));
    }
}

/// Waits until this node has applied the plain writes that the leader has run for a client. It
/// gives up without a quorum, because stale reads and subscriptions need none.
pub(super) async fn await_passengers(client: &mut Client) {
    if !is_hindered(&client.node) && client.node.backend.barrier().await.is_ok() {
        client.has_remote_passengers = false;
    }
}

/// Whether a read or write is worth sending as a passenger, as far as this node can tell.
fn can_travel(record: &Record, request: Request<'_>, node: &Node) -> bool {
    let has_fit_commands = match &record.executed {
        None => Passenger::may_have(request),
        Some(executed) => {
            let mut requests = executed.transaction.requests.iter().map(|request| node.catalog.resolve(request));
            executed.watched.iter().len() == 0 && requests.all(Passenger::may_have)
        }
    };

    has_fit_commands
        && match &record.step {
            Some(Step::Read(read, Staleness::None)) => {
                let bytes: usize = request.args.iter().map(Bytes::len).sum();
                bytes <= Passenger::BYTES_MAX && read.estimate(node) <= Passenger::COST_MAX
            }
            Some(Step::Write(write)) => {
                write.op.len() <= Passenger::BYTES_MAX && !node.replication.is_worth_preparing(&write.op)
            }
            _ => false,
        }
}

/// Whether receipts take the replies to a client's jobs into the log.
fn has_receipts(client: &Client) -> bool {
    client.attachment().is_some() || client.node.backend.role() != Role::Leader
}

/// Whether this node's state shows that the reply to a read is too large for a receipt. The
/// executor decides for all others, but a call that only returns its first passenger wastes a round
/// trip.
fn is_large(record: &Record, request: Request<'_>, node: &Node) -> bool {
    let returns_values = request.command.is_some_and(|command| matches!(command.name, "get" | "mget"));
    returns_values
        && node.backend.with_state(|state| {
            let values = request.args[1..].iter().filter_map(|key| state.get_in(record.database, key));
            values.map(|stored| stored.value.len()).sum::<usize>() > Passenger::LOGGED_BYTES_MAX
        })
}

/// The job for a record that has a step. Only a proxy needs the `number` of its request.
fn job_of(record: &mut Record, request: Request<'_>, number: u64, client: &Client) -> Option<Job> {
    let mut work = match record.step.as_mut()? {
        Step::Job(work) => mem::take(work),
        Step::Read(..) => Work { passenger: Some(Passenger::Read), ..work_of(record, request) },
        Step::Write(_) => {
            let trace = client.tracking.as_ref().map(|tracking| tracking.trace(false));
            Work { passenger: Some(Passenger::Write), trace: trace.unwrap_or_default(), ..work_of(record, request) }
        }
        Step::Answer(..) | Step::Outdated => broken("a step that is no request would become a job"),
    };

    work.request = number;
    let login = &client.login;
    Some(Job { work, protocol: record.reply.protocol, user: login.user.clone(), user_since: login.since })
}

fn work_of(record: &Record, request: Request<'_>) -> Work {
    match &record.executed {
        None => Work::one(record.database, request.args.to_vec()),
        Some(executed) => {
            let requests = executed.transaction.requests.iter().cloned();
            Work { is_transaction: true, ..Work::of(record.database, requests) }
        }
    }
}
