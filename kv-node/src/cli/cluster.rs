//! `kv-node cluster`: runs a whole cluster on this machine, to try things out. Each node is a
//! separate process, so that it can be killed, paused and restarted like a real one.

mod children;
mod proxy;

use std::ffi::OsString;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use kv_node_resp::Frame;
use thiserror::Error;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::sleep;

use super::keygen::ensure_key;
use super::remote::access::Access;
use super::remote::client::Client;
use super::remote::nodes::ask;
use super::serve::client_tls::ClientTlsArgs;
use super::serve::first_settings::automatic_limit_bytes;
use super::serve::peer_tls::PeerTlsArgs;
use super::serve::protected_mode::ProtectedMode;
use super::{print_error, print_line, settings, shell};
use children::{Children, Ended, Launch};
use proxy::ProxyPlan;

/// From a node's client port to its port for the other nodes.
const PEER_PORT_OFFSET: u16 = 100;
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
/// Time between two checks whether there is a leader.
const LEADER_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(super) struct ClusterArgs {
    /// Start this many nodes. With --shards, each shard has this many.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=7))]
    pub(super) nodes: u16,
    /// Divide the keys among this many shards. Each has its own nodes. Clients must then use the
    /// protocol of Redis Cluster.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=14))]
    shards: Option<u16>,
    /// Keep the data of all nodes in this directory. A later start with the same directory
    /// continues with that data.
    #[arg(long, default_value = "./kv-cluster")]
    pub(super) dir: PathBuf,
    /// Give the first node this port. It is for clients. The others use the next ports, and each
    /// peer port is 100 higher.
    #[arg(long, default_value_t = 7001, value_parser = clap::value_parser!(u16).range(1..=65_400))]
    pub(super) port: u16,
    /// Serve the status page and metrics on this port. It is that of the first node, and the others
    /// use the next ports.
    #[arg(long, value_name = "PORT", overrides_with = "http_port", value_parser = clap::value_parser!(u16).range(1..=65_500))]
    http_port: Option<u16>,
    /// Also start a proxy on this port. Its clients stay connected when a node fails. It listens on
    /// loopback, without TLS. With --shards, the shards get the next ports.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    proxy_port: Option<u16>,
    /// Behave as programs written for Redis expect. This starts the nodes with --drop-in.
    #[arg(long, overrides_with = "drop_in")]
    drop_in: bool,
    #[command(flatten)]
    protected_mode: ProtectedMode,
    /// Protect the connections between nodes with the key in this file. By default, a key is
    /// generated as cluster.key in --dir.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["peer_cert", "peer_key", "peer_authority"])]
    cluster_key_file: Option<PathBuf>,
    #[command(flatten)]
    peer_tls: Option<PeerTlsArgs>,
    #[command(flatten)]
    client_tls: Option<ClientTlsArgs>,
    // How this command, and those that it prints, connect to the nodes. The nodes get the password
    // file, too.
    #[command(flatten)]
    access: Access,
}

/// Why the cluster does not run: one line, which says what to do.
#[derive(Debug, Error)]
enum ClusterError {
    #[error(
        "cannot listen on {address}: {source}; stop the process that uses the address, or choose other ports \
         with {option}"
    )]
    PortTaken { address: String, option: &'static str, source: std::io::Error },
    #[error("cannot use the directory {}: {source}; choose another with --dir", path.display())]
    Directory { path: PathBuf, source: std::io::Error },
    #[error("cannot start {name}: {source}")]
    Spawn { name: String, source: std::io::Error },
    #[error("operating system error: {0}")]
    System(#[from] std::io::Error),
    #[error(
        "--client-cert also requires --tls-authority with the CA that signed it, so that this command can connect to \
         the nodes"
    )]
    NoAuthority,
    #[error("all nodes have exited")]
    AllEnded,
    #[error("the ports of so many nodes would exceed 65535: choose a lower --port or --http-port")]
    PortsTooHigh,
    #[error("--proxy-port leaves no ports for the shards: choose a lower one")]
    ProxyPortTooHigh,
}

/// How one node is started.
#[derive(Clone, Debug)]
struct NodePlan {
    id: u16,
    clients: String,
    peers: String,
    http: Option<String>,
    dir: PathBuf,
    program: PathBuf,
    arguments: Vec<OsString>,
}

