//! What the machine allows a node: open files and memory. Also finds the node that runs already.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use kv_node_util::memory::cgroup_limit_bytes;

use super::Finding;
use super::disk::in_mib;
use crate::cli::serve::{ServeArgs, open_files};

/// The process id of the node that runs with this directory, if there is one. It holds a lock,
/// which the system lists.
pub(super) fn running_node(dir: &Path) -> Option<u32> {
    let lock = std::fs::metadata(dir.join("log/LOCK")).ok()?;
    holder(&std::fs::read_to_string("/proc/locks").ok()?, lock.ino())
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

pub(super) fn open_files(args: &ServeArgs) -> Finding {
    let advice = "raise the limit: ulimit -n, or LimitNOFILE= in a systemd unit";
    let wanted = args.max_clients as usize;
    match open_files::possible_clients(wanted, args.varying_files()) {
        Err(error) => Finding::problem("open files", error.to_string(), advice),
        Ok(room) if room < wanted => {
            let found = format!("the limit allows {room} clients, but --max-clients is {wanted}");
            Finding::warning("open files", found, advice)
        }
        Ok(_) => Finding::ok("open files", format!("the limit allows {wanted} clients")),
    }
}

pub(super) fn memory(args: &ServeArgs) -> Finding {
    let Some(total) = std::fs::read_to_string("/proc/meminfo").ok().and_then(|text| total_bytes(&text)) else {
        return Finding::skipped("memory", "cannot determine the amount of memory", "check it manually");
    };
    let limit = cgroup_limit_bytes();
    judge_memory(total.min(limit.unwrap_or(u64::MAX)), args.data_bytes().max(args.first_settings.max_memory))
}

fn total_bytes(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

fn judge_memory(limit: u64, data: u64) -> Finding {
    let found = format!("{} available to this node, for {} of data", in_mib(limit), in_mib(data));
    let advice = "add memory, or limit the data to half of it with CONFIG SET maxmemory";
    if data > limit {
        Finding::problem("memory", format!("{found}: the data does not fit in memory"), advice)
    } else if data.saturating_mul(2) > limit {
        let found =
            format!("{found}: at its peak a node needs up to 1.5 times its data, and its clients need the rest");
        Finding::warning("memory", found, advice)
    } else {
        Finding::ok("memory", found)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;

    #[test]
    fn a_lock_tells_the_process() {
        let locks = "1: POSIX  ADVISORY  WRITE 7 fd:01:5242 0 EOF\n2: FLOCK  ADVISORY  WRITE 812 fd:01:5242 0 EOF\n";
        assert_eq!((holder(locks, 5242), holder(locks, 242)), (Some(812), None));
    }

    #[test]
    fn the_data_must_fit_twice() {
        assert_eq!(total_bytes("MemFree: 1 kB\nMemTotal:       2048 kB\n"), Some(2 << 20));
        let judged = |data: u64| judge_memory(100, data).level;
        assert_eq!([judged(50), judged(51), judged(101)], [Level::Ok, Level::Warning, Level::Problem]);
    }
}
