//! What a node reports about the protection of its peer port.

use kv_repl::transport::tls::TlsControl;
use serde::{Deserialize, Serialize};

/// How a node protects its connections with other nodes, in
/// [`NodeStatus::peer_protection`](crate::monitor::status::NodeStatus::peer_protection).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PeerProtection {
    /// The connections are neither authenticated nor encrypted.
    Open,
    /// The node has a key or a certificate, but also talks to peers that have none.
    Transition,
    /// Every peer must have the cluster key.
    Key,
    /// Every peer must have a certificate of the cluster's CA.
    Certificates,
    /// The node has no key and is alone. It talks only to peers on its own machine, and to none if
    /// its clients need a password.
    Local,
    /// A node of a later release has reported a value that this one does not know.
    #[serde(other)]
    Unknown,
}

impl PeerProtection {
    /// Whether any machine that reaches the peer port can impersonate a node.
    pub fn is_open(self) -> bool {
        matches!(self, PeerProtection::Open | PeerProtection::Transition)
    }
}

/// What the server knows of the transport between the nodes.
#[derive(Clone, Debug)]
pub enum PeerSecurity {
    /// The transport belongs to a program that embeds the server.
    Unreported,
    Plain,
    /// Plain, and closed to other machines.
    Local,
    Tls(TlsControl),
}

impl PeerSecurity {
    pub(crate) fn protection(&self) -> Option<PeerProtection> {
        Some(match self {
            PeerSecurity::Unreported => return None,
            PeerSecurity::Plain => PeerProtection::Open,
            PeerSecurity::Local => PeerProtection::Local,
            PeerSecurity::Tls(tls) if tls.is_in_transition() => PeerProtection::Transition,
            PeerSecurity::Tls(tls) if tls.key_fingerprints().is_empty() => PeerProtection::Certificates,
            PeerSecurity::Tls(_) => PeerProtection::Key,
        })
    }

    pub(crate) fn key_fingerprints(&self) -> Vec<String> {
        match self {
            PeerSecurity::Tls(tls) => tls.key_fingerprints(),
            PeerSecurity::Unreported | PeerSecurity::Plain | PeerSecurity::Local => Vec::new(),
        }
    }
}
