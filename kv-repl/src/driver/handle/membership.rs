//! The calls that add and remove members. Each request becomes an entry in the log: see
//! `state::members`. A follower passes it on to the leader: see `event_loop::member_requests`.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::member_progress::MemberProgress;
use super::topics::Members;
use crate::driver::error::{CallError, LevelError, MembershipError};
use crate::driver::event_loop::member_requests;
use crate::driver::events::NodeEvent;
use crate::driver::shared::{LearnerProgress, Stage};
use crate::driver::state::members::{DesiredMember, DesiredMembers};
use crate::driver::state::replicated::Replicated;
use crate::driver::traits::StateMachine;
use crate::raft::Role;
use crate::types::{ADDRESS_BYTES_MAX, EntryId, Index, Levels, Member, NodeId, Place};

const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// A failed connection wakes no caller, so a waiting one looks this often.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl<S: StateMachine> Members<'_, S> {
    /// Adds a voter that the other nodes reach at `address`, and returns when it votes. Works on
    /// every member. Start the new node with an empty directory, before or after this call. It gets
    /// the log or a checkpoint before it votes.
    ///
    /// [`Replica::join`](crate::Replica::join) is made for new nodes.
    /// [`Replica::open`](crate::Replica::open) works as well, if a node in its list of peers
    /// belongs to the cluster: with other empty nodes alone, it would found a new one.
    ///
    /// If the node is a voter already, this changes its address. If it has lost its disk since, it
    /// first has to catch up as a learner, and this call waits until it votes again.
    ///
    /// The request is replicated: it is carried out even if the future is dropped, this node stops,
    /// or another one becomes the leader.
    ///
    /// # Errors
    ///
    /// See [`MembershipError`]. The call waits for as long as the node catches up. For a connection
    /// to it, or for a quorum, it waits a minute, or the write timeout if that is longer. So it
    /// does for a node that has [stalled](MembershipError::Stalled).
    pub async fn add(self, id: impl Into<NodeId>, address: &str) -> Result<(), MembershipError> {
        self.request_member(id.into(), Place::Voter, address).await
    }

    /// Adds a learner: a node with all the data, but without a vote. Use it for reads close to the
    /// clients, or as a spare for a voter. If the node is a voter, it becomes a learner. Otherwise
    /// this works like [`Members::add`].
    ///
    /// # Errors
    ///
    /// See [`MembershipError`].
    pub async fn add_learner(self, id: impl Into<NodeId>, address: &str) -> Result<(), MembershipError> {
        self.request_member(id.into(), Place::Learner, address).await
    }

    /// Removes a node from the cluster, and returns when the cluster no longer depends on it. Works
    /// on every member, which can also remove itself. Then shut the removed node down. The others
    /// tell it that it was removed, and it refuses reads and writes at once. A node that was
    /// removed before may be removed again.
    ///
    /// # Errors
    ///
    /// See [`MembershipError`].
    pub async fn remove(self, id: impl Into<NodeId>) -> Result<(), MembershipError> {
        self.request_member(id.into(), Place::Removed, "").await
    }

    /// Raises the cluster's feature level to the highest one that every member supports, and
    /// returns the level when it is in force. Call this on the leader. By default, the leader does
    /// this by itself: see [`ReplicaConfig::raises_level`](crate::ReplicaConfig::raises_level). The
    /// level cannot be lowered again: from then on, older releases refuse to start with this data.
    ///
    /// A member that has just connected gets the write timeout to report its levels.
    ///
    /// # Errors
    ///
    /// See [`LevelError`].
    pub async fn raise_level(self) -> Result<Levels, LevelError> {
        // A rise to the floor may come first.
        loop {
            // Read first: the requested step may be applied before the answer arrives.
            let applied = self.replica.inner.shared.state.read().configuration().levels();
            let levels = self.ask_to_raise().await?;
            if applied == levels {
                return Ok(levels);
            }
            self.wait_for_levels(levels).await?;
        }
    }

    async fn ask_to_raise(self) -> Result<Levels, LevelError> {
        let (reply, mut asked) = oneshot::channel();
        self.replica.inner.core.tell(NodeEvent::RaiseLevel { reply });
        loop {
            if let Ok(answer) = timeout(self.replica.inner.write_timeout, &mut asked).await {
                return answer.map_err(|_| LevelError::NotRunning)?;
            }
            // A member is connected, but does not report its levels.
            let by = self.replica.inner.shared.core.borrow().level_held_by.clone();
            if !by.is_empty() {
                return Err(LevelError::Held { by });
            }
        }
    }

    /// Waits until this node has applied these levels, or until the leader can no longer raise
    /// them.
    async fn wait_for_levels(self, levels: Levels) -> Result<(), LevelError> {
        let shared = &self.replica.inner.shared;
        let deadline = Instant::now() + self.replica.inner.write_timeout;
        let mut moved = shared.moved.subscribe();
        let mut stopped = shared.stopped.subscribe();
        loop {
            moved.mark_unchanged();
            if shared.state.read().configuration().levels().covers(levels) {
                return Ok(());
            }
            let core = shared.core.borrow().clone();
            if core.role != Role::Leader {
                return Err(LevelError::NotLeader { leader: core.leader });
            }
            if !core.configuration.levels().covers(levels) && !core.level_held_by.is_empty() {
                return Err(LevelError::Held { by: core.level_held_by });
            }
            if Instant::now() >= deadline
                && let Some(obstacle) = self.replica.health().obstacle().filter(|obstacle| obstacle.is_lasting())
            {
                return Err(LevelError::Unavailable(obstacle));
            }
            tokio::select! {
                _ = moved.changed() => {}
                () = sleep(CHECK_INTERVAL) => {}
                _ = stopped.wait_for(Option::is_some) => return Err(LevelError::NotRunning),
            }
        }
    }

    async fn request_member(self, id: NodeId, place: Place, address: &str) -> Result<(), MembershipError> {
        if id.get() == 0 || address.len() > ADDRESS_BYTES_MAX {
            return Err(MembershipError::Invalid);
        }
        let wanted = DesiredMember { place, address: address.to_owned() };
        let shared = &self.replica.inner.shared;
        let before = shared.state.read().desired_members().get(id).cloned();
        let entry = self.propose(id, &wanted).await?;
        let told_by = Instant::now() + self.replica.inner.write_timeout;
        let mut progress = MemberProgress::new(id, place, entry.index, self.replica.inner.write_timeout);
        let mut moved = shared.moved.subscribe();
        let mut stopped = shared.stopped.subscribe();
        loop {
            moved.mark_unchanged();
            let connected = self.connected_member(id);
            if let Some(done) = outcome(&shared.state.read(), entry.index, id, before.as_ref(), &wanted, connected) {
                return done;
            }

            // A removed node gets no more entries, so it would never see the outcome. It gets them
            // again if it has asked to be added, and the request was committed.
            let is_removed = shared.lifecycle.is(Stage::Removed);
            let is_own = id == self.replica.inner.me.id;
            let leaves = is_own && place == Place::Removed;
            if is_removed && leaves {
                return Ok(());
            }
            if is_removed && !is_own {
                return Err(MembershipError::Removed);
            }
            progress.check(shared, connected, self.ask_about_learner(id)).await?;

            tokio::select! {
                _ = moved.changed() => {}
                () = sleep(CHECK_INTERVAL) => {}
                _ = stopped.wait_for(Option::is_some) => return Err(MembershipError::Stopped),
                () = sleep_until(told_by), if is_removed => return Err(MembershipError::Removed),
                // The notice of its removal may be lost.
                () = sleep_until(told_by), if leaves && shared.core.borrow().leader != Some(id) => {
                    return Err(MembershipError::NotLeader { leader: shared.core.borrow().leader });
                }
            }
        }
    }

    /// The member with this id that is connected now: its incarnation tells which disk it has. It
    /// may be this node.
    fn connected_member(&self, id: NodeId) -> Option<Member> {
        let me = Some(self.replica.inner.me).filter(|me| me.id == id);
        me.or_else(|| self.replica.inner.shared.peers.lock().get(&id)?.connected)
    }

    /// Has the leader append a request to the log. The request is repeated while there is no
    /// leader, or while the leader has not applied the previous one. That is harmless, since it
    /// names the state that is wanted, not a change.
    async fn propose(self, id: NodeId, wanted: &DesiredMember) -> Result<EntryId, MembershipError> {
        let deadline = Instant::now() + self.replica.inner.write_timeout;
        loop {
            let (reply, proposed) = oneshot::channel();
            let request = NodeEvent::RequestMember { id, wanted: wanted.clone(), reply };
            self.replica.inner.core.tell(request);
            let mut proposed = proposed.await.map_err(|_| MembershipError::Stopped)?;
            if let Err(MembershipError::NotLeader { leader: leader @ Some(_) }) = proposed {
                proposed = match self.ask_leader(deadline, DesiredMembers::payload(id, wanted)).await {
                    Ok(answer) => member_requests::decode(answer),
                    // Its release does not know such requests.
                    Err(CallError::NotServed) => return Err(MembershipError::NotLeader { leader }),
                    Err(_) => Err(MembershipError::TryAgain),
                };
            }
            match proposed {
                Err(MembershipError::TryAgain | MembershipError::NotLeader { .. }) if Instant::now() < deadline => {
                    sleep(RETRY_PAUSE).await;
                }
                proposed => return proposed,
            }
        }
    }

    async fn ask_about_learner(self, id: NodeId) -> Option<LearnerProgress> {
        let deadline = Instant::now() + self.replica.inner.write_timeout;
        LearnerProgress::decode(self.ask_leader(deadline, LearnerProgress::question(id)).await.ok()?)
    }

    async fn ask_leader(self, deadline: Instant, request: Bytes) -> Result<Bytes, CallError> {
        let (reply, answer) = oneshot::channel();
        self.replica.inner.core.tell(NodeEvent::AskLeader { request, reply });
        timeout_at(deadline, answer).await.map_err(|_| CallError::NoAnswer)?.unwrap_or(Err(CallError::Lost))
    }
}

/// The result of a request that was proposed as the entry `proposed`, if it is known. `before` is
/// the request that was in force until then. `connected` is the node that is connected now: after a
/// lost disk it is another member than before, and becomes a learner first.
fn outcome<S: StateMachine>(
    state: &Replicated<S>,
    proposed: Index,
    id: NodeId,
    before: Option<&DesiredMember>,
    wanted: &DesiredMember,
    connected: Option<Member>,
) -> Option<Result<(), MembershipError>> {
    if state.applied.index < proposed {
        return None;
    }
    let now = state.desired_members().get(id);
    if now == Some(wanted) {
        let configuration = state.configuration();
        let is_in_place = match wanted.place {
            Place::Removed => true,
            Place::Learner => connected.is_some_and(|member| configuration.is_member(member)),
            Place::Voter => connected.is_some_and(|member| configuration.is_voter(member)),
        };
        return (is_in_place && state.desired_members().is_settled(id, configuration)).then_some(Ok(()));
    }
    // A new leader has overwritten the entry, or a newer request has replaced this one.
    Some(Err(if now == before { MembershipError::TryAgain } else { MembershipError::Superseded }))
}
