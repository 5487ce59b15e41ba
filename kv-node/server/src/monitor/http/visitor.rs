//! Who may read what the HTTP port shows: every client that could run `INFO` on the client port.

use std::net::SocketAddr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;
use kv_store::{Index, Space};

use crate::node::Node;
use crate::users::acl::DEFAULT_USER;
use crate::users::protection::{Admission, is_loopback};
use crate::users::tls::client_tls::ClientTls;

/// The client of an HTTP connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Visitor {
    pub(super) address: SocketAddr,
    /// Whether it has shown a certificate of the CA for clients.
    pub(super) has_certificate: bool,
}

/// Why a request may not read anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    Certificate,
    ProtectedMode,
    Login,
}

impl Visitor {
    /// Fails if the client port would refuse this client, whatever it sends.
    pub(super) async fn admit(self, node: &Node) -> Result<(), Refusal> {
        if self.has_certificate {
            return Ok(());
        }
        if node.options.tls.as_ref().is_some_and(ClientTls::authenticates_all) {
            return Err(Refusal::Certificate);
        }
        if !is_loopback(&self.address) && node.access.admit().await == Admission::Refused {
            node.access.log_refused(&self.name());
            return Err(Refusal::ProtectedMode);
        }
        Ok(())
    }

    /// Fails unless a request with these headers is of a user who may run `INFO`. Without a name
    /// and password it is of the user `default`, if that one needs none.
    pub(super) async fn authorize(self, node: &Node, headers: &HeaderMap) -> Result<(), Refusal> {
        self.admit(node).await?;
        let users = node.access.reload_rules();
        let user = match headers.get(AUTHORIZATION).and_then(|header| login_of(header.as_bytes())) {
            Some((user, password)) if node.access.accepts_password(&users, &user, &password) => user,
            _ if node.access.accepts_anyone(&users) => DEFAULT_USER.to_vec(),
            Some((user, _)) => {
                node.access.log_failed_login(&users, &user, &self.name());
                return Err(Refusal::Login);
            }
            None => return Err(Refusal::Login),
        };

        let info = [Bytes::from_static(b"info")];
        let is_permitted = |command| users.check(&user, command, &info, Space::ZERO).is_ok();
        let may = users.version == Index::ZERO || node.catalog.resolve(&info).command.is_some_and(is_permitted);
        if may { Ok(()) } else { Err(Refusal::Login) }
    }

    fn name(self) -> String {
        SocketAddr::new(self.address.ip().to_canonical(), self.address.port()).to_string()
    }
}

/// The user and password in the header of Basic authentication.
fn login_of(header: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, credentials) = header.split_at_checked(b"Basic ".len())?;
    let credentials = scheme.eq_ignore_ascii_case(b"Basic ").then(|| credentials.trim_ascii())?;
    let credentials = BASE64_STANDARD.decode(credentials).ok()?;
    let colon = credentials.iter().position(|byte| *byte == b':')?;
    Some((credentials[..colon].to_vec(), credentials[colon + 1..].to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_has_a_user_and_a_password() {
        for (header, login) in [
            ("Basic ZGVmYXVsdDphOmI=", Some(("default", "a:b"))),
            ("basic  ZGVmYXVsdDphOmI=", Some(("default", "a:b"))),
            ("Basic b3RoZXI6YTpi", Some(("other", "a:b"))),
            ("Basic b3RoZXI=", None),
            ("Basic ?", None),
            ("Bearer ZGVmYXVsdDphOmI=", None),
            ("", None),
        ] {
            let expected = login.map(|(user, password)| (user.as_bytes().to_vec(), password.as_bytes().to_vec()));
            assert_eq!(login_of(header.as_bytes()), expected, "{header}");
        }
    }
}
