//! When the certificates of this process expire.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use kv_repl::transport::tls::TlsError;
use kv_repl::unstable::tls::{CertificateInfo, describe_chain};
use parking_lot::Mutex;

/// How long before its end a certificate should have been renewed.
const RENEWAL_TIME: Duration = Duration::from_secs(14 * 24 * 3600);

/// The certificates in use. They belong to the process, like the tasks that reload them.
static IN_USE: Mutex<BTreeMap<Port, Chain>> = Mutex::new(BTreeMap::new());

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

    /// Notes the certificate that the port begins with. Its CA may be among the `authorities`.
    pub fn begin_with(self, pem: &[u8], authorities: Option<&[u8]>) -> Result<(), TlsError> {
        IN_USE.lock().insert(self, Chain::of(pem, authorities)?);
        Ok(())
    }

    /// Calls `install`, unless that would replace a valid certificate with an invalid one.
    pub fn renew(
        self,
        pem: &[u8],
        authorities: Option<&[u8]>,
        install: impl FnOnce() -> Result<(), TlsError>,
    ) -> Result<(), TlsError> {
        let new = Chain::of(pem, authorities)?;
        let now = SystemTime::now();
        let mut in_use = IN_USE.lock();
        if new.own.not_after < now && in_use.get(&self).is_some_and(|old| old.own.not_after >= now) {
            return Err(TlsError::Refused("the new certificate has expired".to_owned()));
        }
        let is_valid = |old: &Chain| (old.own.not_before..=old.own.not_after).contains(&now);
        if new.own.not_before > now && in_use.get(&self).is_some_and(is_valid) {
            return Err(TlsError::Refused("the new certificate is not valid yet".to_owned()));
        }

        install()?;
        in_use.insert(self, new);
        Ok(())
    }
}

/// A certificate, and the known certificates of the CAs above it.
#[derive(Clone, Debug)]
pub struct Chain {
    pub own: CertificateInfo,
    pub issuers: Vec<CertificateInfo>,
}

impl Chain {
    pub fn of(pem: &[u8], authorities: Option<&[u8]>) -> Result<Chain, TlsError> {
        let mut issuers = describe_chain(pem, authorities)?;
        Ok(Chain { own: issuers.remove(0), issuers })
    }

    pub fn has_expired_issuer(&self, now: SystemTime) -> bool {
        self.issuers.iter().any(|issuer| issuer.not_after < now)
    }

    /// The least time that an issuer has left, of those whose renewal is overdue.
    pub fn overdue_issuer(&self, now: SystemTime) -> Option<Duration> {
        self.issuers.iter().filter_map(|issuer| overdue(issuer, now)).min()
    }
}

pub(crate) fn in_use() -> BTreeMap<Port, Chain> {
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
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn a_chain_has_the_authorities_that_signed_it_and_no_others() {
        let params = |year| {
            let mut params = CertificateParams::new(["db1".to_owned()]).unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.not_after = date_time_ymd(year, 1, 1);
            params
        };
        let key = || KeyPair::generate().unwrap();
        // All have the same name.
        let [root, earlier, later] =
            [2040, 2001, 2090].map(|year| CertifiedIssuer::self_signed(params(year), key()).unwrap());
        let middle = CertifiedIssuer::signed_by(params(2030), key(), &root).unwrap();
        let own = params(2050).signed_by(&key(), &middle).unwrap().pem();
        let renewed = params(2060).self_signed(root.key()).unwrap().pem();

        for (file, authorities, years) in [
            (own.clone(), String::new(), &[][..]),
            (own.clone(), root.pem(), &[]),
            (own.clone() + &middle.pem(), earlier.pem() + &later.pem(), &[2030]),
            (own.clone() + &middle.pem(), earlier.pem() + &root.pem() + &later.pem(), &[2030, 2040]),
            (own.clone() + &root.pem() + &middle.pem(), renewed, &[2030, 2060]),
        ] {
            let chain = Chain::of(file.as_bytes(), Some(authorities.as_bytes())).unwrap();
            let ends: Vec<SystemTime> = years.iter().map(|year| date_time_ymd(*year, 1, 1).into()).collect();
            assert_eq!(chain.issuers.iter().map(|issuer| issuer.not_after).collect::<Vec<_>>(), ends, "{years:?}");
        }
    }

    #[test]
    fn renewal_is_overdue_two_weeks_ahead_or_in_the_last_quarter() {
        let pem = rcgen::generate_simple_self_signed(["db1".to_owned()]).unwrap().cert.pem();
        let (mut certificate, hour) = (Chain::of(pem.as_bytes(), None).unwrap().own, Duration::from_secs(3600));
        for (lifetime_h, left_h, expected) in [(8760, 337, false), (8760, 335, true), (24, 8, false), (24, 5, true)] {
            certificate.not_before = certificate.not_after - hour * lifetime_h;
            let found = overdue(&certificate, certificate.not_after - hour * left_h);
            assert_eq!(found, expected.then_some(hour * left_h), "{left_h} of {lifetime_h} hours");
        }
        assert_eq!(overdue(&certificate, certificate.not_after + hour), None, "it has expired");
    }
}
