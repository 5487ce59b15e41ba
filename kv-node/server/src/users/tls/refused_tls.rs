//! Logs why clients are refused before they can send a request. A client program often shows less
//! than what TLS has told it.
//!
//! A client that retries would fill the log, so each reason has a line a minute at most.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::{AlertDescription, CertificateError, Error};
use tracing::{debug, warn};

/// Time between two lines with the same reason.
const PAUSE: Duration = Duration::from_secs(60);

/// When each reason was last logged, and how many refusals had no line since then.
#[derive(Default)]
pub(crate) struct RefusedTls(Mutex<BTreeMap<&'static str, (Instant, u64)>>);

impl RefusedTls {
    /// Logs that the handshake with a client has failed.
    pub(crate) fn log(&self, client: &str, error: &io::Error) {
        let reason = reason(error);
        match reason.and_then(|reason| self.note(reason, Instant::now())) {
            Some(left_out) => {
                let reason = reason.unwrap_or_default();
                warn!(client, reason, left_out, "refused a client");
            }
            None => debug!(client, %error, "refused a client, or it disconnected during the TLS handshake"),
        }
    }

    /// If it is time to log this reason, returns how many refusals were left out.
    fn note(&self, reason: &'static str, now: Instant) -> Option<u64> {
        let mut logged = self.0.lock();
        let Some((last, left_out)) = logged.get_mut(reason) else {
            logged.insert(reason, (now, 0));
            return Some(0);
        };
        if now.duration_since(*last) < PAUSE {
            *left_out += 1;
            return None;
        }
        *last = now;
        Some(std::mem::take(left_out))
    }
}

/// What an operator can do something about; `None` for connections that just ended, as those of
/// many load balancers do.
fn reason(error: &io::Error) -> Option<&'static str> {
    Some(match error.get_ref()?.downcast_ref()? {
        Error::NoCertificatesPresented => "it did not present a certificate",
        Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            "its certificate has expired"
        }
        Error::InvalidCertificate(CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. }) => {
            "its certificate is not valid yet"
        }
        // Its authority may have the name of a trusted one, and another key.
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "its certificate is not signed by a CA in --client-authority"
        }
        Error::InvalidCertificate(_) => "its certificate is invalid",
        Error::AlertReceived(
            AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::CertificateExpired,
        ) => "it does not trust this node's certificate",
        Error::InvalidMessage(_) => "it does not use TLS",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_has_a_line_a_minute() {
        let (refused, start) = (RefusedTls::default(), Instant::now());
        let lines = |reason| -> Vec<u64> {
            (0..180).filter_map(|s| refused.note(reason, start + Duration::from_secs(s))).collect()
        };
        assert_eq!([lines("one"), lines("another")], [[0, 59, 59]; 2]);
    }

    #[test]
    fn connections_that_just_end_have_no_reason() {
        let expired = Error::InvalidCertificate(CertificateError::Expired);
        assert_eq!(reason(&io::Error::other(expired)), Some("its certificate has expired"));
        assert_eq!(reason(&io::ErrorKind::UnexpectedEof.into()), None);
        assert_eq!(reason(&io::Error::other(Error::HandshakeNotComplete)), None);
    }
}
