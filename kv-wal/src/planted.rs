//! Known mistakes of other logs. Tests switch them on to check that they would be found. Outside
//! this crate's unit tests, this code does nothing without the feature `planted`.

/// A mistake that can be switched on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "planted"), expect(unreachable_pub, reason = "public where tests can switch it on"))]
pub enum Mistake {
    /// A sync returns without syncing.
    NoSync,
    /// The next segment is started before the previous one is synced.
    SealedSegmentNotSynced,
    /// The checksum of a batch header does not cover the length of the body.
    ChecksumOmitsLength,
    /// A recycled segment keeps its old contents and salt.
    RecycledAsItIs,
    /// A recycled segment is overwritten before the removal of its old name is durable.
    RecycledUnderItsOldName,
    /// Opening does not rewrite batches that may be only in the page cache.
    OpenedWithoutWritingAgain,
    /// Opening does not rewrite the header of the newest segment.
    OpenedWithoutWritingTheHeaderAgain,
    /// Opening erases cut batches with zeros. Zeros do not show whether they have reached the disk.
    ErasedByZeros,
    /// Opening leaves cut batches in place.
    CutButNotErased,
    /// A corrupt last batch counts as torn.
    DamagedTakenForTorn,
    /// A corrupt batch that was durable ends the log without a report.
    DamagedTakenForTheEnd,
    /// A corrupt entry is repaired with a copy of the entry that it has replaced.
    RepairedByReplacedEntry,
    /// A new file gets its name before it is durable.
    NewFileNotSynced,
}

crate::planted_switch!(any(test, feature = "planted"));
