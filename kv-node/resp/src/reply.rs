//! Reads the RESP2 replies of another server, for the command line and for `MIGRATE`.

use std::io::{self, BufRead};

use thiserror::Error;
use tokio::io::{AsyncBufRead, AsyncBufReadExt};

use super::{BULK_BYTES_MAX, Frame, LINE_BYTES_MAX, parse_integer};

/// Most items of an array.
const ITEMS_COUNT_MAX: usize = 1 << 20;
/// Most levels of nested arrays.
const DEPTH_MAX: usize = 8;
/// The first byte of a TLS server's answer to a request that is not encrypted.
const TLS_ALERT: u8 = 21;

/// Why no reply was read. The connection is unusable afterwards.
#[derive(Debug, Error)]
pub enum ReplyError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the node requires TLS: use --tls-authority")]
    RequiresTls,
    #[error("unexpected reply ({0})")]
    Malformed(&'static str),
}

/// The part of a reply that has arrived so far.
#[derive(Debug)]
pub struct ReplyReader {
    /// Longer strings are refused.
    pub bulk_bytes_max: usize,
    /// An incomplete line or string.
    partial: Vec<u8>,
    /// The length of that string, with its line end.
    bulk_bytes: Option<usize>,
    /// The incomplete arrays, outermost first, each with its length.
    arrays: Vec<(Vec<Frame>, usize)>,
}

impl Default for ReplyReader {
    fn default() -> Self {
        ReplyReader { bulk_bytes_max: BULK_BYTES_MAX, partial: Vec::new(), bulk_bytes: None, arrays: Vec::new() }
    }
}

