//! Programs that block: nodes on runtimes of their own, calls without async code, and directories
//! that are opened again at once.

use std::sync::mpsc;
use std::thread;

use bytes::Bytes;
use futures::FutureExt;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::types::{Index, NodeId};
use kv_repl::unstable::ReplicaExt;
use kv_repl::{BoxError, Replica, ReplicaConfig, ReplicatedStore, StartError, StateMachine, blocking};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::{PATIENCE, eventually};

const PEERS: [(u64, &str); 3] = [(1, "one"), (2, "two"), (3, "three")];

fn config(dir: &TempDir, (id, address): (u64, &str)) -> ReplicaConfig {
    let mut config = ReplicaConfig::new(id, dir.path().join(address), PEERS);
    config.raft.fast_failover = false;
    config.log_segment_bytes = 1 << 20;
    config
}

/// The only thread of the program's runtime waits for writes that other threads make. They need all
/// nodes, so none of them may run on that runtime.
#[tokio::test(flavor = "current_thread")]
async fn a_program_that_blocks_its_runtime_does_not_stop_its_nodes() {
    let (dir, network) = (tempfile::tempdir().expect("temporary directory"), MemoryNetwork::new());
    let mut nodes = Vec::new();
    for peer in PEERS {
        let config = {
            let mut config = config(&dir, peer);
            config.own_runtime = true;
            config
        };
        nodes.push(ReplicatedStore::open(config, network.transport(peer.1)).await.expect("it starts"));
    }
    for node in &nodes {
        node.wait_ready(PATIENCE).await.expect("all are there");
    }
    let writers = nodes.iter().cloned().map(|node| {
        thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                for _ in 0..20 {
                    node.increment(b"count", 1).await.expect("confirmed");
                }
            });
        })
    });
    // Blocks this thread.
    writers.collect::<Vec<_>>().into_iter().for_each(|writer| writer.join().expect("no write has failed"));
    assert_eq!(nodes[0].get(b"count").await.expect("answered").expect("present"), "60");

    // Calls begin with feature level 2.
    let level = || nodes[0].status().configuration.levels().replication;
    eventually("the feature level to rise", || (level() > 1).then_some(())).await;
    // The function that answers them runs on the program's runtime: it may block it.
    let (asked, questions) = mpsc::channel();
    let program = thread::current().id();
    nodes[1].calls().serve(move |from, request| {
        asked.send((from, thread::current().id())).expect("the test waits");
        Box::pin(async move { request })
    });
    assert_eq!(nodes[0].calls().send(NodeId::new(2), Bytes::from("who?")).await.expect("answered"), "who?");
    assert_eq!(questions.recv().expect("asked"), (NodeId::new(1), program));
    for node in &nodes {
        node.shutdown().await;
    }
}

#[test]
fn a_program_without_async_code_uses_a_cluster() {
    let (dir, network) = (tempfile::tempdir().expect("temporary directory"), MemoryNetwork::new());
    let open = |peer: (u64, &str)| {
        blocking::ReplicatedStore::open(config(&dir, peer), network.transport(peer.1)).expect("it starts")
    };
    let nodes = PEERS.map(open);
    nodes.iter().for_each(|node| node.wait_ready(PATIENCE).expect("all are there"));
    // Many threads share a handle.
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..10 {
                    nodes[0].increment(b"count", 1).expect("confirmed");
                }
            });
        }
    });
    assert_eq!(nodes[2].get(b"count").expect("answered").expect("present"), "40");
    let changes = nodes[1].handle().changes(kv_repl::types::Index::new(1));
    assert_eq!(nodes[1].iterate(changes).take(40).filter(Result::is_ok).count(), 40);
    nodes.iter().for_each(|node| node.shutdown());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_is_opened_again_as_soon_as_its_node_has_ended() {
    let (dir, network) = (tempfile::tempdir().expect("temporary directory"), MemoryNetwork::new());
    let alone = || {
        let mut config = ReplicaConfig::new(1, dir.path(), [(1, "one")]);
        config.log_segment_bytes = 1 << 20;
        config
    };
    for count in 1..=10 {
        let node = ReplicatedStore::open(alone(), network.transport("one")).await.expect("the earlier node ends");
        assert_eq!(node.increment(b"count", 1).await, Ok(count));
        let second = ReplicatedStore::open(alone(), network.transport("second")).await;
        assert!(matches!(second, Err(StartError::Log(_))), "a node that runs keeps its directory");
        // Dropping the last handle stops the node, and does not wait for that.
        drop(node);
    }
}