/// The running processes. The cluster ends with its last node, even if the proxy still runs.
#[derive(Default)]
struct Processes {
    nodes: Children,
    proxy: Children,
}

/// Signals that end the cluster.
struct StopSignals([Signal; 3]);

pub(super) fn run(args: &ClusterArgs) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(ClusterError::from).and_then(|runtime| runtime.block_on(cluster(args)));
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(error);
            ExitCode::FAILURE
        }
    }
}

async fn cluster(args: &ClusterArgs) -> Result<(), ClusterError> {
    let mut stop = StopSignals::watch()?;
    let access = args.access()?;
    let plans = plan(args)?;
    let proxy =
        args.proxy_port.map(|port| ProxyPlan::new(port, args.shards, &args.dir, &plans, &access)).transpose()?;
    check_ports(&plans, proxy.as_ref())?;

    let mut processes = Processes::default();
    for plan in &plans {
        let pid = processes.nodes.start(&plan.launch())?;
        print_node(plan, pid);
    }
    if let Some(proxy) = &proxy {
        let pid = processes.proxy.start(&proxy.launch)?;
        proxy.print(pid);
    }
    let result = watch(&plans, proxy.as_ref(), args.shards, &access, &mut processes, &mut stop).await;

    // The proxy stops first, because it needs the nodes to answer its last requests.
    print_line(if proxy.is_some() { "stopping the proxy and all nodes" } else { "stopping all nodes" });
    let mut all_ended = processes.proxy.stop().await;
    all_ended.extend(processes.nodes.stop().await);
    for ended in all_ended {
        if !ended.is_success() {
            print_line(ended);
        }
    }
    result
}

/// Prints the leader and each process that ends, until a signal comes.
async fn watch(
    plans: &[NodePlan],
    proxy: Option<&ProxyPlan>,
    shards: Option<u16>,
    access: &Access,
    processes: &mut Processes,
    stop: &mut StopSignals,
) -> Result<(), ClusterError> {
    let leader = async {
        let mut lines = Vec::new();
        for (number, nodes) in (1..).zip(plans.chunks(plans.len() / usize::from(shards.unwrap_or(1)))) {
            let leader = wait_for_leader(nodes, access).await;
            let of = if shards.is_some() { format!(" of shard {number}") } else { String::new() };
            lines.push(format!("leader{of}: node {} ({})", leader.id, leader.clients));
        }
        if shards.is_some() {
            wait_for_slots(plans, access).await;
        }
        lines.join("\n")
    };
    tokio::pin!(leader);
    let mut leading = false;
    loop {
        tokio::select! {
            biased;
            () = stop.received() => return Ok(()),
            ended = processes.nodes.next_end() => match ended {
                Some(ended) => report(&ended, processes.nodes.count()),
                None => return Err(ClusterError::AllEnded),
            },
            Some(ended) = processes.proxy.next_end() => {
                print_line(ended);
                print_line("the nodes still run; to restart the proxy, run its command shown above");
            }
            leader = &mut leader, if !leading => {
                leading = true;
                print_line(format_args!("\n{leader}"));
                if let Some(http) = &plans[0].http {
                    print_line(format_args!("status page: http://{http}/"));
                }
                if let Some(proxy) = proxy {
                    print_line(format_args!("proxy: {}, whose clients stay connected when a node fails", proxy.clients));
                }
                print_examples(plans, proxy, shards.is_some(), access);
            }
        }
    }
}

async fn wait_for_leader(plans: &[NodePlan], access: &Access) -> NodePlan {
    let mut has_failed = false;
    loop {
        for plan in plans {
            let address = plan.clients.clone();
            let access = access.clone();
            // The client blocks, but not for long: while a node is not up yet, the connection is
            // refused.
            match tokio::task::spawn_blocking(move || ask(&address, &access)).await {
                Ok(Ok(status)) if status.role == "leader" => return plan.clone(),
                // Such as a wrong certificate. The nodes run nevertheless.
                Ok(Err(error)) if !error.is_unreachable() && !has_failed => {
                    print_error(format_args!("cannot determine the leader: {error}"));
                    has_failed = true;
                }
                _ => {}
            }
        }
        sleep(LEADER_PAUSE).await;
    }
}

