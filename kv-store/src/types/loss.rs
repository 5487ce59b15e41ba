//! The vocabulary in which each type declares what a copy of its values lacks.
//!
//! A test of whole systems sends values through each path. It fails if a copy lacks anything else,
//! and if a declared loss does not occur.

/// A way on which a value is copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    /// A move of its slot to another shard.
    Move,
    /// `kv-node restore --into`.
    RestoreInto,
    /// The RDB that Redis 7 or Valkey can read, to another node: `DUMP`, or a file.
    Rdb,
    /// The RDB of Redis 8, to another node: `KV.DUMP`, a file, or a whole value for an import.
    Redis8Rdb,
    /// To a replica that is Redis 7, as a whole.
    Redis7Whole,
    /// To a replica that is Redis 7, change by change.
    Redis7Changes,
    /// To a replica that is Redis 8, as a whole.
    Redis8Whole,
    /// To a replica that is Redis 8, change by change.
    Redis8Changes,
    /// To an import that follows a node, change by change.
    ImportChanges,
}

/// A part of a value that a copy can lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fact {
    /// The order of a small hash that has a name or value of over 64 bytes.
    OrderOfLongFields,
    /// When each consumer last asked for entries.
    SeenTimes,
    /// When each consumer last got an entry.
    ActiveTimes,
    /// How often an entry was delivered, if that exceeds `i64::MAX`. The copy has that number.
    HugeDeliveryCounts,
    /// That released entries have no consumer. The copy shows one with an empty name.
    OwnerOfReleased,
    /// The pending entries that were deleted from the stream.
    PendingOfDeleted,
    /// The released entries that were deleted from the stream.
    ReleasedOfDeleted,
    /// The idempotency keys, with their settings and counters.
    IdempotencyKeys,
    /// The idempotency keys of entries that were deleted.
    IdempotencyKeysOfDeleted,
    /// How many idempotency keys were added, and how many entries were repeated.
    IdempotencyCounters,
}

/// A fact that the copies on some paths lack.
#[derive(Clone, Copy, Debug)]
pub struct Loss {
    /// What they lack.
    pub fact: Fact,
    /// The paths.
    pub paths: &'static [Path],
    /// Why they cannot have it.
    pub reason: &'static str,
}
