//! The directory of checkpoint files: written while commands go on, loaded on start, and received
//! from a leader.
//!
//! A file gets its final name when it is complete and durable ([`NewFile`]). So it is whole unless
//! the disk has corrupted it: then its checksums reveal that, and the previous checkpoint is used.
//!
//! The two newest checkpoints of applied entries are kept, and the log back to the older one. So a
//! single corrupt checkpoint loses nothing. A received checkpoint that is ahead of the applied
//! entries is kept as well. It does not allow the log to be truncated until it has been restored.
//! On a full disk, the older one is removed before the next is written, if there is no other way.
//!
//! The same rule bounds the log, and lets a follower that was briefly down catch up from it. A
//! leader retains more for followers that are catching up, because one that receives a checkpoint
//! needs the log from there on.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kv_wal::NewFile;
use kv_wal::fs::Fs;
use parking_lot::Mutex;
use tracing::{info, warn};

use super::file;
use super::load::StateLoader;
use super::paced_file::{PIECE_BYTES, PacedFile, Schedule};
use super::pieces::{Incoming, Received};
use super::scrub::{Pace, Verified};
use crate::driver::machines::{Machines, Made};
use crate::driver::state::replicated::{Replicated, ReplicationState};
use crate::driver::traits::StateMachine;
use crate::types::{EntryId, Index, Term};

const KEPT: usize = 2;
const SUFFIX: &str = "checkpoint";
/// In place of the suffix: a checkpoint of a state that differed from the majority's.
const REPLACED: &str = "replaced";
/// In place of the suffix: a checkpoint that the disk has corrupted.
const DAMAGED: &str = "damaged";

/// The directory of checkpoints.
#[derive(Clone, Debug)]
pub(crate) struct CheckpointDir {
    dir: PathBuf,
    fs: Arc<dyn Fs>,
    /// Held while a checkpoint is given up because there is another one.
    giving_up: Arc<Mutex<()>>,
    /// How many corrupt checkpoints it has skipped while loading.
    pub(crate) skipped_count: Arc<AtomicU64>,
}

/// The number of the next temporary file. It is unique within the process.
static NEXT_TEMP_FILE: AtomicU64 = AtomicU64::new(0);

impl CheckpointDir {
    /// Opens the directory, creates it if necessary, and removes old temporary files.
    pub(crate) fn open(dir: &Path, fs: Arc<dyn Fs>) -> io::Result<CheckpointDir> {
        fs.create_dir_all(dir)?;
        let checkpoints = CheckpointDir::for_reading(dir, fs);
        checkpoints.remove_files(&["tmp"])?;
        // A file may have been renamed just before a crash. Its name must be durable before the log
        // is changed to match it.
        checkpoints.fs.sync_dir(dir)?;
        Ok(checkpoints)
    }

    /// An existing directory, to read it. Nothing in it is changed.
    pub(crate) fn for_reading(dir: &Path, fs: Arc<dyn Fs>) -> CheckpointDir {
        CheckpointDir { dir: dir.to_owned(), fs, giving_up: Arc::default(), skipped_count: Arc::default() }
    }

    pub(crate) fn create(&self) -> io::Result<NewFile> {
        let name = format!("unfinished-{}.tmp", NEXT_TEMP_FILE.fetch_add(1, Ordering::Relaxed));
        NewFile::create(self.fs.clone(), self.dir.join(name)).map(NewFile::synced_aside)
    }

    /// The last entries of all checkpoints, newest first.
    pub(crate) fn list(&self) -> io::Result<Vec<EntryId>> {
        let mut found: Vec<_> = self.fs.list(&self.dir)?.iter().filter_map(|name| parse_name(name)).collect();
        found.sort_by_key(|last| std::cmp::Reverse(last.index));
        Ok(found)
    }

