//! Where the keys of the workloads are. Each key begins with a hash tag, so the keys of one request
//! are in one slot, and a client sees that slot without knowing the command.

use std::fmt;
use std::ops::Range;
use std::sync::LazyLock;

use kv_store::unstable::{SLOTS_COUNT, slot_of};

/// The slots that the operator moves back and forth. They are the lowest ones, because redis-cli
/// can move only the lowest slots of a shard.
pub(crate) const BUSY_SLOTS: Range<u16> = 0..48;
/// A slot in which no workload has a key, so that a fault may give up its keys.
pub(crate) const QUIET_SLOT: u16 = 100;
/// Some busy slots, and the last slot of each of three shards, which a rebalance moves first.
const USED_SLOTS: [u16; 15] = [0, 4, 8, 12, 16, 20, 24, 28, 32, 36, 40, 44, 5460, 10_921, 16_383];

/// For each slot, a number whose digits hash to it.
static NAMES: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let mut names = vec![0; usize::from(SLOTS_COUNT)];
    let mut missing_count = names.len();
    let mut number = 0;
    while missing_count > 0 {
        number += 1;
        let name = &mut names[usize::from(slot_of(u32::to_string(&number).as_bytes()))];
        if *name == 0 {
            *name = number;
            missing_count -= 1;
        }
    }
    names
});

/// The hash tag of a slot. It is shown with its braces.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tag(pub(crate) u16);

impl Tag {
    /// One of the few slots that move most. Consecutive numbers get different ones.
    pub(crate) const fn of(number: u64) -> Tag {
        Tag(USED_SLOTS[number as usize % USED_SLOTS.len()])
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{}}}", NAMES[usize::from(self.0)])
    }
}

/// The slot of the first key in these requests.
pub(crate) fn slot_in(requests: &[Vec<&str>]) -> Option<u16> {
    requests.iter().flatten().find(|word| word.starts_with('{')).map(|key| slot_of(key.as_bytes()))
}
