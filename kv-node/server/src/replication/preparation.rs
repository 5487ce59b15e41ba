//! Keeps a huge `SUNIONSTORE` and its like from delaying other clients.
//!
//! All later entries wait while an op is applied. So before such an op is submitted, each node
//! [builds its result](Store::prepare) on another thread. A node that has not, or whose sources
//! have changed meanwhile, builds it in apply.
//!
//! ```text
//! call := 17  op
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kv_store::unstable::{OpExt, StoreExt};
use kv_store::{Op, Store};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::Replication;
use crate::node::calls;

/// Combining fewer elements takes only some milliseconds.
const ELEMENTS_COUNT_MIN: u64 = 10_000;
/// A longer op is a large transaction, which is not worth sending twice.
const OP_BYTES_MAX: usize = 64 << 10;
/// A peer may take as long again as this node, and this much more.
const PEER_TIME: Duration = Duration::from_millis(200);
/// A result is kept for three times as long as it took to build, and this much more.
const KEPT_TIME: Duration = Duration::from_secs(1);
/// How often it looks whether apply has taken the result.
const TAKEN_INTERVAL: Duration = Duration::from_millis(2);

/// A permit for each result that a node may build or keep. Each is within the budget of an
/// entry.
pub(crate) struct Preparations(Arc<Semaphore>);

impl Default for Preparations {
    fn default() -> Self {
        Preparations(Arc::new(Semaphore::new(4)))
    }
}

impl Replication {
    /// Only the first op of a batch is prepared, because earlier ones could change its sources.
    pub(crate) fn is_worth_preparing(&self, op: &[u8]) -> bool {
        let is_huge = |op| self.with_store(|store| store.combined_count(&op)) >= Some(ELEMENTS_COUNT_MIN);
        op.len() <= OP_BYTES_MAX && Op::may_combine(op) && Op::decode(op).is_ok_and(is_huge)
    }

    /// Returns when all nodes have built the result of an op, or some take too long.
    pub(crate) async fn prepare_everywhere(&self, op: &Bytes) {
        let call = Bytes::from([&[calls::PREPARE], &op[..]].concat());
        let status = self.backend.status();
        let peers = status.peers.iter().filter(|peer| peer.connected);
        let answers = join_all(peers.map(|peer| self.backend.call_node(peer.id, call.clone())));
        let started = Instant::now();
        let mut here = std::pin::pin!(self.prepare(op.clone()));
        let mut answers = std::pin::pin!(answers);
        tokio::select! {
            () = &mut here => drop(tokio::time::timeout(started.elapsed() + PEER_TIME, answers).await),
            _ = &mut answers => here.await,
        }
    }

    /// Builds the result of an op on this node, and keeps it until apply takes it, or for a while.
    pub(crate) async fn prepare(&self, op: Bytes) {
        let Ok(permit) = Arc::clone(&self.preparations.0).try_acquire_owned() else { return };
        let Some((store, _)) = self.backend.barrier().await.ok().and_then(|_| self.backend.fork()) else { return };
        let started = Instant::now();
        let Ok((prepared, permit)) = spawn_blocking(move || (Store::prepare(&store, &op), permit)).await else {
            return;
        };
        let until = Instant::now() + 3 * started.elapsed() + KEPT_TIME;
        tokio::spawn(async move {
            while !prepared.is_empty() && Instant::now() < until {
                sleep(TAKEN_INTERVAL).await;
            }
            drop((prepared, permit));
        });
    }
}
