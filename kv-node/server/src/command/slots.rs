//! Whether a node of a sharded cluster serves a request: all its keys must be in one slot of that
//! node's shard. The errors are those of Redis Cluster.
//!
//! The slots are among the rules that a request is checked against. If others are in force when its
//! work is done, it is checked again. An [undivided](crate::shards::growth) shard refuses
//! nothing.

use bytes::Bytes;
use kv_node_resp::{Code, Effect, Frame, FrameExt, Refusal};
use kv_store::unstable::{hash_tag, slot_of};
use kv_store::{Outcome, Space};

use super::common;
use crate::clients::transaction::{Transaction, UsedSlots};
use crate::clients::watched::Watches;
use crate::command::spec::keys::KeyFlags;
use crate::command::spec::{CommandError, Flags, Handling, Request, Spec};
use crate::jobs::{Item, Work};
use crate::node::Node;
use crate::node::client::Client;
use crate::planted::{self, Mistake};
use crate::proxy::attachment::ports::ProxyPorts;
use crate::replication::errors::{self, MOVING};
use crate::replication::staleness::Staleness;
use crate::shards::map::Owner;
use crate::shards::ownership::{SlotState, Stage};
use crate::users::rules::Rules;

const NEEDS_OPTION: &str = "this node belongs to a shard, but runs without --shard";
const READERS_OF_MAP: [&str; 3] = ["cluster|slots", "cluster|shards", "cluster|nodes"];
pub(super) const CROSSSLOT: Refusal =
    Refusal::new(Code::CrossSlot, "Keys in request don't hash to the same slot", Effect::NotApplied);
/// The commands that read or delete all keys, and so would pass lost ones off as absent.
const OF_ALL_KEYS: [&str; 9] =
    ["dbsize", "keys", "scan", "randomkey", "flushall", "flushdb", "sync", "psync", "kv.watch"];
/// The commands that would do the same with the definitions of search indexes.
const OF_INDEXES: [&str; 6] = ["ft.search", "ft.aggregate", "ft.info", "ft._list", "ft.tagvals", "ft.aliaslist"];

/// Refuses a request that this node must not run. It does nothing in an unsharded cluster.
pub(super) fn check(client: &mut Client, command: &Spec, request: &[Bytes]) -> Result<(), CommandError> {
    if client.node.shards.is_none() {
        // The node is about to stop, or is replaying the log of an earlier time.
        let is_refused = client.rules.is_divided() && uses_data(command);
        return if is_refused { Err(Code::ClusterDown.because(NEEDS_OPTION).into()) } else { Ok(()) };
    }
    // After `MOVED`, the client would send a write that has run here to the slot's new shard.
    if client.is_replaying() && !planted::is(Mistake::SlotCheckedBeforeOutcome) {
        if let Some(open) = client.transaction.as_mut().filter(|_| !command.handling.contains(Handling::AT_ONCE)) {
            open.slots = open.slots.and(used_slots(command, request));
        }
        return Ok(());
    }
    if client.awaits_check_in && needs_check_in(client, command) {
        if command.handling.contains(Handling::RUNS_QUEUED) {
            (client.transaction, client.watched) = Default::default();
        }
        return Err(errors::obstacle(&client.node.replication).into());
    }
    if client.rules.is_undivided() {
        take_census(client, command, request);
        return Ok(());
    }
    if client.database != Space::ZERO && uses_data(command) {
        return Err(CommandError::other("ERR a sharded cluster has only database 0: use SELECT 0"));
    }
    if command.handling.contains(Handling::RUNS_QUEUED) {
        return check_transaction(client).inspect_err(|_| (client.transaction, client.watched) = Default::default());
    }
    // The commands of a transaction have passed this check with its `EXEC`.
    let is_of_script = client.in_transaction_or_script;
    let slot = match used_slots(command, request) {
        UsedSlots::None => return check_keyless(client, command),
        UsedSlots::One(slot) => slot,
        UsedSlots::Several if is_of_script => {
            return Err(CommandError::other("ERR Script attempted to access keys that do not hash to the same slot"));
        }
        UsedSlots::Several => return Err(CROSSSLOT.into()),
    };
    let state = client.rules.state_of(slot);
    if state == SlotState::Paused && is_of_script {
        return Err(CommandError::PausedSlot);
    }
    if state != SlotState::Served && is_of_script {
        return Err(CommandError::other("ERR Script attempted to access a non local key in a cluster node"));
    }
    check_slot(client, &client.rules, slot)?;
    if let Some(open) = client.transaction.as_mut().filter(|_| !command.handling.contains(Handling::AT_ONCE)) {
        open.slots = open.slots.with(slot);
    }
    if is_sort(command) { check_patterns(&request[2..], slot) } else { Ok(()) }
}

