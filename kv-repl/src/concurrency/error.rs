//! Errors of leases, locks and elections.

use std::time::Duration;

use thiserror::Error;

use super::protocol::{LEASE_BYTES_MAX, LEASE_KEYS_MAX, LEASE_TTL_MAX, LEASE_TTL_MIN};
use crate::StoreError;

/// Why a call failed, or why a lease, a lock or a leadership was lost.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LeaseError {
    /// The lease was not renewed in time. It stays lost, even if a renewal is confirmed later.
    #[error("the lease was not renewed in time, and its locks and keys are lost; grant a new lease")]
    Expired,
    /// [`Lease::revoke`](super::Lease::revoke) was called.
    #[error("the lease was revoked; grant a new lease")]
    Revoked,
    /// The node of the lease has stopped. The keys of the lease remain until their TTL ends.
    #[error("the node has stopped, so the lease is no longer renewed")]
    Stopped,
    /// A write from outside the lease has deleted or overwritten the key of the lock.
    #[error("the key of the lock was deleted or overwritten, so the lock is lost")]
    KeyRemoved,
    /// The TTL is below [`LEASE_TTL_MIN`] or above [`LEASE_TTL_MAX`].
    #[error("the TTL of a lease must be between {LEASE_TTL_MIN:?} and {LEASE_TTL_MAX:?}, but is {0:?}")]
    InvalidTtl(Duration),
    /// The lease would exceed [`LEASE_KEYS_MAX`] or [`LEASE_BYTES_MAX`]. Nothing has changed.
    #[error("a lease holds at most {LEASE_KEYS_MAX} keys and locks, and {LEASE_BYTES_MAX} bytes; use another lease")]
    Full,
    /// The cluster's feature level still admits leaders of releases that can expire keys early. It
    /// rises only when all members are connected and upgraded, unless it is held back on purpose.
    #[error("the cluster is below the feature level of release 0.1.6; let its leader raise the level")]
    LevelTooLow,
    /// The lease and the election were created on different nodes or groups.
    #[error("the lease belongs to another node or group than the election")]
    OtherNode,
    /// A read or a write failed, for example at the memory limit.
    #[error(transparent)]
    Store(#[from] StoreError),
}
