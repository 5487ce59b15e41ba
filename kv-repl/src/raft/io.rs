//! The inputs and outputs of the core, as plain types.
//!
//! The types enforce the order. Only a [`Write`] can be turned into a [`Durable`], and only a
//! `Durable` makes the core believe that something is on the disk. Until then it emits nothing that
//! depends on it. So every [`Output::Send`] may be sent at once, even before the writes that came
//! out ahead of it.

use super::agreement::Agreed;
use crate::message::{InstallSnapshot, Message};
use crate::types::{Configuration, Entries, EntryId, HardState, Index, Member, NodeId, Term};

/// What the disk held when the node started.
///
/// Log and checkpoint must fit together: `base.index <= applied <= last`, and the checkpoint ends
/// with the log's entry at `applied`, or with its `base`. If they do not, reset the log to the
/// checkpoint first. If the entry at `applied` is lost, make it the log's base.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut boot = Boot::first(three());
/// boot.hard_state = HardState { term: Term::new(4), voted_for: None };
/// boot.terms = vec![id(1, 1), id(4, 3)]; // entries 1 and 2 are of term 1, and 3 to 5 of term 4
/// boot.last = Index::new(5);
/// let raft = Raft::new(member(1), Options::default(), boot, Duration::ZERO);
/// assert_eq!(raft.last(), id(4, 5));
/// assert_eq!(raft.committed(), Index::ZERO, "the next leader decides that");
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Boot {
    /// Term and vote.
    pub hard_state: HardState,
    /// The configuration as of `applied`.
    pub configuration: Configuration,
    /// The configurations in the log after `applied`, with their indexes: the payloads of entries
    /// of the kind [`kind::CONFIGURATION`](crate::types::kind::CONFIGURATION).
    pub configurations: Vec<(Index, Configuration)>,
    /// The entry before the first one in the log.
    pub base: EntryId,
    /// The first entry of each run of equal terms in the log after `base`.
    pub terms: Vec<EntryId>,
    /// Index of the last entry in the log; that of `base` if there is none.
    pub last: Index,
    /// Last entry that the restored state machine has applied. All entries up to it are committed.
    pub applied: Index,
    /// The greatest stamp on any entry in the state machine or the log.
    pub stamp_ms: u64,
    /// Ranges of the log after `applied` that cannot be read, in order. The last entry and the hard
    /// state must be known. A node that has lost them begins again with an empty disk and another
    /// incarnation.
    pub lost: Vec<Lost>,
    /// Whether the state was last known to differ from the majority's: see
    /// [`super::Raft::handle_diverged`].
    pub is_diverged: bool,
}

impl Boot {
    /// A node of this cluster with an empty disk.
    pub fn first(configuration: Configuration) -> Boot {
        Boot {
            hard_state: HardState::default(),
            configuration,
            configurations: Vec::new(),
            base: EntryId::ZERO,
            terms: Vec::new(),
            last: Index::ZERO,
            applied: Index::ZERO,
            stamp_ms: 0,
            lost: Vec::new(),
            is_diverged: false,
        }
    }
}

/// A range of lost entries.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let lost = Lost { first: Index::new(2), next: id(1, 3) }; // entry 2 cannot be read
/// let mut boot = boot_with_log();
/// boot.lost = vec![lost];
/// let mut raft = start(Options::default(), boot);
/// let Some(Message::FetchEntries(question)) = sent(&mut raft).pop() else { panic!("another node is asked") };
/// assert_eq!((question.first, question.next), (lost.first, lost.next));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lost {
    /// The first lost entry.
    pub first: Index,
    /// The entry after the last lost one, which is known.
    pub next: EntryId,
}

/// The role of a node (Raft paper, figure 4).
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut raft = follower();
/// raft.handle_timeout(NOW);
/// assert_eq!(raft.role(), Role::PreCandidate);
/// let yes = VoteReply { term: Term::new(1), granted: true };
/// raft.handle_message(NOW, member(2), Message::PreVoteReply(yes));
/// assert_eq!(raft.role(), Role::Candidate);
/// outputs(&mut raft); // its vote for itself is durable now
/// raft.handle_message(NOW, member(2), Message::RequestVoteReply(yes));
/// assert_eq!(raft.role(), Role::Leader);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Answers leaders and candidates.
    Follower,
    /// Asks whether it would be elected, before it begins an election (thesis, section 9.6).
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Takes proposals and replicates them.
    Leader,
}

