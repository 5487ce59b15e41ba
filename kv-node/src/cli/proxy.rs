//! `kv-node proxy`: listens for the clients of one machine, and connects the
//! [proxy](kv_node_proxy) to the nodes.

mod listeners;
mod nodes;
mod shard_ports;

use std::io;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures::FutureExt;
use kv_node_proxy::{Cause, Closing, Options, Proxy};
use kv_node_util::blocking::SpareThreads;
use kv_server::unstable::options::split_address;
use listenfd::ListenFd;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use self::listeners::{Accepted, Listeners, listen};
use self::nodes::Nodes;
use self::shard_ports::ShardPorts;
use super::log::{self, LogFormat};
use super::remote::access::Access;
use super::serve::listen::ListenAddress;
use super::serve::open_files::{Needs, make_room};
use super::serve::service_manager;
use super::serve::signals::Signals;
use super::serve::unix_socket::UnixSocket;
use super::settings::units;
use super::{addresses, print_error};

/// At its start, the proxy waits this long for a node that says whether the cluster can be served.
const FIRST_ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
/// How long the last requests may take when the proxy stops.
const STOP_TIME_MAX: Duration = Duration::from_secs(5);
/// The pause after an accept that has failed, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(super) struct ProxyArgs {
    /// Find the cluster at these client addresses. The proxy learns the leader from them, and all
    /// members if the cluster needs no password or --password-file has one. Clients log in as
    /// themselves.
    #[arg(long, value_name = "ADDR,...")]
    addr: String,
    /// Accept clients at this address. They cannot use TLS. The default is localhost:6379, unless
    /// there is a --unix-socket or a socket from systemd.
    #[arg(long, value_name = "ADDR", value_parser = ListenAddress::parse)]
    listen: Option<ListenAddress>,
    /// Serve a sharded cluster, with one port for each shard. Shard 1 gets this port, shard 2 the
    /// next one, and so on, all on the host of --listen. A port that is taken is replaced by a free
    /// one. Clients need their cluster mode once the cluster is divided.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    shard_ports: Option<u16>,
    #[command(flatten)]
    unix_socket: UnixSocket,
    /// Serve /livez, /readyz and /metrics at this address. They need no password.
    #[arg(long, value_name = "ADDR", value_parser = ListenAddress::parse)]
    http: Option<ListenAddress>,
    /// Close a connection that no leader has served for this long.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = units::time)]
    max_pause: Duration,
    /// Limit the memory of the buffers of all clients together. The process takes at most 1.5 times
    /// as much, and up to 512 KiB for each connection.
    #[arg(long, value_name = "SIZE", default_value = "512mb", value_parser = units::some_bytes)]
    max_buffer_memory: u64,
    /// Accept at most this many client connections.
    #[arg(long, value_name = "COUNT", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    max_clients: u32,
    /// Serve clients on this many threads.
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    threads: u16,
    /// Write log messages in this format. The variable KV_LOG sets the log level.
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t)]
    log_format: LogFormat,
    #[command(flatten)]
    access: Access,
}

