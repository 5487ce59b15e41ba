//! Reads a data directory without changing it, and applies its whole log in memory.
//!
//! The log follows the newest readable checkpoint in one of these ways. "That entry" is the last
//! one of the checkpoint.
//!
//! | the log | entries that are applied | lost |
//! |---|---|---|
//! | has that entry, or begins after it without a gap | those after it | |
//! | ends before that entry, or has one of an older term in its place | none: the checkpoint is newer | |
//! | begins later | none | the entries between |
//! | is corrupt after that entry | those before the corruption | the corrupt ones, and those after them |
//!
//! An entry after lost ones cannot be applied: its effect depends on them.

use std::path::Path;
use std::sync::Arc;

use kv_wal::fs::RealFs;
use kv_wal::{Damage, Report, Scan};

use super::{RecoverError, RecoveryMember, RecoveryPlan, is_unfinished};
use crate::driver::checkpoint::directory::CheckpointDir;
use crate::driver::halt::record::fatal_entry;
use crate::driver::machines::Machines;
use crate::driver::start::open::given_up_logs;
use crate::driver::start::{addresses, restore};
use crate::driver::state::node_state::NodeState;
use crate::driver::state::replicated::Replicated;
use crate::driver::traits::{BoxError, StateMachine};
use crate::levels::LEVEL_MAX;
use crate::raft::Agreed;
use crate::types::{Configuration, Entry, EntryId, Index, Levels, Member, NodeId, Term, kind};

/// The content of a data directory.
pub(super) struct Survivor<S> {
    pub(super) plan: RecoveryPlan,
    /// The state after the last entry that can be applied.
    pub(super) state: Replicated<S>,
    /// The latest term that the node knew. It may be later than that of the last entry.
    pub(super) term: Term,
}

impl<S: StateMachine> Survivor<S> {
    /// Stops before the entry at which the node has halted, if any.
    pub(super) fn read(dir: &Path) -> Result<Self, RecoverError> {
        Self::read_with(dir, false)
    }

    pub(super) fn read_with(dir: &Path, tries_fatal_entry: bool) -> Result<Self, RecoverError> {
        let unreadable = |source: BoxError| RecoverError::Unreadable { path: dir.to_owned(), source };
        if is_unfinished(dir) || restore::is_unfinished(dir) {
            return Err(RecoverError::Unfinished { path: dir.to_owned() });
        }
        let log = scan(&dir.join("log")).map_err(unreadable)?;
        let node = log.state().map(|blob| NodeState::decode(blob).ok_or("the node state has an unknown format"));
        let node = node.transpose().map_err(|error| unreadable(error.into()))?;

        let checkpoints = CheckpointDir::for_reading(&dir.join("checkpoints"), Arc::new(RealFs));
        let found = checkpoints.list().and_then(|all| Ok((all, checkpoints.find_newest(&Machines::plain())?)));
        let (all, (state, _)) = found.map_err(|error| unreadable(error.into()))?;
        let mut state: Replicated<S> = state.unwrap_or_else(Replicated::empty);
        check_levels::<S>(state.configuration()).map_err(unreadable)?;
        let checkpoint = Some(state.applied).filter(|last| *last != EntryId::ZERO);
        // Checkpoints have only committed entries, and this one may be corrupt.
        let mut committed = all.first().map_or(Index::ZERO, |newest| newest.index);

        let tail = Tail::after(state.applied, &log).map_err(unreadable)?;
        let fatal = node.and_then(|node| fatal_entry(&dir.join("checkpoints"), node.me));
        let fatal = fatal.filter(|fatal| !tries_fatal_entry && (state.applied.index.next()..tail.end).contains(fatal));
        while state.applied.index.next() < fatal.unwrap_or(tail.end) {
            let entry = log.entry(state.applied.index.next()).map_err(|error| unreadable(error.into()))?;
            check::<S>(&entry).map_err(unreadable)?;
            if let Some(agreed) = Some(entry.payload()).filter(|_| entry.kind() == kind::AGREED) {
                // A majority has applied that entry.
                committed = committed.max(Agreed::decode(&agreed).map_or(Index::ZERO, |agreed| agreed.index));
            }
            state.apply(&entry);
        }

        let cluster = state.bootstrap.as_ref().map(|record| record.cluster_id());
        let cluster = cluster.ok_or_else(|| unreadable("no readable checkpoint or bootstrap record".into()))?;
        let configuration = state.configuration();
        let id = node.map_or(configuration.voters()[0].id, |node| node.me.id);
        if !configuration.is_joint() && configuration.voters().iter().all(|voter| voter.id == id) {
            // A single voter commits what it has on disk.
            committed = state.applied.index.max(log.recovery.last.index);
        }
        let peers = addresses::read(dir).map_err(|error| unreadable(error.into()))?;
        let plan = RecoveryPlan {
            id,
            cluster,
            members: members(&state, &peers),
            checkpoint,
            last: state.applied,
            clock_ms: state.stamp_ms(),
            committed,
            log_last: log.recovery.last,
            lost: tail.lost,
            fatal,
            given_up_logs: given_up_logs(dir).take_while(|path| path.exists()).collect(),
            is_diverged: node.is_some_and(|node| node.is_diverged),
        };
        let term = node.map_or(Term::ZERO, |node| node.hard_state.term).max(state.applied.term);
        Ok(Survivor { plan, state, term })
    }

