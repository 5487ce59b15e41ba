//! Holds clients back until a new cluster is complete. For `kv-node serve`, that is when it has its
//! [level and first settings](crate::node::startup::bootstrap). A program that embeds the server
//! chooses the settings itself, so its clients wait only for the level.
//!
//! Any cluster also holds them back below the floor, which is the previous release's level. So no
//! command has to know an older one.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU8};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use kv_repl::unstable::ReplicaExt;
use kv_store::unstable::LEVEL_FLOOR;
use tokio::time::{sleep, timeout};

use super::rollback::Guard;
use crate::replication::Replication;

const UNFINISHED: &str = "the cluster is still bootstrapping: it needs every node in its --peers list";
const JOINING: &str = "this node is still joining its cluster, which needs a quorum of the other nodes: if this \
     lasts, start those that kv-node status shows as unreachable";
const BELOW_FLOOR: &str = "this node has not applied the feature level of release 0.1.6 yet, which needs a quorum: if \
     this lasts, see kv-node status";

pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(10);
/// How long one call of `wait_ready` may take. It covers the time for which that expects a level.
const READY_TIME_MAX: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(crate) struct Bootstrap {
    /// Whether clients are held back. Every node that begins empty does that, until it knows that
    /// its cluster is complete.
    pub(crate) is_pending: AtomicBool,
    /// Whether this node has learned that its cluster is not complete.
    pub(crate) is_unfinished: AtomicBool,
    /// The first settings in this node's options, as it tells them to the other founders. An
    /// embedded server has none.
    pub(crate) options: OnceLock<Bytes>,
    /// Whether the state was seen at the floor. A level never falls.
    has_floor: AtomicBool,
    /// A [`Guard`], as a number.
    pub(super) rollback_guard: AtomicU8,
}

impl Replication {
    pub fn is_bootstrapping(&self) -> bool {
        self.bootstrap.is_pending.load(Acquire)
    }

    /// Whether clients are held back, because the cluster is new, may have been rolled back, or is
    /// below the floor.
    pub(crate) fn holds_clients(&self) -> bool {
        self.is_bootstrapping() || self.rollback_guard() != Guard::Open || self.is_below_floor()
    }

    /// Whether the replica has yet to apply the floor.
    pub(crate) fn is_below_floor(&self) -> bool {
        if self.bootstrap.has_floor.load(Relaxed) {
            return false;
        }

        // A node that is loading, or has failed, refuses requests for that reason.
        let level =
            self.backend.replica().and_then(|replica| replica.health().try_local(|store, _| store.level()).ok());
        let Some(level) = level else { return false };
        self.bootstrap.has_floor.fetch_or(level >= LEVEL_FLOOR, Relaxed);
        level < LEVEL_FLOOR
    }

    /// Why clients are held back. An emptied node of an old cluster must not call that a new one:
    /// its operator would take the data for lost.
    pub(crate) fn bootstrap_reason(&self) -> &'static str {
        if let Some(reason) = self.hold_reason() {
            return reason;
        }
        if let Some(reason) = self.rollback_reason().filter(|_| !self.is_bootstrapping()) {
            return reason;
        }

        if !self.is_bootstrapping() {
            return BELOW_FLOOR;
        }

        let has_founded = self.backend.replica().is_some_and(|replica| replica.has_bootstrapped());
        if has_founded || self.bootstrap.is_unfinished.load(Acquire) { UNFINISHED } else { JOINING }
    }

    pub(crate) async fn until_serving(&self) {
        while self.holds_clients() {
            sleep(LOOK_INTERVAL).await;
        }
    }

    /// The wait of a request. Without a leader, it gives up as soon as a read would.
    pub(crate) async fn await_bootstrap(&self) {
        let Some(replica) = self.backend.replica() else { return };
        let end = async {
            // No request should wait for an operator.
            while self.holds_clients() && !self.awaits_operator() {
                sleep(LOOK_INTERVAL).await;
            }
        };
        tokio::select! {
            _ = timeout(replica.write_timeout(), end) => {}
            Err(_) = self.backend.barrier() => {}
        }
    }

    /// If another program's replica has yet to apply its first level, this holds clients back at
    /// once. The future lets them in.
    pub(crate) fn hold_until_ready(self: Arc<Self>) -> impl Future<Output = ()> {
        let replica = self.backend.replica().filter(|_| self.bootstrap.options.get().is_none()).cloned();
        if let Some(replica) = &replica {
            let is_new = replica.status().cluster.is_none() || replica.has_bootstrapped();
            self.bootstrap.is_pending.store(is_new && self.is_below_floor(), Release);
        }

        async move {
            let Some(replica) = replica else { return };
            while self.is_bootstrapping() && replica.wait_ready(READY_TIME_MAX).await.is_err() {
                sleep(LOOK_INTERVAL).await;
            }
            self.bootstrap.is_pending.store(false, Release);
        }
    }
}
