//! Ops: the mutations that are replicated, and their encoding.
//!
//! The node that accepts a command encodes it once as an op. The op is the payload of a log entry,
//! and each replica decodes it when it applies the entry. Keys and values are not copied by
//! decoding: they are slices of the entry.

pub(crate) mod apply;
pub(crate) mod builder;
pub(crate) mod changes;
pub(crate) mod clock_step;
pub(crate) mod collection;
pub(crate) mod condition;
pub(crate) mod decode;
pub(crate) mod effects;
mod expiring;
mod fast_hash;
pub(crate) mod format;
pub(crate) mod level;
pub(crate) mod limits;
mod name;
pub(crate) mod peek;
pub(crate) mod prefetch;
pub(crate) mod prepare;
mod scattering;
mod strict;

use kv_wal::Index;

use self::collection::CollectionOp;
use self::condition::{Compare, Failure, Origin};
use crate::base::decimal::Decimal;
use crate::base::expiry::{Expiry, ExpiryCondition};
use crate::base::kind::Kind;
use crate::base::space::Space;
use crate::types::string::bit_field::{BitOperator, BitStep};
use crate::types::string::put::{Condition, PutManyCondition};

/// A mutation that all replicas apply, or a read at a fixed position in the log. It borrows its
/// keys and values.
///
/// To every op, an expired key is absent. If there is a memory limit, any op that writes may have
/// the outcome [`OutOfMemory`](crate::Outcome::OutOfMemory). An op whose condition does
/// not hold, or that fails ([`is_failure`](crate::Outcome::is_failure)), changes nothing.
///
/// # Levels
///
/// Some ops are known only since a later level than 1. A store at a lower level changes nothing,
/// and the outcome is [`Invalid`](crate::Outcome::Invalid):
///
/// - `kv_repl::ReplicatedStore` has the level when all nodes of the cluster run a release that
///   knows it. Its calls wait for the level of a new cluster.
/// - `DurableStore` always has it.
/// - A [`Store`](crate::Store) of your own has it after [`set_level`](crate::Store::set_level).
///
/// Level 5 corrects the ops with a [range of
/// members](crate::values::sorted_set::SortedRange::Members), gives entries a
/// [budget](crate::Store::entry_budget_bytes), and lets [writes evict](crate::Store::writes_evict).
/// Level 6 evicts no [keys of leases](crate::Store::is_pinned). Level 8 keeps longer
/// [hashes](crate::values::hash::HashRef) in order. So replay each entry of a log at the level at
/// which it was first applied.
///
/// ```
/// use kv_store::{Condition, Expiry, Op};
///
/// let op = Op::Put {
///     key: b"greeting",
///     value: b"hello",
///     condition: Condition::IfAbsent,
///     deadline: Expiry::None,
///     want_previous: false,
/// };
/// let bytes = op.encode().unwrap();
/// assert_eq!(Op::decode(&bytes).unwrap(), op);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Op<'a> {
    /// Sets a key (Redis: SET). Outcome `Done` or `NotDone`, or `Previous` if `want_previous` is
    /// set.
    Put {
        /// The key.
        key: &'a [u8],
        /// The new value.
        value: &'a [u8],
        /// When the put happens.
        condition: Condition<'a>,
        /// The new expiry time.
        deadline: Expiry,
        /// Whether to return the previous value.
        want_previous: bool,
    },
    /// Removes keys (Redis: DEL). Outcome `Count`: the number of keys that were present.
    Delete {
        /// The keys. A key that is listed twice counts once.
        keys: Vec<&'a [u8]>,
    },
    /// Removes a key and returns its value (Redis: GETDEL). Outcome `Previous`, with `done` if the
    /// key was present.
    Take {
        /// The key.
        key: &'a [u8],
    },
    /// Removes all pairs of a key range, or none. Outcome `Count`: the number of keys that were
    /// present. The outcome is `TooLarge` if more than
    /// [`DELETE_RANGE_MAX`](crate::limits::DELETE_RANGE_MAX) keys are stored in the range,
    /// including expired ones. Then split the range at a key from [`nth`](crate::ReadView::nth).
    DeleteRange {
        /// The first key that may be in the range.
        from: &'a [u8],
        /// The first key after the range; `None` means no end.
        to: Option<&'a [u8]>,
    },
    /// Adds to an integer (Redis: INCRBY). An absent key counts as 0, and the expiry time stays.
    /// Outcome `Integer` with the new number, or `NotAnInteger` or `Overflow`.
    Increment {
        /// The key.
        key: &'a [u8],
        /// The number to add.
        by: i64,
    },
    /// Adds to a decimal number exactly (Redis: INCRBYFLOAT, which rounds). An absent key counts as
    /// 0, and the expiry time stays. Outcome `Decimal` with the new number, or `NotANumber` or
    /// `Overflow`.
    IncrementDecimal {
        /// The key.
        key: &'a [u8],
        /// The number to add.
        by: Decimal,
    },
    /// Appends to a value (Redis: APPEND). An absent key counts as empty, and the expiry time
    /// stays. Outcome `Length` with the new length, or `TooLarge`.
    Append {
        /// The key.
        key: &'a [u8],
        /// The bytes to append.
        value: &'a [u8],
    },
    /// Overwrites a part of a value (Redis: SETRANGE). If the value is shorter than `offset`, zeros
    /// fill the gap. An absent key counts as empty, and the expiry time stays. Outcome `Length`
    /// with the new length, or `TooLarge`. An empty part changes nothing and is never too large.
    SetRange {
        /// The key.
        key: &'a [u8],
        /// The position of the first overwritten byte.
        offset: u64,
        /// The new bytes of the part.
        value: &'a [u8],
    },
    /// Sets several keys, all or none (Redis: MSET, MSETNX), without expiry times. If a key is
    /// listed twice, the later value wins. Outcome `Done` or `NotDone`.
    PutMany {
        /// The keys and their new values.
        pairs: Vec<(&'a [u8], &'a [u8])>,
        /// When the put happens.
        condition: PutManyCondition,
    },
    /// Like `PutMany`, with an expiry time for all keys (Redis: MSETEX). Since [level
    /// 4](Op#levels).
    PutManyUntil {
        /// The keys and their new values.
        pairs: Vec<(&'a [u8], &'a [u8])>,
        /// When the put happens.
        condition: PutManyCondition,
        /// The new expiry time of each key.
        deadline: Expiry,
    },
    /// Reads and writes integers within a value, one step after the other (Redis: BITFIELD,
    /// SETBIT). The value grows to hold every field that a step sets or adds to. If no byte
    /// changes, the key is not written. Outcome `Integers` with the result of each step, or
    /// `TooLarge`. Since [level 4](Op#levels).
    ChangeBits {
        /// The key.
        key: &'a [u8],
        /// The steps; at most [`OP_KEYS_MAX`](crate::limits::OP_KEYS_MAX).
        steps: Vec<BitStep>,
    },
    /// Sets a key to a bitwise combination of values, without an expiry time (Redis: BITOP).
    /// Shorter and absent values count as filled with zeros. An empty result removes the key.
    /// Outcome `Length`. Since [level 4](Op#levels).
    CombineBits {
        /// The key to set.
        key: &'a [u8],
        /// How the values are combined.
        operator: BitOperator,
        /// The keys of the values.
        sources: Vec<&'a [u8]>,
    },
    /// Changes a collection. An absent key is an empty one, and one that becomes empty is
    /// removed, unless it is a stream. Outcome `WrongType` if a key has another type. Since
    /// [level 4](Op#levels).
    Collection {
        /// The key.
        key: &'a [u8],
        /// The change.
        op: CollectionOp<'a>,
    },
    /// Removes keys in this order while the state exceeds the memory limit, as far as its
    /// [`EvictionPolicy`](crate::memory::EvictionPolicy) allows. Outcome `Count`. Since
    /// [level 4](Op#levels).
    Evict {
        /// The keys, each with the version that it must still have.
        keys: Vec<(&'a [u8], crate::Version)>,
    },
    /// Sends a [`Message`](crate::journal::Message), and stores nothing (Redis: PUBLISH). Outcome
    /// `Done`. Since [level 4](Op#levels).
    Publish {
        /// The channel, which has the limit of a key.
        channel: &'a [u8],
        /// The message, which has the limit of a value.
        text: &'a [u8],
        /// Whether it is a shard channel (Redis: SPUBLISH). Those have names of their own.
        is_sharded: bool,
    },
    /// Sets or removes the expiry time of a key (Redis: the EXPIRE family, PERSIST, GETEX). Outcome
    /// `Done`, `NotDone` if the key is absent or the condition does not hold, or `Previous` if
    /// `want_value` is set. An expiry time that has passed already removes the key. This counts as
    /// a write, so the key gets a new version.
    SetDeadline {
        /// The key.
        key: &'a [u8],
        /// The new expiry time in milliseconds of the replicated clock; `None` removes it.
        deadline: Option<u64>,
        /// When it is set.
        condition: ExpiryCondition,
        /// Whether to return the value.
        want_value: bool,
    },
    /// Like `SetDeadline`, but the new expiry time is relative to the time of the entry (Redis:
    /// EXPIRE, PEXPIRE). Since [level 2](Op#levels).
    ExpireIn {
        /// The key.
        key: &'a [u8],
        /// Milliseconds from the replicated clock to the new expiry time. Zero and negative numbers
        /// remove the key.
        after_ms: i64,
        /// When the expiry time is set.
        condition: ExpiryCondition,
        /// Whether to return the value.
        want_value: bool,
    },
    /// Copies the value and the expiry time of one key to another (Redis: COPY, RENAME, RENAMENX).
    /// Outcome `Done`, `NotDone` if `to` is present but must be absent, or `NoSource`. A key that
    /// is copied to itself does not change; the outcome is `Done` or `NotDone`.
    Copy {
        /// The source key.
        from: &'a [u8],
        /// The target key.
        to: &'a [u8],
        /// Whether the copy happens only if `to` is absent.
        if_absent: bool,
        /// Whether to remove `from`.
        remove_source: bool,
    },
    /// Like `Copy`, with a target in any space (Redis: MOVE, COPY with DB). Since
    /// [level 4](Op#levels).
    CopyToSpace {
        /// The source key.
        from: &'a [u8],
        /// The space of the target.
        space: Space,
        /// The target key.
        to: &'a [u8],
        /// Whether the copy happens only if `to` is absent.
        if_absent: bool,
        /// Whether to remove `from`.
        remove_source: bool,
    },
    /// Reads a key at this position in the log, for transactions. Outcome `Value`.
    Get {
        /// The key.
        key: &'a [u8],
    },
    /// Like `Get`, but a collection comes [with its
    /// elements](crate::StoredValueRef::to_stored_with_elements). The encoded outcome does not have
    /// them. Since [level 5](Op#levels).
    GetElements {
        /// The key.
        key: &'a [u8],
    },
    /// Reads the length of a value at this position in the log (Redis: STRLEN, ZCARD and their
    /// like). Its outcome shares nothing with the store, so the next write copies nothing. Outcome
    /// `Length`, `Value` without one if the key is absent, or `WrongType`. Since
    /// [level 9](Op#levels).
    GetLength {
        /// The key.
        key: &'a [u8],
        /// The type that the value must have. A JSON document has no length.
        kind: Kind,
    },
    /// Replaces a key, whatever its type, by the value that several ops build (Redis: RESTORE, and
    /// the commands that store a result). They take effect together or not at all, and are reported
    /// as one change. Outcome `Done`, `NotDone` if the key is present but must be absent, or that
    /// of the first op that fails. Since [level 5](Op#levels).
    Rebuild {
        /// The key.
        key: &'a [u8],
        /// Where the value comes from, which names its [notice](crate::journal::Message::Notice).
        origin: Origin,
        /// Whether it happens only if the key is absent.
        if_absent: bool,
        /// `Put`, `SetDeadline`, `ExpireIn`, and quick ops on a collection, all on this key alone.
        ops: Vec<Op<'a>>,
    },
    /// Reads a part of a value at this position in the log (Redis: GETRANGE). Outcome `Value`: the
    /// key with only that part of its value, as
    /// [`StoredValueRef::part`](crate::StoredValueRef::part) returns it.
    GetRange {
        /// The key.
        key: &'a [u8],
        /// The first byte of the part. Negative positions count from the end.
        first: i64,
        /// The last byte of the part. Negative positions count from the end.
        last: i64,
    },
    /// Reads a key range at this position in the log, for transactions. Outcome `Pairs`. The
    /// outcome is `TooLarge` if it would exceed
    /// [`OUTCOME_BYTES_MAX`](crate::limits::OUTCOME_BYTES_MAX), or if the scan had to read more
    /// than [`SCAN_KEYS_MAX`](crate::limits::SCAN_KEYS_MAX) stored keys.
    Scan {
        /// The first key that may be in the range.
        from: &'a [u8],
        /// The first key after the range; `None` means no end.
        to: Option<&'a [u8]>,
        /// Most keys to return.
        limit: u32,
    },
    /// Reads the replicated clock at this position in the log (Redis: TIME). Outcome `Integer`, in
    /// milliseconds. Since [level 2](Op#levels).
    Clock,
    /// Removes all pairs of its space (Redis: FLUSHDB). Outcome `Done`.
    Clear,
    /// Removes the pairs of all spaces but [`Space::SYSTEM`] (Redis: FLUSHALL). Outcome `Done`.
    /// Since [level 4](Op#levels).
    ClearAll,
    /// Exchanges the pairs of two spaces, which keep their versions (Redis: SWAPDB). Outcome
    /// `Done`. Since [level 4](Op#levels).
    SwapSpaces {
        /// One space.
        a: Space,
        /// The other one.
        b: Space,
    },
    /// An op on the keys of another space than 0, with its outcome. [`Op::in_space`] makes one.
    /// Since [level 4](Op#levels).
    InSpace {
        /// The space.
        space: Space,
        /// Any op that is allowed in a transaction, but another `InSpace`.
        op: Box<Op<'a>>,
    },
    /// Sets the limit for [`memory_bytes`](crate::ReadView::memory_bytes), above which writes that
    /// need more memory are refused. Keys that are stored already stay. Outcome `Done`.
    SetMemoryLimit {
        /// The limit in bytes; `None` removes it.
        bytes: Option<u64>,
    },
    /// Sets or removes a setting: a small text beside the keys, which is in checkpoints and under
    /// the state hash, but in backups only on request. No op on keys changes it. Outcome `Done`,
    /// or `TooLarge` if all settings together would exceed
    /// [`SETTINGS_BYTES_MAX`](crate::limits::SETTINGS_BYTES_MAX). Since [level 3](Op#levels).
    SetSetting {
        /// Its name.
        name: &'a [u8],
        /// The new value; `None` removes the setting.
        value: Option<&'a [u8]>,
        /// Whether the program decides by this setting which ops it makes. From then on every op
        /// must name the rules that it was checked against: see `UnderRules`.
        is_rule: bool,
    },
    /// An op that was checked against these rules. If others are in force, it changes nothing, and
    /// the outcome is [`OtherRules`](crate::Outcome::OtherRules): check it again. An op without
    /// this was checked against no rules. Since [level 3](Op#levels).
    ///
    /// ```
    /// use kv_store::{Index, Op, Outcome, Store};
    ///
    /// let mut store = Store::new([7; 32]);
    /// store.set_level(3);
    /// let rule = Op::SetSetting { name: b"may write", value: Some(b"ada"), is_rule: true };
    /// store.apply(Index::new(1), 0, &rule.encode()?);
    ///
    /// let op = Op::Append { key: b"k", value: b"v" }.encode()?;
    /// assert_eq!(store.apply(Index::new(2), 0, &op), Outcome::OtherRules);
    /// let checked = Op::encode_under(store.rules(), &op);
    /// assert_eq!(store.apply(Index::new(3), 0, &checked), Outcome::Length(1));
    /// # Ok::<(), kv_store::OpError>(())
    /// ```
    UnderRules {
        /// The [rules](crate::ReadView::rules) that it was checked against.
        rules: Index,
        /// Any op but another `UnderRules`.
        op: Box<Op<'a>>,
    },
    /// Runs several ops, with no other op in between. Conditions choose which ones (etcd: Txn;
    /// Redis: EXEC). Outcome `Transaction`, or `Failed` if an op fails and `failure` is
    /// [`Failure::Undo`]. If the outcomes exceed
    /// [`OUTCOME_BYTES_MAX`](crate::limits::OUTCOME_BYTES_MAX), or if the ops write more than
    /// [`TRANSACTION_VALUE_BYTES_MAX`](crate::limits::TRANSACTION_VALUE_BYTES_MAX) bytes of values,
    /// the transaction is undone whatever `failure` is, and its outcome is `TooLarge`. See
    /// [`Compare`] for an example.
    Transaction {
        /// The conditions on the state before the first op. All must hold.
        conditions: Vec<Compare<'a>>,
        /// The ops to run if the conditions hold: any ops on keys, and `Clock`.
        then: Vec<Op<'a>>,
        /// The ops to run if they do not hold.
        otherwise: Vec<Op<'a>>,
        /// What happens if an op fails, as [`is_failure`](crate::Outcome::is_failure) says of its
        /// outcome.
        failure: Failure,
    },
    /// A part of a sequence of ops that is too long for one entry. The store keeps each part, with
    /// the outcome `NotDone`. The last one runs the ops of all, with the outcome `Done`. So they
    /// take effect together or not at all.
    ///
    /// Each op has the limits of an entry of its own, but no memory limit, and its outcome is
    /// dropped: try the ops on a [fork](crate::Store::fork) first. Append the parts together. They
    /// are dropped after a second of the replicated clock, or when another sequence begins; a later
    /// part is then `Invalid`. [`Op::encode_parts`] has an example. Since [level 5](Op#levels).
    Part {
        /// The number of parts before it.
        number: u32,
        /// Whether it ends the sequence.
        is_last: bool,
        /// Any ops that are allowed in a transaction.
        ops: Vec<Op<'a>>,
    },
}

#[cfg(test)]
mod tests;
