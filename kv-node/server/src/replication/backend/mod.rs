//! What the server needs from replication.
//!
//! The replica implements it. The tests of the commands use a replica too, with faults around it.

pub(crate) mod embedded;
pub(crate) mod server;
#[cfg(feature = "testing")]
pub(crate) mod testing;

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_node_util::memory::part_of_memory;
use kv_repl::calls::CallError;
use kv_repl::changes::Watch;
use kv_repl::health::Obstacle;
use kv_repl::machine::StateCorruption;
use kv_repl::marks::Mark;
use kv_repl::members::{LevelError, MembershipError, TransferError};
use kv_repl::status::{ReplicaStatus, Stats};
use kv_repl::types::Levels;
use kv_repl::unstable::{HealthExt, ReplicaExt, clock_ms_for};
use kv_repl::{Consistency, NodeId, ReadError, Replica, ReplicatedStore, Role, WriteError};
use kv_store::backup::Backup;
use kv_store::integrity::Corruption;
use kv_store::unstable::last_clock_step;
use kv_store::{Index, Outcome, ReadView, Store};

/// The most that any node keeps of the newest messages, for the subscribers of a proxy.
pub(crate) const KEPT_MESSAGES_BYTES_MAX: usize = 32 << 20;

/// How much this node keeps of them: less if it has under 2 GiB of memory.
pub(crate) fn kept_messages_bytes_max() -> usize {
    part_of_memory(64, KEPT_MESSAGES_BYTES_MAX)
}

