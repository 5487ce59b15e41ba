//! The costs of a `TypedStore` that must not grow, each at two sizes. Three nodes run in this
//! process, with logs in memory and a network of channels.
//!
//! - `update_of_a_hot_key`: one change, while so many tasks on each node update the same key. After
//!   each row the log entries for each change are printed.
//! - `last_page`: the last 100 of so many integer keys.

#[path = "shared/timing.rs"]
mod timing;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use criterion::{BenchmarkId, Criterion, criterion_group, criterion_main};
use kv_repl::json::{TypedStore, TypedTransaction};
use kv_repl::testing::MemoryLog;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Replica, ReplicaConfig, ReplicatedStore};
use kv_store::Store;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use self::timing::timing;

const PAGE_KEYS_COUNT: u64 = 100;

async fn start(dir: &Path) -> Vec<ReplicatedStore> {
    let network = MemoryNetwork::new();
    let peers = [(1, "a"), (2, "b"), (3, "c")];
    let mut nodes: Vec<ReplicatedStore> = Vec::new();
    for (id, address) in peers {
        let config = ReplicaConfig::recommended(id, dir.join(address), peers);
        let node = Replica::<Store>::start(config, MemoryLog::default(), network.transport(address)).await;
        nodes.push(node.expect("the node starts").into());
    }
    nodes[0].wait_ready(Duration::from_secs(60)).await.expect("all nodes run");
    nodes
}

/// Returns the time that the tasks need for this many changes in all.
async fn update(nodes: &[ReplicatedStore], tasks_count: usize, changes_count: u64) -> Duration {
    let started = Instant::now();
    let begun_count = Arc::new(AtomicU64::new(0));
    let mut tasks = JoinSet::new();
    for node in nodes.iter().cycle().take(nodes.len() * tasks_count) {
        let visits = TypedStore::<u8, u64>::new(node, "visits:");
        let begun_count = begun_count.clone();
        tasks.spawn(async move {
            while begun_count.fetch_add(1, Relaxed) < changes_count {
                visits.update(&1, |count| Some(count.unwrap_or(0) + 1)).await.expect("it is confirmed");
            }
        });
    }
    tasks.join_all().await;
    started.elapsed()
}

#[expect(clippy::print_stdout, reason = "criterion reports only times")]
fn hot_key(criterion: &mut Criterion, runtime: &Runtime, nodes: &[ReplicatedStore]) {
    let mut group = criterion.benchmark_group("typed_store_in_memory_nothing_durable");
    for tasks_count in [1, 16] {
        let executed_before = nodes[0].stats().commands_executed;
        let mut changes_count = 0;
        group.bench_function(BenchmarkId::new("update_of_a_hot_key", tasks_count), |bencher| {
            bencher.iter_custom(|count| {
                changes_count += count;
                runtime.block_on(update(nodes, tasks_count, count))
            });
        });
        if changes_count > 0 {
            let entries = (nodes[0].stats().commands_executed - executed_before) as f64 / changes_count as f64;
            println!("update_of_a_hot_key/{tasks_count}: {entries:.1} log entries for each change");
        }
    }
    group.finish();
}

fn last_page(criterion: &mut Criterion, runtime: &Runtime, node: &ReplicatedStore) {
    let mut group = criterion.benchmark_group("typed_store_in_memory_nothing_durable");
    for keys_count in [2_000, 200_000] {
        let numbers = TypedStore::<u64, u64>::new(node, format!("numbers of {keys_count}:"));
        for first in (0..keys_count).step_by(1_000) {
            let puts = (first..first + 1_000).fold(TypedTransaction::new(), |puts, key| puts.put(&numbers, &key, &key));
            assert!(runtime.block_on(numbers.transact(puts)).expect("it is confirmed").is_done());
        }

        let view = runtime.block_on(node.view()).expect("there is a leader");
        let from = keys_count - PAGE_KEYS_COUNT;
        group.bench_function(BenchmarkId::new("last_page", keys_count), |bencher| {
            bencher.iter(|| numbers.page_in(&view, Some(&from), PAGE_KEYS_COUNT as usize).expect("a valid key"));
        });
    }
    group.finish();
}

fn typed_store(criterion: &mut Criterion) {
    let dir = tempfile::tempdir().expect("temporary directory");
    let runtime = Runtime::new().expect("a runtime");
    let nodes = runtime.block_on(start(dir.path()));
    hot_key(criterion, &runtime, &nodes);
    last_page(criterion, &runtime, &nodes[0]);
    for node in &nodes {
        runtime.block_on(node.shutdown());
    }
}

criterion_group! {
    name = benches;
    config = timing();
    targets = typed_store
}
criterion_main!(benches);
