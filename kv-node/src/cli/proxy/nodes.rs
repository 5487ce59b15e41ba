//! How the proxy connects to the nodes: with their own dialer, and with the TLS and the login of
//! the other commands.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kv_node_proxy::frame::Login;
use kv_node_proxy::{Connected, Dialer};
use kv_repl::unstable::Dialer as TcpDialer;
use kv_server::unstable::options::split_address;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tracing::warn;

use crate::cli::remote::access::{Access, explain_tls};

/// The certificates are read again after this time.
const TLS_AGE_MAX: Duration = Duration::from_secs(10);

pub(super) struct Nodes {
    access: Access,
    tcp: TcpDialer,
    /// The configuration of TLS, and when its files were read.
    tls: Mutex<Option<(Instant, Arc<ClientConfig>)>>,
}

impl Nodes {
    /// Tries the files for a connection to `address`, so that a mistake shows now, and not with the
    /// first client.
    pub(super) fn new(access: Access, address: &str) -> io::Result<Nodes> {
        let nodes = Nodes { access, tcp: TcpDialer::default(), tls: Mutex::default() };
        nodes.login()?;
        nodes.tls_config(address)?;
        Ok(nodes)
    }

    fn tls_config(&self, address: &str) -> io::Result<Option<Arc<ClientConfig>>> {
        let mut cached = self.tls.lock();
        if cached.as_ref().is_none_or(|(read_at, _)| read_at.elapsed() > TLS_AGE_MAX) {
            let config = match (self.access.tls().configure(address), cached.take()) {
                (Ok(configured), _) => configured.map(|(config, _)| config),
                (Err(error), Some((_, earlier))) => {
                    warn!(%error, "the earlier certificates stay in use");
                    Some(earlier)
                }
                (Err(error), None) => return Err(error),
            };
            *cached = config.map(|config| (Instant::now(), config));
        }
        Ok(cached.as_ref().map(|(_, config)| Arc::clone(config)))
    }
}

impl Dialer for Nodes {
    fn dial<'a>(&'a self, address: &'a str, endpoint: Option<SocketAddr>) -> BoxFuture<'a, io::Result<Connected>> {
        Box::pin(async move {
            let stream = match endpoint {
                Some(endpoint) => self.tcp.connect_to(&[endpoint]).await?,
                None => self.tcp.connect(address).await?,
            };
            let endpoint = Some(stream.peer_addr()?);

            let Some(config) = self.tls_config(address)? else {
                return Ok(Connected { stream: Box::new(stream), endpoint });
            };
            let host = ServerName::try_from(split_address(address).0.to_owned()).map_err(io::Error::other)?;
            let stream = TlsConnector::from(config).connect(host, stream).await.map_err(explain_tls)?;
            Ok(Connected { stream: Box::new(stream), endpoint })
        })
    }

    fn login(&self) -> io::Result<Login> {
        Ok(Login { user: self.access.user().into(), passwords: self.access.passwords()? })
    }
}
