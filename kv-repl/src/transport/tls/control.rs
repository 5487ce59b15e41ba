//! What a TLS transport accepts now, and which connections a change of that closes.
//!
//! Each connection has a permit, which records why the connection was allowed. One lock covers both
//! granting a permit and changing the rules. So a handshake that began before a change is either
//! refused when it ends, or has its permit revoked.

use std::fmt;
use std::io;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustls::{CommonState, RootCertStore};
use tokio_rustls::TlsConnector;

use super::acceptor::Acceptor;
use super::config::{client_config, read_authorities, refused};
use super::key::{ClusterKeys, RawKey};
use super::stream::{Permit, revoked};
use super::{TlsError, TlsFiles, pinned};

/// Rotates the keys of a [`Tls`](super::Tls), and ends its transition, while a node uses it. See
/// the [guide](crate::guides::security).
///
/// ```
/// use kv_repl::transport::{memory::MemoryNetwork, tls::{ClusterKeys, Tls}};
///
/// let keys = ClusterKeys::parse(ClusterKeys::generate()?.as_bytes())?;
/// let transport = Tls::with_keys(MemoryNetwork::new().transport("a"), &keys)?.in_transition();
/// let control = transport.control();
/// control.end_transition();
/// assert!(!control.is_in_transition());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct TlsControl(Arc<Mutex<State>>);

struct State {
    credentials: Arc<Credentials>,
    is_in_transition: bool,
    /// The permits of all connections, including some that have ended.
    permits: Vec<(Basis, Weak<Permit>)>,
}

/// How a node authenticates itself and its peers.
pub(super) struct Credentials {
    pub(super) acceptor: Acceptor,
    pub(super) connector: TlsConnector,
    /// `None` with certificates.
    pub(super) keys: Option<ClusterKeys>,
    /// Empty with keys.
    pub(super) authorities: Arc<RootCertStore>,
}

/// What a connection relies on.
pub(super) enum Basis {
    /// The connection is plain.
    Transition,
    /// The authorities that were trusted during the handshake.
    Certificates(Arc<RootCertStore>),
    /// The keys that the two ends have presented.
    Keys([RawKey; 2]),
}

impl TlsControl {
    /// Uses these keys from now on, and closes each connection on which either end has presented
    /// another key or a certificate. The nodes connect again at once.
    ///
    /// # Errors
    ///
    /// The installed crypto provider lacks TLS 1.3. Nothing has changed then.
    pub fn replace_keys(&self, keys: &ClusterKeys) -> Result<(), TlsError> {
        self.replace(Credentials::of_keys(keys)?);
        Ok(())
    }

    /// The [fingerprints](ClusterKeys::fingerprints) of the keys in use; empty with certificates.
    pub fn key_fingerprints(&self) -> Vec<String> {
        self.credentials().keys.as_ref().map(ClusterKeys::fingerprints).unwrap_or_default()
    }

    /// Whether plain connections are allowed.
    pub fn is_in_transition(&self) -> bool {
        self.0.lock().is_in_transition
    }

    /// Closes all plain connections. The transport neither accepts nor opens any afterwards.
    pub fn end_transition(&self) {
        let mut state = self.0.lock();
        state.is_in_transition = false;
        state.revoke_disallowed();
    }

    pub(super) fn new(credentials: Credentials) -> TlsControl {
        let state = State { credentials: Arc::new(credentials), is_in_transition: false, permits: Vec::new() };
        TlsControl(Arc::new(Mutex::new(state)))
    }

    pub(super) fn begin_transition(&self) {
        self.0.lock().is_in_transition = true;
    }

    pub(super) fn credentials(&self) -> Arc<Credentials> {
        self.0.lock().credentials.clone()
    }

    pub(super) fn replace(&self, credentials: Credentials) {
        let mut state = self.0.lock();
        state.credentials = Arc::new(credentials);
        state.revoke_disallowed();
    }

    /// Allows a new connection, unless its basis was removed during the handshake.
    pub(super) fn grant(&self, basis: Basis) -> io::Result<Arc<Permit>> {
        let mut state = self.0.lock();
        if !state.allows(&basis) {
            return Err(revoked());
        }

        // Ended connections are forgotten before the list would grow.
        if state.permits.len() == state.permits.capacity() {
            state.permits.retain(|(_, permit)| permit.strong_count() > 0);
        }
        let permit = Arc::default();
        state.permits.push((basis, Arc::downgrade(&permit)));
        Ok(permit)
    }
}

impl fmt::Debug for TlsControl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsControl").finish_non_exhaustive()
    }
}

impl State {
    fn allows(&self, basis: &Basis) -> bool {
        match (basis, &self.credentials.keys) {
            (Basis::Transition, _) => self.is_in_transition,
            // Any of them may have issued the peer's certificate.
            (Basis::Certificates(trusted), _) => {
                trusted.roots.iter().all(|authority| self.credentials.authorities.roots.contains(authority))
            }
            (Basis::Keys(presented), Some(keys)) => presented.iter().all(|key| keys.accepted.contains(key)),
            (Basis::Keys(_), None) => false,
        }
    }

    fn revoke_disallowed(&self) {
        for (basis, permit) in &self.permits {
            if !self.allows(basis)
                && let Some(permit) = permit.upgrade()
            {
                permit.revoke();
            }
        }
    }
}

impl Credentials {
    pub(super) fn of_files(files: &TlsFiles<'_>) -> Result<Credentials, TlsError> {
        let client = client_config(files.authorities, Some((files.certificates, files.key)))?;
        let acceptor = Acceptor::new(files.certificates, files.key, Some(files.authorities))?;
        let authorities = read_authorities(files.authorities)?.roots;
        Ok(Credentials { acceptor, connector: Arc::new(client).into(), keys: None, authorities })
    }

    pub(super) fn of_keys(keys: &ClusterKeys) -> Result<Credentials, TlsError> {
        let client = pinned::client_config(keys).map_err(refused)?;
        let acceptor = Acceptor::configured_by(|provider| pinned::server_config(provider, keys)).map_err(refused)?;
        let authorities = Arc::new(RootCertStore::empty());
        Ok(Credentials { acceptor, connector: Arc::new(client).into(), keys: Some(keys.clone()), authorities })
    }

    /// The basis of a connection that has completed its handshake with these credentials.
    pub(super) fn basis_of(&self, connection: &CommonState) -> io::Result<Basis> {
        match (&self.keys, connection.peer_certificates()) {
            (None, _) => Ok(Basis::Certificates(Arc::clone(&self.authorities))),
            (Some(keys), Some([of_peer])) => Ok(Basis::Keys([keys.accepted[0].clone(), of_peer.clone()])),
            (Some(_), _) => Err(io::Error::new(io::ErrorKind::InvalidData, rustls::Error::NoCertificatesPresented)),
        }
    }
}
