//! Makes a data directory from a state, for a node of a new cluster.
//!
//! ```text
//!   load the state | marker | checkpoint, log | remove the marker
//!                  |        |                 |
//!      unchanged   |    unfinished: the node  |  whole
//!                  |    does not start, and   |
//!                  |    a restore begins anew |
//! ```
//!
//! Each step is durable before the next one begins. The directory is like that of a node that
//! bootstrapped a cluster alone and has written a checkpoint. The identity and the secret are new,
//! so nodes and data of the former cluster do not mix with it. Terms go on after those of the
//! state, and indexes far after them: see [`begin_after`]. A note (see `restored`) lets several
//! such directories become one cluster at their first start: see `bootstrap`.

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use thiserror::Error;

use super::draw_secret;
use super::restored::Restored;
use super::saved::{InitialState, Prepared, SavedState};
use crate::driver::checkpoint::backup::{self, BackupInfo};
use crate::driver::checkpoint::directory::CheckpointDir;
#[cfg(feature = "store")]
use crate::driver::checkpoint::store_backup;
use crate::driver::host::{Host, RealHost};
use crate::driver::state::bootstrap::{BootstrapRecord, marked};
use crate::driver::state::node_state::NodeState;
use crate::driver::state::replicated::Replicated;
use crate::driver::traits::{BoxError, StateMachine};
use crate::types::{Configuration, EntryId, HardState, Incarnation, Index, Levels, Member, NodeId};

/// The file that marks an unfinished directory.
const MARKER: &str = "restore.unfinished";
/// What a restore writes besides the marker.
const PARTS: [&str; 2] = ["checkpoints", "log"];
/// Every new ext4 file system has this directory.
const IGNORED: &str = "lost+found";
/// How many indexes are left out if the clock does not help.
const INDEXES_SKIPPED: u64 = 1_000_000_000_000;
/// The log has no entries yet. The node chooses its own size for the next segment.
const SEGMENT_BYTES: u64 = 64 << 10;

/// Why a directory was not made. See [`restore`] for an example.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The state could not be loaded, or not be saved without a loss. The directory is unchanged.
    #[error("{0}")]
    State(BoxError),
    /// The directory has files, or another restore writes to it. It is unchanged.
    #[error("{path} is not empty (it has {found:?}): choose another directory", path = path.display())]
    NotEmpty {
        /// The directory.
        path: PathBuf,
        /// A file in it.
        found: OsString,
    },
    /// The directory could not be written. If it exists now, it is empty or can be restored again.
    #[error("cannot write to {path}: {source}", path = path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The underlying error.
        source: BoxError,
    },
}

/// Makes the directory of a node of a new cluster from a file that
/// [`Backups::write_to`](crate::backups::Backups::write_to) has written, which has an example. The
/// whole file is verified before the state machine reads it, and before the directory is touched.
/// Returns what is in it.
///
/// The new cluster has the state, the feature level of the state machine, the clock and the
/// [mark](crate::ReplicaConfig::founding_mark) of the backup. All else is as for [`restore`]:
/// restore the same file on one node or on each, and start them as usual. The call blocks, and
/// [loads](StateMachine::load) the state into memory.
///
/// # Errors
///
/// See [`RestoreError`]. It is [`RestoreError::State`] if the file is missing, truncated or
/// corrupt, or if this version of the state machine cannot load it.
pub fn restore_from<S: StateMachine>(
    dir: &Path,
    id: impl Into<NodeId>,
    file: &Path,
) -> Result<BackupInfo, RestoreError> {
    let unusable = |error: io::Error| -> BoxError {
        io::Error::new(error.kind(), format!("cannot restore {}: {error}", file.display())).into()
    };
    check_empty(dir)?;
    let info = BackupInfo::verify(file).map_err(|error| RestoreError::State(unusable(error)))?;
    #[cfg(feature = "store")]
    if store_backup::is_one(file).map_err(|error| RestoreError::State(unusable(error)))? {
        restore_saved::<S>(dir, id, None, |secret| {
            let (machine, summary) = store_backup::load(file, secret)?;
            Ok(SavedState::of_summary(machine, &summary))
        })?;
        return Ok(info);
    }
    restore_saved::<S>(dir, id, Some(info.founding_mark), |_secret| {
        let machine = backup::load(file, &info).map_err(unusable)?;
        let state = InitialState { machine, last: info.last, clock_ms: info.clock_ms };
        Ok(SavedState { state, level: Some(info.level), fingerprint: Some(info.checksum) })
    })?;
    Ok(info)
}

