//! Notices when another member stops serving its clients, for at-least-once pops.
//!
//! A member that stops says so first. One that is killed, frozen or cut off cannot, and a worker
//! may already be waiting for it to record a job. So a node calls the other members before it
//! deletes a copy, and a member is *lost* if it has served before and does not answer now.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kv_repl::NodeId;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::clients::tickets::ParkingTickets;
use crate::node::calls;
use crate::replication::backend::{Backend, CallRefused};

const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);
/// How often the members are called without a pop, so that an old loss does not seem recent.
const CALL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Members {
    backend: Arc<dyn Backend>,
    tickets: Arc<ParkingTickets>,
    /// The members that serve, each with the number of the connection to it. A member that has
    /// restarted between two calls has another connection.
    serving: Mutex<BTreeMap<NodeId, u64>>,
}

impl Members {
    pub(super) fn new(backend: Arc<dyn Backend>, tickets: Arc<ParkingTickets>) -> Members {
        Members { backend, tickets, serving: Mutex::default() }
    }

    /// Follows all members, for ever.
    pub(super) async fn watch(&self) {
        loop {
            let mut others = self.connected();
            others.retain(|id, _| !self.serving.lock().contains_key(id));
            tokio::join!(self.check_serving(), join_all(others.into_keys().map(|id| self.check(id))));
            sleep(CALL_INTERVAL).await;
        }
    }

    /// Tells the tickets if a member has been lost before this call.
    pub(super) async fn check_serving(&self) {
        let serving: Vec<NodeId> = self.serving.lock().keys().copied().collect();
        join_all(serving.into_iter().map(|id| self.check(id))).await;
    }

    /// Tells the other members that this node stops, and waits until their workers are ready for
    /// it.
    pub(super) async fn announce_stop(&self) {
        join_all(self.connected().into_keys().map(|id| self.call(id, &[calls::STOPPING]))).await;
    }

    async fn check(&self, id: NodeId) {
        let answer = self.call(id, &[calls::HEALTH]).await;
        let connection = self.connected().remove(&id);
        let serves = match answer {
            // A program that runs no server answers with no bytes.
            Ok(answer) => answer.first() != Some(&0),
            // It has too many calls, or takes none yet.
            Err(CallRefused::NotSent) => self.serving.lock().contains_key(&id),
            Err(CallRefused::Unknown) => false,
        };

        let mut serving = self.serving.lock();
        let now = connection.filter(|_| serves);
        let before = match now {
            Some(connection) => serving.insert(id, connection),
            None => serving.remove(&id),
        };
        if before.is_some() && before != now {
            self.tickets.note_lost_member();
        }
    }

    async fn call(&self, id: NodeId, request: &'static [u8]) -> Result<Bytes, CallRefused> {
        let answer = self.backend.call_node(id, Bytes::from_static(request));
        timeout(ANSWER_TIME_MAX, answer).await.unwrap_or(Err(CallRefused::Unknown))
    }

    /// The connected peers, each with the number of the connection to it.
    fn connected(&self) -> BTreeMap<NodeId, u64> {
        let peers = self.backend.status().peers.into_iter();
        peers.filter(|peer| peer.connected).map(|peer| (peer.id, peer.connections_opened)).collect()
    }
}
