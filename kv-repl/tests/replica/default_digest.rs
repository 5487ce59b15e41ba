//! State machines without a digest of their own: their `save` may be slow, or have no fixed order.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kv_repl::machine::MachineFactory;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::types::Index;
use kv_repl::{BoxError, Bytes, Consistency, Replica, ReplicaConfig, Role, StateMachine};
use tempfile::TempDir;

use crate::{NEVER, PATIENCE, eventually, keep_leader};

const OFTEN: Duration = Duration::from_millis(20);
/// A node that was outvoted may serve for this long while it checks `save`.
const CHECK_TIME: Duration = Duration::from_secs(2);

/// How the state machines of one node behave.
#[derive(Default)]
struct Controls {
    is_unordered: AtomicBool,
    /// Makes the order of a hash map certain: every second loaded copy is saved backwards.
    has_varying_copies: AtomicBool,
    loads_count: AtomicU32,
    /// One bit for each of the first loads: whether its copy is corrupt.
    corrupt_loads: AtomicU64,
    /// The state that was not loaded is saved backwards.
    is_reversed: AtomicBool,
    /// Is added to the next count.
    error: AtomicU32,
    holds_saves: AtomicBool,
    held_count: AtomicU32,
    /// `save` begins with more blanks than a pipe holds, and then fails if a load has begun.
    fails_copies: AtomicBool,
    has_loaded_part: AtomicBool,
    /// Loads wait while their number is this or higher.
    held_loads_from: Mutex<Option<u32>>,
}

impl Controls {
    fn hold_loads_from(&self, number: Option<u32>) {
        *self.held_loads_from.lock().expect("no panic") = number;
    }
}

/// Counts how often each command was written.
#[derive(Clone, Default)]
struct Tally {
    counts: HashMap<String, u32>,
    /// The number of its load, if it is a copy.
    copy: Option<u32>,
    controls: Arc<Controls>,
}

impl StateMachine for Tally {
    type Command = String;
    type Outcome = ();
    type View = Tally;

    fn create(_secret: [u8; 32]) -> Tally {
        Tally::default()
    }

    fn apply(&mut self, _index: Index, _stamp_ms: u64, command: &Bytes) {
        let count = self.counts.entry(String::from_utf8_lossy(command).into_owned()).or_default();
        *count += 1 + self.controls.error.swap(0, SeqCst);
    }

    fn view(&self) -> Tally {
        self.clone()
    }

    fn save(Tally { counts, copy, controls }: &Tally, out: &mut dyn Write) -> io::Result<()> {
        let started = Instant::now();
        controls.held_count.fetch_add(controls.holds_saves.load(SeqCst).into(), SeqCst);
        while controls.holds_saves.load(SeqCst) {
            assert!(started.elapsed() < 2 * PATIENCE, "the test has failed, and its runtime waits for this");
            assert_eq!(out.write(b"")?, 0);
            std::thread::sleep(Duration::from_millis(1));
        }

        if controls.fails_copies.load(SeqCst) {
            out.write_all(&vec![b' '; 2 << 20])?;
            if controls.loads_count.load(SeqCst) > 0 {
                return Err(io::Error::other("told to"));
            }
        }

        let mut pairs: Vec<_> = counts.iter().collect();
        if !controls.is_unordered.load(SeqCst) {
            pairs.sort();
        }
        let is_reversed = match copy {
            Some(number) => number % 2 == 1 && controls.has_varying_copies.load(SeqCst),
            None => controls.is_reversed.load(SeqCst),
        };
        if is_reversed {
            pairs.reverse();
        }
        Ok(serde_json::to_writer(out, &pairs)?)
    }

    fn load(input: &mut dyn Read) -> Result<Tally, BoxError> {
        let pairs: Vec<(String, u32)> = serde_json::from_reader(input)?;
        Ok(Tally { counts: pairs.into_iter().collect(), ..Tally::default() })
    }
}

struct Factory(Arc<Controls>);

