//! The backend of a server. It refuses requests while the replica is still reading its data, and
//! passes them on from then on. The replica of an [`Embedded`] server is ready from the start.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use kv_repl::changes::Watch;
use kv_repl::health::Obstacle;
use kv_repl::marks::Mark;
use kv_repl::members::{LevelError, MembershipError, TransferError};
use kv_repl::status::{ReplicaStatus, Stats};
use kv_repl::types::{Incarnation, Levels, Member};
use kv_repl::unstable::ReplicatedStoreExt;
use kv_repl::{NodeId, ReadError, Replica, ReplicatedStore, Role, WriteError};
use kv_store::backup::Backup;
use kv_store::integrity::Corruption;
use kv_store::{Index, Outcome, ReadView, Store};
use parking_lot::Mutex;

use crate::replication::backend::embedded::Embedded;
use crate::replication::backend::{AnswerCall, Backend, CallRefused, MakeCall, Membership, wall_clock_ms};

/// A replica that may not be ready yet.
pub struct ServerBackend {
    id: NodeId,
    /// What reads see meanwhile.
    empty: Store,
    replica: OnceLock<Replica<Store>>,
    /// What answers calls from other nodes, until the replica has it.
    answer: Mutex<Option<AnswerCall>>,
    /// Set if another program owns the replica.
    embedded: Option<Arc<Embedded>>,
}

impl ServerBackend {
    pub fn new(id: NodeId) -> ServerBackend {
        ServerBackend {
            id,
            empty: Store::new([0; 32]),
            replica: OnceLock::new(),
            answer: Mutex::default(),
            embedded: None,
        }
    }

    /// The backend of a server within another program.
    pub(crate) fn embedded(embedded: Arc<Embedded>) -> ServerBackend {
        let replica = embedded.replica.clone();
        let id = replica.status().me.id;
        ServerBackend { replica: OnceLock::from(replica), embedded: Some(embedded), ..ServerBackend::new(id) }
    }

    /// Passes all further requests on to `replica`.
    pub fn set_ready(&self, replica: Replica<Store>) {
        replica.allow_block_in_place();
        ReplicatedStore::from(replica.clone()).keep_messages(super::kept_messages_bytes_max());
        let mut answer = self.answer.lock();
        if let Some(answer) = answer.take() {
            Backend::serve_calls(&replica, answer);
        }
        assert!(self.replica.set(replica).is_ok(), "a node starts once");
    }

    /// Calls the replica, or returns `missing()` if it is not ready yet.
    fn or<'a, T: Send + 'a>(
        &'a self,
        ask: impl FnOnce(&'a Replica<Store>) -> BoxFuture<'a, T>,
        missing: impl FnOnce() -> T,
    ) -> BoxFuture<'a, T> {
        match self.replica.get() {
            Some(replica) => ask(replica),
            None => std::future::ready(missing()).boxed(),
        }
    }
}

