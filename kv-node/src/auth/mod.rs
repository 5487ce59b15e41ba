//! Who may connect, and what they may do: users, passwords and certificates.

pub(crate) mod client_tls;
pub(crate) mod passwords;
mod refused_tls;
pub(crate) mod users;
