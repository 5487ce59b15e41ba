//! The CA of a cluster that `kv-node init` sets up. Its files are those of `kv-node cert`, which
//! can therefore issue further certificates.

use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use thiserror::Error;

use super::files::{CertError, Paths};
use super::issue::{self, Pair};
use super::{DAYS, with_this_machine};

pub(in crate::cli) const CERTIFICATE_DAYS: u64 = DAYS;
/// Every client has to trust a new CA, so it outlasts many certificates.
const AUTHORITY_DAYS: u64 = 10 * DAYS;

pub(in crate::cli) struct Authority(Pair);

/// A certificate and its key, in PEM.
pub(in crate::cli) struct Issued {
    pub(in crate::cli) certificate: String,
    pub(in crate::cli) key: String,
}

#[derive(Debug, Error)]
pub(in crate::cli) enum AuthorityError {
    #[error("cannot use the CA: {0}")]
    Unusable(String),
    #[error("cannot generate a certificate: {0}")]
    Issue(#[from] rcgen::Error),
}

/// Reads a host name or an IP address that a certificate can name.
pub(in crate::cli) fn host(text: &str) -> Result<String, String> {
    issue::host(text)
}

impl Authority {
    pub(in crate::cli) fn generate() -> Result<Authority, AuthorityError> {
        Ok(Authority(issue::cluster_authority(AUTHORITY_DAYS)?))
    }

    pub(in crate::cli) fn read(dir: &Path) -> Result<Authority, AuthorityError> {
        let cause = match Paths::new(dir, "").read_authority() {
            Ok(Some(pair)) => return Ok(Authority(pair)),
            Ok(None) => format!("{} does not have it: put it back", dir.display()),
            Err(CertError::HalfAuthority { missing, .. }) => format!("{} is missing: put it back", missing.display()),
            Err(error) => error.to_string(),
        };
        Err(AuthorityError::Unusable(cause))
    }

    pub(in crate::cli) fn certificate(&self) -> &str {
        &self.0.certificate
    }

    pub(in crate::cli) fn key(&self) -> &str {
        &self.0.key
    }

    /// Whether clients that trust the CAs in this PEM file accept what this one signs.
    pub(in crate::cli) fn is_among(&self, trusted: &[u8]) -> bool {
        let own = CertificateDer::from_pem_slice(self.0.certificate.as_bytes());
        own.is_ok_and(|own| CertificateDer::pem_slice_iter(trusted).flatten().any(|other| other == own))
    }

    /// For how many days a new certificate is valid. It does not outlast this CA.
    pub(in crate::cli) fn certificate_days(&self) -> u64 {
        let left = issue::time_left(&self.0).unwrap_or_default();
        (left.as_secs() / issue::DAY.as_secs()).min(CERTIFICATE_DAYS)
    }

    /// A certificate for `hosts`, and for clients on the node's own machine.
    pub(in crate::cli) fn issue(&self, hosts: &[String]) -> Result<Issued, AuthorityError> {
        issue::time_left(&self.0).map_err(AuthorityError::Unusable)?;
        let issued = issue::certificate(&self.0, &with_this_machine(hosts), CERTIFICATE_DAYS)?;
        issue::check(&self.0, &issued).map_err(AuthorityError::Unusable)?;
        Ok(Issued { certificate: issued.certificate, key: issued.key })
    }
}
