//! TLS for clients and for peers.

pub(crate) mod client_tls;
mod handshakes;
pub(crate) mod peers;
mod refused_tls;
