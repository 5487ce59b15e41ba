//! The stage of a node's life. `guides/lifecycle.md` shows it as programs see it.
//!
//! ```text
//!  Running <--> Removed
//!     |            |       `shutdown`, or the last handle is dropped
//!     +------------+-----> Stopping
//!     |            |          |      the event loop ends
//!     +------------+----------+----> Stopped
//!     |            |          |         |      the applier leaves a batch unfinished
//!     +------------+----------+---------+----> Poisoned
//! ```
//!
//! A node's files and port are free only later, when `Shared::stopped` has a value.

use std::sync::atomic::{AtomicU8, Ordering};

/// The stages in their order. Only `Removed` can be left for an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The node serves, or waits until it can.
    Running,
    /// The node is no member of its cluster, as far as it knows.
    Removed,
    /// The node was told to stop. A leader serves until it has transferred its leadership.
    Stopping,
    /// The node serves no more. Its state is whole, and can still be read.
    Stopped,
    /// The node serves no more, and its state may have half of a command.
    Poisoned,
}

/// The present [`Stage`]. Reading it costs one atomic load.
#[derive(Debug, Default)]
pub(crate) struct Lifecycle(AtomicU8);

impl Lifecycle {
    pub(crate) fn is(&self, stage: Stage) -> bool {
        self.0.load(Ordering::Acquire) == stage as u8
    }

    /// Whether the node is in this stage or a later one.
    pub(crate) fn has_reached(&self, stage: Stage) -> bool {
        self.0.load(Ordering::Acquire) >= stage as u8
    }

    /// Enters this stage, unless the node is in a later one.
    pub(crate) fn advance(&self, stage: Stage) {
        self.0.fetch_max(stage as u8, Ordering::AcqRel);
    }

    pub(super) fn set_removed(&self, is_removed: bool) {
        let (from, to) = if is_removed { (Stage::Running, Stage::Removed) } else { (Stage::Removed, Stage::Running) };
        if self.is(from) {
            // It fails if the node has begun to stop meanwhile.
            let _ = self.0.compare_exchange(from as u8, to as u8, Ordering::AcqRel, Ordering::Acquire);
        }
    }

    /// Call this after locking the state. The guard is then dropped before the lock, so no reader
    /// finds a torn state that is not poisoned yet.
    pub(crate) fn begin_change(&self) -> PoisonOnDrop<'_> {
        PoisonOnDrop(self)
    }
}

/// Poisons the state if a panic or an error interrupts a change of it.
pub(crate) struct PoisonOnDrop<'a>(&'a Lifecycle);

impl PoisonOnDrop<'_> {
    pub(crate) fn finish(self) {
        std::mem::forget(self);
    }
}

impl Drop for PoisonOnDrop<'_> {
    fn drop(&mut self) {
        self.0.advance(Stage::Poisoned);
    }
}
