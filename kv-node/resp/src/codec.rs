//! Decodes requests from a byte stream.
//!
//! ```text
//! *2\r\n $3\r\n GET\r\n $1\r\n k\r\n        an array of bulk strings: what programs send
//! GET k\r\n                                 a line: what people type
//! ```
//!
//! The decoder keeps complete arguments of a partial request, so that no byte is read twice, except
//! in a header line that is not complete yet. An argument shares the memory of the read buffer.
//! Every length is checked against its limit first, and a length alone allocates nothing: the
//! buffer grows with the bytes that arrive.

mod oversized;
mod recorded;

use bytes::{Buf, Bytes, BytesMut};
use thiserror::Error;
use tokio_util::codec::Decoder;

use self::oversized::{Fault, Rest};
use super::inline::split_words;
use super::parse_integer;
pub use oversized::Oversized;
pub use recorded::{Recorded, RecordedDecoder};

/// Longest argument, in bytes. A little above the longest value, so that a value that is just too
/// long is refused by its command, and the connection stays open.
pub const BULK_BYTES_MAX: usize = (16 << 20) + (64 << 10);
/// Most arguments of one request.
pub const ARGUMENTS_COUNT_MAX: usize = 1 << 20;
/// Longest header line or inline request, in bytes.
pub const LINE_BYTES_MAX: usize = 64 << 10;
/// Most bytes of all arguments of one request together.
pub const REQUEST_BYTES_MAX: usize = 48 << 20;

/// Most arguments of a request before the client has given the password, as in Redis.
const LOCKED_ARGUMENTS_COUNT_MAX: usize = 10;
/// Most bytes of all these arguments together.
const LOCKED_REQUEST_BYTES_MAX: usize = 16 << 10;

/// Larger lengths and counts violate the protocol, as in Redis.
const VALID_BULK_BYTES_MAX: i64 = 512 << 20;
const VALID_COUNT_MAX: i64 = i32::MAX as i64;

/// How much the read buffer may grow ahead of the bytes of a long argument.
const RESERVE_BYTES_MAX: usize = 256 << 10;

/// How a client violated the protocol. The texts are those of Redis where Redis has one.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ProtocolError {
    /// An inline request has no end within [`LINE_BYTES_MAX`].
    #[error("too big inline request")]
    InlineTooLong,
    /// The quotes of an inline request do not match.
    #[error("unbalanced quotes in request")]
    UnbalancedQuotes,
    /// The line after `*` has no end.
    #[error("too big mbulk count string")]
    CountTooLong,
    /// The count after `*` is not a number, or above [`ARGUMENTS_COUNT_MAX`].
    #[error("invalid multibulk length")]
    InvalidCount,
    /// The line after `$` has no end.
    #[error("too big bulk count string")]
    BulkHeaderTooLong,
    /// An argument does not begin with `$`.
    #[error("expected '$', got '{}'", .0.escape_ascii())]
    NotBulk(u8),
    /// The length after `$` is not a number, above [`BULK_BYTES_MAX`], or wrong.
    #[error("invalid bulk length")]
    InvalidBulkLength,
    /// The arguments have more than [`REQUEST_BYTES_MAX`] bytes together.
    #[error("too big request")]
    RequestTooLong,
}

