//! Serves the store of your own program on a port.
//!
//! Then `redis-cli`, any Redis client, `kv-node status`, `verify` and `backup`, the metrics and the
//! status page work on that program's cluster. Start a server on every node: scripts run on the
//! leader's, and the tools ask all of them.
//!
//! ```
//! use kv_server::embedded::{Options, serve};
//! use kv_repl::transport::memory::MemoryNetwork;
//! use kv_repl::{ReplicaConfig, ReplicatedStore};
//!
//! # let dir = tempfile::tempdir()?;
//! # tokio::runtime::Runtime::new()?.block_on(async {
//! let config = ReplicaConfig::recommended(1, dir.path(), [(1, "here")]);
//! let store = ReplicatedStore::open(config, MemoryNetwork::new().transport("here")).await?;
//! store.list("jobs").push_back("resize 7.png").await?;
//!
//! let server = serve(&store, Options::new("127.0.0.1:0").http("127.0.0.1:0").read_only()).await?;
//! println!("try: redis-cli -p {} lrange jobs 0 -1", server.address().port());
//!
//! server.shutdown().await;
//! store.shutdown().await;
//! # Ok::<(), Box<dyn std::error::Error>>(()) })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The server runs on the caller's tokio runtime. It differs from `kv-node serve` in these ways:
//!
//! - Users cannot be changed, because the store would then refuse your program's own writes, which
//!   belong to no user. There is one [password](Options::password).
//! - It has no TLS and no archive. The program opens, configures and stops the store.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use kv_repl::ReplicatedStore;
use kv_repl::types::Member;
use kv_repl::unstable::ReplicaExt;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::monitor::http;
use crate::monitor::status::sampling;
use crate::node::Node;
use crate::node::options::{About, NodeOptions};
use crate::replication::backend::embedded::Embedded;
use crate::replication::backend::server::ServerBackend;
use crate::server;
use crate::users::passwords::Passwords;
use crate::users::protection::is_loopback;

/// How often the servers exchange their addresses, so that they find one that has moved.
const ADDRESSES_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new server waits for the ports of dropped ones, whose runtime may be busy.
const PORTS_CLOSE_WITHIN: Duration = Duration::from_secs(5);

/// Where and how a store is served. The [module](self) has an example.
#[derive(Clone)]
#[must_use]
pub struct Options {
    listen: String,
    http: Option<String>,
    password: Option<String>,
    is_unprotected: bool,
    node: NodeOptions,
}

impl Options {
    /// Serves Redis clients at this address: `HOST:PORT`, with port 0 for a free one.
    pub fn new(listen: impl Into<String>) -> Options {
        Options {
            listen: listen.into(),
            http: None,
            password: None,
            is_unprotected: false,
            node: NodeOptions::default(),
        }
    }

    /// Also serves the status page, `/metrics`, `/livez` and `/readyz` at this address.
    pub fn http(self, listen: impl Into<String>) -> Options {
        Options { http: Some(listen.into()), ..self }
    }

    /// Refuses every command that changes data, settings or members, with `READONLY`.
    pub fn read_only(mut self) -> Options {
        self.node.is_read_only = true;
        self
    }

    /// Requires this password from clients.
    pub fn password(self, password: impl Into<String>) -> Options {
        Options { password: Some(password.into()), ..self }
    }

    /// Allows an address that other machines can reach, although there is no password.
    pub fn unprotected(self) -> Options {
        Options { is_unprotected: true, ..self }
    }

    /// The address at which other machines reach this server. Set it if the server listens on all
    /// interfaces.
    pub fn advertise(mut self, address: impl Into<String>) -> Options {
        self.node.advertised_address = Some(address.into());
        self
    }

    /// The limits and modes of the server.
    pub fn node_mut(&mut self) -> &mut NodeOptions {
        &mut self.node
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options").field("listen", &self.listen).field("http", &self.http).finish_non_exhaustive()
    }
}

/// A running server. Dropping it disconnects its clients at once. Until then, it keeps the store's
/// node alive.
#[derive(Debug)]
#[must_use = "the server stops when it is dropped"]
pub struct Server {
    address: SocketAddr,
    http_address: Option<SocketAddr>,
    stop: CancellationToken,
    tasks: JoinSet<()>,
    /// The tasks that own a port.
    listening: Vec<AbortHandle>,
    _served: Served,
    /// Keeps the node alive. The tasks must not, because they end only some time after a drop.
    _store: ReplicatedStore,
}

/// The tasks of dropped servers that may still own a port.
static CLOSING: Mutex<Vec<AbortHandle>> = Mutex::new(Vec::new());

impl Drop for Server {
    fn drop(&mut self) {
        let mut closing = CLOSING.lock();
        closing.append(&mut self.listening);
        closing.retain(|task| !task.is_finished());
    }
}

/// The nodes of this process that have a server. A second one would take over the calls from other
/// nodes, among them those that cancel the scripts of the first.
static SERVED: Mutex<Vec<Member>> = Mutex::new(Vec::new());

