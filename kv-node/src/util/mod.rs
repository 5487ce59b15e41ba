//! Small helpers that know nothing of the server.

pub(crate) mod blocking;
pub(crate) mod glob;
pub(crate) mod hex;
pub(crate) mod home;
pub(crate) mod memory;
pub(crate) mod units;
