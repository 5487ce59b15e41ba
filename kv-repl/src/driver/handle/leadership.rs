//! The calls that give leadership to another node, or wait for it to change.

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use super::replica::Replica;
use super::topics::Members;
use crate::driver::error::{CallError, TransferError};
use crate::driver::events::NodeEvent;
use crate::driver::shared::{CoreView, Stage};
use crate::driver::traits::StateMachine;
use crate::driver::transfer_call::{Answer, Request};
use crate::raft::{Role, TransferRefused};
use crate::types::{NodeId, Term};

impl<S: StateMachine> Replica<S> {
    /// Waits for a term and a leader of which this is true, and returns them. Unlike
    /// [`Replica::watch`], it does not wake for each entry. A node that has stopped stays in its
    /// term without a leader, so the wait may never end. Cancel safe.
    pub(crate) async fn wait_for_leadership(
        &self,
        is_wanted: impl Fn(Term, Option<NodeId>) -> bool,
    ) -> (Term, Option<NodeId>) {
        let shared = &self.inner.shared;
        let mut core = shared.core.subscribe();
        let mut stopped = shared.stopped.subscribe();
        loop {
            let now = shared.summary();
            if is_wanted(now.term, now.leader) {
                return (now.term, now.leader);
            }
            // The senders are part of `shared`, so neither wait can fail.
            tokio::select! {
                _ = core.changed() => {}
                _ = stopped.changed() => {}
            }
        }
    }
}

impl<S: StateMachine> Members<'_, S> {
    /// Makes the leader transfer its leadership to another voter, and returns when that node is the
    /// leader (thesis, section 3.10). Works on every member. Meanwhile, writes wait for the new
    /// leader.
    ///
    /// # Errors
    ///
    /// See [`TransferError`]. After an error, the leader may be unchanged.
    pub async fn transfer_leadership(self, to: NodeId) -> Result<(), TransferError> {
        match self.transfer(Some(to)).await {
            Err(TransferError::Refused(TransferRefused::NotLeader { leader: Some(_) })) => {
                self.ask_to_transfer(to).await
            }
            transferred => transferred.map(drop),
        }
    }

    /// Transfers the leadership of this node to the voter whose log is closest to its own. Returns
    /// the new leader. A follower refuses: it has nothing to hand over.
    ///
    /// # Errors
    ///
    /// See [`TransferError`]. After an error, this node may still be the leader.
    pub async fn transfer_to_successor(self) -> Result<NodeId, TransferError> {
        self.transfer(None).await
    }

    async fn transfer(self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        let to = self.hand_over(to).await?;
        let deadline = Instant::now() + self.replica.inner.write_timeout;
        self.wait_for_leader(to, deadline, |core| core.transfer_to.is_none()).await.map(|()| to)
    }

    /// Passes the request on to the leader.
    async fn ask_to_transfer(self, to: NodeId) -> Result<(), TransferError> {
        let deadline = Instant::now() + self.replica.inner.write_timeout;
        let core = self.replica.inner.shared.core.borrow().clone();
        let not_leader = || TransferRefused::NotLeader { leader: self.replica.summary().leader }.into();
        let Some(leader) = core.leader.filter(|_| !core.is_removed()) else { return Err(not_leader()) };

        let term = core.term;
        let answer = self.replica.calls().send(leader, Request { term, to }.encode()).await;
        match answer.map(|answer| Answer::decode(&answer)) {
            // If the answer is lost, the next leader shows what has happened.
            Ok(Answer::SteppedDown) | Err(CallError::Lost | CallError::NoAnswer) => {
                self.wait_for_leader(to, deadline, |core| core.term > term).await
            }
            Ok(Answer::GaveUp) => Err(TransferError::Failed { to, leader: Some(leader) }),
            Ok(Answer::NotAnotherVoter) => Err(TransferRefused::NotAnotherVoter { to }.into()),
            Ok(Answer::NotConnected) => Err(TransferRefused::NotConnected { to }.into()),
            Err(CallError::NotServed) => Err(TransferError::OlderLeader { leader }),
            Err(CallError::Stopped) => Err(TransferError::Stopped),
            Ok(Answer::NotLeader) | Err(_) => Err(not_leader()),
        }
    }

    /// Waits until the transfer `has_ended` and a leader is known. Fails unless that is `to`.
    async fn wait_for_leader(
        self,
        to: NodeId,
        deadline: Instant,
        has_ended: impl Fn(&CoreView) -> bool,
    ) -> Result<(), TransferError> {
        let mut core = self.replica.inner.shared.core.subscribe();
        let decided = core.wait_for(|core| has_ended(core) && core.leader.is_some());
        let leader = tokio::select! {
            biased;
            decided = timeout_at(deadline, decided) => match decided {
                Ok(Ok(core)) => core.leader,
                _ => None,
            },
            _ = self.replica.stopped() => return Err(TransferError::Stopped),
        };
        if leader == Some(to) { Ok(()) } else { Err(TransferError::Failed { to, leader }) }
    }

    /// Begins a transfer of leadership, and returns the target.
    async fn hand_over(self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        if self.replica.cluster().is_none() && self.replica.inner.shared.lifecycle.is(Stage::Running) {
            return Err(TransferRefused::NotLeader { leader: None }.into());
        }

        let (reply, answer) = oneshot::channel();
        self.replica.inner.core.tell(NodeEvent::Transfer { to, reply });
        Ok(answer.await.map_err(|_| TransferError::Stopped)??)
    }
}

/// Transfers leadership as [`Replica::shutdown`] does. The node serves until that call, but its
/// priority no longer counts.
pub async fn begin_shutdown<S: StateMachine>(replica: &Replica<S>) {
    replica.inner.shared.lifecycle.advance(Stage::Stopping);
    let mut core = replica.inner.shared.core.subscribe();
    let is_leader = core.borrow().role == Role::Leader;
    if is_leader && replica.members().hand_over(None).await.is_ok() {
        // The node stops in any case, so the result does not matter.
        tokio::select! {
            _ = timeout(replica.inner.write_timeout, core.wait_for(|core| core.transfer_to.is_none())) => {}
            _ = replica.stopped() => {}
        }
    }
}
