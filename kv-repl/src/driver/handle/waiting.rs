//! How long a request waits, and the obstacle that keeps a node from answering it.

use std::pin::Pin;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::replica::Replica;
use crate::driver::obstacle::Obstacle;
use crate::driver::readiness::{LevelRise, NotReady};
use crate::driver::reads::Consistency;
use crate::driver::shared::{CoreView, Stage};
use crate::driver::traits::StateMachine;
use crate::raft::Role;
use crate::types::WAIT_MAX;

/// How long a node that can answer requests waits for the cluster to raise its feature level: if it
/// expects that, and if some members are not connected. The leader may hold the level back.
const LEVEL_EXPECTED_WITHIN: Duration = Duration::from_secs(5);
const LEVEL_POSSIBLE_WITHIN: Duration = Duration::from_secs(2);

/// Most requests are answered within this time. Only the others watch for obstacles.
const ANSWERED_WITHIN: Duration = Duration::from_millis(100);
/// The shortest pause between two checks for an obstacle.
const LOOK_AGAIN_MIN: Duration = Duration::from_millis(10);

impl<S: StateMachine> Replica<S> {
    /// Waits until this node can answer reads and writes: its cluster is bootstrapped and has a
    /// leader, and this node has every write that was confirmed before the call. Call this after
    /// the start, before you let clients in.
    ///
    /// A new cluster raises its [feature level](crate::types::Levels) a moment after it was
    /// bootstrapped. This call waits for that too, so no command of this release is refused then. A
    /// cluster whose level is held back, by a node of the previous release or by
    /// [`ReplicaConfig::raises_level`](crate::ReplicaConfig::raises_level), is ready at that
    /// release's level.
    ///
    /// ```
    #[doc = include_str!("../../doc/ledger.md")]
    #[doc = include_str!("../../doc/node.md")]
    /// node.wait_ready(std::time::Duration::from_secs(60)).await?; // the error says what is missing
    #[doc = include_str!("../../doc/end.md")]
    /// ```
    ///
    /// # Errors
    ///
    /// [`NotReady`] says why the node is not ready within this time. If the node has stopped or was
    /// removed, the call returns at once. Readiness takes a read, for which a time of zero is too
    /// short: [`Health::obstacle`](crate::health::Health::obstacle) answers without waiting.
    pub async fn wait_ready(&self, within: Duration) -> Result<(), NotReady> {
        let started = Instant::now();
        let ready = timeout(within, async {
            let mut stopped = self.inner.shared.stopped.subscribe();
            tokio::select! {
                served = self.until_served() => served,
                _ = stopped.wait_for(Option::is_some) => Err(Obstacle::Stopped),
            }
        });
        let obstacle = match ready.await {
            Ok(Ok(())) => {
                // Without the level it is ready too.
                let _ = timeout(within.saturating_sub(started.elapsed()), self.until_level_rises()).await;
                if !self.inner.shared.lifecycle.has_reached(Stage::Stopped) {
                    return Ok(());
                }
                Obstacle::Stopped
            }
            Ok(Err(obstacle)) => obstacle,
            // A leader may have been found just now, and the state not be up to date.
            Err(_) => self.health().obstacle().unwrap_or(Obstacle::CatchingUp),
        };
        let now = self.inner.host.monotonic();
        let peers = self.inner.shared.peers.lock();
        Err(NotReady::new(obstacle, peers.iter().map(|(id, view)| view.status(*id, now, None)).collect()))
    }

    /// Waits until a read is answered, or until this node knows that it was removed.
    async fn until_served(&self) -> Result<(), Obstacle> {
        let mut cluster = self.inner.cluster.clone();
        if cluster.wait_for(Option::is_some).await.is_err() {
            // The node stops before it has a cluster, and the caller learns that too.
            std::future::pending::<()>().await;
        }
        while self.barrier(Consistency::Linearizable).await.is_err() {
            if self.inner.shared.lifecycle.is(Stage::Removed) {
                return Err(Obstacle::Removed);
            }
            sleep(LOOK_AGAIN_MIN).await;
        }
        Ok(())
    }

