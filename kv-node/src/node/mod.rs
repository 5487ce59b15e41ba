//! The state that all client connections of a node share.

pub(crate) mod access;
pub(crate) mod availability;
pub(crate) mod backups;
pub(crate) mod buffers;
mod calls;
pub(crate) mod client;
pub(crate) mod connections;
pub(crate) mod cursors;
pub(crate) mod errors;
pub(crate) mod eviction;
pub(crate) mod export;
pub(crate) mod followers;
pub(crate) mod halt;
pub(crate) mod jobs;
pub(crate) mod levels;
pub(crate) mod listeners;
pub(crate) mod mailbox;
pub(crate) mod monitors;
pub(crate) mod notifications;
pub(crate) mod parking;
pub(crate) mod pause;
pub(crate) mod preparation;
pub(crate) mod presence;
pub(crate) mod process;
pub(crate) mod sentinel;
pub(crate) mod settings;
pub(crate) mod staleness;
pub(crate) mod status;
pub(crate) mod submit;
pub(crate) mod subscription_start;
pub(crate) mod subscriptions;
pub(crate) mod tracking;
pub(crate) mod transaction;
pub(crate) mod waiters;
pub(crate) mod watched;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU16};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt;
use kv_repl::{NodeId, ReplicatedStore};
use tokio::sync::Semaphore;

use crate::archive::{Archive, Turns};
use crate::auth::client_tls::ClientTls;
use crate::auth::passwords::Passwords;
use crate::auth::users::Refusals;
use crate::backend::{Backend, wall_clock_ms};
use crate::monitor::counters::Counters;
use crate::monitor::latencies::Latencies;
use crate::monitor::slow::Slow;
use crate::node::access::in_force::InForce;
use crate::node::access::protection::Protection;
use crate::node::backups::BACKUPS_COUNT_MAX;
use crate::node::connections::Connections;
use crate::node::cursors::Cursors;
use crate::node::jobs::{JobQueue, StartExecutor, Unanswered};
use crate::node::pause::Pause;
use crate::node::staleness::Confirmed;
use crate::node::status::history::History;
use crate::script::{Limits, Texts};
use crate::spec::Catalog;

/// Default of [`NodeOptions::clients_count_max`].
pub const CLIENTS_COUNT_MAX: usize = 10_000;

/// A node: its replicated store, how it was started, and what its client connections share.
///
/// ```
/// use std::sync::Arc;
///
/// use kv_node::{About, Backend, Node, NodeStatus};
///
/// fn node(backend: Arc<dyn Backend>) -> Arc<Node> {
///     let about = About {
///         client_address: "127.0.0.1:7001".into(),
///         peer_address: "127.0.0.1:7101".into(),
///         dir: "/var/lib/kv".into(),
///     };
///     let node = Node::new(backend, about);
///     assert_eq!(NodeStatus::of(&node).addr, "127.0.0.1:7001");
///     node
/// }
/// ```
pub struct Node {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) about: About,
    pub(crate) options: NodeOptions,
    /// The commands that it has.
    pub(crate) catalog: &'static Catalog,
    pub(crate) counters: Counters,
    pub(crate) slow: Slow,
    pub(crate) latencies: Latencies,
    /// Empty unless a task [records](crate::node::status::history::record) it.
    pub(crate) history: History,
    pub(crate) connections: Connections,
    pub(crate) buffers: buffers::Buffers,
    pub(crate) pause: Pause,
    pub(crate) cursors: Cursors,
    pub(crate) waiters: waiters::Waiters,
    pub(crate) parking: parking::Parking,
    pub(crate) uses: eviction::Uses,
    preparations: preparation::Preparations,
    pub(crate) presence: presence::Presence,
    pub(crate) listeners: listeners::Listeners,
    timeline: subscription_start::Timeline,
    pub(crate) availability: availability::Availability,
    peer_health: sentinel::PeerHealth,
    /// Held by the one listener that does the work in the background.
    background: tokio::sync::Mutex<()>,
    pub(crate) monitors: monitors::Monitors,
    pub(crate) process: process::Process,
    pub(crate) replicas: export::Replicas,
    /// Whether a request has waited in vain for the feature level of a new cluster.
    pub(crate) is_old_cluster: std::sync::atomic::AtomicBool,
    pub(crate) confirmed: Confirmed,
    /// The users that this node knows.
    pub(crate) users: InForce,
    /// What users were refused.
    pub(crate) refusals: Refusals,
    pub(crate) protection: Protection,
    pub(crate) proofs: access::proofs::Proofs,
    pub(crate) failed_logins: access::audit::FailedLogins,
    pub(crate) incidents: status::conditions::Incidents,
    /// The scripts that clients of this node have sent.
    pub(crate) scripts: Texts,
    /// Which node writes the archive, if this one leads.
    pub(crate) turns: Arc<Turns>,
    /// One permit for each client that may still connect.
    pub(crate) client_permits: Arc<Semaphore>,
    /// One permit for each backup that clients may still begin.
    pub(crate) backup_permits: Arc<Semaphore>,
    /// The highest feature level of the store that this node has seen in force.
    pub(crate) level: AtomicU16,
    /// Whether it accepts no more clients.
    pub(crate) is_stopping: AtomicBool,
    /// When it was started, by the clock of this machine.
    pub(crate) started_at_ms: u64,
    pub(crate) unanswered: Unanswered,
    executor: OnceLock<JobQueue>,
    start_executor: StartExecutor,
    /// For the thread of the executor, which must not keep the node alive.
    me: Weak<Node>,
    id: OnceLock<NodeId>,
    started: Instant,
}

