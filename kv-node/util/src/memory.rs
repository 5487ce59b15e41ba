//! What the system says about the memory of this process.

use std::fs;
use std::path::Path;

use crate::system::{CGROUP_ROOT, Usage, read_proc};

/// Version 1 of control groups shows the absence of a limit as a number just below 2^63.
const UNLIMITED_BYTES_MIN: u64 = 1 << 62;

/// The resident memory of the process.
#[derive(Clone, Copy, Debug)]
pub struct Resident {
    /// The present size. Without `/proc`, the peak stands in for it.
    pub used_bytes: u64,
    /// The largest size so far.
    pub peak_bytes: u64,
}

impl Resident {
    /// Asks the system.
    pub fn now() -> Resident {
        let status = read_proc("self/status").unwrap_or_default();
        let peak_bytes = bytes_in(&status, "VmHWM:").unwrap_or_else(|| Usage::now().peak_bytes);
        Resident { used_bytes: bytes_in(&status, "VmRSS:").unwrap_or(peak_bytes), peak_bytes }
    }
}

/// The memory that the process uses: see [`Resident::used_bytes`].
pub fn process_memory_bytes() -> u64 {
    Resident::now().used_bytes
}

/// The resident memory that the kernel cannot take back; 0 on systems that do not tell. The kernel
/// can drop the pages of the mapped log.
pub fn anonymous_bytes() -> u64 {
    read_proc("self/status").and_then(|status| bytes_in(&status, "RssAnon:")).unwrap_or(0)
}

/// The memory of the machine, if the system tells.
pub fn machine_bytes() -> Option<u64> {
    bytes_in(&read_proc("meminfo")?, "MemTotal:")
}

/// The lowest memory limit of this process's control group and of those above it. `memory.high`
/// counts too: beyond it, the kernel throttles a process that cannot swap until it all but stops.
pub fn cgroup_limit_bytes() -> Option<u64> {
    limit_in(Path::new(CGROUP_ROOT), &read_proc("self/cgroup")?)
}

/// The memory that this process can have: that of its control group, or else of the machine.
pub fn available_bytes() -> Option<u64> {
    cgroup_limit_bytes().into_iter().chain(machine_bytes()).min()
}

/// One of so many `parts` of the [available memory](available_bytes), up to `bytes_max`.
pub fn part_of_memory(parts: u64, bytes_max: usize) -> usize {
    available_bytes()
        .and_then(|bytes| usize::try_from(bytes / parts).ok())
        .map_or(bytes_max, |part| part.min(bytes_max))
}

/// A size in a text with lines such as `VmRSS: 2048 kB`.
fn bytes_in(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

/// `groups` has lines such as `0::/system.slice/kv.service`, or `4:memory:/docker/1f` in version 1.
fn limit_in(root: &Path, groups: &str) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (root, files) = match controllers {
            "" => (root.to_owned(), &["memory.max", "memory.high"][..]),
            _ if controllers.split(',').any(|one| one == "memory") => {
                (root.join("memory"), &["memory.limit_in_bytes"][..])
            }
            _ => return None,
        };
        // A container may see its own group as the root.
        let dirs = Path::new(group).ancestors().map(|group| root.join(group));
        let paths = dirs.flat_map(|dir| files.iter().map(move |file| dir.join(file)));
        let read = |path| fs::read_to_string(path).ok()?.trim().parse::<u64>().ok();
        paths.filter_map(read).filter(|bytes| *bytes < UNLIMITED_BYTES_MIN).min()
    };
    groups.lines().filter_map(of_line).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_found_by_name() {
        let text = "MemFree: 1 kB\nMemTotal:\t    2048 kB\n";
        assert_eq!(bytes_in(text, "MemTotal:"), Some(2 << 20));
        assert_eq!(bytes_in(text, "VmRSS:"), None);
    }

    #[test]
    fn the_lowest_limit_above_the_process_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("pods/memory.max", "2147483648\n"),
            ("pods/kv/memory.max", "max\n"),
            ("pods/kv/memory.high", "max\n"),
            ("pods/throttled/memory.high", "1073741824\n"),
            ("other/memory.max", "5\n"),
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/docker/memory.limit_in_bytes", "1000\n"),
        ] {
            fs::create_dir_all(root.path().join(file).parent().unwrap()).unwrap();
            fs::write(root.path().join(file), text).unwrap();
        }
        for (groups, expected) in [
            ("0::/pods/kv\n", Some(2 << 30)),
            ("0::/pods/throttled\n", Some(1 << 30)),
            ("0::/\n", None),
            ("4:memory:/\n", None),
            ("5:cpu:/other\n4:memory:/docker/1f\n", Some(1000)),
        ] {
            assert_eq!(limit_in(root.path(), groups), expected, "{groups}");
        }
    }
}
