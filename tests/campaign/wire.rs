//! The tests' [`Connection`], with the campaign's timeouts and simpler replies. It never retries or
//! reconnects, so the history has exactly what was sent.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::Value;

use crate::cluster::resp::{self, Connection};
use crate::cluster::{SetupFiles, Stream};

/// Longer than the write timeout of the nodes, and shorter than some pauses.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_millis(2500);
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// The host name and the files of each node that runs on those of `kv-node init`. A process has
/// only one run.
static NODES_OF_INIT: Mutex<BTreeMap<SocketAddr, (String, Arc<SetupFiles>)>> = Mutex::new(BTreeMap::new());

/// A reply without the differences between RESP2 and RESP3.
#[derive(Clone, PartialEq)]
pub(crate) enum Reply {
    Nil,
    /// A string or a number.
    Text(String),
    Error(String),
    List(Vec<Reply>),
}

pub(crate) struct Wire {
    pub(crate) address: SocketAddr,
    /// Whether the server remembers something that the next request needs, such as a `WATCH`.
    pub(crate) has_state: bool,
    /// The server has written the last reply after this moment.
    pub(crate) silent_at: Instant,
    connection: Connection,
}

impl Wire {
    pub(crate) fn open(address: SocketAddr) -> io::Result<Wire> {
        Wire::over(address, Stream::Plain(TcpStream::connect_timeout(&address, REPLY_TIMEOUT)?))
    }

    /// A direct connection to a server. That to a node of `init` has TLS, and is logged in.
    pub(crate) fn open_direct(address: SocketAddr, patience: Duration) -> Option<Wire> {
        let known = NODES_OF_INIT.lock().get(&address).cloned();
        let Some((name, files)) = known else { return Wire::open(address).ok()?.with_patience(patience).ok() };

        let stream = files.encrypt(TcpStream::connect_timeout(&address, REPLY_TIMEOUT).ok()?, &name).ok()?;
        let mut wire = Wire::over(address, stream).ok()?.with_patience(patience).ok()?;
        wire.ask(&format!("AUTH {}", files.password))?;
        Some(wire)
    }

    fn over(address: SocketAddr, stream: Stream) -> io::Result<Wire> {
        let wire = Wire { address, has_state: false, silent_at: Instant::now(), connection: Connection::over(stream)? };
        wire.with_patience(REPLY_TIMEOUT)
    }

    fn socket(&self) -> &TcpStream {
        self.connection.stream().socket()
    }

    /// Waits so long for each reply, and for room to send.
    pub(crate) fn with_patience(self, patience: Duration) -> io::Result<Wire> {
        self.socket().set_read_timeout(Some(patience))?;
        self.socket().set_write_timeout(Some(patience))?;
        Ok(self)
    }

    /// Sends requests at once, and reads a reply for each.
    pub(crate) fn exchange(&mut self, requests: &[Vec<&str>]) -> io::Result<Vec<Reply>> {
        self.send(requests)?;
        requests.iter().map(|_| self.read()).collect()
    }

    /// Sends one request. `None` if there is no reply, or an error.
    pub(crate) fn ask(&mut self, request: &str) -> Option<Reply> {
        self.exchange(&[words(request)]).ok()?.pop().filter(|reply| reply.error().is_none())
    }

    pub(crate) fn send(&mut self, requests: &[Vec<&str>]) -> io::Result<()> {
        self.silent_at = Instant::now();
        self.connection.try_send(requests)
    }

    /// The next message that the server pushes, or `None` after a quiet while.
    pub(crate) fn listen(&mut self) -> io::Result<Option<Reply>> {
        let patience = self.socket().read_timeout()?;
        self.socket().set_read_timeout(Some(REPLY_TIMEOUT))?;
        let filled = self.connection.peek();
        self.socket().set_read_timeout(patience)?;

        match filled {
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(None),
            Err(error) => Err(error),
            Ok(()) => self.read().map(Some),
        }
    }

    pub(crate) fn has_more(&self) -> bool {
        self.connection.has_more()
    }

    /// Returns whether data or the end of the connection arrives within this time. It looks every
    /// millisecond, which keeps `silent_at` close to the arrival.
    pub(crate) fn await_input(&mut self, timeout: Duration) -> io::Result<bool> {
        let started = Instant::now();
        self.socket().set_nonblocking(true)?;
        let has_input = loop {
            let now = Instant::now();
            if !self.connection.peek().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
                break true;
            }
            self.silent_at = now;
            if started.elapsed() >= timeout {
                break false;
            }
            sleep(Duration::from_millis(1));
        };
        self.socket().set_nonblocking(false)?;
        Ok(has_input)
    }

    pub(crate) fn read(&mut self) -> io::Result<Reply> {
        self.connection.try_receive().map(Reply::from)
    }
}

impl From<resp::Reply> for Reply {
    fn from(reply: resp::Reply) -> Reply {
        match reply {
            resp::Reply::Bulk(_, bytes) => Reply::Text(String::from_utf8_lossy(&bytes).into_owned()),
            resp::Reply::Many(_, items) => Reply::List(items.into_iter().map(Reply::from).collect()),
            resp::Reply::Line(line) => match line.split_at(1) {
                ("-", error) => Reply::Error(error.to_owned()),
                ("$" | "*" | "_", _) => Reply::Nil,
                (_, text) => Reply::Text(text.to_owned()),
            },
        }
    }
}

/// Asks on a new connection. `None` if there is no prompt reply, or an error.
pub(crate) fn probe(address: SocketAddr, request: &str) -> Option<Reply> {
    Wire::open_direct(address, PROBE_TIMEOUT)?.ask(request)
}

/// The node at this address runs on these files of `init`, and its certificate has this name.
pub(crate) fn note_node_of_init(address: SocketAddr, name: String, files: Arc<SetupFiles>) {
    NODES_OF_INIT.lock().insert(address, (name, files));
}

/// The address with which `kv-node` can verify the server, if that has TLS.
pub(crate) fn named(address: SocketAddr) -> String {
    NODES_OF_INIT.lock().get(&address).map_or(address.to_string(), |(name, _)| format!("{name}:{}", address.port()))
}

/// A probe whose reply is JSON. Null if it fails.
pub(crate) fn probe_json(address: SocketAddr, request: &str) -> Value {
    probe(address, request).and_then(|reply| serde_json::from_str(reply.text()).ok()).unwrap_or_default()
}

pub(crate) fn words(request: &str) -> Vec<&str> {
    request.split(' ').collect()
}

impl Reply {
    pub(crate) fn text(&self) -> &str {
        if let Reply::Text(text) = self { text } else { "" }
    }

    /// The number, or 0 for nil. Workloads never store 0 as an id.
    pub(crate) fn number(&self) -> u64 {
        if *self == Reply::Nil { 0 } else { self.text().parse().unwrap_or(u64::MAX) }
    }

    pub(crate) fn items(&self) -> &[Reply] {
        if let Reply::List(items) = self { items } else { &[] }
    }

    /// An item of a list, or nil.
    pub(crate) fn at(&self, index: usize) -> &Reply {
        self.items().get(index).unwrap_or(&Reply::Nil)
    }

    pub(crate) fn numbers(&self) -> Vec<u64> {
        self.items().iter().map(Reply::number).collect()
    }

    pub(crate) fn error(&self) -> Option<&str> {
        if let Reply::Error(error) = self { Some(error) } else { None }
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Nil => f.write_str("nil"),
            Reply::Text(text) => f.write_str(text),
            Reply::Error(error) => write!(f, "-{error}"),
            Reply::List(items) => write!(f, "{items:?}"),
        }
    }
}
