//! Makes configurations of rustls from PEM files.

use std::error::Error;
use std::sync::Arc;

use crate::text::{self, TextError};
use rustls::client::WebPkiServerVerifier;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use super::TlsError;
use super::certificate::{Certificate, CertificateInfo, PublicKey};
use super::verify::{Authorities, Verifier, has_signed};

const KEY_TYPES: &str = "Supported are RSA with 2048 to 4096 bits, P-256, P-384 and Ed25519, but not P-521 or RSA-PSS. \
     Make a key with `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out new.key`, and a certificate \
     for it";

/// The configuration of a server that shows these certificates. With `authorities`, clients must
/// show a certificate that one of them has issued. All in PEM.
///
/// ```
/// use kv_repl::unstable::tls::server_config;
///
/// let own = rcgen::generate_simple_self_signed(["db1".to_owned()])?;
/// let (certificates, key) = (own.cert.pem(), own.signing_key.serialize_pem());
/// assert!(server_config(certificates.as_bytes(), key.as_bytes(), None).is_ok());
/// # Ok::<(), rcgen::Error>(())
/// ```
///
/// # Errors
///
/// The certificates or the key cannot be used, or there is no authority in `authorities`.
pub fn server_config(certificates: &[u8], key: &[u8], authorities: Option<&[u8]>) -> Result<ServerConfig, TlsError> {
    server_config_with(provider(), certificates, key, authorities, ClientCertificate::Required)
}

/// Whether a server with authorities completes the handshake of a client without a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientCertificate {
    Required,
    Optional,
}

pub(super) fn server_config_with(
    provider: Arc<CryptoProvider>,
    certificates: &[u8],
    key: &[u8],
    authorities: Option<&[u8]>,
    client_certificate: ClientCertificate,
) -> Result<ServerConfig, TlsError> {
    let builder =
        ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions().map_err(refused)?;
    let builder = match authorities {
        Some(authorities) => {
            let authorities = read_authorities(authorities)?;
            let mut webpki = WebPkiClientVerifier::builder_with_provider(authorities.roots.clone(), provider);
            if client_certificate == ClientCertificate::Optional {
                webpki = webpki.allow_unauthenticated();
            }
            let webpki = webpki.build().map_err(refused)?;
            builder.with_client_cert_verifier(Arc::new(Verifier { webpki, authorities }))
        }
        None => builder.with_no_client_auth(),
    };
    Ok(builder.with_cert_resolver(read_own(certificates, key)?))
}

/// The configuration of a client that trusts servers with a certificate of these authorities. `own`
/// is the certificate that the client shows, and its key. All in PEM.
///
/// ```
/// use kv_repl::unstable::tls::client_config;
///
/// let authority = rcgen::generate_simple_self_signed(["db1".to_owned()])?.cert.pem();
/// assert!(client_config(authority.as_bytes(), None).is_ok());
/// # Ok::<(), rcgen::Error>(())
/// ```
///
/// # Errors
///
/// The certificate or the key cannot be used, or there is no authority in `authorities`.
pub fn client_config(authorities: &[u8], own: Option<(&[u8], &[u8])>) -> Result<ClientConfig, TlsError> {
    let authorities = read_authorities(authorities)?;
    let webpki = WebPkiServerVerifier::builder_with_provider(authorities.roots.clone(), provider()).build();
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(refused)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { webpki: webpki.map_err(refused)?, authorities }));
    match own {
        Some((certificates, key)) => Ok(builder.with_client_cert_resolver(read_own(certificates, key)?)),
        None => Ok(builder.with_no_client_auth()),
    }
}

/// Describes the first certificate of a PEM file. See [`CertificateInfo`] for an example.
///
/// # Errors
///
/// The file has no certificate, or a malformed one.
pub fn describe(certificates: &[u8]) -> Result<CertificateInfo, TlsError> {
    Ok(parse(&read_chain(certificates)?[0])?.info)
}