/// Something for the driver to do. Carry out outputs in the order in which they come. A driver that
/// does not know an output must end the node, since the core relies on it.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut raft = leader();
/// raft.propose(NOW, 0, &[command("count")])?;
/// let Some(Output::Send { to, message }) = raft.poll_output() else { panic!("sent first") };
/// let Some(Output::Write(write)) = raft.poll_output() else { panic!("then written") };
/// assert_eq!((to, message.entries()), (member(2), &write.entries[..]));
/// # Ok::<(), ProposeError>(())
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub enum Output {
    /// Send this message, or lose it: the core copes with lost, repeated and reordered messages.
    Send {
        /// The receiver.
        to: Member,
        /// The message.
        message: Message,
    },
    /// Write this to the log, after all earlier writes.
    Write(Write),
    /// Run these committed entries through the state machine, after all earlier ones.
    Apply(Apply),
    /// Read entries that are no longer in memory.
    ReadLog(ReadLog),
    /// Write these entries in the place of lost ones, and call [`super::Raft::handle_repaired`]
    /// when they are durable.
    Repair(Entries),
    /// The disk has lost these entries while this node runs: see
    /// [`super::Raft::handle_unreadable`]. Store them again, except for those that the log does not
    /// have any more or can read after all, and call [`super::Raft::handle_stored_again`] when they
    /// are durable, or [`super::Raft::handle_not_stored`] if the disk is full.
    StoreAgain(Entries),
    /// Entries from here on are lost and cannot be repaired. Replace this disk: begin again with an
    /// empty one and another incarnation.
    LogLost {
        /// The first lost entry.
        first: Index,
    },
    /// The log cannot provide an entry that is needed. No checkpoint can replace it, since it may
    /// not be committed. Call [`super::Raft::handle_read_failure`] if the log can store it again,
    /// or end this node. When it starts again, it finds the lost entries and fetches them from
    /// other nodes.
    Unreadable {
        /// That entry.
        first: Index,
    },
    /// The received checkpoint that ends with this entry covers lost entries. Remove the log up to
    /// and including it, before any later [`Output::Write`]. The core expects no answer.
    ForgetPrefix(EntryId),
    /// Send a piece of a checkpoint.
    SendSnapshot(SendSnapshot),
    /// A follower could not use the checkpoint that ends with `last`. The file may be corrupt on
    /// this node: verify it, and if it is, send it no more.
    VerifySnapshot {
        /// Last entry that the checkpoint covers.
        last: EntryId,
    },
    /// Store a piece of a checkpoint and answer with [`super::Raft::handle_snapshot`].
    SnapshotPiece {
        /// The leader.
        from: Member,
        /// The piece.
        piece: InstallSnapshot,
    },
    /// Load the received checkpoint that ends with `last` into the state machine, in order with
    /// [`Output::Apply`]. It may end before the last applied entry if the state differs from the
    /// majority's: see [`super::Raft::handle_diverged`].
    Restore {
        /// Last entry that the checkpoint covers.
        last: EntryId,
    },
    /// This leader steps down, because a majority of the voters had another state hash at this
    /// mark. Do the same as when you apply this [`Agreed`], and call
    /// [`super::Raft::handle_diverged`].
    Compare(Agreed),
    /// The read may be done as soon as the state machine has applied everything up to `index`.
    ReadReady {
        /// As passed to [`super::Raft::read`].
        token: u64,
        /// At least the index of every write that was confirmed before the read was asked for.
        index: Index,
    },
    /// The read cannot be done: no leader is known, or the leader could not confirm in time that it
    /// still leads. Ask again if the read is still wanted.
    ReadRejected {
        /// As passed to [`super::Raft::read`].
        token: u64,
    },
    /// Role, term or leader have changed.
    Role(RoleChange),
}

