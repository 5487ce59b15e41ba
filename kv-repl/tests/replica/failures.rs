//! A node whose parts fail. It ends with a reason, or waits and goes on, but always answers its
//! callers.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::transport::tcp::Tcp;
use kv_repl::types::NodeId;
use kv_repl::unstable::ReplicaExt;
use kv_repl::{Replica, ReplicaConfig, StartError, StateMachine, WriteError};
use kv_store::Store;
use tempfile::TempDir;

use crate::log::{Disk, DiskSwitch, FaultyLog};
use crate::{NEVER, PATIENCE, eventually, put, read, write};

struct Alone {
    dir: TempDir,
    disk: DiskSwitch,
    config: ReplicaConfig,
}

impl Alone {
    fn new() -> Alone {
        let dir = tempfile::tempdir().expect("temporary directory");
        let peers = vec![(NodeId::new(1), "alone".to_owned())];
        let config = ReplicaConfig::new(NodeId::new(1), dir.path().join("checkpoints"), peers);
        Alone { dir, disk: DiskSwitch::default(), config }
    }

    /// The node appends nothing by itself, so the first write on a full disk is that of the test.
    fn without_own_entries() -> Alone {
        let mut alone = Alone::new();
        (alone.config.raises_level, alone.config.compare_interval) = (false, NEVER);
        alone.config.uses_fast_hash = false;
        alone.config.write_timeout = Duration::from_secs(1);
        alone
    }

    fn log(&self) -> FaultyLog {
        let options = kv_wal::Options::default().with_segment_bytes(1 << 20);
        let (inner, _) = kv_wal::Log::open(&self.dir.path().join("log"), options).expect("log opens");
        FaultyLog { inner, disk: self.disk.clone() }
    }

    async fn start<S: StateMachine>(&self) -> Result<Replica<S>, StartError> {
        Replica::start(self.config.clone(), self.log(), MemoryNetwork::new().transport("alone")).await
    }
}

/// A cluster that has confirmed a write, and the position of a follower.
async fn three_nodes() -> (Vec<Alone>, Vec<Replica<Store>>, usize) {
    let (network, peers) = (MemoryNetwork::new(), [(1, "one"), (2, "two"), (3, "three")]);
    let (mut nodes, mut homes) = (Vec::new(), Vec::new());
    for (id, address) in peers {
        let mut home = Alone::new();
        home.config = ReplicaConfig::new(id, home.dir.path().join("checkpoints"), peers);
        home.config.raft.fast_failover = false;
        (home.config.write_timeout, home.config.read_timeout) = (PATIENCE * 10, PATIENCE * 10);
        home.config.hopeless_timeout = Duration::from_millis(50);
        nodes.push(
            Replica::<Store>::start(home.config.clone(), home.log(), network.transport(address)).await.expect("starts"),
        );
        homes.push(home);
    }
    for node in &nodes {
        node.wait_ready(PATIENCE).await.expect("it is ready");
    }
    write(&nodes[0], put("key", "before")).await.expect("confirmed");
    let follower = (0..3).find(|node| nodes[*node].status().role != kv_repl::Role::Leader).expect("two of them");
    (homes, nodes, follower)
}

async fn why_stopped<S: StateMachine>(node: &Replica<S>) -> String {
    let stopped = tokio::time::timeout(PATIENCE, node.stopped()).await.expect("it ends");
    tokio::time::timeout(PATIENCE, node.shutdown()).await.expect("it has ended already");
    stopped.expect("it was not asked to stop")
}

