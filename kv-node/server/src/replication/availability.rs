//! Whether this node can serve, judged over time.
//!
//! ```text
//! obstacle begins: not ready ---- half the write timeout ----> down: clients are disconnected
//! a request fails: probe with reads ---- one takes a second ----> not ready, until one succeeds
//! ```
//!
//! Readiness fails first, so a load balancer sends the disconnected clients to other nodes. An
//! election is too short to disconnect anyone.

use std::future::pending;
use std::mem;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::FutureExt;
use kv_repl::health::Obstacle;
use kv_repl::unstable::ReplicaExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::Replication;

const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than an election.
const DOWN_AFTER_MIN: Duration = Duration::from_secs(1);
const PROBE_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Availability {
    failures: Notify,
    last_failure: Mutex<Option<Instant>>,
    is_timing_out: AtomicBool,
    /// The obstacle, once it has lasted for longer than an election.
    outage: watch::Sender<Option<Obstacle>>,
}

impl Availability {
    /// A request has found no quorum in time.
    pub(crate) fn note_failure(&self) {
        *self.last_failure.lock() = Some(Instant::now());
        self.failures.notify_one();
    }

    /// When that has last happened.
    pub(crate) fn last_failure(&self) -> Option<Instant> {
        *self.last_failure.lock()
    }

    /// Whether reads have not succeeded since then. The node may know no reason.
    pub(crate) fn is_timing_out(&self) -> bool {
        self.is_timing_out.load(Relaxed)
    }

    /// Whether an obstacle has lasted for longer than an election.
    pub(crate) fn is_down(&self) -> bool {
        self.outage.borrow().is_some()
    }

    /// Runs `work` whenever the node goes down, and cancels it when the node is up again. Never
    /// returns.
    pub(crate) async fn while_down<F: Future>(&self, work: impl Fn(Obstacle) -> F) {
        let mut outage = self.outage.subscribe();
        while let Ok(Some(obstacle)) = outage.wait_for(Option::is_some).await.map(|obstacle| *obstacle) {
            tokio::select! {
                biased;
                () = outage.wait_for(Option::is_none).map(drop) => {}
                () = work(obstacle).then(|_| pending()) => {}
            }
        }
    }
}

impl Replication {
    /// Keeps [`Availability`] up to date. Never returns. It needs a task of its own: one that waits
    /// for the state would look like a stall.
    pub(crate) async fn watch_availability(&self) {
        self.stalls.note_working(std::time::Instant::now());
        tokio::join!(self.probe_after_failures(), self.follow_obstacles(), self.prove_catching_up());
    }

    /// Ends a [stall](super::stalls) if the node works again, without waiting for the next look.
    pub(crate) fn end_stall_if_working(&self, now: std::time::Instant) {
        if self.stalls.is_stalled(now) && self.lasting_obstacle().is_none() {
            self.stalls.note_working(now);
        }
    }

    async fn probe_after_failures(&self) {
        let Availability { failures, is_timing_out, .. } = &self.availability;
        loop {
            failures.notified().await;
            while !matches!(timeout(PROBE_TIME_MAX, self.backend.barrier()).await, Ok(Ok(_))) {
                // An obstacle fails readiness by itself, and no longer than it lasts.
                is_timing_out.store(self.lasting_obstacle().is_none() && !self.backend.is_loading(), Relaxed);
                sleep(LOOK_INTERVAL).await;
            }
            is_timing_out.store(false, Relaxed);
        }
    }

    async fn follow_obstacles(&self) {
        // Looks are counted, so a pause of this process does not count.
        let mut lasted = Duration::ZERO;
        loop {
            sleep(LOOK_INTERVAL).await;
            let obstacle = self.lasting_obstacle();
            if obstacle.is_none() {
                self.stalls.note_working(std::time::Instant::now());
            }
            // A node with a full disk does not follow the leader either.
            if self.backend.obstacle().is_some_and(|any| any != Obstacle::CatchingUp) || !self.has_caught_up() {
                self.catch_up.void();
            }

            let Some(replica) = self.backend.replica() else { continue };
            lasted = obstacle.map_or(Duration::ZERO, |_| lasted + LOOK_INTERVAL);
            let obstacle = obstacle.filter(|_| lasted >= DOWN_AFTER_MIN.max(replica.write_timeout() / 2));
            self.availability.outage.send_if_modified(|outage| mem::replace(outage, obstacle) != obstacle);
        }
    }

    /// A node that is catching up serves soon, and one with a full disk says so as Redis does.
    fn lasting_obstacle(&self) -> Option<Obstacle> {
        self.backend.obstacle().filter(|obstacle| !matches!(obstacle, Obstacle::CatchingUp | Obstacle::DiskFull))
    }
}
