//! The port of each shard. It follows from the shard's number, so all proxies with the same option
//! show their clients the same map. If another program has that port, the shard gets a free one:
//! most cluster clients refuse all work while their map has a gap.
//!
//! A shard keeps its port until it is removed. The port then closes, as that of a Redis node does.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_all;
use kv_node_proxy::Proxy;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use super::listeners::{Accepted, accept_tcp};
use crate::cli::serve::listen::{bind_each, is_not_here};

/// The pause before the next attempt, if no port at all could be opened for a shard.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct ShardPorts {
    /// The port of shard 1.
    first: u16,
    /// The addresses of the proxy's own port, those of IPv4 first. There is at least one.
    hosts: Vec<IpAddr>,
    open: BTreeMap<u64, OpenPort>,
    /// The shards of the cluster, at the last look.
    known: BTreeSet<u64>,
    looked_at: Instant,
}

/// One port number, on all hosts that the machine had when it was opened.
struct OpenPort {
    number: u16,
    hosts: Vec<IpAddr>,
    listeners: Vec<TcpListener>,
}

impl ShardPorts {
    /// `own` are the addresses at which the proxy listens already. Without any, it opens no port:
    /// the operator has limited it to a Unix socket.
    pub(super) fn new(first: u16, own: &[SocketAddr]) -> Option<ShardPorts> {
        if own.is_empty() {
            warn!("--shard-ports needs --listen, because a cluster client cannot use a Unix socket: ignoring it");
            return None;
        }

        let all: BTreeSet<IpAddr> = own.iter().map(SocketAddr::ip).collect();
        let is_covered = |host: &IpAddr| all.iter().any(|other| other != host && covers(*other, *host));
        let hosts = all.iter().copied().filter(|host| !is_covered(host)).collect();
        Some(ShardPorts { first, hosts, open: BTreeMap::new(), known: BTreeSet::new(), looked_at: Instant::now() })
    }

    /// Opens a port for each shard that has none, and closes those of removed shards.
    pub(super) fn update(&mut self, proxy: &Proxy) {
        let shards = proxy.shards();
        // While the proxy follows no cluster, it knows no shards.
        let is_removed = |shard: &u64| !shards.is_empty() && !shards.contains(shard);
        let removed: Vec<(u64, OpenPort)> = self.open.extract_if(.., |shard, _| is_removed(shard)).collect();
        for &shard in &shards {
            if self.open.contains_key(&shard) {
                continue;
            }
            match self.bind(shard) {
                Ok(port) => {
                    info!(shard, port = port.number, "listening for the clients of a shard");
                    self.open.insert(shard, port);
                }
                Err(_) if self.known.contains(&shard) => {}
                Err(error) => warn!(shard, %error, "cannot listen for the clients of a shard; retrying"),
            }
        }

        // A port is withdrawn before it closes, because another program may take it then.
        proxy.set_ports(self.open.iter().map(|(shard, port)| (*shard, port.number)).collect());
        for (shard, port) in removed {
            info!(shard, port = port.number, "closing the port of a removed shard");
        }
        self.known = shards;
        self.looked_at = Instant::now();
    }

    fn bind(&self, shard: u64) -> io::Result<OpenPort> {
        let usual = shard.saturating_add(u64::from(self.first) - 1);
        let error = match u16::try_from(usual).map_err(io::Error::other).and_then(|usual| self.bind_port(usual)) {
            Ok(port) => return Ok(port),
            Err(error) => error,
        };

        let free = self.bind_port(0)?;
        warn!(shard, port = usual, %error, instead = free.number, "cannot use the port of a shard, so it gets another");
        Ok(free)
    }

    /// With the number 0, the system chooses a port that is free on the first host.
    fn bind_port(&self, number: u16) -> io::Result<OpenPort> {
        let mut port = OpenPort { number, hosts: Vec::new(), listeners: Vec::new() };
        for &host in &self.hosts {
            match bind_each([SocketAddr::new(host, port.number)]) {
                Ok(listeners) => port.listeners.extend(listeners),
                // The socket unit listens on ::1 even if the machine has no IPv6.
                Err(error) if is_not_here(&error) => continue,
                Err(error) => return Err(error),
            }
            port.hosts.push(host);
            port.number = port.listeners[0].local_addr()?.port();
        }
        if port.hosts.is_empty() { Err(io::ErrorKind::AddrNotAvailable.into()) } else { Ok(port) }
    }

