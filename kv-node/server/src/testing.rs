//! A Redis server or a whole cluster within a test (feature `testing`).
//!
//! It is the real server on free loopback ports, with its log in memory. It needs no Redis, no
//! container and no async code, and it also works within `#[tokio::test]`.
//!
//! ```
//! use std::time::Duration;
//!
//! use kv_server::testing::TestCluster;
//! use redis::Commands;
//!
//! let mut cluster = TestCluster::start(3);
//! let leader = cluster.leader();
//! let mut client = redis::Client::open(cluster.url((leader + 1) % 3))?.get_connection()?;
//! client.set_ex::<_, _, ()>("session", "ada", 3600)?;
//!
//! cluster.kill(leader);
//! assert_eq!(client.get::<_, String>("session")?, "ada");
//!
//! cluster.advance(Duration::from_secs(3600));
//! assert!(!client.exists::<_, bool>("session")?);
//! # Ok::<(), redis::RedisError>(())
//! ```
//!
//! The cluster's clock stands still until the test advances it. It decides TTLs, `TIME`, the ids of
//! stream entries and their idle times. Elections and the timeouts of blocking commands use real
//! time. All methods panic if they fail.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use kv_repl::testing::{ManualClock, MemoryLog, use_clock};
use kv_repl::transport::Transport;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Consistency, Op, Replica, ReplicaConfig, ReplicatedStore, Role};
use socket2::{Domain, Socket, Type};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};

use crate::embedded::{self, Server};
use crate::node::options::NodeOptions;
use crate::replication::backend::wall_clock_ms;

use crate::system::can_share_address;

/// How long a method waits before it panics.
const PATIENCE: Duration = Duration::from_secs(60);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(10);
const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(30);
/// How long a request waits for a leader, as with `kv-node serve`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
const HOPELESS_TIMEOUT: Duration = Duration::from_millis(500);

/// A cluster of this process, which ends when it is dropped. Its nodes are numbered from 0. The
/// [module](self) has an example.
#[derive(Debug)]
pub struct TestCluster {
    nodes: Vec<TestNode>,
    options: NodeOptions,
    network: MemoryNetwork,
    clock: ManualClock,
    /// For the checkpoints.
    dir: TempDir,
}

#[derive(Debug)]
struct TestNode {
    address: SocketAddr,
    /// Keeps the port while the node is down. It does not listen, so connections are refused.
    /// Only Linux lets it stay open after the first start.
    port: Option<Socket>,
    log: MemoryLog,
    is_partitioned: bool,
    running: Option<Running>,
}

#[derive(Debug)]
struct Running {
    /// Runs all tasks of the node, so that dropping it is like a crash.
    runtime: Runtime,
    store: ReplicatedStore,
    server: Server,
}

#[expect(clippy::missing_panics_doc, reason = "all of them panic if they fail")]
impl TestCluster {
    /// Starts so many nodes, from 1 to 7, and waits until all serve clients. They behave as with
    /// `--drop-in`, but report errors instead of closing connections.
    pub fn start(count: usize) -> TestCluster {
        let (announces_redis, lists_all_clients, hides_cluster) = (true, true, true);
        let options = NodeOptions { announces_redis, lists_all_clients, hides_cluster, ..NodeOptions::default() };
        TestCluster::with_options(count, options)
    }

    /// The same with these options for each node.
    pub fn with_options(count: usize, options: NodeOptions) -> TestCluster {
        assert!((1..=7).contains(&count), "a cluster has 1 to 7 nodes");
        let node = |_| {
            let port = bind((Ipv4Addr::LOCALHOST, 0).into());
            let address = port.local_addr().ok().and_then(|address| address.as_socket()).expect("it is bound");
            TestNode { address, port: Some(port), log: MemoryLog::default(), is_partitioned: false, running: None }
        };
        let mut cluster = TestCluster {
            nodes: (0..count).map(node).collect(),
            options,
            network: MemoryNetwork::new(),
            clock: ManualClock::at(wall_clock_ms()),
            dir: tempfile::tempdir().expect("a temporary directory"),
        };
        // All listen before any dials, because a refused node waits before it dials again.
        let transports: Vec<_> = (0..count).map(|node| cluster.network.transport(&peer_address(node))).collect();
        transports.into_iter().enumerate().for_each(|(node, transport)| cluster.run(node, transport));
        for node in 0..count {
            cluster
                .on(node, |store| async move { store.wait_ready(PATIENCE).await })
                .expect("the cluster becomes ready");
        }
        cluster
    }

    /// The address of a node. It stays the same after a restart.
    pub fn address(&self, node: usize) -> SocketAddr {
        self.nodes[node].address
    }

    /// The same as `redis://HOST:PORT`.
    pub fn url(&self, node: usize) -> String {
        format!("redis://{}", self.address(node))
    }

    /// The store of a running node, for code that embeds kv-repl. After [`kill`](Self::kill), its
    /// calls fail.
    pub fn store(&self, node: usize) -> ReplicatedStore {
        self.running(node).store.clone()
    }