/// How a node was started. See the example of [`Node`].
#[derive(Clone, Debug)]
pub struct About {
    /// The address that the node listens on for clients, as it was given.
    pub client_address: String,
    /// The address for the other nodes.
    pub peer_address: String,
    /// The data directory.
    pub dir: PathBuf,
}

/// Limits for the clients of a node, and what it tells them of the cluster.
///
/// ```
/// let mut options = kv_node::NodeOptions::default();
/// options.clients_count_max = 500;
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeOptions {
    /// Most clients at a time. Further ones get an error and are disconnected.
    pub clients_count_max: usize,
    /// Most bytes of replies that wait for one client to read them. Beyond that its requests wait,
    /// up to a quarter as many bytes; then it is disconnected. A single reply may be longer.
    pub unread_bytes_max: usize,
    /// The same for all clients together.
    pub unread_bytes_total_max: usize,
    /// Address at which clients on other machines reach this node, if it differs from
    /// [`About::client_address`].
    pub advertised_address: Option<String>,
    /// The number of databases that clients of this node can select.
    pub databases_count: u32,
    /// Most memory for one request: for its replies, and in a script also for the interpreter and
    /// for its writes. The requests that wait may have twice as much together.
    pub request_bytes_max: usize,
    /// How long a script may run, unless the cluster has a setting for it. Then it is stopped, and
    /// has written nothing.
    pub script_time_max: Duration,
    /// How this node serves clients while it is a follower.
    pub follower_mode: FollowerMode,
    /// Whether a leader with a lease answers reads without asking other nodes.
    pub lease_reads: bool,
    /// Whether `PING` fails while the node cannot serve clients.
    pub has_strict_ping: bool,
    /// Whether blocking pops deliver at least once: their elements return if this node dies before
    /// it has replied.
    pub parks_pops: bool,
    /// Whether `CLIENT LIST` has the clients of all nodes.
    pub lists_all_clients: bool,
    /// Whether `HELLO` names the server `redis`.
    pub announces_redis: bool,
    /// Whether the node closes a client's connection, in place of replying `CLUSTERDOWN` or
    /// `UNKNOWN` to a command on keys.
    pub disconnects_when_unavailable: bool,
    /// Whether `CLUSTER` fails as on a standalone Redis, unless followers redirect clients.
    pub hides_cluster: bool,
    /// The port on which the node is a Sentinel and nothing else.
    pub(crate) sentinel_port: Option<u16>,
    /// The name under which Sentinel clients find the leader.
    pub sentinel_name: String,
    /// Whether the cluster's feature level rises only on request. The status tells it.
    pub(crate) holds_upgrade: bool,
    /// Certificates for clients. With them, only encrypted connections are accepted.
    pub(crate) tls: Option<ClientTls>,
    /// Clients must give one of these before anything else.
    pub(crate) passwords: Option<Passwords>,
    /// The archive of the cluster.
    pub(crate) archive: Option<Arc<Archive>>,
}

/// How a follower serves requests that need the leader. The same for all nodes of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum FollowerMode {
    /// It forwards them, so that clients need not know of other nodes.
    #[default]
    Forward,
    /// It answers `MOVED`, and clients of a Redis Cluster then use the leader. Requests without
    /// keys are still forwarded.
    Redirect,
}

impl Default for NodeOptions {
    fn default() -> Self {
        NodeOptions {
            clients_count_max: CLIENTS_COUNT_MAX,
            unread_bytes_max: 256 << 20,
            unread_bytes_total_max: 1 << 30,
            request_bytes_max: 512 << 20,
            advertised_address: None,
            follower_mode: FollowerMode::Forward,
            lease_reads: false,
            has_strict_ping: false,
            databases_count: 16,
            script_time_max: Duration::from_secs(5),
            parks_pops: false,
            lists_all_clients: false,
            announces_redis: false,
            disconnects_when_unavailable: false,
            hides_cluster: false,
            sentinel_port: None,
            sentinel_name: "mymaster".to_owned(),
            holds_upgrade: false,
            tls: None,
            passwords: None,
            archive: None,
        }
    }
}

