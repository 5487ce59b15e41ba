//! Refuses HTTP, which a web page can make a browser send to any port of the user's machine.
//!
//! To this server, an HTTP request looks like a few unknown commands, followed by any commands in
//! its body: a web page could delete all keys. As Redis does, this server closes the connection at
//! the first `POST` or `Host:`, which every browser sends before the body.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::warn;

use super::Action;
use super::action::SessionAction;
use crate::node::client::Client;

/// Least time between two warnings, so that a web page cannot fill the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Whether the first word of a request is `POST` or the header `Host:`.
pub(super) fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}

pub(super) fn refuse(client: &Client) -> Action {
    static WARNED: Mutex<Option<Instant>> = Mutex::new(None);
    let mut warned = WARNED.lock();
    if is_due(&mut warned, Instant::now()) {
        warn!(
            client = client.id(),
            "closed a connection that sent HTTP (POST or Host:), and ignored the rest of its input: possible \
             cross-protocol attack from a web page in a user's browser"
        );
    }
    Action::Session(SessionAction::Abort)
}

fn is_due(warned: &mut Option<Instant>, now: Instant) -> bool {
    let due = warned.is_none_or(|warned| now.duration_since(warned) >= WARNING_INTERVAL);
    if due {
        *warned = Some(now);
    }
    due
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_one_warning_a_minute() {
        let (mut warned, start) = (None, Instant::now());
        let warnings = [0, 1, 59, 60, 61, 119, 120].map(|s| is_due(&mut warned, start + Duration::from_secs(s)));
        assert_eq!(warnings, [true, false, false, true, false, false, true]);
    }
}
