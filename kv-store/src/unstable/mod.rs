//! What only kv-repl and kv-node need. Any release may change or remove these items.

mod op;
mod store;

use bytes::Bytes;

use crate::persist::backup::Backup;
use crate::storage::value::StoredValueRef;

pub use self::op::{ConsumerExt, JsonRefExt, OpExt, OutcomeExt};
pub use self::store::{ReadViewExt, StoreExt};
pub use crate::base::hand_over::HandOver;
pub use crate::base::integer::parse_integer;
pub use crate::base::levels::{CLOCK_STEPS_SINCE, LEVEL_FLOOR};
pub use crate::base::limits::TRANSACTION_WEIGHT_MAX;
pub use crate::base::ranks::random_ranks;
pub use crate::base::slots::{SLOTS_COUNT, SLOTS_SETTING, Slots, SlotsError, hash_tag, slot_of};
pub use crate::keyspace::eviction::limit_for_floor;
pub use crate::keyspace::read_view::CLOCK_HOLD_KEY;
pub use crate::keyspace::reservation::{Rates, Reservation, SCHEMA_PREFIX};
pub use crate::keyspace::results::Prepared;
pub use crate::op::apply::sequence::Parts;
pub use crate::op::clock_step::{clock_step, last_clock_step, last_clock_step_ms};
pub use crate::op::effects::{Effect, NewExpiry, has_absolute_time};
pub use crate::op::format::{UNDER_RULES_BYTES_MAX, write_under};
pub use crate::op::peek::kind_of_op;
pub use crate::persist::backup::reader::read_in_parts as read_backup_in_parts;
pub use crate::storage::tree::{ChangedKey, Excerpt, KeyShape};
pub use crate::types::generic::reads::length_of;
pub use crate::types::parking::Parked;
pub use crate::types::stream::STREAM_NAME_BYTES_MAX;

pub mod defrag {
    //! Moves the data of stores off pages that are mostly empty.

    pub use crate::defrag::{Compactable, register};
}

pub mod description {
    //! A value of any type as a sequence of pieces.

    pub use crate::description::*;
}

pub mod json {
    //! The binary form of JSON documents, and the ops on them.

    pub use crate::types::json::{
        Binary, BinaryRef, JsonChange, JsonOp, JsonPiece, ParseError, Path, PathRef, Printer, Step, Style, TooLong,
        Writer, are_equal,
    };
}

pub mod memory {
    //! The limits and policies of single spaces.

    pub use crate::keyspace::allowance::Allowance;
    pub use crate::keyspace::margin::Margin;
    pub use crate::keyspace::removals::Removals;
    pub use crate::keyspace::space_limits::{SPACE_LIMITS_SETTING, SpaceLimit, SpaceLimits, SpaceLimitsError};
    pub use crate::keyspace::victims::{Candidate, Victims};
}

#[cfg(feature = "planted")]
pub mod planted {
    //! Known mistakes that tests switch on.

    pub use crate::base::planted::{Mistake, PLANTED};
}

#[cfg(any(test, feature = "testing"))]
pub mod testing {
    //! What the fuzz targets share with this crate's tests.

    pub use crate::testing::{exercise_checkpoint, exercise_json, exercise_ops, exercise_outcome};
}

/// Makes the defragmentation of this process run at full speed, or at its usual pace again.
pub fn hurry_defragmentation(is_hurried: bool) {
    crate::defrag::set_hurried(is_hurried);
}

/// The lowest feature level that has every packed form that the store has had; zero if all levels
/// have them.
pub fn packed_level(view: &crate::keyspace::read_view::ReadView) -> u16 {
    view.packed_level
}

/// When a key expires: at its own time, or with the last field of a hash.
pub fn end_ms(stored: &StoredValueRef<'_>) -> Option<u64> {
    stored.end_ms()
}

/// The hashes of the names that a scan of a hash, set or sorted set meets from `cursor` on. Its
/// cursors are such hashes. There are none if it returns the collection whole.
pub fn name_hashes(stored: StoredValueRef<'_>, cursor: u32) -> impl Iterator<Item = u32> {
    stored.elements().into_iter().flat_map(move |elements| elements.name_hashes(cursor))
}

/// The live pairs at or after `from` and before `to` whose keys have this shape. It skips the
/// others without reading them, once an earlier search has read them.
pub fn range_of_shape<'a>(
    view: &'a crate::keyspace::read_view::ReadView,
    from: &[u8],
    to: &[u8],
    shape: KeyShape,
) -> impl DoubleEndedIterator<Item = (&'a [u8], StoredValueRef<'a>)> + use<'a> {
    let clock_ms = view.clock_ms();
    view.tree.range_of_shape(from, to, shape).filter_map(move |(key, pair)| Some((key, pair.seen_at(clock_ms)?)))
}

/// Adds an empty setting that the state lacks. Call it after [`Backup::with_settings`].
pub fn backup_with_mark(backup: Backup, name: &[u8]) -> Backup {
    backup.with_mark(name)
}

/// Leaves out the keys of the system space that have this prefix.
pub fn backup_without_system_keys(backup: Backup, prefix: Bytes) -> Backup {
    backup.without_system_keys(prefix)
}
