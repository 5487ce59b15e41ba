//! A round on this node's applied state, after a barrier.
//!
//! Read-only scripts always run here. Other jobs do if no leader can run them: if they are too
//! large for a call, or if the [`Backend`](crate::Backend) has no log. Their writes are replicated
//! under the condition that nothing they have read has changed, so they may have to be sent again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kv_node_resp::{Frame, FrameExt, Refusal};
use kv_repl::ReadError;
use kv_store::Outcome;

use super::Waits;
use super::job::{Discarded, Runner};
use super::passenger;
use super::plan::Guard;
use super::task::Task;
use super::tip::{Tip, refusal};
use crate::jobs::trace::{JobTrace, Trace};
use crate::jobs::{Job, Passenger, Rest};
use crate::node::Node;
use crate::replication::errors;
use crate::users::rules::Rules;

/// A round starts no more jobs after this time.
const RUN_TIME_MAX: Duration = Duration::from_millis(20);

/// The result of a job.
enum JobResult {
    /// It has this reply, and the state is as before.
    Read(Frame),
    /// It has this reply, and the state may have changed.
    Wrote(Frame),
    /// It has seen a key expire. An entry has confirmed the time, and it has to run again.
    AdvancedClock,
    /// Something that it has read has changed.
    Conflict,
    /// It is a passenger that has to run by itself.
    Returned,
    /// Its write may or may not be executed.
    Unknown,
}

pub(super) async fn run_round(waiting: &mut VecDeque<Task>, runner: &mut Runner, node: &Arc<Node>, waits: &impl Waits) {
    let fork = waits.until(node.backend.barrier()).await.and_then(|_| node.backend.fork().ok_or(ReadError::NoLeader));
    let (state, applied) = match fork {
        Ok(fork) => fork,
        Err(error) => return waiting.drain(..).for_each(|task| refuse(task, node, error)),
    };
    // Right after an entry for the time, later time must not ask for yet another one.
    let now_ms = if waiting[0].failed_rounds > 0 { 0 } else { node.backend.clock_ms_for(&state) };
    let users = node.access.rules_of(&state);
    let mut tip = Tip::new(state, applied, now_ms);
    let started = Instant::now();
    while let Some(mut task) = waiting.pop_front() {
        let result = run_job(&task, runner, &mut tip, &users, node, waits).await;
        let goes_on = matches!(result, JobResult::Read(_)) && started.elapsed() < RUN_TIME_MAX;
        task.failed_rounds = u32::from(matches!(result, JobResult::AdvancedClock));
        match result {
            JobResult::Read(reply) | JobResult::Wrote(reply) => task.add_reply(reply),
            JobResult::AdvancedClock => {}
            JobResult::Conflict | JobResult::Returned => return task.end(Rest::NotExecuted),
            JobResult::Unknown => return task.end(Rest::Unknown),
        }

        // The client sends the jobs behind such a refusal again, so they must not write.
        let is_fenced = task.replies.last().and_then(Frame::refusal).is_some_and(Refusal::is_retryable)
            && !task.jobs().iter().all(Job::is_read_only);
        if task.next_job().is_some() && !is_fenced {
            waiting.push_front(task);
        } else {
            task.end(Rest::NotExecuted);
        }
        if !goes_on {
            return;
        }
    }
}

fn refuse(task: Task, node: &Node, error: ReadError) {
    let refusal = if task.jobs().iter().all(Job::is_read_only) {
        errors::read_error(&node.replication, error)
    } else {
        errors::write_error(&node.replication, errors::for_write(error))
    };
    task.refuse(&refusal);
}

async fn run_job(
    task: &Task,
    runner: &mut Runner,
    tip: &mut Tip,
    users: &Arc<Rules>,
    node: &Arc<Node>,
    waits: &impl Waits,
) -> JobResult {
    let job = task.next_job().expect("a waiting task has a job");
    if tip.breaks_watch(node, &job.work) {
        return JobResult::Read(Frame::NullArray);
    }
    let mut draft = tip.draft(node.options.request_bytes_max);
    draft.hold(task.replies_bytes);
    let (draft, reply) = match job.work.passenger {
        None => match runner.run(node, users, draft, job) {
            Ok(ran) => ran,
            Err(Discarded { reply, .. }) => return JobResult::Read(reply),
        },
        Some(Passenger::Read) if let Some(ran) = passenger::run(node, users, draft, job, task.replies_bytes) => ran,
        Some(_) => return JobResult::Returned,
    };
    let reply = match job.work.trace {
        Trace::None => reply,
        _ => JobTrace { seen: draft.applied(), written_at: None, reads: draft.traced_reads.clone() }
            .append_to(reply, job.protocol),
    };
    if !draft.has_written() {
        if !tip.needs_time(&draft) {
            return JobResult::Read(reply);
        }
        let advanced = waits.until(node.replication.advance_clock(users.version)).await;
        runner.forget();
        return advanced.map_or_else(JobResult::Wrote, |()| JobResult::AdvancedClock);
    }
    // It may not count.
    runner.forget();
    let command = match tip.add(&draft, Guard::Conditions) {
        Ok(commands) => commands.last,
        Err(refusal) => return JobResult::Read(refusal),
    };
    match waits.until(node.replication.submit(vec![command], users.version)).await.remove(0) {
        Ok(Outcome::Transaction { held: false, .. } | Outcome::OtherRules) => JobResult::Conflict,
        Ok(outcome) => JobResult::Wrote(refusal(outcome).unwrap_or(reply)),
        Err(refusal) if refusal.is_unknown() => JobResult::Unknown,
        Err(refusal) => JobResult::Wrote(refusal),
    }
}
