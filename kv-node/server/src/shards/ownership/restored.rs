//! What a restore of all shards from their archive reads from an ownership, and changes in it.
//!
//! Of two saved states that have the keys of a slot, the one with the higher *rank* has the later
//! keys. The rank is one more than the epoch under which the shard serves the slot.

use kv_store::unstable::{SLOTS_COUNT, Slots};

use super::{Ownership, Roster};

impl Ownership {
    /// Whether the Raft cluster with this id has served under it. A shard that was restored from
    /// this one, or that waits for a seat, has not.
    pub fn has_served_in(&self, raft: &str) -> bool {
        self.has_served() && self.is_confirmed_by(Some(raft))
    }

    /// Each slot of which it has all keys, with their rank. That of a released slot is 0, because
    /// the shard may know the epoch of a later owner by now.
    pub fn ranks(&self) -> impl Iterator<Item = (u16, u64)> {
        let rank = |slot| if self.slots.contains(slot) { self.claims.epoch_of(slot) + 1 } else { 0 };
        self.claim().ranges().into_iter().flatten().map(move |slot| (slot, rank(slot)))
    }

    /// Each slot, with the highest rank that it can have had in an earlier state of this shard.
    pub fn earlier_ranks_max(&self) -> impl Iterator<Item = (u16, u64)> {
        let foreign = &self.claims.slots() - &self.claims.held_by(self.shard);
        (0..SLOTS_COUNT).map(move |slot| (slot, self.claims.epoch_of(slot) + u64::from(!foreign.contains(slot))))
    }

    /// The op that ends its moves, and gives it these slots and this roster.
    pub fn settling_op(mut self, slots: &Slots, roster: Option<Roster>) -> bytes::Bytes {
        self.begin_again(&self.claim());
        self.slots = slots.clone();
        self.leftovers = &self.leftovers - slots;
        self.withheld = &self.withheld - slots;
        self.is_undivided &= self.has_all_slots();
        self.roster = roster;
        if self.has_epochs() {
            self.claims = self.claims.present(slots, self.shard);
        }
        self.to_op()
    }
}

impl Roster {
    /// Removes the shards that are not restored, for which the others would wait.
    pub fn keep_only(&mut self, is_restored: impl Fn(u64) -> bool) {
        for (shard, seat) in &mut self.seats {
            seat.is_removed |= !is_restored(*shard);
        }
    }
}
