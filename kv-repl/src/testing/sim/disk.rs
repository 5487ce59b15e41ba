//! A simulated disk with one directory, and its copies.

use std::path::{Path, PathBuf};
use std::{fs, io};

use kv_wal::testing::SimFs;

/// A disk. Each power loss and each new disk gets another directory, with the next number.
pub(super) struct Disk {
    pub(super) fs: SimFs,
    home: PathBuf,
    name: &'static str,
    number: u64,
}

impl Disk {
    pub(super) fn new(home: &Path, name: &'static str, seed: u64) -> Disk {
        Disk { fs: SimFs::new(seed), home: home.to_owned(), name, number: 0 }
    }

    pub(super) fn dir(&self) -> PathBuf {
        self.home.join(format!("{}-{}", self.name, self.number))
    }

    /// Simulates a power loss. No process may run.
    pub(super) fn lose_power(&mut self, seed: u64) -> io::Result<()> {
        let former = self.dir();
        self.number += 1;
        fs::create_dir_all(self.dir())?;
        self.fs = self.fs.after_power_loss(seed, &self.dir());
        remove_dir(&former)
    }

    /// Replaces the disk with an empty one. No process may run.
    pub(super) fn replace(&mut self, seed: u64) -> io::Result<()> {
        remove_dir(&self.dir())?;
        self.number += 1;
        self.fs = SimFs::new(seed);
        Ok(())
    }

    /// Copies all files to `copy`.
    pub(super) fn copy_to(&self, copy: &Path) -> io::Result<()> {
        copy_files(&self.dir(), &copy.join(self.name))
    }

    /// Puts the files of `copy` on the disk, which is empty.
    pub(super) fn restore(&mut self, copy: &Path) -> io::Result<()> {
        copy_files(&copy.join(self.name), &self.dir())?;
        self.fs = SimFs::over(&self.dir())?;
        Ok(())
    }
}

fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        fs::copy(entry.path(), to.join(entry.file_name()))?;
    }
    Ok(())
}

/// Removes a directory if it exists.
pub(super) fn remove_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Creates a directory for the files, in memory if `/dev/shm` exists.
pub(super) fn scratch() -> io::Result<tempfile::TempDir> {
    let memory = Path::new("/dev/shm");
    let mut builder = tempfile::Builder::new();
    builder.prefix("kv-sim-");
    if memory.is_dir() { builder.tempdir_in(memory).or_else(|_| builder.tempdir()) } else { builder.tempdir() }
}