/// Makes the directory of a node of a new cluster, which begins with the state that `load`
/// returns. Start it with [`Replica::open`](crate::Replica::open) and the same `id`. For a group,
/// `dir` is `groups/NUMBER` in the directory of [`Groups`](crate::Groups).
///
/// | [`peers`](crate::ReplicaConfig::peers) at the first start | the new cluster |
/// |---|---|
/// | only this node | is this node, at once. Others [join](crate::Replica::join) with empty directories |
/// | several nodes, each restored from the same state or empty | has all of them as voters |
///
/// Several nodes can start in any order, and serve when all of them have the data.
/// Nodes that were restored from different states form no cluster: see
/// [`Obstacle::OtherBackup`](crate::health::Obstacle::OtherBackup).
///
/// The cluster begins at the lowest [feature level](StateMachine::set_level) at which the state
/// machine saves all of the state: see [`SavedState::level`].
///
/// `load` gets the secret of the new cluster, as [`StateMachine::create`] does. The directory
/// must be missing or empty. If this call is interrupted, the node does not start from it, and
/// the call can be repeated. The call blocks.
///
/// The log of the new cluster begins at an index that the former one has certainly not reached.
/// So versions and positions that clients know from there are recognised as old ones.
///
/// ```
#[doc = include_str!("../../doc/ledger.md")]
/// # let dir = tempfile::tempdir()?;
/// # let dir = dir.path().join("new");
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// backups::restore(&dir, 1, |_secret| {
///     let machine = Ledger::load(&mut &b"alice 5\n"[..])?; // in place of a file
///     Ok(InitialState { machine, last: EntryId::new(Term::new(7), Index::new(900)), clock_ms: 0 })
/// })?;
/// let config = ReplicaConfig::recommended(1, &dir, [(1, "one")]);
/// let node = Replica::<Ledger>::open(config, MemoryNetwork::new().transport("one")).await?;
/// assert_eq!(node.write("alice 1".to_owned()).await?, Some(6));
/// assert!(node.local(|_, applied| applied) > Index::new(900));
///
/// let again = backups::restore(&dir, 1, |_| Err::<InitialState<Ledger>, _>("not asked".into()));
/// assert!(matches!(again, Err(RestoreError::NotEmpty { .. })));
/// # node.shutdown().await;
/// # Ok::<(), Box<dyn std::error::Error>>(()) })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
///
/// See [`RestoreError`].
pub fn restore<S: StateMachine>(
    dir: &Path,
    id: impl Into<NodeId>,
    load: impl FnOnce([u8; 32]) -> Result<InitialState<S>, BoxError>,
) -> Result<(), RestoreError> {
    restore_saved(dir, id, None, |secret| load(secret).map(SavedState::from))
}

/// Like [`restore`], for a program that knows the feature level of the state, or a hash of it. The
/// new cluster gets this [mark](crate::ReplicaConfig::founding_mark).
///
/// ```
#[doc = include_str!("../../doc/ledger.md")]
/// # let dir = tempfile::tempdir()?;
/// # let dir = dir.path().join("new");
/// backups::restore_saved(&dir, 1, None, |_secret| {
///     let machine = Ledger::load(&mut &b"alice 5\n"[..])?;
///     let last = EntryId::new(Term::new(7), Index::new(900));
///     let mut saved = kv_repl::backups::SavedState::from(InitialState { machine, last, clock_ms: 0 });
///     saved.level = Some(1);
///     Ok(saved)
/// })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
///
/// See [`RestoreError`].
pub fn restore_saved<S: StateMachine>(
    dir: &Path,
    id: impl Into<NodeId>,
    mark: Option<[u8; 8]>,
    load: impl FnOnce([u8; 32]) -> Result<SavedState<S>, BoxError>,
) -> Result<(), RestoreError> {
    let failed = |source| RestoreError::Directory { path: dir.to_owned(), source };
    // Before the state is loaded, which may take long.
    check_empty(dir)?;
    let secret = marked(draw_secret().map_err(|error| failed(error.into()))?, mark);
    let prepared = load(secret).and_then(|saved| saved.prepare(mark));
    let Prepared { state, levels, origin } = prepared.map_err(RestoreError::State)?;
    kv_wal::unstable::directory::create(dir).map_err(|error| failed(error.into()))?;
    let locked = File::open(dir).map_err(|error| failed(error.into()))?;
    // Some network file systems cannot lock a directory. That is no reason to refuse them.
    if let Err(TryLockError::WouldBlock) = locked.try_lock() {
        return Err(RestoreError::NotEmpty { path: dir.to_owned(), found: MARKER.into() });
    }
    check_empty(dir)?;
    write(dir, id.into(), secret, state, levels, Some(origin)).map_err(failed)
}

