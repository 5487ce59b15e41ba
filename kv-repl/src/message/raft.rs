//! All messages as one type, and those that the Raft core handles.

use bytes::Bytes;

use super::{Call, CallReply, HeldBlocks, Introduce, IntroduceReply, LeaseWaiver, ReadClock, ReadClockReply, Removed};
use crate::types::{Entries, EntryId, Incarnation, Index, Kind, Term};

/// Longest payload of one proposal, in bytes. Also the most bytes of entries in one message, unless
/// it has a single entry. A frame can hold any message within this limit.
pub(crate) const PROPOSAL_BYTES_MAX: usize = 24 << 20;

/// A message of the Raft core. The sender is known from the connection.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut raft = follower();
/// raft.handle_timeout(NOW); // it has heard no leader
/// let asked = sent(&mut raft);
/// assert!(matches!(asked[..], [Message::PreVote(_), Message::PreVote(_)]), "both others are asked");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Message {
    /// Asks whether the receiver would vote for the sender. Changes nothing at the receiver
    /// (thesis, section 9.6).
    PreVote(VoteRequest),
    /// Answer to [`Message::PreVote`].
    PreVoteReply(VoteReply),
    /// Asks for a vote (Raft paper, section 5.2).
    RequestVote(VoteRequest),
    /// Answer to [`Message::RequestVote`]. Sent only when term and vote are durable.
    RequestVoteReply(VoteReply),
    /// The leader orders the receiver to start an election at once (thesis, section 3.10).
    TimeoutNow(TimeoutNow),
    /// Log records and the commit index (Raft paper, section 5.3). Without entries: a heartbeat.
    AppendEntries(AppendEntries),
    /// Answer to [`Message::AppendEntries`]. Acceptance is sent only when the entries are durable.
    AppendEntriesReply(AppendEntriesReply),
    /// A piece of a checkpoint (Raft paper, section 7).
    InstallSnapshot(InstallSnapshot),
    /// Answer to [`Message::InstallSnapshot`].
    InstallSnapshotReply(InstallSnapshotReply),
    /// The sender has applied a mark, with this state hash.
    Marked(Marked),
    /// Asks for entries that the sender has lost.
    FetchEntries(FetchEntries),
    /// Answer to [`Message::FetchEntries`].
    FetchEntriesReply(FetchEntriesReply),
    /// A follower asks which index it must have applied before a linearizable read (thesis, section
    /// 6.4).
    ReadIndex(ReadIndex),
    /// Answer to [`Message::ReadIndex`].
    ReadIndexReply(ReadIndexReply),
    /// Commands from a follower's clients, for the leader to propose.
    Forward(Forward),
    /// Asks what the receiver knows of the sender's disk. Sent since feature level 2, like its
    /// answer.
    Introduce(Introduce),
    /// Answer to [`Message::Introduce`].
    IntroduceReply(IntroduceReply),
    /// A request to the receiver's program: see [`Calls::send`](crate::calls::Calls::send). Sent
    /// since feature level 2, like its answer.
    Call(Call),
    /// Answer to [`Message::Call`].
    CallReply(CallReply),
    /// A membership request for the leader, with the payload of its entry. The answer is a
    /// [`Message::CallReply`]. Sent to peers that have said in their introduction that they take
    /// it.
    ChangeMember(Call),
    /// The receiver was removed from the cluster. Sent to peers that support feature level 3.
    Removed(Removed),
    /// Parts of a checkpoint that the sender has. Sent to a leader that has said in its
    /// introduction that it makes use of them.
    HeldBlocks(HeldBlocks),
    /// Asks for the receiver's clock. Sent to peers that support feature level 5.
    ReadClock(ReadClock),
    /// Answer to [`Message::ReadClock`].
    ReadClockReply(ReadClockReply),
    /// The leader has entries on its disk, so the receiver may commit them once it has too. Sent
    /// since feature level 7.
    CommitGrant(CommitGrant),
}

/// The fields of RequestVote and PreVote.
///
/// A node does not vote for a log that is behind its own (Raft paper, section 5.4.1):
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut raft = start(Options::default(), boot_with_log()); // up to entry 3 of term 1
/// let behind = VoteRequest { term: Term::new(2), last: id(1, 2), is_ordered: false };
/// let Message::RequestVoteReply(reply) = answer(&mut raft, Message::RequestVote(behind)) else { panic!() };
/// assert!(!reply.granted);
/// let equal = VoteRequest { last: id(1, 3), ..behind };
/// let Message::RequestVoteReply(reply) = answer(&mut raft, Message::RequestVote(equal)) else { panic!() };
/// assert!(reply.granted);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteRequest {
    /// The candidate's term. For a pre-vote, the term that it would begin.
    pub term: Term,
    /// The candidate's last entry.
    pub last: EntryId,
    /// Whether the leader has ordered this election. If so, nodes that still hear the leader may
    /// vote too (thesis, section 4.2.3).
    pub is_ordered: bool,
}

