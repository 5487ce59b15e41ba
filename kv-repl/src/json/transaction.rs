//! Transactions over typed collections.

use std::sync::Arc;
use std::time::Duration;

use kv_store::collections::{Check, Step};
use kv_store::{Transaction, TransactionOutcome, Version};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{TypedError, TypedStore, stored};
use crate::ReplicatedStore;

/// Conditions, and writes that are executed together if all of them hold. They may concern several
/// collections of one store. [`TypedStore::transact`] of any of these executes the transaction, and
/// also reports a key or value that has no form in JSON.
///
/// ```
#[doc = include_str!("../doc/store.md")]
/// use kv_repl::json::{TypedStore, TypedTransaction};
///
/// let stock = TypedStore::<String, u32>::new(&store, "stock:");
/// let orders = TypedStore::<u64, String>::new(&store, "orders:");
/// let tea = "tea".to_owned();
/// stock.put(&tea, &3).await?;
///
/// let (count, version) = stock.get_versioned(&tea).await?.expect("present");
/// let order = TypedTransaction::new()
///     .if_version(&stock, &tea, version)
///     .if_absent(&orders, &7)
///     .put(&stock, &tea, &(count - 1))
///     .put(&orders, &7, &tea);
/// assert!(orders.transact(order).await?.is_done()); // otherwise read again
#[doc = include_str!("../doc/store_end.md")]
/// ```
#[derive(Debug, Default)]
#[must_use]
pub struct TypedTransaction {
    /// The store of the collections.
    store: Option<ReplicatedStore>,
    steps: Vec<Part>,
    is_strict: bool,
    /// The first step that could not be added.
    error: Option<TypedError>,
}

/// A condition or a write.
#[derive(Debug)]
enum Part {
    Key(Vec<u8>, KeyAction),
    Check(Check),
    Step(Step<()>),
}

/// What a transaction does with a key.
#[derive(Debug)]
enum KeyAction {
    IfVersion(Version),
    IfPresent,
    IfAbsent,
    Put(Vec<u8>),
    PutKeepingTtl(Vec<u8>),
    PutWithTtl(Vec<u8>, Duration),
    Delete,
}

/// Any type that can be a key or a value.
pub trait Stored: Serialize + DeserializeOwned {}

impl<T: Serialize + DeserializeOwned> Stored for T {}

impl TypedTransaction {
    /// A transaction without conditions and writes.
    pub fn new() -> Self {
        TypedTransaction::default()
    }

    /// Makes the transaction fail if a delete or pop finds nothing: see [`Transaction::strict`].
    pub fn strict(mut self) -> Self {
        self.is_strict = true;
        self
    }

    /// Requires that the key has this [version](TypedStore::get_versioned). An absent key has
    /// version 0.0, the default.
    pub fn if_version<K: Stored, V: Stored>(self, collection: &TypedStore<K, V>, key: &K, version: Version) -> Self {
        self.with(collection, key, Ok(KeyAction::IfVersion(version)))
    }

    /// Requires that the key is present.
    pub fn if_present<K: Stored, V: Stored>(self, collection: &TypedStore<K, V>, key: &K) -> Self {
        self.with(collection, key, Ok(KeyAction::IfPresent))
    }

    /// Requires that the key is absent.
    pub fn if_absent<K: Stored, V: Stored>(self, collection: &TypedStore<K, V>, key: &K) -> Self {
        self.with(collection, key, Ok(KeyAction::IfAbsent))
    }

    /// Sets a key, and removes its TTL if it had one.
    pub fn put<K: Stored, V: Stored>(self, collection: &TypedStore<K, V>, key: &K, value: &V) -> Self {
        self.with(collection, key, stored::to_vec(value).map(KeyAction::Put))
    }

    /// Sets a key, which expires when it would have before.
    pub fn put_keeping_ttl<K: Stored, V: Stored>(self, collection: &TypedStore<K, V>, key: &K, value: &V) -> Self {
        self.with(collection, key, stored::to_vec(value).map(KeyAction::PutKeepingTtl))
    }

    /// Sets a key that is absent again after this time.
    pub fn put_with_ttl<K: Stored, V: Stored>(
        self,
        collection: &TypedStore<K, V>,
        key: &K,
        value: &V,
        ttl: Duration,
    ) -> Self {
        self.with(collection, key, stored::to_vec(value).map(|value| KeyAction::PutWithTtl(value, ttl)))
    }

    /// Removes a key.
    pub fn delete<K: Stored, V: Stored>(self, collection: &TypedStore<K, V>, key: &K) -> Self {
        self.with(collection, key, Ok(KeyAction::Delete))
    }

    /// Adds a condition on an element of a [collection](crate::collections), or the
    /// [fence](crate::concurrency::MutexGuard::fence) of a lock.
    pub fn only_if(mut self, check: &Check) -> Self {
        self.steps.push(Part::Check(check.clone()));
        self
    }

    /// Adds a write on a list, a queue or another [collection](crate::collections).
    pub fn step<R>(mut self, step: &Step<R>) -> Self {
        self.steps.push(Part::Step(step.untyped()));
        self
    }

    fn with<K: Stored, V: Stored>(
        mut self,
        collection: &TypedStore<K, V>,
        key: &K,
        step: Result<KeyAction, serde_json::Error>,
    ) -> Self {
        let key = match step {
            Ok(KeyAction::Put(_) | KeyAction::PutKeepingTtl(_) | KeyAction::PutWithTtl(..)) => collection.new_key(key),
            _ => collection.key(key),
        };
        match self.use_store(&collection.store).and_then(|()| Ok((key?, step?))) {
            Ok((key, action)) => self.steps.push(Part::Key(key, action)),
            Err(error) => self.error = self.error.or(Some(error)),
        }
        self
    }

    fn use_store(&mut self, store: &ReplicatedStore) -> Result<(), TypedError> {
        let first = self.store.get_or_insert_with(|| store.clone());
        if Arc::ptr_eq(&first.inner, &store.inner) { Ok(()) } else { Err(TypedError::OtherStore) }
    }

    fn untyped(&self) -> Transaction<'_> {
        let empty = if self.is_strict { Transaction::new().strict() } else { Transaction::new() };
        self.steps.iter().fold(empty, |transaction, part| match part {
            Part::Check(check) => transaction.only_if(check),
            Part::Step(step) => transaction.step(step),
            Part::Key(key, action) => match action {
                KeyAction::IfVersion(version) => transaction.if_version(key, *version),
                KeyAction::IfPresent => transaction.if_present(key),
                KeyAction::IfAbsent => transaction.if_absent(key),
                KeyAction::Put(value) => transaction.put(key, value),
                KeyAction::PutKeepingTtl(value) => transaction.put_keeping_ttl(key, value),
                KeyAction::PutWithTtl(value, ttl) => transaction.put_with_ttl(key, value, *ttl),
                KeyAction::Delete => transaction.delete(key),
            },
        })
    }
}

impl<K, V> TypedStore<K, V> {
    /// Executes a transaction. If a condition does not hold, nothing is written, and the outcome
    /// says which one it is. See [`TypedTransaction`] for an example.
    ///
    /// # Errors
    ///
    /// See [`TypedError`].
    pub async fn transact(&self, mut transaction: TypedTransaction) -> Result<TransactionOutcome, TypedError> {
        transaction.error.take().map_or_else(|| transaction.use_store(&self.store), Err)?;
        Ok(self.store.transact(&transaction.untyped()).await?)
    }
}
