//! A simulated disk that can fail. Real files show what the page cache would show, and the durable
//! contents are kept beside them in memory.
//!
//! A write is durable after a sync of the file, and a name after a sync of the directory.
//!
//! - *Power loss*: each sector of each unsynced write survives or not, depending on the seed. Of
//!   the unsynced changes of names, a prefix survives.
//! - *Failed sync*: any of the sectors that it should have covered reach the disk. The page cache
//!   shows all of them until it is evicted ([`SimFs::evict`]).
//! - Also: writes that fail or stop half way, a full disk, a disk that hangs, unreadable sectors,
//!   and flipped bits.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::format::SECTOR_BYTES;
use crate::fs::{File, Fs, Lock, RealFs, Region};

type Names = BTreeMap<PathBuf, Arc<Mutex<Image>>>;

/// The durable contents of a file, and the writes that have not been synced.
#[derive(Default)]
struct Image {
    durable: Vec<u8>,
    unsynced: Vec<(usize, Vec<u8>)>,
}

#[derive(Debug, Default)]
struct DiskState {
    names: Names,
    /// The names before each change since the last sync of the directory. The first ones are
    /// durable.
    history: Vec<Names>,
    operations: u64,
    /// The operation after which the power goes off, and the one after which a sync fails.
    power_off_at: Option<u64>,
    sync_fails_at: Option<u64>,
    /// The operation after which a write fails half way.
    write_fails_at: Option<u64>,
    /// The operation after which a rename, a removal or a sync of the directory fails without
    /// effect.
    name_fails_at: Option<u64>,
    full: bool,
    free_bytes: Option<u64>,
    /// The `errno` with which files cannot be created, renamed or removed.
    names_refused: Option<i32>,
    /// Unreadable sectors of files.
    unreadable: Vec<(PathBuf, usize)>,
    /// Number of files created.
    created: u64,
    random: u64,
}

/// A simulated disk with one directory. Clones are the same disk.
///
/// It implements the traits of the real file system, so the log runs on it unchanged. A test can
/// make operations fail, take the power away, and look at what is left.
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use kv_wal::testing::SimFs;
/// use kv_wal::{Log, Options};
/// use std::sync::Arc;
///
/// let (dir, disk) = (tempfile::tempdir()?, SimFs::new(7));
/// let mut options = Options::default().with_segment_bytes(64 << 10);
/// options.prepare_ahead = false;
/// let (mut log, _) = Log::open_with(Arc::new(disk.clone()), dir.path(), options)?;
/// log.append(&[], Some(b"synced"))?;
/// log.sync()?;
/// log.append(&[], Some(b"not synced"))?;
/// drop(log);
///
/// let after = tempfile::tempdir()?;
/// let disk = disk.after_power_loss(8, after.path());
/// let (log, _) = Log::open_with(Arc::new(disk), after.path(), options)?;
/// assert_eq!(log.state().as_deref(), Some(&b"synced"[..]));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct SimFs {
    world: Arc<Mutex<DiskState>>,
}

#[derive(Debug)]
struct SimFile {
    path: PathBuf,
    world: Arc<Mutex<DiskState>>,
    image: Arc<Mutex<Image>>,
    live: Arc<dyn File>,
    /// Reads the contents of the disk and not of the page cache.
    direct: bool,
}

#[derive(Debug)]
struct NoLock;

impl Lock for NoLock {}

/// The next random number, and the next seed (splitmix64).
pub fn random(seed: &mut u64) -> u64 {
    *seed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut z = *seed;
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

impl DiskState {
    fn step(&mut self) -> io::Result<()> {
        self.operations += 1;
        let off = self.power_off_at.is_some_and(|at| self.operations > at);
        if off { Err(io::Error::other("the power is off")) } else { Ok(()) }
    }

    fn name_step(&mut self) -> io::Result<()> {
        let operations = self.operations;
        let fails = self.name_fails_at.take_if(|at| operations > *at).is_some();
        if fails { Err(io::Error::other("the directory refuses")) } else { Ok(()) }
    }
}

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Image of {} bytes and {} writes", self.durable.len(), self.unsynced.len())
    }
}