/// Waits until every node that runs knows the owner of every slot.
async fn wait_for_slots(plans: &[NodePlan], access: &Access) {
    for plan in plans {
        let address = plan.clients.clone();
        let access = access.clone();
        let lacks_slots = move || {
            let info = Client::connect_with(&address, ANSWER_TIME_MAX, &access)
                .and_then(|mut node| node.call(&["CLUSTER", "INFO"]));
            matches!(info, Ok(Frame::Bulk(info)) if info.starts_with(b"cluster_state:fail"))
        };
        while tokio::task::spawn_blocking(lacks_slots.clone()).await.unwrap_or(false) {
            sleep(LEADER_PAUSE).await;
        }
    }
}

fn print_node(plan: &NodePlan, pid: u32) {
    print_line(format_args!("node {}: pid {pid}, clients {}, peers {}", plan.id, plan.clients, plan.peers));
    print_line(format_args!("  {}", plan.launch().command_line()));
}

fn report(ended: &Ended, remaining: usize) {
    print_line(ended);
    print_line(format_args!("nodes still running: {remaining}; to restart this one, run its command shown above"));
}

fn print_examples(plans: &[NodePlan], proxy: Option<&ProxyPlan>, is_sharded: bool, access: &Access) {
    let port = |number: usize| plans[number % plans.len()].clients.rsplit(':').next().unwrap_or_default().to_owned();
    let redis_cli = access.redis_cli() + if is_sharded { " -c" } else { "" };
    let program = shell::program();
    let options =
        shell::join([OsString::from("--addr"), plans[0].clients.clone().into()].into_iter().chain(access.options()));
    print_line("\nTry, in another terminal:");
    print_line(format_args!("  {redis_cli} -p {} set greeting hello", port(0)));
    print_line(format_args!("  {redis_cli} -p {} get greeting", port(1)));
    // These options of redis-cli would ask the proxy for TLS, which it does not offer.
    if let Some(proxy) = proxy.filter(|_| !access.encrypts()) {
        print_line(format_args!("  {redis_cli} -p {} -r 100 -i 0.5 incr counter", proxy.port));
    }
    print_line(format_args!("  {program} status {options}"));
    print_line(format_args!("  {program} verify {options}"));
    print_line("\nCtrl-C stops all nodes; the same command starts them again with their data.");
}

fn plan(args: &ClusterArgs) -> Result<Vec<NodePlan>, ClusterError> {
    let program = std::env::current_exe()?;
    let count = args.nodes * args.shards.unwrap_or(1);
    let mut highest = [args.port + PEER_PORT_OFFSET].into_iter().chain(args.http_port);
    if highest.any(|first| first.checked_add(count - 1).is_none()) {
        return Err(ClusterError::PortsTooHigh);
    }
    let ports = |id: u16| (args.port + (id - 1), args.port + (id - 1) + PEER_PORT_OFFSET);
    let shard_of = |id: u16| id.div_ceil(args.nodes);
    let peer = |name: u16, id| format!("{name}=127.0.0.1:{}", ports(id).1);
    let shard_peers: Vec<String> = (1..=count).map(|id| peer(shard_of(id), id)).collect();
    let key_file = args.key_file()?;
    (1..=count)
        .map(|id| {
            let (client_port, peer_port) = ports(id);
            let dir = args.dir.join(format!("node{id}"));
            let failed = |source| ClusterError::Directory { path: dir.clone(), source };
            kv_wal::unstable::directory::create(&dir).map_err(failed)?;
            let clients = format!("127.0.0.1:{client_port}");
            let peers = format!("127.0.0.1:{peer_port}");
            let all: Vec<String> =
                (1..=count).filter(|other| shard_of(*other) == shard_of(id)).map(|id| peer(id, id)).collect();
            let shard =
                args.shards.map(|_| [("--shard", shard_of(id).to_string()), ("--shard-peers", shard_peers.join(","))]);
            let options = [
                ("--id", id.to_string()),
                ("--listen", clients.clone()),
                ("--peer-listen", peers.clone()),
                ("--peers", all.join(",")),
            ];
            let http = args.http_port.map(|first| format!("127.0.0.1:{}", first + (id - 1)));
            let options = options
                .into_iter()
                .chain(shard.into_iter().flatten())
                .chain(http.clone().map(|address| ("--http", address)));
            let options = options.flat_map(|(option, value)| [option.into(), value.into()]);
            let key = key_file.iter().map(|file| shell::option("cluster-key-file", file));
            let files = [shell::option("dir", &dir)].into_iter().chain(key).chain(args.protection());
            let drop_in = args.drop_in.then(|| "--drop-in".into());
            let options = options.chain(drop_in).chain(share_of_memory(&dir, count));
            let arguments = std::iter::once("serve".into()).chain(options).chain(files).collect();
            Ok(NodePlan { id, clients, peers, http, dir, program: program.clone(), arguments })
        })
        .collect()
}

