//! What an operator can ask of a shard. It stores the order, and its leader carries it out.

use kv_node_rdb::position::POSITION_KEY;
use kv_store::memory::KEY_OVERHEAD_BYTES;
use kv_store::unstable::{SLOTS_COUNT, Slots, slot_of};
use kv_store::{ReadView, Space};

use crate::shards::calls::Failure;
use crate::shards::directory::registered;
use crate::shards::growth::{check_databases, discard_databases};
use crate::shards::host::Host;
use crate::shards::membership::seats::check_member;
use crate::shards::ownership::{CONTESTED, Outgoing, Ownership, Phase};

pub(super) const IMPORTING: &str = "slots cannot move until the import has ended";

/// An importer knows where each slot is, and holds the clock.
pub(super) fn is_importing(state: &ReadView) -> bool {
    state.get_in(Space::SYSTEM, POSITION_KEY).is_some()
}

fn refuse(reason: String) -> Result<(), Failure> {
    Err(Failure::Refused(reason))
}

/// The memory that the keys of each slot would take on another shard. It reads all keys.
pub(crate) fn bytes_by_slot(state: &ReadView) -> Vec<u64> {
    let mut sizes = vec![0; usize::from(SLOTS_COUNT)];
    for (key, stored) in state.stored_range(b"", None) {
        sizes[usize::from(slot_of(key))] += key.len() as u64 + stored.size_bytes() + KEY_OVERHEAD_BYTES;
    }

    // `maxmemory` also counts what belongs to no single key, such as search indexes.
    let total = u128::from(sizes.iter().sum::<u64>().max(1));
    let share = |bytes: u64| (u128::from(bytes) * u128::from(state.memory_bytes())).div_ceil(total) as u64;
    sizes.into_iter().map(share).collect()
}

/// Begins a move. Repeating it while it runs changes nothing.
pub(crate) async fn begin_move(host: &dyn Host, slots: &Slots, to: u64, rate: Option<u64>) -> Result<(), Failure> {
    let begin = |own: &mut Ownership, state: &ReadView| match (&own.outgoing, slots - &own.slots) {
        (Some(running), _) if (running.to, &running.slots) == (to, slots) => Ok(()),
        (Some(running), _) => {
            Err(Failure::Busy(format!("shard {} is moving slots to shard {}", own.shard, running.to)))
        }
        (None, foreign) if !foreign.is_empty() => {
            refuse(format!("shard {} does not have the slots {foreign}", own.shard))
        }
        _ if is_importing(state) => refuse(IMPORTING.to_owned()),
        _ if to == own.shard || slots.is_empty() => refuse("there is nothing to move".to_owned()),
        _ if !registered(state, own).contains(&to) => {
            refuse(format!("shard {to} is not in the cluster: use kv-node shard add"))
        }
        _ if own.is_undivided => refuse("the first move must be confirmed: use kv-node shard move".to_owned()),
        _ => {
            check_databases(own, state)?;
            let outgoing = Outgoing {
                to,
                slots: slots.clone(),
                bytes_per_second: rate,
                attempt: 0,
                phase: Phase::Copying,
                is_sealed: false,
                announced_ms: None,
            };
            (own.outgoing, own.failure) = (Some(outgoing), None);
            Ok(())
        }
    };
    host.update(begin).await
}

/// Rolls the move back, unless it has released its slots. Returns whether there was one.
pub(crate) async fn cancel_move(host: &dyn Host, reason: &str) -> Result<bool, Failure> {
    let cancel = |own: &mut Ownership, _: &ReadView| match own.outgoing.as_ref().map(|outgoing| outgoing.phase) {
        None => Ok(false),
        Some(Phase::Released { .. }) => Err(Failure::Refused("the move is past the point of no return".to_owned())),
        Some(_) => {
            (own.outgoing, own.failure) = (None, Some(reason.to_owned()));
            Ok(true)
        }
    };
    host.update(cancel).await
}

/// Asks for slots that no shard has. They begin without keys, unless this shard has withheld them.
pub(crate) async fn want(host: &dyn Host, slots: &Slots) -> Result<(), Failure> {
    let want = |own: &mut Ownership, state: &ReadView| {
        check_member(host, own)?;
        let wanted = slots - &own.slots;
        let arriving = own.incoming.as_ref().map(|incoming| incoming.slots.clone()).unwrap_or_default();
        if !registered(state, own).contains(&own.shard) {
            return refuse(format!("shard {} is not in the cluster: use kv-node shard add", own.shard));
        }
        if !(&wanted & &(&(&own.leftovers | &own.claim()) | &arriving)).is_empty() || !own.wanted.is_empty() {
            return Err(Failure::Busy(format!("shard {} is still busy with some of these slots", own.shard)));
        }
        (own.wanted, own.failure) = (wanted, None);
        Ok(())
    };
    host.update(want).await
}

/// Deletes the keys of the withheld slots, and returns these. A divided shard also deletes the keys
/// of other databases.
pub(crate) async fn discard(host: &dyn Host) -> Result<Slots, Failure> {
    let discard = |own: &mut Ownership, _: &ReadView| {
        let contested = &own.withheld & &own.claims.held_by(CONTESTED);
        if !contested.is_empty() {
            let advice = "first choose their owner with kv-node shard assign";
            return Err(Failure::Refused(format!("no shard serves the slots {contested}: {advice}")));
        }
        if !own.wanted.is_empty() {
            return Err(Failure::Busy(format!("shard {} is still taking assigned slots", own.shard)));
        }
        own.leftovers = &own.leftovers | &own.withheld;
        Ok(std::mem::take(&mut own.withheld))
    };
    let slots = host.update(discard).await?;
    discard_databases(host).await.map(|()| slots)
}
