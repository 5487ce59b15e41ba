//! What differs for a server within another program, which owns the replica.
//!
//! That program has its own use for calls between nodes, and for the client address in the
//! replica's configuration. So the server's calls have a prefix, and the servers tell each other
//! their addresses with one of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use kv_repl::status::ReplicaStatus;
use kv_repl::unstable::ReplicaExt;
use kv_repl::{NodeId, Replica};
use kv_store::Store;
use parking_lot::Mutex;

use crate::replication::backend::AnswerCall;

const CALL: &[u8] = b"\0kv-node call\0";
/// The caller's address follows, and the answer is that of the other node.
const ADDRESS: &[u8] = b"\0kv-node address\0";
const ADDRESS_TIME_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Embedded {
    pub(super) replica: Replica<Store>,
    address: Bytes,
    addresses: Arc<Mutex<BTreeMap<NodeId, String>>>,
}

impl Embedded {
    /// For a server that clients reach at `address`.
    pub(crate) fn new(replica: Replica<Store>, address: &str) -> Embedded {
        let embedded = Embedded { replica, address: address.to_owned().into(), addresses: Arc::default() };
        let own = embedded.address.clone();
        let addresses = Arc::clone(&embedded.addresses);
        embedded.replica.serve_calls_with_prefix(ADDRESS, move |from, request| {
            addresses.lock().insert(from, String::from_utf8_lossy(&request[ADDRESS.len()..]).into_owned());
            std::future::ready(own.clone()).boxed()
        });
        embedded
    }

    /// Exchanges addresses with the connected peers that run a server.
    pub(crate) async fn exchange_addresses(&self) {
        let request = Bytes::from([ADDRESS, &self.address].concat());
        let exchange = async |peer| {
            // A peer without a server hands the call to its program, which may answer anything.
            let answer = self.replica.calls().send_within(peer, request.clone(), ADDRESS_TIME_MAX).await.ok();
            let address = answer.and_then(|answer| String::from_utf8(answer.into()).ok());
            self.addresses.lock().extend(address.filter(|text| text.contains(':')).map(|address| (peer, address)));
        };
        join_all(self.replica.status().peers.iter().filter(|peer| peer.connected).map(|peer| exchange(peer.id))).await;
    }

    /// The status of the replica, with the addresses of the other servers.
    pub(super) fn status(&self) -> ReplicaStatus {
        let mut status = self.replica.status();
        let addresses = self.addresses.lock();
        status.peers.iter_mut().for_each(|peer| peer.client_address = addresses.get(&peer.id).cloned());
        status
    }

    pub(super) fn wrap_call(request: &[u8]) -> Bytes {
        [CALL, request].concat().into()
    }

    pub(super) fn serve_calls(&self, answer: AnswerCall) {
        self.replica.serve_calls_with_prefix(CALL, move |_, request| answer(request.slice(CALL.len()..)));
    }
}
