//! Every transport as one type. So what runs above it is compiled once, in this crate, and not in
//! each program and for each transport.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use super::Transport;
use super::mux::Inlet;

/// A transport whose type is forgotten.
pub struct AnyTransport(pub(super) Box<dyn Connections>);

/// A connection whose type is forgotten.
pub struct AnyStream {
    pub(super) io: Box<dyn Stream>,
    /// Present if the connection is monitored: both of its ends have a heartbeat below the stream.
    /// It changes whenever the peer falls silent.
    pub(crate) silences: Option<watch::Receiver<()>>,
    /// Present if it is a stream of a shared connection.
    pub(crate) inlet: Option<Inlet>,
}

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// The functions of [`Transport`], callable without its type.
pub(super) trait Connections: Send + Sync {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<AnyStream>>;

    fn accept(&self) -> BoxFuture<'_, io::Result<AnyStream>>;
}

impl<T: Transport> Connections for T {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<AnyStream>> {
        Box::pin(async move { Ok(AnyStream::new(Transport::connect(self, address).await?)) })
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<AnyStream>> {
        Box::pin(async move { Ok(AnyStream::new(Transport::accept(self).await?)) })
    }
}

impl AnyTransport {
    /// Boxes a transport.
    pub fn new(transport: impl Transport) -> AnyTransport {
        AnyTransport(Box::new(transport))
    }

    /// See [`Transport::connect`].
    ///
    /// # Errors
    ///
    /// The peer cannot be reached.
    pub async fn connect(&self, address: &str) -> io::Result<AnyStream> {
        self.0.connect(address).await
    }

    /// See [`Transport::accept`].
    ///
    /// # Errors
    ///
    /// The connection failed at once.
    pub async fn accept(&self) -> io::Result<AnyStream> {
        self.0.accept().await
    }
}

impl AnyStream {
    fn new(stream: impl Stream + 'static) -> AnyStream {
        AnyStream { io: Box::new(stream), silences: None, inlet: None }
    }
}

impl AsyncRead for AnyStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for AnyStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.io).poll_shutdown(cx)
    }
}