#[derive(Debug)]
struct Served(Member);

impl Served {
    fn claim(node: Member) -> io::Result<Served> {
        let mut all = SERVED.lock();
        if all.contains(&node) {
            return Err(io::Error::new(ErrorKind::AlreadyExists, "this node of the store has a server already"));
        }
        all.push(node);
        Ok(Served(node))
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        SERVED.lock().retain(|node| *node != self.0);
    }
}

/// Starts a server for this node of a store. It ends when the node stops.
///
/// # Errors
///
/// An address is in use or invalid. [`ErrorKind::InvalidInput`] if other machines could connect and
/// there is no password, or if the password is empty. [`ErrorKind::AlreadyExists`] if the node has
/// a server.
pub async fn serve(store: &ReplicatedStore, options: Options) -> io::Result<Server> {
    let invalid = |reason: String| io::Error::new(ErrorKind::InvalidInput, reason);
    let Options { listen, http, password, is_unprotected, mut node } = options;
    let clients = bind(&listen).await?;
    if !is_loopback(&clients.local_addr()?) && password.is_none() && !is_unprotected {
        return Err(invalid(format!("other machines can reach {listen}: set a password, or call `unprotected`")));
    }
    if password.as_ref().is_some_and(|password| password.contains(['\r', '\n'])) {
        return Err(invalid("the password contains a line break".to_owned()));
    }
    let passwords = password.map(|password| Passwords::new(password.as_bytes())).transpose();
    node.passwords = passwords.map_err(|error| invalid(error.to_string()))?;
    node.has_fixed_users = true;
    let monitors = match http {
        Some(address) => Some(bind(&address).await?),
        None => None,
    };
    start(store, clients, monitors, node).await
}

async fn bind(address: &str) -> io::Result<TcpListener> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("cannot listen on {address}: {error}"));
    match TcpListener::bind(address).await {
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            // After a timeout, the second attempt reports the port.
            let _ = timeout(PORTS_CLOSE_WITHIN, dropped_ports_closed()).await;
            TcpListener::bind(address).await.map_err(named)
        }
        bound => bound.map_err(named),
    }
}

async fn dropped_ports_closed() {
    while !CLOSING.lock().iter().all(AbortHandle::is_finished) {
        sleep(Duration::from_millis(1)).await;
    }
}

pub(crate) async fn start(
    store: &ReplicatedStore,
    clients: TcpListener,
    monitors: Option<TcpListener>,
    options: NodeOptions,
) -> io::Result<Server> {
    let served = Served::claim(store.status().me)?;
    let address = clients.local_addr()?;
    let http_address = monitors.as_ref().map(TcpListener::local_addr).transpose()?;
    let advertised = options.advertised_address.clone().unwrap_or_else(|| address.to_string());
    let embedded = Arc::new(Embedded::new(store.for_background(), &advertised));
    let about =
        About { client_address: address.to_string(), peer_address: String::new(), dir: PathBuf::from(store.dir()) };
    let node = Node::with_options(Arc::new(ServerBackend::embedded(Arc::clone(&embedded))), about, options);
    embedded.exchange_addresses().await;

    let stop = CancellationToken::new();
    let mut tasks = JoinSet::new();
    let mut listening = vec![tasks.spawn(server::run(clients, Arc::clone(&node), stop.clone()))];
    if let Some(listener) = monitors {
        let monitoring = stop.clone().run_until_cancelled_owned(http::run(listener, Arc::clone(&node)));
        listening.push(tasks.spawn(monitoring.map(drop)));
        tasks.spawn(stop.clone().run_until_cancelled_owned(sampling::record(node)).map(drop));
    }
    tasks.spawn(follow(store.for_background().into(), embedded, stop.clone()));
    Ok(Server { address, http_address, stop, tasks, listening, _served: served, _store: store.clone() })
}

/// Keeps the addresses of the other servers, and stops this one with its node.
async fn follow(store: ReplicatedStore, embedded: Arc<Embedded>, stop: CancellationToken) {
    let exchanging = async {
        // The node may have had no cluster at the first exchange. If it gets none, go on anyway.
        let _ = store.wait_ready(ADDRESSES_INTERVAL).await;
        loop {
            embedded.exchange_addresses().await;
            sleep(ADDRESSES_INTERVAL).await;
        }
    };
    tokio::select! {
        () = exchanging => {}
        _ = store.stopped() => stop.cancel(),
        () = stop.cancelled() => {}
    }
}

impl Server {
    /// The address for Redis clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The address of the status page and the metrics, if there is one.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http_address
    }

    /// Answers the requests that are under way, and closes the ports. The store goes on.
    ///
    /// # Panics
    ///
    /// If the server has panicked.
    pub async fn shutdown(mut self) {
        self.stop.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            if let Err(Ok(panic)) = ended.map_err(tokio::task::JoinError::try_into_panic) {
                resume_unwind(panic);
            }
        }
    }
}
