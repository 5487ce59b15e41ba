//! TLS over any other transport. Only nodes that have the cluster's key, or a certificate of its
//! authority, get as far as the greeting. See the [guide](crate::guides::security).
//!
//! - With [cluster keys](Tls::with_keys), all nodes share one secret, and use TLS 1.3.
//! - With [certificates](Tls::new), the dialing node requires one for the host in the address. The
//!   accepting node requires any certificate of the authority. rustls provides TLS 1.3 and 1.2.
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

pub(crate) mod acceptor;
pub(crate) mod certificate;
pub(crate) mod config;
mod control;
mod handshake;
mod key;
mod pinned;
mod stream;
#[cfg(test)]
mod tests;
mod verify;

use std::collections::VecDeque;
use std::io;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use thiserror::Error;
use tokio::sync::{Mutex, oneshot};
use tracing::debug;

use self::control::Credentials;
pub use self::control::TlsControl;
pub use self::key::{ClusterKeyError, ClusterKeys};
pub use self::stream::TlsStream;
use super::Transport;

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
    control: TlsControl,
    handshakes: Mutex<Handshakes<T::Stream>>,
}

/// The handshakes of accepted connections. They run side by side, so a slow one delays no other.
struct Handshakes<S> {
    running: FuturesUnordered<Handshake<S>>,
    /// Dropping a sender ends its handshake. Oldest first; some have ended already.
    oldest: VecDeque<oneshot::Sender<()>>,
}

impl<T: Transport> Tls<T> {
    /// Encrypts the connections of `inner`, and authenticates the nodes by their certificates.
    ///
    /// # Errors
    ///
    /// The certificates or the key cannot be used.
    pub fn new(inner: T, files: &TlsFiles<'_>) -> Result<Tls<T>, TlsError> {
        Ok(Tls::with_credentials(inner, Credentials::of_files(files)?))
    }

    /// Encrypts the connections of `inner`, and authenticates the nodes by a key that they share.
    /// See [`TlsControl`] for an example.
    ///
    /// # Errors
    ///
    /// The installed crypto provider lacks TLS 1.3.
    pub fn with_keys(inner: T, keys: &ClusterKeys) -> Result<Tls<T>, TlsError> {
        Ok(Tls::with_credentials(inner, Credentials::of_keys(keys)?))
    }

    /// Also talks to peers that use no TLS, so that the nodes of a running cluster can get it one
    /// by one. **The node is unprotected** until [`TlsControl::end_transition`] is called.
    #[must_use]
    pub fn in_transition(self) -> Tls<T> {
        self.control.begin_transition();
        self
    }

    /// A handle that replaces the keys, or ends the transition, later.
    pub fn control(&self) -> TlsControl {
        self.control.clone()
    }

    /// The certificates in force, to replace them later.
    pub fn certificates(&self) -> TlsCertificates {
        TlsCertificates(self.control())
    }

    fn with_credentials(inner: T, credentials: Credentials) -> Tls<T> {
        let handshakes = Mutex::new(Handshakes { running: FuturesUnordered::new(), oldest: VecDeque::new() });
        Tls { inner, control: TlsControl::new(credentials), handshakes }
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
pub struct TlsCertificates(TlsControl);

impl TlsCertificates {
    /// Uses these files for new connections. Those that are open stay as they are, unless they rely
    /// on a cluster key, or an authority was removed. The nodes then connect again at once.
    ///
    /// # Errors
    ///
    /// The certificates or the key cannot be used. The former ones stay in force.
    pub fn replace(&self, files: &TlsFiles<'_>) -> Result<(), TlsError> {
        self.0.replace(Credentials::of_files(files)?);
        Ok(())
    }
}

impl<T: Transport> Transport for Tls<T> {
    type Stream = TlsStream<T::Stream>;

    async fn connect(&self, address: &str) -> io::Result<TlsStream<T::Stream>> {
        handshake::connect(&self.control, &self.inner, address).await
    }

    async fn accept(&self) -> io::Result<TlsStream<T::Stream>> {
        let mut handshakes = self.handshakes.lock().await;
        let Handshakes { running, oldest } = &mut *handshakes;
        loop {
            tokio::select! {
                accepted = self.inner.accept() => {
                    let handshake = handshake::accept(self.control(), accepted?);
                    let (keep, mut dropped) = oneshot::channel();
                    oldest.retain(|keep: &oneshot::Sender<()>| !keep.is_closed());
                    oldest.push_back(keep);
                    if oldest.len() > HANDSHAKES_MAX {
                        oldest.pop_front();
                    }
                    running.push(Box::pin(async move {
                        tokio::select! {
                            shaken = handshake => shaken,
                            _ = &mut dropped => Err(io::ErrorKind::TimedOut.into()),
                        }
                    }));
                }
                Some(shaken) = running.next() => match shaken {
                    Ok(stream) => return Ok(stream),
                    // TLS itself has told the other end.
                    Err(error) => debug!(%error, "refused a connection: the TLS handshake failed"),
                },
            }
        }
    }
}
