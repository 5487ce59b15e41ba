//! What commands need of the replicated store beside the data: its feature level, and its clock.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kv_repl::WriteError;
use kv_store::{Effect, Failure, Index, Op, Outcome, Space};

use crate::node::{Node, errors};
use crate::resp::Frame;
use crate::spec::CommandError;

/// How long a request waits for the feature level that a new cluster is about to raise.
const LEVEL_TIME_MAX: Duration = Duration::from_secs(5);
/// The feature level of the store that brings databases, ops on bits, and transactions that say how
/// the memory limit applies to them.
pub(crate) const LEVEL_OF_DATABASES: u16 = 4;
/// The one that brings writes that span entries, and settings in backups.
pub(crate) const LEVEL_OF_PARTS: u16 = 5;

pub(super) const TOO_NEW: &str = "ERR this command is not available until the rolling upgrade is complete: 'kv-node status' shows \
     which node is not upgraded yet; nothing was written";

impl Node {
    /// Replicates ops in this order, which were checked against the users of this version. Returns
    /// an outcome or an error reply for each. The outcome is [`Outcome::OtherRules`] if others were
    /// in force: then this is that of all later ones too.
    pub(crate) async fn submit(&self, mut ops: Vec<Bytes>, users: Index) -> Vec<Result<Outcome, Frame>> {
        if ops.is_empty() {
            return Vec::new();
        }
        let needed = ops.iter().map(|op| Op::level_of(op)).max().unwrap_or(1);
        let present = match self.level_for(needed).await {
            Ok(present) => present,
            Err(refusal) => return vec![Err(refusal); ops.len()],
        };
        // The level of each op matters only during an upgrade.
        let mut levels = Vec::new();
        if present < needed {
            levels = ops.iter().map(|op| Op::level_of(op)).collect();
            ops.retain(|op| Op::level_of(op) <= present);
        }
        if let Some(op) = ops.first().filter(|op| self.is_worth_preparing(op)) {
            Box::pin(self.prepare_everywhere(op)).await;
        }
        if users != Index::ZERO {
            ops.iter_mut().for_each(|op| *op = Op::encode_under(users, op).into());
        }
        let outcomes = self.backend.submit(ops).await.into_iter();
        let mut outcomes = outcomes.map(|outcome| outcome.map_err(|error| errors::write_error(self, error)));
        if levels.is_empty() {
            return outcomes.collect();
        }
        let outcome = |level| match level > present {
            true => Err(Frame::error(TOO_NEW)),
            false => outcomes.next().expect("one outcome for each op"),
        };
        levels.into_iter().map(outcome).collect()
    }

    /// Advances the replicated clock. Only an entry can say that time has passed, and this one
    /// changes nothing else.
    pub(crate) async fn advance_clock(&self, users: Index) -> Result<(), Frame> {
        let op = Op::Get { key: b"" }.encode().expect("within all limits");
        self.submit(vec![op.into()], users).await.remove(0).map(drop)
    }

    /// Whether the cluster's store has this feature level.
    pub(crate) fn has_level(&self, needed: u16) -> bool {
        self.level.load(Relaxed) >= needed || self.read_level() >= needed
    }

    /// For a node that only parses requests: it accepts those of every level.
    pub(crate) fn assume_newest_level(&self) {
        self.level.store(kv_store::Store::LEVEL_MAX, Relaxed);
    }

    /// Refuses a request until all nodes know its command: a leader of an earlier release would run
    /// the rest of its transaction without it. A node that cannot serve does not know the level,
    /// and names its obstacle instead.
    pub(crate) fn require_upgrade(&self) -> Result<(), CommandError> {
        if self.has_level(LEVEL_OF_DATABASES) {
            return Ok(());
        }
        Err(CommandError::TooNew(match self.backend.status().obstacle {
            Some(_) => format!("{}; nothing was written", errors::obstacle(self)).into(),
            None => TOO_NEW.into(),
        }))
    }

    /// Whether the cluster may be new, and about to raise its feature level.
    pub(crate) fn may_be_new(&self) -> bool {
        !self.is_old_cluster.load(Relaxed) && !self.has_level(LEVEL_OF_DATABASES)
    }

    /// Waits for the feature level of a new cluster. In an older one, only the first call waits.
    pub(crate) async fn await_first_level(&self) {
        if self.may_be_new() && self.level_for(LEVEL_OF_DATABASES).await.is_ok_and(|level| level < LEVEL_OF_DATABASES) {
            self.is_old_cluster.store(true, Relaxed);
        }
    }

    /// Whether the cluster does not know an op yet, but can do without it: the leader runs it, and
    /// logs the values that result.
    pub(crate) fn must_lower(&self, op: &[u8]) -> bool {
        self.level.load(Relaxed) < LEVEL_OF_DATABASES
            && Op::level_of(op) == LEVEL_OF_DATABASES
            && Op::decode(op).is_ok_and(|op| can_lower(&op))
            && !self.has_level(LEVEL_OF_DATABASES)
    }

    /// What happens to a transaction of a client if one of its ops fails.
    pub(crate) fn transaction_failure(&self) -> Failure {
        if self.has_level(LEVEL_OF_DATABASES) { Failure::GoOnWithinLimits } else { Failure::GoOn }
    }

    fn read_level(&self) -> u16 {
        let present = self.backend.level();
        self.level.fetch_max(present, Relaxed);
        present
    }

    /// The feature level of the cluster's store, or `needed` if it has that. A lower one is only
    /// returned by a node that is up to date, and expects no rise. Otherwise it is the refusal of a
    /// write.
    pub(crate) async fn level_for(&self, needed: u16) -> Result<u16, Frame> {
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

/// Whether ops of earlier levels can do what this one does: it changes only strings in database 0.
pub(crate) fn can_lower(op: &Op<'_>) -> bool {
    let mut can_lower = !matches!(op, Op::InSpace { .. } | Op::Collection { .. });
    op.for_each_effect(&mut |effect| {
        can_lower &=
            matches!(effect, Effect::Key(Space::ZERO, ..) | Effect::Range(Space::ZERO, ..) | Effect::AllSpaces);
    });
    can_lower
}