/// Describes the first certificate of a PEM file, then its issuer, the issuer of that, and so on.
/// Issuers are looked for in the rest of the file and in `authorities`. Of several certificates for
/// one issuer, the one that expires last counts.
///
/// ```
/// use kv_repl::unstable::tls::describe_chain;
///
/// let pem = rcgen::generate_simple_self_signed(["db1".to_owned()])?.cert.pem();
/// let end = describe_chain(pem.as_bytes(), None)?.iter().map(|one| one.not_after).min();
/// assert!(end > Some(std::time::SystemTime::now()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
///
/// A file is not in PEM format, or the first certificate is missing or malformed.
pub fn describe_chain(certificates: &[u8], authorities: Option<&[u8]>) -> Result<Vec<CertificateInfo>, TlsError> {
    let mut all = read_chain(certificates)?;
    all.extend(read_certificates("authorities", authorities.unwrap_or_default())?);
    let mut last = parse(&all[0])?;
    let mut others: Vec<_> = all[1..].iter().filter_map(|der| Certificate::parse(der)).collect();

    let mut chain = vec![last.info];
    while !has_issued(&last, &last) {
        let issuers = others.iter().enumerate().filter(|(_, other)| has_issued(other, &last));
        let Some((place, _)) = issuers.max_by_key(|(_, issuer)| issuer.info.not_after) else { break };
        last = others.swap_remove(place);
        chain.push(last.info);
    }
    Ok(chain)
}

/// The name is not enough: a new CA often has the name of the old one.
fn has_issued(issuer: &Certificate<'_>, certificate: &Certificate<'_>) -> bool {
    let algorithms = provider().signature_verification_algorithms.all.iter().copied();
    let algorithms = algorithms.filter(|one| one.signature_alg_id().as_ref() == certificate.signature_algorithm);
    issuer.subject == certificate.issuer
        && has_signed(issuer.key, algorithms, certificate.signed, certificate.signature)
}

/// The provider that the program has installed, or else ring. This installs none, so that the
/// program can still do so.
pub(super) fn provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default().map_or_else(|| Arc::new(default_provider()), Arc::clone)
}

/// The algorithms of ring, with the cheapest key exchange first. A client computes a key share for
/// its first group, and one for P-384 makes a handshake several times as costly.
pub fn default_provider() -> CryptoProvider {
    #[expect(deprecated, reason = "the provider with post-quantum key exchange takes minutes and more tools to build")]
    let provider = rustls::crypto::ring::default_provider();
    CryptoProvider { kx_groups: vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1], ..provider }
}

pub(super) fn refused(error: impl Error) -> TlsError {
    TlsError::Refused(error.to_string())
}

fn parse(der: &[u8]) -> Result<Certificate<'_>, TlsError> {
    Certificate::parse(der).ok_or_else(|| TlsError::Refused("certificates: the first one is malformed".to_owned()))
}

pub(super) fn read_authorities(pem: &[u8]) -> Result<Authorities, TlsError> {
    let certificates = read_certificates("authorities", pem)?;
    let mut roots = RootCertStore::empty();
    for authority in &certificates {
        roots.add(authority.clone()).map_err(refused)?;
    }
    if roots.is_empty() {
        return Err(TlsError::NoAuthority);
    }
    let algorithms = provider().signature_verification_algorithms;
    let mut keys = roots.roots.iter().filter_map(|root| PublicKey::parse(&root.subject_public_key_info));
    if !keys.any(|key| algorithms.all.iter().any(|one| one.public_key_alg_id().as_ref() == key.algorithm)) {
        return Err(TlsError::Refused(format!("authorities: the CA's key is of an unsupported type. {KEY_TYPES}")));
    }
    Ok(Authorities { certificates, roots: Arc::new(roots), algorithms })
}

/// A chain with its key. rustls would compare them too, but refuses certificates of version 1.
fn read_own(certificates: &[u8], key: &[u8]) -> Result<Arc<SingleCertAndKey>, TlsError> {
    let chain = read_chain(certificates)?;
    let key = read_key(key)?;
    let unsupported = |_| TlsError::Refused(format!("key: it is of an unsupported type. {KEY_TYPES}"));
    let key = provider().key_provider.load_private_key(key).map_err(unsupported)?;
    let expected = parse(&chain[0])?.key_der;
    if key.public_key().is_some_and(|public| public[..] != *expected) {
        return Err(TlsError::Refused("key: it does not match the first certificate".to_owned()));
    }
    Ok(Arc::new(CertifiedKey::new(chain, key).into()))
}

