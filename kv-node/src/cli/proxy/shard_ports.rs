//! The port of each shard. It follows from the shard's number, so all proxies with the same option
//! show their clients the same map.
//!
//! A port stays open after its shard was removed, because clients may still have the old map.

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
use crate::cli::serve::listen::bind_each;

/// How often a port is tried that another program has.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct ShardPorts {
    /// The port of shard 1.
    first: u16,
    /// The addresses of the proxy's own port. There is at least one.
    hosts: Vec<IpAddr>,
    listeners: BTreeMap<u64, Vec<TcpListener>>,
    /// The shards of the cluster, at the last look.
    known: BTreeSet<u64>,
    looked_at: Instant,
}

impl ShardPorts {
    /// `own` are the addresses at which the proxy listens already.
    pub(super) fn new(first: u16, own: &[SocketAddr]) -> io::Result<ShardPorts> {
        if own.is_empty() {
            return Err(io::Error::other("--shard-ports needs --listen: a cluster client cannot use a Unix socket"));
        }
        if own.iter().any(|address| address.port() == first) {
            return Err(io::Error::other(format!(
                "the proxy already listens on port {first} for all shards: give --shard-ports a higher one"
            )));
        }

        let hosts = own.iter().map(SocketAddr::ip).collect::<BTreeSet<_>>().into_iter().collect();
        Ok(ShardPorts { first, hosts, listeners: BTreeMap::new(), known: BTreeSet::new(), looked_at: Instant::now() })
    }

    /// Opens the port of each shard that has none.
    pub(super) fn open(&mut self, proxy: &Proxy) {
        let shards = proxy.shards();
        for &shard in &shards {
            if self.listeners.contains_key(&shard) {
                continue;
            }
            match self.bind(shard) {
                Ok((port, listeners)) => {
                    info!(shard, port, "listening for the clients of a shard");
                    self.listeners.insert(shard, listeners);
                    proxy.note_port(shard, Ok(port));
                }
                Err(cause) => {
                    let problem =
                        format!("cannot listen for shard {shard}: {cause}; free that port, or set other --shard-ports");
                    if !self.known.contains(&shard) {
                        warn!(problem, "clients cannot reach a shard");
                    }
                    proxy.note_port(shard, Err(problem));
                }
            }
        }
        self.known = shards;
        self.looked_at = Instant::now();
    }

    fn bind(&self, shard: u64) -> Result<(u16, Vec<TcpListener>), String> {
        let port = shard.saturating_add(u64::from(self.first) - 1);
        let port = u16::try_from(port).map_err(|_| format!("{port} is no port"))?;
        let listeners = bind_each(self.hosts.iter().map(|host| SocketAddr::new(*host, port)));
        Ok((port, listeners.map_err(|error| format!("port {port}: {error}"))?))
    }

    /// Waits for the next client at any port, and opens those of new shards meanwhile. Cancel safe.
    pub(super) async fn accept(&mut self, proxy: &Proxy) -> io::Result<Accepted> {
        loop {
            let lacks_port = self.known.iter().any(|shard| !self.listeners.contains_key(shard));
            tokio::select! {
                accepted = self.accept_at_open_port() => return accepted,
                () = proxy.await_other_shards(&self.known) => {}
                () = sleep_until(self.looked_at + RETRY_INTERVAL), if lacks_port => {}
            }
            self.open(proxy);
        }
    }

    async fn accept_at_open_port(&self) -> io::Result<Accepted> {
        let mut accepts = Vec::new();
        for (shard, listeners) in &self.listeners {
            accepts.extend(listeners.iter().map(|listener| accept_tcp(listener, Some(*shard)).boxed()));
        }
        if accepts.is_empty() { pending().await } else { select_all(accepts).await.0 }
    }

    /// The address at which a client reaches these ports, if it has connected to `local`. A client
    /// of a Unix socket has none.
    pub(super) fn host_for(&self, local: Option<IpAddr>) -> IpAddr {
        let is_bound = |local: &IpAddr| self.hosts.iter().any(|host| host == local || host.is_unspecified());
        match local.filter(is_bound) {
            Some(local) => local,
            None if self.hosts[0].is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            None => self.hosts[0],
        }
    }
}
