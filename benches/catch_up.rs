//! How long a follower with an empty disk needs to catch up, from the log and from a checkpoint,
//! compared with writing a plain file of the same size. Three nodes in this process, with TCP on
//! loopback, real files and real syncs.
//!
//! The checkpoint has 256 MiB. `KV_BENCH_STATE_MIB=1024` chooses another size.

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use kv_repl::transport::tcp::Tcp;
use kv_repl::types::Index;
use kv_repl::{ReplicaConfig, ReplicatedStore, Role};
use kv_store::{Condition, Expiry, Op};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// Writes in each measured batch.
const BATCH: u64 = 256;

struct Cluster {
    runtime: Runtime,
    dir: TempDir,
    peers: Vec<(u64, String)>,
    nodes: Vec<Option<ReplicatedStore>>,
}

fn scratch() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory")
}

impl Cluster {
    fn start() -> Cluster {
        let free = || TcpListener::bind("127.0.0.1:0").expect("a free port").local_addr().expect("bound").to_string();
        let peers = (1..=3).map(|id| (id, free())).collect();
        let (runtime, dir) = (Runtime::new().expect("runtime"), scratch());
        let mut cluster = Cluster { runtime, dir, peers, nodes: vec![None, None, None] };
        (0..3).for_each(|node| cluster.open(node));
        cluster
    }

    fn home(&self, node: usize) -> PathBuf {
        self.dir.path().join(node.to_string())
    }

    fn open(&mut self, node: usize) {
        let (id, address) = self.peers[node].clone();
        let mut config = ReplicaConfig::new(id, self.home(node), self.peers.clone());
        // Checkpoints are written only by `Cluster::checkpoint`.
        config.checkpoint_log_bytes = u64::MAX;
        // A whole batch waits at once, which takes long in an unoptimized build on a busy machine.
        config.write_timeout = Duration::from_secs(120);
        let opened = self.runtime.block_on(async {
            let listener = TcpListener::bind(address).expect("the port is free");
            ReplicatedStore::open(config, Tcp::new(listener).expect("within a runtime")).await
        });
        self.nodes[node] = Some(opened.expect("it starts"));
    }

