//! What differs between operating systems: the allocator, file locks, and open files.

use std::env;
use std::fs::{self, File, TryLockError};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;

use kv_node_util::system::read_proc;
use kv_wal::unstable::is_linux;
use tokio::signal::unix::{SignalKind, signal};

/// The limit of open files that macOS always accepts. It may refuse a higher one, although it
/// reports no hard limit.
const APPLE_OPEN_MAX: u64 = 10_240;

const RECLAIM: &str = "MIMALLOC_PAGE_RECLAIM_ON_FREE";
const ALLOCATOR_OPTIONS: [(&str, &str); 3] = [
    // By default, a thread that frees a block may take over its page and fill it again, so that
    // defragmentation empties few pages.
    (RECLAIM, "-1"),
    // Freed memory stays resident for 1,000 ms by default. Under large writes, that is the buffers
    // of many of them.
    ("MIMALLOC_PURGE_DELAY", "50"),
    // A thread looks for pages that others have emptied after 10,000 slow allocations by default.
    ("MIMALLOC_GENERIC_COLLECT", "1000"),
];

/// Makes mimalloc return memory to the system. If the system refuses any of this, the only
/// consequence is that a node needs more memory.
pub fn configure_allocator() {
    if !is_linux() {
        return;
    }

    // Huge pages keep the gaps between the allocator's pages resident: a tenth to a third more
    // memory.
    #[cfg(target_os = "linux")]
    if env::var_os("MIMALLOC_ALLOW_THP").is_none() {
        let _ = rustix::thread::disable_transparent_huge_pages(true);
    }

    // mimalloc reads its options before `main`, and its crate has no way to set them: so the
    // process starts again. Under `ld.so PROGRAM` it cannot.
    let mut arguments = env::args_os();
    if env::var_os(RECLAIM).is_none()
        && let (Some(name), Ok(program)) = (arguments.next(), env::current_exe())
        && program.file_name().is_some_and(|file| !file.as_encoded_bytes().starts_with(b"ld-"))
    {
        let options = ALLOCATOR_OPTIONS.into_iter().filter(|(name, _)| env::var_os(name).is_none());
        let _ = std::process::Command::new(program).arg0(name).args(arguments).envs(options).exec();
        // It has failed, and has made SIGPIPE fatal. A handler outlives its runtime.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
        let _ = runtime.and_then(|runtime| runtime.block_on(async { signal(SignalKind::pipe()) }));
    }
}

/// Raises the limit of open files with `try_set`, and returns the limit in force afterwards.
pub(crate) fn raise_open_files(current: u64, wanted: u64, try_set: impl Fn(u64) -> bool) -> u64 {
    for limit in [wanted, wanted.min(APPLE_OPEN_MAX)] {
        if limit > current && try_set(limit) {
            return limit;
        }
    }
    current
}

/// The id of the process that has locked this file, if there is one; 0 if the id is unknown.
pub(crate) fn lock_holder(path: &Path) -> Option<u32> {
    if let Some(locks) = read_proc("locks") {
        return holder(&locks, fs::metadata(path).ok()?.ino());
    }

    // This is the second choice, because a node that starts at this instant finds its log locked.
    match File::open(path).ok()?.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Some(0),
        Ok(()) | Err(TryLockError::Error(_)) => None,
    }
}

/// The process that holds the lock of a file in the contents of `/proc/locks`, with lines such as
/// `1: FLOCK  ADVISORY  WRITE 812 fd:01:5242 0 EOF`. It is 0 if it runs in another container.
fn holder(locks: &str, inode: u64) -> Option<u32> {
    locks.lines().find_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [_, "FLOCK", _, _, process, file, ..] = words[..] else { return None };
        (file.rsplit(':').next()?.parse() == Ok(inode)).then(|| process.parse().unwrap_or(0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_tells_the_process() {
        let locks = "1: POSIX  ADVISORY  WRITE 7 fd:01:5242 0 EOF\n2: FLOCK  ADVISORY  WRITE 812 fd:01:5242 0 EOF\n";
        assert_eq!((holder(locks, 5242), holder(locks, 242)), (Some(812), None));
    }

    #[test]
    fn a_refused_limit_of_open_files_is_followed_by_a_lower_one() {
        for (current, accepted_max, expected) in
            [(256, u64::MAX, 12_000), (256, 10_240, 10_240), (256, 300, 256), (11_000, 11_000, 11_000)]
        {
            assert_eq!(raise_open_files(current, 12_000, |limit| limit <= accepted_max), expected);
        }
    }
}
