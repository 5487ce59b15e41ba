//! Messages that the Raft core has no part in: the driver answers them.

use bytes::Bytes;

use crate::types::{EntryId, Index};

/// Longest request or answer of a call, in bytes.
pub const CALL_BYTES_MAX: usize = 64 << 20;

/// Asks for the level of the receiver's state machine, and for the last epoch of the sender's disk
/// that the receiver knows. A disk that does not know that epoch is an older copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Introduce {
    /// The answer repeats it.
    pub token: u64,
    /// The highest level that the sender's state machine knows.
    pub machine_level_max: u16,
    /// Whether the sender's disk is full, and its last room is kept for commands that remove data.
    /// When that changes, the sender introduces itself again.
    pub is_short_of_disk: bool,
}

/// Answer to [`Introduce`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IntroduceReply {
    /// The token of the request.
    pub token: u64,
    /// The highest level that the sender's state machine knows.
    pub machine_level_max: u16,
    /// Whether the sender is the leader and a majority follows it.
    pub is_leader: bool,
    /// Whether the sender is the leader and has a majority without the receiver. If so, nothing is
    /// lost with the receiver's disk.
    pub is_needless: bool,
    /// The last epoch of the receiver's disk that the sender's log or state knows.
    pub epoch: Option<u64>,
    /// The sender's configuration in force, encoded. The receiver's may be out of date.
    pub configuration: Bytes,
}

/// Blocks of a checkpoint file that the sender has, and does not need to receive.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldBlocks {
    /// The last entry of the checkpoint that the sender is receiving.
    pub last: EntryId,
    /// The number of the first of these blocks.
    pub first: u32,
    /// Goes into the digests. It is random, so that nobody can prepare equal digests, and another
    /// one begins a new list.
    pub seed: u64,
    /// The digest of the data of each block, 16 bytes: XXH3 with 128 bits, little-endian. Without
    /// any, the leader forgets the list.
    pub digests: Bytes,
}

/// A request to the program that runs the receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Call {
    /// New for each request, also after a restart. The answer repeats it.
    pub id: u64,
    /// The request, which only the two programs understand.
    pub request: Bytes,
}

/// Answer to [`Call`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CallReply {
    /// The id of the request.
    pub id: u64,
    /// The answer of the program, or why there is none.
    pub answer: Result<Bytes, CallRefusal>,
}

/// Why a program has not answered a [`Call`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CallRefusal {
    /// It takes no calls. It has not seen the request.
    NotServed,
    /// It answers too many calls already. It has not seen the request.
    Busy,
    /// Its answer was longer than [`CALL_BYTES_MAX`], or a later release has another reason.
    NoAnswer,
}

/// Asks for the receiver's clock. The time until the answer bounds the error of the reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReadClock {
    /// The answer repeats it. It tells the sender when it has asked.
    pub token: u64,
}

/// Answer to [`ReadClock`]. Times are in microseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReadClockReply {
    /// The token of the request.
    pub token: u64,
    /// The sender's clock.
    pub wall_clock_us: u64,
    /// The earliest that the true time can be, by the clocks that the sender knows.
    pub earliest_us: u64,
    /// The latest; `u64::MAX` if the sender knows too few clocks.
    pub latest_us: u64,
}

/// Tells a node that it was removed from the cluster. It gets no entries any more, so its own log
/// may not say so.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Removed {
    /// The last entry that the sender has applied. A receiver that has applied it too knows better:
    /// it was added again.
    pub applied: Index,
    /// The sender's configuration in force, encoded: the nodes that go on.
    pub configuration: Bytes,
}