/// The memory limit of a new node. All nodes are in this process's cgroup, so each gets only its
/// share of what it would take by itself.
fn share_of_memory(dir: &Path, nodes_count: u16) -> Option<OsString> {
    if dir.join("log").exists() || settings::has_variable("max-memory") {
        return None;
    }
    automatic_limit_bytes().map(|bytes| format!("--max-memory={}", bytes / u64::from(nodes_count)).into())
}

/// Checks that every port is free before any node is started. Each stays bound until all have been
/// tried, so that a port needed twice is found.
fn check_ports(plans: &[NodePlan], proxy: Option<&ProxyPlan>) -> Result<(), ClusterError> {
    let addresses = plans.iter().flat_map(|plan| [(&plan.clients, "--port"), (&plan.peers, "--port")]);
    let pages = plans.iter().filter_map(|plan| Some((plan.http.as_ref()?, "--http-port")));
    let proxy = proxy.into_iter().flat_map(|proxy| proxy.shards.iter().chain([&proxy.clients]));
    let proxy = proxy.map(|address| (address, "--proxy-port"));
    let bind = |(address, option): (&String, _)| {
        TcpListener::bind(address).map_err(|source| ClusterError::PortTaken {
            address: address.clone(),
            option,
            source,
        })
    };
    let held: Result<Vec<TcpListener>, ClusterError> = addresses.chain(pages).chain(proxy).map(bind).collect();
    held.map(drop)
}

impl NodePlan {
    fn launch(&self) -> Launch {
        Launch {
            name: format!("node {}", self.id),
            log: self.dir.join("kv-node.log"),
            program: self.program.clone(),
            arguments: self.arguments.clone(),
            hidden_variables: settings::variables_of_one_node(),
        }
    }
}

impl ClusterArgs {
    /// How to connect to the nodes.
    fn access(&self) -> Result<Access, ClusterError> {
        match &self.client_tls {
            None => Ok(self.access.clone()),
            Some(_) if !self.access.encrypts() => Err(ClusterError::NoAuthority),
            // A certificate of the nodes is one of a client, too, if there is no other.
            Some(tls) => Ok(self.access.clone().or_certificate(tls.for_clients())),
        }
    }

    /// The key of the nodes, unless they have certificates.
    fn key_file(&self) -> Result<Option<PathBuf>, ClusterError> {
        if self.cluster_key_file.is_some() || self.peer_tls.is_some() {
            return Ok(self.cluster_key_file.clone());
        }

        // It stays, so that a node can be restarted by hand.
        let file = self.dir.join("cluster.key");
        let ensured = kv_wal::unstable::directory::create(&self.dir).and_then(|()| ensure_key(&file));
        ensured.map_err(|source| ClusterError::Directory { path: self.dir.clone(), source })?;
        Ok(Some(file))
    }

    /// The options of a node for TLS and the password.
    fn protection(&self) -> Vec<OsString> {
        let peer_tls = self.peer_tls.iter().flat_map(PeerTlsArgs::options);
        let client_tls = self.client_tls.iter().flat_map(ClientTlsArgs::options);
        // That it is on needs no option.
        let is_open = (!self.protected_mode.is_on()).then(|| "--protected-mode=no".into());
        peer_tls.chain(client_tls).chain(self.access.password_option()).chain(is_open).collect()
    }
}

/// The last line of a process's log, which says why it ended if it did so by itself.
fn last_line(path: &Path) -> Option<String> {
    let log = std::fs::read(path).ok()?;
    let last = log.trim_ascii_end().rsplit(|byte| *byte == b'\n').next()?;
    Some(String::from_utf8_lossy(last).into_owned())
}

