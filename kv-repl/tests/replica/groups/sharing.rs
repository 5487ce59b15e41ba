//! What the groups of a process share: connections, heartbeats, and the work of leading.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use kv_repl::raft::Role;
use kv_repl::transport::Transport;
use kv_repl::transport::memory::{Memory, MemoryNetwork, MemoryStream};
use kv_repl::transport::shared::SharedPort;
use kv_repl::types::{Index, NodeId};
use kv_repl::{BoxError, Groups, Replica, ReplicaConfig, ReplicatedStore, StateMachine};
use kv_store::Store;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep};

use super::PEERS;
use crate::{PATIENCE, eventually, expect_equal_states, put, read, write};

const GROUPS: u64 = 6;

/// What a node sends.
#[derive(Default)]
struct Meter {
    bytes: AtomicUsize,
    /// Its bytes are lost, and its connections stay open.
    is_mute: AtomicBool,
}

struct Metered<T>(T, Arc<Meter>);

impl Transport for Metered<Memory> {
    type Stream = Metered<MemoryStream>;

    async fn connect(&self, address: &str) -> io::Result<Self::Stream> {
        Ok(Metered(self.0.connect(address).await?, self.1.clone()))
    }

    async fn accept(&self) -> io::Result<Self::Stream> {
        Ok(Metered(self.0.accept().await?, self.1.clone()))
    }
}

