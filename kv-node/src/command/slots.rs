//! Whether a node of a sharded cluster serves a request: all its keys must be in one slot of that
//! node's shard. The errors are those of Redis Cluster.

use bytes::Bytes;

use crate::node::client::Client;
use crate::node::clients::transaction::UsedSlots;
use crate::node::shards::Owner;
use crate::spec::keys::KeyFlags;
use crate::spec::{CommandError, Handling, Spec};
use crate::util::slots::{braced, slot_of};

const CROSSSLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// Refuses a request that this node must not run. It does nothing in an unsharded cluster.
pub(super) fn check(client: &mut Client, command: &Spec, request: &[Bytes]) -> Result<(), CommandError> {
    let Some(shards) = &client.node.shards else { return Ok(()) };
    // The commands of a transaction have passed this check when they were queued.
    let is_of_script = client.in_transaction_or_script;
    let is_mixed = client.transaction.as_ref().is_some_and(|open| open.slots == UsedSlots::Several && !open.is_refused);
    if is_mixed && command.handling.contains(Handling::RUNS_QUEUED) {
        (client.transaction, client.watched) = Default::default();
        return Err(CommandError::other(CROSSSLOT));
    }
    if command.name.starts_with("kv.import") {
        return Err(CommandError::other("ERR kv-node import does not support a sharded cluster"));
    }
    let slot = match used_slots(command, request) {
        UsedSlots::None => return Ok(()),
        UsedSlots::One(slot) => slot,
        UsedSlots::Several if is_of_script => {
            return Err(CommandError::other("ERR Script attempted to access keys that do not hash to the same slot"));
        }
        UsedSlots::Several => return Err(CommandError::other(CROSSSLOT)),
    };
    match shards.owner(slot) {
        Owner::ThisShard => {}
        _ if is_of_script => {
            return Err(CommandError::other("ERR Script attempted to access a non local key in a cluster node"));
        }
        Owner::Node(host, port) => return Err(CommandError::other(format!("MOVED {slot} {host}:{port}"))),
        Owner::Unknown => return Err(CommandError::other("CLUSTERDOWN Hash slot not served")),
    }
    if let Some(open) = client.transaction.as_mut().filter(|_| !command.handling.contains(Handling::AT_ONCE)) {
        open.slots = open.slots.with(slot);
    }
    if matches!(command.name, "sort" | "sort_ro") { check_patterns(&request[2..], slot) } else { Ok(()) }
}

/// The slots of the keys or shard channels of a request.
fn used_slots(command: &Spec, request: &[Bytes]) -> UsedSlots {
    let add = |used: UsedSlots, name: &Bytes| used.with(slot_of(name));
    if command.keys.groups().any(|group| group.used == KeyFlags::NOT_KEY) {
        let channels_count = if command.name == "spublish" { 1 } else { usize::MAX };
        return request[1..].iter().take(channels_count).fold(UsedSlots::None, add);
    }
    // If the keys cannot be found, the handler refuses the request.
    command.keys.of(request).into_iter().flatten().map(|(key, _)| key).fold(UsedSlots::None, add)
}

/// `SORT` may look up other keys only if a hash tag keeps them in its slot.
fn check_patterns(mut options: &[Bytes], slot: u16) -> Result<(), CommandError> {
    while let [option, rest @ ..] = options {
        let is = |word: &&str| option.eq_ignore_ascii_case(word.as_bytes());
        options = rest;
        let Some(name) = ["BY", "GET", "STORE"].into_iter().find(is) else { continue };
        let Some((pattern, rest)) = options.split_first() else { break };
        options = rest;
        let star = pattern.iter().position(|byte| *byte == b'*').filter(|_| name != "STORE");
        if star.is_some_and(|star| braced(&pattern[..star]).is_none() || slot_of(&pattern[..star]) != slot) {
            return Err(CommandError::other(format!(
                "ERR {name} option of SORT denied in Cluster mode when keys formed by the pattern may be in different \
                 slots."
            )));
        }
    }
    Ok(())
}
