//! Replies, and how they are encoded.
//!
//! One [`Frame`] serves both versions of the protocol. Types that version 2 does not have are
//! written as its clients expect them: a map as an array of alternating keys and values, a set as
//! an array, null as the null bulk string, a boolean as 1 or 0, and other numbers and texts as bulk
//! strings.

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};
use tokio_util::codec::Encoder;

use crate::refusal::{Effect, Refusal};

/// The protocol version of a connection. Connections begin with 2, and change it with `HELLO`. See
/// the example of [`Frame`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// RESP2.
    #[default]
    Resp2,
    /// RESP3.
    Resp3,
}

/// A reply.
///
/// ```
/// # mod kv_server { pub use kv_node_resp as resp; }
/// use bytes::BytesMut;
/// use kv_server::resp::{Frame, Protocol};
///
/// let reply = Frame::map([("keys", Frame::Integer(3))]);
/// let mut bytes = BytesMut::new();
/// reply.encode(Protocol::Resp2, &mut bytes);
/// assert_eq!(&bytes[..], b"*2\r\n$4\r\nkeys\r\n:3\r\n");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Frame {
    /// A short text such as `OK`.
    Simple(Cow<'static, str>),
    /// An error. The first word is a code that clients act upon.
    Error(Cow<'static, str>),
    /// A signed number.
    Integer(i64),
    /// Bytes of any kind.
    Bulk(Bytes),
    /// No value.
    Null,
    /// No list. Version 2 of the protocol tells it from [`Frame::Null`].
    NullArray,
    /// A list of frames.
    Array(Vec<Frame>),
    /// A set of frames.
    Set(Vec<Frame>),
    /// Keys with values.
    Map(Vec<(Frame, Frame)>),
    /// An array of arrays of two items. RESP2 has the items in one array.
    Pairs(Vec<(Frame, Frame)>),
    /// A map. RESP2 has an array of two items for each key.
    Named(Vec<(Frame, Frame)>),
    /// A list that is no reply: a message, or the confirmation of a subscription.
    Push(Vec<Frame>),
    /// Several replies to one request, or none.
    Several(Vec<Frame>),
    /// Yes or no.
    Boolean(bool),
    /// A decimal number with a fraction or exponent.
    Double(Cow<'static, str>),
    /// A decimal integer of any length.
    BigNumber(Cow<'static, str>),
    /// A text to be shown as it is.
    Verbatim {
        /// `txt` or `mkd`.
        format: [u8; 3],
        /// The text.
        text: Bytes,
    },
    /// A whole reply that is encoded already, for the protocol of its client.
    Encoded(Bytes),
    /// An error that the server itself acts upon. A client reads it as a [`Frame::Error`].
    Refused(Refusal),
}

impl Protocol {
    /// The number that clients use for it in `HELLO`.
    pub fn number(self) -> i64 {
        match self {
            Protocol::Resp2 => 2,
            Protocol::Resp3 => 3,
        }
    }
}

impl Frame {
    /// The reply `+OK`.
    pub const OK: Frame = Frame::Simple(Cow::Borrowed("OK"));

    /// A bulk string that holds a text.
    pub fn text(text: impl Into<String>) -> Frame {
        Frame::Bulk(Bytes::from(text.into()))
    }

    /// A text that clients show as it is.
    pub fn verbatim(text: impl Into<String>) -> Frame {
        Frame::Verbatim { format: *b"txt", text: Bytes::from(text.into()) }
    }

    /// An error with this text, which begins with its code.
    pub fn error(text: impl Into<Cow<'static, str>>) -> Frame {
        Frame::Error(text.into())
    }

    /// A number. One that does not fit is replaced by the greatest that does.
    pub fn count(count: impl TryInto<i64>) -> Frame {
        Frame::Integer(count.try_into().unwrap_or(i64::MAX))
    }

    /// A map with text keys.
    pub fn map<const N: usize>(pairs: [(&'static str, Frame); N]) -> Frame {
        Frame::Map(
            pairs.into_iter().map(|(key, value)| (Frame::Bulk(Bytes::from_static(key.as_bytes())), value)).collect(),
        )
    }

    /// Appends the encoded frame to `out`.
    pub fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        match self {
            Frame::Simple(text) => put_line(out, b'+', text),
            Frame::Error(text) => put_line(out, b'-', text),
            Frame::Refused(refusal) => put_line(out, b'-', &refusal.to_string()),
            Frame::Integer(number) => put_number(out, b':', *number),
            Frame::Bulk(bytes) => put_bulk(out, bytes),
            Frame::Null | Frame::NullArray if protocol == Protocol::Resp3 => out.put_slice(b"_\r\n"),
            Frame::Null => out.put_slice(b"$-1\r\n"),
            Frame::NullArray => out.put_slice(b"*-1\r\n"),
            Frame::Several(replies) => replies.iter().for_each(|reply| reply.encode(protocol, out)),
            Frame::Encoded(reply) => out.put_slice(reply),
            Frame::Array(items) => put_items(out, b'*', items, protocol),
            Frame::Push(items) => {
                put_items(out, if protocol == Protocol::Resp3 { b'>' } else { b'*' }, items, protocol)
            }
            Frame::Set(items) => put_items(out, if protocol == Protocol::Resp3 { b'~' } else { b'*' }, items, protocol),
            Frame::Pairs(pairs) if protocol == Protocol::Resp3 => put_pairs(out, pairs, protocol),
            Frame::Named(pairs) if protocol == Protocol::Resp2 => put_pairs(out, pairs, protocol),
            Frame::Map(pairs) | Frame::Pairs(pairs) | Frame::Named(pairs) => put_map(out, pairs, protocol),
            Frame::Boolean(value) if protocol == Protocol::Resp3 => {
                out.put_slice(if *value { b"#t\r\n" } else { b"#f\r\n" })
            }
            Frame::Boolean(value) => put_number(out, b':', (*value).into()),
            Frame::Double(text) if protocol == Protocol::Resp3 => put_line(out, b',', text),
            Frame::BigNumber(text) if protocol == Protocol::Resp3 => put_line(out, b'(', text),
            Frame::Double(text) | Frame::BigNumber(text) => put_bulk(out, text.as_bytes()),
            Frame::Verbatim { format, text } if protocol == Protocol::Resp3 => put_verbatim(out, *format, text),
            Frame::Verbatim { text, .. } => put_bulk(out, text),
        }
    }

    fn measure(&self, of: impl Fn(&Bytes) -> usize + Copy) -> usize {
        let content = match self {
            Frame::Integer(_) | Frame::Null | Frame::NullArray | Frame::Boolean(_) => 0,
            Frame::Simple(text) | Frame::Error(text) | Frame::Double(text) | Frame::BigNumber(text) => text.len(),
            Frame::Refused(refusal) => refusal.reason.len(),
            Frame::Bulk(bytes) | Frame::Encoded(bytes) | Frame::Verbatim { text: bytes, .. } => of(bytes),
            Frame::Array(items) | Frame::Set(items) | Frame::Push(items) | Frame::Several(items) => {
                items.iter().map(|item| item.measure(of)).sum()
            }
            Frame::Map(pairs) | Frame::Pairs(pairs) | Frame::Named(pairs) => {
                pairs.iter().map(|(key, value)| key.measure(of) + value.measure(of)).sum()
            }
        };
        size_of::<Frame>() + content
    }
}

/// The methods of a [`Frame`] that only the server needs, and that kv-server does not export.
pub trait FrameExt {
    /// The refusal, if it is one.
    fn refusal(&self) -> Option<&Refusal>;

    /// Whether it is a refusal that leaves the outcome of its request unknown.
    fn is_unknown(&self) -> bool;

    /// Whether it is an array, and no null.
    fn is_array(&self) -> bool;

    /// The items of an array, also if it is encoded already.
    fn items(&self) -> Option<Vec<Frame>>;

    /// The first word of an error; `None` for other replies.
    fn error_code(&self) -> Option<&[u8]>;

    /// About how much memory it takes.
    fn size_bytes(&self) -> usize;

    /// The same without the values that it shares, for example with the store.
    fn owned_bytes(&self) -> usize;

    /// The encoded frame.
    fn to_bytes(&self, protocol: Protocol) -> Bytes;

    /// Appends the header of an array, so that a long one can be sent in pieces.
    fn encode_array_header(count: usize, out: &mut BytesMut);

    /// Appends the header of a bulk string, so that a long one can be sent without a copy. The
    /// caller adds the string and `\r\n`.
    fn encode_bulk_header(length: usize, out: &mut BytesMut);

    /// Writes a bulk string without making a frame of it.
    fn encode_bulk(bytes: &[u8], out: &mut BytesMut);
}

impl FrameExt for Frame {
    #[inline]
    fn refusal(&self) -> Option<&Refusal> {
        if let Frame::Refused(refusal) = self { Some(refusal) } else { None }
    }

    fn is_unknown(&self) -> bool {
        matches!(self, Frame::Refused(Refusal { effect: Effect::Unknown | Effect::ReplyLost, .. }))
    }

    fn is_array(&self) -> bool {
        match self {
            Frame::Encoded(bytes) => matches!(bytes[..], [b'*', b'0'..=b'9', ..]),
            other => matches!(other, Frame::Array(_)),
        }
    }

    fn items(&self) -> Option<Vec<Frame>> {
        let encoded = match self {
            Frame::Array(items) => return Some(items.clone()),
            Frame::Encoded(encoded) if self.is_array() => encoded,
            _ => return None,
        };
        let mut rest = encoded.slice(encoded.iter().position(|byte| *byte == b'\n')? + 1..);
        let mut items = Vec::new();
        while !rest.is_empty() {
            items.push(Frame::Encoded(rest.split_to(first_frame_bytes(&rest)?)));
        }
        Some(items)
    }

    fn error_code(&self) -> Option<&[u8]> {
        let text = match self {
            Frame::Error(text) => text.as_bytes(),
            Frame::Refused(refusal) => refusal.code.word().as_bytes(),
            Frame::Encoded(reply) => reply.strip_prefix(b"-")?,
            _ => return None,
        };
        text.split(u8::is_ascii_whitespace).next()
    }

    fn size_bytes(&self) -> usize {
        self.measure(Bytes::len)
    }

    fn owned_bytes(&self) -> usize {
        self.measure(|bytes| if bytes.is_unique() { bytes.len() } else { 0 })
    }

    fn to_bytes(&self, protocol: Protocol) -> Bytes {
        let mut out = BytesMut::new();
        self.encode(protocol, &mut out);
        out.freeze()
    }

    fn encode_array_header(count: usize, out: &mut BytesMut) {
        put_number(out, b'*', count as i64);
    }

    fn encode_bulk_header(length: usize, out: &mut BytesMut) {
        put_number(out, b'$', length as i64);
    }

    fn encode_bulk(bytes: &[u8], out: &mut BytesMut) {
        put_bulk(out, bytes);
    }
}

/// Encodes replies for a `FramedWrite` of tokio-util, each in the protocol version given with it.
/// The server itself does not use it: it sends long replies in pieces.
#[derive(Debug, Default)]
pub struct ReplyEncoder;

impl Encoder<(Frame, Protocol)> for ReplyEncoder {
    type Error = std::io::Error;

    fn encode(&mut self, (frame, protocol): (Frame, Protocol), out: &mut BytesMut) -> Result<(), Self::Error> {
        frame.encode(protocol, out);
        Ok(())
    }
}

/// The length of the first of some encoded frames; `None` if it is incomplete.
fn first_frame_bytes(encoded: &[u8]) -> Option<usize> {
    let mut end = 0;
    let mut frames_left = 1;
    while frames_left > 0 {
        let line = encoded.get(end..)?.split_inclusive(|byte| *byte == b'\n').next()?;
        let count = super::parse_integer(line[1..].trim_ascii_end()).and_then(|count| usize::try_from(count).ok());
        end += line.len();
        frames_left -= 1;
        match (line[0], count) {
            (b'$' | b'=', Some(length)) => end += length + 2,
            (b'*' | b'~' | b'>', Some(count)) => frames_left += count,
            (b'%', Some(count)) => frames_left += 2 * count,
            _ => {}
        }
    }
    (end <= encoded.len()).then_some(end)
}

/// Writes a text as one line. Line breaks, which may be in text quoted from a client, become
/// spaces.
fn put_line(out: &mut BytesMut, mark: u8, text: &str) {
    out.reserve(text.len() + 3);
    out.put_u8(mark);
    out.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.put_slice(b"\r\n");
}

fn put_number(out: &mut BytesMut, mark: u8, number: i64) {
    // The mark, the sign, 19 digits and the end of the line, filled from the back.
    let mut line = *b"                     \r\n";
    let mut start = line.len() - 2;
    let mut rest = number.unsigned_abs();
    let mut put = |byte| {
        start -= 1;
        line[start] = byte;
    };
    loop {
        put(b'0' + (rest % 10) as u8);
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    if number < 0 {
        put(b'-');
    }
    put(mark);
    out.extend_from_slice(&line[start..]);
}

fn put_bulk(out: &mut BytesMut, bytes: &[u8]) {
    Frame::encode_bulk_header(bytes.len(), out);
    out.reserve(bytes.len() + 2);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn put_verbatim(out: &mut BytesMut, format: [u8; 3], text: &[u8]) {
    put_number(out, b'=', text.len() as i64 + 4);
    out.reserve(text.len() + 6);
    out.put_slice(&format);
    out.put_u8(b':');
    out.put_slice(text);
    out.put_slice(b"\r\n");
}

fn put_items(out: &mut BytesMut, mark: u8, items: &[Frame], protocol: Protocol) {
    put_number(out, mark, items.len() as i64);
    for item in items {
        item.encode(protocol, out);
    }
}

fn put_pairs(out: &mut BytesMut, pairs: &[(Frame, Frame)], protocol: Protocol) {
    put_number(out, b'*', pairs.len() as i64);
    for (first, second) in pairs {
        out.put_slice(b"*2\r\n");
        [first, second].iter().for_each(|item| item.encode(protocol, out));
    }
}

fn put_map(out: &mut BytesMut, pairs: &[(Frame, Frame)], protocol: Protocol) {
    match protocol {
        Protocol::Resp3 => put_number(out, b'%', pairs.len() as i64),
        Protocol::Resp2 => put_number(out, b'*', 2 * pairs.len() as i64),
    }
    for (key, value) in pairs {
        key.encode(protocol, out);
        value.encode(protocol, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check(frame: Frame, resp2: &str, resp3: &str) {
        for (protocol, expected) in [(Protocol::Resp2, resp2), (Protocol::Resp3, resp3)] {
            let mut out = BytesMut::new();
            frame.encode(protocol, &mut out);
            assert_eq!(std::str::from_utf8(&out).unwrap(), expected, "{protocol:?}");
        }
    }

    #[test]
    fn every_kind_in_both_versions() {
        check(Frame::OK, "+OK\r\n", "+OK\r\n");
        check(Frame::error("ERR no"), "-ERR no\r\n", "-ERR no\r\n");
        check(Frame::Integer(-10), ":-10\r\n", ":-10\r\n");
        check(Frame::text("hi"), "$2\r\nhi\r\n", "$2\r\nhi\r\n");
        check(Frame::Several(vec![Frame::OK, Frame::OK]), "+OK\r\n+OK\r\n", "+OK\r\n+OK\r\n");
        check(Frame::Push(vec![Frame::Integer(1)]), "*1\r\n:1\r\n", ">1\r\n:1\r\n");
        check(Frame::Null, "$-1\r\n", "_\r\n");
        check(Frame::Array(vec![Frame::Integer(1), Frame::Null]), "*2\r\n:1\r\n$-1\r\n", "*2\r\n:1\r\n_\r\n");
        check(Frame::Set(vec![Frame::Integer(1)]), "*1\r\n:1\r\n", "~1\r\n:1\r\n");
        check(Frame::map([("a", Frame::Integer(1))]), "*2\r\n$1\r\na\r\n:1\r\n", "%1\r\n$1\r\na\r\n:1\r\n");
        check(Frame::Boolean(true), ":1\r\n", "#t\r\n");
        check(Frame::Double("1.5".into()), "$3\r\n1.5\r\n", ",1.5\r\n");
        check(Frame::BigNumber("-12".into()), "$3\r\n-12\r\n", "(-12\r\n");
        let verbatim = Frame::Verbatim { format: *b"txt", text: Bytes::from_static(b"a\nb") };
        check(verbatim, "$3\r\na\nb\r\n", "=7\r\ntxt:a\nb\r\n");
    }

    #[test]
    fn a_frame_is_one_word_larger_than_a_value() {
        assert_eq!(size_of::<Frame>(), size_of::<Bytes>() + size_of::<usize>());
    }

    #[test]
    fn a_quoted_line_break_does_not_end_the_line() {
        check(Frame::error("ERR 'a\r\n+OK'"), "-ERR 'a  +OK'\r\n", "-ERR 'a  +OK'\r\n");
    }

    proptest! {
        #[test]
        fn numbers_are_decimal(number in any::<i64>()) {
            let mut out = BytesMut::new();
            Frame::Integer(number).encode(Protocol::Resp2, &mut out);
            prop_assert_eq!(out, format!(":{number}\r\n"));
        }
    }
}