fn read_chain(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let what = "certificates";
    let chain = read_certificates(what, file)?;
    if chain.is_empty() { Err(TlsError::Pem { what, source: pem::Error::NoItemsFound }) } else { Ok(chain) }
}

fn read_certificates(what: &'static str, file: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let pem = normalize(what, file)?;
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|source| TlsError::Pem { what, source })
}

fn read_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    let pem = normalize("key", file)?;
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|source| {
        if pem.contains("BEGIN ENCRYPTED PRIVATE KEY") || pem.contains("Proc-Type: 4,ENCRYPTED") {
            TlsError::Refused(
                "key: it is encrypted; remove its passphrase with `openssl pkey -in FILE -out plain.key`".into(),
            )
        } else {
            TlsError::Pem { what: "key", source }
        }
    })
}

/// PEM in the form that rustls reads. It would silently skip a section whose first line is
/// indented, has a byte order mark, or continues the last line of the section before it.
fn normalize(what: &str, file: &[u8]) -> Result<String, TlsError> {
    // Programs in C may write the terminator of their string, too.
    let unterminated = file.strip_suffix(b"\0").unwrap_or(file);
    let text = text::decode(file).or_else(|error| text::decode(unterminated).map_err(|_| error));
    let text = text.map_err(|error| match (error, file) {
        (TextError::Nul { .. }, [0x30, 0x80..=0x84, ..]) => {
            TlsError::Refused(format!("{what}: the file is DER or PKCS #12; convert it to PEM with `openssl`"))
        }
        _ => TlsError::Refused(format!("{what}: {error}")),
    })?;
    let text = String::from_utf8_lossy(&text).replace('\u{feff}', "").replace('\u{a0}', " ");
    let text = text.replace("----------BEGIN ", "-----\n-----BEGIN ");
    Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file in the forms in which editors and shells save it.
    fn as_saved(clean: &str) -> Vec<Vec<u8>> {
        let texts = [
            format!("\u{feff}{}", clean.replace('\n', "\r\n")),
            clean.replace('\n', "\r"),
            format!("\n \n  {}", clean.replace('\n', " \t\n\n  ")),
            clean.trim_end().to_owned(),
        ];
        let utf16 = |text: &String, bytes: fn(u16) -> [u8; 2]| {
            format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect()
        };
        let encode = |text| [utf16(&text, u16::to_le_bytes), utf16(&text, u16::to_be_bytes), text.into_bytes()];
        texts.into_iter().flat_map(encode).collect()
    }

    #[test]
    fn a_file_means_the_same_however_it_is_saved() {
        let own = rcgen::generate_simple_self_signed(["db1".to_owned()]).unwrap();
        let der = own.cert.der().clone();
        for file in as_saved(&own.cert.pem()) {
            let chain = read_certificates("certificates", &file.repeat(2));
            assert_eq!(chain.unwrap(), [der.clone(), der.clone()], "{}", file.escape_ascii());
        }
        assert_eq!(read_certificates("certificates", (own.cert.pem() + "\0").as_bytes()).unwrap(), [der]);
        for file in as_saved(&own.signing_key.serialize_pem()) {
            assert_eq!(read_key(&file).unwrap().secret_der(), own.signing_key.serialize_der());
        }
    }

    #[test]
    fn errors_name_the_cause() {
        let own = rcgen::generate_simple_self_signed(["db1".to_owned()]).unwrap();
        let (certificate, key) = (own.cert.pem(), own.signing_key.serialize_pem());
        for (certificate, key, cause) in [
            (own.cert.der().to_vec(), key.clone(), "certificates: the file is DER"),
            (key.clone().into(), key.clone(), "certificates: no items found"),
            (certificate.clone().into(), key.replace("PRIVATE", "ENCRYPTED PRIVATE"), "key: it is encrypted"),
            (certificate.into(), key.replacen('\n', "\n\0", 1), "key: line 2 has a NUL byte"),
        ] {
            let error = server_config(&certificate, key.as_bytes(), None).unwrap_err().to_string();
            assert!(error.starts_with(cause), "{error}");
        }
    }
}
