//! How old the state may be that a connection reads, as it asks for with `READONLY`.
//!
//! After a barrier, the local state has every write that was confirmed before the barrier began,
//! and it never goes back. So a node only notes when its last barrier began: until that moment is
//! older than a connection accepts, its reads need no other node. Then one barrier serves all.
//!
//! Plain `READONLY` has no effect once the node has been the leader during the connection. Some
//! cluster clients send it to every node, because a primary of Redis ignores it. They keep taking a
//! former leader for the primary, since it forwards their writes instead of replying `MOVED`.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use kv_repl::health::Obstacle;
use kv_repl::{ReadError, Role};

use super::Replication;

/// The staleness that a connection accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Staleness {
    /// Reads see every write that was confirmed before them.
    #[default]
    None,
    /// Writes of the last so many milliseconds may be missing.
    AtMost { age_ms: u64 },
    /// Reads see what this node has.
    Any,
}

/// When the last barrier for such reads began, in milliseconds since the start of the node and
/// plus 1; 0 if there was none.
#[derive(Debug, Default)]
pub(crate) struct Confirmed(AtomicU64);

/// What this node was when a connection began.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RoleAtOpen {
    Leader,
    Other { elections_won: u64 },
}

impl Replication {
    pub(crate) fn role_at_open(&self) -> RoleAtOpen {
        // First, so that an election between the two counts as a later one.
        let elections_won = self.backend.stats().elections_won;
        if self.backend.role() == Role::Leader { RoleAtOpen::Leader } else { RoleAtOpen::Other { elections_won } }
    }

    /// Whether this node has been the leader at any time of a connection.
    pub(crate) fn has_led_since(&self, open: RoleAtOpen) -> bool {
        match (open, self.role_at_open()) {
            (RoleAtOpen::Other { elections_won: before }, RoleAtOpen::Other { elections_won }) => {
                elections_won > before
            }
            _ => true,
        }
    }

    /// Whether this node can read without a barrier, because it leads and has a lease.
    pub(crate) fn has_lease(&self) -> bool {
        self.lease_reads && self.backend.is_current()
    }

    /// Waits until the local state is as new as a connection wants it.
    pub(crate) async fn wait_for_state(&self, staleness: Staleness) -> Result<(), ReadError> {
        let age_ms = match staleness {
            Staleness::None if self.has_lease() => return Ok(()),
            Staleness::None => return self.backend.barrier().await.map(drop),
            Staleness::AtMost { age_ms } => age_ms,
            Staleness::Any => u64::MAX,
        };
        // A full disk keeps the node from following the leader, but what it has is right.
        let is_unusable = |obstacle: Obstacle| obstacle.is_lasting() && obstacle != Obstacle::DiskFull;
        if self.backend.obstacle().is_some_and(is_unusable) {
            return Err(ReadError::NoLeader);
        }
        let now_ms = self.uptime().as_millis() as u64;
        let confirmed_ms = self.confirmed.0.load(Relaxed).checked_sub(1);
        let is_new_enough = |at_ms| now_ms.saturating_sub(at_ms) < age_ms;
        if staleness == Staleness::Any || confirmed_ms.is_some_and(is_new_enough) {
            return Ok(());
        }
        self.backend.barrier().await?;
        self.confirmed.0.fetch_max(now_ms + 1, Relaxed);
        Ok(())
    }
}
