//! The types of Raft: nodes, members, hard state, configurations, entries and their kinds.

pub(crate) mod configuration;
pub(crate) mod entries;
pub(crate) mod levels;
mod quorum;

use std::fmt;
use std::time::Duration;

pub use kv_wal::{Entry, EntryId, Index, Kind, Term};

pub use self::configuration::Configuration;
pub use self::entries::Entries;
pub use self::levels::Levels;

/// Members in one list of a configuration, at most.
pub const MEMBERS_MAX: usize = 64;

/// Longest address of a node, in bytes.
pub(crate) const ADDRESS_BYTES_MAX: usize = 1024;

/// A hundred years. Longer times from a program count as this, which can be added to any clock.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// The number of a node, at least 1. Operators choose it.
///
/// ```
/// use kv_repl::NodeId;
///
/// assert_eq!(NodeId::from(3), NodeId::new(3));
/// assert_eq!(NodeId::new(3).to_string(), "3");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(u64);

/// The number of a disk. A node with an empty disk draws it at random and stores it.
///
/// A node that lost its disk comes back with another incarnation, so the other nodes do not mistake
/// it for the one that once voted and acknowledged.
///
/// ```
/// use kv_repl::types::Incarnation;
///
/// // It is displayed with sixteen digits, so that two of them are easy to tell apart.
/// assert_eq!(Incarnation::new(0x7f3a).to_string(), "0000000000007f3a");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(u64);

/// A node with one particular disk. Votes and acknowledgements count only if they come from a
/// member.
///
/// ```
/// use kv_repl::types::{Incarnation, Member, NodeId};
///
/// let before = Member::new(NodeId::new(3), Incarnation::new(0x7f3a));
/// let after = Member { incarnation: Incarnation::new(0x11c2), ..before };
/// assert_eq!(before.id, after.id);
/// assert_ne!(before, after, "the same node with another disk is another member");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    /// The node's number.
    pub id: NodeId,
    /// The number of its disk.
    pub incarnation: Incarnation,
}

/// The term and the vote, which must be durable before any reply that depends on them (Raft paper,
/// figure 2, persistent state).
///
/// A node that has voted keeps its vote for the rest of the term, also after a restart:
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut boot = Boot::first(three());
/// boot.hard_state = HardState { term: Term::new(5), voted_for: Some(member(3)) };
/// let mut raft = start(Options::default(), boot);
/// let request = VoteRequest { term: Term::new(5), last: id(4, 9), is_ordered: false };
/// let refused = VoteReply { term: Term::new(5), granted: false };
/// assert_eq!(answer(&mut raft, Message::RequestVote(request)), Message::RequestVoteReply(refused));
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term that the node knows.
    pub term: Term,
    /// The candidate that it voted for in that term.
    pub voted_for: Option<Member>,
}

/// The requested role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// Not a member.
    Removed,
    /// Receives the log, but has no vote.
    Learner,
    /// Votes.
    Voter,
}

impl From<u64> for NodeId {
    fn from(number: u64) -> NodeId {
        NodeId::new(number)
    }
}

impl NodeId {
    /// The node with this number.
    pub const fn new(value: u64) -> Self {
        NodeId(value)
    }

    /// The number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

/// The upper 40 bits of a placeholder. A disk draws them by chance once in 10^12 times. The leader
/// would then assume levels for that node while it is away.
const PLACEHOLDER: u64 = 0x00_ab5e_7700;

impl Incarnation {
    /// The incarnation of a founder that was away when its group was created. No disk has it. It
    /// holds the levels that the node is taken to support; earlier releases see a random number.
    pub(crate) fn placeholder(assumed: Levels) -> Self {
        Incarnation(PLACEHOLDER << 24 | u64::from(assumed.replication.min(0xff)) << 16 | u64::from(assumed.machine))
    }

    /// The levels in a [placeholder](Self::placeholder).
    pub(crate) fn assumed_levels(self) -> Option<Levels> {
        let levels = Levels { replication: (self.0 >> 16 & 0xff) as u16, machine: self.0 as u16 };
        (self.0 >> 24 == PLACEHOLDER).then_some(levels)
    }

    /// The incarnation with this number.
    pub const fn new(value: u64) -> Self {
        Incarnation(value)
    }

    /// The number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl Member {
    /// Node `id` with the disk `incarnation`.
    pub const fn new(id: NodeId, incarnation: Incarnation) -> Self {
        Member { id, incarnation }
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.id, self.incarnation)
    }
}

/// The kinds of entries that replication itself uses. The log stores them without looking.
pub mod kind {
    use super::Kind;

    /// A new leader's first entry (Raft paper, section 8).
    pub const NOOP: Kind = Kind(0);
    /// A command for the state machine, within a session.
    pub const COMMAND: Kind = Kind(1);
    /// The first entry of every log: the bootstrap members, and the secret that they share.
    pub const FOUNDING: Kind = Kind(2);
    /// Opens the session of a node's process. An older session of the same node ends.
    pub const SESSION: Kind = Kind(3);
    /// A mark: each replica notes its state hash when it applies this. If it has a command, that is
    /// the index of an earlier mark whose state is no longer needed, or zero: a little-endian
    /// `u64`. No state is kept for such a mark.
    pub const MARK: Kind = Kind(4);
    /// Stands for a command that its client has given up, and takes its sequence number.
    pub const SKIP: Kind = Kind(5);
    /// The configuration from here on (thesis, chapter 4).
    pub const CONFIGURATION: Kind = Kind(6);
    /// The state hash that a majority had at a mark: see [`Agreed`](crate::raft::Agreed).
    pub const AGREED: Kind = Kind(7);

    /// The leader appends it for its stamp, when a deadline of the state machine has passed and no
    /// command came. With a payload, it limits how fast later stamps catch up with the true time.
    pub const CLOCK: Kind = Kind(8);
    /// The requested role and address of a node.
    pub const SEAT: Kind = Kind(9);
    /// A disk has begun another epoch. An older copy of that disk does not know it.
    pub const EPOCH: Kind = Kind(10);
    /// Tells a node that the next entry is the command for its request: the id of that
    /// request, and then a note. It changes no state.
    pub const RECEIPT: Kind = Kind(11);
    /// A command of a client outside the cluster. It counts only in the term that it names, and
    /// every node keeps its outcome for a while.
    pub const OWNED: Kind = Kind(12);
    /// The time steps to the stamp of this entry, which alone can be earlier than the one before.
    /// The payload is the time before the step, as a little-endian `u64`, and then the
    /// [command](crate::StateMachine::clock_step) for the state machine.
    pub const STEP: Kind = Kind(13);

    /// Whether an entry of this kind has a client's command for the state machine.
    pub(crate) fn is_command(kind: Kind) -> bool {
        matches!(kind, COMMAND | OWNED)
    }

    /// Whether only the core or the founder of a cluster makes entries of this kind.
    pub fn is_reserved(kind: Kind) -> bool {
        matches!(kind, NOOP | FOUNDING | CONFIGURATION | AGREED)
    }

    /// Whether a follower may ask the leader to append an entry of this kind. Only leaders and
    /// founders make the others.
    pub fn is_forwarded(kind: Kind) -> bool {
        matches!(kind, COMMAND | SESSION | MARK | SKIP | EPOCH | OWNED)
    }
}
