//! Leases, locks and leader election on a [`ReplicatedStore`](crate::ReplicatedStore).
//!
//! | type | purpose |
//! |---|---|
//! | [`Lease`] | renews itself while this process can reach a quorum; its keys are deleted when it ends |
//! | [`Mutex`] | a fair lock with a fencing token, held under a lease |
//! | [`Election`] | one leader among several candidates, which any node can observe |
//!
//! [`blocking`] has the same types for programs without async code. The
//! [guide](crate::guides::locks) has the guarantees and limits.
//!
//! ```
#![doc = include_str!("../doc/store.md")]
//! use kv_repl::concurrency::{Lease, Mutex};
//!
//! let lease = Lease::grant(&store, Duration::from_secs(60)).await?;
//! let guard = Mutex::new(&lease, b"invoices").lock().await?;
//! // This transaction is refused if the lock has passed on, however long this process was paused.
//! let next = guard.transaction().increment(b"invoice number", 1);
//! tokio::select! {
//!     biased;
//!     reason = guard.lost() => return Err(reason.into()),
//!     outcome = store.transact(&next) => assert!(outcome?.is_done()),
//! }
//! guard.unlock().await?;
//! lease.revoke().await?;
#![doc = include_str!("../doc/store_end.md")]
//! ```

pub mod blocking;
mod election;
mod error;
mod lease;
mod mutex;
pub(crate) mod protocol;

pub use self::election::{Election, Leader, Leadership};
pub use self::error::LeaseError;
pub use self::lease::Lease;
pub use self::mutex::{Mutex, MutexGuard};
pub use self::protocol::{LEASE_BYTES_MAX, LEASE_KEYS_MAX, LEASE_TTL_MAX, LEASE_TTL_MIN};
