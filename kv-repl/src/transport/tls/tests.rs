//! Cluster keys and the transition, on a network in memory. The clock moves only while all tasks
//! wait, so a timeout means that nothing more can happen.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::{ResolvesClientCert, Resumption};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, HandshakeKind, SignatureScheme};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;

use super::*;
use crate::transport::memory::{Memory, MemoryNetwork};
use crate::transport::mismatch::Mismatch;
use crate::transport::shared::SharedPort;

const PATIENCE: Duration = Duration::from_secs(60);

/// A file with one key for each hexadecimal digit.
fn keys(digits: &str) -> ClusterKeys {
    let file: String = digits.chars().map(|digit| digit.to_string().repeat(64) + "\n").collect();
    ClusterKeys::parse(file.as_bytes()).unwrap()
}

fn plain_pair() -> (Memory, Memory) {
    let network = MemoryNetwork::new();
    (network.transport("near"), network.transport("far"))
}

fn keyed(inner: Memory, digits: &str) -> Tls<Memory> {
    Tls::with_keys(inner, &keys(digits)).unwrap()
}

fn keyed_pair(near: &ClusterKeys, far: &ClusterKeys) -> (Tls<Memory>, Tls<Memory>) {
    let inner = plain_pair();
    (Tls::with_keys(inner.0, near).unwrap(), Tls::with_keys(inner.1, far).unwrap())
}

fn certified(inner: Memory) -> Tls<Memory> {
    let own = rcgen::generate_simple_self_signed(["far".to_owned()]).unwrap();
    let (certificate, key) = (own.cert.pem(), own.signing_key.serialize_pem());
    Tls::new(inner, &TlsFiles::new(certificate.as_bytes(), key.as_bytes(), certificate.as_bytes())).unwrap()
}

fn change_client(transport: &Tls<Memory>, change: impl FnOnce(&mut ClientConfig)) {
    let keys = transport.control.credentials().keys.clone().unwrap();
    let mut config = pinned::client_config(&keys).unwrap();
    change(&mut config);
    let connector = Arc::new(config).into();
    transport.control.replace(Credentials { connector, ..Credentials::of_keys(&keys).unwrap() });
}

/// Connects, and sends a word each way. The far end closes connections that begin otherwise.
async fn talk<A: Transport, B: Transport>(near: &A, far: &B) -> io::Result<(A::Stream, B::Stream)> {
    let dialing = async {
        let mut stream = near.connect("far").await?;
        // A refusal may overtake the word. The read then has the reason.
        let _ = stream.write_u64(7).await;
        let _ = stream.flush().await;
        if stream.read_u64().await? == 8 { Ok(stream) } else { Err(io::Error::other("another answer")) }
    };
    let accepting = async {
        loop {
            let mut stream = far.accept().await.unwrap();
            if stream.read_u64().await.is_ok_and(|word| word == 7) {
                stream.write_u64(8).await.unwrap();
                stream.flush().await.unwrap();
                return stream;
            }
        }
    };

    let (dialed, accepted) = tokio::join!(dialing, timeout(PATIENCE, accepting));
    assert_eq!(dialed.is_ok(), accepted.is_ok(), "the word arrives only if the dialing end succeeds");
    Ok((dialed?, accepted?))
}

async fn mismatch(near: &impl Transport, far: &impl Transport) -> Option<Mismatch> {
    let error = talk(near, far).await.err()?;
    Some(Mismatch::of(&error).unwrap_or_else(|| panic!("an unnamed error: {error}")))
}

