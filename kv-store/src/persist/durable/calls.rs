//! The everyday calls of a durable store. A replicated store (kv-repl) has calls of the same names.

use std::time::Duration;

use bytes::Bytes;

use super::commit::Committed;
use super::shared::read;
use super::{DurableError, DurableStore};
use crate::base::expiry::Expiry;
use crate::base::kind::Kind;
use crate::base::version::Version;
use crate::keyspace::page::Page;
use crate::keyspace::read_view::end_of_prefix;
use crate::keyspace::store_id::StoreId;
use crate::op::Op;
use crate::op::builder::{Transaction, TransactionOutcome};
use crate::outcome::Outcome;
use crate::storage::value::StoredValue;
use crate::types::string::put::Condition;

impl DurableStore {
    /// The value of a key, if it is present and a string. Read a collection from a
    /// [`view`](DurableStore::view).
    pub fn get(&self, key: &[u8]) -> Option<Bytes> {
        let applied = read(&self.inner.shared.applied);
        applied.store.get(key).filter(|stored| stored.kind() == Kind::String).map(|stored| stored.value_bytes())
    }

    /// The value of a key with its version and expiry time, if it is present.
    pub fn get_stored(&self, key: &[u8]) -> Option<StoredValue> {
        read(&self.inner.shared.applied).store.get(key).map(|stored| stored.to_stored())
    }

    /// Sets the value of a key, and removes its expiry time if it had one.
    ///
    /// # Errors
    ///
    /// As for [`DurableStore::apply`]; or the store has reached its memory limit.
    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<(), DurableError> {
        self.put_if(key, value, Condition::Always).map(drop)
    }

    /// Sets a key if the condition holds, and removes its expiry time if it had one. Returns
    /// whether it did.
    ///
    /// # Errors
    ///
    /// As for [`DurableStore::put`].
    pub fn put_if(&self, key: &[u8], value: &[u8], condition: Condition<'_>) -> Result<bool, DurableError> {
        let op = Op::Put { key, value, condition, deadline: Expiry::None, want_previous: false };
        match self.apply(&op)? {
            Outcome::Done => Ok(true),
            Outcome::NotDone => Ok(false),
            refused => Err(refused.into()),
        }
    }

    /// Sets a key, removes its expiry time if it had one, and returns its new version.
    ///
    /// # Errors
    ///
    /// As for [`DurableStore::put`].
    pub fn put_versioned(&self, key: &[u8], value: &[u8]) -> Result<Version, DurableError> {
        let outcome = self.transact(&Transaction::new().put(key, value).version_of(key))?;
        Ok(outcome.last_version().unwrap_or_default())
    }

    /// Sets a key that is absent again after this time, which is rounded up to milliseconds.
    /// Returns its new version, which is 0.0 if the time is zero.
    ///
    /// # Errors
    ///
    /// As for [`DurableStore::put`].
    pub fn put_with_ttl(&self, key: &[u8], value: &[u8], ttl: Duration) -> Result<Version, DurableError> {
        let outcome = self.transact(&Transaction::new().put_with_ttl(key, value, ttl).version_of(key))?;
        Ok(outcome.last_version().unwrap_or_default())
    }

    /// Sets a key if it still has the version `expected`. An absent key has version 0.0, the
    /// default. Returns the new version, or `None` if the key had another one.
    ///
    /// **The key never expires then,** even if it had an expiry time. To keep that, use
    /// [`Transaction::put_keeping_ttl`].
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// use kv_store::{DurableOptions, DurableStore, Version};
    ///
    /// let (store, _) = DurableStore::open(dir.path(), DurableOptions::recommended())?;
    /// let first = store.compare_and_set(b"page", Version::default(), b"draft")?.expect("it was absent");
    /// let second = store.compare_and_set(b"page", first, b"final")?.expect("nobody else has written it");
    /// assert_eq!(store.compare_and_set(b"page", first, b"late")?, None);
    /// assert_eq!(store.get_stored(b"page").expect("present").version, second);
    /// # store.close()?;
    /// # Ok::<(), kv_store::DurableError>(())
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`DurableStore::put`].
    pub fn compare_and_set(
        &self,
        key: &[u8],
        expected: Version,
        value: &[u8],
    ) -> Result<Option<Version>, DurableError> {
        let transaction = Transaction::new().if_version(key, expected).put(key, value).version_of(key);
        Ok(self.transact(&transaction)?.last_version())
    }

    /// Adds to a whole number and returns the sum. An absent key counts as 0.
    ///
    /// # Errors
    ///
    /// As for [`DurableStore::put`]. Also [`DurableError::Refused`] if the value is not a whole
    /// number, or the sum does not fit in 64 bits.
    pub fn increment(&self, key: &[u8], by: i64) -> Result<i64, DurableError> {
        match self.apply(&Op::Increment { key, by })? {
            Outcome::Integer(sum) => Ok(sum),
            refused => Err(refused.into()),
        }
    }

    /// Removes a key, and returns whether it was present.
    ///
    /// # Errors
    ///
    /// As for [`DurableStore::apply`].
    pub fn delete(&self, key: &[u8]) -> Result<bool, DurableError> {
        Ok(self.apply(&Op::Delete { keys: vec![key] })? != Outcome::Count(0))
    }

    /// Removes all keys that begin with `prefix`, at one moment. Returns how many were present.
    ///
    /// # Errors
    ///
    /// As for [`DurableStore::apply`]. Also [`DurableError::Refused`] if there are more than
    /// [`DELETE_RANGE_MAX`](crate::limits::DELETE_RANGE_MAX) such keys; none is removed then.
    pub fn delete_prefix(&self, prefix: &[u8]) -> Result<u64, DurableError> {
        match self.apply(&Op::DeleteRange { from: prefix, to: end_of_prefix(prefix).as_deref() })? {
            Outcome::Count(count) => Ok(count),
            refused => Err(refused.into()),
        }
    }

    /// A page of the pairs whose keys begin with `prefix`: see [`ReadView::page`]. Each call sees
    /// the state at that time. To read all pages of one moment, take a
    /// [`view`](DurableStore::view).
    ///
    /// [`ReadView::page`]: crate::ReadView::page
    pub fn scan_prefix(&self, prefix: &[u8], from: &[u8], limit: usize) -> Page {
        self.view().page(prefix, from, limit)
    }

    /// Executes a transaction. If a condition does not hold, the outcome says which one.
    ///
    /// # Errors
    ///
    /// As for [`DurableStore::put`]. Also [`DurableError::Refused`] if an op failed, or if the
    /// transaction exceeds a limit; nothing has changed then.
    pub fn transact(&self, transaction: &Transaction<'_>) -> Result<TransactionOutcome, DurableError> {
        if transaction.is_bound_to_store()
            && let Some(refusal) = transaction.refusal_by(self.store_id())
        {
            return Ok(refusal);
        }
        let Some(unchecked) = transaction.to_unchecked_op() else {
            return Ok(transaction.outcome(self.apply(&transaction.to_op())?)?);
        };

        // The checks would raise the directory to level 8 or 9, and so prevent a rollback.
        let trial = transaction.to_op().encode()?;
        match self.inner.shared.submit(self.request_for(&[unchecked])?, Some(trial))? {
            Committed::Applied(mut outcomes) => {
                Ok(transaction.unchecked_outcome(outcomes.pop().expect("an outcome for each op"))?)
            }
            Committed::Declined(outcome) => Ok(transaction.outcome(outcome)?),
        }
    }

    pub(super) fn store_id(&self) -> StoreId {
        read(&self.inner.shared.applied).store.store_id()
    }
}
