//! Whether the keys of a move fit into their target. One with an eviction policy would accept
//! them in any case, and evict keys without a word.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use indicatif::HumanBytes;
use kv_node_resp::{Frame, FrameExt};
use kv_server::unstable::status::shard::ShardStatus;
use kv_store::unstable::SLOTS_COUNT;

use super::plan::Move;
use crate::cli::addresses;
use crate::cli::remote::access::Access;
use crate::cli::remote::nodes::ask;
use crate::cli::remote::shards::{Fleet, ShardError};

/// How long a shard may take to read all its keys.
const SIZES_TIME_MAX: Duration = Duration::from_secs(600);

/// The memory of each slot, for each shard that gives slots away.
pub(super) struct Sizes(BTreeMap<u64, Vec<u64>>);

/// The memory of a target.
struct Memory {
    used_bytes: u64,
    limit_bytes: u64,
}

impl Sizes {
    pub(super) fn measure(fleet: &mut Fleet<'_>, plan: &[Move], access: &Access) -> Result<Sizes, ShardError> {
        let mut sources = BTreeSet::new();
        for (from, to) in plan.iter().map(|one| (one.from, one.to)).collect::<BTreeSet<_>>() {
            // A source has to read all its keys, which only a limit is worth.
            if Memory::of(fleet, to, access)?.is_some() {
                sources.insert(from);
            }
        }

        let sizes = sources.into_iter().map(|shard| Ok((shard, bytes_by_slot(fleet, shard)?)));
        Ok(Sizes(sizes.collect::<Result<_, ShardError>>()?))
    }

    /// An error if a target has no room for what these moves bring to it.
    pub(super) fn check_room(&self, fleet: &mut Fleet<'_>, moves: &[Move], access: &Access) -> Result<(), ShardError> {
        for (shard, arriving_bytes) in self.arriving_bytes(moves) {
            let Some(Memory { used_bytes, limit_bytes }) = Memory::of(fleet, shard, access)? else { continue };
            if used_bytes + arriving_bytes > limit_bytes {
                let [used, arriving, limit] = [used_bytes, arriving_bytes, limit_bytes].map(HumanBytes);
                return Err(ShardError::Other(format!(
                    "the move does not fit: shard {shard} has {used} and would get {arriving}, but its memory limit is \
                     {limit}. Raise maxmemory, delete keys, or add --allow-eviction if it may evict keys"
                )));
            }
        }
        Ok(())
    }

    /// What each target gets, if that is anything.
    fn arriving_bytes(&self, moves: &[Move]) -> BTreeMap<u64, u64> {
        let mut arriving = BTreeMap::new();
        for Move { slots, from, to } in moves {
            let Some(sizes) = self.0.get(from) else { continue };
            *arriving.entry(*to).or_default() += slots.iter().map(|slot| sizes[usize::from(slot)]).sum::<u64>();
        }
        arriving.retain(|_, bytes| *bytes > 0);
        arriving
    }
}

impl Memory {
    /// `None` if the shard has no limit.
    fn of(fleet: &mut Fleet<'_>, shard: u64, access: &Access) -> Result<Option<Memory>, ShardError> {
        let ShardStatus { memory_bytes: used_bytes, database_limit_bytes, .. } = fleet.await_status(shard)?;
        let status = ask(addresses::choose(&fleet.address_list(shard), access), access)?;
        let limit_bytes = status.memory.limit_bytes.into_iter().chain(database_limit_bytes).min();
        Ok(limit_bytes.map(|limit_bytes| Memory { used_bytes, limit_bytes }))
    }
}

fn bytes_by_slot(fleet: &mut Fleet<'_>, shard: u64) -> Result<Vec<u64>, ShardError> {
    let slots_count = usize::from(SLOTS_COUNT);
    let number = |size: Frame| if let Frame::Integer(bytes) = size { u64::try_from(bytes).ok() } else { None };
    let sizes = fleet.order_within(shard, &["SIZES"], SIZES_TIME_MAX)?.items().unwrap_or_default();
    let sizes: Option<Vec<u64>> = sizes.into_iter().map(number).collect();
    let sizes = sizes.filter(|sizes| sizes.len() == slots_count);
    sizes.ok_or_else(|| ShardError::Other(format!("shard {shard} has not told the size of each slot")))
}
