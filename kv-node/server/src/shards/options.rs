//! Collects the [options](crate::node::startup::given_options) of the members of all shards.

use futures::future::join_all;

use super::Shards;
use super::calls::{Answer, CallResult, Failure, Request};
use super::common::others_in;
use super::host::CALL_TIME_MAX;
use crate::node::startup::given_options::Given;

impl Shards {
    /// `None` unless this is the lowest shard, and every member has answered.
    pub(crate) async fn options_of_all_members(&self) -> Option<Vec<Given>> {
        let host = self.host();
        let others = others_in(host, &*host.ownership()?).ok()?;
        if others.iter().any(|shard| *shard < self.options.shard) {
            return None;
        }

        let mut all = self.replication.options_of_members().await?;
        let ask = |shard| host.call(shard, Request::Options.into(), CALL_TIME_MAX);
        for reply in join_all(others.into_iter().map(ask)).await {
            let Answer::Options { members } = reply.ok()?.head else { return None };
            all.extend(members);
        }
        Some(all)
    }

    pub(super) async fn answer_about_options(&self) -> CallResult {
        let silent = || Failure::Refused("a member has not told its options".to_owned());
        Ok(Answer::Options { members: self.replication.options_of_members().await.ok_or_else(silent)? }.into())
    }
}
