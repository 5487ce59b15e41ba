//! The tests' own RESP client. Replies are taken apart only as far as a comparison needs it.
//!
//! It shares no code with the product's codec, so a mistake there cannot hide itself. Unlike a
//! client library, it never retries, and keeps each difference between two replies.

use std::fmt;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::{PATIENCE, Stream};

/// The words of a request.
pub(crate) type Request = Vec<Vec<u8>>;

/// A reply, with everything that its bytes say.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reply {
    /// One line, with the character that begins it: `+OK`, `:1`, `-ERR ...`, `$-1`, `_`.
    Line(String),
    /// Bytes after a length.
    Bulk(u8, Vec<u8>),
    /// Several replies. A map has its keys and values in turn.
    Many(u8, Vec<Reply>),
}

pub(crate) struct Connection {
    stream: BufReader<Stream>,
}

impl Connection {
    pub(crate) fn open(address: &str) -> io::Result<Connection> {
        Connection::over(Stream::Plain(TcpStream::connect(address)?))
    }

    pub(crate) fn over(stream: Stream) -> io::Result<Connection> {
        stream.socket().set_nodelay(true)?;
        stream.socket().set_read_timeout(Some(PATIENCE))?;
        Ok(Connection { stream: BufReader::new(stream) })
    }

    /// Waits so long for each reply.
    pub(crate) fn with_patience(self, patience: Duration) -> Connection {
        self.stream().socket().set_read_timeout(Some(patience)).expect("it is not zero");
        self
    }

    /// The stream, for the options of its socket and the state of its TLS.
    pub(crate) fn stream(&self) -> &Stream {
        self.stream.get_ref()
    }

    /// Sends requests at once, and returns their replies.
    pub(crate) fn ask_all(&mut self, requests: &[Request]) -> Vec<Reply> {
        self.send(requests);
        requests.iter().map(|_| self.receive()).collect()
    }

    /// Sends requests, and does not wait for their replies.
    pub(crate) fn send(&mut self, requests: &[Request]) {
        self.try_send(requests).expect("requests are taken");
    }

    /// Like `send`, for a connection that may have ended.
    pub(crate) fn try_send(&mut self, requests: &[Vec<impl AsRef<[u8]>>]) -> io::Result<()> {
        self.stream.get_mut().write_all(&encode_all(requests))
    }

    /// Sends requests that may have any number of replies, and returns all that the server sends.
    pub(crate) fn send_and_quit(mut self, requests: &[Request]) -> String {
        let bytes = encode_all(requests.iter().chain([&words("QUIT")]));
        self.stream.get_mut().write_all(&bytes).expect("requests are taken");
        let mut replies = Vec::new();
        // After an earlier `QUIT`, the server may reset the connection.
        if let Err(error) = self.stream.read_to_end(&mut replies) {
            assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
        }
        String::from_utf8_lossy(&replies).into_owned()
    }

    /// Sends one request, whose words are separated by blanks.
    pub(crate) fn ask(&mut self, request: &str) -> Reply {
        self.ask_all(&[words(request)]).remove(0)
    }

    /// Like `ask`, for words that have blanks.
    pub(crate) fn call(&mut self, request: &[&str]) -> Reply {
        self.ask_all(&[request.iter().map(|word| word.as_bytes().to_vec()).collect()]).remove(0)
    }

    /// Closes the sending side, as `nc -N` does.
    pub(crate) fn half_close(&self) {
        self.stream().socket().shutdown(std::net::Shutdown::Write).expect("it is connected");
    }

    /// Reads until the server closes the connection. Returns the number of bytes.
    pub(crate) fn await_end(self) -> usize {
        self.read_rest().len()
    }

    /// All bytes until the server closes the connection.
    pub(crate) fn read_rest(mut self) -> Vec<u8> {
        let mut rest = Vec::new();
        if let Err(error) = self.stream.read_to_end(&mut rest) {
            assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
        }
        rest
    }

    /// Waits until data or the end of the connection arrives, and takes nothing.
    pub(crate) fn peek(&mut self) -> io::Result<()> {
        self.stream.fill_buf().map(drop)
    }

    /// Whether more has arrived together with the last reply.
    pub(crate) fn has_more(&self) -> bool {
        !self.stream.buffer().is_empty()
    }

    /// The reply to one request, unless the connection ends first.
    pub(crate) fn try_ask(&mut self, request: &str) -> io::Result<Reply> {
        self.try_send(&[words(request)])?;
        self.try_receive()
    }

    /// Like `try_ask`, but an error reply is a failure too.
    pub(crate) fn expect_success(&mut self, request: &str) -> io::Result<Reply> {
        let reply = self.try_ask(request)?;
        if reply.is_error() { Err(io::Error::other(format!("{reply:?}"))) } else { Ok(reply) }
    }