/// Answer to a vote or pre-vote.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut raft = follower();
/// raft.handle_timeout(NOW);
/// let yes = VoteReply { term: Term::new(1), granted: true };
/// raft.handle_message(NOW, member(2), Message::PreVoteReply(yes));
/// assert_eq!(raft.role(), Role::Candidate, "two of three would vote for it, itself included");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteReply {
    /// The voter's current term, from which a refused candidate learns a later one. For a granted
    /// pre-vote, the requested term.
    pub term: Term,
    /// Whether the voter gives its vote.
    pub granted: bool,
}

/// The fields of TimeoutNow.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut raft = leader();
/// raft.transfer_leadership(NOW, NodeId::new(2))?;
/// let order = TimeoutNow { term: raft.term() };
/// assert!(sent(&mut raft).contains(&Message::TimeoutNow(order)));
/// # Ok::<(), TransferRefused>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeoutNow {
    /// The leader's term.
    pub term: Term,
}

/// The fields of AppendEntries.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let (term, entries) = (Term::new(1), vec![entry(1, 1), entry(1, 2)].into());
/// let (prev, committed) = (EntryId::ZERO, Index::new(1)); // nothing is before them, and the first is committed
/// let (round, connection) = (1, 1);
/// let append = AppendEntries::new(term, prev, committed, round, connection, entries);
/// let mut raft = follower();
/// raft.handle_message(NOW, member(2), Message::AppendEntries(append));
/// assert_eq!((raft.last(), raft.committed()), (id(1, 2), committed));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AppendEntries {
    /// The leader's term.
    pub term: Term,
    /// The entry before the first one in `entries`.
    pub prev: EntryId,
    /// The leader's commit index.
    pub committed: Index,
    /// Number of the leader's present round. The reply repeats it, so that an old reply never
    /// confirms a new read.
    pub round: u64,
    /// The leader's connection to this peer. The reply repeats it, so that the leader can tell
    /// replies from before a reconnect.
    pub connection: u64,
    /// Consecutive entries after `prev`.
    pub entries: Entries,
    /// Present if the leader serves no lease reads, and allows a fast failover.
    pub waiver: Option<LeaseWaiver>,
    /// The group is idle and the receiver has the whole log, so heartbeats are rare from now on.
    /// Only [`Groups`](crate::Groups) set this, since feature level 5.
    pub is_quiet: bool,
}

/// Answer to AppendEntries.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut raft = leader();
/// let last = raft.propose(NOW, 0, &[command("count")])?.index;
/// outputs(&mut raft);
/// let result = AppendResult::Durable(last);
/// let (round, connection) = (1, 1);
/// let reply = AppendEntriesReply::new(raft.term(), round, connection, result);
/// raft.handle_message(NOW, member(2), Message::AppendEntriesReply(reply));
/// assert_eq!(raft.committed(), last, "two of three have it");
/// # Ok::<(), ProposeError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AppendEntriesReply {
    /// The follower's current term.
    pub term: Term,
    /// The round of the request.
    pub round: u64,
    /// The connection of the request.
    pub connection: u64,
    /// The result.
    pub result: AppendResult,
}

/// A follower's answer to AppendEntries.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let (term, prev) = (Term::new(2), id(2, 8)); // this follower has no such entry, but three of term 1
/// let mut append = heartbeat();
/// (append.term, append.prev) = (term, prev);
/// let mut raft = start(Options::default(), boot_with_log());
/// let Message::AppendEntriesReply(reply) = answer(&mut raft, Message::AppendEntries(append)) else { panic!() };
/// assert_eq!(reply.result, AppendResult::Mismatch { refused: Index::new(8), hint: id(1, 3) });
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AppendResult {
    /// The follower's log equals the leader's up to here, and is durable up to here.
    Durable(Index),
    /// The follower is alive and follows this leader. This says nothing about its log, and does not
    /// depend on its disk.
    Alive,
    /// The follower was [quiet](AppendEntries::is_quiet), and now expects a heartbeat. It sends
    /// this unasked, with the round that it has heard last.
    Awake,
    /// `prev` is not in the follower's log.
    Mismatch {
        /// The `prev` index that was refused.
        refused: Index,
        /// The follower's last entry whose index is not above `refused` and whose term is not above
        /// that of `prev`. The leader can go on searching from there (fast backtracking, Raft
        /// paper, end of section 5.3).
        hint: EntryId,
    },
    /// The follower's term is later, so the sender of AppendEntries is no longer the leader.
    StaleTerm,
}

