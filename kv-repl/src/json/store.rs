//! A replicated store whose keys and values have types.

use std::marker::PhantomData;
use std::time::Duration;

use kv_store::Version;
use kv_store::collections::StepError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use super::stored;
use crate::{ReplicatedStore, StoreError};

/// A collection in a [`ReplicatedStore`], with keys and values of your own types. Both are stored
/// as JSON, the keys after a prefix that no other collection uses.
///
/// ```
#[doc = include_str!("../doc/store.md")]
/// use kv_repl::json::TypedStore;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Serialize, Deserialize)]
/// struct User {
///     name: String,
///     visits: u64,
/// }
///
/// let users: TypedStore<u32, User> = TypedStore::new(&store, "users:");
/// users.put(&7, &User { name: "Ada".to_owned(), visits: 1 }).await?;
/// // Reads the value, changes it, and writes it if nobody else has changed it since.
/// let visit = |user: Option<User>| user.map(|user| User { visits: user.visits + 1, ..user });
/// assert_eq!(users.update(&7, visit).await?.map(|user| user.visits), Some(2));
/// users.put_with_ttl(&8, &User { name: "Guest".to_owned(), visits: 1 }, Duration::from_secs(3600)).await?;
/// assert_eq!(users.all().await?.len(), 2);
/// assert!(users.get(&9).await?.is_none());
#[doc = include_str!("../doc/store_end.md")]
/// ```
///
/// # Prefixes
///
/// A collection has every key of the store that begins with its prefix. So **no prefix may begin
/// with another one**: the key `1` of `"user2"` is also the key `21` of `"user"`, and the keys of
/// `"user:admin:"` are unreadable ones of `"user:"`. End all prefixes with one separator that they
/// have nowhere else. [`TypedStore::overlaps`] checks two of them.
///
/// # Values
///
/// A value comes back as it was written, and a float with all of its bits. A write is refused if
/// its key or value contains NaN or an infinity, or cannot be read back from its JSON. There
/// are two exceptions:
///
/// - JSON has only one `null`: `Some(None)` and `Some(())` come back as `None`.
/// - The last digit of an `f64` can change if the value also contains serde_json's `RawValue`, or
///   if the program has its feature `arbitrary_precision`.
///
/// A stored value that is not of the type is an error for its own key, and for
/// [`all`](TypedStore::all). Write or delete the key to repair it.
///
/// # Order
///
/// Integer keys are in numeric order. All other keys are in the order of their JSON text, also
/// tuples that contain integers.
///
/// Integers are stored as text too, and put in order when they are read. For that, a node
/// reads each key once, for the first page after its start or after the key was added. Apart from
/// this, the time of a page depends only on its size.
#[derive(Debug)]
pub struct TypedStore<K, V> {
    pub(super) store: ReplicatedStore,
    pub(super) prefix: Vec<u8>,
    types: PhantomData<fn(K) -> V>,
}

/// Why a call of a [`TypedStore`] failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TypedError {
    /// The store could not do it.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A key or value has no form in JSON, or the stored one is not of this type.
    #[error("not a key or value of this type: {0}")]
    Json(#[from] serde_json::Error),
    /// The collections of a transaction do not belong to the same node. Nothing was sent.
    #[error("the collections of a transaction must be made from the same `ReplicatedStore`")]
    OtherStore,
}

impl From<StepError> for TypedError {
    fn from(error: StepError) -> Self {
        TypedError::Store(error.into())
    }
}

impl<K, V> Clone for TypedStore<K, V> {
    fn clone(&self) -> Self {
        TypedStore { store: self.store.clone(), prefix: self.prefix.clone(), types: PhantomData }
    }
}

impl<K: Serialize + DeserializeOwned, V: Serialize + DeserializeOwned> TypedStore<K, V> {
    /// The collection whose keys begin with `prefix`.
    pub fn new(store: &ReplicatedStore, prefix: impl Into<Vec<u8>>) -> Self {
        TypedStore { store: store.clone(), prefix: prefix.into(), types: PhantomData }
    }

    /// Whether the prefix of one collection begins with that of the other, so that they can see and
    /// overwrite each other's keys.
    pub fn overlaps<L, W>(&self, other: &TypedStore<L, W>) -> bool {
        self.prefix.starts_with(&other.prefix) || other.prefix.starts_with(&self.prefix)
    }

    /// The key in the store, for the methods of [`ReplicatedStore`].
    ///
    /// # Errors
    ///
    /// The key has no form in JSON.
    pub fn key(&self, key: &K) -> Result<Vec<u8>, TypedError> {
        let mut whole = self.prefix.clone();
        serde_json::to_writer(&mut whole, key)?;
        Ok(whole)
    }

    /// Like [`TypedStore::key`], for a write: it must be possible to read the key back.
    pub(super) fn new_key(&self, key: &K) -> Result<Vec<u8>, TypedError> {
        Ok([&self.prefix[..], &stored::to_vec(key)?].concat())
    }

    /// The value of a key: see [`ReplicatedStore::get`].
    ///
    /// # Errors
    ///
    /// See [`TypedError`].
    pub async fn get(&self, key: &K) -> Result<Option<V>, TypedError> {
        let json = self.store.get(&self.key(key)?).await?;
        Ok(json.map(|value| stored::read(&value)).transpose()?)
    }

    /// The value of a key with its version, for a
    /// [condition](super::TypedTransaction::if_version).
    ///
    /// # Errors
    ///
    /// See [`TypedError`].
    pub async fn get_versioned(&self, key: &K) -> Result<Option<(V, Version)>, TypedError> {
        let Some(pair) = self.store.get_stored(&self.key(key)?).await? else { return Ok(None) };
        Ok(Some((stored::read(&pair.value)?, pair.version)))
    }

    /// Sets a key: see [`ReplicatedStore::put`].
    ///
    /// # Errors
    ///
    /// See [`TypedError`].
    pub async fn put(&self, key: &K, value: &V) -> Result<(), TypedError> {
        Ok(self.store.put(&self.new_key(key)?, &stored::to_vec(value)?).await?)
    }

    /// Sets a key that is absent again after this time: see [`ReplicatedStore::put_with_ttl`].
    ///
    /// # Errors
    ///
    /// See [`TypedError`].
    pub async fn put_with_ttl(&self, key: &K, value: &V, ttl: Duration) -> Result<Version, TypedError> {
        Ok(self.store.put_with_ttl(&self.new_key(key)?, &stored::to_vec(value)?, ttl).await?)
    }

    /// Removes a key, and returns whether it was present.
    ///
    /// # Errors
    ///
    /// See [`TypedError`].
    pub async fn delete(&self, key: &K) -> Result<bool, TypedError> {
        Ok(self.store.delete(&self.key(key)?).await?)
    }
}
