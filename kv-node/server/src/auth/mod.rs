//! Who may connect, and what they may do: users, passwords and certificates.

pub(crate) mod client_tls;
mod handshakes;
pub(crate) mod passwords;
pub(crate) mod peers;
mod refused_tls;
pub(crate) mod users;
