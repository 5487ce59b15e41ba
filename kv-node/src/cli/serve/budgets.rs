//! Defaults of the limits on what clients make a node hold. In a container they follow its memory
//! limit: the kernel would otherwise kill the node before it disconnects a client that does not
//! read.

use std::fs;
use std::path::Path;

use crate::cli::settings::units::bytes;

/// A request must be able to hold the largest value a few times.
const REQUEST_BYTES_MIN: u64 = 64 << 20;

/// Reads `--max-unread-bytes`; for clap.
pub(super) fn of_one_client(text: &str) -> Result<u64, String> {
    parse(text, 256 << 20, 16, cgroup_limit_bytes())
}

/// Reads `--max-unread-bytes-total`; for clap.
pub(super) fn of_all_clients(text: &str) -> Result<u64, String> {
    parse(text, 1 << 30, 8, cgroup_limit_bytes())
}

/// Reads `--max-request-memory`; for clap.
pub(super) fn of_one_request(text: &str) -> Result<u64, String> {
    let bytes = parse(text, 512 << 20, 4, cgroup_limit_bytes().map(|limit| limit.max(4 * REQUEST_BYTES_MIN)))?;
    if bytes < REQUEST_BYTES_MIN { Err("expected at least 64mb".to_owned()) } else { Ok(bytes) }
}

/// `auto` is one of so many `parts` of the limit, up to `bytes_max`.
fn parse(text: &str, bytes_max: u64, parts: u64, limit_bytes: Option<u64>) -> Result<u64, String> {
    if !text.eq_ignore_ascii_case("auto") {
        return bytes(text);
    }
    Ok(limit_bytes.map_or(bytes_max, |limit| bytes_max.min(limit / parts)))
}

/// The lowest memory limit of this process's control group and of those above it.
pub(in crate::cli) fn cgroup_limit_bytes() -> Option<u64> {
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

    #[test]
    fn only_the_default_follows_the_limit() {
        for (text, limit, expected) in [
            ("auto", None, 1 << 30),
            ("auto", Some(2 << 30), 256 << 20),
            ("AUTO", Some(u64::MAX), 1 << 30),
            ("1gb", Some(8), 1 << 30),
        ] {
            assert_eq!(parse(text, 1 << 30, 8, limit), Ok(expected), "{text} {limit:?}");
        }
    }
}
