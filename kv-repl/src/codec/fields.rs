//! The fields of each kind of frame.
//!
//! Each `put_` function writes the fields in the order in which the matching `take_` function reads
//! them, one line a field. A new message needs a tag, a line in `put_message` and `take_message`,
//! and a sample in the tests of `frame.rs`.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::hello::{Hello, put_hello, take_hello};
use super::take_bool;
use crate::message::{
    AppendEntries, AppendEntriesReply, AppendResult, Call, CallRefusal, CallReply, CommitGrant, FetchEntries,
    FetchEntriesReply, FetchResult, Forward, HeldBlocks, InstallSnapshot, InstallSnapshotReply, Introduce,
    IntroduceReply, LeaseWaiver, Marked, Message, Proposal, ReadClock, ReadClockReply, ReadIndex, ReadIndexReply,
    Removed, SnapshotResult, TimeoutNow, VoteReply, VoteRequest,
};
use crate::types::{Entries, EntryId, Incarnation, Index, Kind, Term};

/// The content of a frame.
///
/// ```
/// use futures::{SinkExt, StreamExt};
/// use kv_repl::codec::{Frame, FrameCodec};
/// use tokio_util::codec::Framed;
///
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// let (near, far) = tokio::io::duplex(1024); // any stream of bytes
/// let (mut near, mut far) = (Framed::new(near, FrameCodec::default()), Framed::new(far, FrameCodec::default()));
/// near.send(Frame::Refused("another cluster".to_owned())).await?;
/// assert_eq!(far.next().await.expect("a frame")?, Frame::Refused("another cluster".to_owned()));
/// # Ok::<(), Box<dyn std::error::Error>>(()) })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Frame {
    /// Opens a connection. Both sides send one.
    Hello(Hello),
    /// Ends a connection. Says why, and what to do.
    Refused(String),
    /// The bootstrap record for a node that has none.
    Found(Bytes),
    /// A message of the Raft core.
    Message(Message),
    /// A part of a message that is sent in several frames: see `codec/pieces.rs`.
    Piece {
        /// Whether the message ends with it.
        is_last: bool,
        /// Its bytes.
        data: Bytes,
    },
}

/// A flag in an introduction that says what the sender supports. Release 0.1.6 reads these.
const ALWAYS_SET: u8 = 1;

mod tag {
    pub(super) const HELLO: u8 = 1;
    pub(super) const REFUSED: u8 = 2;
    pub(super) const FOUND: u8 = 3;
    pub(super) const PIECE: u8 = 4;
    pub(super) const PRE_VOTE: u8 = 16;
    pub(super) const PRE_VOTE_REPLY: u8 = 17;
    pub(super) const REQUEST_VOTE: u8 = 18;
    pub(super) const REQUEST_VOTE_REPLY: u8 = 19;
    pub(super) const APPEND_ENTRIES: u8 = 20;
    pub(super) const APPEND_ENTRIES_REPLY: u8 = 21;
    pub(super) const INSTALL_SNAPSHOT: u8 = 22;
    pub(super) const INSTALL_SNAPSHOT_REPLY: u8 = 23;
    pub(super) const READ_INDEX: u8 = 24;
    pub(super) const READ_INDEX_REPLY: u8 = 25;
    pub(super) const FORWARD: u8 = 26;
    pub(super) const TIMEOUT_NOW: u8 = 27;
    pub(super) const FETCH_ENTRIES: u8 = 28;
    pub(super) const FETCH_ENTRIES_REPLY: u8 = 29;
    pub(super) const MARKED: u8 = 30;
    pub(super) const INTRODUCE: u8 = 31;
    pub(super) const INTRODUCE_REPLY: u8 = 32;
    pub(super) const CALL: u8 = 33;
    pub(super) const CALL_REPLY: u8 = 34;
    // Releases before 0.1.6 have used 35.
    pub(super) const REMOVED: u8 = 36;
    pub(super) const CHANGE_MEMBER: u8 = 37;
    pub(super) const HELD_BLOCKS: u8 = 38;
    pub(super) const INSTALL_SNAPSHOT_SHORT: u8 = 39;
    pub(super) const READ_CLOCK: u8 = 40;
    pub(super) const READ_CLOCK_REPLY: u8 = 41;
    pub(super) const APPEND_ENTRIES_WITH_WAIVER: u8 = 42;
    pub(super) const QUIET_HEARTBEAT: u8 = 43;
    pub(super) const QUIET_HEARTBEAT_WITH_WAIVER: u8 = 44;
    pub(super) const APPEND_ENTRIES_WITH_SHORT_LEASE: u8 = 45;
    pub(super) const QUIET_HEARTBEAT_WITH_SHORT_LEASE: u8 = 46;
    pub(super) const COMMIT_GRANT: u8 = 47;
}