/// A replicated store. [`Replica<Store>`](Replica) implements it; [`Node`](crate::Node) runs on it.
///
/// A backend that applies ops to a [`Store`] of its own must raise that to [`Store::LEVEL_MAX`]
/// with [`Store::set_level`]. The server submits the ops of all levels. A command whose op the
/// store does not know gets an error that says so.
pub trait Backend: Send + Sync + 'static {
    /// Replicates ops in this order, and returns one result for each.
    fn submit(&self, ops: Vec<Bytes>) -> BoxFuture<'_, Vec<Result<Outcome, WriteError>>>;

    /// The same, and also returns the index of each op's entry; [`Index::ZERO`] if it is unknown.
    fn submit_with_indexes(&self, ops: Vec<Bytes>) -> BoxFuture<'_, Vec<Result<(Outcome, Index), WriteError>>> {
        let with_index = |result: Result<Outcome, WriteError>| result.map(|outcome| (outcome, Index::ZERO));
        Box::pin(async move { self.submit(ops).await.into_iter().map(with_index).collect() })
    }

    /// Returns when [`Backend::read`] sees every write that was confirmed, anywhere, before this
    /// call.
    fn barrier(&self) -> BoxFuture<'_, Result<Index, ReadError>>;

    /// Whether [`Backend::read`] sees every such write without waiting, because this node leads and
    /// has a lease.
    fn is_current(&self) -> bool {
        false
    }

    /// Calls `look` with the local state. It must be quick: no entry is applied meanwhile.
    fn read(&self, look: &mut dyn FnMut(&ReadView));

    /// Writes a mark to the log, at which every replica records its state hash.
    fn mark(&self) -> BoxFuture<'_, Result<Index, WriteError>>;

    /// Makes every replica drop what it recorded at a mark.
    fn unmark(&self, index: Index) -> BoxFuture<'_, Result<(), WriteError>> {
        let _ = index;
        Box::pin(std::future::ready(Ok(())))
    }

    /// What this replica recorded at a mark; `None` if it has not applied the mark yet, or has
    /// dropped the record.
    fn marked(&self, index: Index) -> Option<Mark<Store>>;

    /// The state hashes at the last marks, oldest first.
    fn state_hashes(&self) -> Vec<(Index, [u8; 32])> {
        Vec::new()
    }

    /// The role, term and log positions of the replica, and what it knows of its peers.
    fn status(&self) -> ReplicaStatus;

    /// The role of the replica.
    fn role(&self) -> Role {
        self.status().role
    }

    /// Counts of the replica's work.
    fn stats(&self) -> Stats {
        Stats::default()
    }

    /// How many keys have an expiry time.
    fn expiring_count(&self) -> u64 {
        0
    }

    /// How many keys it has removed because they had expired.
    fn expired_count(&self) -> u64 {
        0
    }

    /// Why the replica cannot answer requests, if it knows a reason.
    fn obstacle(&self) -> Option<Obstacle> {
        None
    }

    /// The last entry that the log of each node has on disk. Only a leader knows this of others.
    fn durable(&self) -> BoxFuture<'_, Vec<(NodeId, Index)>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    /// Writes a checkpoint of the local state. An error says why there is none.
    fn checkpoint(&self) -> BoxFuture<'_, Result<Index, String>> {
        Box::pin(std::future::ready(Err("this node does not write checkpoints".to_owned())))
    }

    /// A copy of the local state on which ops can be tried, and the index of the last entry that it
    /// has; `None` if this backend has no state yet, or cannot copy it.
    fn fork(&self) -> Option<(Store, Index)> {
        None
    }

    /// The replica behind this backend. With it, the leader runs scripts at the end of its log.
    /// Without it, they run on a [fork](Backend::fork), and again if other writes interfere.
    fn replica(&self) -> Option<&Replica<Store>> {
        None
    }

    /// A backup of the local state; `None` if this backend has no state yet, or makes no backups.
    fn backup(&self) -> Option<Backup> {
        None
    }

    /// The changes of all keys that begin with `prefix`, from now on; `None` if this backend
    /// reports none.
    fn watch_prefix(&self, prefix: &[u8]) -> Option<Watch> {
        let _ = prefix;
        None
    }

    /// The earliest expiry time of all keys, in milliseconds of the replicated clock.
    fn next_deadline_ms(&self) -> Option<u64> {
        None
    }

    /// The time that an entry would be stamped with now, as far as this node knows. The replicated
    /// clock itself advances only with entries.
    fn clock_ms(&self) -> u64 {
        wall_clock_ms()
    }

    /// Sends a request to the program of the leader, and returns its answer. The request is made
    /// only if it can be sent.
    fn call_leader<'a>(&'a self, request: MakeCall<'a>) -> BoxFuture<'a, Result<Bytes, CallRefused>> {
        drop(request);
        Box::pin(std::future::ready(Err(CallRefused::NotSent)))
    }

    /// The same for the program of any other node.
    fn call_node(&self, to: NodeId, request: Bytes) -> BoxFuture<'_, Result<Bytes, CallRefused>> {
        let _ = (to, request);
        Box::pin(std::future::ready(Err(CallRefused::NotSent)))
    }

    /// The bytes to send for a request, if it is sent through the [replica](Backend::replica)
    /// itself.
    fn wrap_call(&self, request: Bytes) -> Bytes {
        request
    }

    /// Sets what answers such requests from other nodes.
    fn serve_calls(&self, answer: AnswerCall) {
        drop(answer);
    }

    /// Whether the stored data is still being read. Until it is, requests that need the data are
    /// refused.
    fn is_loading(&self) -> bool {
        false
    }

    /// The [mark](kv_repl::ReplicaConfig::founding_mark) with which the cluster was bootstrapped;
    /// `None` while there is no state of a cluster.
    fn founding_mark(&self) -> Option<[u8; 8]> {
        Some([0; 8])
    }

    /// The feature level of the cluster's store: which ops all members know. Below
    /// [`Store::LEVEL_MAX`], the server makes only cursors that the previous release understands.
    fn level(&self) -> u16 {
        self.status().configuration.levels().machine
    }

    /// Adds or removes a member, if this node is the leader. Returns when it is done, which may
    /// take as long as the new member needs to copy the data.
    fn change_member(&self, id: NodeId, to: Membership) -> BoxFuture<'_, Result<(), MembershipError>>;

    /// Gives leadership to this node, or to the best one, if this node is the leader. Returns the
    /// new leader.
    fn transfer_leadership(&self, to: Option<NodeId>) -> BoxFuture<'_, Result<NodeId, TransferError>> {
        let _ = to;
        Box::pin(std::future::ready(Err(TransferError::Stopped)))
    }

    /// Tells the node that its state in memory is corrupt, so that it stops serving it.
    fn report_corruption(&self, found: Corruption) {
        let _ = found;
    }

    /// Whether the disk is full, and its last room is kept for commands that remove data. The same
    /// if it is the disks of other nodes, without which nothing can be written.
    fn is_short_of_disk(&self) -> bool {
        false
    }

    /// Whether no majority of the nodes has room on its disk.
    fn is_cluster_short_of_disk(&self) -> bool {
        false
    }

    /// Raises the cluster's feature level to the highest that all members support, if this node is
    /// the leader.
    fn upgrade(&self) -> BoxFuture<'_, Result<Levels, LevelError>> {
        Box::pin(std::future::ready(Err(LevelError::NotRunning)))
    }
}

