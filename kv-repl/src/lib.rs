#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

pub mod blocking;
pub mod codec;
#[cfg(feature = "store")]
pub mod collections;
#[cfg(feature = "store")]
pub mod concurrency;
mod driver;
mod groups;
#[cfg(feature = "serde")]
pub mod json;
pub mod message;
#[cfg(feature = "planted")]
pub mod planted;
#[cfg(not(feature = "planted"))]
mod planted;
pub mod raft;
#[cfg(feature = "store")]
mod store;
#[cfg(feature = "testing")]
pub mod testing;
pub mod transport;
pub mod types;

pub use driver::audit::{Audit, AuditedSlice, StateCorruption};
pub use driver::changes::Change;
pub use driver::checkpoint::backup::BackupInfo;
pub use driver::config::{COMMAND_BYTES_MAX, ReplicaConfig, StartError};
pub use driver::error::{
    CallError, ChangesError, EntriesError, LevelError, MembershipError, ReadError, ReplicaCheckpointError,
    TransferError, WriteError,
};
pub use driver::halt::Halt;
pub use driver::halt::skip::{Skip, SkipError};
pub use driver::handle::backup::BackupError;
pub use driver::handle::log_end::LogEnd;
pub use driver::handle::log_lock::LogLock;
pub use driver::handle::replica::Replica;
pub use driver::lock::{AppendId, Derived, DerivedCommand, LockError};
pub use driver::machines::MachineFactory;
pub use driver::obstacle::Obstacle;
pub use driver::readiness::NotReady;
pub use driver::reads::Consistency;
pub use driver::receipts::{Receipt, ReceiptId, Receipts};
pub use driver::start::recover::{RecoverError, RecoverOptions, Recovered, RecoveryMember, RecoveryPlan};
pub use driver::start::restore::RestoreError;
pub use driver::start::saved::{InitialState, SavedState};
pub use driver::state::replay::{Replay, ReplayError};
pub use driver::stats::Stats;
pub use driver::status::{DiskSpace, PeerProblem, PeerStatus, ReplicaStatus, StatusSummary};
pub use driver::traits::{
    BoxError, Log, LogCorruption, LogError, LogReader, LogScrubber, ScrubbedPart, StateMachine, SuspectEntries,
};
pub use driver::{Mark, state_hash};
pub use groups::Groups;
/// The crate of the store, for ops and types that are not re-exported here.
#[cfg(feature = "store")]
pub use kv_store;
#[cfg(feature = "store")]
#[doc(no_inline)]
pub use kv_store::{
    Condition, Expiry, KeyChange, Op, Outcome, Page, ReadView, Space, Store, StoredValue, Transaction,
    TransactionOutcome, Version, VersionError, end_of_prefix,
};
pub use message::CALL_BYTES_MAX;
pub use raft::Role;
#[cfg(feature = "store")]
pub use store::{
    Applied, Feed, FeedCause, FeedItem, KeyTracker, ReplicatedStore, StoreError, Tail, TailError, Update, Watch,
};
pub use types::NodeId;
pub(crate) use types::{configuration, entries, levels};

/// The former name of [`ReplicaStatus`].
#[deprecated(note = "use `ReplicaStatus`")]
pub type Status = ReplicaStatus;
/// The former name of [`StatusSummary`].
#[deprecated(note = "use `StatusSummary`")]
pub type Standing = StatusSummary;
/// The former name of [`ReplicaCheckpointError`].
#[deprecated(note = "use `ReplicaCheckpointError`")]
pub type CheckpointError = ReplicaCheckpointError;

// The names of earlier releases.
pub use LogCorruption as LogDamage;
#[cfg(feature = "store")]
pub use {Expiry as Deadline, StoredValue as Pair};
