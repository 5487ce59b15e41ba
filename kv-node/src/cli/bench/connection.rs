//! A connection that sends several requests at once, and reads their replies.

use std::io;
use std::time::Duration;

use kv_node_resp::{Frame, ReplyError, ReplyReader, encode_request};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::cli::remote::access::Access;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a reply may take. A node itself gives up earlier, and says so.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(30);
const RECEIVED_BYTES: usize = 64 << 10;

/// Why a request has no good reply. The text is also the kind of the error in the report.
#[derive(Debug, Error)]
pub(super) enum Failure {
    /// The first word of the reply, which says what is wrong, and the whole reply.
    #[error("{text}")]
    Refused { code: String, text: String },
    #[error("timed out waiting for a reply")]
    NoAnswer,
    #[error("{0}")]
    Connection(#[from] io::Error),
    #[error("interrupted")]
    Interrupted,
}

impl Failure {
    /// How the report calls it.
    pub(super) fn kind(&self) -> &str {
        match self {
            Failure::Refused { code, .. } => code,
            Failure::NoAnswer => "no answer",
            Failure::Connection(_) => "connection",
            Failure::Interrupted => "interrupted",
        }
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

pub(super) struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    replies: ReplyReader,
    requests: Vec<u8>,
}

impl Connection {
    /// Connects to a node, and gives the password if there is one.
    pub(super) async fn open(address: &str, access: &Access) -> Result<Connection, Failure> {
        let stream = timeout(CONNECT_TIME_MAX, TcpStream::connect(address)).await.map_err(io::Error::from)?;
        let stream = stream.map_err(|error| io::Error::new(error.kind(), format!("{address}: {error}")))?;
        stream.set_nodelay(true)?;
        let stream: Box<dyn Stream> = match access.tls().configure(address)? {
            Some((config, host)) => Box::new(TlsConnector::from(config).connect(host, stream).await?),
            None => Box::new(stream),
        };
        let mut connection = Connection {
            stream: BufReader::with_capacity(RECEIVED_BYTES, stream),
            replies: ReplyReader::default(),
            requests: Vec::new(),
        };
        let mut refusal = None;
        for password in access.passwords()? {
            match connection.call(&[b"AUTH", access.user().as_bytes(), &password]).await {
                Ok(()) => return Ok(connection),
                Err(error) => refusal = Some(error),
            }
        }
        match refusal {
            Some(refusal) => Err(refusal),
            // Also tells whether the node wants a password.
            None => connection.call(&[b"PING"]).await.map(|()| connection),
        }
    }

    /// Adds a request to those that are sent next.
    pub(super) fn add(&mut self, request: &[&[u8]]) {
        encode_request(request, &mut self.requests);
    }

    pub(super) async fn send(&mut self) -> Result<(), Failure> {
        let sent = async {
            self.stream.write_all(&self.requests).await?;
            self.requests.clear();
            self.stream.flush().await
        };
        Ok(timeout(ANSWER_TIME_MAX, sent).await.map_err(|_| Failure::NoAnswer)??)
    }

    /// Waits for the next reply, and discards it.
    pub(super) async fn reply(&mut self) -> Result<(), Failure> {
        self.frame().await.map(drop)
    }

    /// Waits for the next reply.
    pub(super) async fn frame(&mut self) -> Result<Frame, Failure> {
        let reply = timeout(ANSWER_TIME_MAX, self.replies.read_async(&mut self.stream)).await;
        match reply.map_err(|_| Failure::NoAnswer)? {
            Ok(Frame::Error(text)) => {
                let code = text.split(' ').next().unwrap_or_default().to_owned();
                Err(Failure::Refused { code, text: text.into_owned() })
            }
            Ok(frame) => Ok(frame),
            Err(ReplyError::Io(error)) => Err(error.into()),
            Err(error) => Err(io::Error::new(io::ErrorKind::InvalidData, error).into()),
        }
    }

    /// Sends one request and waits for its reply.
    pub(super) async fn call(&mut self, request: &[&[u8]]) -> Result<(), Failure> {
        self.add(request);
        self.send().await?;
        self.reply().await
    }
}
