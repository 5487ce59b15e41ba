//! Zero and `Duration::MAX` in the settings and calls that take a time.

use std::time::Duration;

use bytes::Bytes;
use kv_repl::concurrency::{Lease, Mutex, blocking};
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::unstable::{DerivedCommand, ReplicaExt};
use kv_repl::{NodeId, ReplicaConfig, ReplicatedStore};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::{Cluster, PATIENCE, eventually, put};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const MAX: Duration = Duration::MAX;
const PEERS: [(u64, &str); 3] = [(1, "a"), (2, "b"), (3, "c")];

fn config(dir: &TempDir, id: u64, peers: &[(u64, &str)], time: Duration) -> ReplicaConfig {
    let mut config = ReplicaConfig::new(id, dir.path().join(id.to_string()), peers.iter().copied());
    (config.write_timeout, config.read_timeout, config.hopeless_timeout) = (time, time, time);
    // The switch would append an entry at a moment that no test controls.
    config.uses_fast_hash = false;
    (config.compare_interval, config.raft.commit_delay_max, config.log_segment_bytes) = (time, time, 1 << 20);
    config
}

fn never_campaign(config: &mut ReplicaConfig) {
    config.raft.election_timeout_min = MAX - Duration::from_secs(1);
    (config.raft.election_timeout_max, config.raft.write_stall_max) = (MAX, MAX);
}

async fn stop(store: &ReplicatedStore) {
    store.shutdown().await;
    assert_eq!(store.stopped().await, None, "nothing failed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_works_with_the_longest_times() -> Result {
    let dir = tempfile::tempdir()?;
    let mut config = config(&dir, 1, &PEERS[..1], MAX);
    never_campaign(&mut config);
    config.raft.heartbeat_interval = MAX - Duration::from_secs(2);
    config.raft.campaigns_at_start = true;
    let store = ReplicatedStore::open(config, MemoryNetwork::new().transport("a")).await?;
    let work = async {
        store.wait_ready(MAX).await?;
        store.put_with_ttl(b"k", b"v", MAX).await?;
        store.put_with_ttl(b"gone", b"v", Duration::ZERO).await?;
        assert_eq!((store.get(b"k").await?, store.get(b"gone").await?), (Some("v".into()), None));
        store.calls().serve(|_, request| Box::pin(async { request }));
        assert_eq!(store.calls().send_within(NodeId::new(1), "echo".into(), MAX).await?, "echo");
        Mutex::new(&Lease::grant(&store, PATIENCE).await?, b"lock").lock().await?.unlock().await?;
        for hold_max in [Duration::ZERO, MAX] {
            let command = DerivedCommand::new(put("derived", ""));
            assert_eq!(store.lock_log(hold_max).await?.append(vec![command]).await.len(), 1);
        }
        assert_eq!(store.get(b"derived").await?, Some(Bytes::new()));
        Result::Ok(())
    };
    timeout(PATIENCE, work).await??;
    stop(&store).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_work_with_the_longest_times() -> Result {
    let (dir, network, mut stores) = (tempfile::tempdir()?, MemoryNetwork::new(), Vec::new());
    for (id, address) in PEERS {
        let mut config = config(&dir, id, &PEERS, MAX);
        if id == 1 {
            // These followers would not elect it a second time, so it must not step down.
            (config.raft.campaigns_at_start, config.raft.election_timeout_max) = (true, PATIENCE / 2);
        } else {
            never_campaign(&mut config);
        }
        stores.push(ReplicatedStore::open(config, network.transport(address)).await?);
    }
    assert_eq!(timeout(PATIENCE, stores[1].increment(b"count", 1)).await??, 1);
    assert_eq!(timeout(PATIENCE, stores[2].get(b"count")).await??, Some("1".into()));
    for store in &stores {
        stop(store).await;
    }
    Ok(())
}

/// Each request may fail. It is only important that it returns, and that the node goes on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_return_with_timeouts_of_zero() -> Result {
    let dir = tempfile::tempdir()?;
    let config = config(&dir, 1, &PEERS[..1], Duration::ZERO);
    let store = ReplicatedStore::open(config, MemoryNetwork::new().transport("a")).await?;
    eventually("a leader", || store.health().obstacle().is_none().then_some(())).await;
    let requests = async {
        let _ = store.wait_ready(Duration::ZERO).await;
        let _ = store.put(b"k", b"v").await;
        let _ = store.get(b"k").await;
        let _ = store.calls().send_within(NodeId::new(1), Bytes::new(), Duration::ZERO).await;
        let _ = store.queue("q", Duration::ZERO).take(Duration::ZERO).await;
        let _ = Lease::grant(&store, PATIENCE).await;
    };
    timeout(PATIENCE, requests).await?;
    stop(&store).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_waits_for_a_leader_not_at_all_or_for_ever() {
    let mut cluster = Cluster::start(64 << 20).await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    let store = ReplicatedStore::from(cluster.node(0).clone());
    let mut impatient = store.watch_key(b"k").require_leader(Duration::ZERO);
    assert!(matches!(timeout(PATIENCE, impatient.next()).await, Ok(Some(Err(_)))));
    let mut patient = store.watch_key(b"k").require_leader(MAX);
    tokio::select! {
        update = patient.next() => panic!("{update:?}"),
        () = sleep(Duration::from_millis(50)) => {}
    }
}

#[test]
fn a_free_lock_is_taken_within_any_time() -> Result {
    let dir = tempfile::tempdir()?;
    let config = config(&dir, 1, &PEERS[..1], MAX);
    let store = kv_repl::blocking::ReplicatedStore::open(config, MemoryNetwork::new().transport("a"))?;
    let lease = blocking::Lease::grant(&store, PATIENCE)?;
    let (mutex, election) = (blocking::Mutex::new(&lease, b"lock"), blocking::Election::new(&store, b"election"));
    for within in [Duration::ZERO, MAX] {
        let guard = mutex.lock_within(within)?.expect("it is free");
        let leadership = election.campaign_within(&lease, b"one", within)?.expect("there is no other candidate");
        assert!(mutex.lock_within(Duration::ZERO)?.is_none() && guard.lost_within(Duration::ZERO).is_none());
        assert!(election.campaign_within(&lease, b"two", Duration::ZERO)?.is_none());
        guard.unlock().and(leadership.resign())?;
    }
    lease.revoke()?;
    assert!(lease.lost_within(MAX).is_some());
    store.shutdown();
    Ok(())
}
