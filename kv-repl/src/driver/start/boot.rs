//! Reads a node's disk, and decides whether the node can use its data.
//!
//! 1. The state blob of the log identifies the node. An empty log gets a new incarnation. The
//!    incarnation and the count of starts are durable before any other node learns of them.
//! 2. The newest valid checkpoint gives the state, or the state machine's own disk (see `resume`).
//! 3. `reconcile` makes log and checkpoint match.
//! 4. If the log has lost entries after the checkpoint, the core gets them from other nodes,
//!    provided that the last entry and the hard state are known. Otherwise the node has forgotten
//!    acknowledged entries or a vote: it is beyond repair, and must begin again as a new member.

use std::any::TypeId;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tracing::{info, warn};

use super::bootstrap;
use super::group::BootstrapRules;
use super::in_use::InUse;
use super::restored::Restored;
use super::resume::{Unused, bootstrap_entry, resume};
use crate::driver::checkpoint::directory::CheckpointDir;
use crate::driver::checkpoint::file::is_unloadable;
use crate::driver::config::{ReplicaConfig, StartError};
use crate::driver::halt::Halting;
use crate::driver::host::{Host, RealHost};
use crate::driver::machines::Machines;
use crate::driver::rescue;
use crate::driver::shared::DigestCost;
use crate::driver::state::bootstrap::BootstrapRecord;
use crate::driver::state::epochs::LastEpochs;
use crate::driver::state::members::DesiredMembers;
use crate::driver::state::node_state::NodeState;
use crate::driver::state::replicated::Replicated;
use crate::driver::state::slew::Slew;
use crate::driver::state::step::Steps;
use crate::driver::traits::{Log, LogCorruption, LogError, LogReader, StateMachine, digest, term_at};
use crate::levels::{EPOCHS_SINCE, Levels};
use crate::raft::Lost;
use crate::types::{Configuration, Entry, EntryId, Incarnation, Index, Member, NodeId, kind};

/// The bytes of entries that are read at once.
const SCAN_BYTES: usize = 4 << 20;

/// The data from the disk.
pub(crate) struct Booted<S, L> {
    pub(crate) log: L,
    pub(crate) state: Replicated<S>,
    pub(crate) node: NodeState,
    pub(crate) checkpoints: CheckpointDir,
    /// The last entry of the newest checkpoint.
    pub(crate) checkpoint: EntryId,
    pub(crate) bootstrap: Option<BootstrapRecord>,
    pub(crate) lost: Vec<Lost>,
    pub(crate) known: Known,
    /// Logs of this node that were set aside.
    pub(crate) given_up: Vec<PathBuf>,
    /// The note of a restore whose cluster is not complete.
    pub(crate) restored: Option<Restored>,
    /// Whether the node was restored and has not served since. A single node is complete at once.
    pub(crate) is_newly_restored: bool,
    pub(crate) rules: BootstrapRules,
    pub(crate) halting: Option<Halting>,
    pub(crate) digest_cost: DigestCost,
}

impl<S: StateMachine, L> Booted<S, L> {
    /// The configuration in force. It has no members if the node has no cluster.
    pub(crate) fn configuration(&self) -> Configuration {
        let known = self.known.configuration(&self.state);
        let founders = self.bootstrap.as_ref().filter(|_| known.voters().is_empty());
        founders.map_or(known, |record| &record.configuration).clone()
    }
}

/// The members and epochs in the state and the log, including entries that are not committed.
#[derive(Clone, Default)]
pub(crate) struct Known {
    /// The requested members, which are dialed.
    pub(crate) desired: DesiredMembers,
    pub(crate) epochs: LastEpochs,
    /// How fast the cluster's time may catch up.
    pub(crate) slew: Slew,
    pub(crate) steps: Steps,
    /// The configurations in the log after the state, with their positions. The core needs them
    /// before they are applied. It gets lost ones when they are repaired.
    pub(crate) configurations: Vec<(Index, Configuration)>,
}

/// The result of reading a disk.
pub(crate) enum Boot<S, L> {
    Ready(Box<Booted<S, L>>),
    BeyondRepair {
        reason: String,
        /// What the next log begins with, if the bootstrap record is readable.
        inherited: Option<Inherited>,
    },
}

/// What an empty log takes over from the one that was given up.
pub(crate) struct Inherited {
    /// The bootstrap record of the cluster, if it is known.
    pub(crate) bootstrap: Option<BootstrapRecord>,
    /// Whether the state differed from the majority's. The checkpoints of that state are still
    /// there.
    pub(crate) is_diverged: bool,
}

