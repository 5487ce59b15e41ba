//! The backend of a server within another program, which owns the replica.
//!
//! That program has its own use for calls between nodes, and for the client address in the
//! replica's configuration. So the server's calls have a prefix, and the servers tell each other
//! their addresses with one of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use kv_repl::types::Levels;
use kv_repl::{
    LevelError, Mark, MembershipError, NodeId, Obstacle, ReadError, Replica, ReplicaStatus, Role, Stats, TransferError,
    Watch, WriteError,
};
use kv_store::{Backup, Corruption, Index, Outcome, ReadView, Store};
use parking_lot::Mutex;

use crate::backend::{AnswerCall, Backend, CallRefused, MakeCall, Membership};

const CALL: &[u8] = b"\0kv-node call\0";
/// The caller's address follows, and the answer is that of the other node.
const ADDRESS: &[u8] = b"\0kv-node address\0";
const ADDRESS_TIME_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Embedded {
    replica: Replica<Store>,
    address: Bytes,
    addresses: Arc<Mutex<BTreeMap<NodeId, String>>>,
}

impl Embedded {
    /// The backend of a server that clients reach at `address`.
    pub(crate) fn new(replica: Replica<Store>, address: &str) -> Embedded {
        let backend = Embedded { replica, address: address.to_owned().into(), addresses: Arc::default() };
        let (own, addresses) = (backend.address.clone(), Arc::clone(&backend.addresses));
        backend.replica.serve_calls_with_prefix(ADDRESS, move |from, request| {
            addresses.lock().insert(from, String::from_utf8_lossy(&request[ADDRESS.len()..]).into_owned());
            std::future::ready(own.clone()).boxed()
        });
        backend
    }

    /// Exchanges addresses with the connected peers that run a server.
    pub(crate) async fn exchange_addresses(&self) {
        let request = Bytes::from([ADDRESS, &self.address].concat());
        let exchange = async |peer| {
            // An older release hands the call to its program, which may answer anything.
            let answer = self.replica.call_within(peer, request.clone(), ADDRESS_TIME_MAX).await.ok();
            let address = answer.and_then(|answer| String::from_utf8(answer.into()).ok());
            self.addresses.lock().extend(address.filter(|text| text.contains(':')).map(|address| (peer, address)));
        };
        join_all(self.replica.status().peers.iter().filter(|peer| peer.connected).map(|peer| exchange(peer.id))).await;
    }
}

impl Backend for Embedded {
    fn status(&self) -> ReplicaStatus {
        let (mut status, addresses) = (self.replica.status(), self.addresses.lock());
        status.peers.iter_mut().for_each(|peer| peer.client_address = addresses.get(&peer.id).cloned());
        status
    }

    fn call_leader<'a>(&'a self, request: MakeCall<'a>) -> BoxFuture<'a, Result<Bytes, CallRefused>> {
        self.replica.call_leader(Box::new(|| self.wrap_call(request())))
    }

    fn call_node(&self, to: NodeId, request: Bytes) -> BoxFuture<'_, Result<Bytes, CallRefused>> {
        self.replica.call_node(to, self.wrap_call(request))
    }

    fn wrap_call(&self, request: Bytes) -> Bytes {
        [CALL, &request].concat().into()
    }

    fn serve_calls(&self, answer: AnswerCall) {
        self.replica.serve_calls_with_prefix(CALL, move |_, request| answer(request.slice(CALL.len()..)));
    }

    fn submit(&self, ops: Vec<Bytes>) -> BoxFuture<'_, Vec<Result<Outcome, WriteError>>> {
        Backend::submit(&self.replica, ops)
    }

    fn submit_with_indexes(&self, ops: Vec<Bytes>) -> BoxFuture<'_, Vec<Result<(Outcome, Index), WriteError>>> {
        Backend::submit_with_indexes(&self.replica, ops)
    }

    fn barrier(&self) -> BoxFuture<'_, Result<Index, ReadError>> {
        Backend::barrier(&self.replica)
    }

    fn is_current(&self) -> bool {
        Backend::is_current(&self.replica)
    }

    fn read(&self, look: &mut dyn FnMut(&ReadView)) {
        Backend::read(&self.replica, look)
    }

    fn mark(&self) -> BoxFuture<'_, Result<Index, WriteError>> {
        Backend::mark(&self.replica)
    }

    fn unmark(&self, index: Index) -> BoxFuture<'_, Result<(), WriteError>> {
        Backend::unmark(&self.replica, index)
    }

    fn marked(&self, index: Index) -> Option<Mark<Store>> {
        Backend::marked(&self.replica, index)
    }

    fn state_hashes(&self) -> Vec<(Index, [u8; 32])> {
        Backend::state_hashes(&self.replica)
    }

    fn role(&self) -> Role {
        Backend::role(&self.replica)
    }

    fn stats(&self) -> Stats {
        Backend::stats(&self.replica)
    }

    fn founding_mark(&self) -> Option<[u8; 8]> {
        Backend::founding_mark(&self.replica)
    }

    fn expiring_count(&self) -> u64 {
        Backend::expiring_count(&self.replica)
    }

    fn expired_count(&self) -> u64 {
        Backend::expired_count(&self.replica)
    }

    fn obstacle(&self) -> Option<Obstacle> {
        Backend::obstacle(&self.replica)
    }

    fn durable(&self) -> BoxFuture<'_, Vec<(NodeId, Index)>> {
        Backend::durable(&self.replica)
    }

    fn checkpoint(&self) -> BoxFuture<'_, Result<Index, String>> {
        Backend::checkpoint(&self.replica)
    }

    fn fork(&self) -> Option<(Store, Index)> {
        Backend::fork(&self.replica)
    }

    fn replica(&self) -> Option<&Replica<Store>> {
        Backend::replica(&self.replica)
    }

    fn backup(&self) -> Option<Backup> {
        Backend::backup(&self.replica)
    }

    fn watch_prefix(&self, prefix: &[u8]) -> Option<Watch> {
        Backend::watch_prefix(&self.replica, prefix)
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        Backend::next_deadline_ms(&self.replica)
    }

    fn clock_ms(&self) -> u64 {
        Backend::clock_ms(&self.replica)
    }

    fn change_member(&self, id: NodeId, to: Membership) -> BoxFuture<'_, Result<(), MembershipError>> {
        Backend::change_member(&self.replica, id, to)
    }

    fn transfer_leadership(&self, to: Option<NodeId>) -> BoxFuture<'_, Result<NodeId, TransferError>> {
        Backend::transfer_leadership(&self.replica, to)
    }

    fn report_corruption(&self, found: Corruption) {
        Backend::report_corruption(&self.replica, found)
    }

    fn is_short_of_disk(&self) -> bool {
        Backend::is_short_of_disk(&self.replica)
    }

    fn is_cluster_short_of_disk(&self) -> bool {
        Backend::is_cluster_short_of_disk(&self.replica)
    }

    fn upgrade(&self) -> BoxFuture<'_, Result<Levels, LevelError>> {
        Backend::upgrade(&self.replica)
    }
}