/// The index after which the log of a new cluster begins, in microseconds since 1970.
///
/// The former cluster may have gone on after this state, and other clusters may have begun with it
/// too. None of them has used an index beyond the time, as long as it has not executed a million
/// entries in every second. So a version or the position of a watch never means two things.
fn begin_after(last: Index, now_ms: u64) -> Index {
    let now = Index::new(now_ms.saturating_mul(1000));
    // Otherwise the clock of this machine is wrong, or that of an earlier one was.
    if now > last { now } else { last.plus(INDEXES_SKIPPED) }
}

/// Whether the directory is from a restore that has not finished.
pub(crate) fn is_unfinished(dir: &Path) -> bool {
    dir.join(MARKER).exists()
}

fn check_empty(path: &Path) -> Result<(), RestoreError> {
    match first_file(path) {
        Ok(None) => Ok(()),
        Ok(Some(found)) => Err(RestoreError::NotEmpty { path: path.to_owned(), found }),
        Err(source) => Err(RestoreError::Directory { path: path.to_owned(), source: source.into() }),
    }
}

/// A file that a restore must not remove.
fn first_file(dir: &Path) -> io::Result<Option<OsString>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries?,
    };
    let is_unfinished = is_unfinished(dir);
    for entry in entries {
        let name = entry?.file_name();
        let is_ours = name == MARKER || PARTS.iter().any(|part| name == *part);
        if name != IGNORED && !(is_unfinished && is_ours) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Writes the directory, which is empty or unfinished. `levels` are the feature levels of the new
/// cluster. The state machine must be at its level. Without an `origin`, the node begins its
/// cluster alone, whatever its peers are.
pub(super) fn write<S: StateMachine>(
    dir: &Path,
    id: NodeId,
    secret: [u8; 32],
    state: InitialState<S>,
    levels: Levels,
    origin: Option<[u8; 32]>,
) -> Result<(), BoxError> {
    let marker = dir.join(MARKER);
    File::create(&marker)?.sync_all()?;
    kv_wal::unstable::directory::sync(dir)?;
    for part in PARTS {
        match fs::remove_dir_all(dir.join(part)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
    }
    let host: Arc<dyn Host> = Arc::new(RealHost);
    let me = Member::new(id, Incarnation::new(host.draw()?));
    let record = BootstrapRecord { configuration: Configuration::new(vec![me]), secret };
    let term = state.last.term.max(BootstrapRecord::ENTRY_ID.term);
    let last = EntryId::new(term, begin_after(state.last.index, host.wall_clock_ms()));
    let state = Replicated::founded(state.machine, last, state.clock_ms, record, levels);
    let checkpoints = CheckpointDir::open(&dir.join("checkpoints"), host.fs())?;
    checkpoints.write::<S>(state.machine.view(), &state.replication_state(), None)?;
    if let Some(origin) = origin {
        Restored { origin, last: last.index, awaits: None }.store(&dir.join("checkpoints"))?;
    }

    let node = NodeState { hard_state: HardState { term: last.term, voted_for: None }, ..NodeState::new(me) };
    let mut options = kv_wal::Options::default().with_segment_bytes(SEGMENT_BYTES);
    options.prepare_ahead = false;
    let (mut log, _) = kv_wal::Log::open(&dir.join("log"), options)?;
    log.reset(last)?;
    log.append(&[], Some(&node.encode()))?;
    log.sync()?;
    drop(log);

    kv_wal::unstable::directory::sync(dir)?;
    fs::remove_file(marker)?;
    Ok(kv_wal::unstable::directory::sync(dir)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_cluster_begins_after_all_that_earlier_ones_can_have_used() {
        const DAY_MS: u64 = 86_400_000;
        let (now_ms, backup) = (1_790_000_000_000, Index::new(900));
        let first = begin_after(backup, now_ms);
        assert_eq!(first.get(), now_ms * 1000);
        let again = begin_after(backup, now_ms + DAY_MS);
        assert!(again > first.plus(10_000 * 86_400), "the same backup, after a day with 10,000 entries a second");
        assert!(begin_after(first.plus(5), now_ms + 1) > first.plus(5), "a backup of the restored cluster");
        for wrong_ms in [0, 1, now_ms] {
            let after = begin_after(first, wrong_ms);
            assert_eq!(after.since(first), INDEXES_SKIPPED, "the clock says {wrong_ms}");
        }
        // Every node that joins begins with the bootstrap record. It must see that it lacks the
        // state.
        assert!(begin_after(Index::ZERO, 0) > BootstrapRecord::ENTRY_ID.index);
    }
}