/// A node's role, term and leader.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut raft = follower();
/// raft.handle_message(NOW, member(2), Message::AppendEntries(heartbeat()));
/// let Some(Output::Role(change)) = raft.poll_output() else { panic!("it has a leader now") };
/// assert_eq!((change.role, change.term, change.leader), (Role::Follower, Term::new(1), Some(NodeId::new(2))));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RoleChange {
    /// The role of this node.
    pub role: Role,
    /// The term that it is in.
    pub term: Term,
    /// The leader of this term, if known. It may be this node.
    pub leader: Option<NodeId>,
}

/// Something to write to the log: first the reset, then entries and hard state together. Several
/// writes may share one sync.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut raft = leader();
/// raft.propose(NOW, 0, &[command("count")])?;
/// let write = next_write(&mut raft);
/// assert_eq!(write.entries[0].payload(), "count");
/// assert_eq!(write.hard_state, None, "term and vote have not changed");
/// # Ok::<(), ProposeError>(())
/// ```
#[derive(Debug)]
#[must_use = "the core acknowledges only what was written"]
pub struct Write {
    /// Consecutive entries. They replace everything in the log from the index of the first one on.
    pub entries: Entries,
    /// Replaces the hard state.
    pub hard_state: Option<HardState>,
    /// The log drops all its entries, and starts again after this one.
    pub reset: Option<EntryId>,
    pub(super) sequence: u64,
}

impl Write {
    /// Call this only after a sync that began after this write has returned. It covers all earlier
    /// writes too, so one sync needs to report only the last one.
    pub fn into_durable(self) -> Durable {
        Durable { sequence: self.sequence }
    }
}

/// Proof that a [`Write`] and all writes before it are durable.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut raft = follower();
/// let request = VoteRequest { term: Term::new(1), last: EntryId::ZERO, is_ordered: false };
/// raft.handle_message(NOW, member(2), Message::RequestVote(request));
/// let write = next_write(&mut raft);
/// assert!(raft.poll_output().is_none(), "a vote is sent only when it is durable");
/// let durable: Durable = write.into_durable();
/// raft.handle_durable(NOW, durable);
/// assert!(matches!(raft.poll_output(), Some(Output::Send { .. })));
/// ```
#[derive(Debug)]
#[must_use = "the core waits until this is passed to `handle_durable`"]
pub struct Durable {
    pub(super) sequence: u64,
}

/// Committed entries.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut raft = leader();
/// let last = raft.propose(NOW, 0, &[command("count")])?.index;
/// outputs(&mut raft);
/// reply(&mut raft, 2, AppendResult::Durable(last));
/// let applied = outputs(&mut raft).into_iter().find_map(|output| match output {
///     Output::Apply(Apply::Entries(pieces)) => Some(pieces),
///     _ => None,
/// });
/// assert_eq!(applied.expect("a majority has it")[0][0].payload(), "count");
/// # Ok::<(), ProposeError>(())
/// ```
#[derive(Debug)]
pub enum Apply {
    /// The entries, in pieces, none of which is empty. They need not be durable in this node's own
    /// log, since a majority of the others has them.
    Entries(Vec<Entries>),
    /// Entries that are durable in this node's own log, but no longer in memory.
    Stored {
        /// The first entry.
        first: Index,
        /// The last entry.
        last: Index,
    },
}

/// A request for entries that are no longer in memory, answered by
/// [`super::Raft::handle_log_read`]. The core ignores the answer if it has asked for the same peer
/// again since.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut raft = elect(start(Options::default(), boot_with_log())); // entries 1 to 3 are on the disk alone
/// reply(&mut raft, 2, AppendResult::Durable(Index::ZERO));
/// let request = outputs(&mut raft).into_iter().find_map(|output| match output {
///     Output::ReadLog(request) => Some(request),
///     _ => None,
/// });
/// assert_eq!(request.expect("node 2 has none of them").from, Index::new(1));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReadLog {
    /// The node that the entries are for.
    pub peer: Member,
    /// Repeat this in the answer.
    pub token: u64,
    /// The first entry to read.
    pub from: Index,
    /// Bytes of entries to read at most. One entry is read however large it is.
    pub bytes_max: usize,
}

