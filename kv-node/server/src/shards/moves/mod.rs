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
//!
//! - Before the release, a majority of the source confirms the leader's state hash, so a diverged
//!   leader cannot hand over wrong keys. A new leader copies from the start.
//! - The copy can expire at the target before a renewal arrives. So the target returns a digest of
//!   each changed key, and one that differs is sent again.
//! - Expiry and delivery times shift by the difference of the shards' clocks. A target whose time
//!   may be over a second behind refuses the move.
//! - A move does not wait for an archive, which may be down. A restore of all shards takes the keys
//!   from the source's archive if the target's lacks them.
//!
//! | instead | why not |
//! |---|---|
//! | key by key, with `ASK` | a command on several keys fails while its slot is split, and a huge key blocks both shards |
//! | a hidden space at the target | the switch would have to move every key, while requests wait |
//! | send the source's ops instead of its journal | their results depend on the clock and on versions, which differ at the target |
//! | send the difference of two views | a queue with a million jobs would be sent again in every round |
//! | the command line as coordinator | a move must end without it |

pub(super) mod claim;
mod digest;
pub(crate) mod orders;
pub(crate) mod progress;
pub(super) mod source;
pub(super) mod target;
#[cfg(test)]
mod tests;
mod transfer;
