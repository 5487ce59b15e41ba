//! What the cluster can do at its feature level. No other file of the server knows the numbers.
//!
//! During a rolling upgrade, a request that needs a higher level takes one of three ways:
//!
//! | it needs | way |
//! |---|---|
//! | an op that [earlier ones can replace](can_lower) | the leader runs it, and logs the result |
//! | a faster path | it takes the slower one |
//! | anything else | it is refused with [`TOO_NEW`] |

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Effect::NotWritten, Frame};
use kv_repl::WriteError;
use kv_store::{CollectionOp, Effect, Failure, Op, Space, Store};

use super::Replication;
use crate::replication::errors;
use crate::spec::CommandError;

/// How long a request waits for the feature level that an upgraded cluster is about to raise.
const LEVEL_TIME_MAX: Duration = Duration::from_secs(5);

pub const TOO_NEW: &str = "ERR this command is not available until the rolling upgrade is complete: 'kv-node status' shows \
     which node is not upgraded yet; nothing was written";

/// Something that a [level of the store](kv_store::Op#levels) has brought.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Settings of the cluster, and ACL users.
    Settings,
    /// Other databases than 0, and the system space with its scripts and functions.
    Databases,
    /// The commands that release 0.1.1 does not know (`command::earlier`).
    NewerCommands,
    Eviction,
    /// Transactions that say how the memory limit applies to them, and that watch absent keys.
    WholeTransactions,
    /// Writes that span entries.
    Parts,
    /// Reads of collections in the log.
    LoggedElements,
    /// Jobs that report what they have read and written.
    TracedJobs,
    /// Settings in backups.
    BackupSettings,
    /// A clock that stands still during an import.
    HeldClock,
    /// The choice of the formula for `maxmemory`.
    MemoryFormulas,
    /// The commands and options of Redis 8 that the leader runs.
    Redis8Commands,
    /// A store that knows which slots it owns.
    Shards,
    /// Users that are restricted to some databases.
    DatabaseRules,
    /// The classes of keyspace notifications that came with Redis 8.
    Redis8Notifications,
    /// Forms of commands that release 0.1.3 takes for syntax errors, although it has their ops.
    NewerForms,
    /// The idempotency keys of streams in imports, and the commands for them.
    PortableIdempotency,
    /// The id and the roster of a sharded cluster, and an epoch for each slot.
    ShardRoster,
    /// HighwayHash in the sums of the state hash.
    FastHash,
    /// JSON documents.
    Json,
    /// The definitions of search indexes, which a flush removes.
    Search,
}

impl Feature {
    pub fn level(self) -> u16 {
        match self {
            Feature::Settings => 3,
            Feature::Databases | Feature::NewerCommands | Feature::Eviction | Feature::WholeTransactions => 4,
            Feature::Parts | Feature::LoggedElements | Feature::TracedJobs | Feature::Shards => 5,
            Feature::BackupSettings | Feature::HeldClock | Feature::MemoryFormulas | Feature::Redis8Commands => 5,
            Feature::DatabaseRules | Feature::Json | Feature::Search => 6,
            Feature::Redis8Notifications | Feature::NewerForms => 6,
            Feature::PortableIdempotency | Feature::ShardRoster | Feature::FastHash => 6,
        }
    }

    /// Whether a store at this level has it.
    pub fn exists_at(self, level: u16) -> bool {
        level >= self.level()
    }
}

impl Replication {
    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.has_level(feature.level())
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

    /// Whether the cluster does not know an op yet, but can do without it.
    pub(crate) fn must_lower(&self, op: &[u8]) -> bool {
        !self.knows(op) && Op::decode(op).is_ok_and(|op| can_lower(&op, self.level.load(Relaxed)))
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

/// Whether a cluster at this level can do without an op that it does not know: every leader has its
/// command, and the ops of that level can describe its result.
pub(crate) fn can_lower(op: &Op<'_>, level: u16) -> bool {
    if Feature::NewerCommands.exists_at(level) {
        let op = if let Op::InSpace { op, .. } = op { op } else { op };
        return matches!(
            op,
            Op::Rebuild { .. } | Op::Collection { op: CollectionOp::HyperLogLog(_) | CollectionOp::Conditional(_), .. }
        );
    }
    // It may change only strings in database 0.
    let mut can_lower = match op {
        Op::Rebuild { ops, .. } => matches!(ops[..], [Op::Put { .. }]),
        _ => !matches!(op, Op::InSpace { .. } | Op::Collection { .. }),
    };
    op.for_each_effect(&mut |effect| {
        can_lower &=
            matches!(effect, Effect::Key(Space::ZERO, ..) | Effect::Range(Space::ZERO, ..) | Effect::AllSpaces);
    });
    can_lower
}

/// Whether an op is newer than the executor, which ran its command in release 0.1.2.
pub(crate) fn replaces_job(op: &[u8]) -> bool {
    Op::level_of(op) > Feature::NewerCommands.level()
}