    /// Waits until this node has applied the feature level of this release, if the cluster is about
    /// to raise it.
    async fn until_level_rises(&self) {
        let shared = &self.inner.shared;
        let started = Instant::now();
        let mut moved = shared.moved.subscribe();
        let mut stopped = shared.stopped.subscribe();
        loop {
            moved.mark_unchanged();
            let applied = shared.look().configuration().levels();
            if applied.covers(self.inner.levels_known) {
                return;
            }
            let (rise, logged) = {
                let core = shared.core.borrow();
                (core.level_rise, core.configuration.levels())
            };
            let within = match rise {
                LevelRise::Held if applied.covers(logged) => return,
                // It has risen as far as an older member allows, but that is not applied yet.
                LevelRise::Held => LEVEL_EXPECTED_WITHIN,
                LevelRise::Possible => LEVEL_POSSIBLE_WITHIN,
                LevelRise::Expected => LEVEL_EXPECTED_WITHIN,
            };
            tokio::select! {
                _ = moved.changed() => {}
                _ = stopped.wait_for(Option::is_some) => return,
                () = sleep_until(started + within) => return,
            }
        }
    }

    /// Waits while the peers of this node keep it from serving. `None` if it stops meanwhile.
    pub(crate) async fn pass_gate(&self) -> Option<()> {
        if self.inner.gate.is_open() {
            return Some(());
        }
        // In a box, so that the future of each request stays small.
        Box::pin(async {
            let mut stopped = self.inner.shared.stopped.subscribe();
            tokio::select! {
                () = self.inner.gate.opened() => Some(()),
                _ = stopped.wait_for(Option::is_some) => None,
            }
        })
        .await
    }

    /// Gives a request to the event loop, once the gate is open and the queue has room. `None` if
    /// the node stops.
    pub(super) async fn enqueue<T>(&self, queue: &mpsc::Sender<T>, request: T) -> Option<()> {
        if self.inner.gate.is_open()
            && let Ok(place) = queue.try_reserve()
        {
            place.send(request);
            return Some(());
        }
        Box::pin(async move {
            self.pass_gate().await?;
            queue.send(request).await.ok()
        })
        .await
    }

    /// Waits for an answer from `now` until `deadline`. While this node has a lasting obstacle, it
    /// waits only for `hopeless_timeout`, provided that `may_give_up` allows it. A removed node
    /// waits only for answers that can still come.
    pub(crate) async fn unless_hopeless<T>(
        &self,
        now: Instant,
        deadline: Instant,
        mut answer: Pin<&mut impl Future<Output = T>>,
        may_give_up: impl Fn() -> bool,
    ) -> Option<T> {
        let is_removed = self.inner.shared.lifecycle.is(Stage::Removed);
        let patience = if is_removed { Duration::ZERO } else { self.inner.hopeless_timeout.min(ANSWERED_WITHIN) };
        if let Ok(answer) = timeout_at(deadline.min(now + patience), answer.as_mut()).await {
            return Some(answer);
        }

        // In a box, so that the future of each request stays small.
        Box::pin(async {
            tokio::select! {
                biased;
                answer = answer => Some(answer),
                () = sleep_until(deadline) => None,
                () = self.until_hopeless(now, &may_give_up) => None,
                () = self.until_left_behind(&may_give_up) => None,
            }
        })
        .await
    }

    async fn until_hopeless(&self, started: Instant, may_give_up: impl Fn() -> bool) {
        let patience = self.inner.hopeless_timeout.min(WAIT_MAX);
        sleep_until(started + patience).await;
        while !(self.health().obstacle().is_some_and(Obstacle::is_lasting) && may_give_up()) {
            sleep(patience.max(LOOK_AGAIN_MIN)).await;
        }
    }

    /// Waits until this node is removed, and the request may be given up or can get no answer.
    async fn until_left_behind(&self, may_give_up: impl Fn() -> bool) {
        let shared = &self.inner.shared;
        let mut core = shared.core.subscribe();
        loop {
            // A leader that removes itself still commits its entries.
            let may_answer = |core: &CoreView| core.role == Role::Leader || shared.applied() < core.committed;
            let may_answer = core.wait_for(CoreView::is_removed).await.is_ok_and(|core| may_answer(&core));
            if !may_answer || may_give_up() {
                return;
            }
            sleep(LOOK_AGAIN_MIN).await;
        }
    }
}
