//! The proxy of kv-node. It keeps the connections of an application open when a node fails.
//!
//! The proxy knows no commands and no Raft. It gives each client a *link* to the leader, and keeps
//! what the next leader needs to go on: the input that has no final answer yet, and a token and
//! items that only nodes understand.
//!
//! ```text
//!                 .--------- discovery: one connection to each node, which tells who leads
//!                 v
//! client <--> relay <== link ==> leader
//!               |
//!               kept: input, token, items
//! ```
//!
//! On shards, the proxy has a port for each. A link belongs to one shard, and tells its leader
//! these ports, so that the nodes name them to cluster clients.
//!
//! | file | job |
//! |---|---|
//! | [`frame`] | the bytes of a link, for both of its ends |
//! | `discovery` | finds the leaders, and follows changes of the members |
//! | `relay` | moves the bytes of one client, over one link after the other |
//! | `link` | opens a link, and buffers it |
//! | `downstream`, `backlog`, `bookmark` | what a relay keeps of its client, and of the nodes' frames |
//! | `queue`, `budget` | the memory of the buffers, and its limit |
//! | `metrics`, `readiness`, `http` | what operators see |
//!
//! This crate is internal to kv-node. Any release may change or remove any of its items.

#![forbid(unsafe_code)]

mod backlog;
mod bookmark;
mod budget;
mod discovery;
mod downstream;
pub mod frame;
mod http;
mod link;
mod metrics;
mod queue;
mod readiness;
mod relay;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::bookmark::SharedValues;
use self::budget::Budget;
use self::discovery::{Leaders, Leadership};
pub use self::metrics::Cause;
use self::metrics::Metrics;
use self::readiness::Readiness;
use self::relay::{Openings, Relay};

/// How often the shared values that no client needs any more are dropped.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// A connection to a client or to a node.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Stream for S {}

/// A new connection to a node.
pub struct Connected {
    /// The connection.
    pub stream: Box<dyn Stream>,
    /// The one of the host's addresses that has answered.
    pub endpoint: Option<SocketAddr>,
}

/// How the proxy reaches the nodes.
pub trait Dialer: Send + Sync + 'static {
    /// Connects to the client port at `address`. If an `endpoint` of it is known, only that is
    /// tried, so that no client waits for a name server or for a dead address.
    fn dial<'a>(&'a self, address: &'a str, endpoint: Option<SocketAddr>) -> BoxFuture<'a, io::Result<Connected>>;

    /// The login with which the proxy asks for the addresses of the members. Clients never get it.
    fn login(&self) -> io::Result<frame::Login> {
        Ok(frame::Login::default())
    }
}

/// The settings of a [`Proxy`].
#[derive(Clone, Debug)]
pub struct Options {
    /// The client addresses of some nodes. The proxy learns the others from them.
    pub addresses: Vec<String>,
    /// How long a client is kept without a leader that serves it.
    pub pause_max: Duration,
    /// When the buffers of all clients take more memory, each may only have a small one.
    pub buffer_bytes_max: usize,
    /// Most clients at a time. Further ones get an error.
    pub clients_count_max: usize,
    /// Whether it has a [port](Proxy::set_ports) for each shard. Otherwise a divided cluster
    /// refuses it.
    pub serves_shards: bool,
}

/// Where a client comes from, and where it has connected.
#[derive(Clone, Debug, Default)]
pub struct Arrival {
    /// Its address, for the log.
    pub address: String,
    /// A client on another machine is subject to the protected mode of the nodes.
    pub is_remote: bool,
    /// The shard at whose port it has connected. Otherwise any shard will do.
    pub shard: Option<u64>,
    /// The address at which it reaches the ports of the shards, if the proxy has any.
    pub ports_host: Option<IpAddr>,
    /// How long it may have waited before the proxy began to accept clients.
    pub waited_max: Duration,
}

/// The proxy has closed a connection that it could not keep open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Closing {
    /// The label under which it is counted.
    pub cause: Cause,
    /// The explanation in the log. That of a node is passed on unchanged.
    pub reason: String,
}

/// The port of each shard for which the proxy listens.
type ShardPorts = BTreeMap<u64, u16>;

/// What the clients of a proxy share.
pub struct Proxy {
    options: Options,
    dialer: Box<dyn Dialer>,
    leaders: watch::Sender<Leaders>,
    ports: watch::Sender<ShardPorts>,
    clients: Semaphore,
    openings: Openings,
    budget: Budget,
    values: SharedValues,
    metrics: Metrics,
    readiness: Readiness,
    stopping: CancellationToken,
}

