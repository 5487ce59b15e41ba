//! A store without replication, for tests of the commands, sessions and server.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use kv_repl::types::{Configuration, Incarnation, Member};
use kv_repl::{Mark, MembershipError, NodeId, PeerStatus, ReadError, ReplicaStatus, Role, Stats, WriteError};
use kv_store::{Backup, EntryId, Index, Outcome, ReadView, Store, Term};
use tokio::sync::Semaphore;

use crate::backend::{Backend, Membership};

/// A backend that applies each op at once to a store in memory.
pub(crate) struct Single {
    state: Mutex<State>,
    /// The errors that every write and read gets, if set.
    refusal: Option<(WriteError, ReadError)>,
    /// Whether it claims to be still reading its data.
    is_loading: bool,
    /// The mark of its cluster; `None` while it belongs to none.
    founding_mark: Mutex<Option<[u8; 8]>>,
    /// Whether its disk is full.
    is_short_of_disk: AtomicBool,
    /// Whether it is a learner.
    is_learner: bool,
    /// Whether it follows a leader, the node with the next id.
    is_follower: bool,
    /// Writes are confirmed while this has a permit.
    confirmations: Semaphore,
    /// The clock that stamps entries. It goes on only by [`Single::advance`].
    clock_ms: AtomicU64,
    id: NodeId,
    replication: [u8; 32],
    /// The last entries that its followers have on disk.
    pub(crate) followers: Mutex<Vec<u64>>,
}

struct State {
    store: Store,
    applied: Index,
    marks: Vec<Mark<Store>>,
    /// How many ops each submit had, and 0 for each barrier.
    calls: Vec<usize>,
}

impl Single {
    pub(crate) fn new() -> Single {
        Single::node(1, [3; 32])
    }

    /// A node with this id, and this hash of the replication state.
    pub(crate) fn node(id: u64, replication: [u8; 32]) -> Single {
        let mut store = Store::new([7; 32]);
        store.set_level(Store::LEVEL_MAX);
        let state = State { store, applied: Index::ZERO, marks: Vec::new(), calls: Vec::new() };
        Single {
            state: Mutex::new(state),
            refusal: None,
            is_loading: false,
            founding_mark: Mutex::new(Some([0; 8])),
            is_short_of_disk: AtomicBool::new(false),
            is_learner: false,
            is_follower: false,
            confirmations: Semaphore::new(1),
            clock_ms: AtomicU64::new(1_000_000),
            id: NodeId::new(id),
            replication,
            followers: Mutex::default(),
        }
    }

    /// A node of a cluster at this feature level of the store.
    pub(crate) fn at_level(level: u16) -> Single {
        let single = Single::new();
        single.state.lock().unwrap().store.set_level(level);
        single
    }

    /// A node that belongs to no cluster, and refuses all writes and reads with these errors.
    pub(crate) fn refusing(write: WriteError, read: ReadError) -> Single {
        Single { refusal: Some((write, read)), ..Single::new() }
    }

    /// A node whose cluster has this mark; `None` for a node that belongs to no cluster yet.
    pub(crate) fn founded(mark: Option<[u8; 8]>) -> Single {
        let single = Single::new();
        single.found(mark);
        single
    }

    pub(crate) fn found(&self, mark: Option<[u8; 8]>) {
        *self.founding_mark.lock().unwrap() = mark;
    }

    /// A node that has not read its data yet.
    pub(crate) fn loading() -> Single {
        Single { is_loading: true, ..Single::new() }
    }

    /// A node whose disk is full.
    pub(crate) fn short_of_disk() -> Single {
        Single { is_short_of_disk: AtomicBool::new(true), ..Single::new() }
    }

    /// A learner.
    pub(crate) fn learner() -> Single {
        Single { is_learner: true, ..Single::new() }
    }

    /// A node whose leader has the client address `10.0.0.2:7002`.
    pub(crate) fn follower() -> Single {
        Single { is_follower: true, ..Single::new() }
    }

    /// A node that confirms no write before [`confirm`](Single::confirm) is called.
    pub(crate) fn unconfirmed() -> Single {
        Single { confirmations: Semaphore::new(0), ..Single::new() }
    }

    /// From now on the disk has room only for commands that remove data.
    pub(crate) fn fill_disk(&self) {
        self.is_short_of_disk.store(true, Relaxed);
    }

    pub(crate) fn confirm(&self) {
        self.confirmations.add_permits(1);
    }

    /// Lets so many milliseconds pass.
    pub(crate) fn advance(&self, by_ms: u64) {
        self.clock_ms.fetch_add(by_ms, Relaxed);
    }

    pub(crate) fn calls(&self) -> Vec<usize> {
        self.state.lock().unwrap().calls.clone()
    }
}

