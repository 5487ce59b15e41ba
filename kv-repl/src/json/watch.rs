//! Watches of a typed collection.

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use kv_store::{KeyChange, StoredValue, Version};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{TypedError, TypedPage, TypedStore, Unreadable, stored};
use crate::driver::error::ChangesError;
use crate::store::{Update, Watch};
use crate::types::Index;
use crate::{Consistency, StoreError};

/// A [`Watch`] whose keys and values have types. This one keeps a copy of a collection up to date:
///
/// ```
#[doc = include_str!("../doc/store.md")]
/// use std::collections::BTreeMap;
///
/// let limits = json::TypedStore::<u32, f64>::new(&store, "limits:");
/// limits.put(&1, &0.5).await?;
/// let (all, mut watch) = limits.all_and_watch().await?;
/// let mut copy = BTreeMap::from_iter(all);
///
/// limits.put(&2, &0.25).await?;
/// for change in watch.next().await.expect("the node runs")?.changes {
///     match change.new {
///         Some(limit) => copy.insert(change.key, limit),
///         None => copy.remove(&change.key),
///     };
/// }
/// assert_eq!(copy, BTreeMap::from([(1, 0.5), (2, 0.25)]));
#[doc = include_str!("../doc/store_end.md")]
/// ```
pub struct TypedWatch<K, V> {
    watch: Watch,
    prefix_bytes: usize,
    types: PhantomData<fn() -> (K, V)>,
}

/// The changes of a collection by one entry of the log.
#[derive(Debug)]
#[non_exhaustive]
pub struct TypedUpdate<K, V> {
    /// The index of the entry. To continue later, [start after it](TypedWatch::after).
    pub index: Index,
    /// The replicated clock at this entry, in milliseconds since 1970.
    pub stamp_ms: u64,
    /// The changes, one for each key, in the order of the keys' JSON.
    pub changes: Vec<TypedChange<K, V>>,
    /// The changes whose key or new value is not of these types.
    pub unreadable: Vec<Unreadable>,
}

/// The change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TypedChange<K, V> {
    /// The key.
    pub key: K,
    /// The value before; `None` if the key was absent, or its value was not of this type.
    pub old: Option<V>,
    /// The value now; `None` if the key was deleted or has expired.
    pub new: Option<V>,
    /// The version now. An absent key has version 0.0, the default.
    pub version: Version,
}

impl<K: DeserializeOwned, V: DeserializeOwned> TypedWatch<K, V> {
    /// Continues after the entry `last`: see [`Watch::after`].
    #[must_use]
    pub fn after(self, last: Index) -> Self {
        TypedWatch { watch: self.watch.after(last), ..self }
    }

    /// Ends the watch when this node cannot serve for this long: see [`Watch::require_leader`].
    #[must_use]
    pub fn require_leader(self, patience: Duration) -> Self {
        TypedWatch { watch: self.watch.require_leader(patience), ..self }
    }

    /// The last entry that this watch covers: see [`Watch::position`].
    pub fn position(&self) -> Index {
        self.watch.position()
    }

    /// Waits for the next update. Returns `None` when the node has stopped, or after an error. If
    /// the future is dropped, no update is lost.
    ///
    /// # Errors
    ///
    /// As for [`Watch::next`]. An unreadable value is no error, and the watch goes on.
    pub async fn next(&mut self) -> Option<Result<TypedUpdate<K, V>, ChangesError>> {
        Some(self.watch.next().await?.map(|update| self.read(update)))
    }

    /// The updates as a [`Stream`](futures::Stream).
    pub fn into_stream(self) -> BoxStream<'static, Result<TypedUpdate<K, V>, ChangesError>>
    where
        K: 'static,
        V: 'static,
    {
        stream::unfold(self, |mut watch| async move { watch.next().await.map(|item| (item, watch)) }).boxed()
    }

    fn read(&self, Update { index, stamp_ms, changes }: Update) -> TypedUpdate<K, V> {
        let mut update = TypedUpdate { index, stamp_ms, changes: Vec::new(), unreadable: Vec::new() };
        for change in changes {
            match self.read_change(&change) {
                Ok(change) => update.changes.push(change),
                Err(error) => update.unreadable.push(Unreadable { key: change.key, error }),
            }
        }
        update
    }

    fn read_change(&self, change: &KeyChange) -> Result<TypedChange<K, V>, serde_json::Error> {
        let value = |pair: &StoredValue| stored::read::<V>(&pair.value);
        Ok(TypedChange {
            key: stored::read(&change.key[self.prefix_bytes..])?,
            old: change.old.as_ref().and_then(|pair| value(pair).ok()),
            new: change.new.as_ref().map(value).transpose()?,
            version: change.new.as_ref().map(|pair| pair.version).unwrap_or_default(),
        })
    }
}

impl<K, V> fmt::Debug for TypedWatch<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.watch.fmt(f)
    }
}

impl<K: Serialize + DeserializeOwned, V: Serialize + DeserializeOwned> TypedStore<K, V> {
    /// Watches the whole collection, from the present state of this node on.
    pub fn watch(&self) -> TypedWatch<K, V> {
        self.typed(self.store.watch_prefix(&self.prefix))
    }

    /// Watches one key, from the present state of this node on.
    ///
    /// # Errors
    ///
    /// The key has no form in JSON.
    pub fn watch_key(&self, key: &K) -> Result<TypedWatch<K, V>, TypedError> {
        Ok(self.typed(self.store.watch_key(&self.key(key)?)))
    }

    /// Returns [all](TypedStore::all) entries, and a watch with exactly the changes after them. See
    /// [`TypedWatch`] for an example.
    ///
    /// # Errors
    ///
    /// As for [`TypedStore::all`].
    pub async fn all_and_watch(&self) -> Result<(Vec<(K, V)>, TypedWatch<K, V>), TypedError> {
        let (all, watch) = self.all_readable_and_watch().await?;
        Ok((all.complete()?, watch))
    }

    /// Like [`TypedStore::all_and_watch`], with the entries of [`TypedStore::all_readable`].
    ///
    /// # Errors
    ///
    /// The store could not be read.
    pub async fn all_readable_and_watch(&self) -> Result<(TypedPage<K, V>, TypedWatch<K, V>), TypedError> {
        // It begins before the state is read, so no change is missing between them.
        let watch = self.watch();
        self.store.barrier(Consistency::Linearizable).await.map_err(StoreError::from)?;
        let (view, applied) =
            self.store.health().try_local(|store, applied| (store.view(), applied)).map_err(StoreError::from)?;
        Ok((self.all_in(&view), watch.after(applied)))
    }

    fn typed(&self, watch: Watch) -> TypedWatch<K, V> {
        TypedWatch { watch, prefix_bytes: self.prefix.len(), types: PhantomData }
    }
}