/// Writes the head of `frame` and returns its tag. Entries are not part of the head.
pub(super) fn put_head(frame: &Frame, out: &mut BytesMut) -> u8 {
    match frame {
        Frame::Hello(hello) => {
            put_hello(hello, out);
            tag::HELLO
        }
        Frame::Refused(reason) => {
            out.put_slice(reason.as_bytes());
            tag::REFUSED
        }
        Frame::Found(record) => {
            out.put_slice(record);
            tag::FOUND
        }
        Frame::Message(message) => put_message(message, out),
        Frame::Piece { is_last, data } => {
            out.put_u8(u8::from(*is_last));
            out.put_slice(data);
            tag::PIECE
        }
    }
}

/// Reads a head. `None` if a field is invalid or bytes are left over.
pub(super) fn take_head(tag: u8, mut head: Bytes) -> Option<Frame> {
    let frame = match tag {
        tag::HELLO => Frame::Hello(take_hello(&mut head)?),
        tag::REFUSED => Frame::Refused(String::from_utf8_lossy(&head.split_off(0)).into_owned()),
        tag::FOUND => Frame::Found(head.split_off(0)),
        tag::PIECE => Frame::Piece { is_last: take_bool(&mut head)?, data: head.split_off(0) },
        _ => Frame::Message(take_message(tag, &mut head)?),
    };
    head.is_empty().then_some(frame)
}

fn put_message(message: &Message, out: &mut BytesMut) -> u8 {
    match message {
        Message::PreVote(request) => put_vote(request, out, tag::PRE_VOTE),
        Message::PreVoteReply(reply) => put_vote_reply(reply, out, tag::PRE_VOTE_REPLY),
        Message::RequestVote(request) => put_vote(request, out, tag::REQUEST_VOTE),
        Message::RequestVoteReply(reply) => put_vote_reply(reply, out, tag::REQUEST_VOTE_REPLY),
        Message::TimeoutNow(order) => {
            put_term(order.term, out);
            tag::TIMEOUT_NOW
        }
        Message::AppendEntries(append) => put_append(append, out),
        Message::AppendEntriesReply(reply) => put_append_reply(reply, out),
        Message::CommitGrant(grant) => put_grant(grant, out),
        Message::InstallSnapshot(piece) => put_install(piece, out),
        Message::InstallSnapshotReply(reply) => put_install_reply(reply, out),
        Message::Marked(marked) => {
            put_term(marked.term, out);
            put_index(marked.index, out);
            out.put_slice(&marked.hash);
            tag::MARKED
        }
        Message::FetchEntries(request) => put_fetch(request, out),
        Message::FetchEntriesReply(reply) => put_fetch_reply(reply, out),
        Message::ReadIndex(request) => {
            put_term(request.term, out);
            out.put_u64_le(request.token);
            tag::READ_INDEX
        }
        Message::ReadIndexReply(reply) => {
            put_term(reply.term, out);
            out.put_u64_le(reply.token);
            out.put_u8(u8::from(reply.index.is_some()));
            put_index(reply.index.unwrap_or_default(), out);
            tag::READ_INDEX_REPLY
        }
        Message::Forward(forward) => put_forward(forward, out),
        Message::Introduce(question) => {
            out.put_u64_le(question.token);
            out.put_u16_le(question.machine_level_max);
            out.put_u8(ALWAYS_SET);
            out.put_u8(u8::from(question.is_short_of_disk));
            tag::INTRODUCE
        }
        Message::IntroduceReply(reply) => put_introduce_reply(reply, out),
        Message::Call(call) => put_call(call, out, tag::CALL),
        Message::ChangeMember(call) => put_call(call, out, tag::CHANGE_MEMBER),
        Message::CallReply(reply) => put_call_reply(reply, out),
        Message::ReadClock(request) => {
            out.put_u64_le(request.token);
            tag::READ_CLOCK
        }
        Message::ReadClockReply(reply) => {
            out.put_u64_le(reply.token);
            out.put_u64_le(reply.wall_clock_us);
            out.put_u64_le(reply.earliest_us);
            out.put_u64_le(reply.latest_us);
            tag::READ_CLOCK_REPLY
        }
        Message::Removed(notice) => {
            put_index(notice.applied, out);
            out.put_slice(&notice.configuration);
            tag::REMOVED
        }
        Message::HeldBlocks(held) => {
            put_id(held.last, out);
            out.put_u32_le(held.first);
            out.put_u64_le(held.seed);
            out.put_slice(&held.digests);
            tag::HELD_BLOCKS
        }
    }
}