pub(super) fn run(args: &ProxyArgs) -> ExitCode {
    // This changes the environment, so it must come before the first thread.
    let inherited = ListenFd::from_env();
    let log = match log::start(args.log_format) {
        Ok(log) => log,
        Err(error) => {
            print_error(error);
            return ExitCode::FAILURE;
        }
    };

    let runtime = match args.threads {
        1 => tokio::runtime::Builder::new_current_thread().enable_all().build(),
        count => tokio::runtime::Builder::new_multi_thread().worker_threads(count.into()).enable_all().build(),
    };
    let ended = runtime.and_then(|runtime| {
        let _spare_threads = SpareThreads::keep(&runtime);
        let ended = runtime.block_on(serve(args, inherited));
        // A lookup of a host name may hang.
        runtime.shutdown_background();
        ended
    });
    log.finish(ended.as_ref().err().map(|error| format!("kv-node: {error}")));
    if ended.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

async fn serve(args: &ProxyArgs, inherited: ListenFd) -> io::Result<()> {
    let mut signals = Signals::watch()?;
    let options = args.options()?;
    let nodes = Nodes::new(args.access.clone(), &options.addresses[0])?;
    let mut background = JoinSet::new();
    background.spawn(service_manager::feed_watchdog().boxed());

    let listeners = Listeners::open(inherited, args.listen.as_ref(), &args.unix_socket).await?;
    let mut shard_ports = args.shard_ports.and_then(|first| ShardPorts::new(first, &listeners.tcp_addresses));
    let proxy = Proxy::new(Options { serves_shards: shard_ports.is_some(), ..options }, nodes);
    background.spawn(Arc::clone(&proxy).run());

    let mut monitoring = JoinSet::new();
    for listener in listen("--http", args.http.as_ref()).await? {
        monitoring.spawn(Arc::clone(&proxy).serve_http(listener));
    }
    if listeners.has_remote_address() {
        warn!("other machines can connect to the proxy, without TLS: their passwords and data are not encrypted");
    }

    // The nodes may start later, and clients wait for them.
    tokio::select! {
        () = signals.stop() => return Ok(()),
        answer = timeout(FIRST_ANSWER_TIME_MAX, proxy.await_cluster()) => answer.unwrap_or(Ok(())).map_err(io::Error::other)?,
    }
    if let Some(shard_ports) = &mut shard_ports {
        shard_ports.update(&proxy);
    }
    info!(clients = listeners.description, nodes = args.addr, "ready");
    service_manager::ready(&format!("clients at {}", listeners.description));
    signals.is_ready = true;

    let mut relays = JoinSet::new();
    tokio::select! {
        () = signals.stop() => {}
        ended = accept_clients(&listeners, shard_ports.as_mut(), &proxy, &mut relays) => ended?,
        Some(Err(panic)) = first_failure(&mut background) => return Err(io::Error::other(panic)),
        Some(Err(panic)) = first_failure(&mut monitoring) => return Err(io::Error::other(panic)),
    }

    // A successor can take all addresses while the last requests are answered. It would replace the
    // port of a shard that is still taken, so these are freed first.
    drop((shard_ports, listeners));
    monitoring.shutdown().await;
    info!("stopping");
    service_manager::stopping();
    proxy.stop();
    let _ = timeout(STOP_TIME_MAX, async { while relays.join_next().await.is_some() {} }).await;
    Ok(())
}

/// Waits until one of these tasks has panicked, or all have ended.
async fn first_failure(tasks: &mut JoinSet<()>) -> Option<Result<(), tokio::task::JoinError>> {
    loop {
        match tasks.join_next().await {
            Some(Ok(())) => {}
            other => return other,
        }
    }
}

impl ProxyArgs {
    fn options(&self) -> io::Result<Options> {
        let addresses: Vec<String> = addresses::split(&self.addr).into_iter().map(str::to_owned).collect();
        if let Some(address) = addresses.iter().find(|address| split_address(address).1 == 0) {
            return Err(io::Error::other(format!("{address:?} in --addr has no port; expected HOST:PORT")));
        }

        // Each client has a link too.
        let clients = self.max_clients as usize;
        let needs = Needs { clients, files_per_client: 2, further_connections: 0, log_files: 0 };
        let clients_count_max = make_room(&needs).map_err(io::Error::other)?.clients;
        let buffer_bytes_max = usize::try_from(self.max_buffer_memory).unwrap_or(usize::MAX);
        Ok(Options { addresses, pause_max: self.max_pause, buffer_bytes_max, clients_count_max, serves_shards: false })
    }
}

/// Serves each client in a task of `relays`. Returns only if one of them has failed.
async fn accept_clients(
    listeners: &Listeners,
    mut shard_ports: Option<&mut ShardPorts>,
    proxy: &Arc<Proxy>,
    relays: &mut JoinSet<Option<Closing>>,
) -> io::Result<()> {
    let mut has_failed = false;
    loop {
        let accepted = tokio::select! {
            biased;
            Some(ended) = relays.join_next() => {
                // In production, the other clients go on. A test must not overlook a panic.
                let has_panicked = ended?.is_some_and(|closing| closing.cause == Cause::InternalError);
                if has_panicked && cfg!(debug_assertions) {
                    return Err(io::Error::other("the relay of a client has panicked, which ends a debug build"));
                }
                continue;
            }
            accepted = accept(listeners, shard_ports.as_deref_mut(), proxy) => accepted,
        };

        match accepted {
            Ok(client) => {
                has_failed = false;
                relays.spawn(Arc::clone(proxy).serve(client.stream, client.arrival));
            }
            Err(error) => {
                if !std::mem::replace(&mut has_failed, true) {
                    warn!(%error, "cannot accept clients; retrying");
                }
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Waits for the next client at any address. Cancel safe.
async fn accept(listeners: &Listeners, shard_ports: Option<&mut ShardPorts>, proxy: &Proxy) -> io::Result<Accepted> {
    let Some(shard_ports) = shard_ports else { return listeners.accept().await };
    let mut client = tokio::select! {
        accepted = listeners.accept() => accepted?,
        accepted = shard_ports.accept(proxy) => accepted?,
    };
    client.arrival.ports_host = Some(shard_ports.host_for(client.local));
    Ok(client)
}