#[tokio::test(start_paused = true)]
async fn nodes_talk_if_each_has_the_first_key_of_the_other() {
    let files = ["a", "ab", "ba", "b", "ca"];
    for of_near in files {
        for of_far in files {
            let fit = of_near.contains(&of_far[..1]) && of_far.contains(&of_near[..1]);
            let expected = (!fit).then_some(Mismatch::OtherKey);
            let (near, far) = keyed_pair(&keys(of_near), &keys(of_far));
            assert_eq!(mismatch(&near, &far).await, expected, "{of_near} dials {of_far}");
            assert_eq!(mismatch(&near.in_transition(), &far.in_transition()).await, expected, "in transition");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_public_key_is_not_enough_at_either_end() {
    let genuine = keys("a");
    let presented = Arc::new(CertifiedKey::new(genuine.accepted.clone(), keys("b").presented.key.clone()));
    let forged = ClusterKeys { presented, ..genuine.clone() };

    for (near, far) in [keyed_pair(&genuine, &forged), keyed_pair(&forged, &genuine)] {
        assert!(talk(&near, &far).await.is_err());
    }
}

/// The callers trust the node, so only the node's own checks keep them out.
#[tokio::test(start_paused = true)]
async fn a_caller_that_presents_no_key_is_refused() {
    #[derive(Debug)]
    struct NoKey {
        is_raw: bool,
    }

    impl ResolvesClientCert for NoKey {
        fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
            None
        }

        fn only_raw_public_keys(&self) -> bool {
            self.is_raw
        }

        fn has_certs(&self) -> bool {
            false
        }
    }

    for is_raw in [false, true] {
        let (near, far) = keyed_pair(&keys("a"), &keys("a"));
        change_client(&near, |config| config.client_auth_cert_resolver = Arc::new(NoKey { is_raw }));
        assert!(talk(&near, &far).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn no_session_is_resumed_even_if_the_peer_would() {
    let (near, far) = keyed_pair(&keys("a"), &keys("a"));
    change_client(&near, |config| config.resumption = Resumption::default());

    for _ in 0..2 {
        let Either::Left(stream) = talk(&near, &far).await.unwrap().1.io else { panic!("it is plain") };
        assert_eq!(stream.get_ref().1.handshake_kind(), Some(HandshakeKind::Full));
    }
}

#[tokio::test(start_paused = true)]
async fn removing_a_key_wakes_and_fails_only_the_connections_that_relied_on_it() {
    for (of_near, of_far, survives) in [("ab", "ba", false), ("ba", "ab", false), ("ba", "ba", true)] {
        let (near, far) = keyed_pair(&keys(of_near), &keys(of_far));
        let (_unread, accepted) = talk(&near, &far).await.unwrap();
        let (mut reader, mut writer) = tokio::io::split(accepted);
        let reading = tokio::spawn(async move { reader.read_u8().await.map(drop) });
        let writing =
            tokio::spawn(async move { tokio::io::copy(&mut tokio::io::repeat(0), &mut writer).await.map(drop) });
        far.control().replace_keys(&keys("ba")).unwrap();
        sleep(PATIENCE).await;
        assert!(!reading.is_finished() && !writing.is_finished(), "a swap closes nothing");

        far.control().replace_keys(&keys("b")).unwrap();
        sleep(PATIENCE).await;
        assert_eq!([reading.is_finished(), writing.is_finished()], [!survives; 2], "{of_near} dials {of_far}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_handshake_fails_if_its_key_is_removed_meanwhile() {
    let (near, far) = keyed_pair(&keys("a"), &keys("a"));
    let mut dialing = std::pin::pin!(near.connect("far"));
    assert!(timeout(Duration::from_secs(1), &mut dialing).await.is_err(), "it waits for the answer");

    near.control().replace_keys(&keys("b")).unwrap();
    let (dialed, _) = tokio::join!(dialing, timeout(PATIENCE, far.accept()));
    assert_eq!(dialed.map(drop).unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
}

#[tokio::test(start_paused = true)]
async fn plain_connections_last_as_long_as_the_transition() {
    for protect in [certified, |inner| keyed(inner, "a")] {
        let (near, plain_far) = plain_pair();
        let (plain_near, far) = plain_pair();
        let [near, far] = [near, far].map(|inner| protect(inner).in_transition());
        let (mut dialed, _open) = talk(&near, &plain_far).await.unwrap();
        let (mut sender, mut accepted) = talk(&plain_near, &far).await.unwrap();
        sender.write_u8(1).await.unwrap();

        near.control().end_transition();
        far.control().end_transition();
        assert!(dialed.write_u8(1).await.is_err());
        assert!(accepted.read_u8().await.is_err());
        assert!(talk(&near, &plain_far).await.is_err());
        assert!(talk(&plain_near, &far).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn two_nodes_in_transition_use_tls_and_stay_connected_after_it() {
    let (near, far) = keyed_pair(&keys("a"), &keys("a"));
    let [near, far] = [near, far].map(Tls::in_transition);
    let (mut dialed, _open) = talk(&near, &far).await.unwrap();

    near.control().end_transition();
    dialed.write_u8(1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_shared_port_without_tls_is_named_in_both_directions() {
    let (near, far) = plain_pair();
    assert_eq!(mismatch(&keyed(near, "a"), &SharedPort::new(far).group(1)).await, Some(Mismatch::AcceptorIsPlain));
    let (near, far) = plain_pair();
    assert_eq!(mismatch(&SharedPort::new(near).group(1), &keyed(far, "a")).await, Some(Mismatch::DialerIsPlain));
}
