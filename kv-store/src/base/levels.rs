//! The feature levels at which the effect of an entry, or a stored form, has changed.
//!
//! Old entries and files keep their meaning for ever, so apply and the formats ask these. Other
//! code knows only [`LEVEL_FLOOR`] and the newest level. `op/level.rs` has the level of each op.

/// The policy of eviction takes effect.
pub(crate) const EVICTION_SINCE: u16 = 4;
/// A long value is written in chunks.
pub(crate) const CHUNKED_SINCE: u16 = 4;
/// An entry has a budget, and writes evict above the ceiling.
pub(crate) const BUDGET_SINCE: u16 = 5;
/// The choice of the memory formula takes effect.
pub(crate) const FORMULAS_SINCE: u16 = 5;
/// Clearing a space drops what is parked from it.
pub(crate) const DROPPED_SINCE: u16 = 5;
/// Ops find a range of members whatever their scores are.
pub(crate) const ANY_SCORES_SINCE: u16 = 5;
/// A decimal sum that is not exact is rounded, and no longer refused.
pub(crate) const ROUNDED_SINCE: u16 = 5;
/// The letters of Redis 8 in the classes of notices take effect.
pub(crate) const LETTERS_SINCE: u16 = 6;
/// Apply evicts no pinned key.
pub(crate) const PINNED_SINCE: u16 = 6;
/// Schemas reserve memory, and are no longer ordinary keys.
pub(crate) const SCHEMAS_SINCE: u16 = 6;
/// A stream remembers an automatic message as Redis does.
pub(crate) const PORTABLE_SINCE: u16 = 6;
/// A write can leave a long hash.
pub(crate) const LONG_HASHES_SINCE: u16 = 8;
/// A write can leave a wide hash, or a long or wide set.
pub(crate) const WIDE_SINCE: u16 = 9;
/// A rebuild joins the ops that add its first elements, so that they count as one change.
pub(crate) const JOINED_SINCE: u16 = 9;
/// The limits and policies of single spaces take effect.
pub(crate) const SPACE_LIMITS_SINCE: u16 = 9;
/// A store knows the command with which the clock steps.
pub const CLOCK_STEPS_SINCE: u16 = 9;

/// The previous release's level. A replicated store takes requests only from this level on.
pub const LEVEL_FLOOR: u16 = 8;