/// Reads the disk on a thread that may block. An empty log begins with `inherited`, if it is given.
pub(crate) async fn read_disk<S: StateMachine, L: Log>(
    config: &ReplicaConfig,
    log: L,
    inherited: Option<Inherited>,
    machines: &Arc<Machines<S>>,
    in_use: &InUse,
) -> Result<Boot<S, L>, StartError> {
    let machines = machines.clone();
    let config = config.clone();
    let host: Arc<dyn Host> = Arc::new(RealHost);
    let read = move || {
        let mut found = config.span().in_scope(|| boot(&config, log, inherited, &machines, &host))?;
        if let Boot::Ready(booted) = &mut found {
            booted.digest_cost = digest_cost(&booted.state);
        }
        Ok(found)
    };
    in_use.blocking(read).await.map_err(|panic| StartError::Other(Box::new(panic)))?
}

/// Computes the state hash once: only that shows whether the state machine has a digest of its own.
fn digest_cost<S: StateMachine>(state: &Replicated<S>) -> DigestCost {
    match catch_unwind(AssertUnwindSafe(|| digest::observe(|| state.state_hash()))) {
        Ok(observed) if observed.saved.is_none() => DigestCost::Low,
        Ok(observed) => DigestCost::High {
            at_start: observed.result.ok().map(|hash| (state.applied.index, hash)),
            is_default: observed.saved == Some(TypeId::of::<S>()),
        },
        // The node starts all the same, and fails if a comparison meets the same panic.
        Err(_) => DigestCost::High { at_start: None, is_default: false },
    }
}

/// Like [`read_disk`], but on this thread.
pub(crate) fn boot<S: StateMachine, L: Log>(
    config: &ReplicaConfig,
    mut log: L,
    inherited: Option<Inherited>,
    machines: &Arc<Machines<S>>,
    host: &Arc<dyn Host>,
) -> Result<Boot<S, L>, StartError> {
    let mut node = node_state(config.id, &log, &**host)?;
    node.is_diverged |= inherited.as_ref().is_some_and(|inherited| inherited.is_diverged);
    let record = inherited.and_then(|inherited| inherited.bootstrap);
    let failed = |source: io::Error| checkpoints_failed(&config.dir, source);
    let checkpoints = CheckpointDir::open(&config.dir, host.fs()).map_err(failed)?;
    if config.halts_at_fatal_entries {
        rescue::before_load(&config.dir, node.me, &checkpoints).map_err(failed)?;
    }
    let (resumed, unused) = resume(machines, &log, &checkpoints, record.as_ref(), node.is_diverged)?;
    let (mut state, checkpoint) = match resumed {
        Some(state) => (state, checkpoints.list().map_err(failed)?.first().copied().unwrap_or_default()),
        None => {
            let loaded = checkpoints.load_newest(machines).map_err(failed)?;
            let state = loaded.map_or_else(|| Replicated::begin(machines), Ok)?;
            let last = state.applied;
            (state, last)
        }
    };
    warn_if_diverged(&node);
    let lost = match examine(&mut log, &node, state.applied)? {
        Ok(lost) => lost,
        Err(reason) => {
            let bootstrap = state.bootstrap.or_else(|| bootstrap_entry(&log.reader()).ok().flatten());
            let inherited = bootstrap.is_some().then_some(Inherited { bootstrap, is_diverged: node.is_diverged });
            return Ok(Boot::BeyondRepair { reason, inherited });
        }
    };
    let mut bootstrap = match &state.bootstrap {
        Some(record) => Some(record.clone()),
        None => bootstrap_entry(&log.reader())?,
    };
    let known = Known::read(&log.reader(), &state, &lost)?;
    let levels = readable_levels::<S>(config, known.levels(&state))?;
    node.has_epochs |= levels.replication >= EPOCHS_SINCE;
    node.starts += 1;
    node.epochs.begin(host.draw()?);
    let first = record.filter(|_| bootstrap.is_none());
    if first.is_some() {
        node.hard_state.term = node.hard_state.term.max(BootstrapRecord::ENTRY_ID.term);
    }
    bootstrap = bootstrap.or_else(|| first.clone());
    let entries: Vec<Entry> = first.iter().map(BootstrapRecord::entry).collect();
    log.append(&entries, Some(&node.encode()))?;
    log.sync()?;
    unused.into_iter().try_for_each(Unused::clear)?;
    // The next start goes on from here.
    state.commit().map_err(|reason| StartError::Other(reason.into()))?;
    state.keep();
    info!(
        id = %config.id, incarnation = %node.me.incarnation, term = %node.hard_state.term,
        checkpoint = %state.applied, last = %log.reader().last(), "loaded the local state from disk"
    );
    let remove_older = || checkpoints.replace(state.applied, None, state.applied.index).map(drop);
    let open = || Halting::open(&config.dir, node.me, &mut log, state.applied, remove_older);
    let halting = config.halts_at_fatal_entries.then(open).transpose().map_err(StartError::Other)?;
    let mut booted = Booted {
        log,
        state,
        node,
        checkpoints,
        checkpoint,
        bootstrap,
        lost,
        known,
        given_up: Vec::new(),
        restored: None,
        is_newly_restored: false,
        rules: BootstrapRules::default(),
        halting,
        digest_cost: DigestCost::Low,
    };
    bootstrap::read_note(config, &mut booted).map_err(failed)?;
    Ok(Boot::Ready(Box::new(booted)))
}

