//! The frame around each message between nodes.
//!
//! ```text
//!  0        4        8     9            13
//!  +--------+--------+-----+------------+----------------+----------------------+
//!  | length | crc32c | tag | head_bytes | head           | entries              |
//!  +--------+--------+-----+------------+----------------+----------------------+
//!     u32      u32     u8      u32        `head_bytes`     the rest of `length`
//! ```
//!
//! Little-endian. `length` counts everything after the checksum. The checksum covers the length,
//! the tag and the head.
//!
//! Log entries follow as they are in the log, each with its own checksum, which is verified here.
//! So no byte is summed twice, and an entry keeps the checksum that its leader computed.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use thiserror::Error;
use tokio_util::codec::{Decoder, Encoder};

use super::fields::{self, Frame};
use crate::message::PROPOSAL_BYTES_MAX;
use crate::types::Entry;

/// Longest frame accepted, in bytes. Commands, messages and checkpoint pieces are limited well
/// below it.
pub const FRAME_BYTES_MAX: usize = 32 << 20;

/// Longest frame accepted before the greeting, in bytes.
pub(crate) const GREETING_BYTES_MAX: usize = 4 << 10;

/// Every accepted proposal must fit in a frame, or replication stalls.
const _: () = assert!(PROPOSAL_BYTES_MAX + 4096 <= FRAME_BYTES_MAX, "a frame holds the longest entry and its own head");

/// A longer frame gets a buffer of its own, which ends with it. Only a long entry or proposal makes
/// a frame that long.
pub(crate) const SHARED_BUFFER_BYTES_MAX: usize = 2 << 20;
/// The size of the buffer that follows it.
pub(crate) const FIRST_BUFFER_BYTES: usize = 8 << 10;
/// A frame's length is not verified before its end, so it is believed only after so many bytes.
const UNPROVEN_BYTES_MAX: usize = 1 << 20;

const PREFIX_BYTES: usize = 8;
const FIXED_BYTES: usize = 5;

