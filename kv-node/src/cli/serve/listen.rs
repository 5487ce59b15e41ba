//! Parses the addresses given with `--listen`, `--peer-listen` and `--advertise`, and opens sockets
//! for them.
//!
//! | written | listens on |
//! |---|---|
//! | `10.0.0.1:7001`, `[::1]:7001` | that interface |
//! | `localhost:7001`, `name:7001` | every address of the name that this machine has |
//! | `7001`, `:7001`, `*:7001` | all interfaces, IPv4 and IPv6 |

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use kv_server::unstable::options::join_address;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, lookup_host};

/// Most connections that wait to be accepted.
const BACKLOG: i32 = 1024;

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListenAddress {
    /// Without brackets; `None` for all interfaces.
    host: Option<String>,
    port: u16,
}

impl ListenAddress {
    /// Reads an address; for clap.
    pub(crate) fn parse(text: &str) -> Result<ListenAddress, String> {
        let (host, port) = text.trim().rsplit_once(':').unwrap_or(("", text.trim()));
        let port = port
            .parse()
            .map_err(|_| format!("{text:?} has no port; expected HOST:PORT, or PORT for all interfaces"))?;
        let is_bracketed = host.starts_with('[') && host.ends_with(']');
        if host.contains(':') && !is_bracketed {
            return Err(format!("an IPv6 address needs brackets: [{host}]:{port}"));
        }
        let host = host.trim_start_matches('[').trim_end_matches(']');
        Ok(ListenAddress { host: (!matches!(host, "" | "*")).then(|| host.to_owned()), port })
    }

    /// Whether this is all interfaces, and so no address at which others can reach the node.
    fn is_wildcard(&self) -> bool {
        let is_unspecified = |host: &String| host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified());
        self.host.as_ref().is_none_or(is_unspecified)
    }

    /// Whether only this machine can connect.
    pub(crate) fn is_loopback(&self) -> bool {
        let is_loopback = |host: &String| match host.parse::<IpAddr>() {
            Ok(address) => address.to_canonical().is_loopback(),
            Err(_) => host.eq_ignore_ascii_case("localhost"),
        };
        self.host.as_ref().is_some_and(is_loopback)
    }

    /// Whether it is certain that a node cannot listen on both.
    pub(crate) fn overlaps(&self, other: &ListenAddress) -> bool {
        let covers = |wide: &ListenAddress, narrow: &ListenAddress| {
            let is_ipv4 = |one: &ListenAddress| Some(one.host.as_ref()?.parse::<IpAddr>().ok()?.is_ipv4());
            wide.host.is_none() || wide.is_wildcard() && is_ipv4(wide) == is_ipv4(narrow)
        };
        self.port == other.port && self.port > 0 && (self == other || covers(self, other) || covers(other, self))
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// An address for connections from this machine; `None` if the system picks the port.
    pub(crate) fn local(&self) -> Option<String> {
        let address = if self.is_wildcard() { join_address("127.0.0.1", self.port) } else { self.to_string() };
        (self.port > 0).then_some(address)
    }

    /// The address to announce to others: `advertised` if it is given, and this address otherwise.
    /// For all interfaces, the host is the one at which the other nodes reach this node. If
    /// `advertised` has no port, this address' port is added.
    pub(crate) fn announced(&self, advertised: Option<&str>, own_peer_address: &str) -> String {
        if let Some(advertised) = advertised {
            let has_port = advertised.rsplit_once(':').is_some_and(|(host, port)| {
                port.parse::<u16>().is_ok() && (!host.contains(':') || host.ends_with(']'))
            });
            return if has_port { advertised.to_owned() } else { join_address(advertised, self.port) };
        }
        if self.is_wildcard() {
            let host = own_peer_address.rsplit_once(':').map_or(own_peer_address, |(host, _)| host);
            return join_address(host, self.port);
        }
        self.to_string()
    }

    /// Opens a listener for each address of the host that this machine has.
    pub(crate) async fn bind(&self) -> io::Result<Vec<TcpListener>> {
        let Some(host) = &self.host else { return Ok(vec![self.bind_all_interfaces()?]) };
        let mut addresses: Vec<SocketAddr> = lookup_host((host.as_str(), self.port)).await?.collect();
        addresses.sort();
        addresses.dedup();
        if self.port == 0 {
            // The system picks the port, and would pick another one for each address.
            addresses.truncate(1);
        }
        bind_each(addresses)
    }

    fn bind_all_interfaces(&self) -> io::Result<TcpListener> {
        // One socket for both, unless the machine has no IPv6.
        bind((Ipv6Addr::UNSPECIFIED, self.port).into(), false).or_else(|error| {
            if is_not_here(&error) { bind((Ipv4Addr::UNSPECIFIED, self.port).into(), false) } else { Err(error) }
        })
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&join_address(self.host.as_deref().unwrap_or("*"), self.port))
    }
}

