//! Verifies certificates with webpki, and accepts two more kinds that `openssl` makes by default.
//!
//! - **A trusted authority's own certificate.** `openssl req -x509` marks it as a CA, and webpki
//!   refuses a CA as an end entity. Its holder could issue any certificate, so it gains nothing.
//! - **A client certificate of version 1** that a trusted authority has signed directly. It has no
//!   extensions, so there is nothing to check but its validity period and the signature.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use super::certificate::{Certificate, PublicKey};

const SERVER_OF_VERSION_1: &str = "the server's certificate is of version 1, which has no host names; issue it again \
     with `openssl x509 -req -extfile <(echo subjectAltName=DNS:HOST) ...`";

/// The trusted authorities.
#[derive(Debug)]
pub(super) struct Authorities {
    pub(super) certificates: Vec<CertificateDer<'static>>,
    pub(super) roots: Arc<RootCertStore>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

/// A verifier of webpki, with the exceptions of this file.
#[derive(Debug)]
pub(super) struct Verifier<V: ?Sized> {
    pub(super) webpki: Arc<V>,
    pub(super) authorities: Authorities,
}

impl Authorities {
    /// Decides about a certificate that webpki has refused.
    fn accept_own(&self, der: &CertificateDer<'_>, now: UnixTime, refusal: Error) -> Result<(), Error> {
        match Certificate::parse(der) {
            Some(own) if self.certificates.iter().any(|trusted| trusted[..] == der[..]) => own.check_validity(now),
            // webpki would only say that it is a CA.
            Some(other) if other.issuer == other.subject && is_unexplained(&refusal) => {
                Err(CertificateError::UnknownIssuer.into())
            }
            _ => Err(refusal),
        }
    }

    fn accept_version_1(&self, certificate: &Certificate<'_>, now: UnixTime) -> Result<(), Error> {
        certificate.check_validity(now)?;
        let algorithms = self.algorithms.all.iter().copied();
        let algorithms = algorithms.filter(|one| one.signature_alg_id().as_ref() == certificate.signature_algorithm);
        // Name constraints are not checked here, so an authority that has some does not count.
        let roots = self.roots.roots.iter();
        let issuers = roots.filter(|root| root.subject[..] == *certificate.issuer && root.name_constraints.is_none());
        let mut keys = issuers.filter_map(|issuer| PublicKey::parse(&issuer.subject_public_key_info));
        let is_signed = keys.any(|key| has_signed(key, algorithms.clone(), certificate.signed, certificate.signature));
        if is_signed { Ok(()) } else { Err(CertificateError::UnknownIssuer.into()) }
    }

    /// Checks that the client of a TLS 1.2 handshake has the key of its certificate.
    fn verify_handshake(
        &self,
        key: PublicKey<'_>,
        message: &[u8],
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let of_scheme = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let algorithms = of_scheme.flat_map(|(_, algorithms)| algorithms.iter().copied());
        let is_signed = has_signed(key, algorithms, message, signature.signature());
        if is_signed { Ok(HandshakeSignatureValid::assertion()) } else { Err(CertificateError::BadSignature.into()) }
    }
}

pub(super) fn has_signed(
    key: PublicKey<'_>,
    algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let mut of_key = algorithms.filter(|one| one.public_key_alg_id().as_ref() == key.algorithm);
    of_key.any(|one| one.verify_signature(key.bytes, message, signature).is_ok())
}

fn is_unexplained(refusal: &Error) -> bool {
    matches!(refusal, Error::InvalidCertificate(CertificateError::Other(_)))
}

fn version_1(der: &[u8]) -> Option<Certificate<'_>> {
    Certificate::parse(der).filter(|certificate| certificate.is_version_1)
}

impl ClientCertVerifier for Verifier<dyn ClientCertVerifier> {
    fn client_auth_mandatory(&self) -> bool {
        self.webpki.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.webpki.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let accepted = match version_1(own) {
            Some(certificate) => self.authorities.accept_version_1(&certificate, now),
            None => self.webpki.verify_client_cert(own, intermediates, now).map(drop),
        };
        accepted.or_else(|refusal| self.authorities.accept_own(own, now, refusal))?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match version_1(own) {
            Some(certificate) => self.authorities.verify_handshake(certificate.key, message, signature),
            None => self.webpki.verify_tls12_signature(message, own, signature),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = version_1(own) else {
            return self.webpki.verify_tls13_signature(message, own, signature);
        };
        let key = SubjectPublicKeyInfoDer::from(certificate.key_der);
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.authorities.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

impl ServerCertVerifier for Verifier<WebPkiServerVerifier> {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.webpki.verify_server_cert(own, intermediates, host, ocsp, now).or_else(|refusal| {
            if version_1(own).is_some() {
                return Err(Error::General(SERVER_OF_VERSION_1.to_owned()));
            }
            self.authorities.accept_own(own, now, refusal)?;
            verify_server_name(&ParsedCertificate::try_from(own)?, host)?;
            Ok(ServerCertVerified::assertion())
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls12_signature(message, own, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls13_signature(message, own, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}