impl Node {
    /// A node on `backend` that has these commands, and runs jobs in this way.
    pub(crate) fn assemble(
        backend: Arc<dyn Backend>,
        about: About,
        options: NodeOptions,
        catalog: &'static Catalog,
        start_executor: StartExecutor,
    ) -> Arc<Node> {
        let clients_count_max = options.clients_count_max.min(Semaphore::MAX_PERMITS);
        let node = Arc::new_cyclic(|me| Node {
            backend,
            about,
            client_permits: Arc::new(Semaphore::new(clients_count_max)),
            backup_permits: Arc::new(Semaphore::new(BACKUPS_COUNT_MAX)),
            buffers: buffers::Buffers::new(&options),
            options,
            counters: Counters::default(),
            slow: Slow::default(),
            latencies: Latencies::new(catalog.by_number().len()),
            history: History::default(),
            connections: Connections::default(),
            pause: Pause::default(),
            cursors: Cursors::default(),
            waiters: Default::default(),
            parking: Default::default(),
            uses: Default::default(),
            preparations: Default::default(),
            presence: Default::default(),
            listeners: Default::default(),
            timeline: Default::default(),
            availability: Default::default(),
            peer_health: Default::default(),
            background: Default::default(),
            monitors: Default::default(),
            process: Default::default(),
            replicas: Default::default(),
            is_old_cluster: false.into(),
            confirmed: Confirmed::default(),
            users: InForce::default(),
            refusals: Refusals::default(),
            protection: Protection::default(),
            proofs: Default::default(),
            failed_logins: Default::default(),
            incidents: Default::default(),
            scripts: Texts::default(),
            turns: Arc::default(),
            level: AtomicU16::new(1),
            is_stopping: AtomicBool::new(false),
            started_at_ms: wall_clock_ms(),
            unanswered: Unanswered::default(),
            executor: OnceLock::new(),
            start_executor,
            catalog,
            me: me.clone(),
            id: OnceLock::new(),
            started: Instant::now(),
        });
        node.store().inspect(|store| store.keep_history());
        let me = node.me.clone();
        node.backend.serve_calls(Box::new(move |request| match me.upgrade() {
            Some(node) => node.answer_call(request).boxed(),
            None => std::future::ready(Bytes::new()).boxed(),
        }));
        node
    }

    /// Does what its clients need between their requests. It never returns.
    pub(crate) async fn serve_in_background(self: Arc<Node>) {
        let _alone = self.background.lock().await;
        // Eviction can block its task for a while. The set ends it with this one.
        let mut apart = tokio::task::JoinSet::new();
        apart.spawn(Arc::clone(&self).serve_eviction());
        tokio::join!(
            self.presence.run(&self),
            self.serve_listeners(),
            self.serve_parking(),
            self.prove_logins(),
            self.record_timeline(),
            self.watch_availability(),
            self.serve_sentinel_clients()
        );
    }

    /// Runs scripts. Its thread starts with the first one.
    pub(crate) fn executor(&self) -> &JobQueue {
        let limits =
            Limits { time_max: self.options.script_time_max, memory_bytes_max: self.options.request_bytes_max };
        self.executor.get_or_init(|| JobQueue::start(self.start_executor, self.me.clone(), limits))
    }

    /// The replicated store, if the backend is one.
    pub(crate) fn store(&self) -> Option<ReplicatedStore> {
        self.backend.replica().cloned().map(ReplicatedStore::from)
    }

    /// A quick look at the local store, if the backend is a replica.
    pub(crate) fn look_at_store<T>(&self, look: impl FnOnce(&kv_store::Store) -> T) -> Option<T> {
        self.backend.replica().map(|replica| replica.local(|store, _| look(store)))
    }

    pub(crate) fn id(&self) -> NodeId {
        *self.id.get_or_init(|| self.backend.status().me.id)
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// The address at which clients on other machines reach this node.
    pub(crate) fn client_address(&self) -> &str {
        self.options.advertised_address.as_ref().unwrap_or(&self.about.client_address)
    }

    /// What clients are told in `HELLO` and `INFO`.
    pub(crate) fn mode(&self) -> &'static str {
        match self.options.follower_mode {
            FollowerMode::Forward => "standalone",
            FollowerMode::Redirect => "cluster",
        }
    }

    /// The port that the node listens on for clients; 0 if the address has none.
    pub(crate) fn client_port(&self) -> u16 {
        split_address(&self.about.client_address).1
    }
}

/// Host and port of an address such as `host:1` or `[::1]:1`; port 0 if there is none.
pub(crate) fn split_address(address: &str) -> (&str, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_start_matches('[').trim_end_matches(']'), port.parse().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_split() {
        assert_eq!(split_address("127.0.0.1:7001"), ("127.0.0.1", 7001));
        assert_eq!(split_address("[::1]:7001"), ("::1", 7001));
        assert_eq!(split_address("nonsense"), ("nonsense", 0));
    }
}
