//! A command that panics in `apply`: nodes halt there, and go on with a peer's state or without it.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use kv_repl::health::{Halt, SkipError};
use kv_repl::recovery::RecoverOptions;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::types::Index;
use kv_repl::{BoxError, Consistency, Replica, ReplicaConfig, StartError, StateMachine};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::{NEVER, PATIENCE};

/// The commands that begin with `!` and panic no more. Each test has its own.
static HARMLESS: Mutex<BTreeSet<&[u8]>> = Mutex::new(BTreeSet::new());

/// All commands so far, one after the other.
struct Text(Vec<u8>);

impl StateMachine for Text {
    type Command = Bytes;
    type Outcome = ();
    type View = Vec<u8>;

    fn create(_secret: [u8; 32]) -> Text {
        Text(Vec::new())
    }

    fn apply(&mut self, _index: Index, _stamp_ms: u64, command: &Bytes) {
        self.0.extend(command);
        let is_fatal = command.starts_with(b"!") && !HARMLESS.lock().expect("no panic").contains(&command[..]);
        assert!(!is_fatal, "told to");
    }

    fn view(&self) -> Vec<u8> {
        self.0.clone()
    }

    fn digest(&self) -> [u8; 32] {
        Sha256::digest(&self.0).into()
    }

    fn save(view: &Vec<u8>, out: &mut dyn Write) -> std::io::Result<()> {
        out.write_all(view)
    }

    fn load(input: &mut dyn Read) -> Result<Text, BoxError> {
        let mut text = Vec::new();
        input.read_to_end(&mut text)?;
        assert!(!text.ends_with(b"!unloadable"), "told to");
        Ok(Text(text))
    }
}

const PEERS: [(u64, &str); 3] = [(1, "one"), (2, "two"), (3, "three")];

struct Cluster {
    dir: TempDir,
    network: MemoryNetwork,
    nodes: [Option<Replica<Text>>; 3],
    /// How often each node has ended with a panic.
    deaths: [u32; 3],
}

impl Cluster {
    /// A cluster that has confirmed `a`.
    async fn start() -> Cluster {
        let (dir, network) = (tempfile::tempdir().expect("temporary directory"), MemoryNetwork::new());
        let mut cluster = Cluster { dir, network, nodes: [None, None, None], deaths: [0; 3] };
        for node in 0..3 {
            cluster.run(node).await;
        }
        cluster.write(0, "a").await;
        cluster.expect_text("a").await;
        cluster
    }

    /// The same after it has halted at `fatal`. Returns its index too.
    async fn halted_at(fatal: &'static str) -> (Cluster, Index) {
        let mut cluster = Cluster::start().await;
        let writer = cluster.node(0).clone();
        let writing = tokio::spawn(async move { writer.write(Bytes::from(fatal)).await });
        let halt = cluster.await_halt().await;
        assert!(writing.await.expect("no panic").is_err() && halt.command == fatal);
        (cluster, halt.entry.index)
    }

    async fn await_halt(&mut self) -> Halt {
        self.supervise_until("all halt", |cluster| cluster.running().all(|node| node.health().halt().is_some())).await;
        assert_eq!(self.deaths, [2; 3]);
        let halt = self.node(0).health().halt().expect("it has halted");
        assert!(self.running().all(|node| node.health().halt().as_ref() == Some(&halt)));
        halt
    }

    fn node(&self, node: usize) -> &Replica<Text> {
        self.nodes[node].as_ref().expect("it runs")
    }

    fn running(&self) -> impl Iterator<Item = &Replica<Text>> {
        self.nodes.iter().flatten()
    }

    async fn run(&mut self, node: usize) {
        self.try_run(node).await.expect("it starts");
    }

    async fn try_run(&mut self, node: usize) -> Result<(), StartError> {
        let (id, address) = PEERS[node];
        let mut config = ReplicaConfig::new(id, self.dir.path().join(address), PEERS);
        (config.halts_at_fatal_entries, config.log_segment_bytes, config.compare_interval) = (true, 1 << 20, NEVER);
        (config.write_timeout, config.read_timeout) = (PATIENCE, PATIENCE);
        self.nodes[node] = Some(Replica::open(config, self.network.transport(address)).await?);
        Ok(())
    }

    async fn stop(&mut self, node: usize) {
        let node = self.nodes[node].take().expect("it runs");
        tokio::time::timeout(PATIENCE / 2, node.shutdown()).await.expect("it does not wait for its write timeout");
    }

