//! The public modules by topic. They only re-export, because the source folders are layers.

pub mod values {
    //! The types of values, each with the ops that change it and the type that reads it.
    //!
    //! A value is a string or a *collection*. The op of a collection names no key: its method `on`
    //! makes the whole [`Op`](crate::Op). A type whose name ends in `Ref` borrows a collection from
    //! a [`Store`](crate::Store) or a [`ReadView`](crate::ReadView).
    //!
    //! On a durable or replicated store, the handles in [`collections`](crate::collections) are
    //! easier to use. Use these ops for what the handles lack, or to apply entries yourself.

    pub use crate::base::ranks::{End, ranks_between};
    pub use crate::op::collection::CollectionOp;
    pub use crate::op::condition::Origin;
    pub use crate::types::json::condition::PartRequirement;
    pub use crate::types::parking::ParkOp;
    pub use crate::types::requirement::Requirement;

    pub mod string {
        //! Decimal numbers, bit fields and conditional writes in strings.
        //!
        //! The common ops on strings are variants of [`Op`](crate::Op), such as `Put` and `Append`.

        pub use crate::base::decimal::{DECIMAL_SCALE_MAX, DECIMAL_TEXT_BYTES_MAX, Decimal, DecimalError};
        pub use crate::types::string::bit_field::{BitField, BitOperator, BitStep, FieldChange, FieldOverflow};
        pub use crate::types::string::conditional::{BoundedIncrement, Comparison, ConditionalOp};
    }

    pub mod hash {
        //! Hashes: fields with values, each of which can have a TTL. [`HashRef`] has an example.

        pub use crate::types::hash::HashRef;
        pub use crate::types::hash::op::HashOp;
    }

    pub mod list {
        //! Lists: elements in the order in which they were pushed. [`ListRef`] has an example.

        pub use crate::types::list::ListRef;
        pub use crate::types::list::op::ListOp;
    }

    pub mod set {
        //! Sets: distinct members. [`SetRef`] has an example.

        pub use crate::types::set::op::SetOp;
        pub use crate::types::set::{SetOperator, SetRef};
    }

    pub mod sorted_set {
        //! Sorted sets: members in the order of their scores. [`SortedSetRef`] has an example.

        pub use crate::base::score::Score;
        pub use crate::types::sorted_set::{
            Aggregate, Combination, ScoreCondition, Selection, SortedRange, SortedSetOp, SortedSetRef,
        };
    }

    pub mod stream {
        //! Streams: entries with ascending ids, and consumer groups.
        //!
        //! [`StreamOp`] adds and removes entries, and [`StreamRef`] reads them. [`GroupOp`]
        //! delivers them to consumers. Both ops return a [`StreamOutcome`].

        pub use crate::base::stream_id::StreamId;
        pub use crate::outcome::stream::{Delivery, StreamEntry, StreamError, StreamOutcome};
        pub use crate::storage::stream_records::{Consumer, Deduplication, Group, IdShift, IdempotencyKey, Pending};
        pub use crate::types::stream::{
            Claim, Deliveries, GroupOp, NewId, References, StreamOp, StreamRef, Trim, TrimBy,
        };
    }

    pub mod json {
        //! JSON documents. [`JsonRef`] reads one from a store or a view, and has an example.
        //!
        //! To write one, use the handle [`Document`](crate::collections::Document).

        pub use crate::types::json::{DEPTH_MAX, DOCUMENT_BYTES_MAX, JsonKind, JsonRef, NAME_BYTES_MAX, Number};
    }

    pub mod hyperloglog {
        //! HyperLogLogs: strings that estimate a number of distinct elements. [`HyperLogLogOp`] has
        //! an example.

        pub use crate::outcome::HyperLogLogError;
        pub use crate::types::hyperloglog::estimate_cardinality;
        pub use crate::types::hyperloglog::op::HyperLogLogOp;
    }
}

pub mod transactions {
    //! The conditions and failure modes of [`Op::Transaction`](crate::Op::Transaction).
    //!
    //! [`Transaction`](crate::Transaction) builds the common transactions without these types.

    pub use crate::op::condition::{Compare, Failure, Relation, Target};
}

pub mod journal {
    //! What a store reports about its changes. The reports exist only in memory.
    //!
    //! | report | says | recorded after | taken with |
    //! |---|---|---|---|
    //! | [`Event`] | which key has changed, with its old and new value | [`record_events`](crate::Store::record_events) | [`events_mut`](crate::Store::events_mut) |
    //! | [`Message`] | what was published, and Redis' name for a change | the same | [`take_messages`](crate::Store::take_messages) |
    //! | [`Mutation`] | which bytes or elements have changed | [`record_mutations`](crate::Store::record_mutations) | [`take_mutations`](crate::Store::take_mutations) |

    pub use crate::keyspace::journal::events::{Event, Events, EventsPosition, Recorded};
    pub use crate::keyspace::journal::message::{Message, NOTICES_SETTING};
    pub use crate::keyspace::journal::mutation::{Edit, ExpirySource, GroupEdit, ListEdit, Mutation, StreamEdit};
}

pub mod memory {
    //! How a store counts its memory, and which keys it evicts at the limit.
    //!
    //! [`Op::SetMemoryLimit`](crate::Op::SetMemoryLimit) sets the limit. The size follows from the
    //! data by a [`MemoryFormula`], so all replicas refuse the same writes. With an
    //! [`EvictionPolicy`], keys are removed to make room.

    pub use crate::keyspace::eviction::{EVICTION_SETTING, EvictionPolicy};
    pub use crate::keyspace::formula::{MEMORY_FORMULA_SETTING, MemoryFormula};
    pub use crate::keyspace::leases::{LEASE_PREFIX, RESERVED_PREFIX};
    pub use crate::storage::value::KEY_OVERHEAD_BYTES;
}

pub mod integrity {
    //! The parts of the state hash, and the results of an audit of the memory.
    //!
    //! [`ReadView::digest`](crate::ReadView::digest) returns the state hash, and
    //! [`Store::audit_slice`](crate::Store::audit_slice) verifies the stored bytes against it.
    //! [`diff`](crate::diff) finds the keys in which two stores differ.

    pub use crate::keyspace::rehash::HASH_FUNCTION_SETTING;
    pub use crate::storage::corruption::{AuditedSlice, Corruption};
    pub use crate::storage::digest::{HashFunction, RangeDigest, Sum};
}

pub mod limits {
    //! The limits of keys, values, ops and transactions. They are the same on all replicas.

    pub use crate::base::limits::{
        DELETE_RANGE_MAX, KEY_BYTES_MAX, OP_BYTES_MAX, OP_KEYS_MAX, OUTCOME_BYTES_MAX, SCAN_KEYS_MAX,
        SETTING_NAME_BYTES_MAX, SETTINGS_BYTES_MAX, TRANSACTION_CONDITIONS_MAX, TRANSACTION_COPIED_BYTES_MAX,
        TRANSACTION_OPS_MAX, TRANSACTION_RANGES_MAX, TRANSACTION_VALUE_BYTES_MAX, VALUE_BYTES_MAX,
    };
    pub use crate::keyspace::page::PAGE_BYTES_MAX;
    pub use crate::keyspace::store::EXPIRED_REMOVED_MAX;
    #[cfg(feature = "durable")]
    pub use crate::persist::durable::APPLY_MANY_BYTES_MAX;
}

#[cfg(feature = "durable")]
pub mod durable {
    //! What a [`DurableStore`](crate::DurableStore) reports about its recovery and its state.

    pub use crate::persist::durable::{CorruptCheckpoint, Recovered, StoreStatus};
}