/// The answer to a [`ReadLog`].
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let (mut raft, ReadLog { peer, token, .. }) = asked_to_read();
/// let result = LogReadResult::Entries(vec![entry(1, 1), entry(1, 2)].into());
/// raft.handle_log_read(NOW, LogRead { peer, token, result });
/// assert_eq!(sent(&mut raft)[0].entries().len(), 2);
/// ```
#[derive(Clone, Debug)]
pub struct LogRead {
    /// As in the request.
    pub peer: Member,
    /// As in the request.
    pub token: u64,
    /// The entries that were read.
    pub result: LogReadResult,
}

/// The result of a [`ReadLog`].
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let (mut raft, ReadLog { peer, token, .. }) = asked_to_read();
/// let last = raft.last().index;
/// reply(&mut raft, 3, AppendResult::Durable(last));
/// outputs(&mut raft); // all is committed and applied, so a checkpoint will do
/// raft.handle_log_read(NOW, LogRead { peer, token, result: LogReadResult::Gone });
/// raft.handle_timeout(NOW + Duration::from_millis(100));
/// assert!(outputs(&mut raft).iter().any(|output| matches!(output, Output::SendSnapshot(_))));
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum LogReadResult {
    /// Consecutive entries, at least one. The first has the requested index.
    Entries(Entries),
    /// The log does not have the first entry any more.
    Gone,
}

/// A request for one [`InstallSnapshot`] to a follower.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut boot = boot_with_log();
/// (boot.base, boot.applied, boot.terms) = (id(1, 3), Index::new(3), Vec::new());
/// let mut raft = elect(start(Options::default(), boot)); // only a checkpoint has entries 1 to 3
/// reply(&mut raft, 2, AppendResult::Mismatch { refused: Index::new(3), hint: EntryId::ZERO });
/// outputs(&mut raft);
/// raft.handle_timeout(NOW + Duration::from_millis(100));
/// let request = outputs(&mut raft).into_iter().find_map(|output| match output {
///     Output::SendSnapshot(request) => Some(request),
///     _ => None,
/// });
/// assert_eq!(request.map(|request| (request.to, request.needed)), Some((member(2), Index::new(3))));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SendSnapshot {
    /// The follower.
    pub to: Member,
    /// For the message.
    pub term: Term,
    /// For the message.
    pub connection: u64,
    /// The checkpoint, by its last entry, and the offset in it. If this is `None`, or that
    /// checkpoint is gone, send the newest one at offset 0 without data. The follower answers how
    /// much of it it has.
    pub wanted: Option<(EntryId, u64)>,
    /// The log cannot provide entries up to here. All of them have been given out to be applied. If
    /// the newest checkpoint ends before this, because the disk has lost entries after it, take a
    /// new checkpoint and send nothing: the core will ask again.
    pub needed: Index,
}

/// The result of an [`Output::SnapshotPiece`].
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let (mut raft, last) = (follower(), id(1, 9));
/// raft.handle_message(NOW, member(2), Message::InstallSnapshot(first_half()));
/// outputs(&mut raft);
/// let received = SnapshotProgress::received(last, 1_700_000_000_000, three());
/// raft.handle_snapshot(NOW, member(2), received);
/// assert!(outputs(&mut raft).iter().any(|output| matches!(output, Output::Restore { .. })));
/// assert_eq!(raft.last(), last);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SnapshotProgress {
    /// The piece is stored, or was not the next one.
    Continue {
        /// The checkpoint's last entry.
        last: EntryId,
        /// Offset of the next piece.
        offset: u64,
    },
    /// The file is corrupt or could not be stored. The transfer begins again.
    Failed {
        /// The checkpoint's last entry.
        last: EntryId,
    },
    /// The file is complete, verified, and durable. Made by [`SnapshotProgress::received`].
    #[non_exhaustive]
    Received {
        /// The checkpoint's last entry.
        last: EntryId,
        /// The greatest stamp on any entry in it.
        stamp_ms: u64,
        /// The configuration as of `last`.
        configuration: Configuration,
    },
}

impl SnapshotProgress {
    /// The checkpoint that ends with `last` is complete, verified, and durable. `stamp_ms` is the
    /// greatest stamp on any entry in it, and `configuration` is the one in force at `last`.
    pub fn received(last: EntryId, stamp_ms: u64, configuration: Configuration) -> SnapshotProgress {
        SnapshotProgress::Received { last, stamp_ms, configuration }
    }
}
