//! The everyday calls of a replicated store. `kv_store::DurableStore` has calls of the same names.

use std::time::Duration;

use bytes::Bytes;
use kv_store::{
    Condition, Expiry, Kind, Op, Outcome, Page, ReadView, Store, StoreId, StoredValue, Transaction, TransactionOutcome,
    Version, end_of_prefix,
};

use super::{ReplicatedStore, StoreError};
use crate::driver::reads::Consistency;

impl ReplicatedStore {
    /// Executes any op of kv-store, including transactions.
    ///
    /// # Errors
    ///
    /// The op is above a limit, or the write has no outcome. An op that the store could not do is
    /// not an error here: its [`Outcome`] says why. The [handles of
    /// collections](crate::collections) return errors for those.
    pub async fn apply(&self, op: &Op<'_>) -> Result<Outcome, StoreError> {
        Ok(self.replica.write(op.encode()?.into()).await?)
    }

    /// The id of this store. A node that has not joined its cluster yet may have another one, so an
    /// id that `is_unexpected` is confirmed by a linearizable read.
    pub(super) async fn store_id(&self, is_unexpected: impl FnOnce(StoreId) -> bool) -> Result<StoreId, StoreError> {
        let local = self.health().try_local(|store, _| store.store_id())?;
        if is_unexpected(local) { Ok(self.view().await?.store_id()) } else { Ok(local) }
    }

    /// Sets the value of a key, and removes its expiry time if it had one: it never expires then.
    ///
    /// # Errors
    ///
    /// As for [`ReplicatedStore::apply`]. Also if the store has reached its memory limit.
    pub async fn put(&self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.put_if(key, value, Condition::Always).await.map(drop)
    }

    /// Sets a key if the condition holds, and removes its expiry time if it had one. Returns
    /// whether it did.
    ///
    /// If several clients try at the same time with [`Condition::IfAbsent`], [`Condition::IfValue`]
    /// or [`Condition::IfVersion`], exactly one of them succeeds.
    ///
    /// # Errors
    ///
    /// As for [`ReplicatedStore::put`].
    pub async fn put_if(&self, key: &[u8], value: &[u8], condition: Condition<'_>) -> Result<bool, StoreError> {
        let op = Op::Put { key, value, condition, deadline: Expiry::None, want_previous: false };
        match self.apply(&op).await? {
            Outcome::Done => Ok(true),
            Outcome::NotDone => Ok(false),
            refused => Err(StoreError::Refused(refused)),
        }
    }

    /// Sets a key, removes its expiry time if it had one, and returns its new version.
    ///
    /// # Errors
    ///
    /// As for [`ReplicatedStore::put`].
    pub async fn put_versioned(&self, key: &[u8], value: &[u8]) -> Result<Version, StoreError> {
        let outcome = self.transact(&Transaction::new().put(key, value).version_of(key)).await?;
        Ok(outcome.last_version().unwrap_or_default())
    }

    /// Sets a key that is absent again after this time, which is rounded up to milliseconds.
    /// Returns its new version, which is 0.0 if the time is zero.
    ///
    /// While a majority's clocks are right, the key lasts at least that long from this call on. It
    /// can last longer while the nodes disagree on the time.
    ///
    /// # Errors
    ///
    /// As for [`ReplicatedStore::put`].
    pub async fn put_with_ttl(&self, key: &[u8], value: &[u8], ttl: Duration) -> Result<Version, StoreError> {
        let outcome = self.transact(&Transaction::new().put_with_ttl(key, value, ttl).version_of(key)).await?;
        Ok(outcome.last_version().unwrap_or_default())
    }