impl Backend for Single {
    fn submit(&self, ops: Vec<Bytes>) -> BoxFuture<'_, Vec<Result<Outcome, WriteError>>> {
        let mut state = self.state.lock().unwrap();
        state.calls.push(ops.len());
        let apply = |op: &Bytes| match self.refusal {
            Some((error, _)) => Err(error),
            None => {
                state.applied = state.applied.next();
                let index = state.applied;
                Ok(state.store.apply(index, self.clock_ms(), op))
            }
        };
        let outcomes = ops.iter().map(apply).collect();
        async {
            let _permit = self.confirmations.acquire().await;
            outcomes
        }
        .boxed()
    }

    fn barrier(&self) -> BoxFuture<'_, Result<Index, ReadError>> {
        let mut state = self.state.lock().unwrap();
        state.calls.push(0);
        let applied = state.applied;
        let answer = self.refusal.map_or(Ok(applied), |(_, error)| Err(error));
        async move { answer }.boxed()
    }

    fn read(&self, look: &mut dyn FnMut(&ReadView)) {
        look(&self.state.lock().unwrap().store);
    }

    fn mark(&self) -> BoxFuture<'_, Result<Index, WriteError>> {
        let mut state = self.state.lock().unwrap();
        state.applied = state.applied.next();
        let (index, view) = (state.applied, state.store.view());
        let (digest, blob_hash) = (view.digest(), self.replication);
        let hash = kv_repl::state_hash(index, &digest, &blob_hash);
        state.marks.push(Mark { index, hash, blob_hash, view });
        async move { Ok(index) }.boxed()
    }

    fn marked(&self, index: Index) -> Option<Mark<Store>> {
        self.state.lock().unwrap().marks.iter().find(|mark| mark.index == index).cloned()
    }

    fn durable(&self) -> BoxFuture<'_, Vec<(NodeId, Index)>> {
        let followers = self.followers.lock().unwrap();
        let others = followers.iter().zip(self.id.get() + 1..).map(|(last, id)| (NodeId::new(id), Index::new(*last)));
        let logs = std::iter::once((self.id, self.state.lock().unwrap().applied)).chain(others).collect();
        async { logs }.boxed()
    }

    fn fork(&self) -> Option<(Store, Index)> {
        let state = self.state.lock().unwrap();
        Some((state.store.fork(), state.applied))
    }

    fn backup(&self) -> Option<Backup> {
        let state = self.state.lock().unwrap();
        Some(Backup::new(state.store.view(), EntryId::new(Term::new(1), state.applied), [1; 32]))
    }

    fn clock_ms(&self) -> u64 {
        self.clock_ms.load(Relaxed)
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        self.state.lock().unwrap().store.next_deadline_ms()
    }

    fn deadlines_count(&self) -> u64 {
        self.state.lock().unwrap().store.deadlines_count()
    }

    fn expired_count(&self) -> u64 {
        self.state.lock().unwrap().store.expired_count()
    }

    fn checkpoint(&self) -> BoxFuture<'_, Result<Index, String>> {
        let applied = self.state.lock().unwrap().applied;
        let written = if self.is_follower { Err("no space left".to_owned()) } else { Ok(applied) };
        async { written }.boxed()
    }

    fn is_short_of_disk(&self) -> bool {
        self.is_short_of_disk.load(Relaxed)
    }

    fn founding_mark(&self) -> Option<[u8; 8]> {
        *self.founding_mark.lock().unwrap()
    }

    fn is_loading(&self) -> bool {
        self.is_loading
    }

    fn status(&self) -> ReplicaStatus {
        let applied = self.state.lock().unwrap().applied;
        let mut status = ReplicaStatus::initial(Member::new(self.id, Incarnation::new(5)));
        (status.role, status.term, status.leader) = (Role::Leader, Term::new(2), Some(self.id));
        (status.last, status.committed, status.applied) = (applied, applied, applied);
        (status.hash_index, status.state_hash) = (applied, [9; 32]);
        status.checkpoint = EntryId::new(Term::new(2), applied);
        if self.refusal.is_none() {
            status.cluster = Some([1; 32]);
            status.configuration = if self.is_learner {
                let voter = Member::new(NodeId::new(2), Incarnation::new(1));
                Configuration::new(vec![voter]).with_learner(status.me).into()
            } else {
                Configuration::new(vec![status.me]).into()
            };
        }
        if self.is_follower {
            let leader = Member::new(NodeId::new(self.id.get() + 1), Incarnation::new(1));
            let mut peer = PeerStatus::initial(leader.id, "10.0.0.2:7102");
            (peer.client_address, peer.connected) = (Some("10.0.0.2:7002".to_owned()), true);
            (status.role, status.leader, status.peers) = (Role::Follower, Some(leader.id), vec![peer]);
            status.configuration = Configuration::new(vec![status.me, leader]).into();
        }
        status
    }

    fn stats(&self) -> Stats {
        let mut stats = Stats::default();
        (stats.log_syncs, stats.log_sync_us_total, stats.log_sync_us_max) = (4, 10, 7);
        (stats.commands_forwarded, stats.commands_forwarded_again) = (5, 1);
        stats
    }

    fn level(&self) -> u16 {
        self.state.lock().unwrap().store.level()
    }

    /// Accepts every change, except that the only voter cannot be removed.
    fn change_member(&self, id: NodeId, to: Membership) -> BoxFuture<'_, Result<(), MembershipError>> {
        let is_last = id == self.id && to == Membership::Removed;
        async move { if is_last { Err(MembershipError::LastVoter { id }) } else { Ok(()) } }.boxed()
    }
}
