//! Records hashes of the state in the archive, so that a restore can check itself.
//!
//! The hash needs no secret, so it is computed from every key. That takes at most one part in
//! [`PAUSE_FACTOR`] of a processor.

use std::time::Duration;

use kv_repl::Replica;
use kv_repl::unstable::ReplicaExt;
use kv_store::integrity::RangeDigest;
use kv_store::{Index, Space, Store};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::Instant;
use tracing::warn;

use super::copy::is_still_valid;
use super::names::{HashName, HistoryId, Object};
use super::place::Location;
use super::writer::WriteError;

/// A hash is recorded after this many upload intervals, if keys have changed.
const HASH_INTERVALS: u32 = 6;
/// The pause after a hash is at least this many times longer than its computation.
const PAUSE_FACTOR: u32 = 50;

#[derive(Default)]
pub(super) struct Hashes {
    /// Returns the hash with the time that it took.
    computing: JoinSet<Result<(HashName, Duration), WriteError>>,
    /// A hash whose entry the archive does not have yet.
    computed: Option<HashName>,
    /// The digests of the spaces at the last hash.
    sum: Option<Vec<(Space, RangeDigest)>>,
    next_at: Option<Instant>,
}

impl Hashes {
    /// Begins to compute a hash of the present state, if one is due.
    pub(super) fn begin_if_due(&mut self, replica: &Replica<Store>, interval: Duration) {
        let sum = |store: &Store| Some(store.spaces().collect());
        let is_busy = !self.computing.is_empty() || self.computed.is_some();
        let is_early = self.next_at.is_some_and(|at| Instant::now() < at);
        if is_busy || is_early || replica.local(|store, _| sum(store)) == self.sum {
            return;
        }
        self.next_at = Some(Instant::now() + interval.saturating_mul(HASH_INTERVALS));
        let replica = replica.clone();
        let invalidations = replica.stats().state_invalidations();
        let ((view, hashed), last, _) = replica.copy_for_replay(|store| (store.view(), sum(store)));
        self.sum = hashed;
        self.computing.spawn(async move {
            let started = Instant::now();
            // A hash of corrupt memory would make a restore refuse the right state.
            let hash_and_audit = move || (view.portable_digest(), view.audited_digest() == view.digest());
            let (hash, is_intact) = spawn_blocking(hash_and_audit).await?;
            match is_intact && is_still_valid(&replica, invalidations) {
                true => Ok((HashName { last, hash }, started.elapsed())),
                false => Err(WriteError::Differs),
            }
        });
    }

    /// Uploads the hash once the archive has its entry: a name must never refer to an entry that
    /// another history could replace.
    pub(super) async fn upload(
        &mut self,
        place: &Location,
        history: HistoryId,
        archived: Index,
    ) -> Result<(), WriteError> {
        match self.computing.try_join_next().map(|computed| computed?) {
            None => {}
            Some(Ok((name, took))) => {
                self.next_at = self.next_at.max(Some(Instant::now() + took * PAUSE_FACTOR));
                self.computed = Some(name);
            }
            Some(Err(error)) => {
                warn!(%error, "cannot record a state hash in the archive; retrying");
                self.sum = None;
            }
        }
        if let Some(name) = self.computed.take_if(|name| name.last.index <= archived) {
            place.put(&format!("{history}/{}", Object::Hash(name)), bytes::Bytes::new()).await?;
        }
        Ok(())
    }
}
