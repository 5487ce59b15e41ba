//! A replica whose state diverges detects it by itself, and gets the state of the others.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kv_repl::testing::Counter;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::types::{Index, NodeId};
use kv_repl::{BoxError, Consistency, Replica, ReplicaConfig, StateMachine};

use crate::eventually;

/// If set, the next replica that applies a command counts it twice: the state machine is not
/// deterministic.
static NEXT_IS_WRONG: AtomicBool = AtomicBool::new(false);

struct Miscounting(Counter);

impl StateMachine for Miscounting {
    type Command = Bytes;
    type Outcome = u64;
    type View = u64;

    fn create(secret: [u8; 32]) -> Miscounting {
        Miscounting(Counter::create(secret))
    }

    fn apply(&mut self, index: Index, stamp_ms: u64, command: &Bytes) -> u64 {
        if NEXT_IS_WRONG.swap(false, Ordering::SeqCst) {
            self.0.apply(index, stamp_ms, command);
        }
        self.0.apply(index, stamp_ms, command)
    }

    fn view(&self) -> u64 {
        self.0.view()
    }

    fn digest(&self) -> [u8; 32] {
        self.0.digest()
    }

    fn save(view: &u64, out: &mut dyn io::Write) -> io::Result<()> {
        Counter::save(view, out)
    }

    fn load(input: &mut dyn io::Read) -> Result<Miscounting, BoxError> {
        Counter::load(input).map(Miscounting)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_diverged_replica_gets_the_state_again() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let network = MemoryNetwork::new();
    let peers: Vec<_> = (1..=3).map(|id| (NodeId::new(id), format!("node-{id}"))).collect();
    let mut nodes = Vec::new();
    for (id, address) in &peers {
        let home = dir.path().join(address);
        let (log, _) = kv_wal::Log::open(&home.join("log"), kv_wal::Options::default()).expect("log opens");
        let mut config = ReplicaConfig::new(*id, home.join("checkpoints"), peers.clone());
        config.raft.fast_failover = false;
        config.compare_interval = Duration::from_millis(50);
        let node =
            Replica::<Miscounting>::start(config, log, network.transport(address)).await.expect("the node starts");
        nodes.push(Arc::new(node));
    }
    nodes[0].write_all(vec![Bytes::from_static(b"one")]).await.pop().expect("an answer").expect("confirmed");
    let compared = eventually("all replicas have compared their states", || {
        nodes
            .iter()
            .all(|node| node.status().applied > Index::new(6))
            .then(|| nodes.iter().any(|node| node.health().is_diverged()))
    });
    assert!(!compared.await);
    NEXT_IS_WRONG.store(true, Ordering::SeqCst);
    nodes[0].write_all(vec![Bytes::from_static(b"two")]).await.pop().expect("an answer").expect("confirmed");
    let (wrong, after) = eventually("the state of one replica is replaced", || {
        let stats = nodes.iter().map(|node| node.stats());
        stats.enumerate().find(|(_, stats)| stats.states_replaced > 0)
    })
    .await;
    assert!(after.state_differences > 0);
    // Nothing is written meanwhile.
    eventually("a mark shows that it is right", || (!nodes[wrong].health().is_diverged()).then_some(())).await;
    for (number, node) in (3..).zip(&nodes) {
        let counted = node.write(Bytes::from_static(b"one more")).await.expect("confirmed");
        assert_eq!(counted, number, "each command counts once");
    }
    for node in &nodes {
        assert_eq!(node.read(Consistency::Linearizable, |counter| counter.view()).await, Ok(5));
    }
    for node in &nodes {
        node.shutdown().await;
    }
}