    /// Refuses if entries are lost that the caller has not given up.
    pub(super) fn check_lost(&self, give_up_from: Option<Index>) -> Result<(), RecoverError> {
        let lost = self.plan.lost.first();
        match (lost, give_up_from) {
            _ if self.plan.fatal.is_some() && self.plan.fatal == give_up_from => Ok(()),
            (Some(lost), Some(given)) if lost.first == given => Ok(()),
            (None, None) => Ok(()),
            (_, Some(given)) => Err(RecoverError::NotLost { given }),
            (Some(lost), None) => Err(RecoverError::Damaged { lost: *lost, log_last: self.plan.log_last }),
        }
    }
}

/// Reads the log, and refuses what [`kv_wal::Log::open`] refuses.
fn scan(dir: &Path) -> Result<Scan, BoxError> {
    let log = kv_wal::scan(dir)?;
    if let Some(path) = kv_wal::unstable::refused_segment(&log) {
        return Err(format!("{} was written by a newer version, or belongs to another log", path.display()).into());
    }
    Ok(log)
}

/// The part of a log after a checkpoint: see the table at the top of this file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Tail {
    /// The index after the last entry that can be applied.
    pub(super) end: Index,
    pub(super) lost: Vec<Damage>,
}

impl Tail {
    pub(super) fn after(checkpoint: EntryId, log: &Scan) -> Result<Tail, BoxError> {
        let first = checkpoint.index.next();
        if is_older(checkpoint, log)? {
            return Ok(Tail { end: first, lost: Vec::new() });
        }
        let base = log.recovery.base.index;
        let last = log.recovery.last.index;
        let gap = (base >= first).then_some(Damage { first, last: Some(base) });
        let damaged = lost_ranges(log).filter(|lost| lost.last.is_none_or(|last| last >= first));
        let damaged = damaged.map(|lost| Damage { first: lost.first.max(first), ..lost });
        let lost: Vec<Damage> = gap.into_iter().chain(damaged).collect();
        Ok(Tail { end: lost.first().map_or(last.next(), |lost| lost.first), lost })
    }
}

/// Whether the log is older than the checkpoint. A node that has received a checkpoint stores it
/// before it resets its log.
fn is_older(checkpoint: EntryId, log: &Scan) -> Result<bool, BoxError> {
    let base = log.recovery.base;
    let last = log.recovery.last;
    let contains =
        |lost: &Damage| lost.first <= checkpoint.index && lost.last.is_none_or(|last| checkpoint.index <= last);
    let next = match lost_ranges(log).find(contains) {
        // The term of the next entry tells as much.
        Some(Damage { last: Some(end), .. }) if end < last.index => end.next(),
        Some(_) => return Ok(false),
        None if last.index < checkpoint.index => return Ok(true),
        None if base.index >= checkpoint.index => {
            return Ok(base.index == checkpoint.index && base.term < checkpoint.term);
        }
        None => checkpoint.index,
    };
    Ok(log.entry(next)?.id().term < checkpoint.term)
}

fn lost_ranges(log: &Scan) -> impl Iterator<Item = Damage> {
    let ranges = match &log.recovery.report {
        Report::Damaged { ranges, .. } => &ranges[..],
        _ => &[],
    };
    ranges.iter().copied()
}

/// Refuses an entry that only a newer version can apply.
fn check<S: StateMachine>(entry: &Entry) -> Result<(), BoxError> {
    if entry.kind() != kind::CONFIGURATION {
        return Ok(());
    }
    let configuration = Configuration::decode(&entry.payload());
    check_levels::<S>(&configuration.ok_or("a configuration in the log has an unknown format")?)
}

fn check_levels<S: StateMachine>(configuration: &Configuration) -> Result<(), BoxError> {
    let known = Levels { replication: LEVEL_MAX, machine: S::LEVEL_MAX };
    let levels = configuration.levels();
    if known.covers(levels) {
        return Ok(());
    }
    Err(format!("the cluster is at feature level {levels}, which this version does not support").into())
}

/// The members with all their known addresses. The list of peers may be older than the requests in
/// the log, or newer.
fn members<S: StateMachine>(state: &Replicated<S>, peers: &[(NodeId, String)]) -> Vec<RecoveryMember> {
    let configuration = state.configuration();
    let addresses = |id: NodeId| {
        let listed = peers.iter().filter(|(peer, _)| *peer == id).map(|(_, address)| address.clone());
        let requested = state.desired_members().get(id).map(|wanted| wanted.address.clone());
        let mut all: Vec<String> = listed.chain(requested).filter(|address| !address.is_empty()).collect();
        all.dedup();
        all
    };
    let member = |member: Member| RecoveryMember {
        id: member.id,
        is_voter: configuration.is_voter(member),
        addresses: addresses(member.id),
    };
    configuration.members().map(member).collect()
}
