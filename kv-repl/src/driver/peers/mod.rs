//! The connections to the other nodes: dialing, accepting, greeting and keeping them.

mod bypass;
pub(crate) mod connection;
pub(crate) mod dialer;
pub(crate) mod gate;
pub(crate) mod handshake;
mod presence;
pub(crate) mod problems;
mod route;
mod sending;
pub(crate) mod setup;
pub(crate) mod tasks;
