//! The proxy's end of a connection to a node.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWrite};

use crate::frame::{Hello, Malformed, ToProxy};
use crate::{Dialer, Stream};

/// Most bytes of the body of a frame. One can have the names of a million subscriptions.
pub(crate) const FRAME_BYTES_MAX: usize = 256 << 20;
/// The least room for one read.
const READ_BYTES_MIN: usize = 2 << 10;
/// An empty buffer that has grown beyond this is released.
const KEPT_BYTES_MAX: usize = 128 << 10;
/// Most bytes of an error reply.
const ERROR_BYTES_MAX: usize = 4 << 10;

pub(crate) struct Link {
    stream: Box<dyn Stream>,
    pub(crate) received: BytesMut,
    pub(crate) unsent: BytesMut,
    /// Whether the stream may still hold bytes back, as TLS does.
    needs_flush: bool,
}

impl Link {
    /// Connects to a node. The hello leaves with the first [`next`](Link::next).
    pub(crate) async fn open(dialer: &dyn Dialer, address: &str, hello: &Hello) -> io::Result<Link> {
        let stream = dialer.dial(address).await?;
        Ok(Link { stream, received: BytesMut::new(), unsent: hello.to_request()[..].into(), needs_flush: false })
    }

    /// Sends all that is unsent, and passes the next frame to `handle`. It is not for output
    /// frames.
    pub(crate) async fn next<T>(&mut self, handle: impl FnOnce(ToProxy<'_>) -> T) -> io::Result<T> {
        poll_fn(|context| self.poll_send(context)).await?;

        loop {
            if let Some(error) = self.received.strip_prefix(b"-") {
                if error.ends_with(b"\n") || error.len() > ERROR_BYTES_MAX {
                    return Err(io::Error::other(explain(String::from_utf8_lossy(error).trim_end())));
                }
            } else if let Some((frame, length)) = ToProxy::decode(&self.received, FRAME_BYTES_MAX).map_err(malformed)? {
                let result = handle(frame);
                self.received.advance(length);
                return Ok(result);
            }
            poll_fn(|context| self.poll_receive(context)).await?;
        }
    }

    /// Waits for more bytes. The end of the stream is an error.
    pub(crate) fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        make_room(&mut self.received);
        match ready!(pin!(self.stream.read_buf(&mut self.received)).poll(context))? {
            0 => Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the node has closed the connection"))),
            _ => Poll::Ready(Ok(())),
        }
    }

    /// Waits until nothing is unsent.
    pub(crate) fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.needs_flush |= !self.unsent.is_empty();
        ready!(poll_write_all(&mut self.stream, &mut self.unsent, context))?;

        if self.needs_flush {
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Closes the sending side. The node can see that without reading what comes before it.
    pub(crate) fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

pub(crate) fn malformed(error: Malformed) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Prepares a buffer for a read.
pub(crate) fn make_room(buffer: &mut BytesMut) {
    release_if_large(buffer);
    buffer.reserve(READ_BYTES_MIN);
}

fn release_if_large(buffer: &mut BytesMut) {
    if buffer.is_empty() && (buffer.capacity() > KEPT_BYTES_MAX || buffer.try_reclaim(KEPT_BYTES_MAX + 1)) {
        *buffer = BytesMut::new();
    }
}

/// Waits until a stream has taken all of a buffer, which loses what the stream has taken.
pub(crate) fn poll_write_all(
    stream: &mut Box<dyn Stream>,
    buffer: &mut BytesMut,
    context: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    while !buffer.is_empty() {
        match ready!(Pin::new(&mut *stream).poll_write(context, buffer))? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            bytes => buffer.advance(bytes),
        }
        release_if_large(buffer);
    }
    Poll::Ready(Ok(()))
}

/// Says what an error reply to the hello means. A node that knows the command takes it without a
/// login.
fn explain(reply: &str) -> String {
    if reply.starts_with("ERR unknown command") || reply.starts_with("NOAUTH") {
        "it does not know proxies: it must be the client port of kv-node 0.1.5 or later".to_owned()
    } else {
        format!("it answered: {}", reply.escape_debug())
    }
}