    /// Waits for the next client at any port, and follows the shards meanwhile. Cancel safe.
    pub(super) async fn accept(&mut self, proxy: &Proxy) -> io::Result<Accepted> {
        loop {
            let lacks_port = self.known.len() > self.open.len();
            tokio::select! {
                accepted = self.accept_at_open_port() => return accepted,
                () = proxy.await_other_shards(&self.known) => {}
                () = sleep_until(self.looked_at + RETRY_INTERVAL), if lacks_port => {}
            }
            self.update(proxy);
        }
    }

    async fn accept_at_open_port(&self) -> io::Result<Accepted> {
        let mut accepts = Vec::new();
        for (shard, port) in &self.open {
            accepts.extend(port.listeners.iter().map(|listener| accept_tcp(listener, Some(*shard)).boxed()));
        }
        if accepts.is_empty() { pending().await } else { select_all(accepts).await.0 }
    }

    /// The address at which a client reaches these ports, if it has connected to `local`. A client
    /// of a Unix socket has none.
    pub(super) fn host_for(&self, local: Option<IpAddr>) -> IpAddr {
        // `localhost` may resolve to ::1, but redis-rb and StackExchange.Redis cannot read ::1:6380
        // in `MOVED` and `CLUSTER NODES`, and others cannot read brackets.
        let loopback = local.is_none_or(|local| local.is_loopback()).then_some(Ipv4Addr::LOCALHOST.into());
        let mut candidates = loopback.into_iter().chain(local).chain(self.hosts.iter().copied());
        let is_bound = |address: IpAddr| {
            let is_among = |hosts: &[IpAddr]| hosts.iter().any(|host| covers(*host, address));
            is_among(&self.hosts) && self.open.values().all(|port| is_among(&port.hosts))
        };
        let found = candidates.find(|address| !address.is_unspecified() && is_bound(*address));
        found.unwrap_or(Ipv4Addr::LOCALHOST.into())
    }
}

/// Whether a listener at `host` gets the connections to `address`. The wildcard of IPv6 accepts
/// IPv4 too.
fn covers(host: IpAddr, address: IpAddr) -> bool {
    host == address || host.is_unspecified() && (host.is_ipv6() || address.is_ipv4())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_told_a_bound_address_and_on_loopback_one_of_ipv4() {
        for (hosts, local, expected) in [
            ("127.0.0.1 ::1", "::1", "127.0.0.1"),
            ("::", "::1", "127.0.0.1"),
            ("::1", "::1", "::1"),
            ("127.0.0.2", "127.0.0.2", "127.0.0.2"),
            ("::", "10.0.0.6", "10.0.0.6"),
            ("::", "2001:db8::6", "2001:db8::6"),
            // The client has come through a Unix socket, or a socket from systemd beside --listen.
            ("::", "", "127.0.0.1"),
            ("10.0.0.6", "", "10.0.0.6"),
            ("0.0.0.0", "::1", "127.0.0.1"),
        ] {
            let own: Vec<SocketAddr> = hosts.split(' ').map(|host| SocketAddr::new(host.parse().unwrap(), 1)).collect();
            let named = ShardPorts::new(2, &own).unwrap().host_for(local.parse().ok());
            assert_eq!(named.to_string(), expected, "{local} at {hosts}");
        }
    }

    #[tokio::test]
    async fn a_host_that_the_machine_lacks_is_neither_needed_nor_named() {
        let own = ["127.0.0.1:1", "192.0.2.1:1"].map(|address| address.parse::<SocketAddr>().unwrap());
        let mut ports = ShardPorts::new(2, &own).unwrap();
        let port = ports.bind_port(0).unwrap();
        ports.open.insert(1, port);
        assert_eq!(ports.host_for(Some(own[1].ip())), own[0].ip());
    }
}
