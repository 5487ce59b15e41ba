//! TLS uses the crypto provider of the program. A process can install only one, so this is the only
//! test here that does.

use std::sync::Arc;

use kv_repl::unstable::tls::{client_config, server_config};
use rustls::CipherSuite;
use rustls::crypto::CryptoProvider;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::documents::Result;

const UNUSUAL_SUITE: CipherSuite = CipherSuite::TLS13_CHACHA20_POLY1305_SHA256;

#[tokio::test]
async fn both_ends_use_the_installed_provider_and_work_without_one() -> Result {
    let own = rcgen::generate_simple_self_signed(["db1".to_owned()])?;
    let certificate = own.cert.pem();
    let key = own.signing_key.serialize_pem();
    let server = || server_config(certificate.as_bytes(), key.as_bytes(), None).map(Arc::new);
    let client = || client_config(certificate.as_bytes(), None).map(Arc::new);
    let early_server = server()?;
    let early_client = client()?;

    let mut provider = CryptoProvider::clone(early_client.crypto_provider());
    provider.cipher_suites.retain(|suite| suite.suite() == UNUSUAL_SUITE);
    provider.install_default().expect("the library has installed none");

    for (server, client, is_unusual) in [
        (early_server.clone(), early_client.clone(), false),
        (server()?, early_client, true),
        (early_server, client()?, true),
    ] {
        let (near, far) = tokio::io::duplex(1 << 16);
        let connecting = TlsConnector::from(client).connect("db1".try_into()?, near);
        let (stream, _) = tokio::try_join!(connecting, TlsAcceptor::from(server).accept(far))?;
        let suite = stream.get_ref().1.negotiated_cipher_suite().expect("the handshake is done");
        assert_eq!(suite.suite() == UNUSUAL_SUITE, is_unusual);
    }
    Ok(())
}
