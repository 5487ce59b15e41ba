//! `kv-node serve`: runs one node until it is told to stop.

mod args;
pub(super) mod budgets;
pub(super) mod client_tls;
mod configured;
pub(super) mod data_directory;
pub(super) mod drop_in;
mod earlier_history;
mod election_timeout;
mod ending;
pub(super) mod first_settings;
mod given_options;
pub(super) mod listen;
pub(super) mod open_files;
pub(super) mod open_port;
pub(super) mod own_id;
pub(super) mod password_file;
pub(super) mod peer_tls;
pub(super) mod peer_transport;
pub(super) mod protected_mode;
mod rollback;
pub(super) mod servers;
pub(super) mod service_manager;
pub(super) mod shard;
pub(super) mod signals;
pub(super) mod unix_socket;
pub(super) mod watched_files;

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::available_parallelism;
use std::time::Duration;

use futures::FutureExt;
use futures::future::pending;
use kv_node_archive::Archive;
use kv_node_util::blocking::SpareThreads;
use kv_node_util::test_times::time_for_tests;
use kv_repl::unstable::ReplicaExt;
use kv_repl::{NodeId, Replica, ReplicaConfig, StartError};
use kv_server::unstable::access::protection::is_loopback;
use kv_server::unstable::auth::peers::PeerSecurity;
use kv_server::unstable::backend::server::ServerBackend;
use kv_server::unstable::clients::connections::Port;
use kv_server::unstable::clients::places::places_beyond;
use kv_server::unstable::clients::threads::blocking_threads_max;
use kv_server::unstable::monitor::counters::EARLIER_CORRUPTIONS;
use kv_server::unstable::node::bootstrap::{self, FirstSettings};
use kv_server::unstable::node::{edited_options, memory};
use kv_server::unstable::status::history;
use kv_server::unstable::{NodeExt, NodeOptionsExt, http};
use kv_server::{About, FollowerMode, Node, NodeOptions};
use kv_store::Store;
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

pub(super) use self::args::ServeArgs;
use self::client_tls::ClientTlsError;
use self::ending::Ending;
use self::listen::ListenAddress;
use self::open_files::{Needs, TooFewFiles, make_room};
use self::open_port::{LocalPeers, OpenPort, Peers};
use self::own_id::OwnIdError;
use self::password_file::PasswordFileError;
use self::peer_transport::{PeerTransport, PeerTransportError};
use self::protected_mode::warn_if_open;
use self::signals::Signals;
use super::settings::unknown_variables;
use super::{log, print_error};
use servers::Server;

/// If the data is read within this time, clients first connect to a node that is ready.
const QUIET_START_MAX: Duration = Duration::from_millis(250);
/// How long a client waits while the node knows that it cannot serve. Short, so that the client
/// tries another node soon.
const HOPELESS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a sync may hang before a node that disconnects its clients gives up its disk. They
/// should be on another node before their own timeout, which is often 5 seconds.
const STALL_TIME_MAX: Duration = Duration::from_secs(2);
/// The log keeps so many further segments for an archive that is being written.
const ARCHIVED_SEGMENTS_MAX: u64 = 64;
/// How long a node that restarts waits for its earlier tasks. One of them may hang on a disk.
const TASKS_END_TIME_MAX: Duration = Duration::from_secs(5);