impl dyn Backend {
    /// The time now, for a view of this node's state. If the time has stepped since, the deadlines
    /// in the view have not moved with it, so this is the view's own time.
    pub(crate) fn clock_ms_for(&self, view: &ReadView) -> u64 {
        let Some(replica) = self.replica() else { return self.clock_ms() };
        let (last_step, applied) = replica.local(|store, applied| (last_clock_step(store), applied));
        clock_ms_for(replica, applied).filter(|_| last_step == last_clock_step(view)).unwrap_or(view.clock_ms())
    }

    /// Like [`Backend::read`], and returns the result of `look`.
    pub(crate) fn with_state<T>(&self, mut look: impl FnMut(&ReadView) -> T) -> T {
        let mut result = None;
        self.read(&mut |state| result = Some(look(state)));
        result.expect("the backend has called the closure")
    }
}

/// This machine's clock, in milliseconds since 1970.
pub fn wall_clock_ms() -> u64 {
    since_1970_ms(SystemTime::now())
}

/// A time of this machine's clock, in milliseconds since 1970.
pub(crate) fn since_1970_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// Makes a request to the program of another node.
pub type MakeCall<'a> = Box<dyn FnOnce() -> Bytes + Send + 'a>;

/// Answers a request from another node.
pub type AnswerCall = Box<dyn Fn(Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>;

/// Why the leader's program has not answered a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallRefused {
    /// It has certainly not received the request: for example, because this node is the leader.
    NotSent,
    /// It may have received the request.
    Unknown,
}

impl From<CallError> for CallRefused {
    fn from(error: CallError) -> CallRefused {
        if error.may_have_arrived() { CallRefused::Unknown } else { CallRefused::NotSent }
    }
}

/// What a node should be in the cluster, with its address for the other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Membership {
    /// Votes as soon as it has the log.
    Voter(String),
    /// Replicates the log, and never votes.
    Learner(String),
    /// Not a member.
    Removed,
}

