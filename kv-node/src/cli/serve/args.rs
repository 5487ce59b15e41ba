//! The settings of a node, as the flags of `kv-node serve`.

use std::path::PathBuf;

use clap::Args;
use kv_server::node::options::{CLIENTS_COUNT_MAX, FollowerMode};

use super::client_tls::ClientTlsArgs;
use super::drop_in::DropIn;
use super::election_timeout::ElectionTimeout;
use super::first_settings::FirstSettings;
use super::listen::ListenAddress;
use super::own_id::OwnId;
use super::peer_tls::PeerTlsArgs;
use super::protected_mode::ProtectedMode;
use super::{budgets, parse_peer, shard, unix_socket};
use crate::cli::archive::ArchiveArgs;
use crate::cli::log::LogFormat;
use crate::cli::settings::units::{bytes, some_bytes, some_milliseconds};

const AFTER_HELP: &str = "Sizes accept kb, mb or gb, and durations ms, s, m or h: 64MiB, 10s.";
const THREADS_MAX: i64 = 1024;

// Each flag is also a variable and a key in a file: see `settings`. A comment for documentation
// would replace what the help says of the command.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(in crate::cli) struct ServeArgs {
    /// Configuration file (TOML). Flags and environment variables override it; see
    /// docs/kv-node.toml for an example
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    /// This node's id in --peers, or its host there, which lets all nodes share one configuration
    #[arg(long, value_parser = OwnId::parse)]
    pub(in crate::cli) id: OwnId,
    /// Data directory; created if it does not exist
    #[arg(long)]
    pub(in crate::cli) dir: PathBuf,
    /// Address for clients: HOST:PORT, or PORT for all interfaces
    #[arg(long, value_name = "ADDR", value_parser = ListenAddress::parse)]
    pub(in crate::cli) listen: ListenAddress,
    /// Address at which remote clients and `kv-node status` reach this node, if it differs from
    /// --listen. If --listen is all interfaces, the host defaults to this node's host in --peers
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(super) advertise: Option<String>,
    /// Address for peers: HOST:PORT, or PORT for all interfaces
    #[arg(long, value_name = "ADDR", value_parser = ListenAddress::parse)]
    pub(in crate::cli) peer_listen: ListenAddress,
    /// Address for monitoring over HTTP: the status page, /livez, /readyz and /metrics. HOST:PORT,
    /// or PORT for all interfaces. Off by default
    #[arg(long, value_name = "ADDR", value_parser = ListenAddress::parse)]
    pub(in crate::cli) http: Option<ListenAddress>,
    /// Every node, including this one, with its peer address: 1=ADDR,2=ADDR,3=ADDR
    #[arg(long, value_name = "ID=ADDR,...", required = true, value_delimiter = ',', value_parser = parse_peer)]
    pub(in crate::cli) peers: Vec<(u64, String)>,
    /// Join an existing cluster: wait until `kv-node member add` adds this node. --peers must list
    /// this node and at least one member. Has no effect on later starts
    #[arg(long)]
    pub(super) join: bool,
    #[command(flatten)]
    pub(in crate::cli) shard: Option<shard::ShardArgs>,
    #[command(flatten)]
    pub(in crate::cli) peer_tls: Option<PeerTlsArgs>,
    #[command(flatten)]
    pub(in crate::cli) client_tls: Option<ClientTlsArgs>,
    /// File with the password that clients must send with AUTH. During a password rotation it may
    /// have two lines, both valid. It is reloaded when it changes
    #[arg(long, value_name = "FILE")]
    pub(in crate::cli) password_file: Option<PathBuf>,
    /// How long a write or read waits for a leader before it fails. Keep it below the clients'
    /// timeout (often 5 seconds), after which they retry the request
    #[arg(long, value_name = "MS", default_value = "4s", value_parser = some_milliseconds)]
    pub(super) write_timeout_ms: u64,
    /// What a follower does with a request that needs the leader. Use the same value on all nodes
    #[arg(long, value_name = "MODE", value_enum, default_value_t)]
    pub(super) follower_mode: FollowerMode,
    /// As leader, serve reads under a lease, without a round trip to a quorum. This is faster, but
    /// relies on clocks that run at the same rate, and slows failover: see docs/configuration.md
    #[arg(long)]
    pub(super) lease_reads: bool,
    /// The same under a lease of 32 ms that reads renew, so that a dead leader is still replaced
    /// within 100 ms. A pause of the clock by 8 ms can then make a read stale
    #[arg(long, conflicts_with = "lease_reads")]
    pub(super) short_lease_reads: bool,
    /// How long a follower waits for its leader before it starts an election. auto replaces a dead
    /// leader at once, and adapts to the network otherwise. With a duration of 500ms or more, it
    /// always waits between that and twice as long. Use the same value on all nodes
    #[arg(long, value_name = "MS", default_value = "auto", value_parser = ElectionTimeout::parse)]
    pub(super) election_timeout_ms: ElectionTimeout,
    /// Answer PING with an error while this node cannot serve clients, for example without a
    /// quorum. For load balancers that check with PING
    #[arg(long)]
    pub(super) strict_ping: bool,
    /// Report this node as a primary in INFO, ROLE and HELLO, also while it is a follower. For
    /// clients behind a load balancer that refuse a replica, such as Valkey GLIDE. Set it on all
    /// nodes, and give clients one address. Not with --shard or --follower-mode redirect
    #[arg(long)]
    pub(super) report_as_primary: bool,
    /// Maximum number of client connections; fewer if the open file limit is too low
    #[arg(long, value_name = "COUNT", default_value_t = CLIENTS_COUNT_MAX as u32, value_parser = clap::value_parser!(u32).range(1..))]
    pub(in crate::cli) max_clients: u32,
    /// Threads that serve clients and peers. The log, checkpoints and scripts have their own.
    /// Defaults to half the number of CPUs
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=THREADS_MAX))]
    pub(super) threads: Option<u16>,
    #[command(flatten)]
    pub(in crate::cli) first_settings: FirstSettings,
    #[command(flatten)]
    pub(in crate::cli) protected_mode: ProtectedMode,
    /// Output buffer limit: maximum bytes of unread replies per client. A client that keeps sending
    /// requests beyond it is disconnected. auto is 256mb, or 1/16 of the cgroup's memory limit
    /// if that is less
    #[arg(long, value_name = "BYTES", default_value = "auto", value_parser = budgets::of_one_client)]
    pub(super) max_unread_bytes: u64,
    /// Output buffer limit for all clients together. auto is 1gb, or 1/8 of the cgroup's memory
    /// limit if that is less
    #[arg(long, value_name = "BYTES", default_value = "auto", value_parser = budgets::of_all_clients)]
    pub(super) max_unread_bytes_total: u64,
    /// Memory for one request: for its replies, and in a script also for Lua and for its writes.
    /// auto is 512mb, or 1/4 of the cgroup's memory limit if that is less
    #[arg(long, value_name = "BYTES", default_value = "auto", value_parser = budgets::of_one_request)]
    pub(super) max_request_memory: u64,
    /// Number of databases that clients can SELECT. Use the same on all nodes
    #[arg(long, value_name = "COUNT", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=i64::from(i32::MAX)))]
    pub(super) databases: u32,
    #[command(flatten)]
    pub(in crate::cli) drop_in: DropIn,
    /// Address on which this node is a Redis Sentinel and nothing else: HOST:PORT, or PORT for all
    /// interfaces. Off by default
    #[arg(long, value_name = "ADDR", value_parser = ListenAddress::parse)]
    pub(in crate::cli) sentinel_listen: Option<ListenAddress>,
    #[command(flatten)]
    pub(super) unix_socket: unix_socket::UnixSocket,
    /// Master name that Sentinel clients ask for
    #[arg(long, value_name = "NAME", default_value = "mymaster")]
    pub(super) sentinel_name: String,
    /// Script timeout. A script that exceeds it is aborted and writes nothing. CONFIG SET
    /// script-timeout-ms overrides it on all nodes
    #[arg(long, value_name = "MS", default_value = "5s", value_parser = some_milliseconds)]
    pub(super) script_timeout_ms: u64,
    /// Write a checkpoint after this much log. A large data set waits for a log of half its size,
    /// or of its full size if the disk has plenty of space. The log takes up to three times as much
    #[arg(long, value_name = "BYTES", default_value = "64mb", value_parser = some_bytes)]
    pub(in crate::cli) checkpoint_log_bytes: u64,
    /// Rate at which the log and the checkpoints are scrubbed, to detect and repair disk corruption
    /// while the node runs. 0 disables scrubbing
    #[arg(long, value_name = "BYTES", default_value = "256kb", value_parser = bytes)]
    pub(super) scrub_bytes_per_second: u64,
    /// Rate at which the data in memory is audited, to detect and repair corruption such as a
    /// flipped bit. 0 disables the audit
    #[arg(long, value_name = "BYTES", default_value = "4mb", value_parser = bytes)]
    pub(super) audit_bytes_per_second: u64,
    #[command(flatten)]
    pub(in crate::cli) archive: ArchiveArgs,
    /// Log format: text, or JSON with one object per line
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t)]
    pub(super) log_format: LogFormat,
    /// Keep a rollback possible during a rolling upgrade: write nothing that the previous release
    /// cannot read until `kv-node upgrade` is run. Set it on every node
    #[arg(long)]
    pub(super) hold_upgrade: bool,
    /// Use this data directory although it is a stale copy. Only use this if all nodes were
    /// restored from copies and no newer data exists: writes acknowledged after the copy was taken
    /// are lost
    #[arg(long)]
    pub(super) trust_older_copy: bool,
    /// Serve clients although nodes in --peers belong to another cluster. This risks split brain:
    /// each cluster may acknowledge writes that the other never sees
    #[arg(long)]
    pub(super) ignore_other_clusters: bool,
    /// Largest size of a log segment: a multiple of 4096, from 64 KiB to 1 GiB
    #[arg(long, value_name = "BYTES", default_value = "64mb", value_parser = bytes)]
    pub(in crate::cli) log_segment_bytes: u64,
    /// With this much data, a node that needs a checkpoint from the leader restarts to load it, so
    /// it never holds the data twice; 0 for never
    #[arg(long, value_name = "BYTES", default_value = "64mb", value_parser = bytes)]
    pub(in crate::cli) catch_up_restart_bytes: u64,
}
