//! A fair lock: a place in a queue, and the wait until that place is the first.

use bytes::Bytes;
use kv_store::{ReadView, Space, Transaction};

use super::protocol::{Order, Queue, Turn};
use super::{Lease, LeaseError};
use crate::{ReadError, StoreError};
use kv_store::collections::Check;

/// A lock that all nodes of a cluster share by its name. Callers get it in the order in which their
/// requests were committed. The [module](super) has an example.
///
/// It is not reentrant: each call waits for its turn, also among the tasks of one lease.
#[derive(Clone, Debug)]
pub struct Mutex {
    lease: Lease,
    queue: Queue,
}

impl Mutex {
    /// The mutex with this name. It is held and waited for under `lease`.
    pub fn new(lease: &Lease, name: &[u8]) -> Mutex {
        Mutex { lease: lease.clone(), queue: Queue::of_mutex(name) }
    }

    /// Waits for the lock. Dropping the future leaves the queue, so it can be used with a timeout.
    ///
    /// # Errors
    ///
    /// The lease is lost or full, the name is too long, the store is at its memory limit, or the
    /// state of this node has diverged.
    pub async fn lock(&self) -> Result<MutexGuard, LeaseError> {
        MutexGuard::acquire(&self.lease, &self.queue, Bytes::new()).await
    }

    /// Takes the lock unless another caller holds it or has asked for it.
    ///
    /// # Errors
    ///
    /// As for [`Mutex::lock`]. Also if no leader confirmed a read in time.
    pub async fn try_lock(&self) -> Result<Option<MutexGuard>, LeaseError> {
        MutexGuard::try_acquire(&self.lease, &self.queue, Bytes::new()).await
    }
}

/// A held lock. Dropping it releases the lock in the background, on any thread.
#[derive(Debug)]
#[must_use = "the lock is released when the guard is dropped"]
pub struct MutexGuard {
    place: QueueKey,
    token: u64,
}

impl MutexGuard {
    pub(super) async fn acquire(lease: &Lease, queue: &Queue, value: Bytes) -> Result<MutexGuard, LeaseError> {
        let place = QueueKey::enqueue(lease, queue, value).await?;
        let order = lease.store().inner.by_key.get(&Bytes::copy_from_slice(queue.prefix()));
        loop {
            match place.turn(queue, &order)? {
                Turn::First { token } => return Ok(MutexGuard { place, token }),
                Turn::After(predecessor) => place.wait_for_removal(&predecessor).await?,
                Turn::Absent => return Err(LeaseError::KeyRemoved),
            }
        }
    }

    pub(super) async fn try_acquire(
        lease: &Lease,
        queue: &Queue,
        value: Bytes,
    ) -> Result<Option<MutexGuard>, LeaseError> {
        lease.certain_until(None)?;
        if lease.store().view().await?.prefix(queue.prefix()).next().is_some() {
            return Ok(None);
        }
        let place = QueueKey::enqueue(lease, queue, value).await?;
        match place.turn(queue, &SharedOrder::default())? {
            Turn::First { token } => Ok(Some(MutexGuard { place, token })),
            Turn::After(_) => place.leave().await.map(|()| None),
            Turn::Absent => Err(LeaseError::KeyRemoved),
        }
    }

    /// The fencing token. It never changes, and every later holder of this lock has a higher one.
    /// Send it with each request to another system, which must refuse a token below the highest
    /// that it has seen.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// The key that exists for as long as this guard has the lock. Do not write it.
    pub fn key(&self) -> &[u8] {
        &self.place.key
    }

