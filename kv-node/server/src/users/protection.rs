//! Protected mode: as long as anyone may log in without a password, only clients of the node's own
//! machine are served. Others get an error that says what to do, and their connection ends.
//!
//! It is a setting of the cluster. Until it is set, the mark in the bootstrap record decides. So
//! all nodes know it from the first entry on, and clusters of earlier releases go on as before.
//!
//! ```text
//! the node                     a client from another machine
//! has no state yet             may ask how the node is, and nothing else
//! has a state, maybe an old    the same, until the first other request: that waits for news
//! knows that the mode is off   is served
//! knows that the mode is on    is refused
//! ```
//!
//! The mark replaces 8 of the 32 random bytes of the record's secret
//! (`ReplicaConfig::founding_mark`). The rest is plenty to keep clients from constructing hash
//! collisions. A restored cluster gets the mark, and a recovered one keeps that of the old cluster.
//!
//! | instead | why not |
//! |---|---|
//! | the founders write the setting once there is a leader | until then, and after a power loss before it, a new cluster would look like an old one |
//! | a new field in the bootstrap record | earlier releases reject the record, so no node could be downgraded |
//! | a file in the data directory | a joining node does not have it |

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kv_store::Op;
use tokio::time::timeout;
use tracing::{debug, warn};

use super::Access;
use crate::users::tls::client_tls::ClientTls;

/// The name of the setting, for `CONFIG` and in the store.
pub const SETTING: &str = "protected-mode";

/// The mark of clusters that begin in protected mode. Clusters without it may have any other bytes.
pub const BOOTSTRAP_MARK: [u8; 8] = *b"kv guard";

/// What a refused client is told.
pub(crate) const REFUSAL: &str = "DENIED this cluster is in protected mode and has no password, so it accepts only \
     local clients, on a loopback address such as 127.0.0.1. To allow remote clients, start the nodes with \
     --password-file, or set a password with ACL SETUSER from a local client. If only trusted machines can reach this \
     port, you can instead run CONFIG SET protected-mode no from a local client";

/// How long a decision waits until the node certainly knows the newest setting.
const NEWEST_WITHIN: Duration = Duration::from_secs(1);

/// What a node knows of protected mode beside its state.
#[derive(Debug, Default)]
pub(crate) struct Protection {
    /// Whether the state has been that of the cluster since the node was started. Before, it may
    /// lack all entries since the last checkpoint.
    has_been_current: AtomicBool,
    /// Whether the log says that clients are refused.
    is_logged: AtomicBool,
}

/// The verdict on a client from another machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Admitted,
    Refused,
    /// The node does not know it yet.
    Undecided,
}

/// Which clients of a node need neither a password nor a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenTo {
    Nobody,
    /// Those on its own machine. Others are refused.
    Loopback,
    Anyone,
}

impl OpenTo {
    /// The name in the status.
    pub(crate) fn name(self) -> &'static str {
        match self {
            OpenTo::Nobody => "nobody",
            OpenTo::Loopback => "loopback",
            OpenTo::Anyone => "anyone",
        }
    }
}

/// Whether a client runs on this machine and has connected to a loopback address.
pub fn is_loopback(client: &SocketAddr) -> bool {
    client.ip().to_canonical().is_loopback()
}

pub(crate) fn yes_or_no(is_on: bool) -> &'static str {
    if is_on { "yes" } else { "no" }
}

/// The op that sets the mode.
pub(crate) fn op(is_on: bool) -> Op<'static> {
    Op::SetSetting { name: SETTING.as_bytes(), value: Some(yes_or_no(is_on).as_bytes()), is_rule: false }
}

impl Access {
    /// Whether protected mode is on, as far as this node knows; `None` while it has no state.
    pub(crate) fn protected_mode(&self) -> Option<bool> {
        let mark = self.replication.backend.founding_mark()?;
        let is_on = self.replication.backend.with_state(|view| Some(&view.setting(SETTING.as_bytes())?[..] != b"no"));
        Some(is_on.unwrap_or(mark == BOOTSTRAP_MARK))
    }

    /// Whether every client needs a password or a certificate, whatever the state of the cluster
    /// is.
    pub fn always_authenticates(&self) -> bool {
        self.passwords.is_some() || self.tls.as_ref().is_some_and(ClientTls::authenticates_all)
    }

    /// Which clients need neither a password nor a certificate, as far as this node knows; `None`
    /// while it has no state.
    pub fn open_to(&self) -> Option<OpenTo> {
        if self.always_authenticates() {
            return Some(OpenTo::Nobody);
        }
        Some(match self.protected_mode()? {
            _ if !self.accepts_anyone(&self.reload_rules()) => OpenTo::Nobody,
            true => OpenTo::Loopback,
            false => OpenTo::Anyone,
        })
    }

    /// Decides about a client from another machine that has connected. Waits only if the answer may
    /// be no.
    pub(crate) async fn admit(&self) -> Admission {
        match self.open_to() {
            Some(OpenTo::Loopback) => self.admit_for_certain().await,
            Some(_) if self.protection.has_been_current.load(Relaxed) => Admission::Admitted,
            _ => Admission::Undecided,
        }
    }

    /// The same for a request that needs more than the node itself. Makes sure that the state is
    /// recent, if that is possible within a moment. Without a leader, what this node knows decides.
    pub async fn admit_for_certain(&self) -> Admission {
        let barrier = self.replication.backend.barrier();
        let is_current = match self.replication.backend.founding_mark() {
            Some(_) => matches!(timeout(NEWEST_WITHIN, barrier).await, Ok(Ok(_))),
            // Waits as long as the request itself would.
            None => barrier.await.is_ok(),
        };
        if is_current {
            self.protection.has_been_current.store(true, Relaxed);
        }
        match self.open_to() {
            Some(OpenTo::Loopback) => Admission::Refused,
            Some(_) => Admission::Admitted,
            None => Admission::Undecided,
        }
    }

    /// Logs that a client was refused.
    pub(crate) fn log_refused(&self, client: &str) {
        if self.protection.is_logged.swap(true, Relaxed) {
            debug!(client, "refused a client: the cluster is in protected mode");
        } else {
            warn!(
                client,
                "refused a client from another machine: the cluster is in protected mode and has no password; further \
                 refusals are logged at debug level (see docs/security.md)"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_this_machine_are_loopback_in_each_form() {
        for (address, expected) in [
            ("127.0.0.1:1", true),
            ("127.8.9.10:1", true),
            ("[::1]:1", true),
            ("[::ffff:127.0.0.1]:1", true),
            ("[::ffff:10.0.0.1]:1", false),
            ("10.0.0.1:1", false),
            ("0.0.0.0:1", false),
            ("[::]:1", false),
            ("[fe80::1]:1", false),
        ] {
            assert_eq!(is_loopback(&address.parse().unwrap()), expected, "{address}");
        }
    }
}
