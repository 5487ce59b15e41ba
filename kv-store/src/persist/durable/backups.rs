//! Backups of a durable store, and new directories from them.
//!
//! A restore first writes a marker, and removes it when the log and two checkpoints are durable. No
//! store opens beside the marker, so a restore that has failed never passes for an empty store.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use kv_wal::fs::{Fs, Lock, RealFs};
use kv_wal::{Index, Log, NewFile};

use super::checkpoints::Checkpoints;
use super::identity::Identity;
use super::journal::{AppliedState, Journal, WriteRequest, id_of};
use super::{DurableError, DurableStore, earlier, wall_clock_ms};
use crate::backup::{self, Backup, BackupSummary};
use crate::base::slots::SLOTS_SETTING;
use crate::keyspace::read_view::ReadView;
use crate::keyspace::store::Store;
use crate::op::level::OP_LEVEL_MAX;

const MARKER: &str = "restore.unfinished";
/// The lock file of the log.
const LOCK: &str = "LOCK";
/// A directory with only these counts as empty. Every new ext4 file system has `lost+found`.
const IGNORED: [&str; 2] = [LOCK, "lost+found"];
/// The ends of the names of all other files that a restore writes.
const WRITTEN: [&str; 3] = [".wal", ".checkpoint", ".tmp"];
/// The store chooses its own size for the next segment.
const SEGMENT_BYTES: u64 = 64 << 10;
/// The data of a backup may come from ops of any level. Of those above this one, only wide hashes
/// and sets leave a trace, and the version of the checkpoint shows them.
const RESTORED_LEVEL: u16 = 8;

const _: () = assert!(OP_LEVEL_MAX == 9, "can earlier releases read the data that the new level's ops leave?");
/// How many indexes are left out if the machine's clock does not help.
const INDEXES_SKIPPED: u64 = 1_000_000_000_000;

impl DurableStore {
    /// Writes a backup with every write that returned before this call, and with the settings.
    /// Writes go on meanwhile. A cluster of kv-repl or kv-node can be restored from it too.
    ///
    /// The data goes to `FILE.NUMBER.tmp`, which is synced and then replaces `file`. So `file` is
    /// always a whole backup: the earlier one or this one. Only its owner can read it.
    ///
    /// ```
    /// use std::fs::File;
    ///
    /// use kv_store::{DurableOptions, DurableStore};
    ///
    /// # let dir = tempfile::tempdir()?;
    /// # let dir = dir.path();
    /// let (store, _) = DurableStore::open(&dir.join("old"), DurableOptions::recommended())?;
    /// store.put(b"greeting", b"hello")?;
    /// store.backup(&dir.join("backup"))?;
    ///
    /// DurableStore::restore(&dir.join("new"), &mut File::open(dir.join("backup"))?)?;
    /// let (restored, _) = DurableStore::open(&dir.join("new"), DurableOptions::recommended())?;
    /// assert_eq!(restored.get(b"greeting").unwrap(), "hello");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// The file cannot be written, the data in memory is corrupt, or an op has panicked. A store
    /// whose own disk has failed can still be backed up.
    pub fn backup(&self, file: &Path) -> Result<BackupSummary, DurableError> {
        // If an op panicked, it may be half applied.
        let applied = self.inner.shared.applied.read().map_err(|_| DurableError::Poisoned)?;
        let backup = Backup::new(applied.store.view(), id_of(applied.last), [0; 32]);
        let backup = backup.with_settings(&kept_settings(&applied.store));
        drop(applied);

        write_file(backup, file).map_err(DurableError::checkpoint("write", file))
    }

    /// Makes a new store in `dir` with the data of a backup, and returns what that contains. Then
    /// [open](DurableStore::open) it. [`DurableStore::backup`] has an example.
    ///
    /// The directory must be missing or empty. If the backup is corrupt or the call is interrupted,
    /// no store opens there until a restore succeeds. Keys keep their versions and expiry times,
    /// and later writes get versions that the former store has not used. No setting is a rule any
    /// more, and releases before 0.1.6 cannot open the directory. The store has the
    /// [faster state hash](crate::integrity::HashFunction), unless the backup names another.
    ///
    /// It also takes a backup of a cluster, from `kv-node backup` or `ReplicatedStore::backup`.
    /// That of a shard has only the keys of this shard. A file of kv-repl's `Backups::write_to`
    /// has another format, which `kv_repl::backups::convert` reads. Search indexes do not work
    /// here, but their definitions are kept, and their reserved memory counts against a limit.
    ///
    /// # Errors
    ///
    /// The backup is unusable, the directory is not empty or is in use, or its disk fails.
    pub fn restore(dir: &Path, backup: &mut dyn Read) -> Result<BackupSummary, DurableError> {
        restore_on(Arc::new(RealFs), dir, backup)
    }
}

/// The names of all settings but the slots of a shard, which a single store does not have.
fn kept_settings(view: &ReadView) -> Vec<&[u8]> {
    view.settings.iter().flat_map(|settings| settings.names()).filter(|name| *name != SLOTS_SETTING).collect()
}

fn write_file(mut backup: Backup, path: &Path) -> io::Result<BackupSummary> {
    // Two backups to one path must not share a temporary file.
    let mut number = [0; 8];
    RealFs.random(&mut number)?;
    let temporary = path.with_added_extension(format!("{}.tmp", u64::from_le_bytes(number)));

    let mut file = NewFile::create(Arc::new(RealFs), temporary)?;
    for piece in &mut backup {
        file.write_all(&piece)?;
    }
    if let Some(corruption) = backup.corruption() {
        return Err(io::Error::new(io::ErrorKind::InvalidData, corruption));
    }
    file.publish(path)?;
    Ok(backup.summary())
}

