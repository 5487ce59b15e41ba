//! The protections that get undone in a year of operations.

use std::collections::BTreeSet;

use kv_node_util::units::show_bytes;
use kv_server::unstable::options::split_address;
use kv_server::unstable::status::setup::Protections;

use super::checks::Check;
use super::survey::Node;
use crate::cli::doctor::Finding;

/// At its peak, a node needs up to so many times the size of its data.
const PEAK_FACTOR: f64 = 1.5;

pub(super) const ALL: [Check; 4] = [
    |node, _| open_users(node.protections().filter(|_| node.has_current_state())?),
    memory_fit,
    |node, _| exposed_files(node.protections()?),
    |node, _| recovery_flags(node.protections()?),
];

fn open_users(Protections { open_users, .. }: &Protections) -> Option<Finding> {
    let found = format!("any password logs in as {}, with permissions", open_users.join(", "));
    let advice = "give each of these users a password with ACL SETUSER, or delete them";
    (!open_users.is_empty()).then(|| Finding::risk("access", found, advice))
}

fn memory_fit(node: &Node, all: &[Node]) -> Option<Finding> {
    let own_bytes = node.report.memory.as_ref().filter(|_| node.has_current_state())?.limit_bytes?;
    let memory_bytes = node.protections()?.memory_bytes?;
    // All shards have the same limit.
    let neighbors = all.iter().filter(|other| other.host() == node.host());
    let shards_count = neighbors.map(|other| other.report.shard).collect::<BTreeSet<_>>().len() as u64;
    let limit_bytes = own_bytes.saturating_mul(shards_count);

    let (times, advice) = match shards_count {
        1 => (String::new(), "add memory, or run CONFIG SET maxmemory with half of it"),
        count => (
            format!(", for each of {count} shards on the machine,"),
            "add memory, or run CONFIG SET maxmemory with half of it, divided by the number of these shards",
        ),
    };
    let found =
        format!("the limit of {}{times} does not fit {} of memory", show_bytes(own_bytes), show_bytes(memory_bytes));
    if limit_bytes as f64 * PEAK_FACTOR > memory_bytes as f64 {
        return Some(Finding::risk("maxmemory", format!("{found}, so the system may kill the node"), advice));
    }
    (limit_bytes > memory_bytes / 2).then(|| Finding::warning("maxmemory", format!("{found} twice"), advice))
}

pub(super) fn exposed_files(Protections { exposed_files, .. }: &Protections) -> Option<Finding> {
    let found = format!("other accounts on the machine can read {}", exposed_files.join(", "));
    let advice = "open each file only to the node's user and to a group of its own, and rotate the secrets if an account is not trusted";
    (!exposed_files.is_empty()).then(|| Finding::risk("secrets", found, advice))
}

pub(super) fn recovery_flags(Protections { recovery_flags, .. }: &Protections) -> Option<Finding> {
    let found = format!("{} is still set, which can lose confirmed writes", recovery_flags.join(" and "));
    let advice = "remove it from the node's settings, and restart the node";
    (!recovery_flags.is_empty()).then(|| Finding::risk("settings", found, advice))
}

impl Node {
    fn host(&self) -> Option<&str> {
        self.report.addr.as_deref().map(|address| split_address(address).0)
    }

    fn protections(&self) -> Option<&Protections> {
        self.setup.as_ref().map(|setup| &setup.protections)
    }
}
