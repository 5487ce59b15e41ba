//! TLS over any other transport, with certificates on both sides. Only nodes with a certificate of
//! the cluster's authority get as far as the greeting.
//!
//! The dialing node requires a certificate for the host in the address. The accepting node requires
//! any certificate of the authority. rustls provides TLS 1.3 and 1.2.
//!
//! # The crypto provider
//!
//! This module uses the provider that your program has installed with rustls'
//! `CryptoProvider::install_default`, or else ring.
//!
//! The feature `tls` enables rustls' feature `ring`. If your program also depends on rustls with
//! its default features, rustls has two providers, and `ClientConfig::builder()` panics until one
//! is installed. So call `rustls::crypto::aws_lc_rs::default_provider().install_default()` at the
//! start of `main`.

mod certificate;
mod config;
mod verify;

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::RwLock;
use rustls::pki_types::ServerName;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tracing::debug;

pub use self::certificate::CertificateInfo;
pub use self::config::{client_config, describe, server_config};
use super::Transport;

/// How long a handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Handshakes of accepted connections at a time, at most. Another one ends the oldest, so that
/// silent connections cannot keep nodes out.
const HANDSHAKES_MAX: usize = 64;

/// A node's certificate and key, and the authorities that it trusts. All in PEM, as `openssl` and
/// `step` write it.
///
/// The certificate must name the host by which the other nodes dial this one, and be valid for
/// servers and clients.
///
/// ```
#[doc = include_str!("../doc/tls.md")]
/// let (certificates, key) = (std::fs::read(dir.join("a.crt"))?, std::fs::read(dir.join("a.key"))?);
/// let authorities = std::fs::read(dir.join("authority.crt"))?;
/// let files = TlsFiles::new(&certificates, &key, &authorities);
/// assert!(Tls::new(network.transport("a"), &files).is_ok());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct TlsFiles<'a> {
    /// The node's certificate, followed by the intermediate ones up to the authority.
    pub certificates: &'a [u8],
    /// The key of the node's certificate.
    pub key: &'a [u8],
    /// The authorities that issued the other nodes' certificates.
    pub authorities: &'a [u8],
}

impl<'a> TlsFiles<'a> {
    /// The node's certificates, its key, and the trusted authorities.
    pub fn new(certificates: &'a [u8], key: &'a [u8], authorities: &'a [u8]) -> Self {
        TlsFiles { certificates, key, authorities }
    }
}

/// Why certificates were refused.
///
/// ```
/// # use kv_repl::transport::{memory::MemoryNetwork, tls::{Tls, TlsError, TlsFiles}};
/// let nothing = TlsFiles::new(b"", b"", b"");
/// let refused = Tls::new(MemoryNetwork::new().transport("a"), &nothing);
/// assert!(matches!(refused, Err(TlsError::NoAuthority)));
/// ```
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file is not PEM, or has no item of the expected kind.
    #[error("{what}: {source}")]
    Pem {
        /// Which file.
        what: &'static str,
        /// The error.
        source: rustls::pki_types::pem::Error,
    },
    /// There is no authority, so no certificate could be trusted.
    #[error("the CA file contains no certificate")]
    NoAuthority,
    /// Certificate and key do not match, or are of an unsupported kind.
    #[error("{0}")]
    Refused(String),
}

type Handshake<S> = BoxFuture<'static, io::Result<TlsStream<S>>>;

/// Encrypts another transport. See the [module's documentation](self).
///
/// ```
#[doc = include_str!("../doc/tls.md")]
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// let (a, b) = (tls("a", &network)?, tls("b", &network)?);
/// assert!(tokio::try_join!(a.connect("b"), b.accept()).is_ok(), "they are of one authority");
/// # Ok::<(), Box<dyn std::error::Error>>(()) })
/// # }
/// ```
pub struct Tls<T: Transport> {
    inner: T,
    certificates: TlsCertificates,
    handshakes: Mutex<Handshakes<T::Stream>>,
}

/// The handshakes of accepted connections. They run side by side, so a slow one delays no other.
struct Handshakes<S> {
    running: FuturesUnordered<Handshake<S>>,
    /// Dropping a sender ends its handshake. Oldest first; some have ended already.
    oldest: VecDeque<oneshot::Sender<()>>,
}

/// An encrypted connection.
///
/// ```
#[doc = include_str!("../doc/tls.md")]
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
pub struct TlsStream<S>(tokio_rustls::TlsStream<S>);