fn warn_if_diverged(node: &NodeState) {
    if node.is_diverged {
        warn!(
            "this node's state had diverged from the majority when it stopped: it refuses all requests and does not \
             lead until a state comparison succeeds"
        );
    }
}

/// Refuses a directory whose feature levels this release does not support.
fn readable_levels<S: StateMachine>(config: &ReplicaConfig, levels: Levels) -> Result<Levels, StartError> {
    if config.levels::<S>().covers(levels) {
        return Ok(levels);
    }
    Err(StartError::Newer { path: config.dir.clone(), what: format!("the cluster is at feature level {levels}") })
}

fn checkpoints_failed(dir: &Path, source: io::Error) -> StartError {
    let path = dir.to_owned();
    match source.kind() {
        _ if is_unloadable(&source) => StartError::Unloadable { path, source },
        io::ErrorKind::Unsupported => StartError::Newer { path, what: source.to_string() },
        _ => StartError::Checkpoints { path, source },
    }
}

/// The stored node state. For an empty log, a new one that is not stored yet.
fn node_state<L: Log>(id: NodeId, log: &L, host: &dyn Host) -> Result<NodeState, StartError> {
    if let Some(blob) = log.state() {
        let node = NodeState::decode(&blob).ok_or(StartError::State("unknown format"))?;
        if node.me.id != id {
            return Err(StartError::OtherNode { expected: id, found: node.me.id });
        }
        return Ok(node);
    }
    if log.reader().last() != log.reader().base() && log.damage().is_none() {
        return Err(StartError::State("the log has entries but no node state"));
    }
    let me = Member::new(id, Incarnation::new(host.draw()?));
    Ok(NodeState::new(me))
}

/// Makes the log match the checkpoint that ends with `applied`. Returns the entries that are lost
/// after it, or the reason why the log is unusable.
fn examine<L: Log>(log: &mut L, node: &NodeState, applied: EntryId) -> Result<Result<Vec<Lost>, String>, StartError> {
    let damage = log.damage();
    if node.is_given_up {
        return Ok(Err("this node abandoned it during its last run".to_owned()));
    }
    if damage.is_state_in_doubt {
        return Ok(Err("the latest vote may be lost".to_owned()));
    }
    if applied == EntryId::ZERO && range_of(&damage, BootstrapRecord::ENTRY_ID.index).is_some() {
        return Ok(Err("the bootstrap record is lost, and there is no checkpoint".to_owned()));
    }
    match range_of(&damage, applied.index) {
        None => reconcile(log, applied)?,
        Some((first, last)) => match entry_after(&log.reader(), last)? {
            None => return Ok(Err(end_lost(first))),
            // The log never had the checkpoint's last entry, which is committed.
            Some(next) if next.term < applied.term => restart(log, applied)?,
            // The log may have had it. If not, the other nodes lack the entries after it:
            // `raft::log_repair` detects that.
            Some(_) => {}
        },
    }
    if log.damage().ranges.iter().any(|(first, _)| *first <= applied.index) {
        log.truncate_prefix(applied)?;
        log.sync()?;
    }
    losses(log)
}

/// The lost range that contains this entry.
fn range_of(damage: &LogCorruption, index: Index) -> Option<(Index, Option<Index>)> {
    damage.ranges.iter().copied().find(|(first, last)| *first <= index && last.is_none_or(|last| index <= last))
}

/// The entry after a lost range that ends with `last`, if there is one.
fn entry_after<R: LogReader>(reader: &R, last: Option<Index>) -> Result<Option<EntryId>, StartError> {
    let next = last.map(Index::next).filter(|next| *next <= reader.last().index);
    let Some(next) = next else { return Ok(None) };
    let entry = reader.read(next..next.next(), 1)?.first().map(Entry::id);
    entry.map(Some).ok_or(StartError::State("the entry after a lost range is missing"))
}

