//! What the machine allows a node: open files and memory. Also finds the node that runs already.

use std::path::Path;

use kv_node_util::memory::{cgroup_limit_bytes, machine_bytes};

use super::Finding;
use super::disk::in_mib;
use crate::cli::serve::{ServeArgs, open_files};
use crate::system::lock_holder;

/// The process id of the node that runs with this directory, if there is one; 0 if it is unknown.
pub(super) fn running_node(dir: &Path) -> Option<u32> {
    lock_holder(&dir.join("log/LOCK"))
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
    let Some(total) = machine_bytes() else {
        return Finding::skipped("memory", "cannot determine the amount of memory", "check it manually");
    };
    let limit = cgroup_limit_bytes();
    judge_memory(
        total.min(limit.unwrap_or(u64::MAX)),
        args.data_bytes().max(args.first_settings.max_memory.bytes().unwrap_or(0)),
    )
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
    fn the_data_must_fit_twice() {
        let judged = |data: u64| judge_memory(100, data).level;
        assert_eq!([judged(50), judged(51), judged(101)], [Level::Ok, Level::Warning, Level::Problem]);
    }
}
