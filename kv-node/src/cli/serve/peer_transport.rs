//! The transport between nodes: plain, with the cluster key, or with certificates.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};

use kv_repl::BoxError;
use kv_repl::transport::tcp::Tcp;
use kv_repl::transport::tls::{ClusterKeys, Tls};
use kv_server::unstable::auth::peers::PeerSecurity;
use thiserror::Error;
use tracing::info;

use super::ServeArgs;
use super::peer_tls::{PeerTlsArgs, PeerTlsError};
use super::watched_files::{Unreadable, WatchedFiles};

pub(in crate::cli) enum PeerTransport {
    Plain(Tcp),
    Tls(Box<Tls<Tcp>>),
}

/// Why there is no transport.
#[derive(Debug, Error)]
pub(in crate::cli) enum PeerTransportError {
    #[error("{0}")]
    Certificates(#[from] PeerTlsError),
    #[error("{0}")]
    UnreadableKey(#[from] Unreadable),
    #[error("cannot use the cluster key file {}: {source}", path.display())]
    InvalidKey { path: PathBuf, source: BoxError },
    // clap cannot check this: it would also refuse `KV_PEER_TRANSITION=false`.
    #[error("--peer-transition requires --cluster-key-file or --peer-cert")]
    TransitionWithoutTls,
    #[error("operating system error: {0}")]
    System(#[from] io::Error),
}

impl PeerTransport {
    /// The transport of a node, which reloads its files when they change.
    pub(super) fn of_node(args: &ServeArgs, listener: TcpListener) -> Result<PeerTransport, PeerTransportError> {
        let tcp = Tcp::new(listener)?;
        let transport = match (&args.cluster_key_file, &args.peer_tls) {
            (Some(path), _) => PeerTransport::Tls(Box::new(encrypt_and_follow(tcp, path)?)),
            (None, Some(files)) => PeerTransport::Tls(Box::new(files.encrypt_and_follow(tcp, args.peers.len())?)),
            (None, None) => PeerTransport::Plain(tcp),
        };
        transport.in_transition_if(args.peer_transition)
    }

    /// The transport of a command that only dials.
    pub(in crate::cli) fn of_command(
        key_file: Option<&Path>,
        certificates: Option<&PeerTlsArgs>,
    ) -> Result<PeerTransport, PeerTransportError> {
        // No peer learns of this port.
        let tcp = Tcp::new(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?)?;
        Ok(match (key_file, certificates) {
            (Some(path), _) => PeerTransport::Tls(Box::new(encrypt(tcp, path)?.0)),
            (None, Some(files)) => PeerTransport::Tls(Box::new(files.encrypt(tcp)?)),
            (None, None) => PeerTransport::Plain(tcp),
        })
    }

    pub(in crate::cli) fn in_transition_if(self, is_wanted: bool) -> Result<PeerTransport, PeerTransportError> {
        if !is_wanted {
            return Ok(self);
        }
        match self {
            PeerTransport::Plain(_) => Err(PeerTransportError::TransitionWithoutTls),
            PeerTransport::Tls(tls) => Ok(PeerTransport::Tls(Box::new(tls.in_transition()))),
        }
    }

    pub(super) fn security(&self) -> PeerSecurity {
        match self {
            PeerTransport::Plain(_) => PeerSecurity::Plain,
            PeerTransport::Tls(tls) => PeerSecurity::Tls(tls.control()),
        }
    }
}

fn encrypt(tcp: Tcp, key_file: &Path) -> Result<(Tls<Tcp>, WatchedFiles), PeerTransportError> {
    let invalid = |source: BoxError| PeerTransportError::InvalidKey { path: key_file.to_owned(), source };
    let file = WatchedFiles::read([key_file])?;
    let keys = ClusterKeys::parse(&file.contents[0]).map_err(|error| invalid(error.into()))?;
    let tls = Tls::with_keys(tcp, &keys).map_err(|error| invalid(error.into()))?;
    Ok((tls, file))
}

fn encrypt_and_follow(tcp: Tcp, key_file: &Path) -> Result<Tls<Tcp>, PeerTransportError> {
    let (tls, file) = encrypt(tcp, key_file)?;
    let control = tls.control();
    info!(fingerprints = control.key_fingerprints().join(" "), "loaded the cluster key file");

    file.follow("the cluster key file", move |file| {
        let keys = ClusterKeys::parse(&file[0])?;
        control.replace_keys(&keys)?;
        info!(
            fingerprints = keys.fingerprints().join(" "),
            "using these cluster keys; connections of others are closed"
        );
        Ok::<(), BoxError>(())
    });
    Ok(tls)
}
