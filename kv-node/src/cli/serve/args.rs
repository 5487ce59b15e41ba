//! The settings of a node, as the flags of `kv-node serve`.

use std::path::PathBuf;

use clap::Args;
use kv_server::FollowerMode;
use kv_server::unstable::options::MessageLimit;

use super::client_tls::ClientTlsArgs;
use super::drop_in::{DropIn, Switch};
use super::election_timeout::ElectionTimeout;
use super::first_settings::FirstSettings;
use super::given_options::GivenOptions;
use super::listen::ListenAddress;
use super::own_id::OwnId;
use super::peer_tls::PeerTlsArgs;
use super::protected_mode::ProtectedMode;
use super::{budgets, parse_peer, shard, unix_socket};
use crate::cli::archive::ArchiveArgs;
use crate::cli::log::LogFormat;
use crate::cli::settings::units::{bytes, milliseconds, some_bytes, some_milliseconds};

const THREADS_MAX: i64 = 1024;

// Each flag is also a variable and a key in a file: see `settings`. A comment for documentation
// would replace what the help says of the command.
#[derive(Debug, Args)]
pub(in crate::cli) struct ServeArgs {
    // First, because clap takes the values of the other fields out of its matches.
    #[command(flatten)]
    pub(super) given_options: GivenOptions,
    /// Read the settings from this TOML file. Flags and environment variables override it. The
    /// manual's kv-node.toml is an example with all settings.
    #[arg(long, value_name = "FILE")]
    pub(in crate::cli) config: Option<PathBuf>,
    /// Run as the node with this id in --peers. The node's host in --peers may stand for its id,
    /// which lets all nodes share one configuration.
    #[arg(long, value_parser = OwnId::parse)]
    pub(in crate::cli) id: OwnId,
    /// Keep the data in this directory. It is created if it does not exist.
    #[arg(long)]
    pub(in crate::cli) dir: PathBuf,
    /// Accept clients at this address. Give HOST:PORT, or only PORT for all interfaces.
    #[arg(long, value_name = "ADDR", value_parser = ListenAddress::parse)]
    pub(in crate::cli) listen: ListenAddress,
    /// Tell clients and `kv-node status` to reach this node at this address. The default is
    /// --listen. If that is all interfaces, the default host is this node's host in --peers.
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(super) advertise: Option<String>,
    /// Accept the other nodes at this address. Give HOST:PORT, or only PORT for all interfaces.
    #[arg(long, value_name = "ADDR", value_parser = ListenAddress::parse)]
    pub(in crate::cli) peer_listen: ListenAddress,
    /// Serve the status page and metrics at this address. The paths /livez, /readyz and /metrics
    /// are for monitoring. Give HOST:PORT, or only PORT for all interfaces. By default, there is no
    /// HTTP port.
    #[arg(long, value_name = "ADDR", value_parser = ListenAddress::parse)]
    pub(in crate::cli) http: Option<ListenAddress>,
    /// Form a cluster of these nodes. List every node, including this one, with its id and peer
    /// address, as in 1=ADDR,2=ADDR,3=ADDR.
    #[arg(long, value_name = "ID=ADDR,...", required = true, value_delimiter = ',', value_parser = parse_peer)]
    pub(in crate::cli) peers: Vec<(u64, String)>,
    /// Join an existing cluster. The node waits until `kv-node member add` adds it. Its --peers
    /// must list itself and at least one member. This has no effect on later starts.
    #[arg(long)]
    pub(super) join: bool,
    #[command(flatten)]
    pub(in crate::cli) shard: Option<shard::ShardArgs>,
    /// Protect the connections between nodes with the key in this file. All nodes of all shards
    /// need the same key, which `kv-node keygen` generates. During a rotation, the file may
    /// have two lines: the node presents the first key, and accepts both. It is reloaded when it
    /// changes.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["peer_cert", "peer_key", "peer_authority"])]
    pub(in crate::cli) cluster_key_file: Option<PathBuf>,
    #[command(flatten)]
    pub(in crate::cli) peer_tls: Option<PeerTlsArgs>,
    /// Also talk to nodes that have no cluster key or certificate yet. This lets you secure a
    /// running cluster node by node. The peer port stays unprotected until the node is restarted
    /// without this option.
    #[arg(long)]
    pub(in crate::cli) peer_transition: bool,
    /// Run without a cluster key or peer certificates. Anyone who reaches the peer port can then
    /// read and change all data, without a password. Use it only if the network keeps all others
    /// away from that port.
    #[arg(long)]
    pub(super) allow_open_peer_port: bool,
    #[command(flatten)]
    pub(in crate::cli) client_tls: Option<ClientTlsArgs>,
    /// Accept TLS clients at this address, and make TLS optional on the others. This lets clients
    /// move to TLS one by one. Give HOST:PORT, or only PORT for all interfaces.
    #[arg(long, value_name = "ADDR", requires = "client_cert", value_parser = ListenAddress::parse)]
    pub(in crate::cli) tls_listen: Option<ListenAddress>,
    /// Require the password in this file from clients. They send it with AUTH. During a password
    /// rotation, the file may have two lines, and both are valid. It is reloaded when it changes.
    #[arg(long, value_name = "FILE")]
    pub(in crate::cli) password_file: Option<PathBuf>,
    /// Fail a write or a read that has waited this long for a leader. Keep it below the timeout of
    /// the clients, often 5 seconds, after which they retry the request.
    #[arg(long, value_name = "MS", default_value = "4s", value_parser = some_milliseconds)]
    pub(super) write_timeout_ms: u64,
    /// Choose what a follower does with a request that needs the leader. With forward, it passes
    /// the request on, so clients need not know the other nodes. With redirect, it answers MOVED,
    /// and Redis Cluster clients then use the leader; requests without keys are still forwarded.
    /// Use the same value on all nodes.
    #[arg(long, value_name = "MODE", value_enum, default_value_t, hide_possible_values = true)]
    pub(super) follower_mode: FollowerMode,
    /// Let the leader serve reads under a lease, without a round trip to a quorum. This is faster,
    /// but it relies on clocks that run at the same rate, and it slows failover. See
    /// docs/configuration.md.
    #[arg(long)]
    pub(super) lease_reads: bool,
    /// Let the leader serve reads under a lease of 32 ms, which reads renew. Unlike with
    /// --lease-reads, a dead leader is still replaced quickly. But a pause of the clock by 8 ms
    /// can make a read stale.
    #[arg(long, conflicts_with = "lease_reads")]
    pub(super) short_lease_reads: bool,
    /// Start an election when the leader has been silent for this long. With auto, a dead leader is
    /// replaced at once, and the timeout otherwise adapts to the network. With a duration of 500ms
    /// or more, a follower always waits between that and twice as long. Use the same value on all
    /// nodes.
    #[arg(long, value_name = "MS", default_value = "auto", value_parser = ElectionTimeout::parse)]
    pub(super) election_timeout_ms: ElectionTimeout,
    /// Prefer this node as the leader, with a priority up to 255. A leader hands over to a voter of
    /// a higher priority that has been healthy and caught up for ten seconds. A node without this
    /// option has priority 0.
    #[arg(long, value_name = "NUMBER")]
    pub(super) leader_priority: Option<u8>,
    /// Answer PING with an error while this node cannot serve clients, for example without a
    /// quorum. This is for load balancers that check with PING.
    #[arg(long)]
    pub(super) strict_ping: bool,
    /// Report this node as a primary in INFO, ROLE and HELLO, even while it is a follower. This is
    /// for clients behind a load balancer that refuse a replica, such as Valkey GLIDE. Set it on
    /// all nodes, and give clients one address. It cannot be used with --shard or --follower-mode
    /// redirect.
    #[arg(long)]
    pub(super) report_as_primary: bool,
    /// Accept at most this many client connections. With auto, the limit is 10000, or 8 for each
    /// MiB of the node's memory if that is less. The node accepts fewer if its open file limit is
    /// too low.
    #[arg(long, value_name = "COUNT", default_value = "auto", value_parser = budgets::clients_count)]
    pub(in crate::cli) max_clients: u32,
    /// Serve clients and peers with this many threads. The log, checkpoints and scripts have their
    /// own threads. The default is half the number of CPUs.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=THREADS_MAX))]
    pub(super) threads: Option<u16>,
    #[command(flatten)]
    pub(in crate::cli) first_settings: FirstSettings,
    #[command(flatten)]
    pub(in crate::cli) protected_mode: ProtectedMode,
    /// Limit the output buffer of each client, which holds its unread replies. A client that keeps
    /// sending requests beyond the limit is disconnected. With auto, the limit is 256mb, or 1/16 of
    /// the cgroup's memory limit if that is less.
    #[arg(long, value_name = "BYTES", default_value = "auto", value_parser = budgets::of_one_client)]
    pub(super) max_unread_bytes: u64,
    /// Limit the output buffers of all clients together. With auto, the limit is 1gb, or 1/8 of the
    /// cgroup's memory limit if that is less.
    #[arg(long, value_name = "BYTES", default_value = "auto", value_parser = budgets::of_all_clients)]
    pub(super) max_unread_bytes_total: u64,
    /// Limit the unread messages of each subscriber, as in Redis. Give pubsub, a hard limit, a soft
    /// limit, and the seconds for which a subscriber may exceed the soft one. A limit of 0 is none.
    #[arg(long, value_name = "LIMITS", default_value = "pubsub 32mb 0 0", value_parser = budgets::of_subscribers)]
    pub(super) client_output_buffer_limit: MessageLimit,
    /// Limit the memory of one request. It covers the replies, and in a script also Lua and the
    /// writes. With auto, the limit is 512mb, or 1/4 of the cgroup's memory limit if that is less.
    #[arg(long, value_name = "BYTES", default_value = "auto", value_parser = budgets::of_one_request)]
    pub(super) max_request_memory: u64,
    /// Let clients SELECT this many databases. Use the same value on all nodes.
    #[arg(long, value_name = "COUNT", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=i64::from(i32::MAX)))]
    pub(super) databases: u32,
    #[command(flatten)]
    pub(in crate::cli) drop_in: DropIn,
    /// Deliver the elements of blocking pops at least once. If this node dies during a pop, they
    /// return to their queue. With --at-least-once-pops=no, they may be lost, but never come twice.
    #[arg(long, switch = (), default_value = "true", action = clap::ArgAction::Set)]
    pub(super) at_least_once_pops: bool,
    /// Act as a Redis Sentinel, and as nothing else, at this address. Give HOST:PORT, or only PORT
    /// for all interfaces. By default, there is no such port.
    #[arg(long, value_name = "ADDR", value_parser = ListenAddress::parse)]
    pub(in crate::cli) sentinel_listen: Option<ListenAddress>,
    #[command(flatten)]
    pub(super) unix_socket: unix_socket::UnixSocket,
    /// Answer Sentinel clients that ask for this master name.
    #[arg(long, value_name = "NAME", default_value = "mymaster")]
    pub(super) sentinel_name: String,
    /// Abort a script that runs for longer than this. An aborted script writes nothing. CONFIG SET
    /// script-timeout-ms overrides this setting on all nodes, until all of them get a new value.
    #[arg(long, value_name = "MS", default_value = "5s", value_parser = some_milliseconds)]
    pub(super) script_timeout_ms: u64,
    /// After a start, wait at most this long for the tables of the search indexes before reporting
    /// ready. With 0, the node does not wait for them.
    #[arg(long, value_name = "MS", default_value = "60s", value_parser = milliseconds)]
    pub(super) index_wait_ms: u64,
    /// Write a checkpoint after the log has grown by this much. A large data set waits for a log of
    /// half its size. With plenty of disk space, the node waits up to three times as long. The log
    /// reaches back over up to three such intervals.
    #[arg(long, value_name = "BYTES", default_value = "64mb", value_parser = some_bytes)]
    pub(in crate::cli) checkpoint_log_bytes: u64,
    /// Scrub the log and the checkpoints at this rate. This detects and repairs disk corruption
    /// while the node runs. A rate of 0 disables scrubbing.
    #[arg(long, value_name = "BYTES", default_value = "256kb", value_parser = bytes)]
    pub(super) scrub_bytes_per_second: u64,
    /// Audit the data in memory at this rate. This detects and repairs corruption, such as a
    /// flipped bit. A rate of 0 disables the audit.
    #[arg(long, value_name = "BYTES", default_value = "4mb", value_parser = bytes)]
    pub(super) audit_bytes_per_second: u64,
    #[command(flatten)]
    pub(in crate::cli) archive: ArchiveArgs,
    /// Write log messages in this format. The variable KV_LOG sets the log level.
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t)]
    pub(super) log_format: LogFormat,
    /// Keep a rollback possible during a rolling upgrade. Until you run `kv-node upgrade`, the
    /// cluster writes nothing that the previous release cannot read. Set it on every node.
    #[arg(long)]
    pub(super) hold_upgrade: bool,
    /// Use this data directory although it is a stale copy. Do so only if all nodes were restored
    /// from copies and no newer data exists. Writes that were acknowledged after the copy was taken
    /// are lost.
    #[arg(long)]
    pub(super) trust_older_copy: bool,
    /// Serve clients although nodes in --peers belong to another cluster. This risks split brain:
    /// each cluster may acknowledge writes that the other never sees.
    #[arg(long)]
    pub(super) ignore_other_clusters: bool,
    /// Limit each segment file of the replicated log to this size. It must be a multiple of 4096,
    /// from 64 KiB to 1 GiB.
    #[arg(long, value_name = "BYTES", default_value = "64mb", value_parser = bytes)]
    pub(in crate::cli) log_segment_bytes: u64,
    /// Restart to load a checkpoint from the leader if the node has at least this much data. The
    /// node then never holds the data twice. With 0, it never restarts for a checkpoint.
    #[arg(long, value_name = "BYTES", default_value = "64mb", value_parser = bytes)]
    pub(in crate::cli) catch_up_restart_bytes: u64,
}
