//! The conditions of ops, and the expiry times that puts set.

use kv_wal::Index;

use crate::base::space::Space;
use crate::base::version::Version;
use crate::storage::digest::Sum;

/// A condition of a [`Transaction`](crate::Op::Transaction): compares a part of the pair of `key`
/// with an operand.
///
/// ```
/// use kv_store::transactions::{Compare, Failure, Relation, Target};
/// use kv_store::{Index, Op, Outcome, Store};
///
/// // Increments `visits`, but only if `open` has the value `yes`.
/// let open = Compare { key: b"open", target: Target::Value(b"yes"), relation: Relation::Equal };
/// let op = Op::Transaction {
///     conditions: vec![open],
///     then: vec![Op::Increment { key: b"visits", by: 1 }],
///     otherwise: vec![],
///     failure: Failure::Undo,
/// };
///
/// let mut store = Store::new([7; 32]);
/// let outcome = store.apply(Index::new(1), 0, &op.encode()?);
/// assert_eq!(outcome, Outcome::Transaction { held: false, outcomes: vec![] });
/// # Ok::<(), kv_store::OpError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compare<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The part of the key that is compared, and the operand.
    pub target: Target<'a>,
    /// The relation of the key to the operand that must hold.
    pub relation: Relation,
}

/// The part of a key that a [`Compare`] looks at, with the operand. An absent key has version 0.0
/// and creation index 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target<'a> {
    /// The value, in byte order. For an absent key or a collection no relation holds, not even
    /// `NotEqual`.
    Value(&'a [u8]),
    /// The version of the last write.
    Version(Version),
    /// The index of the entry that created the key.
    Created(Index),
    /// Whether the key is present. `Equal` holds if it is present, `NotEqual` and `Less` if it is
    /// absent, and `Greater` never.
    Present,
    /// All pairs of a key range that begins at the key. `Equal` holds if no key in the range was
    /// written or removed and none has expired since
    /// [`range_digest`](crate::ReadView::range_digest) returned this sum. `NotEqual` holds if
    /// `Equal` does not. `Less` and `Greater` never hold.
    /// Since [level 2](crate::Op#levels).
    ///
    /// If many keys expire at once, several entries remove them. Until the last one is removed,
    /// `Equal` holds for no range.
    Range {
        /// The first key after the range; `None` means no end.
        to: Option<&'a [u8]>,
        /// The [sum](crate::integrity::RangeDigest::sum) of the keys.
        sum: Sum,
    },
    /// Like `Version`, for the key in this space. Since [level 4](crate::Op#levels).
    VersionIn(Space, Version),
}

/// The relation of a key to an operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Relation {
    /// They are equal.
    Equal,
    /// They differ.
    NotEqual,
    /// The key is less.
    Less,
    /// The key is greater.
    Greater,
}

/// What happens to a transaction if one of its ops fails.
///
/// With the variants of level 4, a write to a part of a value of 16 KiB or more counts only its own
/// bytes as written, and a `Get` of it counts for nothing. The outcome shares these values with the
/// store, and may exceed [`OUTCOME_BYTES_MAX`](crate::limits::OUTCOME_BYTES_MAX) when it is
/// encoded. The whole value counts against
/// [`TRANSACTION_COPIED_BYTES_MAX`](crate::limits::TRANSACTION_COPIED_BYTES_MAX) at a `Copy`, at
/// the first write to it, and at a write after a `Get`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failure {
    /// The whole transaction is undone. The outcome is `Failed`.
    #[default]
    Undo,
    /// The other ops still run. The failure is one of the outcomes.
    GoOn,
    /// Like `GoOn`, but no limit leaves a part of the transaction (Redis: EXEC). An op that is
    /// `TooLarge` undoes it, as with `Undo`. The memory limit is checked once, at the end: if the
    /// state has grown and is above it, the transaction is undone, and the outcome is
    /// `OutOfMemory`. Meanwhile it may exceed the limit up to its
    /// [budget](crate::Store::entry_budget_bytes). Since [level 4](crate::Op#levels).
    GoOnWithinLimits,
    /// Like `Undo`, but neither the memory limit nor the budget applies: for ops that were tried on
    /// a fork, like those of a script. Since [level 4](crate::Op#levels).
    UndoWithoutMemoryLimit,
    /// Like `Undo`, and an op also fails if it finds nothing to change: see
    /// [`Transaction::strict`](crate::Transaction::strict). Since [level 8](crate::Op#levels).
    Strict,
    /// Like `Strict` for the changes of a part of a document, but a delete, a removal or a pop may
    /// find nothing. A [`Transaction`](crate::Transaction) has this effect by default. Since
    /// [level 9](crate::Op#levels).
    StrictOnParts,
}

/// Where the value of an [`Op::Rebuild`](crate::Op::Rebuild) comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// A serialized value (Redis: RESTORE).
    Restore,
    /// The result of SORT.
    Sort,
    /// The result of GEOSEARCHSTORE.
    GeoSearch,
    /// The result of GEORADIUS.
    GeoRadius,
}