fn take_message(tag: u8, head: &mut Bytes) -> Option<Message> {
    Some(match tag {
        tag::PRE_VOTE => Message::PreVote(take_vote(head)?),
        tag::PRE_VOTE_REPLY => Message::PreVoteReply(take_vote_reply(head)?),
        tag::REQUEST_VOTE => Message::RequestVote(take_vote(head)?),
        tag::REQUEST_VOTE_REPLY => Message::RequestVoteReply(take_vote_reply(head)?),
        tag::TIMEOUT_NOW => Message::TimeoutNow(TimeoutNow { term: take_term(head)? }),
        tag::APPEND_ENTRIES | tag::QUIET_HEARTBEAT => Message::AppendEntries(take_append(head, tag, false)?),
        tag::APPEND_ENTRIES_WITH_WAIVER
        | tag::QUIET_HEARTBEAT_WITH_WAIVER
        | tag::APPEND_ENTRIES_WITH_SHORT_LEASE
        | tag::QUIET_HEARTBEAT_WITH_SHORT_LEASE => Message::AppendEntries(take_append(head, tag, true)?),
        tag::APPEND_ENTRIES_REPLY => Message::AppendEntriesReply(take_append_reply(head)?),
        tag::COMMIT_GRANT => Message::CommitGrant(take_grant(head)?),
        tag::INSTALL_SNAPSHOT => Message::InstallSnapshot(take_install(head, false)?),
        tag::INSTALL_SNAPSHOT_SHORT => Message::InstallSnapshot(take_install(head, true)?),
        tag::INSTALL_SNAPSHOT_REPLY => Message::InstallSnapshotReply(take_install_reply(head)?),
        tag::MARKED => {
            let term = take_term(head)?;
            let index = take_index(head)?;
            let mut hash = [0; 32];
            head.try_copy_to_slice(&mut hash).ok()?;
            Message::Marked(Marked { term, index, hash })
        }
        tag::FETCH_ENTRIES => Message::FetchEntries(take_fetch(head)?),
        tag::FETCH_ENTRIES_REPLY => Message::FetchEntriesReply(take_fetch_reply(head)?),
        tag::READ_INDEX => {
            let term = take_term(head)?;
            Message::ReadIndex(ReadIndex { term, token: head.try_get_u64_le().ok()? })
        }
        tag::READ_INDEX_REPLY => {
            let term = take_term(head)?;
            let token = head.try_get_u64_le().ok()?;
            let confirmed = take_bool(head)?;
            let index = take_index(head)?;
            Message::ReadIndexReply(ReadIndexReply { term, token, index: confirmed.then_some(index) })
        }
        tag::FORWARD => Message::Forward(take_forward(head)?),
        // Later releases may add fields at the end of these two. They are ignored.
        tag::INTRODUCE => {
            let token = head.try_get_u64_le().ok()?;
            let machine_level_max = head.try_get_u16_le().ok()?;
            take_bool(head)?;
            let is_short_of_disk = take_bool(head)?;
            head.clear();
            Message::Introduce(Introduce { token, machine_level_max, is_short_of_disk })
        }
        tag::INTRODUCE_REPLY => Message::IntroduceReply(take_introduce_reply(head)?),
        tag::CALL => Message::Call(take_call(head)?),
        tag::CHANGE_MEMBER => Message::ChangeMember(take_call(head)?),
        tag::CALL_REPLY => Message::CallReply(take_call_reply(head)?),
        tag::READ_CLOCK => Message::ReadClock(ReadClock { token: head.try_get_u64_le().ok()? }),
        tag::READ_CLOCK_REPLY => Message::ReadClockReply(ReadClockReply {
            token: head.try_get_u64_le().ok()?,
            wall_clock_us: head.try_get_u64_le().ok()?,
            earliest_us: head.try_get_u64_le().ok()?,
            latest_us: head.try_get_u64_le().ok()?,
        }),
        tag::REMOVED => Message::Removed(Removed { applied: take_index(head)?, configuration: head.split_off(0) }),
        tag::HELD_BLOCKS => Message::HeldBlocks(HeldBlocks {
            last: take_id(head)?,
            first: head.try_get_u32_le().ok()?,
            seed: head.try_get_u64_le().ok()?,
            digests: head.split_off(0),
        }),
        _ => return None,
    })
}

