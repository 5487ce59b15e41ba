//! Changes a value by compare-and-set, without flooding the log and without starving a node.
//!
//! The callers of one node take turns, so a change takes at most one entry from each node. Among
//! the nodes, a busy leader would win every race, because it learns each result first. So an
//! attempt that loses leaves a *claim*, and the attempt that wins removes its node's claim. A node
//! without a claim waits while others have one.
//!
//! Claims only decide the order. The version of the key makes an update safe, also beside nodes
//! that ignore claims. They are empty keys of the system space:
//!
//! ```text
//! claim := "update:"  the first 16 bytes of the key's SHA-256  node id:u64 (big-endian)
//! ```

use std::time::Duration;

use bytes::Bytes;
use kv_store::transactions::{Compare, Failure, Relation, Target};
use kv_store::{Condition, Expiry, Op, Outcome, Space, Store, StoredValue, Version};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout_at};

use super::{TypedError, TypedStore, stored};
use crate::driver::handle::by_key::FairLock;
use crate::driver::obstacle::Obstacle;
use crate::{Consistency, ReplicatedStore, StoreError, WriteError};

const CLAIM_PREFIX: &[u8] = b"update:";
/// How long the claim of a node that has crashed, or of a cancelled call, can delay the others.
const CLAIM_TTL_MS: u64 = 500;

impl<K: Serialize + DeserializeOwned, V: Serialize + DeserializeOwned> TypedStore<K, V> {
    /// Replaces a value by what `change` makes of it, and returns the new one. `None` stands for an
    /// absent key, and leaves it as it is. If another client changes the key meanwhile, `change` is
    /// called again with its value.
    ///
    /// A key that expires does so when it would have before.
    ///
    /// The updates of one key take turns, within a node and among the nodes. Each takes a read and
    /// a write, so a counter is much faster with [`ReplicatedStore::increment`].
    ///
    /// # Errors
    ///
    /// The call stops waiting and retrying after
    /// [`write_timeout`](crate::ReplicaConfig::write_timeout), with [`StoreError::Contended`]. It
    /// still completes an attempt that it has begun. So the change may have been applied only if
    /// the error is [`WriteError::Unknown`]. See [`TypedError`] for the others.
    pub async fn update(
        &self,
        key: &K,
        mut change: impl FnMut(Option<V>) -> Option<V>,
    ) -> Result<Option<V>, TypedError> {
        let mut turn = Turn::take(&self.store, self.new_key(key)?).await?;
        loop {
            let pair = turn.read().await?;
            let version = pair.as_ref().map_or(Version::default(), |pair| pair.version);
            let before = pair.map(|pair| stored::read(&pair.value)).transpose()?;
            let Some(after) = change(before) else {
                turn.withdraw().await;
                return Ok(None);
            };
            let value = stored::to_vec(&after)?;
            if turn.replace(version, &value).await? {
                return Ok(Some(after));
            }
            if Instant::now() >= turn.deadline {
                return Err(StoreError::Contended.into());
            }
        }
    }
}

/// The right of one caller to update a key through its node.
struct Turn<'a> {
    store: &'a ReplicatedStore,
    key: Vec<u8>,
    /// The prefix of all claims on the key.
    claims: Bytes,
    own_claim: Vec<u8>,
    /// Whether the last read has found this node's claim, which an earlier caller may have left.
    has_claim: bool,
    deadline: Instant,
    _guard: OwnedMutexGuard<()>,
}

impl<'a> Turn<'a> {
    /// Waits for the earlier callers on this node.
    async fn take(store: &'a ReplicatedStore, key: Vec<u8>) -> Result<Self, StoreError> {
        let deadline = Instant::now() + store.inner.write_timeout;
        let claims = Bytes::from([CLAIM_PREFIX, &Sha256::digest(&key)[..16]].concat());
        let own_claim = [&claims[..], &store.inner.me.id.get().to_be_bytes()].concat();

        let Ok(guard) = timeout_at(deadline, store.inner.by_key.get::<FairLock>(&claims).lock_owned()).await else {
            // The earlier callers may have waited for the cluster, and not for each other.
            return Err(match store.health().obstacle() {
                None | Some(Obstacle::CatchingUp) => StoreError::Contended,
                Some(Obstacle::DiskFull) => WriteError::DiskFull.into(),
                Some(_) => WriteError::NoLeader.into(),
            });
        };
        Ok(Turn { store, key, claims, own_claim, has_claim: false, deadline, _guard: guard })
    }

    /// Reads the key, after the nodes that have lost a race for it have written it.
    async fn read(&mut self) -> Result<Option<StoredValue>, StoreError> {
        // The replicated clock can stand still, so the wait does not rely on the claims' expiry.
        let wait_until = self.deadline.min(Instant::now() + Duration::from_millis(CLAIM_TTL_MS));
        loop {
            let look = |state: &Store| {
                let pair = state.get(&self.key).map(|pair| pair.to_stored());
                let system = state.space(Space::SYSTEM);
                let first_claim = system.prefix(&self.claims).next().map(|(claim, _)| claim.to_vec());
                (pair, first_claim, system.get(&self.own_claim).is_some())
            };
            let (pair, first_claim, has_claim) = self.store.read(Consistency::Linearizable, look).await?;
            self.has_claim = has_claim;
            let Some(claim) = first_claim.filter(|_| !has_claim && Instant::now() < wait_until) else {
                return Ok(pair);
            };

            // The claim may have gone since the read, which the tracker would not notice.
            let mut tracker = self.store.track_key(Space::SYSTEM, &claim).with_removals();
            if self.store.health().try_local(|state, _| state.get_in(Space::SYSTEM, &claim).is_some())? {
                let _ = timeout_at(wait_until, tracker.written()).await;
            }
        }
    }

    /// Sets the key if it still has this version, and claims it otherwise. Returns whether it was
    /// set.
    async fn replace(&self, version: Version, value: &[u8]) -> Result<bool, StoreError> {
        let mut then = vec![put(&self.key, value, Expiry::Keep)];
        if self.has_claim {
            then.push(self.removal_of_claim());
        }
        let op = Op::Transaction {
            conditions: vec![Compare { key: &self.key, target: Target::Version(version), relation: Relation::Equal }],
            then,
            otherwise: vec![put(&self.own_claim, b"", Expiry::In(CLAIM_TTL_MS)).in_space(Space::SYSTEM)],
            // An update goes on without a claim, if the memory limit refuses that.
            failure: Failure::GoOn,
        };

        match self.store.apply(&op).await? {
            Outcome::Transaction { held: false, .. } => Ok(false),
            Outcome::Transaction { mut outcomes, .. } => match outcomes.swap_remove(0) {
                Outcome::Done => Ok(true),
                failure => Err(StoreError::Refused(Outcome::Failed { op: 0, outcome: Box::new(failure) })),
            },
            refused => Err(StoreError::Refused(refused)),
        }
    }

    /// Lets the other nodes go on, if this one has a claim that it no longer needs.
    async fn withdraw(&self) {
        if self.has_claim {
            // After an error, the claim expires.
            drop(self.store.apply(&self.removal_of_claim()).await);
        }
    }

    fn removal_of_claim(&self) -> Op<'_> {
        Op::Delete { keys: vec![&self.own_claim] }.in_space(Space::SYSTEM)
    }
}

fn put<'a>(key: &'a [u8], value: &'a [u8], deadline: Expiry) -> Op<'a> {
    Op::Put { key, value, condition: Condition::Always, deadline, want_previous: false }
}