impl StopSignals {
    fn watch() -> std::io::Result<StopSignals> {
        let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
        let [interrupt, terminate, hangup] = kinds.map(signal);
        Ok(StopSignals([interrupt?, terminate?, hangup?]))
    }

    async fn received(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: ClusterArgs,
    }

    fn args(nodes: u16, dir: &Path, more: &[&str]) -> ClusterArgs {
        let nodes = format!("--nodes={nodes}");
        let words = ["cluster".into(), nodes.into(), "--port=9001".into(), shell::option("dir", dir)];
        Line::parse_from(words.into_iter().chain(more.iter().map(OsString::from))).args
    }

    #[test]
    fn a_taken_port_is_found_before_anything_starts() {
        let dir = tempfile::tempdir().unwrap();
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let plan = NodePlan {
            id: 1,
            clients: "127.0.0.1:0".to_owned(),
            peers: format!("127.0.0.1:{port}"),
            http: None,
            dir: dir.path().to_owned(),
            program: PathBuf::new(),
            arguments: Vec::new(),
        };
        let error = check_ports(&[plan], None).unwrap_err().to_string();
        assert!(error.starts_with(&format!("cannot listen on 127.0.0.1:{port}: ")), "{error}");
    }

    #[test]
    fn every_node_gets_ports_of_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let plans = plan(&args(3, &dir.path().join("c"), &[])).unwrap();
        let addresses: Vec<_> = plans.iter().map(|plan| (plan.clients.as_str(), plan.peers.as_str())).collect();
        let expected = [1, 2, 3].map(|n| (format!("127.0.0.1:900{n}"), format!("127.0.0.1:910{n}")));
        assert_eq!(addresses, expected.each_ref().map(|(clients, peers)| (clients.as_str(), peers.as_str())));
        assert!(plans.iter().all(|plan| plan.dir.is_dir()));
        assert!(plans[1].arguments.contains(&"1=127.0.0.1:9101,2=127.0.0.1:9102,3=127.0.0.1:9103".into()));
    }

    #[test]
    fn nodes_and_examples_get_the_same_protection() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["--client-cert=c", "--client-key=k", "--password-file=p", "--tls-authority=a"];
        let protected = args(1, dir.path(), &files);
        let plans = plan(&protected).unwrap();
        assert!(files[..3].iter().all(|file| plans[0].arguments.contains(&file.into())), "{:?}", plans[0].arguments);
        assert!(!plans[0].arguments.contains(&"--protected-mode=no".into()));
        let open = plan(&args(1, dir.path(), &["--protected-mode", "No"])).unwrap();
        assert!(open[0].arguments.contains(&"--protected-mode=no".into()), "{:?}", open[0].arguments);
        let access = protected.access().unwrap();
        assert_eq!(shell::join(access.options()), "--tls-authority=a --password-file=p");
        assert_eq!(access.redis_cli(), "REDISCLI_AUTH=\"$(head -n 1 p)\" redis-cli --tls --cacert a");

        let shown = args(1, dir.path(), &[&files[..], &["--client-authority=b"]].concat()).access().unwrap();
        assert!(shown.redis_cli().ends_with("--cacert a --cert c --key k"), "{}", shown.redis_cli());
        assert!(matches!(args(1, dir.path(), &files[..2]).access(), Err(ClusterError::NoAuthority)));
    }

    /// The arguments of the nodes are parsed as `kv-node serve` parses them.
    #[test]
    fn any_directory_name_reaches_the_nodes_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        for name in [&b"-dashed"[..], b"caf\xe9", b"with space"] {
            // The file system of macOS refuses names that are not UTF-8.
            if cfg!(target_vendor = "apple") && !name.is_ascii() {
                continue;
            }
            let home = dir.path().join(OsStr::from_bytes(name));
            let plans = plan(&args(1, &home, &[])).unwrap();
            let words = std::iter::once(OsString::from("kv-node")).chain(plans[0].arguments.clone());
            assert_eq!(crate::cli::tests::serve_dir(words), home.join("node1"));
        }
        let relative = OsString::from("--dir=-dashed/node1");
        let words =
            ["kv-node", "serve", "--id=1", "--listen=1", "--peer-listen=2", "--peers=1=h:2"].map(OsString::from);
        assert_eq!(crate::cli::tests::serve_dir(words.into_iter().chain([relative])), Path::new("-dashed/node1"));
    }
}