pub(crate) fn uses_data(command: &Spec) -> bool {
    command.may_write() || command.flags.contains(Flags::READONLY)
}

/// Notes what would be refused if the shard were divided.
fn take_census(client: &mut Client, command: &Spec, request: &[Bytes]) {
    let Some(census) = client.node.shards.as_ref().map(|shards| &shards.census) else { return };
    let used = match used_slots(command, request) {
        UsedSlots::One(slot) if is_sort(command) && check_patterns(&request[2..], slot).is_err() => UsedSlots::Several,
        used => used,
    };
    if client.in_script {
        let before = client.script_slots;
        client.script_slots = before.and(used);
        if client.script_slots == UsedSlots::Several && before != UsedSlots::Several {
            census.note_script();
        }
    }
    // A client without an id repeats a request that was noted already.
    let is_new = !client.in_transaction_or_script && client.id() != 0;
    let used = match &mut client.transaction {
        Some(open) if command.handling.contains(Handling::RUNS_QUEUED) => open.slots,
        Some(open) if !command.handling.contains(Handling::AT_ONCE) => return open.slots = open.slots.and(used),
        _ => used,
    };
    match used {
        _ if !is_new => {}
        UsedSlots::None if READERS_OF_MAP.contains(&command.name) => census.note_map_reader(&client.connection),
        UsedSlots::None => {}
        UsedSlots::One(_) => census.note_key_user(&client.connection),
        UsedSlots::Several => {
            census.note_key_user(&client.connection);
            census.note_several_slots(command.name, &client.connection);
        }
    }
}

fn is_sort(command: &Spec) -> bool {
    matches!(command.name, "sort" | "sort_ro")
}

/// Whether a request must not run before its node has checked in: it uses data, and not as a read
/// that may be stale.
pub(crate) fn needs_check_in(client: &Client, command: &Spec) -> bool {
    match &client.transaction {
        Some(open) if command.handling.contains(Handling::RUNS_QUEUED) => {
            open.writes || client.staleness() == Staleness::None
        }
        Some(_) => false,
        None if command.may_write() => true,
        None => command.flags.contains(Flags::READONLY) && client.staleness() == Staleness::None,
    }
}

fn check_transaction(client: &mut Client) -> Result<(), CommandError> {
    match client.transaction.as_ref().filter(|open| !open.is_refused).map(|open| open.slots) {
        None => return Ok(()),
        Some(UsedSlots::None) => {}
        Some(UsedSlots::One(slot)) => check_slot(client, &client.rules, slot)?,
        // An import sends commands of all slots together. Each is checked again when it runs.
        Some(UsedSlots::Several) if client.transaction.as_ref().is_some_and(is_of_import) => {}
        Some(UsedSlots::Several) => return Err(CROSSSLOT.into()),
    }
    // This node would not have seen a write while the slot was elsewhere.
    let was_elsewhere = |(slot, epoch): (&u16, &u64)| {
        client.rules.state_of(*slot) != SlotState::Served || client.rules.epoch_of(*slot) > *epoch
    };
    let has_lost_key = client.watched.epochs.iter().any(was_elsewhere);
    client.watched.is_incomplete |= has_lost_key;
    Ok(())
}

fn is_of_import(transaction: &Transaction) -> bool {
    transaction.requests.first().is_some_and(|first| first[0].eq_ignore_ascii_case(b"kv.import"))
}

