//! Names the differences between the settings of two nodes that keep them from greeting each other.

use std::error::Error;
use std::io;

use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::request::names_group;

/// The first byte of a TLS record with an alert.
pub(super) const TLS_ALERT: u8 = 21;
/// The first byte of a TLS record with a part of the handshake.
const TLS_HANDSHAKE: u8 = 22;

/// How the two ends of a connection differ. Both ends may log the text, so it names their roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Mismatch {
    /// The accepting node has answered plain text with a TLS alert.
    #[error("TLS mismatch: the accepting node requires a cluster key or a certificate, and the dialing node has none")]
    DialerIsPlain,
    /// The accepting node does not understand the TLS handshake.
    #[error("TLS mismatch: the dialing node uses a cluster key or a certificate, and the accepting node has none")]
    AcceptorIsPlain,
    /// Both nodes use TLS, but share no way to authenticate.
    #[error("TLS mismatch: the handshake failed, as it does if one node has a cluster key and the other a certificate")]
    OtherCredentials,
    /// One node presents a key that the other does not have.
    #[error("cluster key mismatch: the first key of each node must be in the key file of the other")]
    OtherKey,
    /// The dialing node has asked for a group at a port that is not shared.
    #[error("port mismatch: the dialing node belongs to a shard or group, and the accepting node does not")]
    PortIsNotShared,
}

impl Mismatch {
    /// The mismatch that has caused an error of a transport.
    pub fn of(error: &io::Error) -> Option<Mismatch> {
        cause(error).copied()
    }

    /// Checks a new connection for a refusal, without greeting the peer. Never returns if the peer
    /// waits for the greeting.
    ///
    /// # Errors
    ///
    /// The error of the connection, which may be a mismatch.
    pub async fn probe(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        // A node that requires TLS says nothing before it has seen the beginning of a frame.
        stream.write_all(&[64, 0, 0, 0, 0]).await?;
        stream.flush().await?;

        let mut answer = [0; 3];
        stream.read_exact(&mut answer).await?;
        Mismatch::in_greeting(&answer).map_or(Ok(()), |mismatch| Err(mismatch.into()))
    }

    /// The mismatch that shows in bytes that came in place of a greeting.
    pub(crate) fn in_greeting(bytes: &[u8]) -> Option<Mismatch> {
        match bytes {
            [TLS_ALERT, 3, 1..=4, ..] => Some(Mismatch::DialerIsPlain),
            _ if begins_tls(bytes) => Some(Mismatch::AcceptorIsPlain),
            _ if names_group(bytes) => Some(Mismatch::PortIsNotShared),
            _ => None,
        }
    }
}

impl From<Mismatch> for io::Error {
    fn from(mismatch: Mismatch) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, mismatch)
    }
}

/// The peer has accepted a connection, but has closed it or was silent during the TLS handshake.
#[derive(Debug, Error)]
#[error("the peer did not complete the TLS handshake ({0}); it may be busy, or have no cluster key or certificate")]
pub(crate) struct Unanswered(pub io::Error);

impl Unanswered {
    pub(crate) fn is_cause_of(error: &io::Error) -> bool {
        cause::<Unanswered>(error).is_some()
    }
}

/// Whether a connection begins with a TLS handshake. Three bytes decide: a greeting begins with its
/// length, which is so small that its third byte is zero.
pub(super) fn begins_tls(bytes: &[u8]) -> bool {
    matches!(bytes, [TLS_HANDSHAKE, 3, 1..=4, ..])
}

pub(super) fn cause<E: Error + 'static>(error: &io::Error) -> Option<&E> {
    error.get_ref()?.downcast_ref()
}
