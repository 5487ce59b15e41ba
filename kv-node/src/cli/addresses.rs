//! `--addr` as a list of nodes, so that a command works while some of them are down.

use super::remote::access::Access;
use super::remote::nodes::ask;
use super::remote::shards::{Fleet, ShardError};

pub(super) fn split(list: &str) -> Vec<&str> {
    let addresses: Vec<&str> = list.split(',').map(str::trim).filter(|address| !address.is_empty()).collect();
    if addresses.is_empty() { vec![list] } else { addresses }
}

/// The first node that can serve clients, or else the first that answers, or else the first.
pub(super) fn choose<'a>(list: &'a str, access: &Access) -> &'a str {
    let addresses = split(list);
    if let [only] = addresses[..] {
        return only;
    }
    let mut answering = None;
    for address in addresses.iter().copied() {
        match ask(address, access) {
            Ok(status) if status.problems.is_empty() => return address,
            Ok(_) => answering = answering.or(Some(address)),
            Err(_) => {}
        }
    }
    answering.unwrap_or(addresses[0])
}

/// A node of this shard, in the cluster of the node at `address`.
pub(super) fn of_shard(address: &str, shard: u64, access: &Access) -> Result<String, ShardError> {
    let list = Fleet::discover(address, access)?.address_list(shard);
    if list.is_empty() {
        return Err(ShardError::Other(format!("the node at {address} knows no node of shard {shard}")));
    }
    Ok(choose(&list, access).to_owned())
}
