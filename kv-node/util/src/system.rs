//! What differs between operating systems: how a process learns about itself and its machine.

use std::path::Path;
use std::time::Duration;

use kv_wal::unstable::is_linux;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};

/// Where Linux mounts the control groups.
pub(crate) const CGROUP_ROOT: &str = "/sys/fs/cgroup";
/// The unit in which `getrusage` reports memory.
const RSS_UNIT_BYTES: u64 = if cfg!(target_vendor = "apple") { 1 } else { 1024 };

/// The text of a file below `/proc`; `None` if the system has no such file.
pub fn read_proc(name: &str) -> Option<String> {
    if !is_linux() {
        return None;
    }
    std::fs::read_to_string(Path::new("/proc").join(name)).ok()
}

/// What this process has used since its start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// CPU time in the program.
    pub user_time: Duration,
    /// CPU time in the kernel.
    pub system_time: Duration,
    /// The peak of the resident memory.
    pub(crate) peak_bytes: u64,
}

impl Usage {
    /// Asks the system. All figures are 0 if it refuses.
    pub fn now() -> Usage {
        let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) else { return Usage::default() };
        let duration = |time: TimeVal| Duration::from_micros(time.num_microseconds().unsigned_abs());
        Usage {
            user_time: duration(usage.user_time()),
            system_time: duration(usage.system_time()),
            peak_bytes: u64::try_from(usage.max_rss()).unwrap_or(0) * RSS_UNIT_BYTES,
        }
    }
}