    fn leader(&self) -> usize {
        loop {
            let leads =
                |node: &Option<ReplicatedStore>| node.as_ref().is_some_and(|node| node.status().role == Role::Leader);
            if let Some(leader) = self.nodes.iter().position(leads) {
                return leader;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn node(&self, node: usize) -> &ReplicatedStore {
        self.nodes[node].as_ref().expect("it runs")
    }

    /// Writes `count` values of this size, each under a different key.
    fn fill(&self, count: u64, value_bytes: usize) {
        let value = vec![b'x'; value_bytes];
        let put = |number: u64| {
            let key = number.to_be_bytes();
            let (condition, deadline) = (Condition::Always, Expiry::None);
            let op = Op::Put { key: &key, value: &value, condition, deadline, want_previous: false };
            Bytes::from(op.encode().expect("within limits"))
        };
        let batch = (4 << 20) / value_bytes.max(400) as u64;
        for first in (0..count).step_by(batch as usize) {
            let written = self.node(self.leader()).write_all((first..count.min(first + batch)).map(put));
            let answers = self.runtime.block_on(written);
            let refused = answers.iter().find_map(|answer| answer.as_ref().err());
            assert!(refused.is_none(), "every write is confirmed: {refused:?}");
        }
    }

    /// Writes a checkpoint on each node, and then one value, so that the next checkpoint is a new
    /// one.
    fn checkpoint(&self) {
        for node in 0..3 {
            let last = self.runtime.block_on(self.node(node).checkpoint()).expect("written");
            assert!(last > Index::ZERO);
        }
        self.fill(1, 1);
    }

    /// A follower loses its disk and restarts. Returns how long it takes until it has everything
    /// that the leader had.
    fn catch_up(&mut self) -> Duration {
        let started = Instant::now();
        let (follower, goal, down_for) = self.lose_a_disk();
        while !self.has(follower, goal) {
            std::thread::sleep(Duration::from_millis(1));
        }
        let took = started.elapsed() - down_for;
        self.wait_until_it_votes(follower);
        took
    }

    fn has(&self, node: usize, goal: Index) -> bool {
        self.node(node).local(|_, applied| applied) >= goal
    }

    /// A follower loses its disk and restarts. Returns its number, the index that it has to reach,
    /// and how long it was down.
    fn lose_a_disk(&mut self) -> (usize, Index, Duration) {
        let leader = self.leader();
        let (follower, goal) = ((leader + 1) % 3, self.node(leader).local(|_, applied| applied));
        let started = Instant::now();
        let node = self.nodes[follower].take().expect("it runs");
        self.runtime.block_on(node.shutdown());
        drop(node);
        fs::remove_dir_all(self.home(follower)).expect("it was there");
        let down_for = started.elapsed();
        self.open(follower);
        (follower, goal, down_for)
    }

    /// Writes one batch after the other while a follower receives a checkpoint. Returns the time of
    /// each.
    fn write_beside_a_checkpoint(&mut self) -> Vec<Duration> {
        let (follower, goal, _) = self.lose_a_disk();
        let mut took = Vec::new();
        while !self.has(follower, goal) {
            took.push(self.write_a_batch());
        }
        self.wait_until_it_votes(follower);
        took
    }

    fn write_a_batch(&self) -> Duration {
        let started = Instant::now();
        self.fill(BATCH, 128);
        started.elapsed()
    }

    /// Until then no other node may lose its disk.
    fn wait_until_it_votes(&self, node: usize) {
        let me = self.node(node).status().me;
        while !(0..3).all(|other| {
            let configuration = self.node(other).status().configuration;
            configuration.is_voter(me) && !configuration.is_joint()
        }) {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

/// Prints how long catching up takes, compared with writing a plain file of the same size.
#[expect(clippy::print_stdout, reason = "criterion does not compare rows")]
fn compare_with_a_file(plain: &mut [Duration], caught_up: &mut [Duration]) {
    if plain.is_empty() {
        return;
    }
    let [file, node] = [plain, caught_up].map(|took| {
        took.sort();
        took[took.len() / 2]
    });
    let ratio = node.as_secs_f64() / file.as_secs_f64();
    println!("a plain file of that size: {file:?}; a follower has caught up in {node:?}, {ratio:.2} times as long");
}

/// Prints how much a checkpoint that is sent to a follower slows down writes. Both kinds of writes
/// are measured in turn, because the speed of the disk varies.
#[expect(clippy::print_stdout, reason = "criterion does not compare rows")]
fn compare_writes(cluster: &mut Cluster, rounds: u64) {
    let (mut alone, mut beside) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        cluster.checkpoint();
        let batches = cluster.write_beside_a_checkpoint();
        alone.extend(batches.iter().map(|_| cluster.write_a_batch()));
        beside.extend(batches);
    }
    let each = [("alone", &alone), ("beside_a_checkpoint", &beside)].map(|(name, took)| {
        let mean = took.iter().sum::<Duration>() / took.len() as u32;
        println!("{BATCH}_writes_{name}: {mean:?} on average, {} measured", took.len());
        mean.as_secs_f64()
    });
    println!("beside a checkpoint, writes are {:.0} % as fast as alone", 100.0 * each[0] / each[1]);
}

/// How long it takes to write and sync a file of this size.
fn write_file(dir: &Path, bytes: u64) -> Duration {
    let piece = vec![7; 1 << 20];
    let started = Instant::now();
    let mut file = File::create(dir.join("plain")).expect("created");
    (0..bytes >> 20).for_each(|_| file.write_all(&piece).expect("written"));
    file.sync_all().expect("synced");
    started.elapsed()
}

fn catch_up(criterion: &mut Criterion) {
    let is_brief = std::env::var_os("KV_BENCH_BRIEF").is_some();
    let (entries, state_mib) = if is_brief { (10_000, 16) } else { (1_000_000, 256) };
    let state_mib = std::env::var("KV_BENCH_STATE_MIB").map_or(Ok(state_mib), |text| text.parse::<u64>());
    let state_mib = state_mib.expect("KV_BENCH_STATE_MIB is a number");
    let mut group = criterion.benchmark_group("catch_up_after_losing_a_disk");
    group.sample_size(10).warm_up_time(Duration::from_millis(1)).measurement_time(Duration::from_secs(1));

    let mut cluster = Cluster::start();
    cluster.fill(entries, 128);
    group.throughput(Throughput::ElementsAndBytes { elements: entries, bytes: entries * 200 });
    group.bench_function(format!("by_log_{entries}_entries"), |bencher| {
        bencher.iter_custom(|rounds| (0..rounds).map(|_| cluster.catch_up()).sum());
    });
    drop(cluster);

    let mut cluster = Cluster::start();
    cluster.fill(state_mib * 16, 64 << 10);
    // The log is kept from the second newest checkpoint on, so that a new follower needs a
    // checkpoint.
    for _ in 0..3 {
        cluster.checkpoint();
    }
    // In turn with a plain file, because the speed of the disk varies.
    let (mut plain, mut caught_up) = (Vec::new(), Vec::new());
    group.throughput(Throughput::Bytes(state_mib << 20));
    group.bench_function(format!("by_checkpoint_of_{state_mib}_MiB"), |bencher| {
        bencher.iter_custom(|rounds| {
            let one = |_| {
                plain.push(write_file(cluster.dir.path(), state_mib << 20));
                let took = cluster.catch_up();
                caught_up.push(took);
                took
            };
            (0..rounds).map(one).sum()
        });
    });
    compare_with_a_file(&mut plain, &mut caught_up);

    compare_writes(&mut cluster, if is_brief { 1 } else { 3 });
    group.finish();
}

criterion_group!(benches, catch_up);
criterion_main!(benches);