/// The fields of CommitGrant. The leader sends it only to a voter that is a quorum with it.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let (mut raft, mut append) = (follower(), heartbeat());
/// append.entries = vec![entry(1, 1)].into();
/// let grant = CommitGrant { term: append.term, to: member(1).incarnation, upto: Index::new(1), read: None };
/// raft.handle_message(NOW, member(2), Message::AppendEntries(append));
/// raft.handle_message(NOW, member(2), Message::CommitGrant(grant));
/// outputs(&mut raft); // the entry becomes durable
/// assert_eq!(raft.committed(), Index::new(1));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitGrant {
    /// The leader's term.
    pub term: Term,
    /// The disk that the leader counts on. Any other disk of the receiver ignores the grant.
    pub to: Incarnation,
    /// The leader's log is durable up to here.
    pub upto: Index,
    /// The token of a [`ReadIndex`] that this answers. Its read may be done at `upto`, once that is
    /// committed.
    pub read: Option<u64>,
}

/// A piece of a checkpoint. Like a heartbeat, it also shows that the leader is alive.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let data = Bytes::from_static(&[0; 50]);
/// let (connection, file_bytes, offset) = (1, 100, 0);
/// let piece = InstallSnapshot::new(Term::new(1), connection, id(1, 9), file_bytes, offset, data);
/// let mut raft = follower();
/// raft.handle_message(NOW, member(2), Message::InstallSnapshot(piece));
/// let is_to_store = |output: &Output| matches!(output, Output::SnapshotPiece { piece, .. } if piece.offset == 0);
/// assert!(outputs(&mut raft).iter().any(is_to_store), "files are for the driver");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InstallSnapshot {
    /// The leader's term.
    pub term: Term,
    /// The leader's connection to this peer. The reply repeats it.
    pub connection: u64,
    /// Last entry the checkpoint covers.
    pub last: EntryId,
    /// Bytes of the whole file.
    pub file_bytes: u64,
    /// Position of `data` in the file.
    pub offset: u64,
    /// A piece of the file. If it is empty, the leader only asks how much of the file the follower
    /// has.
    pub data: Bytes,
    /// Whether some blocks in `data` are replaced by their numbers, because the follower has them:
    /// see `HeldBlocks`.
    pub is_short: bool,
}

/// Answer to InstallSnapshot.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut raft = follower();
/// raft.handle_message(NOW, member(2), Message::InstallSnapshot(first_half()));
/// outputs(&mut raft);
/// raft.handle_snapshot(NOW, member(2), SnapshotProgress::Continue { last: id(1, 9), offset: 50 });
/// let result = SnapshotResult::Continue { offset: 50 };
/// let (term, connection) = (Term::new(1), 1);
/// let reply = InstallSnapshotReply::new(term, connection, id(1, 9), result);
/// assert_eq!(sent(&mut raft), [Message::InstallSnapshotReply(reply)]);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InstallSnapshotReply {
    /// The follower's current term.
    pub term: Term,
    /// The connection of the request.
    pub connection: u64,
    /// The checkpoint's last entry, as in the request.
    pub last: EntryId,
    /// The result.
    pub result: SnapshotResult,
}

/// A follower's answer to a piece of a checkpoint.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut stale = first_half();
/// stale.term = Term::ZERO;
/// let mut raft = start(Options::default(), boot_with_log());
/// let Message::InstallSnapshotReply(reply) = answer(&mut raft, Message::InstallSnapshot(stale)) else { panic!() };
/// assert_eq!(reply.result, SnapshotResult::StaleTerm);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SnapshotResult {
    /// Send the piece at this offset next.
    Continue {
        /// Bytes of the file that the follower has.
        offset: u64,
    },
    /// The follower has everything up to the checkpoint's last entry durably.
    Installed,
    /// The file was corrupt or could not be written. Begin again.
    Failed,
    /// The follower's term is later, so the sender is no longer the leader.
    StaleTerm,
}

/// A replica's state hash at a mark, reported to the leader.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let (mut raft, index, hash) = (leader(), Index::new(1), [7; 32]);
/// raft.handle_marked(NOW, index, hash);
/// raft.handle_message(NOW, member(2), Message::Marked(Marked { term: raft.term(), index, hash }));
/// let append = sent(&mut raft).remove(0);
/// assert_eq!(append.entries()[0].kind(), kind::AGREED, "two of three have the same state");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marked {
    /// The sender's term.
    pub term: Term,
    /// The mark's position.
    pub index: Index,
    /// The state hash there.
    pub hash: [u8; 32],
}

