//! Whether the cluster has this release's feature level, or still the previous one's.
//!
//! No op needs the newest level, so all commands work during a rolling upgrade.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kv_node_resp::Frame;
use kv_repl::WriteError;
use kv_store::Store;

use super::Replication;
use crate::replication::errors;
pub use crate::spec::feature::Feature;

/// How long a request waits for the feature level that an upgraded cluster is about to raise.
const LEVEL_TIME_MAX: Duration = Duration::from_secs(5);

pub const TOO_NEW: &str = "ERR this command is not available until the rolling upgrade is complete: 'kv-node status' shows \
     which node is not upgraded yet; nothing was written";

impl Replication {
    /// Whether the cluster has this release's level, and not the previous one's.
    pub(crate) fn is_upgraded(&self) -> bool {
        self.has_level(Store::LEVEL_MAX)
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.has_level(feature.level())
    }

    fn has_level(&self, needed: u16) -> bool {
        self.level.load(Relaxed) >= needed || self.read_level() >= needed
    }

    /// For a node that only parses requests: it accepts those of every level.
    pub fn assume_newest_level(&self) {
        self.level.store(Store::LEVEL_MAX, Relaxed);
    }

    /// Whether the cluster has a feature. Only a node that is up to date, and expects no rise of
    /// the level, answers no. An error is the refusal of a write.
    pub(crate) async fn has_for_certain(&self, feature: Feature) -> Result<bool, Frame> {
        Ok(feature.exists_at(self.level_for(feature.level()).await?))
    }

    fn read_level(&self) -> u16 {
        let present = self.backend.level();
        self.level.fetch_max(present, Relaxed);
        present
    }

    async fn level_for(&self, needed: u16) -> Result<u16, Frame> {
        if self.has_level(needed) { Ok(needed) } else { Box::pin(self.settled_level()).await }
    }

    async fn settled_level(&self) -> Result<u16, Frame> {
        let refusal = |error| errors::write_error(self, error);
        self.backend.barrier().await.map_err(|error| refusal(errors::for_write(error)))?;
        if let Some(replica) = self.backend.replica() {
            replica.wait_ready(LEVEL_TIME_MAX).await.map_err(|_| refusal(WriteError::NoLeader))?;
        }
        Ok(self.read_level())
    }
}