/// Why a frame from a peer was refused. The connection is closed; nothing else is affected.
///
/// ```
/// use bytes::BytesMut;
/// use kv_repl::codec::{FrameCodec, WireError};
/// use tokio_util::codec::Decoder;
///
/// let mut wire = BytesMut::from("GET / HTTP/1.1\r\nhost: node\r\n\r\n");
/// assert!(matches!(FrameCodec::default().decode(&mut wire), Err(WireError::TooLong { .. })));
/// ```
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum WireError {
    /// The connection failed.
    #[error("connection failed: {0}")]
    Io(#[from] std::io::Error),
    /// The frame is longer than the limit for this connection.
    #[error("frame of {bytes} bytes exceeds the limit of {bytes_max}; is the peer a kv-repl node?")]
    TooLong {
        /// Length of the frame, in bytes.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The frame's checksum does not match.
    #[error("frame checksum mismatch; is the peer a kv-repl node?")]
    Checksum,
    /// A field of the frame is invalid.
    #[error("a frame with tag {tag} has invalid fields")]
    Malformed {
        /// The frame's tag.
        tag: u8,
    },
    /// A log entry in the frame is corrupt.
    #[error("corrupt log entry in a frame: {0}")]
    Entry(#[from] kv_wal::record::DecodeError),
}

/// Encodes and decodes [`Frame`]s.
///
/// ```
/// use bytes::BytesMut;
/// use kv_repl::codec::{Frame, FrameCodec};
/// use tokio_util::codec::{Decoder, Encoder};
///
/// let (mut codec, mut wire) = (FrameCodec::default(), BytesMut::new());
/// codec.encode(Frame::Refused("another cluster".to_owned()), &mut wire)?;
/// let rest = wire.split_off(10);
/// assert_eq!(codec.decode(&mut wire)?, None, "a part is still missing");
/// wire.unsplit(rest);
/// assert!(codec.decode(&mut wire)?.is_some());
/// # Ok::<(), kv_repl::codec::WireError>(())
/// ```
#[derive(Debug)]
pub struct FrameCodec {
    /// Longest frame that is accepted.
    bytes_max: usize,
}

impl Default for FrameCodec {
    fn default() -> FrameCodec {
        FrameCodec { bytes_max: FRAME_BYTES_MAX }
    }
}

impl FrameCodec {
    /// A codec for a connection to an unknown node. It accepts no frame longer than
    /// [`GREETING_BYTES_MAX`] until [`FrameCodec::greeted`] is called.
    pub(crate) fn greeting() -> FrameCodec {
        FrameCodec { bytes_max: GREETING_BYTES_MAX }
    }

    /// The other end has greeted: accepts frames up to [`FRAME_BYTES_MAX`].
    pub(crate) fn greeted(&mut self) {
        *self = FrameCodec::default();
    }
}

impl Encoder<Frame> for FrameCodec {
    type Error = WireError;

    fn encode(&mut self, frame: Frame, wire: &mut BytesMut) -> Result<(), WireError> {
        FrameCodec::put(&frame, wire)
    }
}

impl FrameCodec {
    /// Appends the bytes of a frame.
    pub(crate) fn put(frame: &Frame, wire: &mut BytesMut) -> Result<(), WireError> {
        let entries_bytes = FrameCodec::put_head(frame, wire)?;
        wire.reserve(entries_bytes);
        for entry in entries_of(frame) {
            wire.put_slice(entry.frame());
        }
        Ok(())
    }

    /// Appends the bytes of a frame that come before its [entries](entries_of). Returns the length
    /// of these.
    pub(crate) fn put_head(frame: &Frame, wire: &mut BytesMut) -> Result<usize, WireError> {
        let start = wire.len();
        wire.put_bytes(0, PREFIX_BYTES + FIXED_BYTES);
        let tag = fields::put_head(frame, wire);
        let head_end = wire.len();
        let entries_bytes: usize = entries_of(frame).iter().map(|entry| entry.frame().len()).sum();
        let length = head_end - start - PREFIX_BYTES + entries_bytes;
        if length > FRAME_BYTES_MAX {
            wire.truncate(start);
            return Err(WireError::TooLong { bytes: length, bytes_max: FRAME_BYTES_MAX });
        }
        let head_bytes = head_end - start - PREFIX_BYTES - FIXED_BYTES;
        let frame = &mut wire[start..head_end];
        frame[..4].copy_from_slice(&(length as u32).to_le_bytes());
        frame[8] = tag;
        frame[9..13].copy_from_slice(&(head_bytes as u32).to_le_bytes());
        let crc = checksum(&frame[..4], &frame[PREFIX_BYTES..]);
        frame[4..8].copy_from_slice(&crc.to_le_bytes());
        Ok(entries_bytes)
    }
}

/// The entries that follow the head of a frame.
pub(crate) fn entries_of(frame: &Frame) -> &[Entry] {
    if let Frame::Message(message) = frame { message.entries() } else { &[] }
}

impl Decoder for FrameCodec {
    type Item = Frame;
    type Error = WireError;

    fn decode(&mut self, wire: &mut BytesMut) -> Result<Option<Frame>, WireError> {
        if wire.len() < PREFIX_BYTES {
            return Ok(None);
        }
        let length = u32_at(wire, 0) as usize;
        if length > self.bytes_max {
            return Err(WireError::TooLong { bytes: length, bytes_max: self.bytes_max });
        }
        if length < FIXED_BYTES {
            return Err(WireError::Checksum);
        }
        if wire.len() < PREFIX_BYTES + length {
            // A buffer that doubles would leave as much again behind it.
            let missing_bytes = PREFIX_BYTES + length - wire.len();
            let is_believed = wire.len() >= UNPROVEN_BYTES_MAX;
            wire.reserve(if is_believed { missing_bytes } else { missing_bytes.min(UNPROVEN_BYTES_MAX) });
            return Ok(None);
        }
        let mut body = wire.split_to(PREFIX_BYTES + length).freeze();
        if length > SHARED_BUFFER_BYTES_MAX && length > wire.len() {
            let long = std::mem::replace(wire, BytesMut::with_capacity(FIRST_BUFFER_BYTES));
            wire.extend_from_slice(&long);
        }
        let prefix = body.split_to(PREFIX_BYTES);
        let head_bytes = u32_at(&body, 1) as usize;
        if head_bytes > length - FIXED_BYTES {
            return Err(WireError::Checksum);
        }
        if u32_at(&prefix, 4) != checksum(&prefix[..4], &body[..FIXED_BYTES + head_bytes]) {
            return Err(WireError::Checksum);
        }
        let tag = body[0];
        body.advance(FIXED_BYTES);
        let head = body.split_to(head_bytes);
        decode_body(tag, head, body).map(Some)
    }
}

fn decode_body(tag: u8, head: Bytes, mut rest: Bytes) -> Result<Frame, WireError> {
    let mut frame = fields::take_head(tag, head).ok_or(WireError::Malformed { tag })?;
    if let Frame::Message(message) = &mut frame
        && let Some(entries) = message.entries_mut()
    {
        let mut batch = Vec::new();
        while !rest.is_empty() {
            batch.push(Entry::split_from(&mut rest)?);
        }
        *entries = batch.into();
    }
    if !rest.is_empty() {
        return Err(WireError::Malformed { tag });
    }
    Ok(frame)
}

fn checksum(length: &[u8], head: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(length), head)
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::codec::Hello;
    use crate::message::*;
    use crate::types::{EntryId, Incarnation, Index, Kind, Member, NodeId, Term};
    use proptest::prelude::*;

    fn entry(index: u64, payload: &[u8]) -> Entry {
        Entry::encode(&mut BytesMut::new(), EntryId::new(Term::new(2), Index::new(index)), 5, Kind(1), payload)
    }

    fn samples() -> Vec<Frame> {
        let id = EntryId::new(Term::new(3), Index::new(9));
        let vote = VoteRequest { term: Term::new(4), last: id, is_ordered: true };
        let reply = VoteReply { term: Term::new(4), granted: true };
        let append = AppendEntries {
            term: Term::new(4),
            prev: id,
            committed: Index::new(8),
            round: 11,
            connection: 12,
            entries: vec![entry(10, b"ten"), entry(11, b"")].into(),
            waiver: None,
            is_quiet: false,
        };
        let waiver = Some(LeaseWaiver { round_trip_us: 13, silence_us: 14, asks_short_promise: false });
        let short = waiver.map(|waiver| LeaseWaiver { asks_short_promise: true, ..waiver });
        let answer = |result| {
            let term = Term::new(4);
            Message::AppendEntriesReply(AppendEntriesReply { term, round: 11, connection: 12, result })
        };
        let installed = |result| {
            Message::InstallSnapshotReply(InstallSnapshotReply { term: Term::new(4), connection: 12, last: id, result })
        };
        let install = |is_short| {
            Message::InstallSnapshot(InstallSnapshot {
                term: Term::new(4),
                connection: 12,
                last: id,
                file_bytes: 100,
                offset: 10,
                data: Bytes::from_static(b"piece"),
                is_short,
            })
        };
        let grant = CommitGrant { term: Term::new(4), to: Incarnation::new(6), upto: Index::new(7), read: None };
        let mut messages = vec![
            Message::CommitGrant(grant),
            Message::CommitGrant(CommitGrant { read: Some(77), ..grant }),
            Message::PreVote(vote),
            Message::PreVoteReply(reply),
            Message::RequestVote(vote),
            Message::RequestVoteReply(VoteReply { granted: false, ..reply }),
            Message::AppendEntries(AppendEntries { waiver, ..append.clone() }),
            Message::AppendEntries(AppendEntries { waiver: short, ..append.clone() }),
            Message::AppendEntries(AppendEntries { waiver: short, is_quiet: true, ..append.clone() }),
            Message::AppendEntries(AppendEntries { waiver, is_quiet: true, ..append.clone() }),
            Message::AppendEntries(AppendEntries { is_quiet: true, ..append.clone() }),
            Message::AppendEntries(append),
            install(false),
            install(true),
            Message::HeldBlocks(HeldBlocks { last: id, first: 84, seed: 85, digests: Bytes::from_static(&[7; 32]) }),
            Message::TimeoutNow(TimeoutNow { term: Term::new(4) }),
            Message::Marked(Marked { term: Term::new(4), index: Index::new(7), hash: [9; 32] }),
            Message::FetchEntries(FetchEntries { term: Term::new(4), token: 78, first: Index::new(7), next: id }),
            Message::ReadIndex(ReadIndex { term: Term::new(4), token: 77 }),
            Message::ReadIndexReply(ReadIndexReply { term: Term::new(4), token: 77, index: Some(Index::new(3)) }),
            Message::ReadIndexReply(ReadIndexReply { term: Term::new(4), token: 77, index: None }),
            Message::Forward(Forward {
                term: Term::new(4),
                proposals: vec![Proposal { kind: Kind(1), payload: Bytes::from_static(b"command") }],
            }),
            Message::Introduce(Introduce { token: 79, machine_level_max: 2, is_short_of_disk: true }),
            Message::IntroduceReply(IntroduceReply {
                token: 79,
                machine_level_max: 2,
                is_leader: true,
                is_needless: false,
                epoch: Some(8),
                configuration: Bytes::from_static(b"three nodes"),
            }),
            Message::IntroduceReply(IntroduceReply {
                token: 79,
                machine_level_max: 1,
                is_leader: false,
                is_needless: true,
                epoch: None,
                configuration: Bytes::new(),
            }),
            Message::ReadClock(ReadClock { token: 83 }),
            Message::ReadClockReply(ReadClockReply { token: 83, wall_clock_us: 84, earliest_us: 85, latest_us: 86 }),
            Message::Call(Call { id: 80, request: Bytes::from_static(b"request") }),
            Message::ChangeMember(Call { id: 80, request: Bytes::from_static(b"add node 4") }),
            Message::Removed(Removed { applied: Index::new(83), configuration: Bytes::from_static(b"three nodes") }),
        ];
        let results = [
            AppendResult::Durable(Index::new(4)),
            AppendResult::Alive,
            AppendResult::Awake,
            AppendResult::Mismatch { refused: Index::new(9), hint: id },
            AppendResult::StaleTerm,
        ];
        messages.extend(results.map(answer));
        let entries = FetchResult::Entries(vec![entry(7, b"seven")].into());
        let results = [entries, FetchResult::Absent, FetchResult::Damaged, FetchResult::Needless];
        let fetched = |result| Message::FetchEntriesReply(FetchEntriesReply { term: Term::new(4), token: 78, result });
        messages.extend(results.map(fetched));
        let results = [
            SnapshotResult::Continue { offset: 6 },
            SnapshotResult::Installed,
            SnapshotResult::Failed,
            SnapshotResult::StaleTerm,
        ];
        messages.extend(results.map(installed));
        let refusals = [CallRefusal::NotServed, CallRefusal::Busy, CallRefusal::NoAnswer].map(Err);
        let answers = [Ok(Bytes::from_static(b"answer"))].into_iter().chain(refusals);
        messages.extend(answers.map(|answer| Message::CallReply(CallReply { id: 80, answer })));
        let mut frames: Vec<Frame> = messages.into_iter().map(Frame::Message).collect();
        frames.push(Frame::Refused("why".into()));
        frames.extend([false, true].map(|is_last| Frame::Piece { is_last, data: Bytes::from_static(b"piece") }));
        frames.push(Frame::Found(Bytes::from_static(b"record")));
        frames.push(Frame::Hello(Hello {
            version_min: 1,
            version_max: 1,
            from: Member::new(NodeId::new(1), Incarnation::new(99)),
            to: NodeId::new(2),
            cluster: Some([7; 32]),
            listed: vec![NodeId::new(1), NodeId::new(2)],
            peer_address: "127.0.0.1:7101".into(),
            client_address: "127.0.0.1:7001".into(),
        }));
        frames
    }

    /// The compiler does not notice a variant without a sample, so this reads the names in the
    /// source.
    #[test]
    fn every_message_is_among_the_samples() {
        let source = include_str!("../message/raft.rs");
        let variants = source.split("pub enum Message {").nth(1).and_then(|rest| rest.split("\n}").next());
        let is_variant = |line: &&str| line.starts_with("    ") && !line.contains("//");
        let name = |line: &str| line.trim().split('(').next().map(str::to_owned);
        let declared: BTreeSet<String> =
            variants.expect("the enum").lines().filter(is_variant).filter_map(name).collect();
        let sampled = |frame| if let Frame::Message(message) = frame { Some(message.name().to_owned()) } else { None };
        let sampled: BTreeSet<String> = samples().into_iter().filter_map(sampled).collect();
        assert!(declared.len() >= 20);
        assert_eq!(sampled, declared, "add a sample of each message, so that its encoding is tested");
    }

    fn encoded(frame: &Frame) -> BytesMut {
        let mut wire = BytesMut::new();
        FrameCodec::default().encode(frame.clone(), &mut wire).unwrap();
        wire
    }

    /// Golden bytes: later releases must send and read the same.
    #[test]
    fn the_bytes_of_a_clock_stay() {
        let clock = [2, 1, 0, 0, 0, 0, 0, 0];
        let request = encoded(&Frame::Message(Message::ReadClock(ReadClock { token: 0x0102 })));
        assert_eq!(request[PREFIX_BYTES..], [&[40, 8, 0, 0, 0], &clock[..]].concat());
        let reply = ReadClockReply { token: 1, wall_clock_us: 2, earliest_us: 3, latest_us: 4 };
        let fields = [1u64, 2, 3, 4].map(u64::to_le_bytes).concat();
        let reply = encoded(&Frame::Message(Message::ReadClockReply(reply)));
        assert_eq!(reply[PREFIX_BYTES..], [&[41, 32, 0, 0, 0], &fields[..]].concat());
    }

    #[test]
    fn the_bytes_of_a_heartbeat_stay() {
        let prev = EntryId::new(Term::new(2), Index::new(3));
        let plain = AppendEntries::new(Term::new(1), prev, Index::new(4), 5, 6, Vec::new().into());
        let waived = AppendEntries {
            waiver: Some(LeaseWaiver { round_trip_us: 7, silence_us: 8, asks_short_promise: false }),
            ..plain.clone()
        };
        let wire = |append| encoded(&Frame::Message(Message::AppendEntries(append)));
        let fields = [1u64, 2, 3, 4, 5, 6].map(u64::to_le_bytes).concat();
        let tags =
            [&plain, &waived].map(|append| wire(AppendEntries { is_quiet: true, ..append.clone() })[PREFIX_BYTES]);
        assert_eq!(tags, [43, 44], "of quiet heartbeats");
        assert_eq!(wire(plain)[PREFIX_BYTES..], [&[20, 48, 0, 0, 0], &fields[..]].concat());
        assert_eq!(wire(waived)[PREFIX_BYTES..], [&[42, 56, 0, 0, 0], &fields[..], &[7, 0, 0, 0, 8, 0, 0, 0]].concat());
    }

    #[test]
    fn the_bytes_of_a_removal_stay() {
        let notice = Removed { applied: Index::new(0x0102), configuration: Bytes::from_static(b"!") };
        let wire = encoded(&Frame::Message(Message::Removed(notice)));
        assert_eq!(wire[PREFIX_BYTES..], [36, 9, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0, b'!']);
    }

    /// A later release may add fields.
    #[test]
    fn the_bytes_of_an_introduction_stay() {
        let question = Introduce { token: 0x0102, machine_level_max: 2, is_short_of_disk: true };
        let question = Frame::Message(Message::Introduce(question));
        let fields = [2, 1, 0, 0, 0, 0, 0, 0, 2, 0, 1, 1];
        assert_eq!(encoded(&question)[PREFIX_BYTES..], [&[31, 12, 0, 0, 0], &fields[..]].concat());
        let longer = Bytes::from([&fields[..], &[7]].concat());
        assert_eq!(decode_body(31, longer, Bytes::new()).expect("readable"), question);
    }

    #[test]
    fn before_the_greeting_only_short_frames_are_accepted() {
        let hello = Hello {
            version_min: 1,
            version_max: 1,
            from: Member::new(NodeId::new(u64::MAX), Incarnation::new(9)),
            to: NodeId::new(2),
            cluster: Some([7; 32]),
            listed: (1..=64).map(NodeId::new).collect(),
            peer_address: "y".repeat(1024),
            client_address: "x".repeat(1024),
        };
        let mut wire = BytesMut::new();
        FrameCodec::default().encode(Frame::Hello(hello.clone()), &mut wire).expect("encodes");
        let mut codec = FrameCodec::greeting();
        assert_eq!(codec.decode(&mut wire).expect("the longest greeting fits"), Some(Frame::Hello(hello)));
        let long = Frame::Found(vec![0; GREETING_BYTES_MAX].into());
        codec.encode(long.clone(), &mut wire).expect("encodes");
        let mut begun = BytesMut::from(&wire[..PREFIX_BYTES]);
        assert!(matches!(codec.decode(&mut begun), Err(WireError::TooLong { .. })), "refused by its length alone");
        codec.greeted();
        assert_eq!(codec.decode(&mut wire).expect("accepted after the greeting"), Some(long));
    }

    #[test]
    fn every_frame_is_decoded_wherever_it_is_split() {
        for frame in samples() {
            let whole = encoded(&frame);
            for cut in 0..whole.len() {
                let mut wire = BytesMut::from(&whole[..cut]);
                assert!(FrameCodec::default().decode(&mut wire).unwrap().is_none(), "{frame:?} cut at {cut}");
                wire.extend_from_slice(&whole[cut..]);
                assert_eq!(FrameCodec::default().decode(&mut wire).unwrap().as_ref(), Some(&frame));
                assert!(wire.is_empty());
            }
        }
    }

    #[test]
    fn no_flipped_bit_is_accepted() {
        for frame in samples() {
            let whole = encoded(&frame);
            for bit in 0..whole.len() * 8 {
                let mut wire = whole.clone();
                wire[bit / 8] ^= 1 << (bit % 8);
                if let Ok(Some(_)) = FrameCodec::default().decode(&mut wire) {
                    panic!("accepted {frame:?} with bit {bit} flipped");
                }
            }
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = FrameCodec::default().decode(&mut BytesMut::from(&bytes[..]));
        }

        /// A hostile peer can send a correct checksum, so the fields themselves must be checked
        /// too.
        #[test]
        fn arbitrary_fields_never_panic(tag in any::<u8>(), head in proptest::collection::vec(any::<u8>(), 0..120),
                                        rest in proptest::collection::vec(any::<u8>(), 0..60)) {
            let _ = decode_body(tag, Bytes::from(head), Bytes::from(rest));
        }
    }
}