fn check_keyless(client: &Client, command: &Spec) -> Result<(), CommandError> {
    // A flush would destroy a copy that was compared already, or miss keys that have one elsewhere.
    let is_moving =
        || client.rules.ownership.as_ref().is_none_or(|own| own.incoming.is_some() || own.paused().is_some());
    let keeps_keys = || client.rules.ownership.as_ref().is_some_and(|own| !own.withheld.is_empty());
    let outside = || client.rules.ownership.as_ref().and_then(|own| own.confirmed_stage().advice());
    let may_have_lost_data = || !client.rules.has_served && !is_not_added(&client.rules);
    match command.name {
        // The change would spread if the shard is added later.
        name if common::COMMANDS.contains(&name)
            && let Some(advice) = outside() =>
        {
            Err(CommandError::other(format!("ERR this shard {advice}; nothing was changed")))
        }
        name if may_have_lost_data() && (OF_ALL_KEYS.contains(&name) || OF_INDEXES.contains(&name)) => {
            let reason = "this shard is empty, and may have lost its keys: see kv-node shard status";
            Err(Code::ClusterDown.because(reason).into())
        }
        "flushall" | "flushdb" if keeps_keys() => Err(CommandError::other(
            "ERR this shard keeps keys of slots that it does not serve: see kv-node shard status; nothing was deleted",
        )),
        "flushall" | "flushdb" if is_moving() => Err(MOVING.into()),
        "kv.import" if is_moving() || client.rules.ownership.as_ref().is_some_and(|own| own.outgoing.is_some()) => {
            Err(MOVING.into())
        }
        _ => Ok(()),
    }
}

fn is_not_added(rules: &Rules) -> bool {
    rules.ownership.as_ref().is_some_and(|own| own.confirmed_stage() == Stage::NotAdded)
}

/// An error unless the client's node serves a slot under these rules.
pub(super) fn check_slot(client: &Client, rules: &Rules, slot: u16) -> Result<(), CommandError> {
    check_slot_for(&client.node, client.proxy_ports.as_deref(), rules, slot)
}

/// A redirection names one of the `ports`, if there are any, and otherwise a node.
fn check_slot_for(node: &Node, ports: Option<&ProxyPorts>, rules: &Rules, slot: u16) -> Result<(), CommandError> {
    let (shards, owner) = match (rules.state_of(slot), &node.shards) {
        (SlotState::Served, _) | (_, None) => return Ok(()),
        (SlotState::Paused, _) => return Err(MOVING.into()),
        (_, Some(shards)) => (shards, shards.owner(slot, rules.ownership.as_ref())),
    };
    let address = match (owner, ports) {
        (Owner::Shard(shard), Some(ports)) => Some(ports.address_of(shard)?),
        (Owner::Shard(shard), None) => shards.master_of(shard),
        (Owner::ThisShardSoon, _) => return Err(MOVING.into()),
        (Owner::Unknown, _) => None,
    };
    Err(match address {
        Some((host, port)) => Code::Moved.because(format!("{slot} {host}:{port}")).into(),
        None => Code::ClusterDown.because("Hash slot not served").into(),
    })
}

/// An error unless the node serves the slots of the keys that a job declares.
pub(crate) fn check_work(
    node: &Node,
    ports: Option<&ProxyPorts>,
    rules: &Rules,
    work: &Work,
) -> Result<(), CommandError> {
    if node.shards.is_none() || rules.is_undivided() {
        return Ok(());
    }
    let requests =
        work.items.iter().filter_map(|item| if let Item::Request(request) = item { Some(request) } else { None });
    for request in requests {
        match slots_of_request(node.catalog.resolve(request)) {
            UsedSlots::None => {}
            UsedSlots::One(slot) => check_slot_for(node, ports, rules, slot)?,
            // It was checked before the shard was divided.
            UsedSlots::Several => return Err(CROSSSLOT.into()),
        }
    }
    work.watched.iter().try_for_each(|one| check_slot_for(node, ports, rules, slot_of(&one.key)))
}

pub(super) fn has_left(rules: &Rules, slot: u16) -> bool {
    matches!(rules.state_of(slot), SlotState::Arriving | SlotState::Elsewhere)
}

/// Why it is worth waiting for newer rules before a request is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unsettled {
    Paused,
    Arriving(u16),
}

