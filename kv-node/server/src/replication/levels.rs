//! What the cluster can do at its feature level.
//!
//! During a rolling upgrade, a request that needs a higher level takes one of three ways:
//!
//! | it needs | way |
//! |---|---|
//! | an op that earlier ones can replace (`jobs::earlier`) | the leader runs it, and logs the result |
//! | a faster path | it takes the slower one |
//! | anything else | it is refused with [`TOO_NEW`] |

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Effect::NotWritten, Frame};
use kv_repl::WriteError;
use kv_repl::internal::has_owned_commands;
use kv_store::transactions::Failure;
use kv_store::{Op, Store};

use super::Replication;
use crate::replication::errors;
use crate::spec::CommandError;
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

    /// Whether every node keeps the outcomes of ops for the clients of proxies.
    pub(crate) fn has_owned_ops(&self) -> bool {
        if !self.has_owned_ops.load(Relaxed) && self.backend.replica().is_some_and(has_owned_commands) {
            self.has_owned_ops.store(true, Relaxed);
        }
        self.has_owned_ops.load(Relaxed)
    }

    /// Whether the cluster knows an encoded op.
    pub(crate) fn knows(&self, op: &[u8]) -> bool {
        self.level.load(Relaxed) == Store::LEVEL_MAX || self.has_level(Op::level_of(op))
    }

    fn has_level(&self, needed: u16) -> bool {
        self.level.load(Relaxed) >= needed || self.read_level() >= needed
    }

    /// For a node that only parses requests: it accepts those of every level.
    pub fn assume_newest_level(&self) {
        self.level.store(Store::LEVEL_MAX, Relaxed);
    }

    /// Refuses a request until all nodes have a feature: a leader of an earlier release would run
    /// the rest of its transaction without it.
    pub(crate) fn require(&self, feature: Feature) -> Result<(), CommandError> {
        if self.has(feature) { Ok(()) } else { Err(self.too_new()) }
    }

    /// A node that cannot serve does not know the level, and names its obstacle instead.
    pub(crate) fn too_new(&self) -> CommandError {
        match self.backend.status().obstacle {
            None if !self.is_bootstrapping() => CommandError::TooNew(TOO_NEW.into()),
            _ => CommandError::NotReady(errors::obstacle(self).with(NotWritten)),
        }
    }

    /// Whether the cluster has a feature. Only a node that is up to date, and expects no rise of
    /// the level, answers no. An error is the refusal of a write.
    pub(crate) async fn has_for_certain(&self, feature: Feature) -> Result<bool, Frame> {
        Ok(feature.exists_at(self.level_for(feature.level()).await?))
    }

    /// For each op, whether the cluster knows it; `None` if it knows all, as it does outside of an
    /// upgrade.
    pub(crate) async fn known_among(&self, ops: &[Bytes]) -> Result<Option<Vec<bool>>, Frame> {
        if self.level.load(Relaxed) == Store::LEVEL_MAX {
            return Ok(None);
        }
        let needed = ops.iter().map(|op| Op::level_of(op)).max().unwrap_or(1);
        let present = self.level_for(needed).await?;
        Ok((present < needed).then(|| ops.iter().map(|op| Op::level_of(op) <= present).collect()))
    }

    /// What happens to a transaction of a client if one of its ops fails.
    pub(crate) fn transaction_failure(&self) -> Failure {
        if self.has(Feature::WholeTransactions) { Failure::GoOnWithinLimits } else { Failure::GoOn }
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