fn put_vote(request: &VoteRequest, out: &mut BytesMut, tag: u8) -> u8 {
    put_term(request.term, out);
    put_id(request.last, out);
    out.put_u8(u8::from(request.is_ordered));
    tag
}

fn take_vote(head: &mut Bytes) -> Option<VoteRequest> {
    Some(VoteRequest { term: take_term(head)?, last: take_id(head)?, is_ordered: take_bool(head)? })
}

fn put_vote_reply(reply: &VoteReply, out: &mut BytesMut, tag: u8) -> u8 {
    put_term(reply.term, out);
    out.put_u8(u8::from(reply.granted));
    tag
}

fn take_vote_reply(head: &mut Bytes) -> Option<VoteReply> {
    Some(VoteReply { term: take_term(head)?, granted: take_bool(head)? })
}

fn put_append(append: &AppendEntries, out: &mut BytesMut) -> u8 {
    put_term(append.term, out);
    put_id(append.prev, out);
    put_index(append.committed, out);
    out.put_u64_le(append.round);
    out.put_u64_le(append.connection);
    let Some(waiver) = append.waiver else {
        return if append.is_quiet { tag::QUIET_HEARTBEAT } else { tag::APPEND_ENTRIES };
    };
    out.put_u32_le(waiver.round_trip_us);
    out.put_u32_le(waiver.silence_us);
    match (append.is_quiet, waiver.asks_short_promise) {
        (false, false) => tag::APPEND_ENTRIES_WITH_WAIVER,
        (true, false) => tag::QUIET_HEARTBEAT_WITH_WAIVER,
        (false, true) => tag::APPEND_ENTRIES_WITH_SHORT_LEASE,
        (true, true) => tag::QUIET_HEARTBEAT_WITH_SHORT_LEASE,
    }
}

fn take_append(head: &mut Bytes, tag: u8, has_waiver: bool) -> Option<AppendEntries> {
    Some(AppendEntries {
        term: take_term(head)?,
        prev: take_id(head)?,
        committed: take_index(head)?,
        round: head.try_get_u64_le().ok()?,
        connection: head.try_get_u64_le().ok()?,
        waiver: if has_waiver { Some(take_waiver(head, tag)?) } else { None },
        is_quiet: matches!(
            tag,
            tag::QUIET_HEARTBEAT | tag::QUIET_HEARTBEAT_WITH_WAIVER | tag::QUIET_HEARTBEAT_WITH_SHORT_LEASE
        ),
        entries: Entries::default(),
    })
}

fn take_waiver(head: &mut Bytes, tag: u8) -> Option<LeaseWaiver> {
    Some(LeaseWaiver {
        round_trip_us: head.try_get_u32_le().ok()?,
        silence_us: head.try_get_u32_le().ok()?,
        asks_short_promise: matches!(tag, tag::APPEND_ENTRIES_WITH_SHORT_LEASE | tag::QUIET_HEARTBEAT_WITH_SHORT_LEASE),
    })
}

fn put_grant(grant: &CommitGrant, out: &mut BytesMut) -> u8 {
    put_term(grant.term, out);
    out.put_u64_le(grant.to.get());
    put_index(grant.upto, out);
    out.put_u8(u8::from(grant.read.is_some()));
    out.put_u64_le(grant.read.unwrap_or_default());
    tag::COMMIT_GRANT
}

fn take_grant(head: &mut Bytes) -> Option<CommitGrant> {
    let term = take_term(head)?;
    let to = Incarnation::new(head.try_get_u64_le().ok()?);
    let upto = take_index(head)?;
    let answers_read = take_bool(head)?;
    let request = head.try_get_u64_le().ok()?;
    Some(CommitGrant { term, to, upto, read: answers_read.then_some(request) })
}

fn put_append_reply(reply: &AppendEntriesReply, out: &mut BytesMut) -> u8 {
    put_term(reply.term, out);
    out.put_u64_le(reply.round);
    out.put_u64_le(reply.connection);
    let (code, index, hint) = match reply.result {
        AppendResult::Durable(index) => (0, index, EntryId::ZERO),
        AppendResult::Alive => (1, Index::ZERO, EntryId::ZERO),
        AppendResult::Mismatch { refused, hint } => (2, refused, hint),
        AppendResult::StaleTerm => (3, Index::ZERO, EntryId::ZERO),
        AppendResult::Awake => (4, Index::ZERO, EntryId::ZERO),
    };
    out.put_u8(code);
    put_index(index, out);
    put_id(hint, out);
    tag::APPEND_ENTRIES_REPLY
}

