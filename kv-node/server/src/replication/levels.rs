//! Whether the cluster has this release's feature level, or still the previous one's.
//!
//! No command needs an op of the newest level, so all of them work during a rolling upgrade.

use std::sync::atomic::Ordering::Relaxed;

use kv_store::Store;

use super::Replication;

impl Replication {
    /// Whether the cluster has this release's level. A level never falls.
    pub(crate) fn is_upgraded(&self) -> bool {
        if self.is_upgraded.load(Relaxed) {
            return true;
        }

        let is_upgraded = self.backend.level() >= Store::LEVEL_MAX;
        self.is_upgraded.fetch_or(is_upgraded, Relaxed);
        is_upgraded
    }
}