impl AsyncRead for Metered<MemoryStream> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Metered<MemoryStream> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.1.is_mute.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(buf.len()));
        }
        let written = std::task::ready!(Pin::new(&mut self.0).poll_write(cx, buf))?;
        self.1.bytes.fetch_add(written, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

struct Node {
    groups: Groups<Metered<Memory>>,
    replicas: Vec<Replica<Store>>,
    meter: Arc<Meter>,
}

struct Cluster {
    dir: TempDir,
    network: MemoryNetwork,
    configure: fn(&mut ReplicaConfig),
}

impl Cluster {
    fn new(configure: fn(&mut ReplicaConfig)) -> Cluster {
        Cluster { dir: tempfile::tempdir().expect("temporary directory"), network: MemoryNetwork::new(), configure }
    }

    fn config(&self, node: usize, dir: &str) -> ReplicaConfig {
        let mut config = ReplicaConfig::new(PEERS[node].0, self.dir.path().join(dir), PEERS);
        (config.log_segment_bytes, config.write_timeout, config.read_timeout) = (1 << 20, PATIENCE, PATIENCE);
        // Marks would wake the groups. A short pause of a busy machine must not change a leader.
        (config.compare_interval, config.raft.fast_failover) = (Duration::from_secs(3600), false);
        (self.configure)(&mut config);
        config
    }

    async fn run(&self, node: usize) -> Node {
        let (config, meter) = (self.config(node, PEERS[node].1), Arc::<Meter>::default());
        let transport = Metered(self.network.transport(PEERS[node].1), meter.clone());
        let (groups, mut replicas) = (Groups::open(&config, transport).await.expect("it opens"), Vec::new());
        for group in 0..GROUPS {
            replicas.push(groups.start(group, config.clone()).await.expect("it starts"));
        }
        Node { groups, replicas, meter }
    }

    async fn run_all(&self) -> Vec<Node> {
        let nodes = vec![self.run(0).await, self.run(1).await, self.run(2).await];
        for replica in nodes.iter().flat_map(|node| &node.replicas) {
            replica.wait_ready(PATIENCE).await.expect("it has a leader");
        }
        nodes
    }
}

fn leads(replica: &Replica<Store>) -> bool {
    replica.status().role == Role::Leader
}

async fn until_leads(replica: &Replica<Store>) {
    eventually("the preferred leader", || leads(replica).then_some(())).await;
}

fn led_by(node: &Node) -> usize {
    node.replicas.iter().filter(|replica| leads(replica)).count()
}

/// Waits for a time in which all nodes together send less than the heartbeats of a single group.
async fn until_quiet(nodes: &[Node]) {
    let (started, sent) =
        (Instant::now(), || nodes.iter().map(|node| node.meter.bytes.swap(0, Ordering::Relaxed)).sum());
    loop {
        sleep(Duration::from_millis(400)).await;
        let bytes: usize = sent();
        if bytes < 1500 {
            return;
        }
        assert!(started.elapsed() < PATIENCE, "the groups do not go quiet: {bytes} bytes");
    }
}

/// Repeats an attempt until one ends well before the rare heartbeat of a quiet group, which comes
/// after 20 s. So a stalled machine only costs another attempt.
async fn until_prompt(attempt: impl AsyncFn()) {
    let started = Instant::now();
    loop {
        let began = Instant::now();
        attempt().await;
        if began.elapsed() < Duration::from_secs(15) {
            return;
        }
        assert!(started.elapsed() < PATIENCE, "each attempt waits for the rare heartbeat");
    }
}

async fn shut_down(nodes: Vec<Node>) {
    for node in nodes {
        node.groups.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_groups_go_quiet_and_wake_for_an_expiry_a_request_and_a_silent_leader() {
    let cluster = Cluster::new(|config| config.balances_leaders = false);
    let mut nodes = cluster.run_all().await;
    until_quiet(&nodes).await;

    let store = ReplicatedStore::from(nodes[0].replicas[0].clone());
    let is_gone = |node: &Node| node.replicas[0].local(|store, _| store.get(b"brief").is_none());
    until_prompt(async || {
        store.put_with_ttl(b"brief", b"value", Duration::from_secs(1)).await.expect("confirmed");
        eventually("the expiry", || nodes.iter().all(is_gone).then_some(())).await;
    })
    .await;
    for (node, group) in nodes.iter().zip(1..) {
        assert_eq!(read(&node.replicas[group], "name").await, Ok(None));
    }

    until_quiet(&nodes).await;
    nodes.sort_by_key(led_by);
    nodes[2].meter.is_mute.store(true, Ordering::Relaxed);
    let is_moved = |group: usize| leads(&nodes[0].replicas[group]) || leads(&nodes[1].replicas[group]);
    eventually("new leaders", || ((0..GROUPS as usize).all(is_moved) && led_by(&nodes[2]) == 0).then_some(())).await;
    for replica in &nodes[0].replicas {
        write(replica, put("name", "value")).await.expect("two of three are there");
    }
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_spread_over_the_nodes_follow_the_voters_and_return_to_a_node_that_was_away() {
    let cluster = Cluster::new(|config| {
        let ms = Duration::from_millis;
        let raft = &mut config.raft;
        (raft.heartbeat_interval, raft.election_timeout_min, raft.election_timeout_max) = (ms(50), ms(300), ms(400));
        // A leader that has given way because of its disk does not get its group back.
        raft.write_stall_max = PATIENCE;
    });
    let mut nodes = cluster.run_all().await;
    for (group, node) in [0, 1, 0, 2, 1, 0].into_iter().enumerate() {
        until_leads(&nodes[node].replicas[group]).await;
    }

    // Among two voters, group 4 prefers the first.
    let started = Instant::now();
    while let Err(error) = nodes[1].replicas[4].members().remove(NodeId::new(3)).await {
        assert!(started.elapsed() < PATIENCE, "{error}");
        sleep(Duration::from_millis(50)).await;
    }
    until_leads(&nodes[0].replicas[4]).await;

    nodes.remove(0).groups.shutdown().await;
    write(&nodes[0].replicas[0], put("name", "value")).await.expect("two of three are there");
    nodes.insert(0, cluster.run(0).await);
    for group in [0, 2, 5] {
        until_leads(&nodes[0].replicas[group]).await;
    }
    shut_down(nodes).await;
}

/// The command `set` sets an alarm. The command `work` outlasts it on a node that is slow.
#[derive(Default)]
struct Alarm {
    deadline_ms: Option<u64>,
    is_slow_node: AtomicBool,
}

impl StateMachine for Alarm {
    type Command = &'static str;
    type Outcome = ();
    type View = Option<u64>;

    fn create(_: [u8; 32]) -> Alarm {
        Alarm::default()
    }

    fn apply(&mut self, _: Index, stamp_ms: u64, command: &Bytes) {
        if command == "set" {
            self.deadline_ms = Some(stamp_ms + 500);
        } else if self.is_slow_node.swap(false, Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(2500));
        }
    }

    fn is_slow(command: &[u8]) -> bool {
        command == b"work"
    }

    fn advance_clock(&mut self, stamp_ms: u64) {
        self.deadline_ms.take_if(|deadline_ms| *deadline_ms <= stamp_ms);
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        self.deadline_ms
    }

    fn view(&self) -> Option<u64> {
        self.deadline_ms
    }

    fn save(deadline_ms: &Option<u64>, out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(&deadline_ms.unwrap_or(0).to_le_bytes())
    }

    fn load(from: &mut dyn io::Read) -> Result<Alarm, BoxError> {
        let mut bytes = [0; 8];
        from.read_exact(&mut bytes)?;
        Ok(Alarm { deadline_ms: Some(u64::from_le_bytes(bytes)).filter(|ms| *ms > 0), ..Alarm::default() })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_goes_quiet_while_it_applies_a_slow_command_keeps_its_expiry_timer() {
    let cluster = Cluster::new(|config| config.balances_leaders = false);
    let (nodes, mut alarms) = (cluster.run_all().await, Vec::<Replica<Alarm>>::new());
    for (at, node) in nodes.iter().enumerate() {
        alarms.push(node.groups.start(GROUPS, cluster.config(at, PEERS[at].1)).await.expect("it starts"));
    }
    alarms[0].write("work").await.expect("confirmed");
    until_quiet(&nodes).await;
    until_prompt(async || {
        let leader = eventually("a leader", || alarms.iter().position(|node| node.status().role == Role::Leader)).await;
        alarms[leader].local(|alarm, _| alarm.is_slow_node.store(true, Ordering::Relaxed));
        // A client of the leader would keep it awake.
        let follower = &alarms[(leader + 1) % 3];
        follower.write("set").await.expect("confirmed");
        sleep(Duration::from_millis(100)).await;
        follower.write("work").await.expect("confirmed");
        eventually("the alarm", || follower.local(|alarm, _| alarm.deadline_ms.is_none()).then_some(())).await;
    })
    .await;
    shut_down(nodes).await;
}

/// The third node has a connection for each group, like `Groups` of release 0.1.1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_shared_connections_takes_part() {
    let cluster = Cluster::new(|_| {});
    let nodes = vec![cluster.run(0).await, cluster.run(1).await];
    let port = SharedPort::new(cluster.network.transport(PEERS[2].1));
    let plain: Replica<Store> = Replica::open(cluster.config(2, "plain"), port.group(0)).await.expect("it starts");
    let replicas = [&nodes[0].replicas[0], &nodes[1].replicas[0], &plain];
    for (replica, key) in replicas.into_iter().zip(["a", "b", "c"]) {
        write(replica, put(key, &"x".repeat(3 << 19))).await.expect("confirmed");
    }
    expect_equal_states(replicas).await;
    plain.shutdown().await;
    shut_down(nodes).await;
}