impl Image {
    /// The contents of the disk after all pending writes.
    fn shown(&self) -> Vec<u8> {
        let mut bytes = self.durable.clone();
        self.unsynced.iter().for_each(|(offset, data)| put(&mut bytes, *offset, data));
        bytes
    }

    fn after_power_loss(&self, seed: &mut u64) -> Vec<u8> {
        let mut bytes = self.durable.clone();
        // Sometimes all or nothing survives, which independent draws would hardly ever produce.
        let luck = random(seed) % 4;
        for (offset, data) in &self.unsynced {
            for (sector, data) in data.chunks(SECTOR_BYTES).enumerate() {
                if luck == 0 || (luck > 1 && random(seed).is_multiple_of(2)) {
                    put(&mut bytes, offset + sector * SECTOR_BYTES, data);
                }
            }
        }
        bytes
    }
}

fn put(bytes: &mut Vec<u8>, offset: usize, data: &[u8]) {
    if offset > bytes.len() {
        bytes.resize(offset, 0);
    }
    // Test builds take long to fill memory with zeros, so new bytes are appended.
    let (over, new) = data.split_at(data.len().min(bytes.len() - offset));
    bytes[offset..][..over.len()].copy_from_slice(over);
    bytes.extend_from_slice(new);
}

impl SimFs {
    /// Creates an empty disk.
    pub fn new(seed: u64) -> SimFs {
        let world = DiskState { random: seed, history: vec![Names::new()], ..DiskState::default() };
        SimFs { world: Arc::new(Mutex::new(world)) }
    }