/// Why there are no more requests.
#[derive(Debug, Error)]
pub enum RequestError {
    /// The client violated the protocol. It gets an error reply, and the connection is closed.
    #[error("Protocol error: {0}")]
    Protocol(#[from] ProtocolError),
    /// The connection failed.
    #[error(transparent)]
    Connection(#[from] std::io::Error),
}

/// Decodes requests: each is the name of a command and its arguments, so at least one item.
///
/// ```
/// # mod kv_server { pub use kv_node_resp as resp; }
/// use bytes::BytesMut;
/// use kv_server::resp::RequestDecoder;
/// use tokio_util::codec::Decoder;
///
/// let mut received = BytesMut::from("GET greeting\r\n*2\r\n$3\r\nGET\r\n");
/// let mut decoder = RequestDecoder::default();
/// let request = decoder.decode(&mut received)?;
/// assert_eq!(request, Some(vec!["GET".into(), "greeting".into()]));
/// assert_eq!(decoder.decode(&mut received)?, None); // the second one is not complete yet
/// # Ok::<(), kv_server::resp::RequestError>(())
/// ```
#[derive(Debug, Default)]
pub struct RequestDecoder {
    partial: Option<Partial>,
    /// What is still to come of an oversized request.
    skipped: Option<Rest>,
    limits: Limits,
    /// The bytes that it has taken since the last look.
    taken_bytes: u64,
}

/// Limits of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Limits {
    arguments_count_max: usize,
    request_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { arguments_count_max: ARGUMENTS_COUNT_MAX, request_bytes_max: REQUEST_BYTES_MAX }
    }
}

impl RequestDecoder {
    fn take_counted(&mut self, source: &mut BytesMut) -> Result<Option<Vec<Bytes>>, Fault> {
        let before = source.len();
        let request = self.take_request(source);
        self.taken_bytes += (before - source.len()) as u64;
        request
    }

    fn take_request(&mut self, source: &mut BytesMut) -> Result<Option<Vec<Bytes>>, Fault> {
        if let Some(rest) = &mut self.skipped {
            if !rest.discard(source)? {
                return Ok(None);
            }
            self.skipped = None;
        }
        loop {
            if let Some(partial) = &mut self.partial {
                if !partial.fill(source)? {
                    return Ok(None);
                }
                return Ok(self.partial.take().map(|complete| complete.arguments));
            }
            match source.first() {
                None => return Ok(None),
                Some(b'*') => match take_array_header(source, self.limits.arguments_count_max)? {
                    None => return Ok(None),
                    Some(0) => {}
                    Some(count) => self.partial = Some(Partial::new(count, self.limits.request_bytes_max)),
                },
                Some(_) => match take_inline(source)? {
                    None => return Ok(None),
                    Some(words) if words.is_empty() => {}
                    Some(words) => return Ok(Some(words)),
                },
            }
        }
    }
}

/// The methods of a [`RequestDecoder`] that only the server needs, and that kv-server does not
/// export.
pub trait RequestDecoderExt {
    /// Sets whether the client still has to give a password. Until then its requests must be short,
    /// so that it takes little memory.
    fn lock(&mut self, needs_auth: bool);

    /// Whether it has taken a part of a request.
    fn is_within_request(&self) -> bool;

    /// Whether it discards the rest of an oversized request.
    fn is_skipping(&self) -> bool;

    /// The memory of the arguments that it has taken of an incomplete request.
    fn held_bytes(&self) -> usize;

    /// The arguments that it has taken of an incomplete request.
    fn arguments(&self) -> &[Bytes];

    /// The length that the buffer must have for the next argument; 0 if that is not known yet.
    fn awaited_bytes(&self) -> usize;

    /// Makes room for some more bytes of the next argument.
    fn reserve_ahead(&self, source: &mut BytesMut);

    /// Like `decode`, but a request that is only too large is reported at once, and then discarded
    /// as it arrives. Not so for a client that has yet to give the password. The caller makes room
    /// in the buffer.
    fn decode_or_skip(&mut self, source: &mut BytesMut) -> Result<Option<Result<Vec<Bytes>, Oversized>>, RequestError>;

    /// The bytes of all requests since the last call.
    fn take_taken_bytes(&mut self) -> u64;
}

impl RequestDecoderExt for RequestDecoder {
    fn lock(&mut self, needs_auth: bool) {
        let locked =
            Limits { arguments_count_max: LOCKED_ARGUMENTS_COUNT_MAX, request_bytes_max: LOCKED_REQUEST_BYTES_MAX };
        self.limits = if needs_auth { locked } else { Limits::default() };
    }

    fn is_within_request(&self) -> bool {
        self.partial.is_some() || self.skipped.is_some()
    }

