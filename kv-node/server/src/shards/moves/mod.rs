//! How slots move to another shard. Each shard's leader does this work, and keeps all that matters
//! in [`Ownership`](crate::shards::ownership::Ownership). So the next leader can go on at any step.
//!
//! ```text
//! source                                   target
//! Copying    -- Begin, Write, List -->     Incoming: has the keys, and shows them to nobody
//! Frozen     -- Write ------------->       both have the same keys, as a majority of the source
//!            -- Seal -------------->       notes that, and the next epochs of the slots
//! Released   -- Own --------------->       owns and serves the slots
//! (done)     answers MOVED, and deletes its keys
//! ```
//!
//! The entry that sets `Released` decides. Before it, an attempt can be given up, and the target
//! deletes its copy. After it, the move is finished.
//!
//! A target that was put back to an earlier state has no seal, so the source keeps the slots. A
//! target with a seal takes them by itself if its source is gone for good.

pub(super) mod claim;
mod digest;
pub(crate) mod orders;
pub(crate) mod progress;
pub(super) mod source;
pub(super) mod target;
#[cfg(test)]
mod tests;
mod transfer;
