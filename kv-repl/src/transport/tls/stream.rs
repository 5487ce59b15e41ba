//! A connection of the TLS transport, which fails as soon as its permit is revoked.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use rustls::{AlertDescription, Error};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::either::Either;

use crate::transport::mismatch::{Mismatch, cause};
use crate::transport::shared::Rewound;

/// An encrypted connection. During a [transition](super::Tls::in_transition), it may be plain.
///
/// ```
#[doc = include_str!("../../doc/tls.md")]
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// let (a, b) = (tls("a", &network)?, tls("b", &network)?);
/// let (mut out, mut into) = tokio::try_join!(a.connect("b"), b.accept())?;
/// out.write_all(b"hello").await?;
/// out.flush().await?;
/// assert_eq!(into.read_u8().await?, b'h');
/// # Ok::<(), Box<dyn std::error::Error>>(()) })
/// # }
/// ```
#[derive(Debug)]
pub struct TlsStream<S> {
    pub(super) io: Either<tokio_rustls::TlsStream<Rewound<S>>, Rewound<S>>,
    pub(super) permit: Arc<Permit>,
}

/// The permission to use a connection. Different tasks may wait to read and to write.
#[derive(Debug, Default)]
pub(super) struct Permit {
    is_revoked: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl Permit {
    pub(super) fn revoke(&self) {
        self.is_revoked.store(true, Ordering::Release);
        self.reader.wake();
        self.writer.wake();
    }

    fn check_read(&self, cx: &Context<'_>) -> io::Result<()> {
        self.check(&self.reader, cx)
    }

    fn check_write(&self, cx: &Context<'_>) -> io::Result<()> {
        self.check(&self.writer, cx)
    }

    fn check(&self, waker: &AtomicWaker, cx: &Context<'_>) -> io::Result<()> {
        // Registered first, so that the task cannot miss a revocation.
        waker.register(cx.waker());
        if self.is_revoked.load(Ordering::Acquire) { Err(revoked()) } else { Ok(()) }
    }
}

pub(super) fn revoked() -> io::Error {
    io::Error::new(
        io::ErrorKind::ConnectionAborted,
        "a cluster key or a CA was removed, or the transition to TLS has ended",
    )
}

/// In TLS 1.3, the dialing node learns only from its first read that its key was refused.
fn name_refusal(error: io::Error) -> io::Error {
    match cause(&error) {
        Some(Error::AlertReceived(AlertDescription::AccessDenied)) => Mismatch::OtherKey.into(),
        _ => error,
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for TlsStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.permit.check_read(cx)?;
        Pin::new(&mut self.io).poll_read(cx, buf).map_err(name_refusal)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TlsStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.permit.check_write(cx)?;
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.permit.check_write(cx)?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.permit.check_write(cx)?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
