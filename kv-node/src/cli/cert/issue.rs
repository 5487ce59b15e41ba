//! Makes keys and certificates, and tries them out.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use kv_node_util::hex::hex;
use kv_repl::unstable::tls::{client_config, describe, server_config};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use sha2::{Digest, Sha256};

use crate::cli::handshake::handshake;

/// Most bytes of a host name.
const NAME_BYTES_MAX: usize = 253;
pub(super) const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// How the name of an authority of `kv-node cert` begins.
const TRIAL_TITLE: &str = "kv-node trial authority";
/// How the name of an authority of `kv-node init` begins.
const CLUSTER_TITLE: &str = "kv-node cluster authority";

/// A certificate and its key, in PEM.
pub(super) struct Pair {
    pub(super) certificate: String,
    pub(super) key: String,
}

/// Reads a host name or an IP address; for clap.
pub(super) fn host(text: &str) -> Result<String, String> {
    let text = text.trim().trim_end_matches('.');
    let address = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if let Ok(address) = address.parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    if text.contains([':', '/']) {
        return Err("expected a host name or an IP address, without port or scheme".to_owned());
    }
    if !text.is_ascii() {
        return Err("host names in certificates must be ASCII: use the Punycode form (xn--...)".to_owned());
    }
    let is_label = |label: &str| {
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        (1..=63).contains(&label.len()) && label.bytes().all(is_valid)
    };
    let domain = text.strip_prefix("*.");
    if domain.is_some_and(|domain| !domain.contains('.')) {
        return Err("TLS libraries match a wildcard only before two or more labels, as in *.example.org: list the \
                    hosts instead"
            .to_owned());
    }
    if text.len() > NAME_BYTES_MAX || !domain.unwrap_or(text).split('.').all(is_label) {
        return Err("not a valid host name".to_owned());
    }
    Ok(text.to_ascii_lowercase())
}

/// A new authority for a trial.
pub(super) fn authority(days: u64) -> Result<Pair, rcgen::Error> {
    new_authority(TRIAL_TITLE, days)
}

/// A new authority for a cluster in production.
pub(super) fn cluster_authority(days: u64) -> Result<Pair, rcgen::Error> {
    new_authority(CLUSTER_TITLE, days)
}

fn title_of(authority: &Pair) -> &'static str {
    let has_title =
        |der: CertificateDer<'_>| der.windows(CLUSTER_TITLE.len()).any(|part| part == CLUSTER_TITLE.as_bytes());
    if CertificateDer::from_pem_slice(authority.certificate.as_bytes()).is_ok_and(has_title) {
        CLUSTER_TITLE
    } else {
        TRIAL_TITLE
    }
}

/// All clients support P-256. The library's default is P-384, whose signatures take several times
/// as long to verify.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

fn new_authority(title: &str, days: u64) -> Result<Pair, rcgen::Error> {
    let key = new_key()?;
    let certificate = of_authority(title, &key, days).self_signed(&key)?;
    Ok(Pair { certificate: certificate.pem(), key: key.serialize_pem() })
}

/// The time that an authority has left.
pub(super) fn time_left(authority: &Pair) -> Result<Duration, String> {
    let end = describe(authority.certificate.as_bytes()).map_err(|error| error.to_string())?.not_after;
    end.duration_since(SystemTime::now()).map_err(|_| "it has expired".to_owned())
}

/// A certificate for servers and clients. It does not outlast its authority.
pub(super) fn certificate(authority: &Pair, hosts: &[String], days: u64) -> Result<Pair, rcgen::Error> {
    let validity = describe(authority.certificate.as_bytes()).ok();
    let title = title_of(authority);
    let authority = KeyPair::from_pem(&authority.key)?;
    let issuer = Issuer::new(of_authority(title, &authority, days), authority);
    let mut params = CertificateParams::new(hosts)?;
    set_common(&mut params, "kv-node", days);
    if let Some(validity) = validity.filter(|validity| validity.not_after < SystemTime::from(params.not_after)) {
        // With a short lifetime, a node would warn of the end only days before it.
        params.not_before = validity.not_before.into();
        params.not_after = validity.not_after.into();
    }
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    let key = new_key()?;
    let certificate = params.signed_by(&key, &issuer)?;
    Ok(Pair { certificate: certificate.pem(), key: key.serialize_pem() })
}

/// The name of an authority depends only on its title and its key, so that a later call finds it.
/// Each has a name of its own: a client that trusts another one then says that it does not know the
/// issuer.
fn of_authority(title: &str, key: &KeyPair, days: u64) -> CertificateParams {
    let mut params = CertificateParams::default();
    let hash = hex(&Sha256::digest(key.public_key_raw()));
    set_common(&mut params, &format!("{title} {}", &hash[..8]), days);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn set_common(params: &mut CertificateParams, name: &str, days: u64) {
    params.distinguished_name.push(DnType::CommonName, name);
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now = date_time_ymd(1970, 1, 1) + Duration::from_secs(since_1970.as_secs());
    // The clocks of other machines may be behind.
    params.not_before = now - DAY;
    params.not_after = now + DAY * u32::try_from(days).unwrap_or(u32::MAX);
}

/// Lets a server and a client that both have the certificate connect in memory. This fails if the
/// authority is another one than that of its key, or has expired.
pub(super) fn check(authority: &Pair, issued: &Pair) -> Result<(), String> {
    let trusted = authority.certificate.as_bytes();
    let certificate = issued.certificate.as_bytes();
    let key = issued.key.as_bytes();
    let client = client_config(trusted, Some((certificate, key))).map_err(|error| error.to_string())?;
    let server = server_config(certificate, key, Some(trusted)).map_err(|error| error.to_string())?;
    handshake(server, client, "localhost").map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_taken_as_people_write_them() {
        for (text, expected) in [
            ("db1.Example.org.", Some("db1.example.org")),
            (" 10.0.0.1 ", Some("10.0.0.1")),
            ("[2001:DB8::1]", Some("2001:db8::1")),
            ("*.kv-nodes.shop.svc", Some("*.kv-nodes.shop.svc")),
            ("*.kv-nodes", None),
            ("db.*.example.org", None),
            ("db1:7001", None),
            ("https://db1", None),
            ("caf\u{e9}.example", None),
            ("a b", None),
            ("a..b", None),
            ("", None),
        ] {
            assert_eq!(host(text).ok().as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn a_certificate_of_another_authority_is_noticed() {
        let [first, mut second] = [(); 2].map(|()| authority(1).unwrap());
        let issued = certificate(&first, &["localhost".to_owned()], 1).unwrap();
        assert_eq!(check(&first, &issued), Ok(()));
        assert!(check(&second, &issued).is_err());
        second.key = first.key;
        let issued = certificate(&second, &["localhost".to_owned()], 1).unwrap();
        assert!(check(&second, &issued).is_err(), "the key is that of another authority");
    }
}
