//! Decides after a start whether a state machine can go on with the data on its own disk.
//!
//! A replica's state must equal a prefix of its log. The data have a position: the entry at which
//! they end, and the replication state after it. In one cluster an entry names all entries before
//! it, so it is enough to compare that entry (Log Matching, Raft paper, section 5.3). Commands are
//! executed when they are committed, so no other node has other ones up to there.
//!
//! | the data | used | why |
//! |---|---|---|
//! | end with an entry of this log | yes | the log goes on from there |
//! | are of another cluster | no, set aside | equal entries mean nothing |
//! | differed from the majority's state | no | see below |
//! | end before the newest checkpoint | no | see below |
//! | end after the last entry of the log, or with another entry | no | the log was set back, or the system forgot its last writes. Other entries may take their place |
//! | are unreadable | no, set aside | |
//! | the log has lost entries | no | what it has lost is only known relative to a checkpoint |
//!
//! If the data are not used, the newest checkpoint is loaded into a new directory. The unused data
//! are removed or set aside when the log and that state are known to be good. If the start fails
//! before, they stay as they are: they may be the last copy.
//!
//! If the log lacks something that the data of a cluster's only voter have, these are set aside: no
//! other node has it.
//!
//! A comparison with the majority must also show that the newest checkpoint is right. So the state
//! begins with that checkpoint, or with data that have all of its entries. Older data could be
//! right although the checkpoint is wrong, and the checkpoint would be loaded or sent later.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use tracing::{info, warn};

use crate::driver::checkpoint::directory::CheckpointDir;
use crate::driver::config::StartError;
use crate::driver::machines::{Machines, Reopened, remove};
use crate::driver::state::bootstrap::BootstrapRecord;
use crate::driver::state::replicated::{Replicated, ReplicationState};
use crate::driver::traits::{BoxError, Log, LogReader, StateMachine, term_at};
use crate::types::{EntryId, Index, kind};

