//! What clients and nodes send each other, and the codecs that encode and decode it.

use bytes::{Bytes, BytesMut};
use kv_node_resp::{self as resp, Protocol, RequestDecoder};
use kv_repl::codec::{Frame, FrameCodec};
use kv_repl::message::Message;
use kv_repl::types::{Entry, EntryId, Index, Term, kind};
use kv_repl::unstable::message::AppendEntries;
use tokio_util::codec::{Decoder, Encoder};

/// A pipeline of `count` SET requests, as a client sends it.
pub(crate) fn requests(count: usize, value_bytes: usize) -> Bytes {
    let value = "v".repeat(value_bytes);
    let request =
        |number| format!("*3\r\n$3\r\nSET\r\n$16\r\nkey:{number:012}\r\n${value_bytes}\r\n{value}\r\n").into_bytes();
    (0..count).flat_map(request).collect()
}

/// Decodes requests. Returns their number.
pub(crate) fn decode_requests(received: &mut BytesMut) -> usize {
    let mut decoder = RequestDecoder::default();
    std::iter::from_fn(|| decoder.decode(received).expect("valid requests")).count()
}

/// Encodes the replies to `count` GET requests.
pub(crate) fn encode_replies(count: usize, value: &Bytes, out: &mut BytesMut) {
    (0..count).for_each(|_| resp::Frame::Bulk(value.clone()).encode(Protocol::Resp2, out));
}

/// A message with `count` entries, as a leader sends it to each follower.
pub(crate) fn append_entries(count: usize, payload_bytes: usize) -> Frame {
    let (term, payload, mut buffer) = (Term::new(2), vec![7; payload_bytes], BytesMut::new());
    let id = |index| EntryId::new(term, Index::new(index));
    let entry = |index| Entry::encode(&mut buffer, id(index), 0, kind::COMMAND, &payload);
    let entries = (10..10 + count as u64).map(entry).collect();
    Frame::Message(Message::AppendEntries(AppendEntries::new(term, id(9), Index::new(9), 1, 1, entries)))
}

/// Encodes a message between nodes.
pub(crate) fn encode_frame(frame: &Frame, out: &mut BytesMut) {
    FrameCodec::default().encode(frame.clone(), out).expect("within limits");
}

/// Decodes a message between nodes, and verifies its checksums.
pub(crate) fn decode_frame(received: &mut BytesMut) -> Frame {
    FrameCodec::default().decode(received).expect("a sound frame").expect("a whole frame")
}
