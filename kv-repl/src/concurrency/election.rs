//! Leader election: a lock whose holder publishes a value.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use kv_store::{ReadView, Transaction};

use super::protocol::{Order, Queue};
use super::{Lease, LeaseError, MutexGuard};
use crate::store::Watch;
use crate::{Consistency, ReplicatedStore, StoreError};
use kv_store::collections::Check;

/// Chooses one leader among the candidates that campaign under the same name, in the order of their
/// requests. It is independent of which node leads the Raft cluster.
///
/// ```
#[doc = include_str!("../doc/store.md")]
/// use futures::StreamExt;
/// use kv_repl::concurrency::{Election, Lease};
///
/// let election = Election::new(&store, b"scheduler");
/// let mut leaders = election.observe();
/// assert_eq!(leaders.next().await, Some(Ok(None)));
///
/// let lease = Lease::grant(&store, Duration::from_secs(60)).await?;
/// let leadership = election.campaign(&lease, b"10.0.0.7:8080").await?;
/// let leader = leaders.next().await.expect("the node runs")?.expect("there is a leader");
/// assert_eq!((&leader.value[..], leader.token), (&b"10.0.0.7:8080"[..], leadership.token()));
///
/// leadership.resign().await?;
/// assert_eq!(election.leader().await?, None);
#[doc = include_str!("../doc/store_end.md")]
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    store: ReplicatedStore,
    queue: Queue,
}

/// The leader of an [`Election`], as any node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The value of its campaign, or the last one that it has proclaimed.
    pub value: Bytes,
    /// Its [fencing token](Leadership::token).
    pub token: u64,
}

impl Election {
    /// The election with this name. A [`Mutex`](super::Mutex) of the same name is unrelated.
    pub fn new(store: &ReplicatedStore, name: &[u8]) -> Election {
        Election { store: store.clone(), queue: Queue::of_election(name) }
    }

    /// Waits until this candidate is the leader. Observers then see `value`, such as its address.
    /// Dropping the future withdraws the candidate.
    ///
    /// # Errors
    ///
    /// As for [`Mutex::lock`](super::Mutex::lock). Also if the lease is from another node.
    pub async fn campaign(&self, lease: &Lease, value: &[u8]) -> Result<Leadership, LeaseError> {
        self.check_node(lease)?;
        MutexGuard::acquire(lease, &self.queue, Bytes::copy_from_slice(value)).await.map(Leadership)
    }

    /// Leads unless there is another candidate.
    pub(super) async fn try_campaign(&self, lease: &Lease, value: &[u8]) -> Result<Option<Leadership>, LeaseError> {
        self.check_node(lease)?;
        Ok(MutexGuard::try_acquire(lease, &self.queue, Bytes::copy_from_slice(value)).await?.map(Leadership))
    }

    fn check_node(&self, lease: &Lease) -> Result<(), LeaseError> {
        if Arc::ptr_eq(&lease.store().inner, &self.store.inner) { Ok(()) } else { Err(LeaseError::OtherNode) }
    }

    /// The current leader, by a linearizable read. A dead leader is shown until its lease expires.
    ///
    /// # Errors
    ///
    /// As for [`ReplicatedStore::get`].
    pub async fn leader(&self) -> Result<Option<Leader>, StoreError> {
        Ok(self.leader_in(&self.store.view().await?, &mut Order::default()))
    }

    /// The current leader, then each change of the leader or of its value. A slow reader skips to
    /// the newest one. The stream ends when the node stops, or after an error: the node has had no
    /// quorum for two read timeouts, or its state has diverged.
    pub fn observe(&self) -> BoxStream<'static, Result<Option<Leader>, StoreError>> {
        let observer = Observer { election: self.clone(), watch: None, order: Order::default(), reported: None };
        let next = |observer: Option<Observer>| async move {
            let mut observer = observer?;
            let change = observer.next().await?;
            let goes_on = change.is_ok();
            Some((change, goes_on.then_some(observer)))
        };
        stream::unfold(Some(observer), next).fuse().boxed()
    }

    fn leader_in(&self, view: &ReadView, order: &mut Order) -> Option<Leader> {
        order.first(&self.queue, view).map(|pair| Leader { value: pair.value_bytes(), token: pair.created.get() })
    }
}

struct Observer {
    election: Election,
    /// Only says when to read the state again. So a watch that has lost history is simply replaced.
    watch: Option<Watch>,
    order: Order,
    reported: Option<Option<Leader>>,
}

impl Observer {
    async fn next(&mut self) -> Option<Result<Option<Leader>, StoreError>> {
        let Election { store, queue } = &self.election;
        loop {
            let is_watching = match &mut self.watch {
                Some(watch) => watch.next().await?.is_ok(),
                None => false,
            };
            if !is_watching {
                // The state may have been wrong.
                self.order = Order::default();
                self.watch = Some(store.watch_prefix(queue.prefix()).require_leader(store.inner.read_timeout));
                if let Err(error) = store.barrier(Consistency::Linearizable).await {
                    return Some(Err(error.into()));
                }
            }
            let view = store.health().try_local(|state, _| state.view()).ok()?;
            let leader = self.election.leader_in(&view, &mut self.order);
            if self.reported.as_ref() != Some(&leader) {
                self.reported = Some(leader.clone());
                return Some(Ok(leader));
            }
        }
    }
}

/// The win of an [`Election`]. Dropping it resigns in the background.
#[derive(Debug)]
#[must_use = "the leader resigns when this is dropped"]
pub struct Leadership(MutexGuard);

impl Leadership {
    /// The fencing token: see [`MutexGuard::token`].
    pub fn token(&self) -> u64 {
        self.0.token()
    }

    /// A transaction that is executed only while this is the leader: see
    /// [`MutexGuard::transaction`].
    pub fn transaction(&self) -> Transaction<'_> {
        self.0.transaction()
    }

    /// That condition alone: see [`MutexGuard::fence`].
    pub fn fence(&self) -> Check {
        self.0.fence()
    }

    /// Whether this certainly is the leader now.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.0.is_held()
    }

    /// Waits until the leadership may be lost: see [`MutexGuard::lost`].
    pub async fn lost(&self) -> LeaseError {
        self.0.lost().await
    }

    /// Replaces the value that observers see. The token stays the same.
    ///
    /// # Errors
    ///
    /// The leadership is lost, the lease is full, or the store is at its memory limit.
    pub async fn proclaim(&self, value: &[u8]) -> Result<(), LeaseError> {
        self.0.set_value(Bytes::copy_from_slice(value)).await
    }

    /// Lets the next candidate lead, and waits until that is committed.
    ///
    /// # Errors
    ///
    /// As for [`MutexGuard::unlock`].
    pub async fn resign(self) -> Result<(), LeaseError> {
        self.0.unlock().await
    }
}
