//! What a node does without a cluster key and without peer certificates.
//!
//! A peer can read and change all data, whatever the clients need.
//!
//! ```text
//! --allow-open-peer-port                       accepts every peer
//! its peers name only itself                   accepts those of its machine; with a password, none
//! a password file, or a port beyond loopback   does not start
//! otherwise                                    accepts every peer, which can only be on its machine
//! ```

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Once};

use kv_repl::transport::Transport;
use kv_repl::transport::tcp::Tcp;
use kv_server::unstable::access::Access;
use kv_server::unstable::access::protection::{OpenTo, is_loopback};
use thiserror::Error;
use tokio::net::TcpStream;
use tracing::warn;

use super::ServeArgs;
use super::listen::ListenAddress;

/// The peers that a node talks to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum Peers {
    /// All that its transport accepts.
    Any,
    /// Those that [`LocalPeers`] accepts.
    Local,
}

/// Why a node does not start with an open peer port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(in crate::cli) enum OpenPort {
    #[error(
        "the peer port is unprotected, so anyone who reaches it could read and change all data without the password"
    )]
    BesidePassword,
    #[error("the peer port is unprotected, so any machine that reaches it could read and change all data")]
    BeyondLoopback,
}

impl OpenPort {
    pub(in crate::cli) const ADVICE: &str = "make a key with `kv-node keygen cluster.key`, copy it \
        to all nodes, and start each with `kv-node serve --cluster-key-file cluster.key ...`. While other nodes run \
        without a key, also set --peer-transition (see docs/security.md). If only the nodes can reach the port, you can \
        set --allow-open-peer-port instead";
}

impl ServeArgs {
    pub(in crate::cli) fn accepted_peers(&self) -> Result<Peers, OpenPort> {
        // `--peer-transition` without a key has an error of its own.
        if self.cluster_key_file.is_some()
            || self.peer_tls.is_some()
            || self.peer_transition
            || self.allow_open_peer_port
        {
            return Ok(Peers::Any);
        }

        let of_shards = self.shard.iter().flat_map(|shard| &shard.shard_peers);
        without_key(self.peers.iter().chain(of_shards), self.password_file.is_some(), &self.peer_listen)
    }
}

/// Decides for a node whose `--peers` and `--shard-peers` have these entries.
pub(in crate::cli) fn without_key<'a>(
    named: impl IntoIterator<Item = &'a (u64, String)>,
    has_password_file: bool,
    peer_listen: &ListenAddress,
) -> Result<Peers, OpenPort> {
    let addresses: BTreeSet<&String> = named.into_iter().map(|(_, address)| address).collect();
    if addresses.len() <= 1 {
        Ok(Peers::Local)
    } else if has_password_file {
        Err(OpenPort::BesidePassword)
    } else if !peer_listen.is_loopback() {
        Err(OpenPort::BeyondLoopback)
    } else {
        Ok(Peers::Any)
    }
}

/// The transport of a node that is alone. It also dials no other peers, because a member that is
/// added gets all data.
pub(super) struct LocalPeers {
    tcp: Tcp,
    access: Arc<Access>,
    warning: Once,
}

impl LocalPeers {
    pub(super) fn new(tcp: Tcp, access: Arc<Access>) -> LocalPeers {
        LocalPeers { tcp, access, warning: Once::new() }
    }

    fn check(&self, stream: TcpStream) -> io::Result<TcpStream> {
        let peer = stream.peer_addr()?;
        let whom = if self.access.open_to() == Some(OpenTo::Nobody) {
            "no peer, because its clients need a password or a certificate"
        } else if !is_loopback(&peer) && peer.ip() != stream.local_addr()?.ip() {
            "no peer on another machine"
        } else {
            return Ok(stream);
        };

        let reason = format!("this node has no cluster key, and talks to {whom}");
        self.warning.call_once(|| warn!(%peer, "{reason}. To have several nodes, {}", OpenPort::ADVICE));
        Err(io::Error::new(io::ErrorKind::PermissionDenied, format!("{reason}: restart it with --cluster-key-file")))
    }
}

impl Transport for LocalPeers {
    type Stream = TcpStream;

    async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        self.check(self.tcp.connect(address).await?)
    }

    async fn accept(&self) -> io::Result<TcpStream> {
        loop {
            // An error would make the node pause before it accepts the next peer.
            if let Ok(stream) = self.check(self.tcp.accept().await?) {
                return Ok(stream);
            }
        }
    }
}
