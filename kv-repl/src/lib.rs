// The first definition of a link counts, so these replace the README's links to files.
//! [The replicated store]: guides::store
//! [Your own transport]: guides::transport
//! [full comparison]: guides::comparison
//! [Your own state machine]: guides::state_machine
//! [Upgrade a state machine]: guides::state_machine_upgrade
//! [Locks and leader election]: guides::locks
//! [Lifecycle and failures]: guides::lifecycle
//! [Runtimes and blocking code]: guides::runtimes
//! [Secure the connections]: guides::security
//! [Multi-Raft]: guides::multi_raft
//! [Disaster recovery]: guides::disaster_recovery
//!
#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![cfg_attr(
    not(feature = "unstable"),
    allow(dead_code, unreachable_pub, unused_imports, reason = "only the module `unstable` exports some items")
)]

pub mod blocking;
pub mod codec;
#[cfg(feature = "store")]
pub mod collections;
#[cfg(feature = "store")]
pub mod concurrency;
mod driver;
mod groups;
pub mod guides;
#[cfg(feature = "serde")]
pub mod json;
pub mod message;
mod planted;
pub mod raft;
#[cfg(feature = "store")]
mod store;
mod system;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(any(feature = "tls", feature = "unstable"))]
mod text;
mod topics;
pub mod transport;
pub mod types;
#[cfg(feature = "unstable")]
pub mod unstable;

#[doc(no_inline)]
pub use bytes::Bytes;
pub use driver::config::{COMMAND_BYTES_MAX, ReplicaConfig, StartError};
pub use driver::error::{ReadError, ReplicaCheckpointError, WriteError};
pub use driver::handle::replica::Replica;
pub use driver::reads::Consistency;
pub use driver::traits::{BoxError, StateMachine};
pub use groups::Groups;
/// The crate of the store, for ops and types that are not re-exported here.
#[cfg(feature = "store")]
pub use kv_store;
#[cfg(feature = "store")]
#[doc(no_inline)]
pub use kv_store::{
    Condition, Expiry, Op, Outcome, Page, ReadView, Space, Store, StoredValue, Transaction, TransactionOutcome, Version,
};
#[doc(no_inline)]
pub use raft::Role;
#[cfg(feature = "store")]
pub use store::{ReplicatedStore, StoreError};
pub use topics::{backups, calls, changes, health, machine, marks, members, recovery, status, storage};
pub use types::NodeId;
pub(crate) use types::{configuration, entries, levels};