fn end_lost(first: Index) -> String {
    format!("its tail is lost, starting at entry {first}")
}

/// The ranges of lost entries, each with the entry after it.
fn losses<L: Log>(log: &L) -> Result<Result<Vec<Lost>, String>, StartError> {
    let mut found = Vec::new();
    for (first, last) in log.damage().ranges {
        let Some(next) = entry_after(&log.reader(), last)? else { return Ok(Err(end_lost(first))) };
        warn!(
            %first, %next,
            "log entries are lost; this node fetches them from peers, and cannot become leader until then"
        );
        found.push(Lost { first, next });
    }
    Ok(Ok(found))
}

/// Makes the log match a valid checkpoint. `checkpoint` is the checkpoint's last entry.
///
/// | the log | action |
/// |---|---|
/// | begins after that entry | refuse to start: entries are missing |
/// | has the entry | none |
/// | ends before the entry | restart the log after it |
/// | has another entry at that index | restart the log after it |
///
/// The last two happen if a node crashes between receiving a checkpoint and resetting its log. A
/// log can also end too early on a leader that committed entries with the disks of its followers.
fn reconcile<L: Log>(log: &mut L, checkpoint: EntryId) -> Result<(), StartError> {
    let reader = log.reader();
    if reader.base().index > checkpoint.index {
        return Err(StartError::Gap { base: reader.base() });
    }
    if term_at(&reader, checkpoint) == Some(checkpoint.term) {
        return Ok(());
    }
    restart(log, checkpoint)
}

fn restart<L: Log>(log: &mut L, checkpoint: EntryId) -> Result<(), StartError> {
    warn!(%checkpoint, last = %log.reader().last(), "resetting the log to start after the checkpoint");
    log.reset(checkpoint)?;
    Ok(log.sync()?)
}

/// Stores the bootstrap record. This happens once for each disk.
pub(crate) fn store_record<L: Log>(
    log: &mut L,
    node: &mut NodeState,
    record: &BootstrapRecord,
) -> Result<(), LogError> {
    node.hard_state.term = BootstrapRecord::ENTRY_ID.term;
    log.append(&[record.entry()], Some(&node.encode()))?;
    log.sync()
}

impl Known {
    /// The feature levels in force, from the last configuration in the log or the state.
    pub(crate) fn levels<S: StateMachine>(&self, state: &Replicated<S>) -> Levels {
        self.configuration(state).levels()
    }

    /// The configuration in force: the last one in the log or the state.
    fn configuration<'a, S: StateMachine>(&'a self, state: &'a Replicated<S>) -> &'a Configuration {
        self.configurations.last().map_or(state.configuration(), |(_, last)| last)
    }

    /// Reads the log after the applied entries.
    fn read<S: StateMachine, R: LogReader>(
        reader: &R,
        state: &Replicated<S>,
        lost: &[Lost],
    ) -> Result<Known, StartError> {
        let mut known = Known {
            desired: state.desired_members().clone(),
            epochs: state.epochs().clone(),
            slew: state.slew(),
            steps: Steps::default(),
            configurations: Vec::new(),
        };
        state.add_to(&mut known.steps);
        let mut first = state.applied.index.max(reader.base().index).next();
        let ends = lost.iter().map(|lost| (lost.first, lost.next.index));
        let last = reader.last().index.next();
        for (end, go_on) in ends.chain([(last, last)]) {
            while first < end {
                let entries = reader.read(first..end, SCAN_BYTES)?;
                let read = entries.last().ok_or(StartError::State("log entries are missing"))?;
                first = read.index().next();
                entries.iter().try_for_each(|entry| known.see(entry))?;
            }
            first = first.max(go_on);
        }
        Ok(known)
    }

    fn see(&mut self, entry: &Entry) -> Result<(), StartError> {
        self.steps.see(entry);
        match entry.kind() {
            kind::SEAT => self.desired.apply(&entry.payload()),
            kind::EPOCH => self.epochs.see(entry),
            kind::CLOCK | kind::STEP => self.slew.see(entry),
            kind::CONFIGURATION => {
                let configuration = Configuration::decode(&entry.payload());
                let configuration =
                    configuration.ok_or(StartError::State("a configuration in the log is unreadable"))?;
                self.configurations.push((entry.index(), configuration));
            }
            _ => {}
        }
        Ok(())
    }
}

