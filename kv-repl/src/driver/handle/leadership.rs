//! The calls that give leadership to another node.

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::replica::Replica;
use super::topics::Members;
use crate::driver::error::TransferError;
use crate::driver::events::NodeEvent;
use crate::driver::shared::Stage;
use crate::driver::traits::StateMachine;
use crate::raft::{Role, TransferRefused};
use crate::types::NodeId;

impl<S: StateMachine> Members<'_, S> {
    /// Transfers leadership from this node to another one, and returns when that node is the leader
    /// (thesis, section 3.10). Meanwhile, writes wait for the new leader.
    ///
    /// # Errors
    ///
    /// See [`TransferError`]. After an error, this node may still be the leader.
    pub async fn transfer_leadership(self, to: NodeId) -> Result<(), TransferError> {
        self.transfer(Some(to)).await.map(drop)
    }

    /// Like [`Members::transfer_leadership`], to the voter whose log is closest to that of this
    /// node. Returns the new leader.
    ///
    /// # Errors
    ///
    /// See [`TransferError`]. After an error, this node may still be the leader.
    pub async fn transfer_to_successor(self) -> Result<NodeId, TransferError> {
        self.transfer(None).await
    }

    async fn transfer(self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        let to = self.hand_over(to).await?;
        let mut core = self.replica.inner.shared.core.subscribe();
        let decided = core.wait_for(|core| core.transfer_to.is_none() && core.leader.is_some());
        let leader = tokio::select! {
            biased;
            decided = timeout(self.replica.inner.write_timeout, decided) => match decided {
                Ok(Ok(core)) => core.leader,
                _ => None,
            },
            _ = self.replica.stopped() => return Err(TransferError::Stopped),
        };
        if leader == Some(to) { Ok(to) } else { Err(TransferError::Failed { to, leader }) }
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