impl Proxy {
    /// A proxy that knows no leader until it is [run](Proxy::run).
    pub fn new(options: Options, dialer: impl Dialer) -> Arc<Proxy> {
        Arc::new(Proxy {
            dialer: Box::new(dialer),
            leaders: watch::Sender::new(Leaders::unknown()),
            ports: watch::Sender::default(),
            clients: Semaphore::new(options.clients_count_max.min(Semaphore::MAX_PERMITS)),
            openings: Openings::default(),
            budget: Budget::new(options.buffer_bytes_max),
            values: SharedValues::default(),
            metrics: Metrics::default(),
            readiness: Readiness::default(),
            stopping: CancellationToken::new(),
            options,
        })
    }

    /// Follows the cluster until the future is dropped.
    pub fn run(self: Arc<Proxy>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let sweep = async {
                loop {
                    tokio::time::sleep(SWEEP_INTERVAL).await;
                    self.values.sweep();
                }
            };
            tokio::join!(discovery::run(&self), sweep);
        })
    }

    /// Serves one client until its connection ends. Returns why, if the proxy has closed it.
    ///
    /// A panic closes only this client, with [`Cause::InternalError`].
    pub fn serve(
        self: Arc<Proxy>,
        mut client: Box<dyn Stream>,
        arrival: Arrival,
    ) -> BoxFuture<'static, Option<Closing>> {
        Box::pin(async move {
            let Ok(_place) = self.clients.try_acquire() else {
                self.metrics.refused_clients.fetch_add(1, Relaxed);
                // The buffer of a new socket has room for it. The client may be gone; ignore the
                // error.
                let _ = client.write_all(b"-ERR max number of clients reached\r\n").await;
                return None;
            };
            let _open = self.metrics.count_client();

            // After a panic, the offsets and buffers of the relay may be wrong. So they are dropped
            // with both sockets, and nothing is resumed or sent.
            let relay = AssertUnwindSafe(async { Relay::new(&self, client, &arrival).run(&arrival.address).await });
            relay.catch_unwind().await.unwrap_or_else(|_| {
                let reason = "a bug in the proxy: see the panic in its log".to_owned();
                Some(self.report_closing(&arrival.address, Cause::InternalError, reason))
            })
        })
    }

    /// Logs and counts a connection that the proxy cannot keep open.
    fn report_closing(&self, client: &str, cause: Cause, reason: String) -> Closing {
        warn!(client, cause = cause.name(), reason, "closed the connection of a client");
        self.metrics.count_closed(cause);
        Closing { cause, reason }
    }

    /// Serves `/livez`, `/readyz` and `/metrics` until the future is dropped.
    pub fn serve_http(self: Arc<Proxy>, listener: TcpListener) -> BoxFuture<'static, ()> {
        http::run(listener, self).boxed()
    }

    /// The numbers of the cluster's shards, as far as they are known. An unsharded cluster is
    /// shard 1.
    pub fn shards(&self) -> BTreeSet<u64> {
        self.leaders.borrow().shard_numbers()
    }

    /// Waits until the [shards](Proxy::shards) are other than these.
    pub async fn await_other_shards(&self, known: &BTreeSet<u64>) {
        let mut leaders = self.leaders.subscribe();
        drop(leaders.wait_for(|now| now.shard_numbers() != *known).await.expect("the proxy has the sender"));
    }

    /// The clients of each of these shards are accepted at its port from now on. The nodes name no
    /// other port.
    pub fn set_ports(&self, by_shard: BTreeMap<u64, u16>) {
        self.ports.send_replace(by_shard);
    }

    /// The memory that counts against [`Options::buffer_bytes_max`].
    pub fn buffered_bytes(&self) -> usize {
        self.budget.used_bytes()
    }

    /// Takes no more requests. Each connection ends when those that it has taken are answered.
    pub fn stop(&self) {
        self.stopping.cancel();
    }

    /// Why a new client would not be served now, if it would not.
    async fn problem(&self) -> Option<String> {
        self.readiness.problem(self).await
    }

    /// Waits until the first nodes have answered. An error says why their cluster cannot be served.
    ///
    /// # Errors
    ///
    /// The cluster refuses proxies, for example because its upgrade is not complete.
    pub async fn await_cluster(&self) -> Result<(), String> {
        let mut leaders = self.leaders.subscribe();
        let known = leaders.wait_for(|now| !matches!(now.any, Leadership::Unknown(_))).await;
        match &known.expect("the proxy has the sender").any {
            Leadership::Refused(reason) => Err(reason.clone()),
            _ => Ok(()),
        }
    }
}