impl Backend for ServerBackend {
    fn submit(&self, ops: Vec<Bytes>) -> BoxFuture<'_, Vec<Result<Outcome, WriteError>>> {
        let count = ops.len();
        self.or(|replica| replica.write_all(ops).boxed(), || vec![Err(WriteError::NoLeader); count])
    }

    fn submit_with_indexes(&self, ops: Vec<Bytes>) -> BoxFuture<'_, Vec<Result<(Outcome, Index), WriteError>>> {
        let count = ops.len();
        self.or(|replica| replica.write_all_with_indexes(ops).boxed(), || vec![Err(WriteError::NoLeader); count])
    }

    fn barrier(&self) -> BoxFuture<'_, Result<Index, ReadError>> {
        self.or(Backend::barrier, || Err(ReadError::NoLeader))
    }

    fn read(&self, look: &mut dyn FnMut(&ReadView)) {
        match self.replica.get() {
            Some(replica) => Backend::read(replica, look),
            None => look(&self.empty),
        }
    }

    fn mark(&self) -> BoxFuture<'_, Result<Index, WriteError>> {
        self.or(Backend::mark, || Err(WriteError::NoLeader))
    }

    fn unmark(&self, index: Index) -> BoxFuture<'_, Result<(), WriteError>> {
        self.or(|replica| Backend::unmark(replica, index), || Err(WriteError::NoLeader))
    }

    fn marked(&self, index: Index) -> Option<Mark<Store>> {
        Backend::marked(self.replica.get()?, index)
    }

    fn state_hashes(&self) -> Vec<(Index, [u8; 32])> {
        self.replica.get().map(Backend::state_hashes).unwrap_or_default()
    }

    fn status(&self) -> ReplicaStatus {
        match (&self.embedded, self.replica.get()) {
            (Some(embedded), _) => embedded.status(),
            (None, Some(replica)) => replica.status(),
            (None, None) => ReplicaStatus::initial(Member::new(self.id, Incarnation::new(0))),
        }
    }

    fn role(&self) -> Role {
        self.replica.get().map_or(Role::Follower, Backend::role)
    }

    fn stats(&self) -> Stats {
        self.replica.get().map(Backend::stats).unwrap_or_default()
    }

    fn expiring_count(&self) -> u64 {
        self.replica.get().map_or(0, Backend::expiring_count)
    }

    fn expired_count(&self) -> u64 {
        self.replica.get().map_or(0, Backend::expired_count)
    }

    fn obstacle(&self) -> Option<Obstacle> {
        Backend::obstacle(self.replica.get()?)
    }

    fn founding_mark(&self) -> Option<[u8; 8]> {
        Backend::founding_mark(self.replica.get()?)
    }

    fn is_loading(&self) -> bool {
        self.replica.get().is_none()
    }

    fn durable(&self) -> BoxFuture<'_, Vec<(NodeId, Index)>> {
        self.or(Backend::durable, Vec::new)
    }

    fn checkpoint(&self) -> BoxFuture<'_, Result<Index, String>> {
        self.or(Backend::checkpoint, || Err("this node is still loading its data".to_owned()))
    }

    fn fork(&self) -> Option<(Store, Index)> {
        Backend::fork(self.replica.get()?)
    }

    fn replica(&self) -> Option<&Replica<Store>> {
        self.replica.get()
    }

    fn backup(&self) -> Option<Backup> {
        Backend::backup(self.replica.get()?)
    }

    fn watch_prefix(&self, prefix: &[u8]) -> Option<Watch> {
        Backend::watch_prefix(self.replica.get()?, prefix)
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        Backend::next_deadline_ms(self.replica.get()?)
    }

    fn clock_ms(&self) -> u64 {
        self.replica.get().map_or_else(wall_clock_ms, Backend::clock_ms)
    }

    fn call_leader<'a>(&'a self, request: MakeCall<'a>) -> BoxFuture<'a, Result<Bytes, CallRefused>> {
        let request: MakeCall<'a> =
            if self.embedded.is_some() { Box::new(|| Embedded::wrap_call(&request())) } else { request };
        self.or(|replica| replica.call_leader(request), || Err(CallRefused::NotSent))
    }

    fn call_node(&self, to: NodeId, request: Bytes) -> BoxFuture<'_, Result<Bytes, CallRefused>> {
        self.or(|replica| replica.call_node(to, self.wrap_call(request)), || Err(CallRefused::NotSent))
    }

    fn wrap_call(&self, request: Bytes) -> Bytes {
        if self.embedded.is_some() { Embedded::wrap_call(&request) } else { request }
    }

    fn serve_calls(&self, answer: AnswerCall) {
        let mut waiting = self.answer.lock();
        match (&self.embedded, self.replica.get()) {
            (Some(embedded), _) => embedded.serve_calls(answer),
            (None, Some(replica)) => Backend::serve_calls(replica, answer),
            (None, None) => *waiting = Some(answer),
        }
    }

    fn change_member(&self, id: NodeId, to: Membership) -> BoxFuture<'_, Result<(), MembershipError>> {
        self.or(|replica| replica.change_member(id, to), || Err(MembershipError::Stopped))
    }

    fn transfer_leadership(&self, to: Option<NodeId>) -> BoxFuture<'_, Result<NodeId, TransferError>> {
        self.or(|replica| Backend::transfer_leadership(replica, to), || Err(TransferError::Stopped))
    }

    fn is_current(&self) -> bool {
        self.replica.get().is_some_and(Backend::is_current)
    }

    fn report_corruption(&self, found: Corruption) {
        if let Some(replica) = self.replica.get() {
            Backend::report_corruption(replica, found);
        }
    }

    fn is_short_of_disk(&self) -> bool {
        self.replica.get().is_some_and(Backend::is_short_of_disk)
    }

    fn is_cluster_short_of_disk(&self) -> bool {
        self.replica.get().is_some_and(Backend::is_cluster_short_of_disk)
    }

    fn upgrade(&self) -> BoxFuture<'_, Result<Levels, LevelError>> {
        self.or(Backend::upgrade, || Err(LevelError::NotRunning))
    }
}
