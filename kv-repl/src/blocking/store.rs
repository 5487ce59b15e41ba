//! The calls of a replicated store, for programs without async code.

use std::collections::HashSet;
use std::io::Read;
use std::ops::Deref;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use kv_store::backup::{Backup, BackupSummary};
use kv_store::{
    Condition, Op, Outcome, Page, ReadView, Space, Store, StoredValue, Transaction, TransactionOutcome, Version,
};

use super::Replica;
use super::runtime::Runtime;
use crate::driver::error::ChangesError;
use crate::driver::start::restore::RestoreError;
use crate::store::{KeyTracker, Update};
use crate::types::Index;
use crate::{NodeId, StoreError};

/// A [`ReplicatedStore`](crate::ReplicatedStore) whose calls block. It dereferences to its
/// [`Replica`]. Each call is described at the async one with the same name.
#[derive(Clone, Debug)]
pub struct ReplicatedStore {
    replica: Replica<Store>,
    store: crate::ReplicatedStore,
}

impl From<Replica<Store>> for ReplicatedStore {
    fn from(replica: Replica<Store>) -> Self {
        ReplicatedStore { store: replica.handle().clone().into(), replica }
    }
}

impl Deref for ReplicatedStore {
    type Target = Replica<Store>;

    fn deref(&self) -> &Replica<Store> {
        &self.replica
    }
}

type Result<T> = std::result::Result<T, StoreError>;

#[expect(clippy::missing_errors_doc, reason = "the async calls of the same names document their errors")]
impl ReplicatedStore {
    /// See [`crate::ReplicatedStore::open`].
    pub fn open<T: crate::transport::Transport>(
        config: crate::ReplicaConfig,
        transport: T,
    ) -> std::result::Result<Self, crate::StartError> {
        Ok(Replica::open(config, transport)?.into())
    }

    /// See [`crate::ReplicatedStore::join`].
    pub fn join<T: crate::transport::Transport>(
        config: crate::ReplicaConfig,
        transport: T,
    ) -> std::result::Result<Self, crate::StartError> {
        Ok(Replica::join(config, transport)?.into())
    }

    /// The handle to the same store for async code.
    pub fn store(&self) -> &crate::ReplicatedStore {
        &self.store
    }

