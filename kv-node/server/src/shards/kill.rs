//! [`CLIENT KILL USER`](crate::users::kill) on the other shards.

use bytes::Bytes;
use futures::future::join_all;

use super::Shards;
use super::calls::{Answer, CallResult, Failure, Message, Request};
use super::common::others_in;
use super::host::{CALL_TIME_MAX, starting};
use crate::users::kill::{self, KillReport};

impl Shards {
    pub(crate) async fn kill_on_other_shards(&self, options: &[Bytes]) -> KillReport {
        let host = self.host();
        match host.ownership().ok_or_else(starting).and_then(|own| others_in(host, &own)) {
            Ok(others) => KillReport::sum(join_all(others.into_iter().map(|one| self.kill_on(one, options))).await),
            Err(failure) => KillReport::of_failure(format!("the other shards cannot be asked: {failure}")),
        }
    }

    async fn kill_on(&self, shard: u64, options: &[Bytes]) -> KillReport {
        let request = Message { head: Request::Kill, items: options.to_vec() };
        let problem = match self.host().call(shard, request, CALL_TIME_MAX + kill::CALL_TIME_MAX).await {
            Ok(Message { head: Answer::Killed(mut report), .. }) => {
                report.failures.iter_mut().for_each(|failure| *failure = format!("in shard {shard}, {failure}"));
                return report;
            }
            Err(failure) if !failure.is_malformed() => format!("does not answer ({failure})"),
            _ => "runs an earlier release: send CLIENT KILL to each of its nodes".to_owned(),
        };
        KillReport::of_failure(format!("shard {shard} may have the client, but {problem}"))
    }

    /// Kills on this node and on the other members of its shard.
    pub(super) async fn answer_kill(&self, options: &[Bytes]) -> CallResult {
        // Without options, a filter would match all clients.
        if options.is_empty() {
            return Err(Failure::malformed());
        }
        let others = self.access.other_members();
        let (killed_count, mut report) =
            tokio::join!(self.access.kill_for_other_node(options), self.access.kill_on_nodes(&others, options));
        report.killed_count += killed_count;
        Ok(Answer::Killed(report).into())
    }
}