/// Why data are not used.
enum Unfit {
    Discarded(&'static str),
    SetAside {
        suffix: &'static str,
        reason: String,
    },
    /// A newer version has written them.
    Newer(String),
}

/// What this node knows without the data.
struct History {
    /// The bootstrap record of its cluster, if it has one.
    bootstrap: Option<BootstrapRecord>,
    /// The last entry of the newest checkpoint.
    checkpoint: Index,
    /// Whether the state differed from the majority's at the last comparison.
    is_diverged: bool,
}

impl History {
    fn read<L: Log>(
        log: &L,
        checkpoints: &CheckpointDir,
        inherited: Option<&BootstrapRecord>,
        is_diverged: bool,
    ) -> Result<History, StartError> {
        let other = |error: io::Error| StartError::Other(BoxError::from(error));
        let newest = checkpoints.newest_replication_state().map_err(other)?;
        let bootstrap = match newest.and_then(|state| state.bootstrap()) {
            Some(record) => Some(record),
            None if log.damage().is_none() => bootstrap_entry(&log.reader())?,
            None => bootstrap_entry(&log.reader()).ok().flatten(),
        };
        let checkpoint = checkpoints.list().map_err(other)?.first().map_or(Index::ZERO, |last| last.index);
        Ok(History { bootstrap: bootstrap.or_else(|| inherited.cloned()), checkpoint, is_diverged })
    }
}

/// Data on the state machine's own disk that this start does not use.
pub(super) struct Unused {
    path: PathBuf,
    /// The extension with which the directory is kept; `None` if it is removed.
    suffix: Option<&'static str>,
    reason: String,
}

impl Unused {
    /// Removes the data, or sets them aside. Call this when another state is loaded, and before its
    /// first commit: after a crash in between, the next start would remove what is to be set aside.
    pub(super) fn clear(self) -> Result<(), StartError> {
        let Unused { path, suffix, reason } = self;
        let cleared = if let Some(suffix) = suffix {
            let to = path.with_extension(suffix);
            warn!(%reason, path = %to.display(), "renamed unused state machine data; it can be deleted");
            set_aside(&path, &to)
        } else {
            info!(path = %path.display(), reason, "removing unused state machine data");
            remove(&path)
        };
        cleared.map_err(|error| StartError::Other(BoxError::from(error)))
    }
}

/// The state from the state machine's own disk, if the log goes on from there, and all other data
/// of the state machine. `inherited` is the bootstrap record from a log that was given up.
pub(super) fn resume<S: StateMachine, L: Log>(
    machines: &Arc<Machines<S>>,
    log: &L,
    checkpoints: &CheckpointDir,
    inherited: Option<&BootstrapRecord>,
    is_diverged: bool,
) -> Result<(Option<Replicated<S>>, Vec<Unused>), StartError> {
    let other = |error: io::Error| StartError::Other(BoxError::from(error));
    let mut found = None;
    let mut unused = Vec::new();
    if !machines.have_homes() {
        return Ok((found, unused));
    }
    machines.prepare().map_err(other)?;
    let history = History::read(log, checkpoints, inherited, is_diverged)?;
    for path in machines.homes().map_err(other)? {
        let reopened = match &found {
            None => reopen(machines, &path, log, &history),
            Some(_) => Err(Unfit::Discarded("newer data is in use")),
        };
        match reopened {
            Ok(state) => {
                info!(last = %state.applied, path = %path.display(), "the state machine resumes from persisted data");
                found = Some(state);
            }
            Err(Unfit::Newer(what)) => return Err(StartError::Newer { path, what }),
            Err(Unfit::Discarded(reason)) => unused.push(Unused { path, suffix: None, reason: reason.to_owned() }),
            Err(Unfit::SetAside { suffix, reason }) => unused.push(Unused { path, suffix: Some(suffix), reason }),
        }
    }
    Ok((found, unused))
}

fn reopen<S: StateMachine, L: Log>(
    machines: &Arc<Machines<S>>,
    path: &Path,
    log: &L,
    history: &History,
) -> Result<Replicated<S>, Unfit> {
    let (made, position) = match machines.reopen(path.to_owned()) {
        Reopened::Committed(made, position) => (made, position),
        Reopened::Nothing => return Err(Unfit::Discarded("it was never committed")),
        Reopened::Unreadable(error) => return Err(unreadable(error)),
    };
    let position = ReplicationState::decode(position).map_err(|error| unreadable(error.into()))?;
    let bootstrap = position.bootstrap();
    let last = position.last;
    if bootstrap.is_none() {
        return Err(Unfit::Discarded("the node had no cluster yet"));
    }
    if bootstrap != history.bootstrap {
        return Err(Unfit::SetAside { suffix: "other-cluster", reason: "it belongs to another cluster".to_owned() });
    }
    if history.is_diverged {
        return Err(Unfit::Discarded("the state had diverged from the majority"));
    }
    if last.index < history.checkpoint {
        return Err(Unfit::Discarded("the latest checkpoint is newer"));
    }
    let state = Replicated::restore(made, &position, machines).map_err(|error| unreadable(error.into()))?;
    let reason = if !log.damage().is_none() {
        "the log has lost entries"
    } else if term_at(&log.reader(), last) != Some(last.term) {
        "the log does not contain its last applied entry"
    } else {
        return Ok(state);
    };
    let voters = state.configuration();
    let is_only_voter = voters.voters().len() == 1 && !voters.is_joint();
    // What the checkpoint has is not lost.
    if is_only_voter && last.index > history.checkpoint {
        return Err(Unfit::SetAside { suffix: "log-lost", reason: reason.to_owned() });
    }
    Err(Unfit::Discarded(reason))
}

fn unreadable(error: BoxError) -> Unfit {
    match error.downcast_ref::<io::Error>() {
        Some(newer) if newer.kind() == io::ErrorKind::Unsupported => Unfit::Newer(newer.to_string()),
        _ => Unfit::SetAside { suffix: "damaged", reason: error.to_string() },
    }
}

/// Renames a directory, in place of an earlier one with that name.
fn set_aside(path: &Path, to: &Path) -> io::Result<()> {
    remove(to)?;
    match fs::rename(path, to) {
        // An earlier node of this process has just removed it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        renamed => renamed?,
    }
    path.parent().map_or(Ok(()), kv_wal::unstable::directory::sync)
}

/// The bootstrap record, if the log still begins with it.
pub(super) fn bootstrap_entry<R: LogReader>(reader: &R) -> Result<Option<BootstrapRecord>, StartError> {
    let first = BootstrapRecord::ENTRY_ID.index;
    if reader.base() != EntryId::ZERO || reader.last().index < first {
        return Ok(None);
    }
    let entries = reader.read(first..first.next(), 1)?;
    let entry = entries.first().filter(|entry| entry.kind() == kind::FOUNDING);
    let record = entry.and_then(|entry| BootstrapRecord::decode(&entry.payload()));
    record.map(Some).ok_or(StartError::State("the log does not start with a bootstrap record"))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use parking_lot::Mutex;

    use super::*;
    use crate::driver::config::ReplicaConfig;
    use crate::driver::host::{Host, RealHost};
    use crate::driver::machines::MachineFactory;
    use crate::driver::start::boot::{Boot, Booted, Inherited, boot};
    use crate::driver::state::node_state::NodeState;
    use crate::driver::test_util::{Counter, state_at};
    use crate::types::{Configuration, Incarnation, Member, NodeId};

    /// Counters whose disk has only the last position.
    #[derive(Clone, Default)]
    struct Positions(Arc<Mutex<Option<Bytes>>>);

    impl MachineFactory<Counter> for Positions {
        fn create(&self, _home: &Path, secret: [u8; 32]) -> Result<Counter, BoxError> {
            Ok(Counter::create(secret))
        }

        fn load(&self, _home: &Path, input: &mut dyn io::Read) -> Result<Counter, BoxError> {
            Counter::load(input)
        }

        fn commit(&self, _machine: &mut Counter, position: &Bytes) -> Result<(), BoxError> {
            *self.0.lock() = Some(position.clone());
            Ok(())
        }

        fn reopen(&self, _home: &Path) -> Result<Option<(Counter, Bytes)>, BoxError> {
            Ok(self.0.lock().clone().map(|position| (Counter::default(), position)))
        }
    }

    type Started = Booted<Counter, kv_wal::Log>;

    /// Starts a node that has applied the bootstrap record, makes a change to its disk, and starts
    /// it again. Returns the last entry of the state that it begins with.
    fn begins_with(is_diverged: bool, change: impl FnOnce(&mut Started)) -> u64 {
        let dir = tempfile::tempdir().expect("temporary directory");
        let config = ReplicaConfig::new(1, dir.path().join("checkpoints"), [(1, "")]);
        let configuration = Configuration::new(vec![Member::new(NodeId::new(1), Incarnation::new(7))]);
        let bootstrap = BootstrapRecord { configuration, secret: [3; 32] };
        let disk = Positions::default();
        let start = |inherited| {
            let options = kv_wal::Options::default().with_segment_bytes(1 << 20);
            let (log, _) = kv_wal::Log::open(&dir.path().join("log"), options).expect("it opens");
            let machines = Machines::of(disk.clone(), dir.path().join("machines"));
            let host: Arc<dyn Host> = Arc::new(RealHost);
            match boot(&config, log, inherited, &machines, &host).expect("it can be read") {
                Boot::Ready(booted) => *booted,
                Boot::BeyondRepair { reason, .. } => panic!("{reason}"),
            }
        };
        let mut first = start(Some(Inherited { bootstrap: Some(bootstrap.clone()), is_diverged }));
        first.state.apply(&bootstrap.entry());
        first.state.commit().expect("taken");
        change(&mut first);
        drop(first);
        start(None).state.applied.index.get()
    }

    /// Otherwise a comparison could show that the data are right, while the newest checkpoint is
    /// wrong.
    #[test]
    fn the_newest_checkpoint_is_part_of_the_state() {
        assert_eq!(begins_with(false, |_| {}), 1, "the data are used");
        let mark_as_wrong = |node: &mut Started| {
            let state = NodeState { is_diverged: true, ..node.node };
            Log::append(&mut node.log, &[], Some(&state.encode())).expect("taken");
            Log::sync(&mut node.log).expect("synced");
        };
        assert_eq!(begins_with(false, mark_as_wrong), 0);
        let write_later = |node: &mut Started| {
            node.checkpoints.write::<Counter>(0, &state_at(5).replication_state(), None).expect("written");
        };
        assert_eq!(begins_with(false, write_later), 5);
    }

    #[test]
    fn a_state_still_differs_when_its_log_was_given_up() {
        assert_eq!(begins_with(true, |node| assert!(node.node.is_diverged)), 0);
    }
}
