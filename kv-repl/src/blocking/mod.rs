//! The calls of a node for programs without async code.
//!
//! Each type has the calls of the async type with the same name, and streams become iterators. For
//! any other future, use [`Replica::wait`].
//!
//! The node runs on a [runtime of its own](crate::ReplicaConfig::own_runtime), and each call
//! returns when it is done. Clones are handles to the same node, for other threads. Do not use
//! these types in async code: a call panics there, since it would block the runtime.
//!
//! ```
//! use std::time::Duration;
//!
//! use kv_repl::blocking::ReplicatedStore;
//! use kv_repl::transport::memory::MemoryNetwork;
//! use kv_repl::{ReplicaConfig, Role};
//!
//! # let dir = tempfile::tempdir()?;
//! # let dir = dir.path();
//! let config = ReplicaConfig::recommended(1, dir, [(1, "here")]);
//! let store = ReplicatedStore::open(config, MemoryNetwork::new().transport("here"))?;
//! store.wait_ready(Duration::from_secs(60))?;
//! store.put(b"greeting", b"hello")?;
//! assert_eq!(store.get(b"greeting")?.unwrap(), "hello");
//! assert_eq!(store.summary().role, Role::Leader);
//!
//! let mut watch = store.watch_key(b"greeting");
//! store.delete(b"greeting")?;
//! let update = watch.next().expect("the node runs")?;
//! assert_eq!(update.changes[0].new, None);
//! store.shutdown();
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#[cfg(feature = "store")]
mod collections;
mod groups;
mod runtime;
mod start;
#[cfg(feature = "store")]
mod store;
mod topics;
#[cfg(all(feature = "store", feature = "serde"))]
mod typed;

use std::fmt;
use std::ops::Deref;
use std::time::Duration;

use futures::Stream;

use self::runtime::Runtime;
use crate::driver::changes::Change;
use crate::driver::error::ChangesError;
use crate::driver::readiness::NotReady;
use crate::driver::status::StatusSummary;
use crate::types::Index;
use crate::{Consistency, ReadError, ReplicaCheckpointError, StateMachine, WriteError};

#[cfg(feature = "store")]
pub use self::collections::{ElementWatch, Subscription};
pub use self::groups::Groups;
pub use self::start::recover;
#[cfg(feature = "store")]
pub use self::store::{ReplicatedStore, Watch};
pub use self::topics::{Backups, Calls, Health, Marks, Members};
#[cfg(all(feature = "store", feature = "serde"))]
pub use self::typed::{TypedStore, TypedWatch};

/// A [`Replica`](crate::Replica) whose calls block. It dereferences to that, for the calls that do
/// not wait, such as `status` and `local`.
pub struct Replica<S: StateMachine> {
    replica: crate::Replica<S>,
    runtime: Runtime,
}

impl<S: StateMachine> Clone for Replica<S> {
    fn clone(&self) -> Self {
        Replica { replica: self.replica.clone(), runtime: self.runtime.clone() }
    }
}

impl<S: StateMachine> fmt::Debug for Replica<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.replica.fmt(f)
    }
}

impl<S: StateMachine> Deref for Replica<S> {
    type Target = crate::Replica<S>;

    fn deref(&self) -> &crate::Replica<S> {
        &self.replica
    }
}

#[expect(clippy::missing_errors_doc, reason = "the async calls of the same names document their errors")]
impl<S: StateMachine> Replica<S> {
    /// The handle to the same node for async code.
    pub fn handle(&self) -> &crate::Replica<S> {
        &self.replica
    }

    /// Waits for any async call.
    ///
    /// # Panics
    ///
    /// In async code, as all calls.
    pub fn wait<T>(&self, call: impl Future<Output = T>) -> T {
        self.runtime.block_on(call)
    }

    /// The items of any stream. Each waits until the next one is there.
    pub fn iterate<T>(&self, stream: impl Stream<Item = T> + Unpin) -> impl Iterator<Item = T> {
        self.runtime.iterate(stream)
    }

    /// See [`crate::Replica::wait_ready`].
    pub fn wait_ready(&self, within: Duration) -> Result<(), NotReady> {
        self.wait(self.replica.wait_ready(within))
    }

    /// See [`crate::Replica::write`].
    pub fn write(&self, command: S::Command) -> Result<S::Outcome, WriteError> {
        self.wait(self.replica.write(command))
    }

    /// See [`crate::Replica::write_all`].
    pub fn write_all(&self, commands: impl IntoIterator<Item = S::Command>) -> Vec<Result<S::Outcome, WriteError>> {
        self.wait(self.replica.write_all(commands))
    }

    /// See [`crate::Replica::write_all_with_indexes`].
    pub fn write_all_with_indexes(
        &self,
        commands: impl IntoIterator<Item = S::Command>,
    ) -> Vec<Result<(S::Outcome, Index), WriteError>> {
        self.wait(self.replica.write_all_with_indexes(commands))
    }

    /// See [`crate::Replica::read`].
    pub fn read<T>(&self, consistency: Consistency, look: impl FnOnce(&S) -> T) -> Result<T, ReadError> {
        self.wait(self.replica.read(consistency, look))
    }

    /// See [`crate::Replica::barrier`].
    pub fn barrier(&self, consistency: Consistency) -> Result<Index, ReadError> {
        self.wait(self.replica.barrier(consistency))
    }

    /// See [`crate::Replica::checkpoint`].
    pub fn checkpoint(&self) -> Result<Index, ReplicaCheckpointError> {
        self.wait(self.replica.checkpoint())
    }

    /// See [`crate::Replica::shutdown`].
    pub fn shutdown(&self) {
        self.wait(self.replica.shutdown());
    }

    /// See [`crate::Replica::stopped`].
    pub fn stopped(&self) -> Option<String> {
        self.wait(self.replica.stopped())
    }

    /// See [`crate::Replica::watch`].
    pub fn watch(&self) -> impl Iterator<Item = StatusSummary> + use<S> {
        self.runtime.iterate(self.replica.watch())
    }

    /// See [`crate::Replica::changes`].
    pub fn changes(&self, from: Index) -> impl Iterator<Item = Result<Change, ChangesError>> + use<S> {
        self.runtime.iterate(self.replica.changes(from))
    }
}
