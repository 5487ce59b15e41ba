#![cfg_attr(feature = "durable", doc = include_str!("../README.md"))]
#![cfg_attr(not(feature = "durable"), doc = "An ordered in-memory key-value state machine.")]
#![forbid(unsafe_code)]

mod base;
pub mod collections;
#[doc(hidden)]
pub mod description;
mod keyspace;
mod op;
mod outcome;
mod persist;
mod storage;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod types;

pub use base::decimal::{DECIMAL_SCALE_MAX, DECIMAL_TEXT_BYTES_MAX, Decimal, DecimalError};
pub use base::expiry::{Expiry, ExpiryCondition};
pub use base::hand_over::HandOver;
pub use base::kind::{Kind, WrongType};
pub use base::limits::{
    DELETE_RANGE_MAX, KEY_BYTES_MAX, OP_BYTES_MAX, OP_KEYS_MAX, OUTCOME_BYTES_MAX, OpError, SCAN_KEYS_MAX,
    TRANSACTION_CONDITIONS_MAX, TRANSACTION_COPIED_BYTES_MAX, TRANSACTION_OPS_MAX, TRANSACTION_RANGES_MAX,
    TRANSACTION_VALUE_BYTES_MAX, TRANSACTION_WEIGHT_MAX, VALUE_BYTES_MAX,
};
pub use base::limits::{SETTING_NAME_BYTES_MAX, SETTINGS_BYTES_MAX};
#[cfg(feature = "planted")]
pub use base::planted;
pub use base::ranks::{End, random_ranks, ranks_between};
pub use base::score::Score;
pub use base::slots::{SLOTS_COUNT, SLOTS_SETTING, Slots, SlotsError, hash_tag, slot_of};
pub use base::space::Space;
pub use base::stream_id::StreamId;
pub use base::version::{Version, VersionError};
pub use keyspace::diff;
pub use keyspace::eviction::{EVICTION_SETTING, EvictionPolicy};
pub use keyspace::formula::{MEMORY_FORMULA_SETTING, MemoryFormula};
pub use keyspace::journal::events::{Event, Events, EventsPosition, Recorded};
pub use keyspace::journal::message::{Message, NOTICES_SETTING};
pub use keyspace::journal::mutation::{Edit, ExpirySource, GroupEdit, ListEdit, Mutation, StreamEdit};
pub use keyspace::leases::{LEASE_PREFIX, RESERVED_PREFIX};
pub use keyspace::page::{PAGE_BYTES_MAX, Page};
pub use keyspace::read_view::{CLOCK_HOLD_KEY, LiveRange, ReadView, end_of_prefix};
pub use keyspace::rehash::HASH_FUNCTION_SETTING;
pub use keyspace::results::Prepared;
pub use keyspace::store::{EXPIRED_REMOVED_MAX, Store};
pub use keyspace::store_id::StoreId;
pub use kv_wal::{EntryId, Index, Term};
pub use op::Op;
pub use op::apply::sequence::Parts;
pub use op::builder::{Transaction, TransactionOutcome};
pub use op::changes::KeyChange;
pub use op::collection::CollectionOp;
pub use op::condition::Origin;
pub use op::condition::{Compare, Failure, Relation, Target};
pub use op::effects::{Effect, NewExpiry};
pub use outcome::HyperLogLogError;
pub use outcome::stream::{Delivery, StreamEntry, StreamError, StreamOutcome};
pub use outcome::{Outcome, OutcomeError};
pub use persist::backup::{Backup, BackupError, BackupSummary};
pub use persist::checkpoint::{CheckpointError, CheckpointMeta};
#[cfg(feature = "durable")]
pub use persist::durable::{
    APPLY_MANY_BYTES_MAX, CorruptCheckpoint, DurableError, DurableOptions, DurableStore, Recovered, StoreStatus,
};
pub use persist::{backup, checkpoint};
pub use storage::corruption::{AuditedSlice, Corruption};
pub use storage::digest::{HashFunction, RangeDigest, Sum};
pub use storage::stream_records::{Consumer, Deduplication, Group, IdShift, IdempotencyKey, Pending};
pub use storage::tree::Range;
pub use storage::value::KEY_OVERHEAD_BYTES;
pub use storage::value::{StoredValue, StoredValueRef};
pub use types::hash::HashRef;
pub use types::hash::op::HashOp;
pub use types::hyperloglog::estimate_cardinality;
pub use types::hyperloglog::op::HyperLogLogOp;
pub use types::list::ListRef;
pub use types::list::op::ListOp;
pub use types::parking::{ParkOp, Parked};
pub use types::requirement::Requirement;
pub use types::set::op::SetOp;
pub use types::set::{SetOperator, SetRef};
pub use types::sorted_set::{
    Aggregate, Combination, ScoreCondition, Selection, SortedRange, SortedSetOp, SortedSetRef,
};
pub use types::stream::{Claim, Deliveries, GroupOp, NewId, References, StreamOp, StreamRef, Trim, TrimBy};
pub use types::string::bit_field::{BitField, BitOperator, BitStep, FieldChange, FieldOverflow};
pub use types::string::conditional::{BoundedIncrement, Comparison, ConditionalOp};
pub use types::string::put::{Condition, PutManyCondition};

// The names of earlier releases.
#[cfg(feature = "durable")]
pub use CorruptCheckpoint as DamagedCheckpoint;
pub use {
    Expiry as Deadline, ExpiryCondition as DeadlineCondition, KEY_OVERHEAD_BYTES as PAIR_OVERHEAD_BYTES,
    NewExpiry as NewDeadline, SCAN_KEYS_MAX as SCAN_PAIRS_MAX, StoredValue as Pair, StoredValueRef as PairRef,
};

/// The old name of [`StoreStatus`].
#[cfg(feature = "durable")]
#[deprecated(note = "use `StoreStatus`")]
pub type Status = StoreStatus;
