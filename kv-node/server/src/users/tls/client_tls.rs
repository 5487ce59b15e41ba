//! TLS for clients, and for monitoring over HTTP.

use std::fmt;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use kv_repl::transport::tls::TlsError;
use kv_repl::unstable::tls::Acceptor;
use parking_lot::RwLock;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf, copy, sink};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;

use crate::users::tls::handshakes::Handshakes;
use crate::users::tls::refused_tls::RefusedTls;

/// How long, and how much, a refused client may send before its connection is closed.
const PARTING_TIME_MAX: Duration = Duration::from_secs(1);
const PARTING_BYTES_MAX: u64 = 1 << 16;
/// The first byte of a TLS handshake. No request of RESP or HTTP begins with it.
const TLS_HANDSHAKE: u8 = 22;
/// A TLS client speaks at once. A client that is silent for this long gets a plain session.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The certificates in force. They can be replaced while the node runs.
#[derive(Clone)]
pub struct ClientTls {
    acceptors: Arc<RwLock<Acceptors>>,
    client_handshakes: Arc<Handshakes>,
    /// Separate, so that a liveness probe does not wait behind a crowd of clients.
    monitor_handshakes: Arc<Handshakes>,
    pub(crate) refused: Arc<RefusedTls>,
    /// Whether only the TLS port requires TLS, and the other ports accept both kinds of clients.
    pub is_optional: bool,
}

#[derive(Clone)]
struct Acceptors {
    clients: Acceptor,
    /// Requires no certificate, because the probes of most platforms have none.
    monitors: Acceptor,
    asks_for_certificates: bool,
}

impl ClientTls {
    /// Shows these certificates to clients. With `authorities`, clients must show one of theirs.
    pub fn new(certificates: &[u8], key: &[u8], authorities: Option<&[u8]>) -> Result<ClientTls, TlsError> {
        let acceptors = Arc::new(RwLock::new(Acceptors::new(certificates, key, authorities)?));
        Ok(ClientTls {
            acceptors,
            client_handshakes: Arc::new(Handshakes::new()),
            monitor_handshakes: Arc::new(Handshakes::new()),
            refused: Arc::default(),
            is_optional: false,
        })
    }

    /// Uses these files for new connections. If there is an error, the former ones stay in force.
    pub fn replace(&self, certificates: &[u8], key: &[u8], authorities: Option<&[u8]>) -> Result<(), TlsError> {
        let replaced = Acceptors::new(certificates, key, authorities)?;
        *self.acceptors.write() = replaced;
        Ok(())
    }

    /// Whether a new connection is served without TLS, if it is not one to the TLS port.
    pub(crate) async fn is_plain(&self, stream: &TcpStream) -> bool {
        if !self.is_optional {
            return false;
        }

        // The session deals with a connection that has failed.
        let mut first = [0];
        let _ = timeout(SILENCE_MAX, stream.peek(&mut first)).await;
        first != [TLS_HANDSHAKE]
    }

    /// Whether no client can connect over TCP without a certificate.
    pub(crate) fn authenticates_all(&self) -> bool {
        !self.is_optional && self.asks_for_certificates()
    }

    /// Whether clients that use TLS must show a certificate.
    pub(crate) fn asks_for_certificates(&self) -> bool {
        self.acceptors.read().asks_for_certificates
    }

    /// Encrypts the connection of a client.
    pub(crate) async fn accept_client(&self, stream: TcpStream) -> io::Result<Encrypted> {
        let acceptor = self.acceptors.read().clients.clone();
        accept(&self.client_handshakes, acceptor, stream).await
    }

    /// Encrypts a connection for HTTP.
    pub(crate) async fn accept_monitor(&self, stream: TcpStream) -> io::Result<Encrypted> {
        let acceptor = self.acceptors.read().monitors.clone();
        accept(&self.monitor_handshakes, acceptor, stream).await
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientTls")
    }
}

impl Acceptors {
    fn new(certificates: &[u8], key: &[u8], authorities: Option<&[u8]>) -> Result<Acceptors, TlsError> {
        Ok(Acceptors {
            clients: Acceptor::new(certificates, key, authorities)?,
            monitors: Acceptor::lenient(certificates, key, authorities)?,
            asks_for_certificates: authorities.is_some(),
        })
    }
}

async fn accept(handshakes: &Handshakes, acceptor: Acceptor, stream: TcpStream) -> io::Result<Encrypted> {
    match handshakes.run(stream, |stream| Box::pin(acceptor.accept(stream))).await? {
        Ok(stream) => Ok(Encrypted { stream, is_flushed: true }),
        Err((error, stream)) => {
            // If the client has gone, there is nothing left to do.
            let _ = timeout(PARTING_TIME_MAX, part(stream)).await;
            Err(error)
        }
    }
}

/// Ends a refused connection so that the client can read why, which TLS has just sent. If it were
/// closed while a request of the client is unread, the system would reset it, and the client could
/// see only that.
async fn part(mut stream: TcpStream) -> io::Result<()> {
    stream.shutdown().await?;
    copy(&mut stream.take(PARTING_BYTES_MAX), &mut sink()).await.map(drop)
}

/// An encrypted connection.
///
/// TLS may keep the end of what was written until the socket accepts it. A session writes and then
/// waits for requests, so the rest is sent while it reads.
pub(crate) struct Encrypted {
    stream: TlsStream<TcpStream>,
    is_flushed: bool,
}

impl Encrypted {
    pub(crate) fn socket(&self) -> &TcpStream {
        self.stream.get_ref().0
    }

    /// Whether the client has shown a certificate of the CA for clients.
    pub(crate) fn has_certificate(&self) -> bool {
        self.stream.get_ref().1.peer_certificates().is_some()
    }
}

impl AsyncRead for Encrypted {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.is_flushed
            && let Poll::Ready(flushed) = self.as_mut().poll_flush(cx)
        {
            flushed?;
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Encrypted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.is_flushed = false;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.is_flushed = false;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.is_flushed = matches!(flushed, Poll::Ready(Ok(())));
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