    fn world(&self) -> MutexGuard<'_, DiskState> {
        self.world.lock().expect("no panic under this lock")
    }

    /// Creates a disk with the files in `dir`, all of them durable.
    ///
    /// # Errors
    ///
    /// The error of the system.
    pub fn over(dir: &Path) -> io::Result<SimFs> {
        let fs = SimFs::new(1);
        let mut names = Names::new();
        for entry in std::fs::read_dir(dir)? {
            let path = entry?.path();
            let image = Image { durable: std::fs::read(&path)?, unsynced: Vec::new() };
            names.insert(path, Arc::new(Mutex::new(image)));
        }
        fs.world().history = vec![names.clone()];
        fs.world().names = names;
        Ok(fs)
    }

    /// The first write after this many more operations fails after some of its bytes were written.
    pub fn fail_write_after(&self, operations: u64) {
        let mut world = self.world();
        world.write_fails_at = Some(world.operations + operations);
    }

    /// The first creation, rename, removal or sync of the directory after this many more operations
    /// fails.
    pub fn fail_name_after(&self, operations: u64) {
        let mut world = self.world();
        world.name_fails_at = Some(world.operations + operations);
    }

    /// Makes the sector at `offset` of a file unreadable, except through a map.
    pub fn spoil(&self, path: &Path, offset: usize) {
        self.world().unreadable.push((path.to_owned(), offset / SECTOR_BYTES));
    }

    /// Flips a bit in each of these bytes of a file on the disk. The page cache still shows the old
    /// bytes.
    ///
    /// # Panics
    ///
    /// If the disk does not have these bytes.
    pub fn flip_on_disk(&self, path: &Path, bytes: Range<usize>) {
        let world = self.world();
        let image = world.names.get(path).expect("the file exists");
        let durable = &mut image.lock().expect("no panic under this lock").durable;
        bytes.for_each(|offset| durable[offset] ^= 1 << (offset % 8));
    }

    /// Flips a bit in this byte of a file, on the disk and in the page cache, as if it had been
    /// read again. Returns false and changes nothing if the disk does not have the byte, or if a
    /// write to its sector is pending.
    ///
    /// # Errors
    ///
    /// The error of the system.
    pub fn decay(&self, path: &Path, offset: usize) -> io::Result<bool> {
        let world = self.world();
        let Some(image) = world.names.get(path) else { return Ok(false) };
        let mut image = image.lock().expect("no panic under this lock");
        let sector = offset / SECTOR_BYTES * SECTOR_BYTES..(offset / SECTOR_BYTES + 1) * SECTOR_BYTES;
        let is_waiting = |(at, data): &(usize, Vec<u8>)| *at < sector.end && sector.start < at + data.len();
        if offset >= image.durable.len() || image.unsynced.iter().any(is_waiting) {
            return Ok(false);
        }
        image.durable[offset] ^= 1 << (offset % 8);
        RealFs.open(path)?.write_at(&[image.durable[offset]], offset as u64)?;
        Ok(true)
    }

    /// Number of files created.
    pub fn created(&self) -> u64 {
        self.world().created
    }

    /// Number of operations so far.
    pub fn operations(&self) -> u64 {
        self.world().operations
    }

    /// Evicts the page cache: files show the contents of the disk and the pending writes. No file
    /// may be open.
    ///
    /// # Errors
    ///
    /// The error of the system.
    pub fn evict(&self) -> io::Result<()> {
        for (path, image) in &self.world().names {
            std::fs::write(path, image.lock().expect("no panic under this lock").shown())?;
        }
        Ok(())
    }

    /// Makes the disk full, or not full again. A full disk accepts no additional byte.
    pub fn set_full(&self, full: bool) {
        self.world().full = full;
    }

    /// Sets how many bytes are said to be free. This has no other effect.
    pub fn set_free_bytes(&self, free_bytes: Option<u64>) {
        self.world().free_bytes = free_bytes;
    }

    /// Makes the creation, renaming and removal of files fail with this `errno`, or work again with
    /// `None`.
    pub fn refuse_names(&self, errno: Option<i32>) {
        self.world().names_refused = errno;
    }

    /// Stalls the disk until `during` returns.
    pub fn while_stalled<T>(&self, during: impl FnOnce() -> T) -> T {
        let _world = self.world();
        during()
    }

    /// Whether the power is off.
    pub fn is_off(&self) -> bool {
        let world = self.world();
        world.power_off_at.is_some_and(|at| world.operations > at)
    }

    /// The power goes off after this many more operations.
    pub fn power_off_after(&self, operations: u64) {
        let mut world = self.world();
        world.power_off_at = Some(world.operations + operations);
    }

    /// The first sync after this many more operations fails.
    pub fn fail_sync_after(&self, operations: u64) {
        let mut world = self.world();
        world.sync_fails_at = Some(world.operations + operations);
    }

    /// Restores the power. Returns a new disk with what survived, laid out in `dir`.
    pub fn after_power_loss(&self, seed: u64, dir: &Path) -> SimFs {
        let mut seed = seed;
        let world = self.world();
        let candidates = world.history.iter().chain([&world.names]);
        let pick = random(&mut seed) as usize % candidates.clone().count();
        let mut names = Names::new();
        for (path, image) in candidates.clone().nth(pick).unwrap() {
            let path = dir.join(path.file_name().unwrap());
            let durable = image.lock().expect("no panic under this lock").after_power_loss(&mut seed);
            std::fs::write(&path, &durable).unwrap();
            names.insert(path, Arc::new(Mutex::new(Image { durable, unsynced: Vec::new() })));
        }
        let again = SimFs::new(seed);
        again.world().history = vec![names.clone()];
        again.world().names = names;
        again
    }

    fn rename_step(&self, change: impl FnOnce(&mut Names)) -> io::Result<()> {
        let mut world = self.world();
        world.step()?;
        world.name_step()?;
        if let Some(errno) = world.names_refused {
            return Err(io::Error::from_raw_os_error(errno));
        }
        let before = world.names.clone();
        world.history.push(before);
        change(&mut world.names);
        Ok(())
    }

    fn existing(&self, path: &Path, direct: bool) -> io::Result<Arc<SimFile>> {
        self.world().step()?;
        let image = self.world().names.get(path).cloned().ok_or(io::ErrorKind::NotFound)?;
        let world = self.world.clone();
        let live = RealFs.open(path)?;
        Ok(Arc::new(SimFile { path: path.to_owned(), world, image, live, direct }))
    }
}

