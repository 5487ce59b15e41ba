//! The flags of commands.

pub(crate) const WRITE: &[&str] = &["write", "denyoom"];
pub(crate) const WRITE_FAST: &[&str] = &["write", "denyoom", "fast"];
pub(crate) const REMOVE: &[&str] = &["write"];
pub(crate) const REMOVE_FAST: &[&str] = &["write", "fast"];
pub(crate) const READ: &[&str] = &["readonly"];
pub(crate) const READ_FAST: &[&str] = &["readonly", "fast"];
pub(crate) const ANY_TIME: &[&str] = &["loading", "stale"];
pub(crate) const ANY_TIME_FAST: &[&str] = &["loading", "stale", "fast"];
/// At any time, but not in scripts.
pub(crate) const OUTSIDE: &[&str] = &["noscript", "loading", "stale"];
pub(crate) const ADMIN_OUTSIDE: &[&str] = &["admin", "noscript", "loading", "stale"];
pub(crate) const ADMIN: &[&str] = &["admin", "loading", "stale"];