impl ReplyReader {
    /// Reads the next reply, which may be an error reply.
    pub fn read(&mut self, from: &mut impl BufRead) -> Result<Frame, ReplyError> {
        loop {
            let (used, reply) = match from.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                input => self.feed(input?)?,
            };
            from.consume(used);
            if let Some(reply) = reply {
                return Ok(reply);
            }
        }
    }

    /// The same without blocking. Cancel safe.
    pub async fn read_async(&mut self, from: &mut (impl AsyncBufRead + Unpin)) -> Result<Frame, ReplyError> {
        loop {
            let (used, reply) = self.feed(from.fill_buf().await?)?;
            from.consume(used);
            if let Some(reply) = reply {
                return Ok(reply);
            }
        }
    }

    /// Takes input up to the end of a line or string. Returns how much that is, and the reply if it
    /// is complete. Empty input is the end of the stream.
    fn feed(&mut self, input: &[u8]) -> Result<(usize, Option<Frame>), ReplyError> {
        let (used, item) = match self.bulk_bytes {
            None if input.is_empty() && !self.partial.is_empty() => {
                return Err(ReplyError::Malformed("unterminated line"));
            }
            _ if input.is_empty() => {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed").into());
            }
            None => self.feed_line(input)?,
            Some(bulk_bytes) => self.feed_bulk(input, bulk_bytes)?,
        };
        Ok((used, item.and_then(|item| self.close_arrays(item))))
    }

    fn feed_line(&mut self, input: &[u8]) -> Result<(usize, Option<Frame>), ReplyError> {
        let used = input.iter().position(|byte| *byte == b'\n').map_or(input.len(), |end| end + 1);
        self.partial.extend_from_slice(&input[..used]);
        let (mark, rest) = match &self.partial[..] {
            [TLS_ALERT, ..] => return Err(ReplyError::RequiresTls),
            line if line.len() > LINE_BYTES_MAX => return Err(ReplyError::Malformed("line too long")),
            [mark, rest @ .., b'\r', b'\n'] => (*mark, rest),
            [.., b'\n'] => return Err(ReplyError::Malformed("not RESP2")),
            _ => return Ok((used, None)),
        };
        let text = || String::from_utf8_lossy(rest).into_owned().into();
        let number = || parse_integer(rest).ok_or(ReplyError::Malformed("expected an integer"));
        let item = match mark {
            b'+' => Some(Frame::Simple(text())),
            b'-' => Some(Frame::Error(text())),
            b':' => Some(Frame::Integer(number()?)),
            b'$' => self.open_bulk(number()?)?,
            b'*' => self.open_array(number()?)?,
            _ => return Err(ReplyError::Malformed("not RESP2")),
        };
        self.partial.clear();
        Ok((used, item))
    }

    fn open_bulk(&mut self, length: i64) -> Result<Option<Frame>, ReplyError> {
        let Ok(length) = usize::try_from(length) else { return Ok(Some(Frame::Null)) };
        if length > self.bulk_bytes_max {
            return Err(ReplyError::Malformed("bulk string too long"));
        }
        self.bulk_bytes = Some(length + 2);
        Ok(None)
    }

    fn feed_bulk(&mut self, input: &[u8], bulk_bytes: usize) -> Result<(usize, Option<Frame>), ReplyError> {
        let missing = bulk_bytes - self.partial.len();
        let used = missing.min(input.len());
        self.partial.reserve_exact(missing);
        self.partial.extend_from_slice(&input[..used]);
        if used < missing {
            return Ok((used, None));
        }
        if !self.partial.ends_with(b"\r\n") {
            return Err(ReplyError::Malformed("unterminated string"));
        }
        self.bulk_bytes = None;
        self.partial.truncate(bulk_bytes - 2);
        Ok((used, Some(Frame::Bulk(std::mem::take(&mut self.partial).into()))))
    }

    fn open_array(&mut self, count: i64) -> Result<Option<Frame>, ReplyError> {
        match usize::try_from(count) {
            Err(_) => Ok(Some(Frame::Null)),
            Ok(0) => Ok(Some(Frame::Array(Vec::new()))),
            Ok(count) if count > ITEMS_COUNT_MAX => Err(ReplyError::Malformed("array too long")),
            Ok(_) if self.arrays.len() == DEPTH_MAX => Err(ReplyError::Malformed("arrays nested too deeply")),
            Ok(count) => {
                self.arrays.push((Vec::new(), count));
                Ok(None)
            }
        }
    }

    /// Adds an item to the innermost array. Returns the reply if that completes all of them.
    fn close_arrays(&mut self, mut item: Frame) -> Option<Frame> {
        while let Some((items, _)) = self.arrays.last_mut() {
            items.push(item);
            item = Frame::Array(self.arrays.pop_if(|(items, count)| items.len() == *count)?.0);
        }
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_the_same_however_they_are_split() {
        let bytes = b"+OK\r\n:-5\r\n$-1\r\n*-1\r\n$0\r\n\r\n*2\r\n*1\r\n$4\r\na\r\nb\r\n*0\r\n-OOM full\r\n";
        let nested = Frame::Array(vec![Frame::Array(vec![Frame::text("a\r\nb")]), Frame::Array(vec![])]);
        let expected = [
            Frame::OK,
            Frame::Integer(-5),
            Frame::Null,
            Frame::Null,
            Frame::text(""),
            nested,
            Frame::error("OOM full"),
        ];
        for piece_bytes in 1..=bytes.len() {
            let (mut reader, mut input) =
                (ReplyReader::default(), io::BufReader::with_capacity(piece_bytes, &bytes[..]));
            assert_eq!(expected.each_ref().map(|_| reader.read(&mut input).unwrap()), expected);
            assert!(matches!(reader.read(&mut input), Err(ReplyError::Io(_))));
        }
    }

    #[test]
    fn malformed_replies_are_refused() {
        let (deep, long) = ("*1\r\n".repeat(DEPTH_MAX + 1), "+".repeat(LINE_BYTES_MAX + 1) + "\r\n");
        let short = ["HTTP/1.1 400\r\n", ":x\r\n", "$99999999999\r\n", "*9999999\r\n", "\r\n", "+x", "$1\r\nabc"];
        for bytes in short.into_iter().chain([&*deep, &*long]) {
            let read = ReplyReader::default().read(&mut bytes.as_bytes());
            assert!(matches!(read, Err(ReplyError::Malformed(_))), "{bytes:.20}: {read:?}");
        }
        assert!(matches!(ReplyReader::default().read(&mut &[TLS_ALERT, 3, 3][..]), Err(ReplyError::RequiresTls)));
    }
}