    fn is_skipping(&self) -> bool {
        self.skipped.is_some()
    }

    fn held_bytes(&self) -> usize {
        self.partial.as_ref().map_or(0, |partial| {
            partial.request_bytes - partial.bulk_bytes.unwrap_or(0) + partial.arguments.capacity() * size_of::<Bytes>()
        })
    }

    fn arguments(&self) -> &[Bytes] {
        self.partial.as_ref().map_or(&[], |partial| &partial.arguments)
    }

    fn awaited_bytes(&self) -> usize {
        self.partial.as_ref().and_then(|partial| partial.bulk_bytes).map_or(0, |bulk_bytes| bulk_bytes + 2)
    }

    fn reserve_ahead(&self, source: &mut BytesMut) {
        source.reserve(self.awaited_bytes().saturating_sub(source.len()).min(RESERVE_BYTES_MAX));
    }

    fn decode_or_skip(&mut self, source: &mut BytesMut) -> Result<Option<Result<Vec<Bytes>, Oversized>>, RequestError> {
        match self.take_counted(source) {
            Ok(request) => Ok(request.map(Ok)),
            Err(Fault::Oversized(oversized, rest)) if self.limits == Limits::default() => {
                (self.partial, self.skipped) = (None, Some(rest));
                Ok(Some(Err(oversized)))
            }
            Err(fault) => Err(fault.into()),
        }
    }

    fn take_taken_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.taken_bytes)
    }
}

/// A request whose last arguments have not arrived yet.
#[derive(Debug)]
struct Partial {
    arguments: Vec<Bytes>,
    /// Number of missing arguments, including the current one.
    missing_count: usize,
    /// Length of the current argument, once its header has been read.
    bulk_bytes: Option<usize>,
    /// Bytes of all arguments announced so far.
    request_bytes: usize,
    request_bytes_max: usize,
}

impl Decoder for RequestDecoder {
    type Item = Vec<Bytes>;
    type Error = RequestError;

    fn decode(&mut self, source: &mut BytesMut) -> Result<Option<Vec<Bytes>>, RequestError> {
        let request = self.take_counted(source)?;
        self.reserve_ahead(source);
        Ok(request)
    }

    /// A client may disconnect in the middle of a request. That is not an error.
    fn decode_eof(&mut self, source: &mut BytesMut) -> Result<Option<Vec<Bytes>>, RequestError> {
        self.decode(source)
    }
}

impl Partial {
    fn new(count: usize, request_bytes_max: usize) -> Self {
        // The count may be wrong: allocate for a few arguments, and let the vector grow as they
        // arrive.
        let arguments = Vec::with_capacity(count.min(16));
        Partial { arguments, missing_count: count, bulk_bytes: None, request_bytes: 0, request_bytes_max }
    }

    /// Takes the arguments that `source` has. Returns whether the request is complete.
    fn fill(&mut self, source: &mut BytesMut) -> Result<bool, Fault> {
        while self.missing_count > 0 {
            let bulk_bytes = match self.bulk_bytes {
                Some(bulk_bytes) => bulk_bytes,
                None => match self.take_bulk_header(source)? {
                    None => return Ok(false),
                    Some(bulk_bytes) => bulk_bytes,
                },
            };
            if source.len() < bulk_bytes + 2 {
                return Ok(false);
            }
            let argument = source.split_to(bulk_bytes).freeze();
            if source[..2] != *b"\r\n" {
                return Err(ProtocolError::InvalidBulkLength.into());
            }
            source.advance(2);
            self.arguments.push(argument);
            self.bulk_bytes = None;
            self.missing_count -= 1;
        }
        Ok(true)
    }

