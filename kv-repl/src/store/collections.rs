//! Runs the calls of collection handles on a replicated store.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use kv_store::ReadView;
use kv_store::Space;
use kv_store::collections::{Attempt, Reader, Runner, Step, StepError, Wait};
use tokio::time::{Instant, sleep, timeout};

use super::{Channel, ReplicatedStore, StoreError};
use crate::driver::error::ReadError;
use crate::driver::handle::by_key::FairLock;

/// A waiting call reads again after this time. So it fails on a node that is cut off, whose state
/// never changes.
const SLEEP_MAX: Duration = Duration::from_secs(5);
/// The same while a test sets the time, which can jump.
const MANUAL_SLEEP_MAX: Duration = Duration::from_millis(10);

impl ReplicatedStore {
    kv_store::collection_accessors!();

    /// The Pub/Sub channel with this name.
    pub fn channel(&self, name: impl AsRef<[u8]>) -> Channel<Self> {
        Channel::new(self.clone(), name.as_ref())
    }

    async fn execute<R>(&self, step: Step<R>) -> Result<R, StoreError> {
        if let Some(required) = step.store()
            && self.store_id(|store| store != required).await? != required
        {
            return Ok(step.refusal()?);
        }
        let (command, _) = step.command()?;
        Ok(step.result(self.replica.write(command).await?)?)
    }

    async fn attempt_until<R>(&self, wait: Wait<R>) -> Result<Option<R>, StoreError> {
        // A tracker begins before a read, so it notices every write after that. A call in a line
        // gets one only with its turn, because each write of the key visits all its trackers.
        let track = || self.track_key(Space::ZERO, &wait.key);
        let mut tracker = (wait.line.is_none() && !wait.timeout.is_zero()).then(track);
        let sleep_max = if self.inner.shared.time.manual_ms().is_some() { MANUAL_SLEEP_MAX } else { SLEEP_MAX };
        let started = Instant::now();
        let mut has_missed = false;
        let mut _turn = None;
        loop {
            let attempt = (wait.attempt)(&self.view().await?, self.clock_ms())?;
            let left = wait.timeout.saturating_sub(started.elapsed());
            match (attempt, tracker.as_mut()) {
                (Attempt::Ready(result), _) => return Ok(Some(result)),
                (Attempt::Prepare(step), _) => self.execute(step).await?,
                (Attempt::Run(step), _) => match self.execute(step).await? {
                    None if !left.is_zero() && has_missed => sleep(Wait::<R>::PAUSE).await,
                    None if !left.is_zero() => has_missed = true,
                    result => return Ok(result),
                },
                (Attempt::Sleep(_), _) if left.is_zero() => return Ok(None),
                // Otherwise each new element would make all of them write to the log.
                (Attempt::Sleep(_), None) => {
                    let name = [&wait.key[..], &wait.line.unwrap_or(0).to_be_bytes()].concat().into();
                    if let Ok(first) = timeout(left, self.inner.by_key.get::<FairLock>(&name).lock_owned()).await {
                        _turn = Some(first);
                        tracker = Some(track());
                    }
                }
                (Attempt::Sleep(time), Some(tracker)) => {
                    has_missed = false;
                    tokio::select! {
                        _ = timeout(time.min(left).min(sleep_max), tracker.written()) => {}
                        _ = self.stopped() => return Err(ReadError::Stopped.into()),
                    }
                }
            }
        }
    }
}

impl Runner for ReplicatedStore {
    type Output<R: Send + 'static> = BoxFuture<'static, Result<R, StoreError>>;

    fn run_step<R: Send + 'static>(&self, step: Result<Step<R>, StepError>) -> Self::Output<R> {
        let store = self.clone();
        async move { store.execute(step?).await }.boxed()
    }
}

impl Reader for ReplicatedStore {
    fn run_read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&ReadView) -> Result<R, StepError> + Send + 'static,
    ) -> Self::Output<R> {
        let store = self.clone();
        async move { Ok(read(&store.view().await?)?) }.boxed()
    }

    fn run_wait<R: Send + 'static>(&self, wait: Wait<R>) -> Self::Output<Option<R>> {
        let store = self.clone();
        async move { store.attempt_until(wait).await }.boxed()
    }
}