impl MachineFactory<Tally> for Factory {
    fn create(&self, _home: &Path, _secret: [u8; 32]) -> Result<Tally, BoxError> {
        Ok(Tally { controls: self.0.clone(), ..Tally::default() })
    }

    fn load(&self, _home: &Path, input: &mut dyn Read) -> Result<Tally, BoxError> {
        let number = self.0.loads_count.fetch_add(1, SeqCst);
        let started = Instant::now();
        while self.0.held_loads_from.lock().expect("no panic").is_some_and(|from| number >= from) {
            assert!(started.elapsed() < 2 * PATIENCE, "the test has failed, and its runtime waits for this");
            std::thread::sleep(Duration::from_millis(1));
        }

        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        self.0.has_loaded_part.fetch_or(!bytes.ends_with(b"]"), SeqCst);
        let mut tally = Tally::load(&mut &bytes[..])?;
        if number < u64::BITS && (self.0.corrupt_loads.load(SeqCst) >> number) & 1 == 1 {
            *tally.counts.get_mut("first").expect("it was written") ^= 1;
        }
        Ok(Tally { copy: Some(number), controls: self.0.clone(), ..tally })
    }
}

/// Three nodes, the leader first.
struct Tallies {
    nodes: Vec<Replica<Tally>>,
    _dir: TempDir,
}

impl Tallies {
    async fn start(compare_interval: Duration) -> Tallies {
        Tallies::start_with(compare_interval, |_| ()).await
    }

    async fn start_with(compare_interval: Duration, configure: fn(&mut ReplicaConfig)) -> Tallies {
        let dir = tempfile::tempdir().expect("temporary directory");
        let network = MemoryNetwork::new();
        let peers = [(1, "a"), (2, "b"), (3, "c")];
        let mut nodes = Vec::new();
        for (id, address) in peers {
            let mut config = ReplicaConfig::new(id, dir.path().join(address), peers);
            config.log_segment_bytes = 1 << 20;
            config.compare_interval = compare_interval;
            (config.write_timeout, config.read_timeout) = (PATIENCE, PATIENCE);
            config.raft.fast_failover = false;
            configure(&mut config);
            let opening = Replica::open_with(config, network.transport(address), Factory(Arc::default()));
            nodes.push(opening.await.expect("it starts"));
        }

        let mut cluster = Tallies { nodes, _dir: dir };
        cluster.write_on_all("first").await;
        cluster.nodes.sort_by_key(|node| node.status().role != Role::Leader);
        cluster
    }

    fn controls(&self, node: usize) -> Arc<Controls> {
        self.nodes[node].local(|tally, _| tally.controls.clone())
    }

    async fn write_on_all(&self, key: &str) {
        for node in &self.nodes {
            node.write(key.to_owned()).await.expect("confirmed");
        }
        for node in &self.nodes {
            node.barrier(Consistency::Linearizable).await.expect("it serves");
        }
    }

    /// Writes until `is_done`. Meanwhile no node may take a difference for a divergence.
    async fn stays_healthy_until(&self, is_done: impl Fn() -> bool) {
        let started = Instant::now();
        while !is_done() {
            assert!(started.elapsed() < PATIENCE, "not within {PATIENCE:?}");
            self.write_on_all("second").await;
            for node in &self.nodes {
                assert_eq!((node.stats().state_differences, node.status().states_undecided), (0, false));
            }
        }
    }

    /// Expects that `node` and the leader blame `save`, and that later comparisons do no harm.
    async fn expect_save_is_blamed(&self, node: usize) {
        self.stays_healthy_until(|| [0, node].iter().all(|at| self.nodes[*at].status().is_save_nondeterministic)).await;
        for _ in 0..3 {
            let applied = self.nodes[0].status().applied;
            self.stays_healthy_until(|| self.nodes.iter().all(|node| node.status().hash_index > applied)).await;
        }
    }

