//! The stream of a connection, which its inbox, its outbox and its
//! [`Sender`](super::sender::Sender) share.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_util::either::Either;

use crate::system::has_peer_closed;
use crate::users::tls::client_tls::Encrypted;

/// The connection to a client.
#[cfg_attr(not(feature = "testing"), expect(unreachable_pub, reason = "the simulation implements it"))]
pub trait ClientStream: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// Whether the client has closed at least its sending side, even if some input is unread.
    fn is_closed(&self) -> bool;
}

impl ClientStream for TcpStream {
    fn is_closed(&self) -> bool {
        has_peer_closed(self)
    }
}

impl ClientStream for UnixStream {
    fn is_closed(&self) -> bool {
        has_peer_closed(self)
    }
}

impl ClientStream for Encrypted {
    fn is_closed(&self) -> bool {
        has_peer_closed(self.socket())
    }
}

impl<L: ClientStream, R: ClientStream> ClientStream for Either<L, R> {
    fn is_closed(&self) -> bool {
        match self {
            Either::Left(stream) => stream.is_closed(),
            Either::Right(stream) => stream.is_closed(),
        }
    }
}

/// Only reading shows the end of this stream.
#[cfg(test)]
impl ClientStream for tokio::io::DuplexStream {
    fn is_closed(&self) -> bool {
        false
    }
}

/// A handle of a stream, which its owner uses for one direction.
pub(crate) struct Half<S>(Arc<Mutex<S>>);

/// A stream that any thread can look at, without keeping it open.
pub(super) type Observed = Weak<Mutex<dyn ClientStream>>;

impl<S: ClientStream> Half<S> {
    pub(super) fn new(stream: S) -> Half<S> {
        Half(Arc::new(Mutex::new(stream)))
    }

    /// Both directions of the stream.
    pub(super) fn split(self) -> (Half<S>, Half<S>, Observed) {
        let observed = Arc::downgrade(&self.0);
        (Half(Arc::clone(&self.0)), self, observed)
    }
}

impl<S: ClientStream> AsyncRead for Half<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(cx, buf)
    }
}

impl<S: ClientStream> AsyncWrite for Half<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(cx)
    }
}