    /// Sets a key if it still has the version `expected`. An absent key has version 0.0, the
    /// default. Returns the new version, or `None` if the key had another one: then read it again
    /// with [`ReplicatedStore::get_stored`].
    ///
    /// **The key never expires then,** even if it had an expiry time. To keep that, use a
    /// transaction:
    ///
    /// ```
    #[doc = include_str!("../doc/store.md")]
    /// store.put_with_ttl(b"session", b"cart: 1", Duration::from_secs(60)).await?;
    /// let seen = store.get_stored(b"session").await?.expect("it has not expired");
    /// let change = Transaction::new().if_version(b"session", seen.version).put_keeping_ttl(b"session", b"cart: 2");
    /// assert!(store.transact(&change).await?.is_done()); // otherwise read it again
    /// assert_eq!(store.get_stored(b"session").await?.unwrap().deadline_ms, seen.deadline_ms);
    #[doc = include_str!("../doc/store_end.md")]
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`ReplicatedStore::put`].
    pub async fn compare_and_set(
        &self,
        key: &[u8],
        expected: Version,
        value: &[u8],
    ) -> Result<Option<Version>, StoreError> {
        let transaction = Transaction::new().if_version(key, expected).put(key, value).version_of(key);
        Ok(self.transact(&transaction).await?.last_version())
    }

    /// Removes a key. Returns whether it was present.
    ///
    /// # Errors
    ///
    /// As for [`ReplicatedStore::apply`].
    pub async fn delete(&self, key: &[u8]) -> Result<bool, StoreError> {
        self.count(&Op::Delete { keys: vec![key] }).await.map(|count| count > 0)
    }

    /// Removes all keys that begin with `prefix`, at one moment. Returns how many were present.
    ///
    /// # Errors
    ///
    /// As for [`ReplicatedStore::apply`]. Also if there are more than
    /// [`DELETE_RANGE_MAX`](kv_store::limits::DELETE_RANGE_MAX) such keys; none is removed then.
    pub async fn delete_prefix(&self, prefix: &[u8]) -> Result<u64, StoreError> {
        self.count(&Op::DeleteRange { from: prefix, to: end_of_prefix(prefix).as_deref() }).await
    }

    async fn count(&self, op: &Op<'_>) -> Result<u64, StoreError> {
        match self.apply(op).await? {
            Outcome::Count(count) => Ok(count),
            refused => Err(StoreError::Refused(refused)),
        }
    }

    /// Adds to a whole number and returns the sum. An absent key counts as 0.
    ///
    /// # Errors
    ///
    /// As for [`ReplicatedStore::apply`]. Also if the value is not a whole number, or the sum does
    /// not fit in 64 bits.
    pub async fn increment(&self, key: &[u8], by: i64) -> Result<i64, StoreError> {
        match self.apply(&Op::Increment { key, by }).await? {
            Outcome::Integer(sum) => Ok(sum),
            refused => Err(StoreError::Refused(refused)),
        }
    }

    /// Executes a transaction. If a condition does not hold, the outcome says which one.
    ///
    /// ```
    #[doc = include_str!("../doc/store.md")]
    /// store.put(b"stock", b"1").await?;
    /// let seen = store.get_stored(b"stock").await?.expect("present").version;
    /// let order = Transaction::new()
    ///     .if_version(b"stock", seen)
    ///     .if_absent(b"order:7")
    ///     .put(b"order:7", b"tea")
    ///     .increment(b"stock", -1);
    /// assert!(store.transact(&order).await?.is_done());
    /// match store.transact(&order).await? {
    ///     TransactionOutcome::Refused { condition, .. } => assert_eq!(condition, 0, "the stock has changed"),
    ///     other => panic!("{other:?}"),
    /// }
    #[doc = include_str!("../doc/store_end.md")]
    /// ```
    ///
    /// # Keys that expire together
    ///
    /// A list and its items: a new item gets the expiry time of the list. To let all of them live
    /// longer, one transaction gives each key the same time from now on:
    ///
    /// ```
    #[doc = include_str!("../doc/store.md")]
    /// store.put_with_ttl(b"list:7/", b"shopping", Duration::from_secs(3600)).await?;
    ///
    /// let list = store.get_stored(b"list:7/").await?.expect("it has not expired");
    /// let add = Transaction::new()
    ///     .if_version(b"list:7/", list.version) // it is still the same list
    ///     .put_until(b"list:7/tea", b"2 boxes", list.deadline_ms);
    /// assert!(store.transact(&add).await?.is_done()); // otherwise begin again
    ///
    /// let (view, end) = (store.view().await?, kv_store::end_of_prefix(b"list:7/"));
    /// let seen = view.range_digest(b"list:7/", end.as_deref());
    /// let mut extend = Transaction::new().if_unchanged(b"list:7/", end.as_deref(), seen);
    /// for (key, _) in view.prefix(b"list:7/") {
    ///     extend = extend.expire_in(key, Duration::from_secs(7200));
    /// }
    /// assert!(store.transact(&extend).await?.is_done()); // otherwise an item has changed: begin again
    /// # let view = store.view().await?;
    /// # let deadlines: Vec<_> = view.prefix(b"list:7/").map(|(_, pair)| pair.deadline_ms).collect();
    /// # assert!(deadlines.len() == 2 && deadlines[0] == deadlines[1] && deadlines[0] > list.deadline_ms);
    #[doc = include_str!("../doc/store_end.md")]
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`ReplicatedStore::put`]. Also if an op failed, or if the transaction exceeds a
    /// limit; nothing has changed then.
    pub async fn transact(&self, transaction: &Transaction<'_>) -> Result<TransactionOutcome, StoreError> {
        let is_refused = |store| transaction.refusal_by(store).is_some();
        if transaction.is_bound_to_store()
            && let Some(refusal) = transaction.refusal_by(self.store_id(is_refused).await?)
        {
            return Ok(refusal);
        }

        transaction.outcome(self.apply(&transaction.to_op()).await?).map_err(StoreError::Refused)
    }

    /// The value of a key, if it is present and a string. Sees every write that any node confirmed
    /// before the call.
    ///
    /// # Errors
    ///
    /// No leader could confirm in time that this node's state is recent enough.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = |store: &Store| {
            store.get(key).filter(|stored| stored.kind() == Kind::String).map(|stored| stored.value_bytes())
        };
        Ok(self.replica.read(Consistency::Linearizable, value).await?)
    }

    /// The value of a key with its version and expiry time, if it is present.
    ///
    /// # Errors
    ///
    /// As for [`ReplicatedStore::get`].
    pub async fn get_stored(&self, key: &[u8]) -> Result<Option<StoredValue>, StoreError> {
        let stored = |store: &Store| store.get(key).map(|stored| stored.to_stored());
        Ok(self.replica.read(Consistency::Linearizable, stored).await?)
    }

    /// A page of the keys that begin with `prefix`: see [`ReadView::page`]. Each call sees
    /// the state at that time. To read all pages of one moment, take a
    /// [`view`](ReplicatedStore::view).
    ///
    /// # Errors
    ///
    /// As for [`ReplicatedStore::get`].
    pub async fn scan_prefix(&self, prefix: &[u8], from: &[u8], limit: usize) -> Result<Page, StoreError> {
        Ok(self.view().await?.page(prefix, from, limit))
    }

    /// A read view of the whole state, with every write that was confirmed before the call. It
    /// takes O(1), and never changes.
    ///
    /// # Errors
    ///
    /// As for [`ReplicatedStore::get`].
    pub async fn view(&self) -> Result<ReadView, StoreError> {
        Ok(self.replica.read(Consistency::Linearizable, Store::view).await?)
    }
}