fn take_append_reply(head: &mut Bytes) -> Option<AppendEntriesReply> {
    let term = take_term(head)?;
    let round = head.try_get_u64_le().ok()?;
    let connection = head.try_get_u64_le().ok()?;
    let code = head.try_get_u8().ok()?;
    let index = take_index(head)?;
    let hint = take_id(head)?;
    let result = match code {
        0 => AppendResult::Durable(index),
        1 => AppendResult::Alive,
        2 => AppendResult::Mismatch { refused: index, hint },
        3 => AppendResult::StaleTerm,
        4 => AppendResult::Awake,
        _ => return None,
    };
    Some(AppendEntriesReply { term, round, connection, result })
}

fn put_install(piece: &InstallSnapshot, out: &mut BytesMut) -> u8 {
    put_term(piece.term, out);
    out.put_u64_le(piece.connection);
    put_id(piece.last, out);
    out.put_u64_le(piece.file_bytes);
    out.put_u64_le(piece.offset);
    out.put_slice(&piece.data);
    if piece.is_short { tag::INSTALL_SNAPSHOT_SHORT } else { tag::INSTALL_SNAPSHOT }
}

fn take_install(head: &mut Bytes, is_short: bool) -> Option<InstallSnapshot> {
    Some(InstallSnapshot {
        term: take_term(head)?,
        connection: head.try_get_u64_le().ok()?,
        last: take_id(head)?,
        file_bytes: head.try_get_u64_le().ok()?,
        offset: head.try_get_u64_le().ok()?,
        data: head.split_off(0),
        is_short,
    })
}

fn put_install_reply(reply: &InstallSnapshotReply, out: &mut BytesMut) -> u8 {
    put_term(reply.term, out);
    out.put_u64_le(reply.connection);
    put_id(reply.last, out);
    let (code, offset) = match reply.result {
        SnapshotResult::Continue { offset } => (0, offset),
        SnapshotResult::Installed => (1, 0),
        SnapshotResult::Failed => (2, 0),
        SnapshotResult::StaleTerm => (3, 0),
    };
    out.put_u8(code);
    out.put_u64_le(offset);
    tag::INSTALL_SNAPSHOT_REPLY
}

fn take_install_reply(head: &mut Bytes) -> Option<InstallSnapshotReply> {
    let term = take_term(head)?;
    let connection = head.try_get_u64_le().ok()?;
    let last = take_id(head)?;
    let code = head.try_get_u8().ok()?;
    let offset = head.try_get_u64_le().ok()?;
    let result = match code {
        0 => SnapshotResult::Continue { offset },
        1 => SnapshotResult::Installed,
        2 => SnapshotResult::Failed,
        3 => SnapshotResult::StaleTerm,
        _ => return None,
    };
    Some(InstallSnapshotReply { term, connection, last, result })
}

fn put_fetch(request: &FetchEntries, out: &mut BytesMut) -> u8 {
    put_term(request.term, out);
    out.put_u64_le(request.token);
    put_index(request.first, out);
    put_id(request.next, out);
    tag::FETCH_ENTRIES
}

fn take_fetch(head: &mut Bytes) -> Option<FetchEntries> {
    Some(FetchEntries {
        term: take_term(head)?,
        token: head.try_get_u64_le().ok()?,
        first: take_index(head)?,
        next: take_id(head)?,
    })
}

fn put_fetch_reply(reply: &FetchEntriesReply, out: &mut BytesMut) -> u8 {
    put_term(reply.term, out);
    out.put_u64_le(reply.token);
    out.put_u8(match reply.result {
        FetchResult::Entries(_) => 0,
        FetchResult::Absent => 1,
        FetchResult::Damaged => 2,
        FetchResult::Needless => 3,
    });
    tag::FETCH_ENTRIES_REPLY
}

fn take_fetch_reply(head: &mut Bytes) -> Option<FetchEntriesReply> {
    let term = take_term(head)?;
    let token = head.try_get_u64_le().ok()?;
    let result = match head.try_get_u8().ok()? {
        0 => FetchResult::Entries(Entries::default()),
        1 => FetchResult::Absent,
        2 => FetchResult::Damaged,
        3 => FetchResult::Needless,
        _ => return None,
    };
    Some(FetchEntriesReply { term, token, result })
}

