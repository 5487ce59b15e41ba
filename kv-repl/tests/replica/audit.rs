//! A state machine of a program verifies its own memory, and its node stops if that is corrupt.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_repl::machine::{Audit, AuditedSlice, StateCorruption};
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::types::Index;
use kv_repl::{BoxError, Consistency, Groups, Replica, ReplicaConfig, StateMachine};

use super::{PATIENCE, eventually};

/// What a [`Total`] claims to have in each of its slices.
const SLICE_BYTES: u64 = 1000;
const SLICES: u8 = 4;

/// Counts bytes, and keeps the count twice. A test can change one copy.
struct Total {
    count: u64,
    copy: Arc<AtomicU64>,
}

fn verify((count, copy): (u64, u64)) -> Result<(), StateCorruption> {
    assert_ne!(copy, u64::MAX, "out of bounds");
    if count == copy { Ok(()) } else { Err(StateCorruption::new("the counts differ")) }
}

impl StateMachine for Total {
    type Command = Bytes;
    type Outcome = ();
    type View = (u64, u64);

    fn create(_secret: [u8; 32]) -> Total {
        Total { count: 0, copy: Arc::default() }
    }

    fn apply(&mut self, _index: Index, _stamp_ms: u64, command: &Bytes) {
        self.count += command.len() as u64;
        self.copy.fetch_add(command.len() as u64, Relaxed);
    }

    fn view(&self) -> (u64, u64) {
        (self.count, self.copy.load(Relaxed))
    }

    fn digest(&self) -> [u8; 32] {
        [self.count as u8; 32]
    }

    /// Only the last slice has the counts.
    fn audit(&self, from: &[u8], _bytes_max: u64) -> Option<Audit> {
        let (view, next) = (self.view(), from.first().unwrap_or(&0) + 1);
        Some(Box::new(move || match next {
            SLICES => verify(view).map(|()| AuditedSlice::new(SLICE_BYTES, None)),
            _ => Ok(AuditedSlice::new(SLICE_BYTES, Some(vec![next]))),
        }))
    }

    fn save(view: &(u64, u64), out: &mut dyn Write) -> io::Result<()> {
        verify(*view)?;
        out.write_all(&view.0.to_le_bytes())
    }

    fn load(input: &mut dyn Read) -> Result<Total, BoxError> {
        let mut bytes = [0; 8];
        input.read_exact(&mut bytes)?;
        let count = u64::from_le_bytes(bytes);
        Ok(Total { count, copy: Arc::new(count.into()) })
    }
}

fn config(dir: &Path, audit_bytes_per_second: u64) -> ReplicaConfig {
    let mut config = ReplicaConfig::new(1, dir, [(1, "one")]);
    (config.log_segment_bytes, config.audit_bytes_per_second) = (1 << 20, audit_bytes_per_second);
    config
}

async fn open(config: &ReplicaConfig) -> Replica<Total> {
    let node = Replica::open(config.clone(), MemoryNetwork::new().transport("one")).await.expect("it starts");
    node.wait_ready(PATIENCE).await.expect("it elects itself");
    node
}

async fn write_and_corrupt(node: &Replica<Total>, copy: u64) {
    node.write(Bytes::from_static(b"three")).await.expect("confirmed");
    node.local(|total, _| total.copy.store(copy, Relaxed));
}

async fn expect_stop(node: Replica<Total>, found: &str) {
    let reason = tokio::time::timeout(PATIENCE, node.stopped()).await.expect("it stops").expect("with a reason");
    assert!(reason.starts_with("the state in memory is corrupt") && reason.contains(found), "{reason}");
    assert!(node.health().starts_again() && node.stats().state_corruptions == 1);
    assert!(node.read(Consistency::Linearizable, Total::view).await.is_err());
}

#[tokio::test]
async fn a_node_whose_audit_fails_or_panics_stops_and_is_intact_when_it_is_opened_again() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let config = config(dir.path(), 1 << 20);
    for (copy, found) in [(4, "the counts differ"), (u64::MAX, "out of bounds")] {
        let node = open(&config).await;
        write_and_corrupt(&node, copy).await;
        expect_stop(node, found).await;
    }
    assert_eq!(open(&config).await.read(Consistency::Linearizable, Total::view).await, Ok((10, 10)));
}

#[tokio::test]
async fn a_checkpoint_that_finds_corruption_stops_the_node_also_without_audits() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let config = config(dir.path(), 0);
    let node = open(&config).await;
    write_and_corrupt(&node, 4).await;
    node.checkpoint().await.expect_err("the state is corrupt");
    assert_eq!(node.stats().audit_bytes, 0);
    expect_stop(node, "the counts differ").await;
    assert_eq!(open(&config).await.read(Consistency::Linearizable, Total::view).await, Ok((5, 5)));
}

#[tokio::test]
async fn groups_share_the_rate_and_only_the_corrupt_one_stops() {
    const BYTES_PER_SECOND: u64 = 10 * SLICE_BYTES;
    let dir = tempfile::tempdir().expect("temporary directory");
    let config = config(dir.path(), BYTES_PER_SECOND);
    let groups = Groups::open(&config, MemoryNetwork::new().transport("one")).await.expect("they open");
    let mut all: Vec<Replica<Total>> = Vec::new();
    for number in 1..=8 {
        all.push(groups.start(number, config.clone()).await.expect("it starts"));
    }
    let bytes = || all.iter().map(|group| group.stats().audit_bytes).sum::<u64>();
    let (began, before) = (Instant::now(), bytes());
    eventually("a pass of each group", || all.iter().all(|group| group.stats().audits > 0).then_some(())).await;
    // A slow machine only makes this longer. Slices are counted before their pause.
    let least = Duration::from_secs_f64((bytes() - before - 2 * SLICE_BYTES) as f64 / BYTES_PER_SECOND as f64);
    assert!(began.elapsed() >= least, "{:?} is less than {least:?}", began.elapsed());

    let corrupt = all.pop().expect("eight groups");
    write_and_corrupt(&corrupt, 4).await;
    expect_stop(corrupt, "the counts differ").await;
    all[0].write(Bytes::new()).await.expect("the other groups go on");
    let again: Replica<Total> = groups.start(8, config).await.expect("it starts again");
    again.wait_ready(PATIENCE).await.expect("it elects itself");
    assert_eq!(again.read(Consistency::Linearizable, Total::view).await, Ok((5, 5)));
    groups.shutdown().await;
}
