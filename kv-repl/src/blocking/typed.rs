//! Typed collections, for programs without async code.

use std::ops::Deref;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::ReplicatedStore;
use super::runtime::Runtime;
use crate::driver::error::ChangesError;
use crate::json::{self, TypedError, TypedPage, TypedTransaction, TypedUpdate};
use crate::types::Index;
use crate::{TransactionOutcome, Version};

/// A [`TypedStore`](json::TypedStore) whose calls block. It dereferences to that, so a
/// [`TypedTransaction`] takes it too.
#[derive(Debug)]
pub struct TypedStore<K, V> {
    typed: json::TypedStore<K, V>,
    runtime: Runtime,
}

impl<K, V> Clone for TypedStore<K, V> {
    fn clone(&self) -> Self {
        TypedStore { typed: self.typed.clone(), runtime: self.runtime.clone() }
    }
}

impl<K, V> Deref for TypedStore<K, V> {
    type Target = json::TypedStore<K, V>;

    fn deref(&self) -> &json::TypedStore<K, V> {
        &self.typed
    }
}

#[expect(clippy::missing_errors_doc, reason = "the async calls of the same names document their errors")]
impl<K: Serialize + DeserializeOwned, V: Serialize + DeserializeOwned> TypedStore<K, V> {
    /// See [`json::TypedStore::new`].
    pub fn new(store: &ReplicatedStore, prefix: impl Into<Vec<u8>>) -> Self {
        TypedStore { typed: json::TypedStore::new(store.store(), prefix), runtime: store.runtime.clone() }
    }

    /// See [`json::TypedStore::get`].
    pub fn get(&self, key: &K) -> Result<Option<V>, TypedError> {
        self.runtime.block_on(self.typed.get(key))
    }

    /// See [`json::TypedStore::get_versioned`].
    pub fn get_versioned(&self, key: &K) -> Result<Option<(V, Version)>, TypedError> {
        self.runtime.block_on(self.typed.get_versioned(key))
    }

    /// See [`json::TypedStore::put`].
    pub fn put(&self, key: &K, value: &V) -> Result<(), TypedError> {
        self.runtime.block_on(self.typed.put(key, value))
    }

    /// See [`json::TypedStore::put_with_ttl`].
    pub fn put_with_ttl(&self, key: &K, value: &V, ttl: Duration) -> Result<Version, TypedError> {
        self.runtime.block_on(self.typed.put_with_ttl(key, value, ttl))
    }

    /// See [`json::TypedStore::update`].
    pub fn update(&self, key: &K, change: impl FnMut(Option<V>) -> Option<V>) -> Result<Option<V>, TypedError> {
        self.runtime.block_on(self.typed.update(key, change))
    }

    /// See [`json::TypedStore::delete`].
    pub fn delete(&self, key: &K) -> Result<bool, TypedError> {
        self.runtime.block_on(self.typed.delete(key))
    }

    /// See [`json::TypedStore::transact`].
    pub fn transact(&self, transaction: TypedTransaction) -> Result<TransactionOutcome, TypedError> {
        self.runtime.block_on(self.typed.transact(transaction))
    }

    /// See [`json::TypedStore::all`].
    pub fn all(&self) -> Result<Vec<(K, V)>, TypedError> {
        self.runtime.block_on(self.typed.all())
    }

    /// See [`json::TypedStore::all_readable`].
    pub fn all_readable(&self) -> Result<TypedPage<K, V>, TypedError> {
        self.runtime.block_on(self.typed.all_readable())
    }

    /// See [`json::TypedStore::page`].
    pub fn page(&self, from: Option<&K>, limit: usize) -> Result<TypedPage<K, V>, TypedError> {
        self.runtime.block_on(self.typed.page(from, limit))
    }

    /// See [`json::TypedStore::watch`].
    pub fn watch(&self) -> TypedWatch<K, V> {
        self.blocking(self.typed.watch())
    }

    /// See [`json::TypedStore::watch_key`].
    pub fn watch_key(&self, key: &K) -> Result<TypedWatch<K, V>, TypedError> {
        Ok(self.blocking(self.typed.watch_key(key)?))
    }

    /// See [`json::TypedStore::all_and_watch`].
    #[expect(clippy::type_complexity, reason = "as in the async call")]
    pub fn all_and_watch(&self) -> Result<(Vec<(K, V)>, TypedWatch<K, V>), TypedError> {
        let (all, watch) = self.runtime.block_on(self.typed.all_and_watch())?;
        Ok((all, self.blocking(watch)))
    }

    /// See [`json::TypedStore::all_readable_and_watch`].
    #[expect(clippy::type_complexity, reason = "as in the async call")]
    pub fn all_readable_and_watch(&self) -> Result<(TypedPage<K, V>, TypedWatch<K, V>), TypedError> {
        let (all, watch) = self.runtime.block_on(self.typed.all_readable_and_watch())?;
        Ok((all, self.blocking(watch)))
    }

    fn blocking(&self, watch: json::TypedWatch<K, V>) -> TypedWatch<K, V> {
        TypedWatch { watch, runtime: self.runtime.clone() }
    }
}

/// A [`TypedWatch`](json::TypedWatch) that is an iterator. Each item waits for the next update.
#[derive(Debug)]
pub struct TypedWatch<K, V> {
    watch: json::TypedWatch<K, V>,
    runtime: Runtime,
}

impl<K: DeserializeOwned, V: DeserializeOwned> TypedWatch<K, V> {
    /// See [`json::TypedWatch::after`].
    #[must_use]
    pub fn after(self, last: Index) -> Self {
        TypedWatch { watch: self.watch.after(last), ..self }
    }

    /// See [`json::TypedWatch::require_leader`].
    #[must_use]
    pub fn require_leader(self, patience: Duration) -> Self {
        TypedWatch { watch: self.watch.require_leader(patience), ..self }
    }

    /// See [`json::TypedWatch::position`].
    pub fn position(&self) -> Index {
        self.watch.position()
    }
}

impl<K: DeserializeOwned, V: DeserializeOwned> Iterator for TypedWatch<K, V> {
    type Item = Result<TypedUpdate<K, V>, ChangesError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.runtime.block_on(self.watch.next())
    }
}
