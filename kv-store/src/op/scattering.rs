//! Bounds what an op copies of the collections that [reads](Op::GetElements) still share.

use super::Op;
use super::collection::CollectionOp;
use crate::base::space::Space;
use crate::keyspace::read_view::ReadView;
use crate::types::sorted_set::{SortedSetOp, SortedSetRef};

impl Op<'_> {
    /// At most how many separate places of large collections the op changes. While a collection is
    /// shared, each of them costs a copy of a few kilobytes. With a state, it is the bound for the
    /// collections of that state.
    pub(crate) fn scattered_count(&self, state: Option<&ReadView>) -> u64 {
        self.scattered_count_in(Space::ZERO, state)
    }

    fn scattered_count_in(&self, here: Space, state: Option<&ReadView>) -> u64 {
        match self {
            Op::Collection { key, op } => {
                let reach = op.reach();
                let stored =
                    state.filter(|_| !reach.replaces && reach.others.is_empty()).map(|state| state.get_in(here, key));
                let present_count = match (op, stored) {
                    (_, None) => u64::MAX,
                    (CollectionOp::SortedSet(SortedSetOp::RemoveRange(range)), Some(stored)) => {
                        let ranks = SortedSetRef::of(stored).map_or(0..0, |set| set.ranks(*range));
                        ranks.end - ranks.start
                    }
                    (_, Some(stored)) => stored.map_or(0, |stored| stored.elements_count()),
                };
                reach.scattered_count.min(present_count).saturating_add(self.listed_keys() as u64)
            }
            Op::InSpace { space, op } => op.scattered_count_in(*space, state),
            Op::UnderRules { op, .. } => op.scattered_count_in(here, state),
            Op::Transaction { then, otherwise, .. } => {
                then.iter().chain(otherwise).map(|op| op.scattered_count_in(here, state)).fold(0, u64::saturating_add)
            }
            _ => 0,
        }
    }

    /// Whether it can give a key many elements that are not counted. Then the state before it says
    /// nothing about the ops behind it.
    pub(crate) fn moves_elements(&self) -> bool {
        match self {
            Op::Copy { .. } | Op::CopyToSpace { .. } | Op::SwapSpaces { .. } => true,
            Op::Rebuild { .. } | Op::Part { .. } => true,
            Op::Collection { op, .. } => op.reach().replaces,
            Op::InSpace { op, .. } | Op::UnderRules { op, .. } => op.moves_elements(),
            Op::Transaction { then, otherwise, .. } => then.iter().chain(otherwise).any(Op::moves_elements),
            _ => false,
        }
    }
}
