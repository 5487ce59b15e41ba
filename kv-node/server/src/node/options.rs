//! How a node was started: its addresses and options.

mod message_limit;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kv_node_archive::Archive;
use parking_lot::RwLock;

pub use self::message_limit::MessageLimit;
use crate::users::passwords::Passwords;
use crate::users::tls::client_tls::ClientTls;
use crate::users::tls::peers::PeerSecurity;

/// Default of [`NodeOptions::clients_count_max`].
pub const CLIENTS_COUNT_MAX: usize = 10_000;

/// How a node was started. See the example of [`Node`](crate::Node).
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
/// let mut options = kv_server::NodeOptions::default();
/// options.clients_count_max = 500;
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeOptions {
    /// Most clients at a time. Further ones get an error and are disconnected.
    pub clients_count_max: usize,
    /// The file descriptors that are left for [connections beyond that](crate::clients::places).
    pub(crate) spare_files_count: usize,
    /// Most bytes of replies that wait for one client to read them. Beyond that its requests wait,
    /// up to a quarter as many bytes; then it is disconnected. A single reply may be longer.
    pub unread_bytes_max: usize,
    /// The same for all clients together.
    pub unread_bytes_total_max: usize,
    /// The limit on the messages that wait for one client. `CONFIG SET` changes it.
    pub(crate) message_limit: Arc<RwLock<MessageLimit>>,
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
    /// How long readiness waits for the tables of the search indexes after a start, once the node
    /// has caught up.
    pub index_wait_time_max: Duration,
    /// How this node serves clients while it is a follower.
    pub follower_mode: FollowerMode,
    /// Whether a leader with a lease answers reads without asking other nodes.
    pub lease_reads: bool,
    /// Whether `PING` fails while the node cannot serve clients.
    pub has_strict_ping: bool,
    /// Whether blocking pops deliver at least once: their elements return if this node dies before
    /// it has replied. On by default.
    pub parks_pops: bool,
    /// Whether `CLIENT LIST` has the clients of all nodes.
    pub lists_all_clients: bool,
    /// Whether `HELLO` names the server `redis`.
    pub announces_redis: bool,
    /// Whether the node closes a client's connection, in place of replying `CLUSTERDOWN` or
    /// `UNKNOWN` to a command on keys. It never does so if a write of that pipeline may have run.
    pub disconnects_when_unavailable: bool,
    /// Whether `CLUSTER` fails as on a standalone Redis, unless followers redirect clients.
    pub hides_cluster: bool,
    /// Whether `INFO`, `ROLE` and `HELLO` describe the node as a primary without replicas, whatever
    /// its role. Ignored with [`FollowerMode::Redirect`]: cluster clients need the true roles.
    pub reports_as_primary: bool,
    /// Set if the node belongs to one shard of several.
    pub(crate) shard: Option<ShardOptions>,
    /// Whether commands that change data, settings or members are refused.
    pub(crate) is_read_only: bool,
    /// Whether the users cannot be changed, because another program writes to the store too.
    pub(crate) has_fixed_users: bool,
    /// The port on which the node is a Sentinel and nothing else.
    pub(crate) sentinel_port: Option<u16>,
    /// The name under which Sentinel clients find the leader.
    pub sentinel_name: String,
    /// Whether the cluster's feature level rises only on request. The status tells it.
    pub(crate) holds_upgrade: bool,
    /// What `KV.STATUS SETUP` reports of the command line.
    pub(crate) configured: Configured,
    /// Certificates for clients.
    pub(crate) tls: Option<ClientTls>,
    /// How the peer port is protected. The status tells it.
    pub(crate) peer_security: PeerSecurity,
    /// Clients must give one of these before anything else.
    pub(crate) passwords: Option<Passwords>,
    /// The archive of the cluster.
    pub(crate) archive: Option<Arc<Archive>>,
}

/// What the command line tells the server for `KV.STATUS SETUP`.
#[derive(Clone, Debug, Default)]
pub struct Configured {
    /// The settings that should be equal on all nodes, by name.
    pub settings: BTreeMap<String, String>,
    /// The options for settings of the whole cluster that are set, by name.
    pub given_options: BTreeMap<String, String>,
    pub archive_directory: Option<PathBuf>,
    /// The files with passwords, keys and credentials.
    pub secret_files: Vec<PathBuf>,
    /// The flags that turn a protection off, and are meant for one start.
    pub recovery_flags: Vec<String>,
}

/// The shard of a node, and how it finds the others.
#[derive(Clone, Debug)]
pub struct ShardOptions {
    pub shard: u64,
    /// Peer addresses of each shard, including this one.
    pub peers: BTreeMap<u64, Vec<String>>,
    /// Whether all of those for this shard are nodes of this Raft cluster.
    pub is_listed: bool,
    /// Whether the data directory is new, or marked as that of a divided shard.
    pub starts_divided: bool,
}

impl ShardOptions {
    pub(crate) fn numbers(&self) -> Vec<u64> {
        self.peers.keys().copied().collect()
    }

    pub(crate) fn own_addresses(&self) -> &[String] {
        self.peers.get(&self.shard).map_or(&[], Vec::as_slice)
    }
}

/// How a follower serves requests that need the leader. The same for all nodes of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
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
            spare_files_count: usize::MAX,
            unread_bytes_max: 256 << 20,
            unread_bytes_total_max: 1 << 30,
            request_bytes_max: 512 << 20,
            message_limit: Arc::default(),
            advertised_address: None,
            follower_mode: FollowerMode::Forward,
            lease_reads: false,
            has_strict_ping: false,
            databases_count: 16,
            script_time_max: Duration::from_secs(5),
            index_wait_time_max: Duration::from_secs(60),
            parks_pops: true,
            lists_all_clients: false,
            announces_redis: false,
            disconnects_when_unavailable: false,
            hides_cluster: false,
            reports_as_primary: false,
            shard: None,
            is_read_only: false,
            has_fixed_users: false,
            sentinel_port: None,
            sentinel_name: "mymaster".to_owned(),
            holds_upgrade: false,
            configured: Configured::default(),
            tls: None,
            peer_security: PeerSecurity::Unreported,
            passwords: None,
            archive: None,
        }
    }
}

/// Host and port of an address such as `host:1` or `[::1]:1`; port 0 if there is none.
pub fn split_address(address: &str) -> (&str, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_start_matches('[').trim_end_matches(']'), port.parse().unwrap_or(0))
}

/// The address with this host and port. An IPv6 address gets brackets, unless it has them.
pub fn join_address(host: &str, port: impl std::fmt::Display) -> String {
    let needs_brackets = host.contains(':') && !host.starts_with('[');
    if needs_brackets { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The highest number of a shard. Every node has a connection to each other shard.
pub const SHARDS_COUNT_MAX: u64 = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ipv6_addresses_get_brackets() {
        assert_eq!(["a", "::1", "[::1]"].map(|host| join_address(host, 1)), ["a:1", "[::1]:1", "[::1]:1"]);
    }

    #[test]
    fn addresses_are_split() {
        assert_eq!(split_address("127.0.0.1:7001"), ("127.0.0.1", 7001));
        assert_eq!(split_address("[::1]:7001"), ("::1", 7001));
        assert_eq!(split_address("nonsense"), ("nonsense", 0));
    }
}
