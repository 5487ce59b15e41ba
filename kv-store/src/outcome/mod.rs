//! Outcomes of ops, and their encoding. An outcome travels back to the node that proposed the op,
//! and sessions keep it for retries.

mod format;
pub(crate) mod stream;

use bytes::Bytes;
use thiserror::Error;

use self::stream::StreamOutcome;
use crate::base::decimal::Decimal;
use crate::base::kind::WrongType;
use crate::base::score::Score;
use crate::base::space::Space;
use crate::storage::value::StoredValue;

pub(crate) use format::item_bytes;

/// The outcome of applying an [`Op`](crate::Op). It is part of the replicated state machine, so it
/// is the same on every replica.
///
/// ```
/// use kv_store::{Index, Op, Outcome, Store};
///
/// let mut store = Store::new([7; 32]);
/// let outcome = store.apply(Index::new(1), 0, &Op::Increment { key: b"visits", by: 1 }.encode()?);
/// assert_eq!(outcome, Outcome::Integer(1));
///
/// let mut bytes = Vec::new();
/// outcome.encode(&mut bytes);
/// assert_eq!(Outcome::decode(&bytes.into())?, outcome);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The write happened.
    Done,
    /// The condition did not hold; nothing changed.
    NotDone,
    /// The previous value, for an op that asked for it.
    Previous {
        /// The previous value, if the key was present.
        value: Option<Bytes>,
        /// Whether the write happened.
        done: bool,
    },
    /// The number of keys that a delete removed.
    Count(u64),
    /// The number after an increment.
    Integer(i64),
    /// The result of each step on the bits of a value; `None` where the number did not fit.
    Integers(Vec<Option<i64>>),
    /// The number after a decimal increment.
    Decimal(Decimal),
    /// The number after a [bounded increment](crate::values::string::BoundedIncrement), and what
    /// was added.
    Decimals(Vec<Decimal>),
    /// The length of the value after an append or a write to a part of it, in bytes.
    Length(u64),
    /// The pair of a key, if it is present.
    Value(Option<StoredValue>),
    /// Keys of a range with their values, in order.
    Pairs(Vec<(Bytes, StoredValue)>),
    /// The score after an increment.
    Score(Score),
    /// The elements that were taken from a collection.
    Popped {
        /// The position of its key among those of the op, from 0.
        key: u32,
        /// The elements, in the order in which they were taken.
        elements: Vec<Bytes>,
        /// For a sorted set, the score of each.
        scores: Vec<Score>,
    },
    /// What an op on a stream has added, delivered or refused.
    Stream(StreamOutcome),
    /// The outcomes of a transaction.
    Transaction {
        /// Whether the conditions held, so that `then` ran and not `otherwise`.
        held: bool,
        /// The outcome of each op. With [`Failure::GoOn`](crate::transactions::Failure::GoOn) some
        /// may be failures.
        outcomes: Vec<Outcome>,
    },
    /// An op of a transaction failed, so the whole transaction was undone.
    Failed {
        /// The position of the op in its branch, from 0.
        op: u32,
        /// The outcome of the op.
        outcome: Box<Outcome>,
    },
    /// The value to increment is not an integer of 64 bits in decimal notation. Nothing changed.
    NotAnInteger,
    /// The value to increment is not a decimal number. Nothing changed.
    NotANumber,
    /// The result of the increment is out of range. Nothing changed.
    Overflow,
    /// A value would be longer than [`VALUE_BYTES_MAX`](crate::limits::VALUE_BYTES_MAX), or the op
    /// exceeds another limit. Nothing changed.
    TooLarge,
    /// A key holds a value of another type than the op needs. Nothing changed.
    WrongType,
    /// A string is not a valid HyperLogLog. Nothing changed.
    NotHyperLogLog(HyperLogLogError),
    /// The key to copy is absent, or a [`Requirement`](crate::values::Requirement) does not hold.
    /// Nothing changed.
    NoSource,
    /// The state would grow above its memory limit. Nothing changed.
    OutOfMemory,
    /// This space would grow above a memory limit of its own, which a server can give it. Nothing
    /// changed.
    SpaceFull(Space),
    /// The op was checked against other [rules](crate::ReadView::rules) than those in force.
    /// Nothing changed except the clock.
    OtherRules,
    /// This release cannot decode the command. Nothing changed except the clock.
    Invalid,
}

/// The bytes are not an encoded [`Outcome`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{bytes} bytes cannot be decoded as an outcome")]
#[non_exhaustive]
pub struct OutcomeError {
    /// The number of bytes.
    pub bytes: usize,
}

impl Outcome {
    /// Whether the op failed, and so undoes its transaction. A condition that does not hold is not
    /// a failure.
    pub fn is_failure(&self) -> bool {
        match self {
            Outcome::Stream(outcome) => matches!(outcome, StreamOutcome::Refused { .. }),
            Outcome::NotAnInteger
            | Outcome::NotANumber
            | Outcome::Overflow
            | Outcome::TooLarge
            | Outcome::WrongType
            | Outcome::NotHyperLogLog(_)
            | Outcome::NoSource
            | Outcome::OutOfMemory
            | Outcome::SpaceFull(_)
            | Outcome::OtherRules
            | Outcome::Invalid
            | Outcome::Failed { .. } => true,
            Outcome::Done
            | Outcome::NotDone
            | Outcome::Previous { .. }
            | Outcome::Count(_)
            | Outcome::Integer(_)
            | Outcome::Integers(_)
            | Outcome::Decimal(_)
            | Outcome::Decimals(_)
            | Outcome::Length(_)
            | Outcome::Value(_)
            | Outcome::Pairs(_)
            | Outcome::Score(_)
            | Outcome::Popped { .. }
            | Outcome::Transaction { .. } => false,
        }
    }
}

impl From<WrongType> for Outcome {
    fn from(_: WrongType) -> Outcome {
        Outcome::WrongType
    }
}

/// Why a string is not a HyperLogLog. See
/// [`HyperLogLogOp`](crate::values::hyperloglog::HyperLogLogOp).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum HyperLogLogError {
    /// It lacks the header, or has the wrong length.
    #[error("the string is not a HyperLogLog")]
    OtherString,
    /// It has the header, but its registers are invalid.
    #[error("the HyperLogLog is corrupt")]
    Corrupt,
}

impl From<HyperLogLogError> for Outcome {
    fn from(error: HyperLogLogError) -> Outcome {
        Outcome::NotHyperLogLog(error)
    }
}
