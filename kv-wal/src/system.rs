//! What differs between operating systems, and the switch with which tests run the portable side.
//!
//! Syncs need nothing here. On macOS, `sync_data` and `sync_all` of the standard library are
//! `F_FULLFSYNC`, which also empties the cache of the drive.

use std::sync::LazyLock;

/// Whether to use the calls and files that only Linux has. All our crates ask this function.
///
/// In a build with debug assertions, `KV_TEST_PORTABLE=1` makes Linux do without them.
pub fn is_linux() -> bool {
    static IS_PORTABLE: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os("KV_TEST_PORTABLE").is_some_and(|value| value == "1"));

    if cfg!(debug_assertions) && *IS_PORTABLE {
        return false;
    }
    cfg!(any(target_os = "linux", target_os = "android"))
}

/// Whether the file system does not support the call that has failed.
#[cfg(unix)]
pub(crate) fn is_unsupported(error: &std::io::Error) -> bool {
    /// On macOS it differs from `EOPNOTSUPP`, and the standard library has no kind for it.
    const APPLE_ENOTSUP: i32 = 45;

    error.kind() == std::io::ErrorKind::Unsupported
        || (cfg!(target_vendor = "apple") && error.raw_os_error() == Some(APPLE_ENOTSUP))
}

/// Calls on files.
#[cfg(all(unix, feature = "file"))]
#[cfg_attr(
    not(any(target_os = "linux", target_os = "android")),
    expect(unused_variables, reason = "only Linux has most of these calls")
)]
pub(crate) mod files {
    use std::fs::File;
    use std::io;
    use std::num::NonZeroU64;
    use std::path::Path;

    use rustix::fs::{StatVfsMountFlags, statvfs};

    use super::is_linux;

    /// Opens a file for reads that bypass the page cache, if system and file system have those.
    pub(crate) fn open_direct(path: &Path) -> Option<File> {
        #[cfg(any(target_os = "linux", target_os = "android"))]
        if is_linux() {
            use std::os::unix::fs::OpenOptionsExt;

            let flags = rustix::fs::OFlags::DIRECT.bits().cast_signed();
            return File::options().read(true).custom_flags(flags).open(path).ok();
        }
        None
    }

    /// Allocates disk space without changing the length of the file, if the system can.
    pub(crate) fn take_room(file: &File, bytes: u64) -> io::Result<()> {
        #[cfg(any(target_os = "linux", target_os = "android"))]
        if is_linux() {
            use rustix::io::Errno;

            return match rustix::fs::fallocate(file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, bytes) {
                Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => Ok(()),
                taken => Ok(taken?),
            };
        }
        Ok(())
    }

    /// Drops a part of a file from the page cache, if the system can. `None` means up to its end.
    pub fn forget_cached(file: &File, offset: u64, bytes: Option<NonZeroU64>) {
        #[cfg(any(target_os = "linux", target_os = "android"))]
        if is_linux() {
            // If the system ignores it, it reclaims the memory later.
            let _ = rustix::fs::fadvise(file, offset, bytes, rustix::fs::Advice::DontNeed);
        }
    }

    /// Whether `dir` is on a volume that is read-only by design, like the root of macOS. On Linux,
    /// a file system also becomes read-only when it fails.
    pub(crate) fn is_sealed(dir: &Path) -> bool {
        !is_linux() && statvfs(dir).is_ok_and(|volume| volume.f_flag.contains(StatVfsMountFlags::RDONLY))
    }
}
