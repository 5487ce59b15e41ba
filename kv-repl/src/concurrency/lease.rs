//! A lease, and the task that sends its writes.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::LeaseError;
use super::protocol::{Grant, Next, Session, Write};
use crate::driver::host::monotonic;
use crate::driver::obstacle::Obstacle;
use crate::{ReplicatedStore, StoreError, WriteError};

/// The pause before a failed write is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Tokio's timers stand still while the machine is suspended, so the clock is read this often.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// How long the revocation of a dropped lease may keep its node running.
const REVOKE_AFTER_DROP_WITHIN: Duration = Duration::from_secs(1);

pub(super) type Reply = oneshot::Sender<Result<(), LeaseError>>;

/// Shows that this process is alive and can reach a quorum. It renews itself three times per TTL,
/// on the runtime of its node. Its keys and locks end with it.
///
/// Clones, mutexes and guards are handles to the same lease. Dropping the last one revokes it in
/// the background; if that takes more than a second, its keys are left to expire. The node runs
/// until then, so call `shutdown` before you reopen its directory.
///
/// A lease that is lost stays lost: grant a new one.
///
/// ```
#[doc = include_str!("../doc/store.md")]
/// use kv_repl::concurrency::Lease;
///
/// let lease = Lease::grant(&store, Duration::from_secs(60)).await?;
/// lease.put(b"workers/7", b"10.0.0.7:8080").await?;
/// assert!(store.get(b"workers/7").await?.is_some());
/// lease.revoke().await?;
/// assert_eq!(store.get(b"workers/7").await?, None);
#[doc = include_str!("../doc/store_end.md")]
/// ```
#[derive(Clone)]
pub struct Lease(Arc<RevokeOnDrop>);

struct RevokeOnDrop(Arc<Shared>);

struct Shared {
    store: ReplicatedStore,
    /// The clock is read under this lock, so a lease that one caller saw lapse is never renewed.
    session: Mutex<Session<Reply>>,
    /// Wakes the task: the session has something to write.
    requested: Notify,
    /// Wakes all callers that wait for the loss of the lease or of a key.
    lost: Notify,
    /// Tells the task that the last handle is gone.
    dropped: Notify,
}

impl Lease {
    /// Creates a lease. If this process dies, its keys and locks remain for up to `ttl`. The lease
    /// survives a failover or another outage of about half that time.
    ///
    /// # Errors
    ///
    /// The TTL is out of range, the cluster's feature level is too low, or the write failed.
    /// [`LeaseError::Expired`] if writes take longer than the TTL. A failed write is not retried,
    /// and its outcome may be unknown. Call this again: an unused lease holds nothing, and expires.
    pub async fn grant(store: &ReplicatedStore, ttl: Duration) -> Result<Lease, LeaseError> {
        Grant::check_ttl(ttl)?;
        let give_up_at = monotonic().saturating_add(store.inner.write_timeout);
        let session = loop {
            let grant = Grant::new(RandomState::new().hash_one(monotonic()), ttl, monotonic())?;
            let outcome = match store.write(grant.command()).await {
                Err(WriteError::NoLeader) if store.health().obstacle() == Some(Obstacle::LevelTooLow) => {
                    return Err(LeaseError::LevelTooLow);
                }
                result => result.map_err(StoreError::from)?,
            };
            match grant.answer(outcome, monotonic()) {
                Err(LeaseError::Expired) if monotonic() < give_up_at => {}
                answer => break Mutex::new(answer?),
            }
        };
        let shared = Arc::new(Shared {
            store: store.clone(),
            session,
            requested: Notify::new(),
            lost: Notify::new(),
            dropped: Notify::new(),
        });
        store.inner.runtime.spawn(Keeper(shared.clone()).run());
        Ok(Lease(Arc::new(RevokeOnDrop(shared))))
    }

    /// The TTL, in whole milliseconds.
    pub fn ttl(&self) -> Duration {
        self.shared().session.lock().ttl()
    }

    /// Sets a key that is deleted when the lease ends. If the key is written or deleted in any
    /// other way, it no longer belongs to this lease. Each renewal gives the key a new version.
    ///
    /// The write is retried for as long as the lease lasts, even if this future is dropped.
    ///
    /// # Errors
    ///
    /// The lease is lost or full, the key is too long, or the store is at its memory limit.
    pub async fn put(&self, key: &[u8], value: &[u8]) -> Result<(), LeaseError> {
        let key = Bytes::copy_from_slice(key);
        let value = Bytes::copy_from_slice(value);
        let (admitted, result) = self.request(|session, reply| session.put(key, value, reply));
        admitted?;
        self.result(result).await
    }

