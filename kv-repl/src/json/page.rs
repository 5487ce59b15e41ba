//! Reads the entries of a typed collection: all at once, or page by page.

use bytes::Bytes;
use kv_store::ReadView;
use kv_store::limits::PAGE_BYTES_MAX;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::order::Collection;
use super::{TypedError, TypedStore, stored};

/// Consecutive entries of a collection: see [`TypedStore::page`].
#[derive(Debug)]
#[non_exhaustive]
pub struct TypedPage<K, V> {
    /// The keys and their values, in the [order of the collection](TypedStore#order).
    pub entries: Vec<(K, V)>,
    /// The stored entries among them that are not of these types.
    pub unreadable: Vec<Unreadable>,
    /// The first key of the next page; `None` if this is the last one.
    pub next: Option<K>,
}

impl<K, V> TypedPage<K, V> {
    /// The entries, or the error of the first unreadable one.
    pub(super) fn complete(self) -> Result<Vec<(K, V)>, TypedError> {
        self.unreadable.into_iter().next().map_or(Ok(self.entries), |first| Err(first.error.into()))
    }
}

/// A stored entry whose key or value is not of the collection's types. Write the key again, or
/// delete it: [`ReplicatedStore::delete`](crate::ReplicatedStore::delete) takes it as it is here.
#[derive(Debug)]
#[non_exhaustive]
pub struct Unreadable {
    /// The key in the store, with the prefix.
    pub key: Bytes,
    /// Why it cannot be read.
    pub error: serde_json::Error,
}

impl<K: Serialize + DeserializeOwned, V: Serialize + DeserializeOwned> TypedStore<K, V> {
    /// All keys and values of one moment, in the [order of the collection](TypedStore#order).
    ///
    /// # Errors
    ///
    /// See [`TypedError`]. One stored entry that is not of these types fails the call, so the
    /// result is never incomplete. [`TypedStore::all_readable`] skips such entries.
    pub async fn all(&self) -> Result<Vec<(K, V)>, TypedError> {
        self.all_readable().await?.complete()
    }

    /// Like [`TypedStore::all`], but lists the stored entries that are not of these types in
    /// [`TypedPage::unreadable`]. There is no next page.
    ///
    /// # Errors
    ///
    /// The store could not be read.
    pub async fn all_readable(&self) -> Result<TypedPage<K, V>, TypedError> {
        Ok(self.all_in(&self.store.view().await?))
    }

    /// The entries from the key `from` on, which need not be present; from the first one for
    /// `None`. A page has about [`PAGE_BYTES_MAX`] bytes and `limit` entries at most, but at least
    /// one if there is any. Unreadable ones count.
    ///
    /// A page can end only before a key that [`TypedPage::next`] can name: one that is read as a
    /// `K` which is written as the stored bytes again. Past its limits, a page therefore takes in
    /// all further entries up to the next such key, **which may be the whole collection**. Other
    /// keys are those of another type, of an earlier form of `K` (before it got a field, for
    /// example), and those with a `HashMap` or `HashSet`. To page through them, use the [untyped
    /// store](crate::ReplicatedStore) with the prefix.
    ///
    /// Each call sees the state at that time. To read all pages of one moment, use
    /// [`TypedStore::page_in`].
    ///
    /// ```
    #[doc = include_str!("../doc/store.md")]
    /// let squares = json::TypedStore::<u32, u32>::new(&store, "squares:");
    /// for number in [100, 9, 20] {
    ///     squares.put(&number, &(number * number)).await?;
    /// }
    /// let first = squares.page(None, 2).await?;
    /// assert_eq!((first.entries, first.next), (vec![(9, 81), (20, 400)], Some(100)));
    /// let last = squares.page(first.next.as_ref(), 2).await?;
    /// assert_eq!((last.entries, last.next), (vec![(100, 10_000)], None));
    #[doc = include_str!("../doc/store_end.md")]
    /// ```
    ///
    /// # Errors
    ///
    /// See [`TypedError`].
    pub async fn page(&self, from: Option<&K>, limit: usize) -> Result<TypedPage<K, V>, TypedError> {
        self.page_in(&self.store.view().await?, from, limit)
    }

    /// Like [`TypedStore::page`], in a [view](crate::ReplicatedStore::view) of the store.
    ///
    /// # Errors
    ///
    /// The key has no form in JSON.
    pub fn page_in(&self, view: &ReadView, from: Option<&K>, limit: usize) -> Result<TypedPage<K, V>, TypedError> {
        let from = from.map(serde_json::to_vec).transpose()?;
        Ok(self.read(view, from.as_deref(), limit.max(1), PAGE_BYTES_MAX))
    }

    pub(super) fn all_in(&self, view: &ReadView) -> TypedPage<K, V> {
        self.read(view, None, usize::MAX, usize::MAX)
    }

    fn read(&self, view: &ReadView, from: Option<&[u8]>, count_max: usize, bytes_max: usize) -> TypedPage<K, V> {
        let mut page = TypedPage { entries: Vec::new(), unreadable: Vec::new(), next: None };
        let mut bytes = 0;
        for (count, (whole, pair)) in (Collection { view, prefix: &self.prefix }).pairs(from).enumerate() {
            let key = stored::read(&whole[self.prefix.len()..]);
            // The next page must begin exactly here, so its key must have these bytes.
            let leads_here = |key: &K| self.key(key).is_ok_and(|again| again == whole);
            if (count >= count_max || bytes >= bytes_max) && key.as_ref().is_ok_and(leads_here) {
                page.next = key.ok();
                break;
            }
            bytes += whole.len() + pair.value.len();
            match key.and_then(|key| Ok((key, stored::read(pair.value)?))) {
                Ok(entry) => page.entries.push(entry),
                Err(error) => page.unreadable.push(Unreadable { key: Bytes::copy_from_slice(whole), error }),
            }
        }
        page
    }
}
