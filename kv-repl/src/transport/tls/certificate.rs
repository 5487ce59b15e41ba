//! The fields of an X.509 certificate (RFC 5280, section 4.1) that rustls does not expose.

use std::borrow::Cow;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error};
use x509_parser::asn1_rs::{Any, BitString, FromDer};
use x509_parser::certificate::X509CertificateParser;
use x509_parser::nom::Parser;
use x509_parser::oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Version;

/// What an operator needs to know of a certificate: see [`describe`](super::config::describe).
///
/// ```
/// use kv_repl::unstable::tls::{CertificateInfo, describe};
///
/// let pem = rcgen::generate_simple_self_signed(["db1".to_owned()])?.cert.pem();
/// let info: CertificateInfo = describe(pem.as_bytes())?;
/// assert!(info.has_host_names && info.not_after > std::time::SystemTime::now());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateInfo {
    /// The start of its validity.
    pub not_before: SystemTime,
    /// The end of its validity.
    pub not_after: SystemTime,
    /// Whether it has subject alternative names. Without them, it is valid for no host.
    pub has_host_names: bool,
}

/// The parts of a certificate. Names, algorithms and keys are without their own tag and length.
pub(super) struct Certificate<'a> {
    pub(super) info: CertificateInfo,
    /// Version 1 has no extensions.
    pub(super) is_version_1: bool,
    pub(super) issuer: &'a [u8],
    pub(super) subject: &'a [u8],
    pub(super) key: PublicKey<'a>,
    /// The same as a whole `SubjectPublicKeyInfo`.
    pub(super) key_der: &'a [u8],
    /// The bytes that the issuer has signed.
    pub(super) signed: &'a [u8],
    pub(super) signature_algorithm: &'a [u8],
    pub(super) signature: &'a [u8],
}

#[derive(Clone, Copy)]
pub(super) struct PublicKey<'a> {
    pub(super) algorithm: &'a [u8],
    pub(super) bytes: &'a [u8],
}

impl<'a> Certificate<'a> {
    /// `None` if the bytes are no certificate.
    pub(super) fn parse(der: &'a [u8]) -> Option<Certificate<'a>> {
        // Anyone can send a certificate, and the contents of its extensions are not needed.
        let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
        let ([], parsed) = parser.parse(der).ok()? else { return None };
        let fields = &parsed.tbs_certificate;
        let is_version_1 = fields.version == X509Version::V1;
        // Version 1 ends with the key. Nothing would check further fields.
        let ends_with_key = fields.extensions().is_empty() && fields.as_ref().ends_with(fields.subject_pki.raw);
        if is_version_1 && !ends_with_key || fields.signature != parsed.signature_algorithm {
            return None;
        }

        // rustls compares algorithms by their bytes, which the parser does not keep.
        let (signed, rest) = next_value(der)?.0.split_at_checked(fields.as_ref().len())?;
        let (signature_algorithm, signature) = next_value(rest)?;
        let info = CertificateInfo {
            not_before: time_of(fields.validity.not_before),
            not_after: time_of(fields.validity.not_after),
            has_host_names: fields.iter_extensions().any(|extension| extension.oid == OID_X509_EXT_SUBJECT_ALT_NAME),
        };
        Some(Certificate {
            info,
            is_version_1,
            issuer: next_value(fields.issuer.as_raw())?.0,
            subject: next_value(fields.subject.as_raw())?.0,
            key: PublicKey::parse(next_value(fields.subject_pki.raw)?.0)?,
            key_der: fields.subject_pki.raw,
            signed,
            signature_algorithm,
            signature: bits(signature)?,
        })
    }

    pub(super) fn check_validity(&self, now: UnixTime) -> Result<(), Error> {
        match UNIX_EPOCH + Duration::from_secs(now.as_secs()) {
            now if now < self.info.not_before => Err(CertificateError::NotValidYet.into()),
            now if now > self.info.not_after => Err(CertificateError::Expired.into()),
            _ => Ok(()),
        }
    }
}

impl<'a> PublicKey<'a> {
    /// Reads the contents of a `SubjectPublicKeyInfo`.
    pub(super) fn parse(contents: &'a [u8]) -> Option<PublicKey<'a>> {
        let (algorithm, key) = next_value(contents)?;
        Some(PublicKey { algorithm, bytes: bits(key)? })
    }
}

/// The contents of the first DER value, and the bytes behind it.
fn next_value(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (rest, value) = Any::from_der(der).ok()?;
    Some((value.data, rest))
}

/// The bytes of a bit string that is the only value, and has no unused bits.
fn bits(der: &[u8]) -> Option<&[u8]> {
    match BitString::from_der(der).ok()? {
        ([], BitString { unused_bits: 0, data: Cow::Borrowed(bytes) }) => Some(bytes),
        _ => None,
    }
}

/// Times before 1970 become its start.
fn time_of(time: ASN1Time) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(time.timestamp().try_into().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn times_and_names_are_those_of_the_certificate() {
        let key = KeyPair::generate().unwrap();
        for (year, month, day) in [(1999, 12, 31), (2000, 2, 29), (2028, 3, 1), (2049, 1, 1), (2100, 3, 1)] {
            let names = if month == 3 { vec!["db1".to_owned()] } else { Vec::new() };
            let mut params = CertificateParams::new(names).unwrap();
            params.not_after = date_time_ymd(year, month, day) + Duration::from_secs(45_296);
            let made = params.self_signed(&key).unwrap();
            let info = Certificate::parse(made.der()).unwrap().info;
            assert_eq!((info.not_after, info.has_host_names), (params.not_after.into(), month == 3));
        }
    }

    #[test]
    fn truncated_certificates_are_refused_and_changed_ones_cause_no_panic() {
        let der = rcgen::generate_simple_self_signed(["db1".to_owned()]).unwrap().cert.der().to_vec();
        for at in 0..der.len() {
            assert!(Certificate::parse(&der[..at]).is_none(), "cut to {at} bytes");
            for byte in [0, 0x39, 0x81, 0x82, 0xff] {
                let changed = [&der[..at], &[byte], &der[at + 1..]].concat();
                Certificate::parse(&changed);
            }
        }
    }
}