/// The time stamp of the last entry, if that comes after `applied`.
pub(crate) fn last_stamp_ms<R: LogReader>(reader: &R, applied: Index) -> Result<Option<u64>, StartError> {
    let last = reader.last().index;
    if last <= applied.max(reader.base().index) {
        return Ok(None);
    }
    Ok(reader.read(last..last.next(), 1)?.first().map(Entry::stamp_ms))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use bytes::BytesMut;
    use kv_wal::fs::RealFs;

    use super::*;
    use crate::driver::test_util::{Counter, state_at};
    use crate::types::{HardState, Term};

    fn open(dir: &Path) -> kv_wal::Log {
        let options = kv_wal::Options::default().with_segment_bytes(1 << 20);
        kv_wal::Log::open(&dir.join("log"), options).expect("it opens").0
    }

    /// Boots from a log with the entries 1 to 3 of term 1 and 4 to 9 of term `term`, one per batch,
    /// and a checkpoint that ends with entry 5 of term 1. The entries in `lost` are corrupt.
    fn boot_with(term: u64, lost: &[u64]) -> Boot<Counter, kv_wal::Log> {
        let dir = tempfile::tempdir().expect("temporary directory");
        let config = ReplicaConfig::new(NodeId::new(1), dir.path().join("checkpoints"), [(1, "")]);
        let me = Member::new(config.id, Incarnation::new(7));
        let hard_state = HardState { term: Term::new(9), voted_for: None };
        let node = NodeState { hard_state, ..NodeState::new(me) };
        let mut log = open(dir.path());
        for at in 1..=9 {
            let id = EntryId::new(Term::new(if at < 4 { 1 } else { term }), Index::new(at));
            let entry = Entry::encode(&mut BytesMut::new(), id, 0, kind::NOOP, format!("<value-{at}>").as_bytes());
            Log::append(&mut log, &[entry], Some(&node.encode())).expect("taken");
            Log::sync(&mut log).expect("synced");
        }
        drop(log);
        for file in
            fs::read_dir(dir.path().join("log")).expect("it is there").map(|entry| entry.expect("its path").path())
        {
            let mut bytes = fs::read(&file).expect("readable");
            for at in lost {
                let value = format!("<value-{at}>");
                let found = bytes.windows(value.len()).position(|window| window == value.as_bytes());
                if let Some(found) = found {
                    bytes[found] ^= 1;
                }
            }
            fs::write(&file, bytes).expect("writable");
        }
        let state = state_at(5);
        let checkpoints = CheckpointDir::open(&config.dir, Arc::new(RealFs)).expect("opens");
        checkpoints.write::<Counter>(0, &state.replication_state(), None).expect("written");
        boot(&config, open(dir.path()), None, &Machines::plain(), &(Arc::new(RealHost) as Arc<dyn Host>))
            .expect("it can be read")
    }

    fn ready(boot: Boot<Counter, kv_wal::Log>) -> (EntryId, EntryId, Vec<Lost>) {
        let Boot::Ready(booted) = boot else { panic!("it can go on") };
        let reader = booted.log.reader();
        (Log::reader(&booted.log).base(), LogReader::last(&reader), booted.lost)
    }

    fn id(term: u64, index: u64) -> EntryId {
        EntryId::new(Term::new(term), Index::new(index))
    }

    /// The checkpoint has the lost entries. The entries after them may have been acknowledged.
    #[test]
    fn a_log_that_has_lost_the_entry_that_the_checkpoint_ends_with_goes_on_after_it() {
        let lost = |next: EntryId| vec![Lost { first: Index::new(6), next }];
        assert_eq!(ready(boot_with(1, &[4, 5])), (id(1, 5), id(1, 9), vec![]));
        assert_eq!(ready(boot_with(1, &[5, 6])), (id(1, 5), id(1, 9), lost(id(1, 7))));
        assert_eq!(ready(boot_with(2, &[4, 5, 6, 7])), (id(1, 5), id(2, 9), lost(id(2, 8))));
        assert!(matches!(boot_with(1, &[5, 6, 7, 8, 9]), Boot::BeyondRepair { .. }), "the end of the log is unknown");
    }

    #[test]
    fn lost_entries_that_the_checkpoint_covers_do_not_matter() {
        assert_eq!(ready(boot_with(1, &[2, 3])), (id(1, 5), id(1, 9), vec![]));
        assert_eq!(ready(boot_with(2, &[2, 3])), (id(1, 5), id(1, 5), vec![]), "another entry is in its place");
    }
}