impl<T: Transport> Tls<T> {
    /// Encrypts the connections of `inner`.
    ///
    /// # Errors
    ///
    /// The certificates or the key cannot be used.
    pub fn new(inner: T, files: &TlsFiles<'_>) -> Result<Tls<T>, TlsError> {
        Ok(Tls {
            inner,
            certificates: TlsCertificates(Arc::new(RwLock::new(InForce::new(files)?))),
            handshakes: Mutex::new(Handshakes { running: FuturesUnordered::new(), oldest: VecDeque::new() }),
        })
    }

    /// The certificates in force, to replace them later.
    pub fn certificates(&self) -> TlsCertificates {
        self.certificates.clone()
    }
}

/// The certificates of a [`Tls`]. They can be replaced while it is used, for example before they
/// expire.
///
/// ```
#[doc = include_str!("../doc/tls.md")]
/// let certificates = tls("a", &network)?.certificates();
/// let (renewed, key) = (std::fs::read(dir.join("b.crt"))?, std::fs::read(dir.join("b.key"))?);
/// let authorities = std::fs::read(dir.join("authority.crt"))?;
/// certificates.replace(&TlsFiles::new(&renewed, &key, &authorities))?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct TlsCertificates(Arc<RwLock<InForce>>);

impl TlsCertificates {
    /// Uses these files for new connections. Those that are open stay as they are.
    ///
    /// # Errors
    ///
    /// The certificates or the key cannot be used. The former ones stay in force.
    pub fn replace(&self, files: &TlsFiles<'_>) -> Result<(), TlsError> {
        let replaced = InForce::new(files)?;
        *self.0.write() = replaced;
        Ok(())
    }
}

struct InForce {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl InForce {
    fn new(files: &TlsFiles<'_>) -> Result<InForce, TlsError> {
        let client = client_config(files.authorities, Some((files.certificates, files.key)))?;
        let server = server_config(files.certificates, files.key, Some(files.authorities))?;
        Ok(InForce { acceptor: TlsAcceptor::from(Arc::new(server)), connector: TlsConnector::from(Arc::new(client)) })
    }
}

/// The host in `host:port` or `[host]:port`.
fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

async fn in_time<S>(handshake: impl Future<Output = io::Result<S>>) -> io::Result<S> {
    timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(io::Error::from)?
}

impl<T: Transport> Transport for Tls<T> {
    type Stream = TlsStream<T::Stream>;

    async fn connect(&self, address: &str) -> io::Result<TlsStream<T::Stream>> {
        let host = ServerName::try_from(host_of(address).to_owned()).map_err(io::Error::other)?;
        let stream = self.inner.connect(address).await?;
        let connector = self.certificates.0.read().connector.clone();
        Ok(TlsStream(in_time(connector.connect(host, stream)).await?.into()))
    }

    async fn accept(&self) -> io::Result<TlsStream<T::Stream>> {
        let mut handshakes = self.handshakes.lock().await;
        let Handshakes { running, oldest } = &mut *handshakes;
        loop {
            tokio::select! {
                accepted = self.inner.accept() => {
                    let handshake = self.certificates.0.read().acceptor.accept(accepted?);
                    let (keep, mut dropped) = oneshot::channel();
                    oldest.retain(|keep: &oneshot::Sender<()>| !keep.is_closed());
                    oldest.push_back(keep);
                    if oldest.len() > HANDSHAKES_MAX {
                        oldest.pop_front();
                    }
                    running.push(Box::pin(async move {
                        tokio::select! {
                            shaken = in_time(handshake) => Ok(TlsStream(shaken?.into())),
                            _ = &mut dropped => Err(io::ErrorKind::TimedOut.into()),
                        }
                    }));
                }
                Some(shaken) = running.next() => match shaken {
                    Ok(stream) => return Ok(stream),
                    // TLS itself has told the other end.
                    Err(error) => debug!(
                        %error,
                        "refused a connection: no certificate signed by the cluster's CA, or the TLS handshake failed"
                    ),
                },
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for TlsStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TlsStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_is_the_address_without_its_port() {
        for (address, host) in
            [("db1.example:7101", "db1.example"), ("10.0.0.1:7101", "10.0.0.1"), ("[::1]:7101", "::1"), ("db1", "db1")]
        {
            assert_eq!(host_of(address), host);
            assert!(ServerName::try_from(host.to_owned()).is_ok());
        }
    }
}