/// Why a node does not run: one line, which says what to do.
#[derive(Debug, Error)]
enum ServeError {
    #[error("{0}")]
    UnixSocket(String),
    #[error("{0}")]
    Shard(String),
    #[error("{0}; remove --report-as-primary")]
    ReportAsPrimary(String),
    #[error("cannot create the directory {}: {source}; choose another with --dir", path.display())]
    Directory { path: PathBuf, source: std::io::Error },
    #[error("cannot listen on {address}: {source}; {}", listen::advice(source, option))]
    Listen { option: &'static str, address: String, source: std::io::Error },
    #[error("{0}")]
    OwnId(#[from] OwnIdError),
    #[error("{0}; {advice}", advice = OpenPort::ADVICE)]
    OpenPort(#[from] OpenPort),
    #[error("cannot start: {0}")]
    Start(#[from] StartError),
    #[error("{0}")]
    PeerTransport(#[from] PeerTransportError),
    #[error("{0}")]
    ClientTls(#[from] ClientTlsError),
    #[error("{0}")]
    PasswordFile(#[from] PasswordFileError),
    #[error("{0}")]
    OpenFiles(#[from] TooFewFiles),
    #[error("operating system error: {0}")]
    System(#[from] std::io::Error),
    #[error("stopped: {0}")]
    Stopped(String),
    /// The node cannot go on with its disk or its state in memory as it is, and has to be opened
    /// again. It may come back as a new member.
    #[error("stopped: {0}")]
    MustRestart(String),
}

pub(super) fn parse_peer(text: &str) -> Result<(u64, String), String> {
    let (id, address) = text.split_once('=').ok_or("expected ID=ADDR, for example 1=127.0.0.1:7101")?;
    let id = id.parse().ok().filter(|id| *id > 0).ok_or_else(|| format!("{id:?} is not a node id: ids start at 1"))?;
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    port.ok_or_else(|| format!("{address:?} has no port"))?;
    Ok((id, address.to_owned()))
}

pub(super) fn run(args: ServeArgs) -> ExitCode {
    let log = match log::start(args.log_format) {
        Ok(log) => log,
        Err(error) => {
            print_error(error);
            return ExitCode::FAILURE;
        }
    };
    if let Some(path) = &args.config {
        info!(path = %path.display(), "loaded the configuration file; flags and environment variables override it");
    }
    let unknown = unknown_variables();
    if !unknown.is_empty() {
        warn!(variables = unknown.join(" "), "ignoring unknown environment variables");
    }
    // They outlive a restart, so that no signal is lost in between.
    let mut signals = None;
    let ended = loop {
        match run_once(&args, &mut signals) {
            Err(ServeError::MustRestart(reason)) => warn!(%reason, "the node stopped and is restarting"),
            ended => break ended,
        }
    };
    log.finish(ended.as_ref().err().map(|error| format!("kv-node: {error}")));
    if ended.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Fewer threads than processors: requests that go from thread to thread cost more than they gain,
/// and the other threads need processors, too.
fn default_threads() -> usize {
    available_parallelism().map_or(1, |processors| processors.get().div_ceil(2))
}

fn run_once(args: &ServeArgs, signals: &mut Option<Signals>) -> Result<(), ServeError> {
    let threads = args.threads.map_or_else(default_threads, usize::from);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .max_blocking_threads(blocking_threads_max())
        .enable_all()
        .build()?;
    let spare_threads = SpareThreads::keep(&runtime);
    let signals = match signals {
        Some(signals) => signals,
        // Installed first, so that a signal during the start does not kill the process without a
        // log line.
        None => signals.insert(runtime.block_on(async { Signals::watch() })?),
    };
    let ended = runtime.block_on(serve(args, signals));
    drop(spare_threads);
    if let Err(ServeError::MustRestart(_)) = ended {
        // The tasks hold the listeners, whose addresses the next run needs.
        runtime.shutdown_timeout(TASKS_END_TIME_MAX);
    } else {
        // Does not wait for a thread that hangs on a disk. Nothing is lost: confirmed writes are
        // durable.
        runtime.shutdown_background();
    }
    ended
}

async fn serve(args: &ServeArgs, signals: &mut Signals) -> Result<(), ServeError> {
    signals.is_ready = false;
    let (id, peer_address) = args.id.find(&args.peers)?;
    let mut options = args.node_options()?;
    // Before the directory is touched, so that the earlier release can still be started.
    let is_confined = args.accepted_peers()? == Peers::Local;
    make_directory(&args.dir)?;
    let clients = listen("--listen", &args.listen).await?;
    let tls_clients = listen_if_set("--tls-listen", &args.tls_listen).await?;
    let sentinels = listen_if_set("--sentinel-listen", &args.sentinel_listen).await?;
    let (socket, _socket_file) = args.unix_socket.listen().await.map_err(ServeError::UnixSocket)?.unzip();
    options.set_sentinel_port(sentinels.first().and_then(|listener| Some(listener.local_addr().ok()?.port())));
    let is_reachable = !clients.iter().chain(&tls_clients).chain(&sentinels).all(is_local);
    let peers = listen("--peer-listen", &args.peer_listen).await?.remove(0);
    let peers = PeerTransport::of_node(args, peers.into_std()?)?;
    options.set_peer_security(if is_confined { PeerSecurity::Local } else { peers.security() });
    let monitors = listen_if_set("--http", &args.http).await?;

    let backend = Arc::new(ServerBackend::new(NodeId::new(id)));
    let about =
        About { client_address: args.listen.to_string(), peer_address: peer_address.to_owned(), dir: args.dir.clone() };
    let node = Node::with_options(backend.clone(), about, options);
    let first_settings = args.first_settings.without_defaults(args.archive.empty_start());
    let _memory_watch = prepare(&node, args, &first_settings)?;
    let shutdown = node.process().shutdown.get_or_init(CancellationToken::new);
    // Answers from the first moment to the last.
    let mut monitoring: JoinSet<()> = monitors.into_iter().map(|listener| http::run(listener, node.clone())).collect();
    monitoring.spawn(history::record(node.clone()));
    monitoring.spawn(kv_server::unstable::access::reset::serve(Arc::clone(node.access()), node.about().dir.clone()));
    monitoring.spawn(service_manager::feed_watchdog().boxed());
    service_manager::show("loading data from disk");
    let mut opening = pin!(start_replica(args, id, &node, peers));
    // If the data takes longer to read, clients may connect meanwhile and get `-LOADING`.
    let opened = timeout(QUIET_START_MAX, &mut opening).await;
    let ports = [(clients, Port::Clients), (tls_clients, Port::TlsClients), (sentinels, Port::Sentinel)];
    let stop = CancellationToken::new();
    let mut server = Server::start(ports, socket, &node, &stop);
    let (owner, duty) = match opened {
        Ok(opened) => opened?,
        Err(_) => tokio::select! {
            opened = &mut opening => opened?,
            () = signals.stop_or(shutdown) => {
                info!("stopped before the data was fully loaded");
                return Ok(());
            }
            failure = server.failure() => return Err(ServeError::Stopped(failure)),
        },
    };
    // The tasks of the server must be able to wind down after a panic in the store.
    let replica = owner.for_background();
    backend.set_ready(replica.clone());
    node.access().reload_rules();
    if is_reachable && !node.access().always_authenticates() {
        tokio::spawn(warn_if_open(node.clone(), replica.clone()).boxed());
    }
    let mut archiving = node.options().archive().map(|archive| archive.start(&replica, node.turns().clone()));
    info!(id, clients = node.client_address(), peers = node.about().peer_address, "ready");
    service_manager::ready(&format!("node {id}, clients at {}", node.client_address()));
    signals.is_ready = true;

    let mut duty = with_bootstrap(duty, args, &node, &replica, &first_settings).boxed();
    let failure = tokio::select! {
        () = signals.stop_or(shutdown) => {
            service_manager::stopping();
            None
        }
        failure = replica.stopped() => Some(failure.unwrap_or_else(|| "the replica exited".to_owned())),
        failure = server.failure() => Some(failure),
        failure = &mut duty => Some(failure),
        never = servers::watch_archive(archiving.as_mut()) => match never {},
    };
    info!("stopping");
    stop.cancel();
    let (duty, archiving) = if failure.is_none() { (Some(duty), archiving) } else { Default::default() };
    Ending { server, duty, archiving }.run(&replica, signals).await;
    monitoring.shutdown().await;
    EARLIER_CORRUPTIONS.fetch_add(replica.stats().state_corruptions, Relaxed);
    match failure {
        None => Ok(()),
        Some(_) if replica.health().starts_again() && signals.has_stopped => Ok(()),
        Some(reason) if replica.health().starts_again() => Err(ServeError::MustRestart(reason)),
        Some(reason) => Err(ServeError::Stopped(reason)),
    }
}

/// Does what has to precede the first client.
fn prepare(node: &Arc<Node>, args: &ServeArgs, first_settings: &FirstSettings) -> Result<memory::Watch, ServeError> {
    bootstrap::begin(node, first_settings);
    rollback::begin(node);
    args.drop_in.set_defaults(node.slow());
    Ok(memory::watch(node, Duration::from_millis(args.write_timeout_ms))?)
}

/// Completes the bootstrap beside the `duty`, and then follows the options.
/// Returns only when that has failed, with the reason.
async fn with_bootstrap(
    duty: shard::Duty,
    args: &ServeArgs,
    node: &Node,
    replica: &Replica<Store>,
    first_settings: &FirstSettings,
) -> String {
    let archive_address = args.archive.options().map(|options| options.address);
    tokio::select! {
        failure = duty => failure,
        never = rollback::watch(node, replica) => match never {},
        never = bootstrap::complete(node, replica, first_settings).then(|()| edited_options::follow(node)) => match never {},
        never = earlier_history::watch(node, replica, archive_address).then(|()| pending()) => never,
    }
}

fn make_directory(dir: &Path) -> Result<(), ServeError> {
    data_directory::prepare(dir).map_err(|source| ServeError::Directory { path: dir.to_owned(), source })
}

async fn listen(option: &'static str, address: &ListenAddress) -> Result<Vec<TcpListener>, ServeError> {
    let failed = |source| ServeError::Listen { option, address: address.to_string(), source };
    address.bind().await.map_err(failed)
}

async fn listen_if_set(option: &'static str, address: &Option<ListenAddress>) -> Result<Vec<TcpListener>, ServeError> {
    match address {
        Some(address) => listen(option, address).await,
        None => Ok(Vec::new()),
    }
}

/// Whether only clients on this machine can connect.
fn is_local(listener: &TcpListener) -> bool {
    listener.local_addr().is_ok_and(|address| is_loopback(&address))
}

async fn start_replica(
    args: &ServeArgs,
    id: u64,
    node: &Arc<Node>,
    transport: PeerTransport,
) -> Result<(Replica<Store>, shard::Duty), ServeError> {
    let mut config = ReplicaConfig::new(id, args.dir.clone(), args.peers.clone());
    node.client_address().clone_into(&mut config.client_address);
    config.write_timeout = Duration::from_millis(args.write_timeout_ms);
    config.read_timeout = config.write_timeout;
    config.hopeless_timeout = HOPELESS_TIMEOUT;
    config.checkpoint_log_bytes = args.checkpoint_log_bytes;
    config.log_segment_bytes = args.log_segment_bytes;
    config.scrub_bytes_per_second = args.scrub_bytes_per_second;
    config.audit_bytes_per_second = args.audit_bytes_per_second;
    config.outcome_bytes_max = args.max_request_memory;
    budgets::fit_replication(&mut config);
    config.halts_at_fatal_entries = true;
    config.reopens_to_catch_up_from_bytes = Some(args.catch_up_restart_bytes).filter(|bytes| *bytes > 0);
    config.raises_level = !args.hold_upgrade;
    config.rehashes_existing_store = true;
    config.leader_priority = args.leader_priority.unwrap_or(0);
    config.leader_priority_delay = time_for_tests("KV_TEST_PRIORITY_DELAY_MS").unwrap_or(config.leader_priority_delay);
    config.compare_interval = time_for_tests("KV_TEST_COMPARE_INTERVAL_MS").unwrap_or(config.compare_interval);
    config.raft = args.election_timeout_ms.raft_options(args.lease_reads || args.short_lease_reads);
    config.raft.short_lease = args.short_lease_reads;
    if args.drop_in.disconnects() {
        config.raft.write_stall_max = STALL_TIME_MAX.max(config.raft.election_timeout_max);
    }
    config.founding_mark = args.protected_mode.founding_mark();
    config.trusts_older_copy = args.trust_older_copy;
    config.ignores_other_clusters = args.ignore_other_clusters;
    // No command subscribes to changes yet, so none are kept.
    config.changes_bytes_max = 0;
    let is_new =
        bootstrap::mark_if_new(&args.dir).map_err(|source| ServeError::Directory { path: args.dir.clone(), source })?;
    // A leader of release 0.1.6 would hold a new cluster below the level at which this node serves.
    config.raft.campaigns_at_start |= is_new && args.hold_upgrade;
    match transport {
        PeerTransport::Plain(tcp) if args.accepted_peers()? == Peers::Local => {
            shard::start(node, args.join, config, LocalPeers::new(tcp, Arc::clone(node.access()))).await
        }
        PeerTransport::Plain(tcp) => shard::start(node, args.join, config, tcp).await,
        PeerTransport::Tls(tls) => shard::start(node, args.join, config, *tls).await,
    }
}

impl ServeArgs {
    /// The address of this node in `--peers`; empty if it is not there.
    pub(super) fn own_peer_address(&self) -> &str {
        self.id.find(&self.peers).map_or("", |(_, address)| address)
    }

    /// The address at which clients are told to reach this node.
    pub(super) fn announced_address(&self) -> String {
        self.listen.announced(self.advertise.as_deref(), self.own_peer_address())
    }

    /// The size of the newest checkpoint, which is that of the data; 0 if there is none.
    pub(super) fn data_bytes(&self) -> u64 {
        let files = std::fs::read_dir(self.dir.join("checkpoints")).into_iter().flatten().flatten();
        let checkpoints = files.filter(|file| file.path().extension().is_some_and(|end| end == "checkpoint"));
        let newest = checkpoints.filter_map(|file| file.metadata().ok()).max_by_key(|file| file.modified().ok());
        newest.map_or(0, |file| file.len())
    }

    /// The room that the log needs with the present data.
    pub(super) fn log_bytes(&self) -> u64 {
        self.log_bytes_if_due_after(self.data_bytes() / 2)
    }

    /// The files of the log with the present data, and the sockets between shards. One file is
    /// prepared ahead. On a disk with plenty of room, the log may be up to three times as long.
    pub(super) fn varying_files(&self) -> u64 {
        let sockets_count = self.shard.as_ref().map_or(0, shard::ShardArgs::sockets_count);
        let archived_count = self.archive.options().map_or(0, |_| ARCHIVED_SEGMENTS_MAX);
        let interval_bytes = self.data_bytes().max(self.checkpoint_log_bytes.saturating_mul(3));
        self.log_bytes_if_due_after(interval_bytes) / self.log_segment_bytes.max(1) + 4 + sockets_count + archived_count
    }

    /// The log reaches back to the older of two checkpoints, and grows while a third is written.
    fn log_bytes_if_due_after(&self, bytes: u64) -> u64 {
        self.checkpoint_log_bytes.max(bytes).saturating_mul(3)
    }

    /// Fails if the node would hide its role from Redis Cluster clients. clap cannot check this: it
    /// also sees a conflict in `KV_REPORT_AS_PRIMARY=false`.
    pub(super) fn check_reported_role(&self) -> Result<(), String> {
        let other = match self.follower_mode {
            _ if !self.report_as_primary => return Ok(()),
            _ if self.shard.is_some() => "--shard",
            FollowerMode::Redirect => "--follower-mode redirect",
            FollowerMode::Forward => return Ok(()),
        };
        Err(format!("--report-as-primary cannot be used with {other}: Redis Cluster clients need the true roles"))
    }

    fn node_options(&self) -> Result<NodeOptions, ServeError> {
        self.check_reported_role().map_err(ServeError::ReportAsPrimary)?;
        let [announces_redis, lists_all_clients, disconnects_when_unavailable, hides_cluster] = self.drop_in.parts();
        let shard = shard::options(self.shard.as_ref(), &self.peers, &self.dir).map_err(ServeError::Shard)?;
        let mut options = NodeOptions::default();
        let clients = self.max_clients as usize;
        let further_connections = places_beyond(clients);
        let room =
            make_room(&Needs { clients, files_per_client: 1, further_connections, log_files: self.varying_files() })?;
        options.clients_count_max = room.clients;
        options.set_spare_files_count(room.further_connections);
        options.unread_bytes_max = usize::try_from(self.max_unread_bytes).unwrap_or(usize::MAX);
        options.unread_bytes_total_max = usize::try_from(self.max_unread_bytes_total).unwrap_or(usize::MAX);
        options.request_bytes_max = usize::try_from(self.max_request_memory).unwrap_or(usize::MAX);
        options.set_message_limit(self.client_output_buffer_limit);
        options.follower_mode = self.follower_mode;
        options.lease_reads = self.lease_reads || self.short_lease_reads;
        options.has_strict_ping = self.strict_ping;
        options.advertised_address = Some(self.announced_address());
        options.databases_count = self.databases;
        options.set_shard(shard);
        options.script_time_max = Duration::from_millis(self.script_timeout_ms);
        options.index_wait_time_max = Duration::from_millis(self.index_wait_ms);
        options.parks_pops = self.at_least_once_pops;
        options.announces_redis = announces_redis;
        options.lists_all_clients = lists_all_clients;
        options.disconnects_when_unavailable = disconnects_when_unavailable;
        options.hides_cluster = hides_cluster;
        options.reports_as_primary = self.report_as_primary;
        options.sentinel_name = self.sentinel_name.clone();
        options.set_holds_upgrade(self.hold_upgrade);
        options.set_configured(self.configured());
        options.set_passwords(self.password_file.as_deref().map(password_file::load).transpose()?);
        options.set_tls(self.client_tls.as_ref().map(|tls| tls.load(self.tls_listen.is_some())).transpose()?);
        options.set_archive(self.archive.options().map(|options| Arc::new(Archive::new(options))));
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_loopback_address_is_for_this_machine_alone() {
        for (address, expected) in [("127.0.0.1:0", true), ("[::1]:0", true), ("[::]:0", false), ("0.0.0.0:0", false)] {
            // A machine may have no IPv6.
            let Ok(listener) = TcpListener::bind(address).await else { continue };
            assert_eq!(is_local(&listener), expected, "{address}");
        }
    }
}
