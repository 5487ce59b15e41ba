//! Clients of Redis get the replies and the behaviour that they expect.

pub(crate) mod clients;
pub(crate) mod differential;
