//! Finds the kernel, file system and device of a directory.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use chrono::{DateTime, Utc};
use rustix::fs::{major, minor};

/// The position of the number of written sectors in a device's `stat`.
const SECTORS_WRITTEN: usize = 6;
/// Bytes of a sector in that number. They do not depend on the device.
const SECTOR_BYTES: u64 = 512;

/// The file system and device of a directory.
pub(crate) struct Place {
    dir: PathBuf,
    /// The statistics of the device. They are missing for a file system on several devices.
    stat: PathBuf,
}

impl Place {
    pub(crate) fn of(dir: &Path) -> io::Result<Place> {
        let dir = fs::canonicalize(dir)?;
        let device = fs::metadata(&dir)?.dev();
        let stat = PathBuf::from(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device)));
        Ok(Place { dir, stat })
    }

    /// Bytes written to the device since the system was started, by all processes.
    pub(crate) fn device_bytes(&self) -> Option<u64> {
        let stat = fs::read_to_string(&self.stat).ok()?;
        let sectors: u64 = stat.split_whitespace().nth(SECTORS_WRITTEN)?.parse().ok()?;
        Some(sectors * SECTOR_BYTES)
    }

    /// One line: kernel, file system, date.
    pub(crate) fn describe(&self) -> io::Result<String> {
        let kernel = fs::read_to_string("/proc/sys/kernel/osrelease")?;
        let mounts = fs::read_to_string("/proc/self/mountinfo")?;
        let file_system = file_system_of(&mounts, &self.dir).unwrap_or("an unknown file system".to_owned());
        let date = DateTime::<Utc>::from(SystemTime::now()).date_naive();
        Ok(format!("Linux {}, {file_system}, {date}", kernel.trim()))
    }
}

/// Type and options of the file system that is mounted closest above `dir`. A line of `mountinfo`
/// is `id parent device root MOUNT_POINT OPTIONS tags... - TYPE source OPTIONS`.
fn file_system_of(mounts: &str, dir: &Path) -> Option<String> {
    let parse = |line: &str| {
        let (mount, file_system) = line.split_once(" - ")?;
        let point = PathBuf::from(mount.split(' ').nth(4)?);
        let mut fields = file_system.split(' ');
        let (kind, options) = (fields.next()?, fields.nth(1)?);
        dir.starts_with(&point).then(|| (point.components().count(), format!("{kind} ({options})")))
    };
    // If two are mounted on the same point, the later one hides the earlier.
    mounts.lines().filter_map(parse).max_by_key(|(depth, _)| *depth).map(|(_, name)| name)
}