    /// See [`crate::ReplicatedStore::get`].
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.wait(self.store.get(key))
    }

    /// See [`crate::ReplicatedStore::get_stored`].
    pub fn get_stored(&self, key: &[u8]) -> Result<Option<StoredValue>> {
        self.wait(self.store.get_stored(key))
    }

    /// See [`crate::ReplicatedStore::put`].
    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<()> {
        self.wait(self.store.put(key, value))
    }

    /// See [`crate::ReplicatedStore::put_if`].
    pub fn put_if(&self, key: &[u8], value: &[u8], condition: Condition<'_>) -> Result<bool> {
        self.wait(self.store.put_if(key, value, condition))
    }

    /// See [`crate::ReplicatedStore::put_versioned`].
    pub fn put_versioned(&self, key: &[u8], value: &[u8]) -> Result<Version> {
        self.wait(self.store.put_versioned(key, value))
    }

    /// See [`crate::ReplicatedStore::put_with_ttl`].
    pub fn put_with_ttl(&self, key: &[u8], value: &[u8], ttl: Duration) -> Result<Version> {
        self.wait(self.store.put_with_ttl(key, value, ttl))
    }

    /// See [`crate::ReplicatedStore::compare_and_set`].
    pub fn compare_and_set(&self, key: &[u8], expected: Version, value: &[u8]) -> Result<Option<Version>> {
        self.wait(self.store.compare_and_set(key, expected, value))
    }

    /// See [`crate::ReplicatedStore::delete`].
    pub fn delete(&self, key: &[u8]) -> Result<bool> {
        self.wait(self.store.delete(key))
    }

    /// See [`crate::ReplicatedStore::delete_prefix`].
    pub fn delete_prefix(&self, prefix: &[u8]) -> Result<u64> {
        self.wait(self.store.delete_prefix(prefix))
    }

    /// See [`crate::ReplicatedStore::increment`].
    pub fn increment(&self, key: &[u8], by: i64) -> Result<i64> {
        self.wait(self.store.increment(key, by))
    }

    /// See [`crate::ReplicatedStore::transact`].
    pub fn transact(&self, transaction: &Transaction<'_>) -> Result<TransactionOutcome> {
        self.wait(self.store.transact(transaction))
    }

    /// See [`crate::ReplicatedStore::scan_prefix`].
    pub fn scan_prefix(&self, prefix: &[u8], from: &[u8], limit: usize) -> Result<Page> {
        self.wait(self.store.scan_prefix(prefix, from, limit))
    }

    /// See [`crate::ReplicatedStore::view`].
    pub fn view(&self) -> Result<ReadView> {
        self.wait(self.store.view())
    }

    /// See [`crate::ReplicatedStore::apply`].
    pub fn apply(&self, op: &Op<'_>) -> Result<Outcome> {
        self.wait(self.store.apply(op))
    }

    /// See [`crate::ReplicatedStore::watch_key`].
    pub fn watch_key(&self, key: &[u8]) -> Watch {
        Watch { watch: self.store.watch_key(key), runtime: self.runtime.clone() }
    }

    /// See [`crate::ReplicatedStore::watch_prefix`].
    pub fn watch_prefix(&self, prefix: &[u8]) -> Watch {
        Watch { watch: self.store.watch_prefix(prefix), runtime: self.runtime.clone() }
    }

    /// See [`crate::ReplicatedStore::watch_prefix_in`].
    pub fn watch_prefix_in(&self, space: Space, prefix: &[u8]) -> Watch {
        Watch { watch: self.store.watch_prefix_in(space, prefix), runtime: self.runtime.clone() }
    }

    /// See [`crate::ReplicatedStore::keep_history`].
    pub fn keep_history(&self) {
        self.store.keep_history();
    }

    /// See [`crate::ReplicatedStore::track_key`].
    pub fn track_key(&self, space: Space, key: &[u8]) -> KeyTracker {
        self.store.track_key(space, key)
    }

    /// See [`crate::ReplicatedStore::may_have_written`].
    pub fn may_have_written(&self, keys: &HashSet<(Space, &[u8])>, last: Index) -> bool {
        self.store.may_have_written(keys, last)
    }

    /// See [`crate::ReplicatedStore::compact`].
    pub fn compact(&self, position: u64, bytes: u32) -> Option<u64> {
        self.store.compact(position, bytes)
    }

    /// See [`crate::ReplicatedStore::backup`].
    pub fn backup(&self) -> Backup {
        self.store.backup()
    }

    /// See [`crate::ReplicatedStore::restore`].
    pub fn restore(
        dir: &Path,
        id: impl Into<NodeId>,
        backup: &mut dyn Read,
    ) -> std::result::Result<BackupSummary, RestoreError> {
        crate::ReplicatedStore::restore(dir, id, backup)
    }
}

/// A [`Watch`](crate::changes::Watch) that is an iterator. Each item waits for the next update.
#[derive(Debug)]
pub struct Watch {
    watch: crate::store::Watch,
    runtime: Runtime,
}

impl Watch {
    /// See [`crate::changes::Watch::after`].
    #[must_use]
    pub fn after(self, last: Index) -> Self {
        Watch { watch: self.watch.after(last), ..self }
    }

    /// See [`crate::changes::Watch::require_leader`].
    #[must_use]
    pub fn require_leader(self, patience: Duration) -> Self {
        Watch { watch: self.watch.require_leader(patience), ..self }
    }

    /// See [`crate::changes::Watch::position`].
    pub fn position(&self) -> Index {
        self.watch.position()
    }
}

impl Iterator for Watch {
    type Item = std::result::Result<Update, ChangesError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.runtime.block_on(self.watch.next())
    }
}