    /// Has `node` outvoted on the order of its keys, and holds its check up for [`CHECK_TIME`].
    async fn outvote_with_slow_check(&self, node: usize) -> Arc<Controls> {
        self.write_on_all("second").await;
        let controls = self.controls(node);
        controls.hold_loads_from(Some(0));
        controls.is_reversed.store(true, SeqCst);
        self.nodes[1].marks().compare().await.expect("confirmed");
        eventually("the check", || (controls.loads_count.load(SeqCst) > 0).then_some(())).await;
        tokio::time::sleep(CHECK_TIME).await;
        controls
    }

    async fn stop(self) {
        for node in self.nodes.iter().rev() {
            node.shutdown().await;
            assert_eq!(node.stopped().await, None);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_writes_nor_a_shutdown_wait_for_save() {
    let cluster = Tallies::start(OFTEN).await;
    for node in 0..3 {
        cluster.controls(node).holds_saves.store(true, SeqCst);
    }
    cluster.stays_healthy_until(|| (0..3).all(|node| cluster.controls(node).held_count.load(SeqCst) > 0)).await;
    cluster.write_on_all("during the save").await;
    tokio::time::timeout(PATIENCE, cluster.stop()).await.expect("the saves are cancelled");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_hashes_after_the_majority_still_finds_its_divergence() {
    let cluster = Tallies::start_with(NEVER, keep_leader).await;
    cluster.controls(2).error.store(1, SeqCst);
    cluster.write_on_all("second").await;

    cluster.controls(2).holds_saves.store(true, SeqCst);
    // The one call that appends a mark for which no command waits.
    cluster.nodes[0].marks().release(Index::new(1)).await.expect("confirmed");
    let have_hashed = || cluster.nodes[..2].iter().all(|node| node.marks().hashes().len() == 1);
    eventually("the others hash", || have_hashed().then_some(())).await;
    cluster.write_on_all("after the mark").await;

    cluster.controls(2).holds_saves.store(false, SeqCst);
    eventually("it compares", || (cluster.nodes[2].stats().state_differences > 0).then_some(())).await;
    cluster.stop().await;
}

/// A flipped bit in the key of an ordered map looks like this.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_difference_that_load_removes_is_not_blamed_on_save() {
    let cluster = Tallies::start(NEVER).await;
    cluster.write_on_all("second").await;
    cluster.controls(2).is_reversed.store(true, SeqCst);
    assert_eq!(cluster.nodes[2].marks().confirm().await, Err(kv_repl::WriteError::Diverged));
    assert!(!cluster.nodes[2].status().is_save_nondeterministic);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hash_map_stops_no_node() {
    let cluster = Tallies::start_with(OFTEN, keep_leader).await;
    for node in 0..3 {
        cluster.controls(node).is_unordered.store(true, SeqCst);
    }
    let outcomes = cluster.nodes[0].write_all((0..20).map(|key| key.to_string())).await;
    assert!(outcomes.iter().all(Result::is_ok));
    cluster.expect_save_is_blamed(0).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_outvoted_on_the_order_of_two_keys_keeps_its_role() {
    for outvoted in [0, 2] {
        let cluster = Tallies::start_with(OFTEN, keep_leader).await;
        let term = cluster.nodes[0].status().term;
        for node in 0..3 {
            cluster.controls(node).is_reversed.store(node == outvoted, SeqCst);
            cluster.controls(node).has_varying_copies.store(true, SeqCst);
        }
        cluster.expect_save_is_blamed(outvoted).await;
        assert_eq!(cluster.nodes[0].status().term, term);
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_that_really_differs_is_replaced() {
    for wrong in [0, 2] {
        let cluster = Tallies::start(OFTEN).await;
        let node = &cluster.nodes[wrong];
        cluster.controls(wrong).error.store(1, SeqCst);
        cluster.nodes[1].write("second".to_owned()).await.expect("confirmed");
        // One entry alone may make no comparison due.
        cluster.nodes[1].write("third".to_owned()).await.expect("confirmed");

        eventually("it heals", || (node.stats().states_replaced > 0 && !node.health().is_diverged()).then_some(()))
            .await;
        assert_eq!(node.read(Consistency::Linearizable, |tally| tally.counts["second"]).await, Ok(1));
        assert!(cluster.nodes.iter().all(|node| !node.status().is_save_nondeterministic));
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_different_states_are_undecided() {
    let cluster = Tallies::start(OFTEN).await;
    cluster.controls(1).error.store(1, SeqCst);
    cluster.controls(2).error.store(2, SeqCst);

    let started = Instant::now();
    while !cluster.nodes.iter().any(|node| node.status().states_undecided) {
        assert!(started.elapsed() < PATIENCE, "not within {PATIENCE:?}");
        cluster.write_on_all("second").await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn load_gets_an_error_if_save_ends_early() {
    let cluster = Tallies::start(NEVER).await;
    let controls = cluster.controls(2);
    controls.fails_copies.store(true, SeqCst);
    assert_eq!(cluster.nodes[2].marks().confirm().await, Err(kv_repl::WriteError::Diverged));
    assert!(controls.loads_count.load(SeqCst) > 0 && !controls.has_loaded_part.load(SeqCst));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flipped_bits_in_copies_excuse_no_divergence() {
    // The first copy, three others, and all after a flip in the view that they are made from.
    for corrupt_loads in [1, 0b10_1010, u64::MAX << 4] {
        let cluster = Tallies::start(NEVER).await;
        let node = &cluster.nodes[2];
        cluster.controls(2).corrupt_loads.store(corrupt_loads, SeqCst);
        cluster.controls(2).error.store(1, SeqCst);
        cluster.write_on_all("second").await;

        node.marks().compare().await.expect("confirmed");
        let is_excused = || node.status().is_save_nondeterministic;
        eventually("a verdict", || (node.stats().state_differences > 0 || is_excused()).then_some(())).await;
        assert!(!is_excused(), "{corrupt_loads:b}");
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outvoted_leader_neither_serves_nor_leads_during_a_long_check() {
    let cluster = Tallies::start(NEVER).await;
    let node = &cluster.nodes[0];
    let controls = cluster.outvote_with_slow_check(0).await;
    controls.hold_loads_from(Some(2));
    eventually("two equal copies", || {
        (node.health().obstacle() == Some(kv_repl::health::Obstacle::Diverged)).then_some(())
    })
    .await;
    eventually("it steps down", || (node.status().role != Role::Leader).then_some(())).await;
    assert_eq!(node.write("refused".to_owned()).await, Err(kv_repl::WriteError::Diverged));
    assert_eq!(node.read(Consistency::Linearizable, |_| ()).await, Err(kv_repl::ReadError::Diverged));
    cluster.nodes[1].write("third".to_owned()).await.expect("the others go on");

    // The copies were equal by chance.
    controls.has_varying_copies.store(true, SeqCst);
    controls.hold_loads_from(None);
    eventually("it serves again", || node.health().obstacle().is_none().then_some(())).await;
    cluster.write_on_all("fourth").await;
    assert_eq!((node.status().is_save_nondeterministic, node.stats().state_differences), (true, 0));
    cluster.stop().await;
}

/// A leader pauses for ten seconds if its checkpoint is declined. A stall costs another attempt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_is_replaced_without_a_pause_after_a_long_check() {
    let started = Instant::now();
    loop {
        let cluster = Tallies::start(NEVER).await;
        let controls = cluster.outvote_with_slow_check(2).await;
        // The leader may have had to write a checkpoint first, and offers it a timeout later.
        tokio::time::sleep(Duration::from_secs(1)).await;
        controls.hold_loads_from(None);
        let released = Instant::now();
        eventually("the leader's state", || (cluster.nodes[2].stats().states_replaced > 0).then_some(())).await;
        let took = released.elapsed();
        cluster.stop().await;
        if took < Duration::from_secs(10) {
            return;
        }
        assert!(started.elapsed() < PATIENCE, "each attempt waits for the pause");
    }
}