    /// Logs in as the user `default`.
    pub(crate) fn log_in(&mut self, password: &str) -> io::Result<()> {
        self.expect_success(&format!("AUTH {password}")).map(drop)
    }

    /// Reads a reply without keeping it, and returns whether it is an error. Gives up with `None`
    /// when it has used up `left_bytes`.
    pub(crate) fn discard(&mut self, left_bytes: &mut u64) -> io::Result<Option<bool>> {
        let (mut missing_count, mut is_error, mut line) = (1, None, String::new());
        while missing_count > 0 {
            line.clear();
            self.stream.read_line(&mut line)?;
            let (kind, rest) = line.split_at_checked(1).ok_or(io::ErrorKind::UnexpectedEof)?;
            let number = rest.trim_end().parse::<u64>().ok();
            let bytes = number.filter(|_| kind == "$").map_or(0, |bytes| bytes + 2);
            missing_count = missing_count - 1 + number.filter(|_| kind == "*").unwrap_or(0);
            is_error.get_or_insert(kind == "-");
            let Some(left) = left_bytes.checked_sub(bytes) else { return Ok(None) };
            *left_bytes = left;
            io::copy(&mut self.stream.by_ref().take(bytes), &mut io::sink())?;
        }
        Ok(is_error)
    }

    pub(crate) fn receive(&mut self) -> Reply {
        self.try_receive().expect("a reply")
    }

    /// The next reply, unless the connection ends first.
    pub(crate) fn try_receive(&mut self) -> io::Result<Reply> {
        read_reply(&mut self.stream)
    }
}

/// Reads one reply of RESP2 or RESP3.
pub(crate) fn read_reply(stream: &mut impl BufRead) -> io::Result<Reply> {
    let mut line = Vec::new();
    stream.read_until(b'\n', &mut line)?;
    let Some(line @ &[kind, ..]) = line.strip_suffix(b"\r\n") else { return Err(io::ErrorKind::UnexpectedEof.into()) };
    let line = String::from_utf8_lossy(line).into_owned();
    Ok(match (kind, line[1..].parse::<usize>()) {
        (b'$' | b'=', Ok(length)) => {
            let mut bytes = vec![0; length + 2];
            stream.read_exact(&mut bytes)?;
            bytes.truncate(length);
            Reply::Bulk(kind, bytes)
        }
        (b'*' | b'~' | b'%' | b'>', Ok(count)) => {
            let count = if kind == b'%' { 2 * count } else { count };
            Reply::Many(kind, (0..count).map(|_| read_reply(stream)).collect::<io::Result<_>>()?)
        }
        _ => Reply::Line(line),
    })
}

pub(crate) fn words(request: &str) -> Request {
    request.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// Requests that are separated by semicolons.
pub(crate) fn several(requests: &str) -> Vec<Request> {
    requests.split("; ").map(words).collect()
}

fn encode(request: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", request.len()).into_bytes();
    for word in request.iter().map(AsRef::as_ref) {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// Requests as one piece of bytes.
pub(crate) fn encode_all<'a, W: AsRef<[u8]> + 'a>(requests: impl IntoIterator<Item = &'a Vec<W>>) -> Vec<u8> {
    requests.into_iter().map(|request| encode(request)).collect::<Vec<_>>().concat()
}

impl Reply {
    pub(crate) fn is_error(&self) -> bool {
        matches!(self, Reply::Line(line) if line.starts_with('-'))
    }

    pub(crate) fn integer(&self) -> Option<i64> {
        match self {
            Reply::Line(line) => line.strip_prefix(':')?.parse().ok(),
            _ => None,
        }
    }

    pub(crate) fn text(&self) -> Option<String> {
        match self {
            Reply::Bulk(_, bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
            Reply::Line(line) => line.strip_prefix('+').map(str::to_owned),
            Reply::Many(..) => None,
        }
    }

    pub(crate) fn items(&self) -> &[Reply] {
        match self {
            Reply::Many(_, items) => items,
            _ => &[],
        }
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Line(line) => f.write_str(line),
            Reply::Bulk(kind, bytes) => write!(f, "{}\"{}\"", char::from(*kind), show(bytes)),
            Reply::Many(kind, items) => write!(f, "{}{items:?}", char::from(*kind)),
        }
    }
}

/// Bytes as text, cut to a readable length.
pub(crate) fn show(bytes: &[u8]) -> String {
    let cut = if bytes.len() > 100 { format!("... ({} bytes)", bytes.len()) } else { String::new() };
    format!("{}{cut}", bytes[..bytes.len().min(100)].escape_ascii())
}

/// A request as text.
pub(crate) fn show_request(request: &Request) -> String {
    let word = |word: &Vec<u8>| {
        let is_plain = !word.is_empty() && word.iter().all(u8::is_ascii_graphic);
        if is_plain { show(word) } else { format!("\"{}\"", show(word)) }
    };
    request.iter().map(word).collect::<Vec<_>>().join(" ")
}