    /// The leader among the nodes that run and are not partitioned. Waits until there is one.
    pub fn leader(&self) -> usize {
        let started = Instant::now();
        loop {
            let leaders = self.reachable().filter(|node| self.running(*node).store.summary().role == Role::Leader);
            if let Some(leader) = leaders.max_by_key(|node| self.running(*node).store.summary().term) {
                return leader;
            }
            assert!(self.has_quorum(), "there is no leader, because most nodes are down or partitioned");
            assert!(started.elapsed() < PATIENCE, "no leader was elected");
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// The cluster's time, in milliseconds since 1970. It begins at the real time.
    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// Lets time pass. If there is a quorum, every later read sees the new time.
    ///
    /// To the holder of a lease, a jump past its TTL is like a pause of its process: the lock
    /// passes on before it notices, and only its fence protects its writes.
    ///
    /// # Panics
    ///
    /// If `by` exceeds 500 million years, which is the range of the clock.
    pub fn advance(&self, by: Duration) {
        self.clock.advance(u64::try_from(by.as_millis()).expect("less than 500 million years"));
        let started = Instant::now();
        // Only an entry tells the store the time.
        while self.has_quorum() {
            let ticked = self.on(self.leader(), |store| async move {
                store.apply(&Op::Clock).await?;
                store.barrier(Consistency::Linearizable).await.map_err(kv_repl::StoreError::from)
            });
            match ticked {
                Ok(_) => break,
                Err(error) => assert!(started.elapsed() < PATIENCE, "cannot advance the clock: {error}"),
            }
        }
    }

    /// Ends a node as a crash does: its connections close, and it hands nothing over. It keeps its
    /// data.
    pub fn kill(&mut self, node: usize) {
        let Some(Running { runtime, store, server }) = self.nodes[node].running.take() else { return };
        // An async test cannot wait for a runtime on its own thread.
        thread::scope(|scope| drop(scope.spawn(move || drop((runtime, server, store)))));
    }

    /// Starts a node again, after killing it if it runs. It does not wait until the node has caught
    /// up: requests do.
    pub fn restart(&mut self, node: usize) {
        self.kill(node);
        self.run(node, self.network.transport(&peer_address(node)));
    }

    fn run(&mut self, node: usize, transport: impl Transport) {
        if !can_share_address() {
            drop(self.nodes[node].port.take());
        }

        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        let config = self.config(node);
        let (log, options, socket) = (self.nodes[node].log.clone(), self.options.clone(), bind(self.address(node)));
        socket.listen(1024).and_then(|()| socket.set_nonblocking(true)).expect("the port is reserved");
        let (store, server) = wait(&runtime, async move {
            let store = ReplicatedStore::from(Replica::start(config, log, transport).await.expect("the node starts"));
            let clients = TcpListener::from_std(socket.into()).expect("it is in a runtime");
            let server = embedded::start(&store, clients, None, options).await.expect("the server starts");
            (store, server)
        });
        self.nodes[node].running = Some(Running { runtime, store, server });
    }

    /// Cuts a node off from all others. Its clients stay connected.
    pub fn partition(&mut self, node: usize) {
        self.nodes[node].is_partitioned = true;
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.network.cut(&peer_address(node), &peer_address(other));
        }
    }

    /// Connects a node again to all that are not partitioned.
    pub fn heal(&mut self, node: usize) {
        self.nodes[node].is_partitioned = false;
        for other in (0..self.nodes.len()).filter(|other| !self.nodes[*other].is_partitioned) {
            self.network.heal(&peer_address(node), &peer_address(other));
        }
    }

    fn config(&self, node: usize) -> ReplicaConfig {
        let peers = (0..self.nodes.len()).map(|peer| (peer as u64 + 1, peer_address(peer)));
        let mut config = ReplicaConfig::new(node as u64 + 1, self.dir.path().join(peer_address(node)), peers);
        (config.write_timeout, config.read_timeout) = (REQUEST_TIMEOUT, REQUEST_TIMEOUT);
        (config.hopeless_timeout, config.log_segment_bytes) = (HOPELESS_TIMEOUT, 64 << 10);
        (config.scrub_bytes_per_second, config.audit_bytes_per_second) = (0, 0);
        config.raft.heartbeat_interval = HEARTBEAT_INTERVAL;
        (config.raft.election_timeout_min, config.raft.election_timeout_max) =
            (ELECTION_TIMEOUT_MIN, 2 * ELECTION_TIMEOUT_MIN);
        config.raft.campaigns_at_start = node == 0;
        use_clock(&mut config, &self.clock);
        config
    }

    fn running(&self, node: usize) -> &Running {
        self.nodes[node].running.as_ref().unwrap_or_else(|| panic!("node {node} was killed"))
    }

    fn reachable(&self) -> impl Iterator<Item = usize> {
        let is_alone = self.nodes.len() == 1;
        let is_reachable = move |node: &TestNode| node.running.is_some() && (is_alone || !node.is_partitioned);
        (0..self.nodes.len()).filter(move |node| is_reachable(&self.nodes[*node]))
    }

    fn has_quorum(&self) -> bool {
        self.reachable().count() > self.nodes.len() / 2
    }

    fn on<T: Send + 'static, F>(&self, node: usize, call: impl FnOnce(ReplicatedStore) -> F) -> T
    where
        F: Future<Output = T> + Send + 'static,
    {
        wait(&self.running(node).runtime, call(self.store(node)))
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.kill(node));
    }
}

fn peer_address(node: usize) -> String {
    format!("node{node}")
}

fn bind(address: SocketAddr) -> Socket {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.set_reuse_address(true).and_then(|()| socket.bind(&address.into())).expect("a free port");
    socket
}

/// Unlike `block_on`, this also works within another runtime.
fn wait<T: Send + 'static>(runtime: &Runtime, future: impl Future<Output = T> + Send + 'static) -> T {
    let (sender, result) = mpsc::channel();
    runtime.spawn(async move { sender.send(future.await) });
    result.recv().expect("the node does not panic")
}
