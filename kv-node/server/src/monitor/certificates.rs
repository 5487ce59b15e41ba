//! When the certificates of this process expire.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use kv_repl::transport::tls::{CertificateInfo, TlsError, describe};
use parking_lot::Mutex;

/// How long before its end a certificate should have been renewed.
const RENEWAL_TIME: Duration = Duration::from_secs(14 * 24 * 3600);

/// The certificates in use. They belong to the process, like the tasks that reload them.
static IN_USE: Mutex<BTreeMap<Port, CertificateInfo>> = Mutex::new(BTreeMap::new());

/// The port on which a node shows a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    Client,
    Peer,
}

impl Port {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Port::Client => "client",
            Port::Peer => "peer",
        }
    }

    /// Notes the certificate that the port begins with.
    pub fn begin_with(self, pem: &[u8]) -> Result<(), TlsError> {
        IN_USE.lock().insert(self, describe(pem)?);
        Ok(())
    }

    /// Calls `install`, unless that would replace a valid certificate with an invalid one.
    pub fn renew(self, pem: &[u8], install: impl FnOnce() -> Result<(), TlsError>) -> Result<(), TlsError> {
        let new = describe(pem)?;
        let now = SystemTime::now();
        let mut in_use = IN_USE.lock();
        if new.not_after < now && in_use.get(&self).is_some_and(|old| old.not_after >= now) {
            return Err(TlsError::Refused("the new certificate has expired".to_owned()));
        }
        let is_valid = |old: &CertificateInfo| (old.not_before..=old.not_after).contains(&now);
        if new.not_before > now && in_use.get(&self).is_some_and(is_valid) {
            return Err(TlsError::Refused("the new certificate is not valid yet".to_owned()));
        }
        install()?;
        in_use.insert(self, new);
        Ok(())
    }
}

pub(crate) fn in_use() -> BTreeMap<Port, CertificateInfo> {
    IN_USE.lock().clone()
}

/// The time that a certificate has left, if its renewal is overdue. Tools renew short-lived ones
/// when a third of their lifetime is left, so those are overdue only in the last quarter.
pub(crate) fn overdue(certificate: &CertificateInfo, now: SystemTime) -> Option<Duration> {
    let lifetime = certificate.not_after.duration_since(certificate.not_before).ok()?;
    certificate.not_after.duration_since(now).ok().filter(|left| *left < RENEWAL_TIME.min(lifetime / 4))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_is_overdue_two_weeks_ahead_or_in_the_last_quarter() {
        let pem = rcgen::generate_simple_self_signed(["db1".to_owned()]).unwrap().cert.pem();
        let (mut certificate, hour) = (describe(pem.as_bytes()).unwrap(), Duration::from_secs(3600));
        for (lifetime_h, left_h, expected) in [(8760, 337, false), (8760, 335, true), (24, 8, false), (24, 5, true)] {
            certificate.not_before = certificate.not_after - hour * lifetime_h;
            let found = overdue(&certificate, certificate.not_after - hour * left_h);
            assert_eq!(found, expected.then_some(hour * left_h), "{left_h} of {lifetime_h} hours");
        }
        assert_eq!(overdue(&certificate, certificate.not_after + hour), None, "it has expired");
    }
}
