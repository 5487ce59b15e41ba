//! TLS options for connections of clients.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use kv_repl::transport::tls::TlsError;
use kv_server::unstable::auth::client_tls::ClientTls;
use kv_server::unstable::monitor::certificates::Port;
use thiserror::Error;

use super::watched_files::{Unreadable, WatchedFiles};
use crate::cli::shell::option;

#[derive(Debug, Args)]
pub(crate) struct ClientTlsArgs {
    /// Require TLS for clients and --http, and present this server certificate (PEM). It is the
    /// node's own certificate, not that of a client. It must be valid for the host that clients
    /// connect to, and is reloaded when it changes.
    #[arg(long, value_name = "FILE", required = false, requires = "client_key")]
    client_cert: PathBuf,
    /// Read the private key of the server certificate from this file (PEM).
    #[arg(long, value_name = "FILE", required = false, requires = "client_cert")]
    pub(super) client_key: PathBuf,
    /// Require each client to present a certificate that this CA has signed (PEM). This does not
    /// apply to --http.
    #[arg(long, value_name = "FILE", requires = "client_cert")]
    client_authority: Option<PathBuf>,
}

/// Why TLS for clients cannot be set up.
#[derive(Debug, Error)]
pub(crate) enum ClientTlsError {
    #[error("{0}")]
    Unreadable(#[from] Unreadable),
    #[error("cannot use the TLS certificates for the client port: {0}")]
    Invalid(#[from] TlsError),
}

impl ClientTlsArgs {
    /// The options of a command with the same files.
    pub(crate) fn options(&self) -> Vec<OsString> {
        let files = [("client-cert", &self.client_cert), ("client-key", &self.client_key)].into_iter();
        let files = files.chain(self.client_authority.iter().map(|file| ("client-authority", file)));
        files.map(|(name, file)| option(name, file)).collect()
    }

    /// Certificate and key that a client may show, if clients must show one.
    pub(crate) fn for_clients(&self) -> Option<(PathBuf, PathBuf)> {
        self.client_authority.as_ref().map(|_| (self.client_cert.clone(), self.client_key.clone()))
    }

    /// Whether clients must show a certificate.
    pub(crate) fn asks_clients(&self) -> bool {
        self.client_authority.is_some()
    }

    /// Certificate and key, and the authority if there is one.
    pub(crate) fn read(&self) -> Result<WatchedFiles, Unreadable> {
        let paths = [&self.client_cert, &self.client_key].into_iter().chain(&self.client_authority);
        WatchedFiles::read(paths.map(PathBuf::as_path))
    }

    /// Reads the files, now and whenever they change.
    pub(crate) fn load(&self, is_optional: bool) -> Result<ClientTls, ClientTlsError> {
        let files = self.read()?;
        let authority = |files: &[Vec<u8>]| files.get(2).cloned();
        let mut tls = ClientTls::new(&files.contents[0], &files.contents[1], authority(&files.contents).as_deref())?;
        tls.is_optional = is_optional;
        Port::Client.begin_with(&files.contents[0], authority(&files.contents).as_deref())?;
        let in_force = tls.clone();
        files.follow("the TLS certificates for the client port", move |files| {
            let authority = authority(files);
            let install = || in_force.replace(&files[0], &files[1], authority.as_deref());
            Port::Client.renew(&files[0], authority.as_deref(), install)
        });
        Ok(tls)
    }
}