fn put_forward(forward: &Forward, out: &mut BytesMut) -> u8 {
    put_term(forward.term, out);
    out.reserve(forward.proposals.iter().map(|proposal| 5 + proposal.payload.len()).sum());
    for proposal in &forward.proposals {
        out.put_u8(proposal.kind.0);
        out.put_u32_le(proposal.payload.len() as u32);
        out.put_slice(&proposal.payload);
    }
    tag::FORWARD
}

fn take_forward(head: &mut Bytes) -> Option<Forward> {
    let term = take_term(head)?;
    let mut proposals = Vec::new();
    while !head.is_empty() {
        let kind = Kind(head.try_get_u8().ok()?);
        let payload_bytes = head.try_get_u32_le().ok()? as usize;
        if payload_bytes > head.len() {
            return None;
        }
        proposals.push(Proposal { kind, payload: head.split_to(payload_bytes) });
    }
    Some(Forward { term, proposals })
}

fn put_introduce_reply(reply: &IntroduceReply, out: &mut BytesMut) -> u8 {
    out.put_u64_le(reply.token);
    out.put_u16_le(reply.machine_level_max);
    out.put_u8(u8::from(reply.is_leader));
    out.put_u8(u8::from(reply.is_needless));
    out.put_u8(u8::from(reply.epoch.is_some()));
    out.put_u64_le(reply.epoch.unwrap_or_default());
    out.put_u16_le(reply.configuration.len() as u16);
    out.put_slice(&reply.configuration);
    out.put_slice(&[ALWAYS_SET; 2]);
    tag::INTRODUCE_REPLY
}

fn take_introduce_reply(head: &mut Bytes) -> Option<IntroduceReply> {
    let token = head.try_get_u64_le().ok()?;
    let machine_level_max = head.try_get_u16_le().ok()?;
    let is_leader = take_bool(head)?;
    let is_needless = take_bool(head)?;
    let is_known = take_bool(head)?;
    let epoch = Some(head.try_get_u64_le().ok()?).filter(|_| is_known);
    let bytes = usize::from(head.try_get_u16_le().ok()?);
    let configuration = (bytes <= head.len()).then(|| head.split_to(bytes))?;
    head.clear();
    Some(IntroduceReply { token, machine_level_max, is_leader, is_needless, epoch, configuration })
}

fn put_call(call: &Call, out: &mut BytesMut, tag: u8) -> u8 {
    out.put_u64_le(call.id);
    out.put_slice(&call.request);
    tag
}

fn take_call(head: &mut Bytes) -> Option<Call> {
    Some(Call { id: head.try_get_u64_le().ok()?, request: head.split_off(0) })
}

fn put_call_reply(reply: &CallReply, out: &mut BytesMut) -> u8 {
    out.put_u64_le(reply.id);
    out.put_u8(match reply.answer {
        Ok(_) => 0,
        Err(CallRefusal::NotServed) => 1,
        Err(CallRefusal::Busy) => 2,
        Err(CallRefusal::NoAnswer) => 3,
    });
    out.put_slice(reply.answer.as_deref().unwrap_or_default());
    tag::CALL_REPLY
}

fn take_call_reply(head: &mut Bytes) -> Option<CallReply> {
    let id = head.try_get_u64_le().ok()?;
    let code = head.try_get_u8().ok()?;
    let answer = head.split_off(0);
    let answer = match code {
        0 => Ok(answer),
        1 => Err(CallRefusal::NotServed),
        2 => Err(CallRefusal::Busy),
        // Later releases may add reasons.
        _ => Err(CallRefusal::NoAnswer),
    };
    Some(CallReply { id, answer })
}

fn put_term(term: Term, out: &mut BytesMut) {
    out.put_u64_le(term.get());
}

fn take_term(head: &mut Bytes) -> Option<Term> {
    head.try_get_u64_le().ok().map(Term::new)
}

fn put_index(index: Index, out: &mut BytesMut) {
    out.put_u64_le(index.get());
}

fn take_index(head: &mut Bytes) -> Option<Index> {
    head.try_get_u64_le().ok().map(Index::new)
}

fn put_id(id: EntryId, out: &mut BytesMut) {
    put_term(id.term, out);
    put_index(id.index, out);
}

fn take_id(head: &mut Bytes) -> Option<EntryId> {
    Some(EntryId::new(take_term(head)?, take_index(head)?))
}
