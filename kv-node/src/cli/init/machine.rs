//! The machines of a cluster: their addresses as people write them, and whether they fit together.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use kv_server::unstable::options::join_address;

use crate::cli::cert::authority;
use crate::cli::doctor::is_loopback;

pub(super) const CLIENT_PORT: u16 = 7001;
/// How much higher the peer port is than the client port, as in `kv-node cluster`.
pub(in crate::cli) const PEER_PORT_OFFSET: u16 = 100;
/// How much higher the HTTP port is. Port 9100 would collide with Prometheus' node exporter.
const HTTP_PORT_OFFSET: u16 = 200;
/// The systemd unit gives a node no permission to bind a lower port.
const PORT_MIN: u16 = 1024;
/// How the name of a node's folder begins.
pub(super) const FOLDER_PREFIX: &str = "kv-node-";

/// A host name or an IP address, perhaps with a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cli) struct Host {
    /// In lower case, and without brackets.
    pub(in crate::cli) name: String,
    pub(in crate::cli) port: Option<u16>,
}

/// Where a node runs.
#[derive(Clone, Debug)]
pub(super) struct Machine {
    pub(super) id: u64,
    pub(super) host: String,
    pub(super) client_port: u16,
    pub(super) peer_port: u16,
    pub(super) http_port: u16,
}

impl Host {
    /// Reads `HOST`, `HOST:PORT`, `IPV6` or `[IPV6]:PORT`; for clap.
    pub(in crate::cli) fn parse(text: &str) -> Result<Host, String> {
        let text = text.trim();
        if text.contains('/') {
            return Err("expected HOST or HOST:PORT, without a scheme or a path".to_owned());
        }

        let (name, port) = match text.rsplit_once(':') {
            Some((name, port)) if !name.contains(':') || name.ends_with(']') => {
                let port = port.parse().ok().filter(|port| *port > 0);
                (name, Some(port.ok_or("the port must be a number from 1 to 65535")?))
            }
            Some(_) if text.trim_matches(['[', ']']).parse::<Ipv6Addr>().is_err() => {
                return Err("not a valid IPv6 address; with a port, write [ADDRESS]:PORT".to_owned());
            }
            _ => (text, None),
        };

        let name = authority::host(name)?;
        let ends_with_number = name.rsplit('.').next().is_some_and(|label| label.parse::<u64>().is_ok());
        match name.parse::<IpAddr>() {
            Ok(address) if address.is_unspecified() || address.is_multicast() => {
                Err("expected an address at which other machines reach this one".to_owned())
            }
            Err(_) if ends_with_number || name.starts_with(['*', '-']) => {
                Err("neither a host name nor an IP address".to_owned())
            }
            _ => Ok(Host { name, port }),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => f.write_str(&join_address(&self.name, port)),
            None => f.write_str(&self.name),
        }
    }
}

impl Machine {
    pub(super) fn new(id: u64, host: &Host, default_port: u16) -> Result<Machine, String> {
        let client_port = host.port.unwrap_or(default_port);
        let port_max = u16::MAX - HTTP_PORT_OFFSET;
        if !(PORT_MIN..=port_max).contains(&client_port) {
            let address = join_address(&host.name, client_port);
            return Err(format!("{address}: the client port must be from {PORT_MIN} to {port_max}"));
        }

        Ok(Machine {
            id,
            host: host.name.clone(),
            client_port,
            peer_port: client_port + PEER_PORT_OFFSET,
            http_port: client_port + HTTP_PORT_OFFSET,
        })
    }

    pub(super) fn address(&self, port: u16) -> String {
        join_address(&self.host, port)
    }

    pub(super) fn client_address(&self) -> String {
        self.address(self.client_port)
    }

    /// The node's entry in `peers`.
    pub(super) fn as_peer(&self) -> String {
        format!("{}={}", self.id, self.address(self.peer_port))
    }

    /// What the node listens on. Many systems resolve their own name to a loopback address, so a
    /// node with a host name listens on all interfaces.
    pub(super) fn listen_address(&self, port: u16) -> String {
        if self.host.parse::<IpAddr>().is_ok() || self.is_loopback() { self.address(port) } else { port.to_string() }
    }

