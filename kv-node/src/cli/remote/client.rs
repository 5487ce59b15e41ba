//! A small blocking client for `kv-node status`, `import` and the like: one connection, and a limit
//! on every wait.

use std::io::{self, BufReader, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use kv_node_resp::{Frame, ReplyError, ReplyReader, encode_request};
use thiserror::Error;

use super::access::{Access, Stream, explain_tls};

/// How long a connection may take to open.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);

/// A connection to a node.
#[derive(Debug)]
pub(crate) struct Client {
    address: String,
    stream: BufReader<Stream>,
    pub(crate) replies: ReplyReader,
}

/// Why a request has no reply.
#[derive(Debug, Error)]
pub(crate) enum ClientError {
    /// The node could not be reached, or did not reply in time.
    #[error("{address}: {source}")]
    Connection {
        /// The node.
        address: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The node replied with an error.
    #[error("{address} answered: {text}{}", advice(text))]
    Refused {
        /// The node.
        address: String,
        /// The error reply, which begins with a code such as `CLUSTERDOWN`.
        text: String,
    },
    /// The reply does not fit the request.
    #[error("{address} sent an unexpected reply ({what}); is it a kv-node?")]
    Nonsense {
        /// The node.
        address: String,
        /// What is wrong with the reply.
        what: &'static str,
    },
}

/// What to do after an error reply, if that is an option of this program.
fn advice(text: &str) -> &'static str {
    if text.starts_with("NOAUTH ") { " Use --password-file" } else { "" }
}

impl ClientError {
    /// Whether the cause may be that no node runs at the address. A refused password or certificate
    /// is another cause.
    pub(crate) fn is_unreachable(&self) -> bool {
        use io::ErrorKind::*;
        let kinds = [ConnectionRefused, ConnectionReset, HostUnreachable, NetworkUnreachable, TimedOut, UnexpectedEof];
        matches!(self, ClientError::Connection { source, .. } if kinds.contains(&source.kind()))
    }

    /// Whether a node runs at the address, but the login, a certificate or the request was refused.
    pub(crate) fn is_refusal(&self) -> bool {
        match self {
            ClientError::Refused { .. } => true,
            ClientError::Connection { source, .. } => source.kind() == io::ErrorKind::InvalidData,
            ClientError::Nonsense { .. } => false,
        }
    }
}

impl Client {
    /// Connects to `address`, such as `127.0.0.1:7001`. Each reply may take up to
    /// `answer_time_max`.
    ///
    /// # Errors
    ///
    /// The address cannot be resolved, or no server listens there.
    pub(crate) fn connect_with(
        address: &str,
        answer_time_max: Duration,
        access: &Access,
    ) -> Result<Client, ClientError> {
        let failed = |source| ClientError::Connection { address: address.to_owned(), source };
        let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address");
        for resolved in address.to_socket_addrs().map_err(failed)? {
            match TcpStream::connect_timeout(&resolved, CONNECT_TIME_MAX) {
                Ok(stream) => {
                    stream.set_nodelay(true).map_err(failed)?;
                    stream.set_read_timeout(Some(answer_time_max)).map_err(failed)?;
                    stream.set_write_timeout(Some(answer_time_max)).map_err(failed)?;
                    let stream = access.encrypt(address, stream).map_err(failed)?;
                    let stream = BufReader::new(stream);
                    let replies = ReplyReader::default();
                    let client = Client { address: address.to_owned(), stream, replies };
                    // With the user, as a node without a password accepts only that.
                    return client.log_in(Some(access.user()), &access.passwords().map_err(failed)?);
                }
                Err(error) => last = error,
            }
        }
        Err(failed(last))
    }

    /// Gives the first password that the node accepts.
    pub(crate) fn log_in(mut self, user: Option<&str>, passwords: &[Vec<u8>]) -> Result<Client, ClientError> {
        let mut refusal = None;
        for password in passwords {
            let request = [Some(&b"AUTH"[..]), user.map(str::as_bytes), Some(password)];
            match self.call(&request.into_iter().flatten().collect::<Vec<_>>()) {
                Ok(_) => return Ok(self),
                Err(error) => refusal = Some(error),
            }
        }
        refusal.map_or(Ok(self), Err)
    }

    /// The address that the client is connected to.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Sends a request and waits for the reply.
    ///
    /// # Errors
    ///
    /// The node replied with an error, did not reply in time, or its reply is not valid RESP2.
    pub(crate) fn call<A: AsRef<[u8]>>(&mut self, request: &[A]) -> Result<Frame, ClientError> {
        let mut out = Vec::new();
        encode_request(request, &mut out);
        self.send(&out)?;
        match self.receive()? {
            Frame::Error(text) => Err(self.refusal(&text)),
            frame => Ok(frame),
        }
    }

    /// Sends requests that [`encode_request`] has encoded.
    pub(crate) fn send(&mut self, requests: &[u8]) -> Result<(), ClientError> {
        let stream = self.stream.get_mut();
        stream.write_all(requests).and_then(|()| stream.flush()).map_err(|error| self.failure(error.into()))
    }

    /// The next reply, which may be an error reply.
    pub(crate) fn receive(&mut self) -> Result<Frame, ClientError> {
        self.replies.read(&mut self.stream).map_err(|error| self.failure(error))
    }

    pub(crate) fn socket(&self) -> &TcpStream {
        self.stream.get_ref().socket()
    }

    /// The connection, for a protocol that is not made of replies.
    pub(crate) fn into_stream(self) -> BufReader<Stream> {
        self.stream
    }

    /// The error for an error reply.
    pub(crate) fn refusal(&self, text: &str) -> ClientError {
        ClientError::Refused { address: self.address.clone(), text: text.to_owned() }
    }

    fn failure(&self, error: ReplyError) -> ClientError {
        let source = match error {
            ReplyError::Malformed(what) => return self.nonsense(what),
            ReplyError::RequiresTls => io::Error::new(io::ErrorKind::InvalidData, error),
            // The system's text for a timeout is "Resource temporarily unavailable", which
            // misleads.
            ReplyError::Io(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for a reply")
            }
            ReplyError::Io(error) => explain_tls(error),
        };
        ClientError::Connection { address: self.address.clone(), source }
    }

    /// The error for a reply that does not fit the request.
    /// The node has sent a status that lacks a field, or has one of another type.
    pub(crate) fn unreadable_status(&self) -> ClientError {
        self.nonsense(
            "this release cannot read its status. If it is older than 0.1.6, upgrade it to 0.1.6 first, with the \
             kv-node of that release",
        )
    }

    pub(crate) fn nonsense(&self, what: &'static str) -> ClientError {
        ClientError::Nonsense { address: self.address.clone(), what }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::net::TcpListener;
    use std::thread;

    /// The result of a request that a server answers with these bytes.
    fn answer(bytes: &'static [u8]) -> Result<Frame, ClientError> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = [0; 14];
            stream.read_exact(&mut request).unwrap();
            assert_eq!(&request, b"*1\r\n$4\r\nPING\r\n");
            stream.write_all(bytes).unwrap();
        });
        let answer =
            Client::connect_with(&address, Duration::from_secs(10), &Access::default()).unwrap().call(&["PING"]);
        server.join().unwrap();
        answer
    }

    #[test]
    fn an_invalid_reply_is_a_different_error_from_a_lost_connection() {
        assert_eq!(answer(b"+PONG\r\n").unwrap(), Frame::Simple("PONG".into()));
        assert!(matches!(answer(b"-ERR no\r\n"), Err(ClientError::Refused { text, .. }) if text == "ERR no"));
        assert!(matches!(answer(b"HTTP/1.1 400 Bad Request\r\n"), Err(ClientError::Nonsense { .. })));
        assert!(matches!(answer(b""), Err(ClientError::Connection { .. })));
        assert!(matches!(answer(b"$5\r\nab"), Err(ClientError::Connection { .. })));
    }
}
