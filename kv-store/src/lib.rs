// The first definition of a link counts, so these replace the README's links to files.
#![cfg_attr(feature = "durable", doc = "[The durable store]: guides::durable_store")]
#![doc = "[The state machine and its ops]: guides::state_machine\n\n"]
#![cfg_attr(feature = "durable", doc = include_str!("../README.md"))]
#![cfg_attr(not(feature = "durable"), doc = "An ordered in-memory key-value state machine.")]
#![forbid(unsafe_code)]
#![cfg_attr(
    not(feature = "unstable"),
    allow(dead_code, unreachable_pub, unused_imports, reason = "only the module `unstable` exports some items")
)]
// Other crates show items of this one. Their links lead here if its pages are not built yet.
#![doc(html_root_url = "https://docs.rs/kv-repl-store/latest")]

mod base;
pub mod collections;
mod defrag;
mod description;
pub mod guides;
mod keyspace;
mod op;
mod outcome;
mod persist;
mod storage;
mod system;
#[cfg(any(test, feature = "testing"))]
mod testing;
mod topics;
mod types;
#[cfg(feature = "unstable")]
pub mod unstable;

pub use base::expiry::{Expiry, ExpiryCondition};
pub use base::kind::{Kind, WrongType};
pub use base::limits::OpError;
pub use base::space::Space;
pub use base::version::{Version, VersionError};
pub use keyspace::diff;
pub use keyspace::page::Page;
pub use keyspace::read_view::{LiveRange, ReadView, end_of_prefix};
pub use keyspace::store::Store;
pub use keyspace::store_id::StoreId;
pub use kv_wal::{EntryId, Index, Term};
pub use op::Op;
pub use op::builder::{Transaction, TransactionOutcome};
pub use op::changes::KeyChange;
pub use outcome::{Outcome, OutcomeError};
#[cfg(feature = "durable")]
pub use persist::durable::{DurableError, DurableOptions, DurableStore};
pub use persist::{backup, checkpoint};
pub use storage::tree::Range;
pub use storage::value::{StoredValue, StoredValueRef};
#[cfg(feature = "durable")]
pub use topics::durable;
pub use topics::{integrity, journal, limits, memory, transactions, values};
pub use types::string::put::{Condition, PutManyCondition};
