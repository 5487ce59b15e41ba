//! The floor: the feature levels of the previous release, below which a node takes no request.
//!
//! Only apply and the formats have to know older levels then. Below the floor a node replicates,
//! votes and applies, but its writes, reads and locks wait.
//!
//! The handshake refuses a peer that does not support the floor. So a leader needs no answer from
//! each member: it raises the cluster with a quorum, even if levels are held. It does so by an
//! entry, because an old log must be applied at its own level, also its uncommitted tail.
//!
//! A program's own state machine has no floor: only kv-store's levels are those of our releases.

#[cfg(feature = "store")]
use std::any::{Any, TypeId};

#[cfg(feature = "store")]
use kv_store::Store;
#[cfg(feature = "store")]
use kv_store::unstable::limit_for_floor;

use crate::driver::shared::Shared;
use crate::driver::traits::StateMachine;
use crate::levels::LEVEL_FLOOR;
use crate::types::{Levels, Term};

/// The floor of a cluster with this state machine.
#[cfg_attr(not(feature = "store"), expect(clippy::extra_unused_type_parameters, reason = "only the store differs"))]
pub(crate) fn levels<S: StateMachine>() -> Levels {
    #[cfg(feature = "store")]
    if TypeId::of::<S>() == TypeId::of::<Store>() {
        return Levels { replication: LEVEL_FLOOR, machine: kv_store::unstable::LEVEL_FLOOR };
    }
    Levels { replication: LEVEL_FLOOR, ..Levels::FIRST }
}

/// Whether the leader of `term` is certain that raising its state machine to the floor costs no
/// data. `start/store_upkeep.rs` makes that true.
pub(crate) fn keeps_all_data<S: StateMachine>(shared: &Shared<S>, term: Term) -> bool {
    // The event loop must not wait for the applier, so it asks again later.
    let Some(state) = shared.state.try_read() else { return false };
    #[cfg(feature = "store")]
    if (&state.machine as &dyn Any).downcast_ref().and_then(limit_for_floor).is_some() {
        return false;
    }
    // The entries of earlier terms may still add to the state.
    state.applied.term == term
}