/// Asks for entries that the sender's log has lost. Any node may have them.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut raft = leader();
/// raft.propose(NOW, 0, &[command("one"), command("two")])?; // entries 2 and 3
/// outputs(&mut raft);
/// let question = FetchEntries { term: Term::new(1), token: 8, first: Index::new(2), next: id(1, 3) };
/// let found = answer(&mut raft, Message::FetchEntries(question));
/// assert_eq!(found.entries()[0].payload(), "one");
/// # Ok::<(), ProposeError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchEntries {
    /// The sender's term. Changes nothing at the receiver.
    pub term: Term,
    /// New for each request. The reply repeats it.
    pub token: u64,
    /// The first lost entry.
    pub first: Index,
    /// The entry after the last lost one. A log that contains this entry has the lost entries too
    /// (Log Matching, Raft paper, section 5.3).
    pub next: EntryId,
}

/// Answer to FetchEntries.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut boot = boot_with_log();
/// boot.lost = vec![Lost { first: Index::new(2), next: id(1, 3) }];
/// let mut raft = start(Options::default(), boot);
/// let Some(Message::FetchEntries(question)) = sent(&mut raft).pop() else { panic!("it asks for entry 2") };
/// let result = FetchResult::Entries(vec![entry(1, 2)].into());
/// let reply = FetchEntriesReply { term: Term::new(1), token: question.token, result };
/// raft.handle_message(NOW, member(2), Message::FetchEntriesReply(reply));
/// assert!(matches!(outputs(&mut raft)[..], [Output::Repair(_)]));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchEntriesReply {
    /// The term of the node that answers.
    pub term: Term,
    /// The token of the request.
    pub token: u64,
    /// The result.
    pub result: FetchResult,
}

/// The answer of a node that was asked for lost entries.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let question = FetchEntries { term: Term::new(1), token: 8, first: Index::new(2), next: id(1, 3) };
/// let Message::FetchEntriesReply(reply) = answer(&mut follower(), Message::FetchEntries(question)) else { panic!() };
/// assert_eq!(reply.result, FetchResult::Absent, "its log does not contain entry 3 either");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FetchResult {
    /// The entries, from the first lost one on, as many as fit in a message.
    Entries(Entries),
    /// Its log does not contain the entry after the lost ones, or begins later.
    Absent,
    /// It has lost some of these entries itself, or its disk holds other ones at the moment.
    Damaged,
    /// The entries were never committed. The answering node is the leader of its term, its log does
    /// not contain the entry after them, and it has a majority without the node that asks.
    Needless,
}

/// A follower asks for a read index.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let question = ReadIndex { term: Term::new(1), token: 8 };
/// let no_leader = ReadIndexReply { term: Term::ZERO, token: 8, index: None };
/// assert_eq!(answer(&mut follower(), Message::ReadIndex(question)), Message::ReadIndexReply(no_leader));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndex {
    /// The follower's term.
    pub term: Term,
    /// The follower's own token, new for each request.
    pub token: u64,
}

/// The leader's answer to [`ReadIndex`].
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let (mut raft, heartbeat) = (follower(), Message::AppendEntries(heartbeat()));
/// raft.handle_message(NOW, member(2), heartbeat);
/// outputs(&mut raft);
/// raft.read(NOW, 77);
/// let Some(Message::ReadIndex(question)) = sent(&mut raft).pop() else { panic!("the leader is asked") };
/// let reply = ReadIndexReply { term: Term::new(1), token: question.token, index: Some(Index::new(5)) };
/// raft.handle_message(NOW, member(2), Message::ReadIndexReply(reply));
/// assert!(matches!(outputs(&mut raft)[..], [Output::ReadReady { token: 77, index }] if index == Index::new(5)));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndexReply {
    /// The leader's term.
    pub term: Term,
    /// The token of the request.
    pub token: u64,
    /// The index that must be applied before the read. `None` if the answering node is not the
    /// leader, or could not confirm in time that it is.
    pub index: Option<Index>,
}

/// Commands of one node's process for the leader, in the order of their sequence numbers.
///
/// The core has no clock to stamp entries with, so the driver proposes them:
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let mut raft = leader();
/// let forward = Forward::new(Term::new(1), vec![command("one"), command("two")]);
/// if forward.term == raft.term() {
///     let wall_clock_ms = 1_700_000_000_000;
///     assert_eq!(raft.propose(NOW, wall_clock_ms, &forward.proposals), Ok(id(1, 3)));
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Forward {
    /// The term in which the sender believes that the receiver leads. In any other term the
    /// receiver refuses.
    pub term: Term,
    /// The commands, in order.
    pub proposals: Vec<Proposal>,
}

/// A request to append an entry to the log.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let proposal = Proposal { kind: kind::COMMAND, payload: Bytes::from("count") };
/// assert!(leader().propose(NOW, 0, &[proposal]).is_ok());
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The kind of the entry.
    pub kind: Kind,
    /// The payload of the entry.
    pub payload: Bytes,
}
