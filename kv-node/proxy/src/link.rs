//! The proxy's end of a connection to a node.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{BufMut, BytesMut};
use thiserror::Error;
use tokio::io::{AsyncReadExt, AsyncWrite};

use crate::frame::{Hello, Malformed, ToNode, ToProxy, UNKNOWN_HELLO};
use crate::queue::{BLOCK_BYTES, IDLE_BYTES};
use crate::{Connected, Dialer, Stream};

/// Most bytes of the body of a frame. One can have the names of a million subscriptions.
pub(crate) const FRAME_BYTES_MAX: usize = 256 << 20;
/// Most bytes of an error reply.
const ERROR_BYTES_MAX: usize = 4 << 10;
/// How a TLS alert begins. No frame does.
const TLS_ALERT: [u8; 2] = [21, 3];

/// Why a node has not sent the next frame.
#[derive(Debug, Error)]
pub(crate) enum LinkError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// It has answered the hello with this error reply.
    #[error("{}", explain(.0))]
    Refused(String),
    #[error("the node requires TLS: use --tls-authority")]
    RequiresTls,
}

impl LinkError {
    pub(crate) fn is_unknown_hello(&self) -> bool {
        // The rest of that reply differs between releases.
        let (start, _) = UNKNOWN_HELLO.split_once(',').expect("it has two clauses");
        matches!(self, LinkError::Refused(reply) if reply.starts_with(start))
    }
}

pub(crate) struct Link {
    stream: Box<dyn Stream>,
    /// See [`Connected::endpoint`].
    pub(crate) endpoint: Option<SocketAddr>,
    /// The last read, and what was left of the one before. Only a long frame makes it exceed a
    /// block.
    input: Vec<u8>,
    taken_bytes: usize,
    output: BytesMut,
    sent_bytes: usize,
    /// Whether the stream may still hold bytes back, as TLS does.
    needs_flush: bool,
}

impl Link {
    /// Connects to a node. The hello leaves with the first [`next`](Link::next).
    pub(crate) async fn open(
        dialer: &dyn Dialer,
        address: &str,
        endpoint: Option<SocketAddr>,
        hello: &Hello,
    ) -> io::Result<Link> {
        let Connected { stream, endpoint } = dialer.dial(address, endpoint).await?;
        let output = hello.to_request()[..].into();
        Ok(Link { stream, endpoint, input: Vec::new(), taken_bytes: 0, output, sent_bytes: 0, needs_flush: false })
    }

    /// Sends all that is unsent, and passes the next frame to `handle`. It is not for output
    /// frames.
    pub(crate) async fn next<T>(&mut self, handle: impl FnOnce(ToProxy<'_>) -> T) -> Result<T, LinkError> {
        self.send().await?;

        loop {
            let received = self.received();
            // A node that takes no link answers in TLS or in RESP, and not with a frame.
            if received.starts_with(&TLS_ALERT) {
                return Err(LinkError::RequiresTls);
            } else if let Some(error) = received.strip_prefix(b"-") {
                if error.ends_with(b"\n") || error.len() > ERROR_BYTES_MAX {
                    let reply = String::from_utf8_lossy(error).trim_end().to_owned();
                    return Err(LinkError::Refused(reply));
                }
            } else if let Some((frame, length)) = ToProxy::decode(received, FRAME_BYTES_MAX)? {
                let result = handle(frame);
                self.take(length);
                return Ok(result);
            }
            poll_fn(|context| self.poll_receive(context)).await?;
        }
    }

    /// The bytes that have arrived, and were not taken.
    pub(crate) fn received(&self) -> &[u8] {
        &self.input[self.taken_bytes..]
    }

    pub(crate) fn take(&mut self, bytes: usize) {
        assert!(bytes <= self.received().len(), "the start of the next frame would be skipped");
        self.taken_bytes += bytes;
    }

    /// Waits for more bytes. The end of the stream is an error.
    pub(crate) fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.make_room();
        let mut room = (&mut self.input).limit(BLOCK_BYTES);
        match ready!(pin!(self.stream.read_buf(&mut room)).poll(context))? {
            0 => Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the node has closed the connection"))),
            _ => Poll::Ready(Ok(())),
        }
    }

    fn make_room(&mut self) {
        let capacity = self.input.capacity();
        let was_filled = self.input.len() == capacity;
        self.input.drain(..std::mem::take(&mut self.taken_bytes));

        if self.input.len() > capacity.max(BLOCK_BYTES) / 2 {
            // A long frame is decoded only when it is whole.
            self.input.reserve(IDLE_BYTES);
        } else if was_filled && capacity < BLOCK_BYTES {
            // More is likely to follow, and longer reads are cheaper.
            self.input.reserve_exact((2 * capacity).max(IDLE_BYTES) - self.input.len());
        } else if self.input.len() <= BLOCK_BYTES / 2 {
            self.input.shrink_to(BLOCK_BYTES);
        }
    }

    /// Queues a frame.
    pub(crate) fn put(&mut self, frame: ToNode<'_>) {
        frame.encode(&mut self.output);
    }

    /// Queues an item, and sends whenever a block is full. A copy of all scripts for each of
    /// thousands of clients that resume would take gigabytes.
    pub(crate) async fn send_item(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        ToNode::encode_item_head(key, value.len(), &mut self.output);
        for part in value.chunks(BLOCK_BYTES / 2) {
            self.send_if_long().await?;
            self.output.extend_from_slice(part);
        }
        self.send_if_long().await
    }

    async fn send_if_long(&mut self) -> io::Result<()> {
        if self.output.len() < BLOCK_BYTES / 2 { Ok(()) } else { self.send().await }
    }

    async fn send(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_send(context)).await
    }

    /// Waits until nothing is unsent.
    pub(crate) fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent_bytes < self.output.len() {
            self.needs_flush = true;
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.output[self.sent_bytes..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.sent_bytes += bytes,
            }
        }
        self.output.clear();
        self.sent_bytes = 0;

        if self.needs_flush {
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Closes the sending side. The node can see that without reading what comes before it.
    pub(crate) fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        assert!(self.output.is_empty(), "the node would miss the last frames");
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.input.capacity() + self.output.capacity()
    }

    /// Frees the buffers that are empty, unless they are small.
    pub(crate) fn shrink(&mut self) {
        if self.received().is_empty() && self.input.capacity() > IDLE_BYTES {
            self.input = Vec::new();
            self.taken_bytes = 0;
        }
        if self.output.is_empty() && self.output.capacity() > IDLE_BYTES {
            self.output = BytesMut::new();
        }
    }
}

/// Says what an error reply to the hello means. A node that knows the command takes it without a
/// login.
fn explain(reply: &str) -> String {
    if reply.starts_with("ERR unknown command") || reply.starts_with("NOAUTH") {
        "it does not know proxies: it must be the client port of kv-node 0.1.6 or later".to_owned()
    } else {
        format!("it answered: {}", reply.escape_debug())
    }
}
