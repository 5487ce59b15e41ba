//! Keeps a cluster from serving after all its nodes were started from old copies. It would grant
//! locks that are held. Its archive has the later entries, so a node reads that before it serves.
//!
//! ```text
//!           the archive agrees, or cannot be read
//!   Looking -------------------------------------> Open
//!      |                                           |  ^
//!      +-----------------> Held <------------------+  | kv-node accept-rollback
//!       the archive is ahead  |  it is read later     |
//!                             +-----------------------+
//! ```
//!
//! The finding and the decision are [stored](kv_node_archive::lineage), so they hold on all nodes.

use std::sync::atomic::Ordering::{Acquire, Release};

use kv_node_archive::lineage::{Finding, Lineage, Standing};
use kv_repl::Replica;
use kv_store::Store;

use crate::replication::Replication;
use crate::replication::first_values::{set_if_unset, setting};

pub(crate) const HELD: &str = "this cluster was started from an older copy of its data, and its archive has later writes: \
    restore the archive, or run kv-node accept-rollback to give them up";
const LOOKING: &str = "this node is still comparing its log with the archive: retry";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    Open,
    /// Only requests that accept stale data are served.
    Looking,
    Held,
}

impl Replication {
    pub fn rollback_guard(&self) -> Guard {
        [Guard::Open, Guard::Looking, Guard::Held][usize::from(self.bootstrap.rollback_guard.load(Acquire))]
    }

    pub fn set_rollback_guard(&self, guard: Guard) {
        self.bootstrap.rollback_guard.store(guard as u8, Release);
    }

    /// Why clients are held back, if they are.
    pub(crate) fn rollback_reason(&self) -> Option<&'static str> {
        match self.rollback_guard() {
            Guard::Open => None,
            Guard::Looking => Some(LOOKING),
            Guard::Held => Some(HELD),
        }
    }
}

/// Stores what this node has found. The standing shows whether it has worked.
pub async fn store_finding(replica: &Replica<Store>, lineage: Lineage, finding: Finding) {
    for (name, value) in lineage.settings_of(finding) {
        set_if_unset(replica, &setting(name.as_bytes(), &value)).await;
    }
}

/// Stores that the rest of a history is given up. The standing shows whether it has worked.
pub(crate) async fn accept(replica: &Replica<Store>, lineage: Lineage, history: u32) {
    set_if_unset(replica, &setting(lineage.acceptance(history).as_bytes(), "")).await;
}

/// Whether the operator has to decide, as far as this node knows.
pub fn is_undecided(replica: &Replica<Store>, lineage: Lineage) -> bool {
    matches!(replica.local(|store, _| lineage.standing(store)), Standing::Behind(_))
}
