//! Who may connect, and what they may do: users, passwords and certificates.

pub mod client_tls;
mod handshakes;
pub mod passwords;
pub mod peers;
mod refused_tls;
pub mod users;
