//! Executes strict transactions below store level 8: they are first tried on a fork of the state.
//!
//! The entry of such a transaction does nothing if its keys have changed since the trial. A leader
//! then locks the end of the log for the next attempt. A follower waits for a random time.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use kv_store::internal::Trial;
use kv_store::{Transaction, TransactionOutcome};
use tokio::time::{Instant, sleep};

use super::{ReplicatedStore, StoreError};
use crate::driver::error::WriteError;
use crate::driver::lock::{Derived, DerivedCommand};
use crate::driver::reads::Consistency;

/// How long other writes wait for a trial at most.
const HOLD_TIME_MAX: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_millis(100);

impl ReplicatedStore {
    /// Returns `None` if nothing was written, and the store has reached the level of the op.
    pub(super) async fn transact_with_trials(
        &self,
        transaction: &Transaction<'_>,
        op_level: u16,
    ) -> Result<Option<TransactionOutcome>, StoreError> {
        let started = Instant::now();
        self.require_level(transaction.trial_level()).await?;

        let mut has_conflicted = false;
        while self.is_below(op_level) {
            if let Some(outcome) = self.attempt(transaction, has_conflicted).await? {
                return Ok(Some(outcome));
            }
            if started.elapsed() >= self.write_timeout() {
                return Err(StoreError::Contended);
            }
            if has_conflicted {
                let percent = (RandomState::new().hash_one(0) % 100) as u32;
                sleep(started.elapsed().min(BACKOFF_MAX) * percent / 100).await;
            }
            has_conflicted = true;
        }
        Ok(None)
    }

    /// Returns `None` after a conflict, when certainly nothing was written.
    async fn attempt(
        &self,
        transaction: &Transaction<'_>,
        wants_lock: bool,
    ) -> Result<Option<TransactionOutcome>, StoreError> {
        // A lock does not show that this node still leads, so a refusal needs the barrier too.
        self.barrier(Consistency::Linearizable).await?;
        let lock = if wants_lock { self.lock_log(HOLD_TIME_MAX).await.ok() } else { None };

        let (fork, applied) = self.health().try_local(|store, applied| (store.fork(), applied))?;
        let op = match transaction.try_on(fork, applied.next())? {
            Trial::Ended(result) => return result.map(Some).map_err(StoreError::Refused),
            Trial::Passed(op) => op,
        };

        let outcome = match lock {
            None => self.apply(&op).await?,
            Some(lock) => match lock.append(vec![DerivedCommand::new(op.encode()?)]).await.remove(0) {
                Derived::Executed(outcome) => outcome,
                Derived::Dropped => return Ok(None),
                Derived::Unknown => return Err(WriteError::Unknown.into()),
            },
        };
        transaction.outcome_after_trial(outcome).transpose().map_err(StoreError::Refused)
    }
}