impl Backend for Replica<Store> {
    fn submit(&self, ops: Vec<Bytes>) -> BoxFuture<'_, Vec<Result<Outcome, WriteError>>> {
        Box::pin(self.write_all(ops))
    }

    fn submit_with_indexes(&self, ops: Vec<Bytes>) -> BoxFuture<'_, Vec<Result<(Outcome, Index), WriteError>>> {
        Box::pin(self.write_all_with_indexes(ops))
    }

    fn barrier(&self) -> BoxFuture<'_, Result<Index, ReadError>> {
        Box::pin(Replica::barrier(self, Consistency::Linearizable))
    }

    fn is_current(&self) -> bool {
        ReplicaExt::is_current(self)
    }

    fn read(&self, look: &mut dyn FnMut(&ReadView)) {
        self.local(|store, _| look(store));
    }

    fn mark(&self) -> BoxFuture<'_, Result<Index, WriteError>> {
        Box::pin(self.marks().add())
    }

    fn unmark(&self, index: Index) -> BoxFuture<'_, Result<(), WriteError>> {
        Box::pin(self.marks().release(index))
    }

    fn marked(&self, index: Index) -> Option<Mark<Store>> {
        self.marks().get(index)
    }

    fn state_hashes(&self) -> Vec<(Index, [u8; 32])> {
        self.marks().hashes()
    }

    fn status(&self) -> ReplicaStatus {
        Replica::status(self)
    }

    fn role(&self) -> Role {
        self.summary().role
    }

    fn stats(&self) -> Stats {
        Replica::stats(self)
    }

    fn founding_mark(&self) -> Option<[u8; 8]> {
        Replica::bootstrap_mark(self)
    }

    fn expiring_count(&self) -> u64 {
        self.local(|store, _| store.expiring_count())
    }

    fn expired_count(&self) -> u64 {
        self.local(|store, _| store.expired_count())
    }

    fn obstacle(&self) -> Option<Obstacle> {
        self.health().obstacle()
    }

    fn durable(&self) -> BoxFuture<'_, Vec<(NodeId, Index)>> {
        Box::pin(ReplicaExt::durable(self))
    }

    fn checkpoint(&self) -> BoxFuture<'_, Result<Index, String>> {
        Box::pin(async { Replica::checkpoint(self).await.map_err(|error| error.to_string()) })
    }

    fn fork(&self) -> Option<(Store, Index)> {
        self.health().try_local(|store, applied| (store.fork(), applied)).ok()
    }

    fn replica(&self) -> Option<&Replica<Store>> {
        Some(self)
    }

    fn backup(&self) -> Option<Backup> {
        let backup = ReplicatedStore::from(self.for_background()).backup();
        (!self.health().is_poisoned()).then_some(backup)
    }

    fn watch_prefix(&self, prefix: &[u8]) -> Option<Watch> {
        Some(ReplicatedStore::from(self.clone()).watch_prefix(prefix))
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        self.local(|store, _| store.next_expiry_ms())
    }

    fn clock_ms(&self) -> u64 {
        Replica::clock_ms(self)
    }

    fn call_leader<'a>(&'a self, request: MakeCall<'a>) -> BoxFuture<'a, Result<Bytes, CallRefused>> {
        Box::pin(async move {
            let summary = self.summary();
            let leader = summary.leader.filter(|_| summary.role != Role::Leader).ok_or(CallRefused::NotSent)?;
            Ok(self.calls().send(leader, request()).await?)
        })
    }

    fn call_node(&self, to: NodeId, request: Bytes) -> BoxFuture<'_, Result<Bytes, CallRefused>> {
        Box::pin(async move { Ok(self.calls().send(to, request).await?) })
    }

    fn serve_calls(&self, answer: AnswerCall) {
        self.calls().serve(move |_, request| answer(request));
    }

    fn change_member(&self, id: NodeId, to: Membership) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            match to {
                Membership::Voter(address) => self.members().add(id, &address).await,
                Membership::Learner(address) => self.members().add_learner(id, &address).await,
                Membership::Removed => self.members().remove(id).await,
            }
        })
    }

    fn transfer_leadership(&self, to: Option<NodeId>) -> BoxFuture<'_, Result<NodeId, TransferError>> {
        Box::pin(async move {
            match to {
                Some(to) => self.members().transfer_leadership(to).await.map(|()| to),
                None => self.members().transfer_to_successor().await,
            }
        })
    }

    fn report_corruption(&self, found: Corruption) {
        self.health().report_corruption(&StateCorruption::new(found));
    }

    fn is_short_of_disk(&self) -> bool {
        self.health().is_short_of_disk()
    }

    fn is_cluster_short_of_disk(&self) -> bool {
        self.health().is_cluster_short_of_disk()
    }

    fn upgrade(&self) -> BoxFuture<'_, Result<Levels, LevelError>> {
        Box::pin(self.members().raise_level())
    }
}