/// The handle stays, so only the call itself can have stopped the node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_stops_even_if_nobody_waits_for_its_shutdown() {
    let (dir, network) = (tempfile::tempdir().expect("temporary directory"), MemoryNetwork::new());
    let config = || ReplicaConfig::new(1, dir.path(), [(1, "one")]);
    let node = ReplicatedStore::open(config(), network.transport("one")).await.expect("it starts");
    node.wait_ready(PATIENCE).await.expect("it leads");
    // Begins to hand over the leadership, and is cancelled.
    let _ = node.shutdown().now_or_never();
    let again = timeout(PATIENCE, ReplicatedStore::open(config(), network.transport("one"))).await;
    again.expect("the earlier node ends").expect("it starts again").shutdown().await;
}

/// Its command `wait` blocks until the test lets it go on.
struct Waiting;

static WAITING: std::sync::Barrier = std::sync::Barrier::new(2);

impl StateMachine for Waiting {
    type Command = &'static str;
    type Outcome = ();
    type View = ();

    fn create(_: [u8; 32]) -> Waiting {
        Waiting
    }

    fn apply(&mut self, _: Index, _: u64, command: &Bytes) {
        if command == "wait" {
            // The test learns that it has begun, and then ends it.
            WAITING.wait();
            WAITING.wait();
        }
    }

    fn is_slow(command: &[u8]) -> bool {
        command == b"wait"
    }

    fn view(&self) {}

    fn digest(&self) -> [u8; 32] {
        [0; 32]
    }

    fn save((): &(), _: &mut dyn std::io::Write) -> std::io::Result<()> {
        Ok(())
    }

    fn load(_: &mut dyn std::io::Read) -> Result<Waiting, BoxError> {
        Ok(Waiting)
    }
}

/// After quick commands, the event loop would apply the next one itself. A task that reads the
/// state meanwhile would block the only thread of the program.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_event_loop_goes_on_while_a_slow_command_is_applied() {
    let (dir, network) = (tempfile::tempdir().expect("temporary directory"), MemoryNetwork::new());
    let mut config = ReplicaConfig::new(1, dir.path(), [PEERS[0]]);
    (config.log_segment_bytes, config.write_timeout, config.own_runtime) = (1 << 20, PATIENCE, true);
    let node = Replica::<Waiting>::open(config, network.transport(PEERS[0].1)).await.expect("it starts");
    for _ in 0..100 {
        node.write("quick").await.expect("confirmed");
    }
    let meet = || tokio::task::spawn_blocking(|| WAITING.wait());
    let meanwhile = async {
        meet().await.expect("the command has begun");
        // Only the event loop can answer this.
        let answer = timeout(PATIENCE, node.durable()).await;
        let (reader, (ran, has_run)) = (node.clone(), mpsc::channel());
        reader.allow_block_in_place();
        tokio::spawn(async move {
            tokio::spawn(async move { ran.send(()) });
            reader.local(|_, _| ());
        });
        let other_task = has_run.recv_timeout(PATIENCE);
        meet().await.expect("the command ends");
        (answer, other_task)
    };
    let (written, (answer, other_task)) = tokio::join!(node.write("wait"), meanwhile);
    assert!(answer.is_ok(), "the event loop has waited for the command");
    assert!(other_task.is_ok(), "a read has kept another task waiting");
    written.expect("confirmed");
    node.shutdown().await;
}
