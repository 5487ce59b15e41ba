//! Opens one connection of the TLS transport, from either end.
//!
//! | the peer | normally | in transition |
//! |---|---|---|
//! | proves that it has an accepted key or certificate | encrypted | encrypted |
//! | uses TLS with another key or certificate | refused | refused, so that the mistake shows early |
//! | dials without TLS | refused with a TLS alert | plain |
//! | answers without TLS, or closes the connection | refused | dialed again, plain |
//!
//! During the transition, an attacker on the network can force plain connections. It is a setting
//! of the node, and cannot end by itself or through the log: no node knows that all nodes of all
//! shards have the key, and an empty node has no log.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, Error};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::timeout;
use tokio_util::either::Either;

use super::control::{Basis, Credentials, TlsControl};
use super::stream::TlsStream;
use crate::transport::Transport;
use crate::transport::mismatch::{Mismatch, Unanswered, begins_tls, cause};
use crate::transport::shared::Rewound;

/// How long a handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn connect<T: Transport>(
    control: &TlsControl,
    inner: &T,
    address: &str,
) -> io::Result<TlsStream<T::Stream>> {
    let stream = Rewound::new(&[], inner.connect(address).await?);
    let credentials = control.credentials();
    let host = match credentials.keys {
        // A key has no names, so the address may be anything, such as a path.
        Some(_) => ServerName::from(IpAddr::from(Ipv4Addr::UNSPECIFIED)),
        None => ServerName::try_from(host_of(address).to_owned()).map_err(io::Error::other)?,
    };

    let error = match in_time(credentials.connector.connect(host, stream)).await {
        Ok(stream) => return encrypted(control, &credentials, stream.into()),
        Err(error) => name_failure(error),
    };
    if control.is_in_transition() && may_be_plain(&error) {
        return plain(control, Rewound::new(&[], inner.connect(address).await?));
    }
    Err(error)
}

pub(super) async fn accept<S>(control: TlsControl, mut stream: S) -> io::Result<TlsStream<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    in_time(async {
        let mut first = [0; 3];
        stream.read_exact(&mut first).await?;
        let stream = Rewound::new(&first, stream);
        if control.is_in_transition() && !begins_tls(&first) {
            return plain(&control, stream);
        }

        let credentials = control.credentials();
        let stream = credentials.acceptor.clone().accept(stream).await.map_err(|(error, _)| error)?;
        encrypted(&control, &credentials, stream.into())
    })
    .await
}

fn encrypted<S>(
    control: &TlsControl,
    credentials: &Credentials,
    stream: tokio_rustls::TlsStream<Rewound<S>>,
) -> io::Result<TlsStream<S>> {
    let permit = control.grant(credentials.basis_of(stream.get_ref().1)?)?;
    Ok(TlsStream { io: Either::Left(stream), permit })
}

fn plain<S>(control: &TlsControl, stream: Rewound<S>) -> io::Result<TlsStream<S>> {
    Ok(TlsStream { io: Either::Right(stream), permit: control.grant(Basis::Transition)? })
}

/// Says what the failure of a dialed handshake means for the operator.
fn name_failure(error: io::Error) -> io::Error {
    match cause(&error) {
        Some(Error::InvalidMessage(_)) => Mismatch::AcceptorIsPlain.into(),
        Some(Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure)) => Mismatch::OtherKey.into(),
        Some(Error::AlertReceived(AlertDescription::HandshakeFailure)) => Mismatch::OtherCredentials.into(),
        Some(_) => error,
        None => io::Error::new(error.kind(), Unanswered(error)),
    }
}

/// A port without TLS may also close the connection without an answer.
fn may_be_plain(error: &io::Error) -> bool {
    let is_closed = Unanswered::is_cause_of(error) && error.kind() != ErrorKind::TimedOut;
    is_closed || Mismatch::of(error) == Some(Mismatch::AcceptorIsPlain)
}

/// The host in `host:port` or `[host]:port`.
fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

async fn in_time<S>(handshake: impl Future<Output = io::Result<S>>) -> io::Result<S> {
    timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(io::Error::from)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_is_the_address_without_its_port() {
        for (address, host) in
            [("db1.example:7101", "db1.example"), ("10.0.0.1:7101", "10.0.0.1"), ("[::1]:7101", "::1"), ("db1", "db1")]
        {
            assert_eq!(host_of(address), host);
            assert!(ServerName::try_from(host.to_owned()).is_ok());
        }
    }
}