/// `open` is the transaction that the request may execute.
pub(crate) fn unsettled(
    rules: &Rules,
    request: Request<'_>,
    open: Option<(&Transaction, &Watches)>,
) -> Option<Unsettled> {
    let own = rules.ownership.as_ref().filter(|own| own.paused().is_some() || own.incoming.is_some())?;
    let of_slot = |slot| match own.state_of(slot) {
        SlotState::Paused => Some(Unsettled::Paused),
        SlotState::Arriving => Some(Unsettled::Arriving(slot)),
        SlotState::Served | SlotState::Elsewhere => None,
    };
    match (request.command?.name, open) {
        ("flushall" | "flushdb", _) => own.paused().map(|_| Unsettled::Paused),
        // The maps show released slots with their target already. Its epoch must not lag behind
        // them, or a cluster scan would count these slots as done.
        ("cluster|info", _) => own.sealed().iter().next().map(Unsettled::Arriving),
        ("exec", Some((transaction, watched))) => {
            let queued = if let UsedSlots::One(slot) = transaction.slots { Some(slot) } else { None };
            queued.into_iter().chain(watched.iter().map(|one| slot_of(&one.key))).find_map(of_slot)
        }
        _ if let UsedSlots::One(slot) = slots_of_request(request) => of_slot(slot),
        _ => None,
    }
}

/// Whether a request on these keys that was checked against `before` passes under `now` too.
pub(super) fn still_passes(before: &Rules, now: &Rules, keys: &[Bytes]) -> bool {
    now.are_like(before) && keys.iter().all(|key| now.state_of(slot_of(key)) == before.state_of(slot_of(key)))
}

/// Replicates the ops of such a request, also if slots move meanwhile that it does not use.
pub(super) async fn submit(
    node: &Node,
    checked: &Rules,
    keys: &[Bytes],
    ops: Vec<Bytes>,
) -> Vec<Result<Outcome, Frame>> {
    let mut outcomes = Vec::new();
    let mut version = checked.version;
    loop {
        outcomes.extend(node.replication.submit(ops[outcomes.len()..].to_vec(), version).await);
        let Some(refused) = outcomes.iter().position(|outcome| *outcome == Ok(Outcome::OtherRules)) else {
            return outcomes;
        };
        let now = node.access.reload_rules();
        let is_certain = outcomes[refused..].iter().all(|outcome| *outcome == Ok(Outcome::OtherRules));
        if !is_certain || now.version == version || !still_passes(checked, &now, keys) {
            return outcomes;
        }
        outcomes.truncate(refused);
        version = now.version;
    }
}

/// Whether this is the executor's reply to a job that has met a hand-over.
pub(crate) fn is_moving(reply: &Frame) -> bool {
    reply.refusal().is_some_and(|refusal| refusal.code == Code::SlotMoving)
}

/// The slots of a valid request.
pub(super) fn slots_of_request(request: Request<'_>) -> UsedSlots {
    let command = request.command.filter(|command| command.accepts(request.args.len()));
    command.map_or(UsedSlots::None, |command| used_slots(command, request.args))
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
        if star.is_some_and(|star| hash_tag(&pattern[..star]).is_none() || slot_of(&pattern[..star]) != slot) {
            return Err(CommandError::other(format!(
                "ERR {name} option of SORT denied in Cluster mode when keys formed by the pattern may be in different \
                 slots."
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::catalog;
    use crate::shards::ownership::{Claims, Incoming, Ownership};

    #[test]
    fn the_epoch_of_a_target_waits_for_slots_that_may_have_been_released() {
        let words = ["CLUSTER", "INFO"].map(Bytes::from);
        for (seal, expected) in [(None, None), (Some(Claims::default()), Some(Unsettled::Arriving(7)))] {
            let incoming = Incoming { from: 2, attempt: 1, slots: [7].into_iter().collect(), seal };
            let mut rules = Rules::default();
            rules.ownership = Some(Ownership { incoming: Some(incoming), ..Ownership::default() });
            assert_eq!(unsettled(&rules, catalog().resolve(&words), None), expected);
        }
    }
}