    /// Whether the lease certainly exists now.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.certain_until(None).is_ok()
    }

    /// Waits until the lease may be lost, and returns the reason. If renewals fail, that is a tenth
    /// of the TTL before its keys can expire. Cancel safe.
    pub async fn lost(&self) -> LeaseError {
        self.loss_of(None).await
    }

    /// Ends the lease, and deletes its keys in one transaction. Its guards report the loss before
    /// their locks are released. This goes on if the future is dropped, but not for long after the
    /// last handle is.
    ///
    /// # Errors
    ///
    /// The lease was lost before the deletion was confirmed. Its keys expire by themselves.
    pub async fn revoke(&self) -> Result<(), LeaseError> {
        let shared = self.shared();
        shared.revoke();
        loop {
            let lost = shared.lost.notified();
            let ending = shared.session.lock().ending().cloned();
            match ending {
                Some(LeaseError::Revoked) => return Ok(()),
                Some(reason) => return Err(reason),
                None => lost.await,
            }
        }
    }

    fn shared(&self) -> &Shared {
        &self.0.0
    }

    pub(super) fn store(&self) -> &ReplicatedStore {
        &self.shared().store
    }

    /// Until when the lease certainly exists, and this key of it if one is given.
    pub(super) fn certain_until(&self, key: Option<&[u8]>) -> Result<Duration, LeaseError> {
        let session = self.shared().session.lock();
        match key {
            Some(key) => session.key_certain_until(key, monotonic()),
            None => session.certain_until(monotonic()),
        }
    }

    /// Has its own timer, so it does not depend on the task or on the node.
    pub(super) async fn loss_of(&self, key: Option<&[u8]>) -> LeaseError {
        loop {
            let lost = self.shared().lost.notified();
            match self.certain_until(key) {
                Ok(until) => drop(timeout(sleep_towards(until), lost).await),
                Err(reason) => return reason,
            }
        }
    }

    /// Adds a request to the session. Returns the receiver of its result too.
    pub(super) fn request<T>(
        &self,
        add: impl FnOnce(&mut Session<Reply>, Reply) -> T,
    ) -> (T, oneshot::Receiver<Result<(), LeaseError>>) {
        let (reply, result) = oneshot::channel();
        let added = add(&mut self.shared().session.lock(), reply);
        self.shared().requested.notify_one();
        (added, result)
    }

    pub(super) async fn result(&self, result: oneshot::Receiver<Result<(), LeaseError>>) -> Result<(), LeaseError> {
        result.await.unwrap_or_else(|_| Err(self.certain_until(None).err().unwrap_or(LeaseError::KeyRemoved)))
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease").field("ttl", &self.ttl()).field("is_held", &self.is_held()).finish()
    }
}

fn sleep_towards(at: Duration) -> Duration {
    at.saturating_sub(monotonic()).min(SLEEP_MAX)
}

impl Shared {
    fn revoke(&self) {
        self.session.lock().revoke(monotonic());
        self.lost.notify_waiters();
        self.requested.notify_one();
    }
}

impl Drop for RevokeOnDrop {
    fn drop(&mut self) {
        self.0.revoke();
        self.0.dropped.notify_one();
    }
}

/// The task of a lease. The lease ends with it, also if its runtime drops it.
struct Keeper(Arc<Shared>);

impl Keeper {
    async fn run(self) {
        let given_up = async {
            self.0.dropped.notified().await;
            sleep(REVOKE_AFTER_DROP_WITHIN).await;
        };
        tokio::select! {
            biased;
            () = self.write_until_over() => {}
            () = given_up => {}
            _ = self.0.store.stopped() => {}
        }
    }

    async fn write_until_over(&self) {
        loop {
            let next = self.0.session.lock().next(monotonic());
            match next {
                Next::Write(write) => self.attempt(&write).await,
                Next::WaitUntil(at) => drop(timeout(sleep_towards(at), self.0.requested.notified()).await),
                Next::Over => return,
            }
        }
    }

    async fn attempt(&self, write: &Write) {
        let within = write.useful_until.saturating_sub(monotonic());
        let Ok(written) = timeout(within, self.0.store.write(write.command.clone())).await else { return };
        let outcome = match written {
            Ok(outcome) => outcome,
            Err(error) => {
                debug!(%error, "a write of a lease has failed; retrying");
                return sleep(RETRY_PAUSE).await;
            }
        };
        let mut session = self.0.session.lock();
        let detached_count = session.detached_count();
        if let Some((reply, result)) = session.answer(write, outcome, monotonic()) {
            // The caller may be gone; ignore the error.
            let _ = reply.send(result);
        }
        if session.detached_count() > detached_count {
            self.0.lost.notify_waiters();
        }
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        let mut session = self.0.session.lock();
        session.end(LeaseError::Stopped);
        if session.ending() == Some(&LeaseError::Expired) {
            warn!(ttl = ?session.ttl(), "a lease was not renewed in time; its locks and keys are lost");
        }
        self.0.lost.notify_waiters();
    }
}
