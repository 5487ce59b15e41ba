//! The decisions of leases and locks, without I/O or clock. Public only so that the simulator can
//! run them: this is not a stable interface.
//!
//! A lease is a key with a TTL, its *record*. Attached keys have the same expiry time, and one
//! transaction renews all of them. A lock is a queue of attached keys with a common prefix, ordered
//! by the entries that created them. The first key holds the lock. Eviction leaves all these keys:
//! it [recognizes](kv_store::Store::is_pinned) them by their prefix or by that expiry time.
//!
//! Two holders never overlap:
//!
//! 1. A key of a queue has a unique name and is created once. So a key that is first in any
//!    committed state is first for as long as it exists, and a stale read is enough to acquire.
//! 2. A key is deleted only after its holder has stopped using the lock.
//! 3. A TTL never runs short, counted from when the write was sent. The holder counts from the same
//!    moment, and stops earlier.

mod queue;
mod session;
mod step;

use std::time::Duration;

pub(super) use self::queue::Order;
pub use self::queue::{Queue, Turn};
pub use self::session::{Grant, Next, Session, Write};

/// The shortest TTL of a lease.
pub const LEASE_TTL_MIN: Duration = Duration::from_secs(1);
/// The longest TTL of a lease.
pub const LEASE_TTL_MAX: Duration = Duration::from_secs(24 * 3600);
/// Most keys of a lease. Each lock or election that it holds or waits for counts as one.
pub const LEASE_KEYS_MAX: usize = 4096;
/// Most bytes of the keys and values of a lease. Each renewal rewrites them.
pub const LEASE_BYTES_MAX: usize = 1 << 20;
