//! Looks for keys that the moves have left behind. No client would find them.

use std::collections::BTreeMap;

use kv_store::unstable::slot_of;

use crate::resharding::owners;
use crate::servers::Servers;
use crate::wire::{REPLY_TIMEOUT, Reply, words};
use crate::workloads::Cases;

/// Fails unless each shard holds only keys of its own slots. Returns the number of all keys.
pub(crate) fn count_keys(servers: &Servers) -> Result<u64, String> {
    let mut total = 0;
    for (shard, leader) in servers.leaders().ok_or("a shard has no leader")? {
        let address = servers.address(leader);
        let owners = owners(&servers.layout(), address).ok_or(format!("{address} does not list the slots"))?;
        let mut wire = servers.connect(leader, REPLY_TIMEOUT).ok_or(format!("{address} takes no connection"))?;
        let replies = wire.exchange(&["DBSIZE", "KEYS *"].map(words));
        let replies = replies.map_err(|error| format!("{address} does not list its keys: {error}"))?;
        let keys: Vec<&str> = replies[1].items().iter().map(Reply::text).collect();
        check(shard, &owners, replies[0].number(), &keys)?;
        total += keys.len() as u64;
    }
    Ok(total)
}

fn check(shard: u64, owners: &BTreeMap<u16, u64>, held_count: u64, keys: &[&str]) -> Result<(), String> {
    let own_count = keys.iter().filter(|key| owners.get(&slot_of(key.as_bytes())) == Some(&shard)).count() as u64;
    if own_count == held_count {
        Ok(())
    } else {
        Err(format!("shard {shard} holds {held_count} keys, but clients find {own_count} there"))
    }
}

pub(crate) fn test_checker(cases: &mut Cases) {
    let owners = BTreeMap::from([(slot_of(b"a"), 1), (slot_of(b"b"), 2)]);
    cases.accepts(check(1, &owners, 2, &["a", "{a}b"]));
    cases.rejects("holds 2 keys", check(1, &owners, 2, &["a", "b"]));
    cases.rejects("holds 2 keys", check(1, &owners, 2, &["a"]));
}