    fn is_loopback(&self) -> bool {
        is_loopback(&self.client_address())
    }

    /// Whether another node of `all` runs on the same machine.
    pub(super) fn is_shared(&self, all: &[Machine]) -> bool {
        let is_same = |other: &Machine| other.host == self.host || other.is_loopback() && self.is_loopback();
        all.iter().any(|other| other.id != self.id && is_same(other))
    }

    /// The name of the node's folder. It has no colon, which scp would take for the end of a host.
    pub(super) fn folder_name(&self, all: &[Machine]) -> String {
        let name = format!("{FOLDER_PREFIX}{}", self.host.replace(':', "_"));
        let is_ambiguous = all.iter().any(|other| other.id != self.id && other.host == self.host);
        if is_ambiguous { format!("{name}-{}", self.client_port) } else { name }
    }

    /// Checks that this node can form a cluster with `others`.
    pub(super) fn check_beside(&self, others: &[Machine]) -> Result<(), String> {
        let ports = |machine: &Machine| [machine.client_port, machine.peer_port, machine.http_port];
        for other in others {
            if self.is_loopback() != other.is_loopback() {
                let (local, remote) = if self.is_loopback() { (self, other) } else { (other, self) };
                return Err(format!("{} cannot reach the loopback address {}", remote.host, local.host));
            }

            let is_localhost = [self, other].iter().any(|machine| machine.host == "localhost");
            let common_port = ports(self).into_iter().find(|port| ports(other).contains(port));
            if let Some(port) = common_port.filter(|_| self.host == other.host || is_localhost) {
                let address = self.address(port);
                return Err(format!("nodes {} and {} would both listen on {address}", other.id, self.id));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_taken_as_people_write_them() {
        for (text, name, port) in [
            (" DB1.example.org. ", "db1.example.org", None),
            ("db1:6379", "db1", Some(6379)),
            ("10.0.0.1:7005", "10.0.0.1", Some(7005)),
            ("2001:DB8::1", "2001:db8::1", None),
            ("::1", "::1", None),
            ("[2001:db8::1]", "2001:db8::1", None),
            ("[2001:db8::1]:6379", "2001:db8::1", Some(6379)),
        ] {
            assert_eq!(Host::parse(text), Ok(Host { name: name.to_owned(), port }), "{text}");
        }
    }

    #[test]
    fn what_is_no_host_is_refused_with_its_cause() {
        for (text, cause) in [
            ("redis://db1", "without a scheme"),
            ("db1:", "the port must be"),
            ("db1:70000", "the port must be"),
            ("2001:db8::1:70001", "[ADDRESS]:PORT"),
            ("0.0.0.0", "other machines reach"),
            ("10.0.0.256", "neither"),
            ("7001", "neither"),
            ("*.example.org", "neither"),
            ("root@db1", "not a valid host name"),
            ("", "not a valid host name"),
        ] {
            assert!(Host::parse(text).is_err_and(|error| error.contains(cause)), "{text}: {:?}", Host::parse(text));
        }
    }

    #[test]
    fn nodes_must_reach_each_other_and_have_ports_of_their_own() {
        let machine = |id, text| Machine::new(id, &Host::parse(text).unwrap(), CLIENT_PORT);
        for (first, second, cause) in [
            ("db1", "db2", None),
            ("db1", "db1:7002", None),
            ("127.0.0.1", "127.0.0.2", None),
            ("db1", "DB1", Some("both listen on db1:7001")),
            ("db1", "db1:7101", Some("both listen on db1:7101")),
            ("localhost", "127.0.0.1", Some("both listen")),
            ("localhost", "db2", Some("db2 cannot reach the loopback address localhost")),
            ("db1", "db2:443", Some("must be from 1024 to 65335")),
        ] {
            let error = machine(2, second).and_then(|new| new.check_beside(&[machine(1, first).unwrap()])).err();
            assert_eq!(error.is_some(), cause.is_some(), "{first} {second}: {error:?}");
            assert!(error.unwrap_or_default().contains(cause.unwrap_or_default()), "{first} {second}");
        }
    }
}
