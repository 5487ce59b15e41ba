//! Creates and syncs directories, and keeps them private.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use crate::system::is_unsupported;

/// "Bad file descriptor" on every Unix. Some network file systems return it when a directory is
/// synced.
const EBADF: i32 = 9;

/// The permissions of the group and of all other users.
const NOT_OWNER: u32 = 0o077;
/// Marks a directory that several users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Creates `dir` and its missing parents, with access for their owner only. Existing directories
/// keep their permissions.
///
/// # Errors
///
/// The error of the system. If `dir` exists but cannot be used, the error says why, and not only
/// that it exists.
pub fn create(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(|error| match fs::metadata(dir) {
        Err(reason) if error.kind() == io::ErrorKind::AlreadyExists => reason,
        _ => error,
    })
}

/// Whether only the owner has access to `dir`.
///
/// # Errors
///
/// The error of the system.
pub fn is_private(dir: &Path) -> io::Result<bool> {
    Ok(fs::metadata(dir)?.permissions().mode() & NOT_OWNER == 0)
}

/// Removes the permissions of the group and of other users from `dir`.
///
/// # Errors
///
/// `dir` belongs to another user, is shared (it has the sticky bit), or is on a file system that
/// does not store permissions.
pub fn make_private(dir: &Path) -> io::Result<()> {
    let mode = fs::metadata(dir)?.permissions().mode();
    if mode & NOT_OWNER == 0 {
        return Ok(());
    }
    if mode & STICKY != 0 {
        return Err(io::Error::other("it has the sticky bit of a shared directory"));
    }
    fs::set_permissions(dir, Permissions::from_mode(mode & !NOT_OWNER))?;
    if is_private(dir)? { Ok(()) } else { Err(io::Error::other("its file system ignores permissions")) }
}

/// Makes the names in `dir` durable. Some file systems cannot sync directories (squashfs, autofs,
/// folders that a virtual machine shares with its host). There this succeeds and does nothing.
///
/// # Errors
///
/// The error of the system.
pub fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all().or_else(|error| if cannot_be_synced(&error) { Ok(()) } else { Err(error) })
}

fn cannot_be_synced(error: &io::Error) -> bool {
    // "Read-only file system" is a real error: ext4 returns it after its journal has failed, and
    // names may be lost then.
    let is_unable = error.kind() == io::ErrorKind::InvalidInput || is_unsupported(error);
    is_unable || error.raw_os_error() == Some(EBADF)
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn only_unsupported_directory_syncs_are_ignored() {
        for errno in [Errno::INVAL, Errno::OPNOTSUPP, Errno::NOTSUP, Errno::NOSYS, Errno::BADF] {
            assert!(cannot_be_synced(&errno.into()), "{errno}");
        }
        for errno in [Errno::ROFS, Errno::IO, Errno::NOSPC, Errno::DQUOT] {
            assert!(!cannot_be_synced(&errno.into()), "{errno}");
        }
        // File systems like /proc refuse every sync.
        if Path::new("/proc/self").exists() {
            assert!(File::open("/proc/self").unwrap().sync_all().is_err());
            sync(Path::new("/proc/self")).unwrap();
        }
    }

    #[test]
    fn the_real_file_system_keeps_data_private() {
        use crate::fs::{Fs, RealFs};
        let home = tempfile::tempdir().unwrap();
        let mode = |name: &str| fs::metadata(home.path().join(name)).unwrap().permissions().mode() & 0o7777;
        RealFs.create_dir_all(&home.path().join("data/log")).unwrap();
        RealFs.create(&home.path().join("data/log/segment")).unwrap();
        RealFs.lock(&home.path().join("data/log/lock")).unwrap();
        assert_eq!(["data", "data/log", "data/log/segment", "data/log/lock"].map(mode), [0o700, 0o700, 0o600, 0o600]);
        for (before, after) in [(0o755, 0o700), (0o2770, 0o2700), (0o1777, 0o1777)] {
            fs::set_permissions(home.path().join("data"), Permissions::from_mode(before)).unwrap();
            RealFs.create_dir_all(&home.path().join("data")).unwrap();
            assert_eq!(mode("data"), after, "{before:o}");
        }
    }

    #[test]
    fn create_says_why_a_directory_cannot_be_used() {
        let dir = tempfile::tempdir().unwrap();
        let (circle, file) = (dir.path().join("circle"), dir.path().join("file"));
        std::os::unix::fs::symlink(&circle, &circle).unwrap();
        let refusal = create(&circle).unwrap_err();
        assert_ne!(refusal.kind(), io::ErrorKind::AlreadyExists, "{refusal}");
        fs::write(&file, b"").unwrap();
        assert_eq!(create(&file).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        create(&dir.path().join("a/b")).unwrap();
        create(&dir.path().join("a/b")).unwrap();
    }
}
