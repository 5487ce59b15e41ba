//! Traits that give our other crates some private methods of a replica.

#![expect(missing_docs, reason = "each method calls the private one of the same name, which is documented")]

use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;

use super::{AppendId, EntriesError, LockError, LogEnd, LogLock, Receipts};
use crate::health::Health;
use crate::types::{Entry, EntryId, Index, Term};
use crate::{NodeId, Replica, ReplicaConfig, StateMachine};

pub trait ReplicaExt<S: StateMachine> {
    fn applied_entries(&self, from: Index, bytes_max: usize) -> Result<Vec<Entry>, EntriesError>;
    fn apply_time(&self, entry: Index) -> Duration;
    fn clock_lag_ms(&self) -> Option<u64>;
    fn copy_for_replay<T>(&self, look: impl FnOnce(&S) -> T) -> (T, EntryId, Bytes);
    fn dir(&self) -> &Path;
    fn durable(&self) -> impl Future<Output = Vec<(NodeId, Index)>> + Send;
    fn expect_receipts(&self) -> Option<Receipts>;
    fn first_kept_entry(&self) -> Index;
    #[must_use]
    fn for_background(&self) -> Replica<S>;
    fn had_entry(&self, end: LogEnd, index: Index) -> bool;
    fn is_current(&self) -> bool;
    fn is_founder(&self) -> bool;
    fn keep_entries_after(&self, last: Option<Index>);
    fn lock_log(&self, hold_max: Duration) -> impl Future<Output = Result<LogLock<S>, LockError>> + Send;
    fn lock_log_behind(&self, earlier: AppendId, hold_max: Duration)
    -> impl Future<Output = Option<LogLock<S>>> + Send;
    fn log_end(&self) -> LogEnd;
    fn read_secret(dir: &Path, cluster: [u8; 32]) -> io::Result<[u8; 32]>;
    fn replay_time(&self) -> Duration;
    fn serve_calls_with_prefix(
        &self,
        prefix: &'static [u8],
        handler: impl Fn(NodeId, Bytes) -> BoxFuture<'static, Bytes> + Send + Sync + 'static,
    );
    fn visible_log_end(&self) -> LogEnd;
    fn wait_for_leadership(
        &self,
        is_wanted: impl Fn(Term, Option<NodeId>) -> bool + Send,
    ) -> impl Future<Output = (Term, Option<NodeId>)> + Send;
    fn wait_until_visible(&self, end: LogEnd) -> impl Future<Output = ()> + Send;
    fn write_timeout(&self) -> Duration;
}

impl<S: StateMachine> ReplicaExt<S> for Replica<S> {
    fn applied_entries(&self, from: Index, bytes_max: usize) -> Result<Vec<Entry>, EntriesError> {
        Replica::applied_entries(self, from, bytes_max)
    }

    fn apply_time(&self, entry: Index) -> Duration {
        Replica::apply_time(self, entry)
    }

    fn clock_lag_ms(&self) -> Option<u64> {
        Replica::clock_lag_ms(self)
    }

    fn copy_for_replay<T>(&self, look: impl FnOnce(&S) -> T) -> (T, EntryId, Bytes) {
        Replica::copy_for_replay(self, look)
    }

    fn dir(&self) -> &Path {
        Replica::dir(self)
    }

    fn durable(&self) -> impl Future<Output = Vec<(NodeId, Index)>> + Send {
        Replica::durable(self)
    }

    fn expect_receipts(&self) -> Option<Receipts> {
        Replica::expect_receipts(self)
    }

    fn first_kept_entry(&self) -> Index {
        Replica::first_kept_entry(self)
    }

    fn for_background(&self) -> Replica<S> {
        Replica::for_background(self)
    }

    fn had_entry(&self, end: LogEnd, index: Index) -> bool {
        Replica::had_entry(self, end, index)
    }

    fn is_current(&self) -> bool {
        Replica::is_current(self)
    }

    fn is_founder(&self) -> bool {
        Replica::is_founder(self)
    }

    fn keep_entries_after(&self, last: Option<Index>) {
        Replica::keep_entries_after(self, last)
    }

    fn lock_log(&self, hold_max: Duration) -> impl Future<Output = Result<LogLock<S>, LockError>> + Send {
        Replica::lock_log(self, hold_max)
    }

    fn lock_log_behind(
        &self,
        earlier: AppendId,
        hold_max: Duration,
    ) -> impl Future<Output = Option<LogLock<S>>> + Send {
        Replica::lock_log_behind(self, earlier, hold_max)
    }

    fn log_end(&self) -> LogEnd {
        Replica::log_end(self)
    }

    fn read_secret(dir: &Path, cluster: [u8; 32]) -> io::Result<[u8; 32]> {
        Replica::<S>::read_secret(dir, cluster)
    }

    fn replay_time(&self) -> Duration {
        Replica::replay_time(self)
    }

    fn serve_calls_with_prefix(
        &self,
        prefix: &'static [u8],
        handler: impl Fn(NodeId, Bytes) -> BoxFuture<'static, Bytes> + Send + Sync + 'static,
    ) {
        Replica::serve_calls_with_prefix(self, prefix, handler)
    }

    fn visible_log_end(&self) -> LogEnd {
        Replica::visible_log_end(self)
    }

    fn wait_for_leadership(
        &self,
        is_wanted: impl Fn(Term, Option<NodeId>) -> bool + Send,
    ) -> impl Future<Output = (Term, Option<NodeId>)> + Send {
        Replica::wait_for_leadership(self, is_wanted)
    }

    fn wait_until_visible(&self, end: LogEnd) -> impl Future<Output = ()> + Send {
        Replica::wait_until_visible(self, end)
    }

    fn write_timeout(&self) -> Duration {
        Replica::write_timeout(self)
    }
}

pub trait HealthExt {
    fn is_poisoned(&self) -> bool;
}

impl<S: StateMachine> HealthExt for Health<'_, S> {
    fn is_poisoned(&self) -> bool {
        Health::is_poisoned(self)
    }
}

pub trait ReplicaConfigExt {
    /// About how many bytes of recent receipts and outcomes are kept for clients outside the
    /// cluster.
    fn notes_bytes_max_mut(&mut self) -> &mut usize;
    /// Sets the function that tells whether the process is short of memory, given the limit of the
    /// state's data. Commands then wait for a running checkpoint.
    fn set_memory_check(&mut self, is_short: fn(Option<u64>) -> bool);
}

impl ReplicaConfigExt for ReplicaConfig {
    fn notes_bytes_max_mut(&mut self) -> &mut usize {
        &mut self.notes_bytes_max
    }

    fn set_memory_check(&mut self, is_short: fn(Option<u64>) -> bool) {
        self.is_memory_short = Some(is_short);
    }
}
