//! Finds the state that has the latest keys of each slot, among all states up to a cut.
//!
//! The epochs of the slots decide that, and no clock. They also bound the search: the claims of a
//! state show whether an earlier state of its shard can have later keys than the best so far.

use std::collections::BTreeMap;

use kv_node_archive::{ReadError, SlotsAt, Target};
use kv_server::unstable::ownership::{CONTESTED, Claims};
use kv_store::unstable::{SLOTS_COUNT, Slots};

use super::cut::{Cut, State};

/// Slots whose keys come from one state.
pub(super) struct Part<'a> {
    pub(super) slots: Slots,
    pub(super) from: State<'a>,
    /// The restored shard that gets them.
    pub(super) shard: u64,
    /// Whether `from` is the state of that shard at the cut.
    pub(super) is_in_place: bool,
}

/// How late the keys of a slot are in one state. The fields are compared in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Offer {
    rank: u64,
    is_in_place: bool,
    /// The epoch of the whole shard, which decides in a cluster without epochs for slots.
    epoch: u64,
    index: u64,
    /// The position in [`Search::states`].
    state: usize,
}

struct Search<'a> {
    states: Vec<State<'a>>,
    /// The best offer for each slot.
    best: Vec<Option<Offer>>,
    /// The slots whose owner the operator has to choose. Their keys stay where they are withheld.
    contested: Slots,
}

/// No slot is in two parts. A slot is in none if it is contested, or no archived state has it.
pub(super) fn find<'a>(cut: &Cut<'a>) -> Result<Vec<Part<'a>>, ReadError> {
    let claims = cut.shards.values().fold(Claims::default(), |all, state| all.merged(&state.ownership.claims));
    let contested = claims.held_by(CONTESTED);
    let mut search = Search { states: Vec::new(), best: vec![None; SLOTS_COUNT.into()], contested };
    for state in cut.shards.values() {
        search.offer(state.clone(), true);
    }
    for state in &cut.former {
        search.offer(state.clone(), false);
    }

    // The shards go back in turns, so that none is read to its start for keys that another has.
    let mut reached = search.states.clone();
    while !reached.is_empty() {
        for state in std::mem::take(&mut reached) {
            if search.may_improve_before(&state) {
                reached.extend(search.go_back(&state)?);
            }
        }
    }
    Ok(search.into_parts(cut, &claims))
}

impl<'a> Search<'a> {
    fn offer(&mut self, state: State<'a>, is_in_place: bool) {
        let epoch = state.ownership.epoch;
        let index = state.point.index.get();
        for (slot, rank) in state.ownership.ranks().filter(|(slot, _)| is_in_place || !self.contested.contains(*slot)) {
            let best = &mut self.best[usize::from(slot)];
            *best = (*best).max(Some(Offer { rank, is_in_place, epoch, index, state: self.states.len() }));
        }
        self.states.push(state);
    }

    fn may_improve_before(&self, state: &State<'_>) -> bool {
        let mut ranks = state.ownership.earlier_ranks_max().filter(|(slot, _)| !self.contested.contains(*slot));
        ranks.any(|(slot, rank)| rank > self.best[usize::from(slot)].map_or(0, |best| best.rank))
    }

    /// Offers the states since the last full copy before this one, and returns that of the copy.
    fn go_back(&mut self, state: &State<'a>) -> Result<Option<State<'a>>, ReadError> {
        let source = state.source;
        let Some(copy) = source.history.copies.iter().rfind(|copy| copy.point().index < state.point.index) else {
            return Ok(None);
        };
        let setting = source.reader.slots_of_copy(source.id, *copy)?;
        let earlier = source.state(&SlotsAt { point: copy.point(), setting });

        let has_same_slots = earlier.as_ref().is_some_and(|earlier| {
            earlier.ownership.epoch == state.ownership.epoch && earlier.ownership.claim() == state.ownership.claim()
        });
        if !has_same_slots {
            let [from, to] = [copy.point().index, state.point.index].map(Target::Index);
            let all = source.reader.replay_slots(source.id, &source.history, from, to)?;
            for between in all.iter().filter_map(|slots| source.state(slots)) {
                self.offer(between, false);
            }
        }
        Ok(earlier)
    }

    /// Keys return to the shard that had them. If that is gone, they go where they were moved.
    fn into_parts(self, cut: &Cut<'a>, claims: &Claims) -> Vec<Part<'a>> {
        let claimed: Vec<(u64, Slots)> = cut.shards.keys().map(|shard| (*shard, claims.held_by(*shard))).collect();
        let mut grouped = BTreeMap::<_, Vec<u16>>::new();
        for (slot, best) in (0..SLOTS_COUNT).zip(&self.best) {
            let Some(best) = best else { continue };
            let mut shard = self.states[best.state].ownership.shard;
            if !cut.shards.contains_key(&shard) {
                shard = claimed.iter().find(|(_, slots)| slots.contains(slot)).unwrap_or(&claimed[0]).0;
            }
            grouped.entry((shard, best.state, best.is_in_place)).or_default().push(slot);
        }

        let mut parts = Vec::new();
        for ((shard, state, is_in_place), slots) in grouped {
            parts.push(Part {
                slots: slots.into_iter().collect(),
                from: self.states[state].clone(),
                shard,
                is_in_place,
            });
        }
        parts
    }
}
