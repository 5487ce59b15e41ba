//! The guarantees hold while real nodes are killed, paused, cut off or starved.

mod failover;
mod hostile;
mod network;
pub(crate) mod one_server;
mod outages;
mod proxy;
pub(crate) mod survival;
