//! Accepts TLS with the cheapest key exchange that a client offers.
//!
//! rustls takes the strongest group that both sides have, in whatever order they list them. That is
//! P-384 for nearly every client. It costs several times as much as X25519, and a second round
//! trip, since clients send no key share for it. After a failover, thousands of handshakes are due.

use std::io;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::server::{self, ClientHello};
use rustls::{NamedGroup, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use super::TlsError;
use super::config::{ClientCertificate, provider, server_config_with};

const COSTLY: NamedGroup = NamedGroup::secp384r1;

/// The server's side of a handshake.
#[derive(Clone, Debug)]
pub struct Acceptor {
    /// Without the costly group. `None` if the program's provider has no other.
    cheap: Option<Arc<ServerConfig>>,
    complete: Arc<ServerConfig>,
}

impl Acceptor {
    /// Takes the arguments of [`server_config`](super::config::server_config).
    ///
    /// # Errors
    ///
    /// The certificates or the key cannot be used, or there is no authority in `authorities`.
    pub fn new(certificates: &[u8], key: &[u8], authorities: Option<&[u8]>) -> Result<Acceptor, TlsError> {
        Acceptor::asking(certificates, key, authorities, ClientCertificate::Required)
    }

    /// Like [`Acceptor::new`], but a client need not show a certificate. One that does is verified.
    ///
    /// # Errors
    ///
    /// The certificates or the key cannot be used, or there is no authority in `authorities`.
    pub fn lenient(certificates: &[u8], key: &[u8], authorities: Option<&[u8]>) -> Result<Acceptor, TlsError> {
        Acceptor::asking(certificates, key, authorities, ClientCertificate::Optional)
    }

    fn asking(
        certificates: &[u8],
        key: &[u8],
        authorities: Option<&[u8]>,
        of_client: ClientCertificate,
    ) -> Result<Acceptor, TlsError> {
        Acceptor::configured_by(|provider| server_config_with(provider, certificates, key, authorities, of_client))
    }

    pub(super) fn configured_by<E>(
        configure: impl Fn(Arc<CryptoProvider>) -> Result<ServerConfig, E>,
    ) -> Result<Acceptor, E> {
        let complete = Arc::new(configure(provider())?);
        let mut cheap = CryptoProvider::clone(complete.crypto_provider());
        cheap.kx_groups.retain(|group| group.name() != COSTLY);
        let cheap = if cheap.kx_groups.is_empty() { None } else { Some(Arc::new(configure(Arc::new(cheap))?)) };
        Ok(Acceptor { cheap, complete })
    }

    /// Runs a handshake.
    ///
    /// # Errors
    ///
    /// The handshake has failed. The stream comes back with the error.
    #[cfg_attr(
        feature = "unstable",
        expect(clippy::missing_panics_doc, reason = "only a handshake that has begun takes the stream")
    )]
    pub async fn accept<S>(self, stream: S) -> Result<TlsStream<S>, (io::Error, S)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut reading = LazyConfigAcceptor::new(server::Acceptor::default(), stream);
        let handshake = match (&mut reading).await {
            Ok(handshake) => handshake,
            Err(error) => return Err((error, reading.take_io().expect("it still has the stream"))),
        };
        let cheap = self.cheap.filter(|cheap| shares_a_group(cheap, &handshake.client_hello()));
        handshake.into_stream(cheap.unwrap_or(self.complete)).into_fallible().await
    }
}

fn shares_a_group(config: &ServerConfig, hello: &ClientHello<'_>) -> bool {
    let offered = hello.named_groups().unwrap_or_default();
    config.crypto_provider().kx_groups.iter().any(|group| offered.contains(&group.name()))
}
