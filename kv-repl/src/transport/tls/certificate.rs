//! Reads the fields of an X.509 certificate (RFC 5280, section 4.1) that rustls does not expose.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error};

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OBJECT_ID: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
/// 2.5.29.17
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];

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
        let mut outer = Der(Der(der).only(SEQUENCE)?);
        let signed = outer.take_whole(SEQUENCE)?;
        let mut fields = Der(Der(signed).only(SEQUENCE)?);
        let signature_algorithm = outer.take(SEQUENCE)?;
        let signature = bits(outer.only(BIT_STRING)?)?;

        let is_version_1 = fields.take(VERSION).is_none();
        fields.take(INTEGER)?;
        fields.take(SEQUENCE).filter(|algorithm| *algorithm == signature_algorithm)?;
        let issuer = fields.take(SEQUENCE)?;
        let mut validity = Der(fields.take(SEQUENCE)?);
        let not_before = validity.time()?;
        let not_after = validity.time()?;
        let subject = fields.take(SEQUENCE)?;
        let key_der = fields.take_whole(SEQUENCE)?;
        let key = PublicKey::parse(Der(key_der).only(SEQUENCE)?)?;
        if is_version_1 && !fields.0.is_empty() {
            return None;
        }
        let info = CertificateInfo { not_before, not_after, has_host_names: has_host_names(fields) };
        Some(Certificate { info, is_version_1, issuer, subject, key, key_der, signed, signature_algorithm, signature })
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
        let mut fields = Der(contents);
        Some(PublicKey { algorithm: fields.take(SEQUENCE)?, bytes: bits(fields.only(BIT_STRING)?)? })
    }
}

fn has_host_names(mut fields: Der<'_>) -> bool {
    let Some(extensions) = fields.take(EXTENSIONS).and_then(|list| Der(list).only(SEQUENCE)) else { return false };
    let mut extensions = Der(extensions);
    std::iter::from_fn(|| extensions.take(SEQUENCE)).any(|one| Der(one).take(OBJECT_ID) == Some(SUBJECT_ALT_NAME))
}

/// The bytes of a bit string that has no unused bits.
fn bits(contents: &[u8]) -> Option<&[u8]> {
    contents.strip_prefix(&[0])
}

/// DER values that are still to be read.
struct Der<'a>(&'a [u8]);

impl<'a> Der<'a> {
    /// The contents of the next value. Takes nothing unless it has this tag.
    fn take(&mut self, tag: u8) -> Option<&'a [u8]> {
        let (length, rest) = match self.0.strip_prefix(&[tag])? {
            [length @ 0..=0x7f, rest @ ..] => (usize::from(*length), rest),
            [0x81, length, rest @ ..] => (usize::from(*length), rest),
            [0x82, high, low, rest @ ..] => (usize::from(u16::from_be_bytes([*high, *low])), rest),
            _ => return None,
        };
        let contents;
        (contents, self.0) = rest.split_at_checked(length)?;
        Some(contents)
    }

    /// The next value with its tag and length.
    fn take_whole(&mut self, tag: u8) -> Option<&'a [u8]> {
        let before = self.0;
        self.take(tag)?;
        Some(&before[..before.len() - self.0.len()])
    }

    /// The contents of the next value, which must be the last one.
    fn only(mut self, tag: u8) -> Option<&'a [u8]> {
        self.take(tag).filter(|_| self.0.is_empty())
    }

    /// Reads `YYMMDDHHMMSSZ` or `YYYYMMDDHHMMSSZ`. Times before 1970 become its start.
    fn time(&mut self) -> Option<SystemTime> {
        let digits = self.take(UTC_TIME).or_else(|| self.take(GENERALIZED_TIME))?.strip_suffix(b"Z")?;
        let pair = |pair: &[u8]| match pair {
            [tens @ b'0'..=b'9', ones @ b'0'..=b'9'] => Some(i64::from((tens - b'0') * 10 + (ones - b'0'))),
            _ => None,
        };
        let pairs: Vec<i64> = digits.chunks(2).map(pair).collect::<Option<_>>()?;
        let (year, &[month, day, hour, minute, second]) = pairs.split_last_chunk()?;
        let year = match year {
            [year @ 0..50] => 2000 + year,
            [year] => 1900 + year,
            [century, year] => century * 100 + year,
            _ => return None,
        };
        let seconds = ((days_since_1970(year, month, day) * 24 + hour) * 60 + minute) * 60 + second;
        Some(UNIX_EPOCH + Duration::from_secs(seconds.try_into().unwrap_or(0)))
    }
}

fn days_since_1970(year: i64, month: i64, day: i64) -> i64 {
    // In years that begin in March, the leap day is the last one.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 719_469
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