    /// Loads the newest checkpoint that is not corrupt. Corrupt ones are renamed, so that they
    /// neither count as kept checkpoints nor get sent.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::Unsupported`] if a newer version has written a checkpoint. Nothing has been
    /// changed then. An older checkpoint must not be used instead, because this version may not
    /// understand the log after it.
    pub(crate) fn load_newest<S: StateMachine>(
        &self,
        machines: &Arc<Machines<S>>,
    ) -> io::Result<Option<Replicated<S>>> {
        let (state, damaged) = self.find_newest(machines)?;
        if state.is_some() {
            damaged.into_iter().try_for_each(|last| self.set_aside(last))?;
        }
        Ok(state)
    }

    /// Like [`CheckpointDir::load_newest`], but renames nothing. Also returns the corrupt
    /// checkpoints, which are newer than the loaded one.
    pub(crate) fn find_newest<S: StateMachine>(
        &self,
        machines: &Arc<Machines<S>>,
    ) -> io::Result<(Option<Replicated<S>>, Vec<EntryId>)> {
        let mut damaged = Vec::new();
        for last in self.list()? {
            match self.load(last, machines)? {
                Ok(state) => return Ok((Some(state), damaged)),
                Err(error) if error.kind() == io::ErrorKind::Unsupported => return Err(error),
                Err(error) => {
                    warn!(checkpoint = %self.path(last).display(), %error, "skipped a corrupt checkpoint");
                    self.skipped_count.fetch_add(1, Ordering::Relaxed);
                    damaged.push(last);
                }
            }
        }
        Ok((None, damaged))
    }

    /// The replication state of the newest checkpoint in which it can be read.
    pub(crate) fn newest_replication_state(&self) -> io::Result<Option<ReplicationState>> {
        let read = |last| {
            let file = File::open(self.path(last)).ok()?;
            file::read_replication_state(&mut BufReader::new(file)).ok()
        };
        Ok(self.list()?.into_iter().find_map(read))
    }

    /// Verifies a checkpoint. A corrupt one is renamed, and the previous one is used instead.
    /// Without `machines` it is not loaded, and only its checksums count.
    pub(crate) fn verify<S: StateMachine>(&self, last: EntryId, machines: Option<&Arc<Machines<S>>>) -> io::Result<()> {
        let verified = match machines {
            Some(machines) => self.load(last, machines)?.map(drop),
            None => {
                let mut input = BufReader::new(File::open(self.path(last))?);
                let skip = |data: &mut dyn io::Read| Ok(io::copy(data, &mut io::sink())?);
                file::read_with(&mut input, skip).and_then(|(_, meta)| check_name(&meta, last))
            }
        };
        let Err(error) = verified else { return Ok(()) };
        if self.give_up(last)? {
            warn!(
                checkpoint = %self.path(last).display(), %error,
                "renamed a corrupt checkpoint; it is no longer used"
            );
        }
        Err(error)
    }

    /// Renames a corrupt checkpoint, unless there is no other one: perhaps only the way from the
    /// disk fails, and then this one is still needed. Returns whether it was renamed.
    pub(crate) fn give_up(&self, last: EntryId) -> io::Result<bool> {
        let _guard = self.giving_up.lock();
        let is_only = self.list()?.iter().all(|other| *other == last);
        if !is_only {
            self.set_aside(last)?;
        }
        Ok(!is_only)
    }

    /// Renames a corrupt file, so that it is no longer used but can be examined.
    fn set_aside(&self, last: EntryId) -> io::Result<()> {
        let path = self.path(last);
        self.fs.rename(&path, &path.with_extension(DAMAGED))?;
        self.fs.sync_dir(&self.dir)
    }

    /// Loads a checkpoint. The inner error means that the file is corrupt, the outer one that it
    /// could not be opened.
    fn load<S: StateMachine>(
        &self,
        last: EntryId,
        machines: &Arc<Machines<S>>,
    ) -> io::Result<io::Result<Replicated<S>>> {
        let file = File::open(self.path(last))?;
        let read = file::read_with(&mut BufReader::with_capacity(1 << 20, file), |data| machines.load(data));
        Ok(read.and_then(|read| restore(read, last, machines)))
    }