/// Writes until it is confirmed.
async fn confirmed(node: &Replica<Store>, value: &str) {
    let started = Instant::now();
    while let Err(error) = write(node, put("key", value)).await {
        assert!(started.elapsed() < PATIENCE, "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_options_are_refused() {
    let mut alone = Alone::new();
    alone.config.raft.heartbeat_interval = alone.config.raft.election_timeout_max;
    let refused = alone.start::<Store>().await.expect_err("no election could ever be won");
    assert!(matches!(refused, StartError::Options(_)), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_of_the_log_ends_the_node() {
    let alone = Alone::new();
    let node = alone.start::<Store>().await.expect("the node starts");
    write(&node, put("key", "value")).await.expect("confirmed");
    alone.disk.set(Disk::Panics);
    assert!(write(&node, put("key", "value")).await.is_err());
    let reason = why_stopped(&node).await;
    assert!(reason.starts_with("log: panicked: told to"), "{reason}");
}

/// A counter that cannot be saved.
struct Unsavable(u64);

impl StateMachine for Unsavable {
    type Command = Bytes;
    type Outcome = u64;
    type View = u64;

    fn create(_secret: [u8; 32]) -> Unsavable {
        Unsavable(0)
    }

    fn apply(&mut self, _index: kv_repl::types::Index, _stamp_ms: u64, _command: &Bytes) -> u64 {
        self.0 += 1;
        self.0
    }

    fn view(&self) -> u64 {
        self.0
    }

    fn digest(&self) -> [u8; 32] {
        [0; 32]
    }

    fn save(_view: &u64, _out: &mut dyn std::io::Write) -> std::io::Result<()> {
        panic!("told to")
    }

    fn load(_input: &mut dyn std::io::Read) -> Result<Unsavable, kv_repl::BoxError> {
        Err("there is none".into())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_while_a_checkpoint_is_written_ends_the_node() {
    let mut alone = Alone::new();
    alone.config.checkpoint_log_bytes = 1;
    let node = alone.start::<Unsavable>().await.expect("the node starts");
    let reason = why_stopped(&node).await;
    assert!(reason.starts_with("checkpoint: panicked: told to"), "{reason}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_refuses_writes_answers_reads_and_goes_on_when_there_is_room() {
    let alone = Alone::without_own_entries();
    let node = alone.start::<Store>().await.expect("the node starts");
    confirmed(&node, "before").await;
    alone.disk.set(Disk::Full);
    assert_eq!(write(&node, put("key", "lost")).await, Err(WriteError::Unknown), "it finds the disk full");
    assert_eq!(write(&node, put("key", "refused")).await, Err(WriteError::DiskFull));
    assert_eq!(read(&node, "key").await, Ok(Some("before".into())));
    alone.disk.set(Disk::Sound);
    confirmed(&node, "after").await;
    assert_eq!(read(&node, "key").await, Ok(Some("after".into())));
    node.shutdown().await;
    assert_eq!(node.stopped().await, None, "a full disk is no failure");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_full_disk_can_be_stopped() {
    let alone = Alone::without_own_entries();
    let node = alone.start::<Store>().await.expect("the node starts");
    confirmed(&node, "before").await;
    alone.disk.set(Disk::Full);
    assert_eq!(write(&node, put("key", "lost")).await, Err(WriteError::Unknown));
    tokio::time::timeout(PATIENCE, node.shutdown()).await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_node_releases_its_port_and_its_files() {
    let alone = Alone::new();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound");
    let mut listener = Some(listener);
    for _ in 0..20 {
        let transport = Tcp::new(listener.take().expect("bound")).expect("within a runtime");
        let node: Replica<Store> =
            Replica::start(alone.config.clone(), alone.log(), transport).await.expect("the node starts");
        // Meanwhile a connection is open that is not from a node.
        let _client = tokio::net::TcpStream::connect(address).await.expect("it listens");
        node.shutdown().await;
        listener = Some(std::net::TcpListener::bind(address).expect("the port is free again"));
    }
}

/// The other two nodes go on without it. Its clients should turn to them at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_with_a_full_disk_refuses_writes_at_once() {
    let (homes, nodes, follower) = three_nodes().await;
    homes[follower].disk.set(Disk::Full);
    let refused = async {
        // The node learns that its disk is full with the next write to it.
        loop {
            write(&nodes[(follower + 1) % 3], put("key", "after")).await.expect("two are enough");
            if nodes[follower].health().obstacle() == Some(kv_repl::health::Obstacle::DiskFull) {
                break write(&nodes[follower], put("key", "refused")).await;
            }
        }
    };
    let refused = tokio::time::timeout(PATIENCE, refused).await.expect("it refuses at once");
    assert_eq!(refused, Err(WriteError::DiskFull));
    homes[follower].disk.set(Disk::Sound);
    tokio::time::timeout(PATIENCE, confirmed(&nodes[follower], "again")).await.expect("it accepts writes again");
    for node in &nodes {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_applied_entry_is_read_only_when_the_own_disk_has_it() {
    let (homes, nodes, follower) = three_nodes().await;
    for node in &nodes {
        confirmed(node, "through each node").await;
    }
    let slow = &nodes[follower];
    homes[follower].disk.set(Disk::Hangs);
    let index = nodes[(follower + 1) % 3].marks().compare().await.expect("two are enough");
    eventually("it is applied", || (slow.status().applied >= index).then_some(())).await;
    let early = slow.applied_entries(index, 1);
    homes[follower].disk.set(Disk::Sound);
    assert_eq!(early, Ok(Vec::new()));
    let entry = eventually("the disk has it", || slow.applied_entries(index, 1).expect("readable").pop()).await;
    assert_eq!(entry.index(), index);
    for node in &nodes {
        node.shutdown().await;
    }
}
