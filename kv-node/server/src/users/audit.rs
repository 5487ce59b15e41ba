//! Log lines that tell who has changed users, or failed to log in. They never contain a password
//! or a hash.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{info, warn};

use super::Access;
use crate::users::acl::Users;

/// Time between two lines about failed logins. Anyone who reaches a port can cause them.
const LOGIN_PAUSE: Duration = Duration::from_secs(10);

/// The failed logins of a node since its start.
#[derive(Debug, Default)]
pub(crate) struct FailedLogins(Mutex<Failures>);

#[derive(Debug, Default)]
struct Failures {
    total: u64,
    /// The time of the last line, and the total then.
    logged: Option<(Instant, u64)>,
}

impl FailedLogins {
    pub(crate) fn total(&self) -> u64 {
        self.0.lock().total
    }

    /// Counts a failure. If it is time for a line, returns how many had none.
    fn note(&self, now: Instant) -> Option<u64> {
        let mut failures = self.0.lock();
        failures.total += 1;
        let left_out = match failures.logged {
            Some((at, _)) if now.duration_since(at) < LOGIN_PAUSE => return None,
            Some((_, total)) => failures.total - total - 1,
            None => 0,
        };
        failures.logged = Some((now, failures.total));
        Some(left_out)
    }
}

impl Access {
    pub(crate) fn log_failed_login(&self, users: &Users, user: &[u8], client: &str) {
        if let Some(left_out) = self.failed_logins.note(Instant::now()) {
            // A name that no user has may be a password in the wrong place.
            let user = if users.get(user).is_some() { user } else { b"(unknown)" };
            warn!(user = %user.escape_ascii(), client, left_out, "a login failed: wrong password, or no such user");
        }
    }
}

/// Logs which users differ after a change, which is not certain if it has ended with `UNKNOWN`.
pub(super) fn log_change(before: &Users, after: &Users, by: &[u8], is_certain: bool) {
    let was = if is_certain { "was" } else { "may have been" };
    let changed = before.changed_since(after).chain(after.changed_since(before));
    let names: BTreeSet<_> = changed.map(|(name, _)| name).collect();
    for name in names {
        let change = match (before.get(name), after.get(name)) {
            (None, _) => "created",
            (_, None) => "deleted",
            _ => "changed",
        };
        info!(user = %name.escape_ascii(), by = %by.escape_ascii(), "an ACL user {was} {change}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_retries_does_not_fill_the_log() {
        let (logins, start) = (FailedLogins::default(), Instant::now());
        let lines: Vec<u64> = (0..25).filter_map(|s| logins.note(start + Duration::from_secs(s))).collect();
        assert_eq!((lines, logins.total()), (vec![0, 9, 9], 25));
    }
}