    /// How many bytes can still be written here.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        self.fs.free_bytes(&self.dir)
    }

    /// About how many bytes a checkpoint of this state has. If the state machine does not say it,
    /// the newest checkpoint does.
    pub(crate) fn needed_bytes<S: StateMachine>(&self, view: &S::View) -> u64 {
        S::saved_bytes(view).unwrap_or_else(|| self.newest_bytes())
    }

    /// The size of the newest checkpoint; 0 if there is none.
    pub(crate) fn newest_bytes(&self) -> u64 {
        let newest = self.list().ok().and_then(|all| all.first().copied());
        newest.and_then(|last| fs::metadata(self.path(last)).ok()).map_or(0, |file| file.len())
    }

    /// A checkpoint that cannot be finished must not take the last room from the log.
    fn check_room(&self, needed_bytes: u64) -> io::Result<()> {
        match self.free_bytes() {
            Some(free_bytes) if free_bytes < needed_bytes => {
                let needed = needed_bytes.div_ceil(1 << 20);
                let free = free_bytes >> 20;
                let reason = format!("not enough disk space: {needed} MiB needed, {free} MiB free");
                Err(io::Error::new(io::ErrorKind::StorageFull, reason))
            }
            _ => Ok(()),
        }
    }

    /// On a full disk, removes the older checkpoint if the next one has room only then. Otherwise
    /// the log could not be truncated, even if most of the data was deleted. The newest one must be
    /// sound, because it is the only one until the next is written. Received ones that are ahead of
    /// `applied` may still be needed with the one before.
    pub(crate) fn make_room(&self, needed_bytes: u64, applied: Index, pace: Pace<'_>) -> io::Result<()> {
        let all = self.list()?;
        let free_bytes = self.free_bytes().unwrap_or(u64::MAX);
        let [newest, older, ..] = all[..] else { return Ok(()) };
        if newest.index > applied {
            return Ok(());
        }
        let older_bytes = fs::metadata(self.path(older))?.len();
        let is_enough = free_bytes < needed_bytes && free_bytes + older_bytes >= needed_bytes;
        if is_enough && matches!(self.verify_on_disk(newest, pace), Verified::Sound) {
            let _guard = self.giving_up.lock();
            if self.list()?.contains(&newest) {
                info!(
                    removed = %older, kept = %newest,
                    "the disk is full: removed a checkpoint to make space for the next one"
                );
                self.fs.remove(&self.path(older))?;
            }
        }
        Ok(())
    }

    /// Writes a checkpoint, and returns when the file and its name are durable. Begins only if
    /// there is room for it, and takes as much time as the schedule gives.
    pub(crate) fn write<S: StateMachine>(
        &self,
        view: S::View,
        meta: &ReplicationState,
        schedule: Option<Schedule<'_>>,
    ) -> io::Result<()> {
        let needed_bytes = S::saved_bytes(&view).unwrap_or(0);
        self.check_room(needed_bytes)?;
        let temp_file = self.create()?;
        if self.free_bytes().is_some_and(|free_bytes| free_bytes < 2 * needed_bytes) {
            // Otherwise the log could take the room before the checkpoint is written.
            temp_file.take_room(needed_bytes)?;
        }
        let mut out = BufWriter::with_capacity(PIECE_BYTES, PacedFile::new(temp_file, schedule));
        file::write::<S>(view, meta, &mut out)?;
        let written = out.into_inner().map_err(io::IntoInnerError::into_error)?;
        written.into_file().publish(&self.path(meta.last))
    }

    /// Removes old checkpoints. `applied` is the last applied entry. Returns the entry up to which
    /// the log is no longer needed.
    pub(crate) fn prune(&self, applied: Index) -> io::Result<Option<EntryId>> {
        let (ahead, behind): (Vec<_>, Vec<_>) = self.list()?.into_iter().partition(|last| last.index > applied);
        for old in ahead.iter().skip(1).chain(behind.iter().skip(KEPT)) {
            match self.fs.remove(&self.path(*old)) {
                // Another thread may have removed it.
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    warn!(checkpoint = %self.path(*old).display(), %error, "cannot remove an old checkpoint");
                }
                _ => {}
            }
        }
        Ok(behind.get(KEPT - 1).copied())
    }

    /// Replaces the checkpoints of a state that differs from the majority's, which has applied all
    /// entries up to `applied`, by a received one. When this returns, they cannot come back after a
    /// crash. Keeps the newest of them under another name, and returns its path.
    ///
    /// Received checkpoints of later entries stay: the log may begin after one of them.
    pub(crate) fn replace(&self, last: EntryId, file: Option<NewFile>, applied: Index) -> io::Result<Option<PathBuf>> {
        self.remove_files(&[REPLACED])?;
        if let Some(file) = file {
            file.publish(&self.path(last))?;
        }
        let mut kept = None;
        for wrong in self.list()?.into_iter().filter(|other| other.index <= applied && *other != last) {
            let path = self.path(wrong);
            let done = if kept.is_some() {
                self.fs.remove(&path)
            } else {
                let aside = path.with_extension(REPLACED);
                self.fs.rename(&path, &aside).map(|()| kept = Some(aside))
            };
            // Another thread may have removed it.
            done.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
        }
        self.fs.sync_dir(&self.dir)?;
        Ok(kept)
    }

    /// Removes the files that are kept only to be examined, if there is a checkpoint. Returns
    /// whether there were any.
    pub(crate) fn remove_kept_files(&self) -> io::Result<bool> {
        Ok(!self.list()?.is_empty() && self.remove_files(&[REPLACED, DAMAGED])?)
    }

    fn remove_files(&self, extensions: &[&str]) -> io::Result<bool> {
        let mut was_there = false;
        for name in self.fs.list(&self.dir)? {
            let path = self.dir.join(name);
            if path.extension().is_some_and(|extension| extensions.iter().any(|other| extension == *other)) {
                self.fs.remove(&path)?;
                was_there = true;
            }
        }
        Ok(was_there)
    }

    /// Begins to receive a checkpoint, if there is room for it.
    pub(crate) fn receive<S: StateMachine>(
        &self,
        last: EntryId,
        file_bytes: u64,
        machines: Arc<Machines<S>>,
        only_stores: bool,
    ) -> io::Result<Incoming<S>> {
        self.check_room(file_bytes)?;
        let temp_file = self.create()?;
        let loading = StateLoader::begin(machines, only_stores)?;
        Ok(Incoming { last, file_bytes, held_bytes: 0, temp_file, loading })
    }

    /// Verifies a complete received file, makes it durable, and returns its state. The file gets
    /// its final name, unless it replaces a state that differs from the majority's. `None` if it is
    /// only stored.
    pub(crate) fn accept<S: StateMachine>(
        &self,
        incoming: Incoming<S>,
        replaces_state: bool,
    ) -> io::Result<Option<Received<S>>> {
        assert!(incoming.is_complete(), "only a complete file is accepted");
        let Incoming { last, mut temp_file, loading, .. } = incoming;
        // The state is still being loaded meanwhile.
        temp_file.sync()?;
        let machines = loading.machines().clone();
        let (made, meta) = loading.finish()?;
        check_name(&meta, last)?;
        let state = made.map(|made| Replicated::restore(made, &meta, &machines)).transpose()?.map(Box::new);
        if replaces_state {
            return Ok(state.map(|state| Received { state, file: Some(temp_file) }));
        }
        temp_file.publish(&self.path(last))?;
        Ok(state.map(|state| Received { state, file: None }))
    }

    /// The path of the checkpoint that ends with `last`.
    pub(crate) fn path(&self, last: EntryId) -> PathBuf {
        self.dir.join(format!("{:016x}-{:016x}.{SUFFIX}", last.index.get(), last.term.get()))
    }
}

