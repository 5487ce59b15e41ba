//! Long requests and answers of the program travel in pieces, with other messages between them.
//!
//! A frame is sent whole, and everything behind it waits. A heartbeat behind 64 MiB could come too
//! late. So the sender takes such messages out of its queue, and sends them a piece at a time, one
//! message after the other. A connection keeps the order of its frames, so the pieces need no
//! numbers. Those of a message whose connection has ended are lost with it.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};

use super::WireError;
use super::fields::{Frame, put_head, take_head};
use crate::message::{CALL_BYTES_MAX, Message};

/// Longest piece, in bytes. Shorter messages are sent whole.
const PIECE_BYTES: usize = 256 << 10;
/// Most bytes of long messages that wait for a peer. Further ones are dropped, as if the network
/// had lost them.
const WAITING_BYTES_MAX: usize = 4 * CALL_BYTES_MAX;
/// The most bytes of a long message besides its request or answer.
const HEAD_BYTES_MAX: usize = 64;

/// The long messages that wait to be sent on a connection.
#[derive(Debug, Default)]
pub(crate) struct LongMessages {
    waiting: VecDeque<Frame>,
    waiting_bytes: usize,
    /// The rest of the message that is being sent.
    rest: Bytes,
}

/// The bytes that the programs exchange; none if the frame is another one.
fn program_bytes(frame: &Frame) -> usize {
    match frame {
        Frame::Message(Message::Call(call)) => call.request.len(),
        Frame::Message(Message::CallReply(reply)) => reply.answer.as_ref().map_or(0, Bytes::len),
        _ => 0,
    }
}

impl LongMessages {
    /// Takes the long messages out of a batch.
    pub(crate) fn take_from(&mut self, batch: &mut Vec<Frame>) {
        for frame in batch.extract_if(.., |frame| program_bytes(frame) > PIECE_BYTES) {
            let bytes = program_bytes(&frame);
            if self.waiting_bytes + bytes <= WAITING_BYTES_MAX {
                self.waiting_bytes += bytes;
                self.waiting.push_back(frame);
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty() && self.waiting.is_empty()
    }

    /// The next piece to send.
    pub(crate) fn next_piece(&mut self) -> Option<Frame> {
        if self.rest.is_empty() {
            let next = self.waiting.pop_front()?;
            let bytes = program_bytes(&next);
            self.waiting_bytes -= bytes;
            let mut encoded = BytesMut::with_capacity(bytes + HEAD_BYTES_MAX);
            encoded.put_u8(0);
            let tag = put_head(&next, &mut encoded);
            encoded[0] = tag;
            self.rest = encoded.freeze();
        }
        let data = self.rest.split_to(PIECE_BYTES.min(self.rest.len()));
        Some(Frame::Piece { is_last: self.rest.is_empty(), data })
    }
}

/// The received pieces of a message that is not complete yet.
#[derive(Debug, Default)]
pub(crate) struct Joined(BytesMut);

impl Joined {
    /// Adds a piece, and returns the message if it is complete.
    pub(crate) fn add(&mut self, is_last: bool, data: &[u8]) -> Result<Option<Message>, WireError> {
        let bytes = self.0.len() + data.len();
        let bytes_max = CALL_BYTES_MAX + HEAD_BYTES_MAX;
        if bytes > bytes_max {
            return Err(WireError::TooLong { bytes, bytes_max });
        }
        self.0.extend_from_slice(data);
        if !is_last {
            return Ok(None);
        }
        let mut whole = std::mem::take(&mut self.0).freeze();
        let tag = whole.first().copied().unwrap_or_default();
        match take_head(tag, whole.split_off(1.min(whole.len()))) {
            Some(Frame::Message(message @ (Message::Call(_) | Message::CallReply(_)))) => Ok(Some(message)),
            _ => Err(WireError::Malformed { tag }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{Call, CallReply, TimeoutNow};
    use crate::types::Term;

    fn call(id: u64, bytes: usize) -> Message {
        // The pattern shows a piece in the wrong place.
        let pattern: Vec<u8> = (0..251).collect();
        let mut request = pattern.repeat(bytes / pattern.len() + 1);
        request.truncate(bytes);
        Message::Call(Call { id, request: request.into() })
    }

    /// Everything that a connection sends for these messages, as the receiver gets it.
    fn sent(messages: &[Message]) -> Vec<Message> {
        let (mut long, mut joined) = (LongMessages::default(), Joined::default());
        let mut batch = messages.iter().cloned().map(Frame::Message).collect();
        long.take_from(&mut batch);
        batch.extend(std::iter::from_fn(|| long.next_piece()));
        assert!(long.is_empty());
        let received = batch.into_iter().filter_map(|frame| match frame {
            Frame::Piece { is_last, data } => {
                assert!(data.len() <= PIECE_BYTES);
                joined.add(is_last, &data).expect("valid")
            }
            Frame::Message(message) => Some(message),
            _ => panic!("only messages are sent"),
        });
        received.collect()
    }

    #[test]
    fn long_messages_arrive_whole_and_after_the_others() {
        let answer = CallReply { id: 4, answer: Ok(vec![4; 2 * PIECE_BYTES].into()) };
        let (one, two, three) = (call(1, CALL_BYTES_MAX), call(2, PIECE_BYTES + 1), call(3, PIECE_BYTES));
        let (answer, other) = (Message::CallReply(answer), Message::TimeoutNow(TimeoutNow { term: Term::new(1) }));
        let messages = [one.clone(), two.clone(), three.clone(), answer.clone(), other.clone()];
        assert_eq!(sent(&messages), [three, other, one, two, answer]);
    }

    #[test]
    fn messages_above_the_limit_are_dropped() {
        let longest = call(1, CALL_BYTES_MAX);
        assert_eq!(sent(&vec![longest; 6]).len(), WAITING_BYTES_MAX / CALL_BYTES_MAX);
    }

    #[test]
    fn only_a_complete_call_of_limited_length_is_accepted() {
        let mut encoded = BytesMut::new();
        let tag = put_head(&Frame::Message(Message::TimeoutNow(TimeoutNow { term: Term::new(1) })), &mut encoded);
        for malformed in [&[][..], &[tag], &[&[tag], &encoded[..]].concat()] {
            assert!(matches!(Joined::default().add(true, malformed), Err(WireError::Malformed { .. })));
        }
        let (mut joined, part) = (Joined::default(), vec![0; CALL_BYTES_MAX]);
        assert!(matches!(joined.add(false, &part), Ok(None)));
        assert!(matches!(joined.add(false, &part), Err(WireError::TooLong { .. })));
    }
}
