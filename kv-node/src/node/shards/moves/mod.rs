//! How a shard gets slots, and how they move to another one. Each shard's leader does this work,
//! and keeps all that matters in [`Ownership`](crate::node::ownership::Ownership). So the next
//! leader can go on at any step.
//!
//! ```text
//! source                                   target
//! Copying    -- Begin, Write, List -->     Incoming: has the keys, and shows them to nobody
//! Frozen     -- Write ------------->       both have the same keys, as a majority of the source
//! Released   -- Own --------------->       owns and serves the slots
//! (done)     answers MOVED, and deletes its keys
//! ```
//!
//! The entry that sets `Released` decides. Before it, an attempt can be given up, and the target
//! deletes its copy. After it, the move is finished.
//!
//! This folder knows its shard only as a [`Host`](host::Host), so a simulation can run it.

pub(crate) mod calls;
mod claim;
mod digest;
pub(crate) mod host;
pub(crate) mod orders;
mod planted;
pub(crate) mod progress;
mod source;
pub(crate) mod steward;
pub(crate) mod target;
#[cfg(test)]
mod tests;
mod transfer;
