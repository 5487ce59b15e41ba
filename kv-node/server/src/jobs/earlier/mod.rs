//! The ways of jobs that serve only a cluster with a node of an earlier release, or a
//! [`Backend`](crate::Backend) without a replica.
//!
//! | it lacks | so |
//! |---|---|
//! | other databases than 0 | a job that uses one is refused |
//! | an op | its command runs as a job, which [lowers](lowering) it |
//! | passengers | they are returned, and run by themselves |
//! | receipts | the leader is called without them, and a lost answer is `UNKNOWN` |
//! | calls | the jobs run on this node's own state |

mod lowering;

use std::sync::Arc;

use kv_node_resp::Frame;
use kv_repl::Role;

pub(crate) use self::lowering::{is_lowered, lower, must_lower};
use super::route::{Jobs, not_understood};
use super::{Done, Job, Rest, RunAt, wire};
use crate::backend::CallRefused;
use crate::replication::levels::{Feature, TOO_NEW};

impl Jobs {
    /// Like [`Jobs::attempt`], for as many of the jobs as such a cluster can take at once.
    pub(super) async fn attempt_earlier(&self, jobs: &Arc<[Job]>, replies: &[Frame]) -> Done {
        let left = &jobs[replies.len()..];
        let mut count = left.iter().position(Job::is_passenger).unwrap_or(left.len());
        if let Some(first) = left[..count].iter().position(Job::uses_databases) {
            let refusal = match self.replication.has_for_certain(Feature::Databases).await {
                Ok(has_databases) => (!has_databases).then(|| Frame::error(TOO_NEW)),
                Err(refusal) => Some(refusal),
            };
            match refusal {
                Some(refusal) if first == 0 => return Done { replies: vec![refusal], rest: Rest::NotExecuted },
                Some(_) => count = first,
                None => {}
            }
        }
        if count == 0 {
            return Done::without_replies(Rest::NotExecuted);
        }
        self.send_earlier(jobs, replies, count).await
    }

    /// Sends the next `count` jobs.
    async fn send_earlier(&self, jobs: &Arc<[Job]>, replies: &[Frame], count: usize) -> Done {
        let end = replies.len() + count;
        let jobs = &if end == jobs.len() { Arc::clone(jobs) } else { jobs[..end].into() };
        let left = &jobs[replies.len()..];
        if left.iter().all(Job::is_read_only) {
            return self.executor.run(None, jobs, replies, RunAt::OwnState).await;
        }

        let called = match self.replication.backend.replica() {
            Some(replica) if replica.summary().role == Role::Leader => {
                return self.executor.run(None, jobs, replies, RunAt::LogEnd(None)).await;
            }
            Some(replica) if replica.summary().leader.is_none() => return Done::without_replies(Rest::NotExecuted),
            Some(replica) if let Some(receipts) = replica.expect_receipts() => {
                // Such a leader knows no addresses of clients.
                let without_addresses: Vec<Job> = left.iter().map(Job::without_address).collect();
                self.call_with_receipts(replica, receipts, &without_addresses).await
            }
            _ => self.call_without_receipts(left).await,
        };
        self.end_call(called, jobs, replies).await
    }

    /// Returns `None` if the leader cannot be called.
    async fn call_without_receipts(&self, jobs: &[Job]) -> Option<Done> {
        match self.replication.backend.call_leader(Box::new(|| wire::encode_jobs(jobs, None))).await {
            Ok(answer) => match wire::decode_answer(answer) {
                Some(replies) if replies.len() == jobs.len() => Some(Done { replies, rest: Rest::NotExecuted }),
                _ => Some(not_understood(jobs)),
            },
            Err(CallRefused::NotSent) => None,
            Err(CallRefused::Unknown) => Some(Done::without_replies(Rest::Unknown)),
        }
    }
}