    fn take_bulk_header(&mut self, source: &mut BytesMut) -> Result<Option<usize>, Fault> {
        let Some(bulk_bytes) = take_bulk_length(source)? else { return Ok(None) };
        let oversized = |what| Fault::Oversized(what, Rest::within(bulk_bytes, self.missing_count));
        if bulk_bytes > BULK_BYTES_MAX {
            return Err(oversized(Oversized::Argument { bytes: bulk_bytes }));
        }
        if self.request_bytes + bulk_bytes > self.request_bytes_max {
            return Err(oversized(Oversized::Request));
        }
        self.request_bytes += bulk_bytes;
        self.bulk_bytes = Some(bulk_bytes);
        Ok(Some(bulk_bytes))
    }
}

/// Takes the header of an argument, and returns its length.
fn take_bulk_length(source: &mut BytesMut) -> Result<Option<usize>, ProtocolError> {
    match source.first() {
        None => return Ok(None),
        Some(b'$') => {}
        Some(&other) => return Err(ProtocolError::NotBulk(other)),
    }
    match take_header(source, ProtocolError::BulkHeaderTooLong, ProtocolError::InvalidBulkLength)? {
        None => Ok(None),
        Some(length @ 0..=VALID_BULK_BYTES_MAX) => Ok(Some(length as usize)),
        Some(_) => Err(ProtocolError::InvalidBulkLength),
    }
}

/// Takes the header of an array and returns its count. As in Redis, a negative count is an empty
/// request.
fn take_array_header(source: &mut BytesMut, count_max: usize) -> Result<Option<usize>, Fault> {
    let Some(count) = take_header(source, ProtocolError::CountTooLong, ProtocolError::InvalidCount)? else {
        return Ok(None);
    };
    if count > VALID_COUNT_MAX {
        return Err(ProtocolError::InvalidCount.into());
    }
    let count = usize::try_from(count).unwrap_or(0);
    if count > count_max {
        return Err(Fault::Oversized(Oversized::Count { count }, Rest::of(count)));
    }
    Ok(Some(count))
}

/// Takes a header line, `*` or `$` with a number, and returns the number.
#[inline]
fn take_header(
    source: &mut BytesMut,
    too_long: ProtocolError,
    invalid: ProtocolError,
) -> Result<Option<i64>, ProtocolError> {
    let digit = |byte: u8| i64::from(byte - b'0');
    let (number, line_bytes) = match source[..] {
        [_, a @ b'0'..=b'9', b'\r', b'\n', ..] => (digit(a), 4),
        [_, a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', b'\n', ..] => (10 * digit(a) + digit(b), 5),
        [_, a @ b'1'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9', b'\r', b'\n', ..] => {
            (100 * digit(a) + 10 * digit(b) + digit(c), 6)
        }
        _ => return take_long_header(source, too_long, invalid),
    };
    source.advance(line_bytes);
    Ok(Some(number))
}

/// The same for a line that is longer than most, incomplete or invalid. Inlined, it would
/// keep its caller from being inlined.
#[inline(never)]
fn take_long_header(
    source: &mut BytesMut,
    too_long: ProtocolError,
    invalid: ProtocolError,
) -> Result<Option<i64>, ProtocolError> {
    let window = &source[..source.len().min(LINE_BYTES_MAX)];
    let Some(line_bytes) = window.iter().position(|byte| *byte == b'\n') else {
        return if source.len() >= LINE_BYTES_MAX { Err(too_long) } else { Ok(None) };
    };
    let number = match &source[1..line_bytes.max(1)] {
        [digits @ .., b'\r'] => parse_integer(digits),
        _ => None,
    };
    source.advance(line_bytes + 1);
    number.map(Some).ok_or(invalid)
}

fn take_inline(source: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
    let window = &source[..source.len().min(LINE_BYTES_MAX)];
    let Some(line_bytes) = window.iter().position(|byte| *byte == b'\n') else {
        return if source.len() >= LINE_BYTES_MAX { Err(ProtocolError::InlineTooLong) } else { Ok(None) };
    };
    let words = split_words(&source[..line_bytes]).ok_or(ProtocolError::UnbalancedQuotes)?;
    source.advance(line_bytes + 1);
    Ok(Some(words))
}

#[cfg(test)]
mod tests;
