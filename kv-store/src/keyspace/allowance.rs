//! The memory limits as they apply to a whole transaction or script: once, at its end.

use super::read_view::ReadView;
use super::space_limits::SpaceLimits;
use super::store::Store;
use crate::base::space::Space;
use crate::outcome::Outcome;

/// How large some ops may leave the store, and each space that has a limit and cannot evict. Each
/// of these must be within its limit, or must not have grown.
#[derive(Debug, Default)]
pub struct Allowance(Vec<Bound>);

#[derive(Debug)]
struct Bound {
    /// `None` for the whole store.
    space: Option<Space>,
    /// One of the two suffices.
    most: Size,
    /// The size when the allowance was suspended.
    suspended_at: Size,
}

#[derive(Clone, Copy, Debug, Default)]
struct Size {
    memory_bytes: u64,
    growing_bytes: u64,
}

impl Size {
    fn of(state: &ReadView, space: Option<Space>) -> Size {
        match space {
            None => Size { memory_bytes: state.memory_bytes(), growing_bytes: state.growing_bytes() },
            Some(space) => {
                Size { memory_bytes: state.memory_bytes_in(space), growing_bytes: state.growing_bytes_in(space) }
            }
        }
    }
}

impl Allowance {
    /// For ops that begin on this state, and may take the whole store up to `limit_bytes`.
    pub fn new(store: &Store, limit_bytes: Option<u64>) -> Allowance {
        let spaces = SpaceLimits::of(store).all().iter().filter(|limit| !store.can_evict_in(limit.space));
        let limits = spaces.map(|limit| (Some(limit.space), limit.bytes)).chain([(None, limit_bytes)]);
        let bound = |(space, limit_bytes): (_, Option<u64>)| {
            let most = Size { memory_bytes: limit_bytes?, ..Size::of(store, space) };
            Some(Bound { space, most, suspended_at: Size::default() })
        };
        Allowance(limits.filter_map(bound).collect())
    }

    /// The outcome of the ops if they cannot end in this state.
    pub fn refusal(&self, state: &ReadView) -> Option<Outcome> {
        self.refusal_after(state, |_| 0)
    }

    /// The same if this state grows further. `growth_bytes` gets a space, or `None` for the store.
    pub fn refusal_after(&self, state: &ReadView, growth_bytes: impl Fn(Option<Space>) -> u64) -> Option<Outcome> {
        let is_exceeded = |Bound { space, most, .. }: &&Bound| {
            let size = Size::of(state, *space);
            let more_bytes = growth_bytes(*space);
            size.memory_bytes + more_bytes > most.memory_bytes && size.growing_bytes + more_bytes > most.growing_bytes
        };
        let exceeded = self.0.iter().find(is_exceeded)?;
        Some(exceeded.space.map_or(Outcome::OutOfMemory, Outcome::SpaceFull))
    }

    /// What is added from this state on does not count, until [`Allowance::resume`].
    pub fn suspend(&mut self, state: &ReadView) {
        for bound in &mut self.0 {
            bound.suspended_at = Size::of(state, bound.space);
        }
    }

    /// Allows what was added since [`Allowance::suspend`].
    pub fn resume(&mut self, state: &ReadView) {
        for Bound { space, most, suspended_at } in &mut self.0 {
            let size = Size::of(state, *space);
            let added_bytes = size.memory_bytes.saturating_sub(suspended_at.memory_bytes);
            most.memory_bytes = most.memory_bytes.saturating_add(added_bytes);
            most.growing_bytes += size.growing_bytes.saturating_sub(suspended_at.growing_bytes);
        }
    }
}