impl Fs for SimFs {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        RealFs.create_dir_all(dir)
    }

    fn lock(&self, _: &Path) -> io::Result<Box<dyn Lock>> {
        Ok(Box::new(NoLock))
    }

    fn list(&self, _: &Path) -> io::Result<Vec<String>> {
        self.world().step()?;
        let name = |path: &PathBuf| path.file_name().unwrap().to_str().unwrap().to_owned();
        Ok(self.world().names.keys().map(name).collect())
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let image = Arc::<Mutex<Image>>::default();
        self.rename_step(|names| drop(names.insert(path.to_owned(), image.clone())))?;
        self.world().created += 1;
        let world = self.world.clone();
        let live = RealFs.create(path)?;
        Ok(Arc::new(SimFile { path: path.to_owned(), world, image, live, direct: false }))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(self.existing(path, false)?)
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(self.existing(path, false)?)
    }

    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(self.existing(path, true)?)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        // If another thread has removed the file, the real disk says so.
        self.rename_step(|names| {
            if let Some(image) = names.remove(from) {
                names.insert(to.to_owned(), image);
            }
        })?;
        RealFs.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.rename_step(|names| drop(names.remove(path)))?;
        RealFs.remove(path)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        let mut world = self.world();
        world.step()?;
        world.name_step()?;
        world.history = vec![world.names.clone()];
        Ok(())
    }

    fn free_bytes(&self, _: &Path) -> Option<u64> {
        self.world().free_bytes
    }

    fn random(&self, buffer: &mut [u8]) -> io::Result<()> {
        let mut world = self.world();
        buffer.iter_mut().for_each(|byte| *byte = random(&mut world.random) as u8);
        Ok(())
    }
}

impl File for SimFile {
    fn bytes(&self) -> io::Result<u64> {
        self.live.bytes()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let sectors = offset as usize / SECTOR_BYTES..(offset as usize + buffer.len()).div_ceil(SECTOR_BYTES);
        let world = self.world.lock().expect("no panic under this lock");
        if world.unreadable.iter().any(|(path, sector)| *path == self.path && sectors.contains(sector)) {
            return Err(io::Error::other("the disk cannot read this sector"));
        }
        drop(world);
        if self.direct {
            let image = self.image.lock().expect("no panic under this lock").shown();
            let bytes = image.get(offset as usize..offset as usize + buffer.len());
            buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
            return Ok(());
        }
        self.live.read_at(buffer, offset)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let mut world = self.world.lock().expect("no panic under this lock");
        world.step()?;
        if world.full && offset + data.len() as u64 > self.live.bytes()? {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let operations = world.operations;
        let fails = world.write_fails_at.take_if(|at| operations > *at).is_some();
        // The page cache, like the disk, takes whole sectors.
        let sectors = data.len() as u64 / SECTOR_BYTES as u64 + 1;
        let stopped = (random(&mut world.random) % sectors) as usize * SECTOR_BYTES;
        let written = if fails { stopped } else { data.len() };
        self.image
            .lock()
            .expect("no panic under this lock")
            .unsynced
            .push((offset as usize, data[..written].to_owned()));
        self.live.write_at(&data[..written], offset)?;
        if fails { Err(io::Error::other("the disk refuses")) } else { Ok(()) }
    }

    fn sync(&self) -> io::Result<()> {
        let mut world = self.world.lock().expect("no panic under this lock");
        world.step()?;
        let fails = world.sync_fails_at.is_some_and(|at| world.operations > at);
        let mut image = self.image.lock().expect("no panic under this lock");
        if fails {
            world.sync_fails_at = None;
            image.durable = image.after_power_loss(&mut world.random);
            image.unsynced.clear();
            return Err(io::Error::other("the disk refuses"));
        }
        let unsynced = std::mem::take(&mut image.unsynced);
        unsynced.iter().for_each(|(offset, data)| put(&mut image.durable, *offset, data));
        Ok(())
    }

    fn map(&self) -> io::Result<Arc<dyn Region>> {
        self.live.map()
    }
}
