//! TLS options for connections between nodes.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use kv_repl::transport::Transport;
use kv_repl::transport::tls::{Tls, TlsError, TlsFiles};
use kv_repl::unstable::tls::describe;
use kv_server::unstable::monitor::certificates::Port;
use thiserror::Error;

use super::watched_files::{Unreadable, WatchedFiles};
use crate::cli::shell::option;

/// The three options are given together, or none of them.
#[derive(Debug, Args)]
pub(crate) struct PeerTlsArgs {
    /// Use mutual TLS with this certificate (PEM). It protects the connections between nodes, and
    /// must be valid for this node's host in --peers.
    #[arg(long, value_name = "FILE", required = false, requires_all = ["peer_key", "peer_authority"])]
    peer_cert: PathBuf,
    /// Read the key of --peer-cert from this file (PEM).
    #[arg(long, value_name = "FILE", required = false, requires = "peer_cert")]
    pub(super) peer_key: PathBuf,
    /// Verify the peers with this CA (PEM). It must have signed the certificates of all nodes.
    #[arg(long, value_name = "FILE", required = false, requires = "peer_cert")]
    peer_authority: PathBuf,
}

/// Why TLS cannot be set up.
#[derive(Debug, Error)]
pub(crate) enum PeerTlsError {
    #[error("{0}")]
    Unreadable(#[from] Unreadable),
    #[error("cannot use the peer TLS certificates: {0}")]
    Invalid(#[from] TlsError),
}

impl PeerTlsArgs {
    /// The options of a command with the same files.
    pub(crate) fn options(&self) -> [OsString; 3] {
        let files =
            [("peer-cert", &self.peer_cert), ("peer-key", &self.peer_key), ("peer-authority", &self.peer_authority)];
        files.map(|(name, file)| option(name, file))
    }

    /// Wraps a transport in TLS.
    pub(crate) fn encrypt<T: Transport>(&self, inner: T) -> Result<Tls<T>, PeerTlsError> {
        Ok(Tls::new(inner, &as_tls_files(&self.read()?.contents))?)
    }

    /// The same. When the files change, new connections use them.
    pub(crate) fn encrypt_and_follow<T: Transport>(
        &self,
        inner: T,
        nodes_count: usize,
    ) -> Result<Tls<T>, PeerTlsError> {
        let files = self.read()?;
        let tls = Tls::new(inner, &as_tls_files(&files.contents))?;
        expect_host_names(&files.contents[0], nodes_count)?;
        Port::Peer.begin_with(&files.contents[0], Some(&files.contents[2]))?;
        let certificates = tls.certificates();
        files.follow("the peer TLS certificates", move |files| {
            expect_host_names(&files[0], nodes_count)?;
            Port::Peer.renew(&files[0], Some(&files[2]), || certificates.replace(&as_tls_files(files)))
        });
        Ok(tls)
    }

    /// Certificate, key and authority.
    pub(crate) fn read(&self) -> Result<WatchedFiles, Unreadable> {
        WatchedFiles::read([&*self.peer_cert, &*self.peer_key, &*self.peer_authority])
    }
}

/// Refuses a certificate that no peer can accept, if there are peers.
pub(crate) fn expect_host_names(certificate: &[u8], nodes_count: usize) -> Result<(), TlsError> {
    let cause = "the certificate has no host names (subjectAltName), so no peer can verify it. Add `-addext \
                 subjectAltName=DNS:HOST` to `openssl req`, and `-copy_extensions copy` to `openssl x509 -req`";
    if nodes_count < 2 || describe(certificate)?.has_host_names { Ok(()) } else { Err(TlsError::Refused(cause.into())) }
}

fn as_tls_files(files: &[Vec<u8>]) -> TlsFiles<'_> {
    TlsFiles::new(&files[0], &files[1], &files[2])
}
