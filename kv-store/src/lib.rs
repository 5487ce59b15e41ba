#![cfg_attr(feature = "durable", doc = include_str!("../README.md"))]
#![cfg_attr(not(feature = "durable"), doc = "An ordered in-memory key-value state machine.")]
#![forbid(unsafe_code)]

mod apply;
mod audit;
pub mod backup;
mod changes;
pub mod checkpoint;
mod chunks;
mod collection;
mod decimal;
pub mod diff;
mod digest;
#[cfg(feature = "durable")]
mod durable;
mod events;
mod eviction;
mod expiry;
mod item;
mod loading;
mod message;
mod mutate;
mod op;
mod outcome;
mod page;
mod pair;
#[cfg(feature = "planted")]
pub mod planted;
#[cfg(not(feature = "planted"))]
mod planted;
mod read_view;
mod settings;
mod space;
mod store;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod transaction;
mod tree;
mod undo;
mod wire;
#[cfg(test)]
mod work;

pub use apply::Parts;
pub use audit::{AuditedSlice, Corruption};
pub use backup::{Backup, BackupError, BackupSummary};
pub use changes::KeyChange;
pub use checkpoint::{CheckpointError, CheckpointMeta};
pub use collection::{
    Aggregate, Claim, CollectionOp, Combination, Consumer, Delivery, End, Group, GroupOp, HashOp, HashRef, Kind,
    ListOp, ListRef, NewId, ParkOp, Parked, Pending, Prepared, Score, ScoreCondition, Selection, SetOp, SetOperator,
    SetRef, SortedRange, SortedSetOp, SortedSetRef, StreamEntry, StreamError, StreamId, StreamOp, StreamOutcome,
    StreamRef, Trim, TrimBy, WrongType, random_ranks, ranks_between,
};
pub use decimal::{DECIMAL_SCALE_MAX, DECIMAL_TEXT_BYTES_MAX, Decimal, DecimalError};
pub use digest::{RangeDigest, Sum};
#[cfg(feature = "durable")]
pub use durable::{
    APPLY_MANY_BYTES_MAX, DamagedCheckpoint, DurableError, DurableOptions, DurableStore, Recovered, StoreStatus,
};
pub use events::{Event, Events, EventsPosition, Recorded};
pub use eviction::{EVICTION_SETTING, EvictionPolicy};
pub use kv_wal::{EntryId, Index, Term};
pub use message::{Message, NOTICES_SETTING};
pub use op::{
    BitField, BitOperator, BitStep, Compare, Condition, DELETE_RANGE_MAX, Deadline, DeadlineCondition, Effect, Failure,
    FieldChange, FieldOverflow, KEY_BYTES_MAX, NewDeadline, OP_BYTES_MAX, OP_KEYS_MAX, OUTCOME_BYTES_MAX, Op, OpError,
    PutManyCondition, Relation, SCAN_PAIRS_MAX, TRANSACTION_CONDITIONS_MAX, TRANSACTION_COPIED_BYTES_MAX,
    TRANSACTION_OPS_MAX, TRANSACTION_RANGES_MAX, TRANSACTION_VALUE_BYTES_MAX, TRANSACTION_WEIGHT_MAX, Target,
    VALUE_BYTES_MAX,
};
pub use outcome::{Outcome, OutcomeError};
pub use page::{PAGE_BYTES_MAX, Page};
pub use pair::{Pair, PairRef, Version, VersionError};
pub use read_view::{CLOCK_HOLD_KEY, LiveRange, PAIR_OVERHEAD_BYTES, ReadView, end_of_prefix};
pub use settings::{SETTING_NAME_BYTES_MAX, SETTINGS_BYTES_MAX};
pub use space::Space;
pub use store::{EXPIRED_REMOVED_MAX, Store};
pub use transaction::{Transaction, TransactionOutcome};
pub use tree::Range;

/// The old name of [`StoreStatus`].
#[cfg(feature = "durable")]
#[deprecated(note = "use `StoreStatus`")]
pub type Status = StoreStatus;
