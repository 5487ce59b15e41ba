//! What moves need from a node, and the reads and writes that they make of it.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_store::{Corruption, Index, Mutation, Outcome, ReadView};

use super::calls::{Failure, Message, Reply, Request};
use crate::node::ownership::Ownership;

/// How long a call may take that has no work to do.
pub(crate) const CALL_TIME_MAX: Duration = Duration::from_secs(2);

/// Returns the mutations since its last call, and the state after them.
pub(crate) type Changes = Box<dyn FnMut() -> Result<(Vec<Mutation>, ReadView), Failure> + Send + Sync>;

/// A shard, as one of its nodes sees it.
pub(crate) trait Host: Send + Sync {
    /// The id of its Raft cluster.
    fn cluster(&self) -> Option<String>;

    /// Only a hint: a former leader may still believe it.
    fn is_leader(&self) -> bool;

    /// The time that an entry would have now.
    fn clock_ms(&self) -> u64;

    /// How far that time may be behind the true time; `None` if that is not known.
    fn clock_lag_ms(&self) -> Option<u64>;

    /// The state of this node, which may be out of date.
    fn local(&self) -> ReadView;

    /// A state with every write that was confirmed before this call.
    fn current(&self) -> BoxFuture<'_, Result<ReadView, Failure>>;

    /// Replicates ops that take effect only under these rules. This node has applied those that
    /// have an outcome.
    fn submit(&self, ops: Vec<Bytes>, rules: Index) -> BoxFuture<'_, Result<Vec<Outcome>, Failure>>;

    /// Succeeds if a majority of the shard has the same state as this node.
    fn confirm_state(&self) -> BoxFuture<'_, Result<(), Failure>>;

    /// Stops this node, which then loads its state from its disk.
    fn report_corruption(&self, found: Corruption);

    fn follow(&self) -> Changes;

    /// Asks the leader of another shard.
    fn call(&self, shard: u64, request: Message<Request>, time_max: Duration) -> BoxFuture<'_, Reply>;

    /// Takes users, functions, settings and the directory from another shard.
    fn inherit(&self, shard: u64) -> BoxFuture<'_, Result<(), Failure>>;
}

impl dyn Host + '_ {
    /// The ownership in a state, if this cluster has confirmed it.
    pub(crate) fn live_in(&self, state: &ReadView) -> Result<Ownership, Failure> {
        let live = Ownership::of(state).filter(|ownership| ownership.is_confirmed_by(self.cluster().as_deref()));
        live.ok_or_else(|| Failure::Busy("the shard has not confirmed its slots yet".to_owned()))
    }

    /// Changes the confirmed ownership, with no other change in between. `change` may be called
    /// several times.
    pub(crate) async fn update<T>(
        &self,
        change: impl Fn(&mut Ownership, &ReadView) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        loop {
            let state = self.current().await?;
            let before = self.live_in(&state)?;
            let (mut after, rules) = (before.clone(), state.rules());
            let result = change(&mut after, &state)?;
            drop(state);
            if after == before || self.replace(&after, rules).await? {
                return Ok(result);
            }
        }
    }

    /// Stores an ownership. Returns `false` if other rules were in force.
    pub(super) async fn replace(&self, ownership: &Ownership, rules: Index) -> Result<bool, Failure> {
        match self.submit(vec![ownership.to_op()], rules).await?.remove(0) {
            Outcome::Done => Ok(true),
            Outcome::OtherRules => Ok(false),
            refusal => Err(Failure::Interrupted(format!("the slots cannot be stored: {refusal:?}"))),
        }
    }

    /// Replicates ops, each only while `check` holds for the ownership. Returns their outcomes.
    pub(crate) async fn submit_while(
        &self,
        ops: &[Bytes],
        check: impl Fn(&Ownership, &ReadView) -> Result<(), Failure>,
    ) -> Result<Vec<Outcome>, Failure> {
        let mut outcomes = Vec::with_capacity(ops.len());
        while outcomes.len() < ops.len() {
            let rules = {
                let state = self.local();
                check(&self.live_in(&state)?, &state)?;
                state.rules()
            };
            // If one meets other rules, so do all later ones.
            let all = self.submit(ops[outcomes.len()..].to_vec(), rules).await?;
            outcomes.extend(all.into_iter().take_while(|outcome| *outcome != Outcome::OtherRules));
        }
        Ok(outcomes)
    }
}