    /// A transaction whose first condition is that this guard still has the lock when the
    /// transaction is applied. That holds whatever the clocks do. Any other store than that of the
    /// lease refuses it.
    pub fn transaction(&self) -> Transaction<'_> {
        Transaction::new().if_present(self.key())
    }

    /// That condition alone, for `only_if` of a [`Transaction`] or of a typed one.
    pub fn fence(&self) -> Check {
        Check::key_present(self.key())
    }

    /// Whether this guard certainly has the lock now.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.place.lease.certain_until(Some(self.key())).is_ok()
    }

    /// Waits until the lock may be lost, and returns the reason. That is before any other caller
    /// can get the lock, unless this process is paused or its clock is slow: the
    /// [token](MutexGuard::token) covers those cases. Cancel safe.
    pub async fn lost(&self) -> LeaseError {
        self.place.lease.loss_of(Some(self.key())).await
    }

    /// Releases the lock, and waits until that is committed.
    ///
    /// # Errors
    ///
    /// The lock was lost before the release was confirmed. It passes on by itself.
    pub async fn unlock(self) -> Result<(), LeaseError> {
        self.place.leave().await
    }

    pub(super) async fn set_value(&self, value: Bytes) -> Result<(), LeaseError> {
        let QueueKey { lease, key, .. } = &self.place;
        let (admitted, result) = lease.request(|session, reply| session.replace(key.clone(), value, reply));
        admitted?;
        lease.result(result).await
    }
}

/// The order of one queue, which all its waiters on a node share.
#[derive(Default)]
struct SharedOrder(parking_lot::Mutex<(u64, Order)>);

impl SharedOrder {
    /// `invalidations_count` is how often the node's state had been found wrong or been replaced
    /// before the view was taken. What an earlier state has shown is not trusted.
    fn turn(&self, queue: &Queue, view: &ReadView, invalidations_count: u64, key: &[u8]) -> Turn {
        let (known_count, order) = &mut *self.0.lock();
        if std::mem::replace(known_count, invalidations_count) != invalidations_count {
            *order = Order::default();
        }
        order.turn(queue, view, key)
    }
}

/// A key in a queue. It is deleted when this is dropped, also if it is still being written.
#[derive(Debug)]
struct QueueKey {
    lease: Lease,
    key: Bytes,
    has_left: bool,
}

impl QueueKey {
    async fn enqueue(lease: &Lease, queue: &Queue, value: Bytes) -> Result<QueueKey, LeaseError> {
        let (key, result) = lease.request(|session, reply| session.enqueue(queue, value, reply));
        let place = QueueKey { lease: lease.clone(), key: key?, has_left: false };
        lease.result(result).await?;
        Ok(place)
    }

    /// Reads this node's own state, which has the key because this node has confirmed its write.
    fn turn(&self, queue: &Queue, order: &SharedOrder) -> Result<Turn, LeaseError> {
        let store = self.lease.store();
        let invalidations_count = store.inner.shared.counters.read().state_invalidations();
        let view = store.health().try_local(|state, _| state.view()).map_err(|_| LeaseError::Stopped)?;
        if store.health().is_diverged() {
            return Err(StoreError::Read(ReadError::Diverged).into());
        }
        let turn = order.turn(queue, &view, invalidations_count, &self.key);
        self.lease.certain_until(Some(&self.key))?;
        Ok(turn)
    }

    /// A tracker needs no history, and also wakes when the node's state is replaced.
    async fn wait_for_removal(&self, key: &[u8]) -> Result<(), LeaseError> {
        let store = self.lease.store();
        let mut tracker = store.track_key(Space::ZERO, key).with_removals();
        while store.health().try_local(|state, _| state.get(key).is_some()) == Ok(true) && !store.health().is_diverged()
        {
            tokio::select! {
                () = tracker.written() => {}
                reason = self.lease.loss_of(Some(&self.key)) => return Err(reason),
            }
        }
        Ok(())
    }

    async fn leave(mut self) -> Result<(), LeaseError> {
        self.has_left = true;
        let ((), result) = self.lease.request(|session, reply| session.remove(self.key.clone(), reply));
        self.lease.result(result).await
    }
}

impl Drop for QueueKey {
    fn drop(&mut self) {
        if !self.has_left {
            self.lease.request(|session, reply| session.remove(self.key.clone(), reply));
        }
    }
}
