//! What all shards have in common: users, functions, settings, and the directory of shards.
//!
//! A client changes these [`items`] on any shard. That shard's leader stamps each changed item with
//! the time, and sends its items to all others, where the newer stamp wins. A shard that was out of
//! reach gets them from its neighbour, with which it compares a digest every second.

pub(crate) mod items;

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kv_store::{Index, Op, Outcome};
use tokio::time::sleep;
use tracing::{debug, info};

use self::items::{Item, Items};
use super::Shards;
use super::moves::calls::{Answer, Failure, Message, Reply, Request};
use super::moves::host::{CALL_TIME_MAX, Host};
use crate::auth::users::{SETTING, Users};
use crate::node::replication::levels::Feature;

const COMPARE_INTERVAL: Duration = Duration::from_secs(1);

impl Shards {
    /// Stamps this shard's changes, and takes those of `theirs` that are newer, or all if they
    /// `prevail`. Returns the items.
    async fn merge(&self, theirs: &Items, prevail: bool) -> Result<Items, Failure> {
        let _alone = self.merging.lock().await;
        loop {
            let state = self.current().await?;
            let (mut own, unstamped) = items::of(&state, self.clock_ms())?;
            let wins = |(name, item): &(&Bytes, &Item)| {
                own.get(*name).is_none_or(|own| own.stamp < item.stamp || prevail && own.stamp != item.stamp)
            };
            let taken: Items = theirs.iter().filter(wins).map(|(name, item)| (name.clone(), item.clone())).collect();
            let mut ops = items::announcing_ops(&own, &unstamped, &taken);
            if let Some(text) = items::users_with(&state, &own, &taken)? {
                // No node would let anyone in whose users it cannot read.
                let users = Users::decode(self.access.catalog, state.rules(), &text).ok_or_else(Failure::malformed)?;
                if users.have_database_rules() && !self.replication.has(Feature::DatabaseRules) {
                    return Err(Failure::Busy("the users have rules that need an upgrade of this shard".to_owned()));
                }
                let op = Op::SetSetting { name: SETTING, value: Some(&text), is_rule: true };
                ops.push(op.encode().map_err(Failure::interrupted)?.into());
            }
            if !self.write_all(ops, state.rules()).await? {
                continue;
            }
            drop(state);
            while !self.write_all(items::storing_ops(&own, &taken), self.local().rules()).await? {}
            if !taken.is_empty() {
                let items: Vec<_> = taken.keys().collect();
                info!(?items, "took changes of users, functions or settings from another shard");
            }
            own.extend(taken);
            return Ok(own);
        }
    }

    /// Returns `false` if other rules were in force.
    async fn write_all(&self, ops: Vec<Bytes>, rules: Index) -> Result<bool, Failure> {
        let is_refusal = |outcome: &Outcome| outcome.is_failure() || *outcome == Outcome::OtherRules;
        match self.submit(ops, rules).await?.into_iter().find(is_refusal) {
            None => Ok(true),
            Some(Outcome::OtherRules) => Ok(false),
            Some(refusal) => {
                Err(Failure::Refused(format!("users, functions or settings cannot be stored: {refusal:?}")))
            }
        }
    }

    pub(super) async fn answer_exchange(&self, digest: Option<u64>, theirs: &[Bytes]) -> Reply {
        self.host().live_in(&self.local())?;
        let items = self.merge(&items::decode(theirs)?, false).await?;
        let items = if digest == Some(items::digest(&items)) { Vec::new() } else { items::encode(&items) };
        Ok(Message { head: Answer::Done, items })
    }

    pub(super) async fn take_items_of(&self, shard: u64) -> Result<(), Failure> {
        let answer = self.call(shard, Request::Exchange { digest: None }.into(), CALL_TIME_MAX).await?;
        self.merge(&items::decode(&answer.items)?, true).await.map(drop)
    }

    /// Sends the items to all other shards, as the leader. Returns those that have not confirmed.
    pub(crate) async fn spread_as_leader(&self) -> Result<Vec<u64>, Failure> {
        self.host().live_in(&self.local())?;
        let items = self.merge(&Items::new(), false).await?;
        let request =
            Message { head: Request::Exchange { digest: Some(items::digest(&items)) }, items: items::encode(&items) };
        let send = async |shard| self.call(shard, request.clone(), CALL_TIME_MAX).await.is_err().then_some(shard);
        Ok(join_all(self.registered_others().into_iter().map(send)).await.into_iter().flatten().collect())
    }

    /// Keeps the items of this shard equal to those of the others, while this node leads.
    pub(crate) async fn keep_in_common(&self) -> Infallible {
        loop {
            sleep(COMPARE_INTERVAL).await;
            if self.is_leader()
                && let Err(failure) = self.compare_with_neighbour().await
            {
                debug!(reason = %failure, "cannot compare users, functions and settings with another shard");
            }
        }
    }

    /// The neighbour is the next shard that answers, by number.
    async fn compare_with_neighbour(&self) -> Result<(), Failure> {
        self.host().live_in(&self.local())?;
        let (items, changed) = items::of(&self.local(), self.clock_ms())?;
        if !changed.is_empty() {
            return self.spread_as_leader().await.map(drop);
        }
        let mut others = self.registered_others();
        let before_count = others.partition_point(|shard| *shard < self.options.shard);
        others.rotate_left(before_count);
        for shard in others {
            let request = Request::Exchange { digest: Some(items::digest(&items)) };
            if let Ok(answer) = self.call(shard, request.into(), CALL_TIME_MAX).await {
                return if answer.items.is_empty() {
                    Ok(())
                } else {
                    self.merge(&items::decode(&answer.items)?, false).await.map(drop)
                };
            }
        }
        Ok(())
    }
}