pub(super) fn restore_on(fs: Arc<dyn Fs>, dir: &Path, backup: &mut dyn Read) -> Result<BackupSummary, DurableError> {
    let failed = || DurableError::checkpoint("restore into", dir);
    let _restoring = claim(&*fs, dir)?;
    let mut options = kv_wal::Options::default().with_segment_bytes(SEGMENT_BYTES);
    options.prepare_ahead = false;
    let (mut log, _) = Log::open_with(fs.clone(), dir, options)?;

    // The identity comes first, because it also keeps out the releases that do not know the marker.
    let mut secret = [0; 32];
    fs.random(&mut secret).map_err(failed())?;
    let identity = Identity::new(secret).with_ops_of(RESTORED_LEVEL);
    log.append(&[], Some(&identity.encode()))?;
    log.sync()?;

    let (store, summary) = load(backup, secret)?;
    let mut applied = AppliedState { store, last: unused_index(summary.last.index) };
    let mut checkpoints = Checkpoints::open(fs.clone(), dir)?;
    checkpoints.write(applied.store.view(), applied.last, &identity)?;
    log.reset(id_of(applied.last))?;

    // One corrupt checkpoint must lose nothing, and a second one needs an entry of its own. No
    // opening switches a store that has entries to the faster hash, so this one does.
    let request = match applied.store.fast_hash_op() {
        Some(op) => {
            let level = earlier::lowest_level_for(&applied.store, std::slice::from_ref(&op));
            WriteRequest::Ops { encoded: vec![op.encode()?], level }
        }
        None => WriteRequest::Clock { until_ms: 0 },
    };
    let mut journal = Journal::new(log, identity, &applied, 0);
    let entries = journal.stage(&request, 0)?;
    journal.sync()?;
    applied.apply(&entries[0]);
    checkpoints.write(applied.store.view(), applied.last, &identity)?;

    // The log's lock keeps out writes while a crash could still bring the marker back.
    fs.remove(&dir.join(MARKER)).and_then(|()| fs.sync_dir(dir)).map_err(failed())?;
    // The store is complete. If this fails, the first opening only has more to do.
    let _ = journal.close();
    Ok(summary)
}

fn load(backup: &mut dyn Read, secret: [u8; 32]) -> Result<(Store, BackupSummary), DurableError> {
    let (mut store, summary) = backup::read(backup, secret).map_err(|error| DurableError::Backup(Arc::new(error)))?;
    store.set_level(Store::LEVEL_MAX);
    store.state.settings = store.settings.as_ref().and_then(|all| all.for_backup(&kept_settings(&store))).map(Arc::new);
    Ok((store, summary))
}

/// Leaves nothing in the directory but the marker, and locks that against other restores.
fn claim(fs: &dyn Fs, dir: &Path) -> Result<Box<dyn Lock>, DurableError> {
    let failed = || DurableError::checkpoint("restore into", dir);
    let lock = |name| {
        let path = dir.join(name);
        fs.lock(&path).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => kv_wal::Error::Locked { path }.into(),
            _ => failed()(error),
        })
    };

    // Leaves no lock file in a directory that was named by mistake.
    leftovers(fs, dir)?;
    fs.create_dir_all(dir).map_err(failed())?;
    // Without the log's lock, a store could appear between the check and the marker.
    let _no_store = lock(LOCK)?;
    let leftovers = leftovers(fs, dir)?;
    let restoring = lock(MARKER)?;
    fs.create(&dir.join(MARKER)).and_then(|_| fs.sync_dir(dir)).map_err(failed())?;

    for name in leftovers {
        fs.remove(&dir.join(name)).map_err(failed())?;
    }
    fs.sync_dir(dir).map_err(failed())?;
    Ok(restoring)
}

/// The files of an interrupted restore. Any other file is an error.
fn leftovers(fs: &dyn Fs, dir: &Path) -> Result<Vec<String>, DurableError> {
    let mut names = match fs.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(DurableError::checkpoint("list", dir))?,
    };
    let was_interrupted = names.iter().any(|name| name == MARKER);
    names.retain(|name| name != MARKER && !IGNORED.contains(&name.as_str()));

    let is_left_over = |name: &String| was_interrupted && WRITTEN.iter().any(|end| name.ends_with(end));
    if names.iter().all(is_left_over) { Ok(names) } else { Err(DurableError::NotEmpty { dir: dir.to_owned() }) }
}

pub(super) fn refuse_unfinished(fs: &dyn Fs, dir: &Path) -> Result<(), DurableError> {
    let names = fs.list(dir).map_err(DurableError::checkpoint("list", dir))?;
    if names.iter().any(|name| name == MARKER) { Err(DurableError::Unfinished { dir: dir.to_owned() }) } else { Ok(()) }
}

/// The former store may have gone on after the backup. Unless it has made a million writes in every
/// second, it has used no index beyond the time in microseconds.
fn unused_index(last: Index) -> Index {
    let now = Index::new(wall_clock_ms().saturating_mul(1000));
    if now > last { now } else { last.plus(INDEXES_SKIPPED) }
}
