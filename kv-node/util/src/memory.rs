//! What the system says about the memory of this process.

use std::fs;
use std::path::Path;

/// The text of `/proc/self/status`; empty where there is none.
pub fn process_status() -> String {
    std::fs::read_to_string("/proc/self/status").unwrap_or_default()
}

/// The memory that the process uses; 0 on systems that do not tell.
pub fn process_memory_bytes() -> u64 {
    process_bytes(&process_status(), "VmRSS:")
}

/// A size in the kernel's status of the process; 0 on systems without one.
pub fn process_bytes(status: &str, name: &str) -> u64 {
    let kib = status.lines().find_map(|line| line.strip_prefix(name));
    kib.and_then(|kib| kib.trim().trim_end_matches("kB").trim_end().parse::<u64>().ok()).unwrap_or(0) << 10
}

/// The resident memory that the kernel cannot take back. It can drop the pages of the mapped log.
pub fn anonymous_bytes() -> u64 {
    process_bytes(&process_status(), "RssAnon:")
}

/// The lowest memory limit of this process's control group and of those above it.
pub fn cgroup_limit_bytes() -> Option<u64> {
    limit_in(Path::new("/sys/fs/cgroup"), &fs::read_to_string("/proc/self/cgroup").ok()?)
}

/// `groups` has lines such as `0::/system.slice/kv.service`, or `4:memory:/docker/1f` in version 1.
fn limit_in(root: &Path, groups: &str) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (root, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            _ if controllers.split(',').any(|one| one == "memory") => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        // A container may see its own group as the root.
        let read = |group: &Path| fs::read_to_string(root.join(group).join(file)).ok()?.trim().parse::<u64>().ok();
        Path::new(group).ancestors().filter_map(read).min()
    };
    groups.lines().filter_map(of_line).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_above_the_process_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("pods/memory.max", "2147483648\n"),
            ("pods/kv/memory.max", "max\n"),
            ("other/memory.max", "5\n"),
            ("memory/memory.limit_in_bytes", "1000\n"),
        ] {
            fs::create_dir_all(root.path().join(file).parent().unwrap()).unwrap();
            fs::write(root.path().join(file), text).unwrap();
        }
        for (groups, expected) in
            [("0::/pods/kv\n", Some(2 << 30)), ("0::/\n", None), ("5:cpu:/other\n4:memory:/docker/1f\n", Some(1000))]
        {
            assert_eq!(limit_in(root.path(), groups), expected, "{groups}");
        }
    }
}
