//! Times that are no settings, and that a test would otherwise have to race.

use std::time::Duration;

/// The milliseconds in an environment variable. Only a build with debug assertions reads it.
pub fn time_for_tests(variable: &str) -> Option<Duration> {
    let text = std::env::var(variable).ok().filter(|_| cfg!(debug_assertions))?;
    text.parse().ok().map(Duration::from_millis)
}
