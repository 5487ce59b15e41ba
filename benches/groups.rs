//! What many small groups cost in one process: three nodes with some groups each, logs on disk with
//! real syncs, and TCP on loopback.
//!
//! Each row runs in a process of its own. The figures are those of all three nodes together, so a
//! node on its own machine has a third of the memory, threads and time.
//!
//! | figure | |
//! |---|---|
//! | start | from the first node until each group has a leader on every node |
//! | threads, memory | of the idle process |
//! | idle CPU | share of one processor while nothing is written |
//! | CPU | processor time for each write |
//! | leaders | how many groups each node leads |
//! | writes/s, p50, p99 | writers that each wait for one put of 128 bytes before the next, spread over all groups |
//!
//! All writers use the first node, which forwards to the leaders. For a single row, pass
//! `groups=100`. Then `settle=SECONDS`, `idle=SECONDS` and `writes=EACH` change its phases.

#[path = "repl/writers.rs"]
mod writers;

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_repl::raft::Role;
use kv_repl::transport::tcp::Tcp;
use kv_repl::types::NodeId;
use kv_repl::{Groups, Replica, ReplicaConfig};
use kv_store::{Condition, Expiry, Op, Store};
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::sleep;

const NODES: u64 = 3;
const WRITERS: u64 = 64;
const VALUE_BYTES: usize = 128;
const PATIENCE: Duration = Duration::from_secs(120);

/// Leaders move in the first seconds, states are compared ten seconds later, and threads end when
/// they have been idle for another ten.
const SETTLE_SECONDS: u64 = 30;
const IDLE_SECONDS: u64 = 20;

/// The value of an argument such as `groups=100`.
fn argument(name: &str) -> Option<u64> {
    std::env::args().find_map(|word| word.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
}

fn seconds(name: &str, default: u64) -> Duration {
    Duration::from_secs(argument(name).unwrap_or(if is_brief() { 1 } else { default }))
}

fn is_brief() -> bool {
    std::env::var_os("KV_BENCH_BRIEF").is_some()
}

#[expect(clippy::print_stdout, reason = "criterion measures times only")]
fn main() -> ExitCode {
    if let Some(count) = argument("groups") {
        println!("{}", row(count));
        return ExitCode::SUCCESS;
    }
    let counts: &[u64] = if is_brief() { &[2] } else { &[1, 10, 100, 1000] };
    let program = std::env::current_exe().expect("this program has a path");
    for count in counts {
        let status = Command::new(&program).arg(format!("groups={count}")).status().expect("it starts itself");
        if !status.success() {
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// Measures a process with this many groups.
fn row(count: u64) -> String {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    Runtime::new().expect("runtime").block_on(async {
        let started = Instant::now();
        let (nodes, replicas) = start(dir.path(), count).await;
        let start = started.elapsed();
        sleep(seconds("settle", SETTLE_SECONDS)).await;
        let idle = idle_share(seconds("idle", IDLE_SECONDS)).await;
        let leads = |replica: &&Replica<Store>| replica.status().role == Role::Leader;
        let leaders: Vec<usize> = replicas.chunks(count as usize).map(|of| of.iter().filter(leads).count()).collect();
        let (threads, memory_kib) = (status("Threads:"), status("VmRSS:"));
        let (cpu_before, writing) = (cpu_time(), Instant::now());
        let (writes, [half, most]) = write(&replicas[..count as usize]).await;
        let cpu = (cpu_time() - cpu_before).div_f64(writes * writing.elapsed().as_secs_f64());
        for node in nodes {
            node.shutdown().await;
        }
        format!(
            "groups/{count:<3} thrpt: {writes:.0} writes/s, p50 {half:.2?}, p99 {most:.2?}, CPU {cpu:.0?}; \
             start {start:.2?}, {threads} threads, {} MiB, idle CPU {:.1} %, leaders {leaders:?}",
            memory_kib / 1024,
            100.0 * idle
        )
    })
}

/// Starts the nodes. Returns them, and all replicas, those of the first node first. A replica stops
/// when its last handle is dropped.
async fn start(dir: &Path, count: u64) -> (Vec<Groups<Tcp>>, Vec<Replica<Store>>) {
    let listeners: Vec<_> = (0..NODES).map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port")).collect();
    let addresses = listeners.iter().map(|listener| listener.local_addr().expect("bound").to_string());
    let peers: Vec<_> = (1..).map(NodeId::new).zip(addresses).collect();
    let (mut nodes, mut all) = (Vec::new(), Vec::new());
    for ((id, _), listener) in peers.iter().zip(listeners) {
        let mut config = ReplicaConfig::new(*id, dir.join(id.to_string()), peers.clone());
        config.checkpoint_log_bytes = 4 << 20;
        config.changes_bytes_max = 1 << 20;
        config.write_timeout = PATIENCE;
        let groups = Groups::open(&config, Tcp::new(listener).expect("within a runtime")).await.expect("it opens");
        for group in 0..count {
            all.push(groups.start::<Store>(group, config.clone()).await.expect("it starts"));
        }
        nodes.push(groups);
    }
    for replica in &all {
        replica.wait_ready(PATIENCE).await.expect("each group has a leader");
    }
    (nodes, all)
}

/// The number in this line of the process's status.
fn status(line: &str) -> u64 {
    let status = fs::read_to_string("/proc/self/status").expect("Linux has it");
    let value = status.lines().find_map(|found| found.strip_prefix(line)).expect("the line is there");
    value.split_whitespace().next().and_then(|number| number.parse().ok()).expect("a number")
}

/// The time that the threads of this process have run, including those that have ended.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().expect("it is not negative")
}

/// The share of a processor that the process takes while it is idle.
async fn idle_share(period: Duration) -> f64 {
    let (before, started) = (cpu_time(), Instant::now());
    sleep(period).await;
    cpu_time().saturating_sub(before).as_secs_f64() / started.elapsed().as_secs_f64()
}

/// Writes to all groups at once. Returns the writes per second, and their latencies p50 and p99.
async fn write(replicas: &[Replica<Store>]) -> (f64, [Duration; 2]) {
    let writes_each = if is_brief() { 20 } else { argument("writes").unwrap_or(1000) };
    let (started, mut tasks) = (Instant::now(), JoinSet::new());
    for writer in 0..WRITERS {
        let replica = replicas[writer as usize % replicas.len()].clone();
        tasks.spawn(async move {
            let mut latencies = Vec::new();
            writers::write(&replica, 1, writes_each, put, &mut latencies).await;
            latencies
        });
    }
    let mut latencies = Vec::new();
    while let Some(written) = tasks.join_next().await {
        latencies.extend(written.expect("nothing panics"));
    }
    let rate = latencies.len() as f64 / started.elapsed().as_secs_f64();
    (rate, writers::percentiles(&mut latencies))
}

fn put(number: u64) -> Bytes {
    let (key, value) = (format!("key:{number:012}"), [number as u8; VALUE_BYTES]);
    let (condition, deadline) = (Condition::Always, Expiry::None);
    let op = Op::Put { key: key.as_bytes(), value: &value, condition, deadline, want_previous: false };
    Bytes::from(op.encode().expect("within limits"))
}