/// Opens a listener for each of these addresses that this machine has, and at least one.
pub(crate) fn bind_each(addresses: impl IntoIterator<Item = SocketAddr>) -> io::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    let mut missing = io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address");
    for address in addresses {
        // The IPv6 wildcard means all interfaces, and so accepts IPv4, too.
        match bind(address, !address.ip().is_unspecified()) {
            Ok(listener) => listeners.push(listener),
            Err(error) if is_not_here(&error) => missing = error,
            Err(error) => return Err(error),
        }
    }
    if listeners.is_empty() { Err(missing) } else { Ok(listeners) }
}

/// Whether the machine does not have the address, or does not support its address family.
pub(crate) fn is_not_here(error: &io::Error) -> bool {
    let no_such_kind = [libc::EAFNOSUPPORT, libc::EPROTONOSUPPORT, libc::ENODEV];
    error.kind() == io::ErrorKind::AddrNotAvailable
        || error.raw_os_error().is_some_and(|code| no_such_kind.contains(&code))
}

fn bind(address: SocketAddr, only_v6: bool) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(only_v6)?;
    }
    // Without this, a restarted node would have to wait until the system frees its port.
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    TcpListener::from_std(socket.into())
}

/// What to do about an error with which the address in `option` could not be bound.
pub(crate) fn advice(error: &io::Error, option: &str) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => format!("stop the process that uses the address, or set another {option}"),
        io::ErrorKind::PermissionDenied => format!("only root may use ports below 1024: set another {option}"),
        io::ErrorKind::AddrNotAvailable => format!(
            "if this is the configuration of another machine, install this machine's own. Otherwise set {option} to an \
             address of this machine, or to a bare port for all interfaces"
        ),
        _ => format!("set {option} to an address of this machine, or to a bare port for all interfaces"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> ListenAddress {
        ListenAddress::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    #[test]
    fn the_announced_address_can_be_reached_from_elsewhere() {
        for (listen, advertised, announced) in [
            ("10.0.0.1:7001", None, "10.0.0.1:7001"),
            ("localhost:7001", None, "localhost:7001"),
            ("[::1]:7001", None, "[::1]:7001"),
            ("0.0.0.0:7001", None, "db1:7001"),
            ("[::]:7001", None, "db1:7001"),
            ("7001", None, "db1:7001"),
            (":7001", None, "db1:7001"),
            ("*:7001", None, "db1:7001"),
            (":7001", Some("kv.example"), "kv.example:7001"),
            (":7001", Some("kv.example:9"), "kv.example:9"),
            ("10.0.0.1:7001", Some("2001:db8::1"), "[2001:db8::1]:7001"),
            ("10.0.0.1:7001", Some("[2001:db8::1]"), "[2001:db8::1]:7001"),
            ("10.0.0.1:7001", Some("[2001:db8::1]:9"), "[2001:db8::1]:9"),
        ] {
            assert_eq!(parse(listen).announced(advertised, "db1:7101"), announced, "{listen} {advertised:?}");
        }
        assert_eq!(parse("7001").announced(None, "[2001:db8::1]:7101"), "[2001:db8::1]:7001");
    }

    #[test]
    fn a_node_is_reached_from_its_own_machine() {
        for (listen, local, is_loopback) in [
            ("7001", Some("127.0.0.1:7001"), false),
            ("0.0.0.0:7001", Some("127.0.0.1:7001"), false),
            ("10.0.0.1:7001", Some("10.0.0.1:7001"), false),
            ("localhost:7001", Some("localhost:7001"), true),
            ("[::1]:7001", Some("[::1]:7001"), true),
            ("127.0.0.1:0", None, true),
        ] {
            assert_eq!(
                (parse(listen).local().as_deref(), parse(listen).is_loopback()),
                (local, is_loopback),
                "{listen}"
            );
        }
    }

    #[test]
    fn invalid_addresses_are_refused() {
        for text in ["", "localhost", "host:", "host:port", "1.2.3.4:70000", "::1:7001"] {
            assert!(ListenAddress::parse(text).is_err(), "{text}");
        }
    }

    #[tokio::test]
    async fn a_host_name_listens_on_all_its_addresses_and_a_bare_port_on_all_interfaces() {
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        for text in [format!("localhost:{port}"), port.to_string(), format!("*:{port}")] {
            let listeners = parse(&text).bind().await.unwrap();
            assert!(std::net::TcpStream::connect(("127.0.0.1", port)).is_ok(), "{text}");
            let has_v6 = std::net::TcpListener::bind("[::1]:0").is_ok();
            let resolves_to_v6 = lookup_host(("localhost", port)).await.unwrap().any(|address| address.is_ipv6());
            if has_v6 && (resolves_to_v6 || !text.starts_with('l')) {
                assert!(std::net::TcpStream::connect(("::1", port)).is_ok(), "{text}");
            }
            drop(listeners);
        }
    }
}