    /// Opens the nodes again that stop, as a supervisor would.
    async fn supervise_until(&mut self, what: &str, is_done: impl Fn(&Cluster) -> bool) {
        let started = Instant::now();
        while !is_done(self) {
            assert!(started.elapsed() < PATIENCE, "{what}: not within {PATIENCE:?}");
            for node in 0..3 {
                let Some(replica) = &self.nodes[node] else { continue };
                if let Ok(reason) = tokio::time::timeout(Duration::from_millis(2), replica.stopped()).await {
                    self.deaths[node] += u32::from(!replica.health().starts_again());
                    assert!(replica.health().starts_again() || reason.is_some_and(|reason| reason.contains("told to")));
                    self.stop(node).await;
                    self.run(node).await;
                }
            }
        }
    }

    /// Waits until all running nodes have applied more than `index`, and have not halted.
    async fn await_passing(&mut self, index: Index) {
        let has_passed = |node: &Replica<Text>| node.health().halt().is_none() && node.status().applied > index;
        self.supervise_until("all go on", |cluster| cluster.running().all(has_passed)).await;
    }

    async fn write(&self, node: usize, command: &'static str) {
        self.node(node).write(Bytes::from(command)).await.expect("confirmed");
    }

    async fn expect_text(&self, expected: &str) {
        for node in self.running() {
            let text = node.read(Consistency::Linearizable, |text| text.0.clone()).await.expect("it serves");
            assert_eq!(String::from_utf8_lossy(&text), expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_go_on_without_a_skipped_entry() {
    let (mut cluster, index) = Cluster::halted_at("!skipped").await;
    assert!(matches!(cluster.node(1).health().skip_entry(index.next()).await, Err(SkipError::NotHalted { .. })));
    let plan = cluster.node(1).health().plan_skip(index).await.expect("all have halted");
    assert!(cluster.running().all(|node| node.health().halt().is_some()), "a plan changes nothing");
    assert_eq!(plan.dropped.iter().map(|change| &change.command[..]).collect::<Vec<_>>(), [b"!skipped"]);
    assert_eq!(cluster.node(1).health().skip_entry(index).await.expect("all have halted").dropped, plan.dropped);
    cluster.await_passing(index).await;
    cluster.write(2, "b").await;
    cluster.expect_text("ab").await;
    assert_eq!(cluster.node(0).health().skip_entry(index).await, Err(SkipError::AlreadySkipped));

    let changes = cluster.node(0).changes(index).take(1).map(|change| change.expect("retained").command);
    assert_eq!(changes.collect::<Vec<_>>().await, ["b"]);
    for node in 0..3 {
        cluster.stop(node).await;
        cluster.run(node).await;
    }
    cluster.expect_text("ab").await;
    assert_eq!(cluster.deaths, [2; 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_cannot_be_asked_prevents_a_skip() {
    let (mut cluster, index) = Cluster::halted_at("!asked").await;
    cluster.stop(2).await;
    assert!(matches!(cluster.node(0).health().skip_entry(index).await, Err(SkipError::NoAnswer { .. })));
    std::fs::rename(cluster.dir.path().join("three"), cluster.dir.path().join("aside")).expect("moved");
    cluster.run(2).await;
    assert!(cluster.node(0).health().skip_entry(index).await.is_err(), "another disk cannot answer for it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn halted_nodes_copy_the_state_of_one_that_has_applied_the_entry() {
    let (mut cluster, index) = Cluster::halted_at("!copied").await;
    HARMLESS.lock().expect("no panic").insert(b"!copied");
    cluster.stop(2).await;
    cluster.run(2).await;
    cluster.supervise_until("it applies the entry", |cluster| cluster.node(2).status().applied >= index).await;
    HARMLESS.lock().expect("no panic").remove(&b"!copied"[..]);
    for node in cluster.running() {
        assert!(node.health().skip_entry(index).await.is_err());
    }
    cluster.await_passing(index).await;
    cluster.write(0, "b").await;
    cluster.expect_text("a!copiedb").await;
    assert_eq!(cluster.deaths, [2; 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_skip_that_is_interrupted_anywhere_ends_the_same_on_all_nodes() {
    for (polls_count, after_leader) in [(2, 0), (3, 1), (4, 0), (5, 0), (5, 2), (6, 1)] {
        let (mut cluster, index) = Cluster::halted_at("!interrupted").await;
        let caller = cluster.node(0).clone();
        let mut skipping = Box::pin(caller.health().skip_entry(index));
        for _ in 0..polls_count {
            if futures::poll!(&mut skipping).is_ready() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        drop(skipping);
        let leader = cluster.running().position(|node| node.status().role == kv_repl::Role::Leader);
        let stopped = (leader.unwrap_or(0) + after_leader) % 3;
        cluster.stop(stopped).await;
        cluster.run(stopped).await;
        let started = Instant::now();
        // The operator repeats the command.
        while !matches!(cluster.node(1).health().skip_entry(index).await, Ok(_) | Err(SkipError::AlreadySkipped)) {
            assert!(started.elapsed() < PATIENCE, "after {polls_count} steps");
            let again = Instant::now();
            cluster.supervise_until("a pause", |_| again.elapsed() > Duration::from_millis(50)).await;
        }
        cluster.await_passing(index).await;
        cluster.write(2, "b").await;
        cluster.expect_text("ab").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_ends_if_the_leader_pledges_during_its_transfer() {
    let (mut cluster, index) = Cluster::halted_at("!transferred").await;
    let find_leader = || cluster.running().position(|node| node.status().role == kv_repl::Role::Leader);
    let leader = crate::eventually("a leader", find_leader).await;
    let pledges =
        [0, 1, 2].map(|offset| cluster.dir.path().join(PEERS[(leader + offset) % 3].1).join("checkpoints/skip"));

    // The leader cannot store its pledge yet. The others can, and then ignore its transfer.
    std::fs::create_dir(&pledges[0]).expect("created");
    let caller = cluster.node((leader + 1) % 3).clone();
    let mut skipping = Box::pin(caller.health().skip_entry(index));
    let mut has_ended = false;
    // Step by step, because the decision after the last pledge would stop the leader.
    let mut skip_until_stored = async |pledges: &[std::path::PathBuf]| {
        while !has_ended && !pledges.iter().all(|pledge| pledge.is_file()) {
            has_ended = futures::poll!(&mut skipping).is_ready();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    skip_until_stored(&pledges[1..]).await;
    tokio::time::sleep(Duration::from_millis(100)).await;

    tokio::join!(biased; cluster.stop(leader), async {
        std::fs::remove_dir(&pledges[0]).expect("removed");
        skip_until_stored(&pledges).await;
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_directory_of_a_halted_node_is_recovered_without_the_entry() {
    let (mut cluster, index) = Cluster::halted_at("!recovered").await;
    for node in 0..3 {
        cluster.stop(node).await;
    }
    let home = cluster.dir.path().join("one");
    let plan = kv_repl::recovery::plan::<Text>(&home).expect("readable");
    assert_eq!((plan.fatal, plan.last.index.next()), (Some(index), index));
    let mut options = RecoverOptions::new(&home);
    assert!(kv_repl::recovery::recover::<Text>(options.clone(), cluster.network.transport("one")).await.is_err());
    options.give_up_from = Some(index);
    kv_repl::recovery::recover::<Text>(options, cluster.network.transport("one")).await.expect("recovered");
    let config = ReplicaConfig::new(1, home, [PEERS[0]]);
    cluster.nodes[0] = Some(Replica::open(config, cluster.network.transport("one")).await.expect("it starts"));
    cluster.expect_text("a").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_confirmed_entry_that_is_fatal_only_in_replay_is_not_skipped() {
    let mut cluster = Cluster::start().await;
    HARMLESS.lock().expect("no panic").insert(b"!confirmed");
    cluster.write(0, "!confirmed").await;
    cluster.expect_text("a!confirmed").await;
    for node in 0..3 {
        cluster.stop(node).await;
    }
    HARMLESS.lock().expect("no panic").remove(&b"!confirmed"[..]);
    for node in 0..3 {
        cluster.run(node).await;
    }
    let index = cluster.await_halt().await.entry.index;
    assert!(matches!(cluster.node(0).health().skip_entry(index).await, Err(SkipError::MayHaveApplied { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_load_the_state_of_a_peer_halts_again() {
    let (mut cluster, index) = Cluster::halted_at("!unloadable").await;
    HARMLESS.lock().expect("no panic").insert(b"!unloadable");
    cluster.stop(2).await;
    cluster.run(2).await;
    tokio::time::timeout(PATIENCE, cluster.node(0).stopped()).await.expect("it has copied the state");
    cluster.stop(0).await;
    for _ in 0..2 {
        assert!(cluster.try_run(0).await.is_err());
    }
    cluster.run(0).await;
    crate::eventually("it halts again", || cluster.node(0).health().halt()).await;
    assert!(cluster.node(0).status().applied < index);
}
