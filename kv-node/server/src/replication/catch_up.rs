//! Whether this node has caught up with the leader, which readiness requires.
//!
//! The number of entries that a node lacks says little, because they may be large. The proof is a
//! linearizable read that completes within the normal timeout. The node needs a new one after it
//! has started, [stalled](super::stalls), or received a part of a checkpoint, and after an obstacle
//! that a periodic look has seen. Nothing else voids a proof, so a node stays ready under load, and
//! is usually ready again as soon as a hand-over ends.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::Replication;
use super::stalls::Moment;

const RETRY_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct CatchUp {
    /// `None` while the node needs a proof.
    proof: Mutex<Option<Proof>>,
    voided: Notify,
}

#[derive(Clone, Copy, Default)]
struct Proof {
    /// When the read completed.
    at: Moment,
    /// The result of [`Replication::checkpoint_progress`] at that time.
    checkpoint_progress: u64,
}

impl CatchUp {
    /// A node that never listens for clients makes no proofs, so only one that is loading begins
    /// without one.
    pub(super) fn new(is_loading: bool) -> CatchUp {
        CatchUp { proof: Mutex::new((!is_loading).then(Proof::default)), voided: Notify::new() }
    }

    /// Makes the node prove again that it has caught up.
    pub(super) fn void(&self) {
        if self.proof.lock().take().is_some() {
            self.voided.notify_one();
        }
    }
}

impl Replication {
    pub(crate) fn has_caught_up(&self) -> bool {
        let Some(proof) = *self.catch_up.proof.lock() else { return false };
        !self.stalls.has_stalled_since(proof.at, Instant::now())
            && proof.checkpoint_progress == self.checkpoint_progress()
    }

    /// Makes a proof at the start, and whenever the last one is void. Never returns.
    pub(super) async fn prove_catching_up(&self) {
        loop {
            *self.catch_up.proof.lock() = None;
            while !self.read_without_stall().await {
                sleep(RETRY_PAUSE).await;
            }

            let now = Instant::now();
            let proof = Proof { at: self.stalls.moment(now), checkpoint_progress: self.checkpoint_progress() };
            *self.catch_up.proof.lock() = Some(proof);
            self.catch_up.voided.notified().await;
        }
    }

    /// Whether a read succeeds. One that a stall has interrupted may be of an old state, and is
    /// made again.
    async fn read_without_stall(&self) -> bool {
        loop {
            let began = self.stalls.moment(Instant::now());
            if self.backend.barrier().await.is_err() {
                return false;
            }
            self.stalls.note_working(Instant::now());
            if !self.stalls.has_stall_ended_since(began) {
                return true;
            }
        }
    }

    /// A number that grows while this node receives a checkpoint.
    fn checkpoint_progress(&self) -> u64 {
        let Some(replica) = self.backend.replica() else { return 0 };
        let stats = replica.stats();
        stats.checkpoint_bytes_received + stats.checkpoint_bytes_reused
    }
}