fn restore<S: StateMachine>(
    (made, meta): (Made<S>, ReplicationState),
    last: EntryId,
    machines: &Arc<Machines<S>>,
) -> io::Result<Replicated<S>> {
    check_name(&meta, last)?;
    Replicated::restore(made, &meta, machines)
}

fn check_name(meta: &ReplicationState, last: EntryId) -> io::Result<()> {
    if meta.last != last {
        return Err(io::Error::other(format!("the file ends with entry {}, but its name says {last}", meta.last)));
    }
    Ok(())
}

fn parse_name(name: &str) -> Option<EntryId> {
    let (index, term) = name.strip_suffix(SUFFIX)?.strip_suffix('.')?.split_once('-')?;
    let number = |text: &str| (text.len() == 16).then(|| u64::from_str_radix(text, 16).ok()).flatten();
    Some(EntryId::new(Term::new(number(term)?), Index::new(number(index)?)))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use bytes::Bytes;
    use kv_wal::fs::RealFs;
    use kv_wal::testing::SimFs;

    use super::*;
    use crate::driver::test_util::{Counter, state_at};
    use crate::driver::traits::BoxError;

    /// A state that cannot be written, as on a full disk.
    struct Unwritable;

    impl StateMachine for Unwritable {
        type Command = Bytes;
        type Outcome = ();
        type View = ();

        fn create(_secret: [u8; 32]) -> Self {
            Unwritable
        }

        fn apply(&mut self, _index: Index, _stamp_ms: u64, _command: &Bytes) {}

        fn view(&self) {}

        fn digest(&self) -> [u8; 32] {
            [0; 32]
        }

        fn save((): &(), out: &mut dyn Write) -> io::Result<()> {
            out.write_all(&[0; 1 << 21])?;
            Err(io::ErrorKind::StorageFull.into())
        }

        fn load(_input: &mut dyn io::Read) -> Result<Self, BoxError> {
            Err("there is none".into())
        }
    }

    /// The view of this state machine is the length of its checkpoint.
    struct Large;

    impl StateMachine for Large {
        type Command = Bytes;
        type Outcome = ();
        type View = usize;

        fn create(_secret: [u8; 32]) -> Self {
            Large
        }

        fn apply(&mut self, _index: Index, _stamp_ms: u64, _command: &Bytes) {}

        fn view(&self) -> usize {
            0
        }

        fn save(bytes: &usize, out: &mut dyn Write) -> io::Result<()> {
            out.write_all(&vec![0; *bytes])
        }

        fn saved_bytes(bytes: &usize) -> Option<u64> {
            Some(*bytes as u64)
        }

        fn load(_input: &mut dyn io::Read) -> Result<Self, BoxError> {
            Ok(Large)
        }
    }

    /// It would take the last room from the log, and could not be finished.
    #[test]
    fn a_checkpoint_without_room_is_not_begun() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let disk = SimFs::new(1);
        disk.set_free_bytes(Some(3 << 20));
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(disk)).expect("opens");
        let meta = state_at(5).replication_state();
        let refused = checkpoints.write::<Large>(4 << 20, &meta, None).expect_err("no room");
        assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
        assert_eq!(refused.to_string(), "not enough disk space: 4 MiB needed, 3 MiB free");
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 0);
        checkpoints.write::<Large>(3 << 20, &meta, None).expect("it fits");
        assert_eq!(checkpoints.needed_bytes::<Large>(&(1 << 20)), 1 << 20);
        let newest_bytes = checkpoints.needed_bytes::<Counter>(&0);
        assert!(newest_bytes > 3 << 20, "a counter does not say it, so the newest file does");
    }

    /// Writes a checkpoint of this many entries, and returns its path.
    fn write(checkpoints: &CheckpointDir, applied: u64) -> PathBuf {
        let state = state_at(applied);
        checkpoints.write::<Counter>(state.machine.view(), &state.replication_state(), None).expect("written");
        checkpoints.path(state.applied)
    }

    /// Otherwise it could fill the disk.
    #[test]
    fn an_abandoned_file_is_removed() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        let files = || fs::read_dir(dir.path()).expect("listed").count();
        let (last, meta) = (state_at(5).applied, state_at(5).replication_state());
        let mut incoming = checkpoints.receive::<Counter>(last, 10, Machines::plain(), false).expect("begun");
        incoming.take(0, Bytes::from_static(b"part")).expect("written");
        let other = checkpoints.receive::<Counter>(last, 12, Machines::plain(), false).expect("begun");
        assert_eq!(files(), 2);
        drop(incoming);
        assert_eq!(files(), 1, "the other file is unaffected");
        drop(other);
        checkpoints.write::<Unwritable>((), &meta, None).expect_err("it is refused");
        assert_eq!(files(), 0);
        checkpoints.write::<Counter>(5, &meta, None).expect("written");
        assert_eq!(files(), 1);
    }

    /// Otherwise, fewer valid checkpoints would be kept than required.
    #[test]
    fn a_damaged_checkpoint_does_not_count_as_kept() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        let write = |applied| write(&checkpoints, applied);
        let paths = [10, 20].map(write);
        fs::write(&paths[1], b"damaged").expect("writable");
        let newest = || {
            checkpoints
                .load_newest::<Counter>(&Machines::plain())
                .expect("readable")
                .map(|state| state.applied.index.get())
        };
        assert_eq!(newest(), Some(10));
        write(30);
        assert_eq!(checkpoints.prune(Index::new(30)).expect("pruned").map(|last| last.index.get()), Some(10));
        for path in dir.path().read_dir().expect("listed").map(|entry| entry.expect("its name").path()) {
            fs::write(&path, b"of a newer version").expect("writable");
        }
        assert_eq!(newest(), None);
        assert_eq!(checkpoints.list().expect("listed").len(), 2, "if all are damaged, they stay unchanged");
    }

    #[test]
    fn a_checkpoint_of_a_newer_version_is_neither_used_nor_changed() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        write(&checkpoints, 10);
        let newest = write(&checkpoints, 20);
        let newer = [&b"kv-repl checkpoint"[..], &2u16.to_le_bytes(), b"another layout"].concat();
        fs::write(&newest, &newer).expect("writable");
        let refused = checkpoints
            .load_newest::<Counter>(&Machines::plain())
            .map(drop)
            .expect_err("this version cannot know what it holds");
        assert_eq!(refused.kind(), io::ErrorKind::Unsupported, "{refused}");
        assert_eq!(fs::read(&newest).expect("it is there"), newer);
    }

    #[test]
    fn a_received_checkpoint_does_not_cover_the_log_before_it_is_restored() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        let write = |applied| drop(write(&checkpoints, applied));
        let indices = || checkpoints.list().expect("listed").iter().map(|last| last.index.get()).collect::<Vec<_>>();
        let prune = |applied| checkpoints.prune(Index::new(applied)).expect("pruned").map(|last| last.index.get());
        [3, 10, 12].into_iter().for_each(write);
        assert_eq!(prune(4), None, "a single checkpoint of applied entries is not enough");
        assert_eq!(indices(), [12, 3]);
        [5, 7].into_iter().for_each(write);
        assert_eq!(prune(7), Some(5));
        assert_eq!(indices(), [12, 7, 5]);
        assert_eq!(prune(12), Some(7), "the received checkpoint has been restored");
        assert_eq!(indices(), [12, 7]);
    }
}
