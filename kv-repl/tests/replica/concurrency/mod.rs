//! Leases, locks and elections on running nodes. A lease that must not expire has a TTL of an hour.
//! A test with a short TTL begins again with a longer one if a slow machine costs it the lease.

mod session;

use std::pin::pin;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, StreamExt};
use kv_repl::concurrency::{Election, LEASE_TTL_MAX, LEASE_TTL_MIN, Lease, LeaseError, Mutex, MutexGuard, blocking};
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Op, Outcome, ReplicaConfig, ReplicatedStore, StoreError};
use kv_store::unstable::StoreExt;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::{Cluster, PATIENCE, eventually};

const HOUR: Duration = Duration::from_secs(3600);

fn config(dir: &TempDir) -> ReplicaConfig {
    let mut config = ReplicaConfig::new(1, dir.path(), [(1, "here")]);
    (config.write_timeout, config.read_timeout, config.log_segment_bytes) = (PATIENCE, PATIENCE, 1 << 20);
    config
}

async fn open(config: ReplicaConfig) -> ReplicatedStore {
    ReplicatedStore::open(config, MemoryNetwork::new().transport("here")).await.expect("it starts")
}

async fn single() -> (TempDir, ReplicatedStore) {
    let dir = tempfile::tempdir().expect("temporary directory");
    let store = open(config(&dir)).await;
    (dir, store)
}

async fn three() -> (Cluster, [ReplicatedStore; 3]) {
    let cluster = Cluster::start(64 << 20).await;
    let stores = [0, 1, 2].map(|node| ReplicatedStore::from(cluster.node(node).clone()));
    for store in &stores {
        store.wait_ready(PATIENCE).await.expect("ready");
        eventually("the newest level", || store.local(|state, _| (state.level() >= 4).then_some(()))).await;
    }
    (cluster, stores)
}

async fn lease(store: &ReplicatedStore) -> Lease {
    Lease::grant(store, HOUR).await.expect("granted")
}

async fn lock(lease: &Lease) -> MutexGuard {
    timeout(PATIENCE, Mutex::new(lease, b"lock").lock()).await.expect("its turn comes").expect("locked")
}

/// The TTLs for the attempts of a test, from one second to half a minute.
fn short_ttls() -> impl Iterator<Item = Duration> {
    [1, 1, 2, 2, 4, 8, 16, 32].into_iter().map(|factor| LEASE_TTL_MIN * factor)
}

/// `None` if the lease has expired first.
async fn lock_briefly(store: &ReplicatedStore, ttl: Duration) -> Option<(Lease, MutexGuard)> {
    let locked = async {
        let lease = Lease::grant(store, ttl).await?;
        Mutex::new(&lease, b"lock").lock().await.map(|guard| (lease, guard))
    };
    match timeout(PATIENCE * 2, locked).await.expect("its turn comes") {
        Err(LeaseError::Expired) => None,
        locked => Some(locked.expect("locked")),
    }
}

/// Repeats an attempt with longer TTLs until it has a result.
async fn with_short_ttl<T>(attempt: impl AsyncFn(Duration) -> Option<T>) -> T {
    for ttl in short_ttls() {
        if let Some(result) = attempt(ttl).await {
            return result;
        }
    }
    panic!("no attempt has worked, whatever the TTL");
}

async fn expect_keys(store: &ReplicatedStore, prefix: &str, count: usize) {
    let has_count = || store.local(|state, _| (state.prefix(prefix.as_bytes()).count() == count).then_some(()));
    eventually(&format!("{count} keys with the prefix {prefix}"), has_count).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_on_all_nodes_get_the_lock_in_order_across_a_failover() {
    let (cluster, stores) = three().await;
    let leases = join_all(stores.iter().map(lease)).await;
    let first = lock(&leases[0]).await;
    let mut waiters = Vec::new();
    for number in 0..6 {
        let (lease, store) = (leases[number % 3].clone(), stores[number % 3].clone());
        waiters.push(tokio::spawn(async move {
            let guard = lock(&lease).await;
            let add = guard.transaction().op(Op::Append { key: b"order", value: &b"012345"[number..=number] });
            assert!(store.transact(&add).await.expect("confirmed").is_done());
            guard.token()
        }));
        expect_keys(&stores[0], "__kv/mutex/", number + 2).await;
    }
    let old = cluster.leader().await;
    cluster.cut(old);
    let mut tokens = vec![first.token()];
    drop(first);
    cluster.leader_among(&[(old + 1) % 3, (old + 2) % 3]).await;
    cluster.heal(old);
    tokens.extend(join_all(waiters).await.into_iter().map(|token| token.expect("no waiter panics")));
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    eventually("all have written", || {
        stores[0].local(|state, _| state.get(b"order").filter(|pair| pair.value == b"012345").map(drop))
    })
    .await;
    for lease in leases {
        lease.revoke().await.expect("revoked");
    }
    expect_keys(&stores[0], "__kv/", 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_lease_is_revoked() {
    let (_dir, store) = single().await;
    // A slow machine may miss the second that a dropped lease has for this.
    with_short_ttl(async |within| {
        let lease = lease(&store).await;
        lease.put(b"key", b"").await.expect("confirmed");
        drop(lease);
        let is_deleted = || store.local(|state, _| state.get(b"key").is_none().then_some(()));
        timeout(within, eventually("the key is deleted", is_deleted)).await.ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_that_is_cut_off_knows_before_the_lock_passes_on() {
    let (cluster, stores) = three().await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let other = lease(&stores[leader]).await;
    let (short, old) = with_short_ttl(async |ttl| lock_briefly(&stores[follower], ttl).await).await;
    let mut lost = pin!(old.lost());
    let was_lost = (&mut lost).now_or_never();
    cluster.cut(follower);

    let new = lock(&other).await;
    assert!(!old.is_held() && !short.is_held());
    let reason = if let Some(reason) = was_lost { reason } else { timeout(PATIENCE, lost).await.expect("it resolves") };
    assert_eq!(reason, LeaseError::Expired);
    assert!(new.token() > old.token());

    cluster.heal(follower);
    let late = stores[follower].transact(&old.transaction().put(b"late", b"")).await;
    assert!(!late.expect("confirmed").is_done(), "the write of a former holder is fenced");
    assert_eq!(short.put(b"key", b"").await, Err(LeaseError::Expired));
    assert_eq!(short.revoke().await, Err(LeaseError::Expired));
    assert!(new.is_held());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_outlasts_its_ttl_with_one_token_until_its_key_is_deleted() {
    let (_dir, store) = single().await;
    with_short_ttl(async |ttl| {
        let (_lease, guard) = lock_briefly(&store, ttl).await?;
        sleep(ttl * 3 / 2).await;
        let pair = store.get_stored(guard.key()).await.expect("confirmed");
        if !guard.is_held() {
            return None;
        }
        let pair = pair.expect("a held lock has its key");
        assert!(pair.created.get() == guard.token() && pair.version.index > pair.created, "{pair:?}");
        store.delete(guard.key()).await.expect("confirmed");
        (timeout(PATIENCE, guard.lost()).await.expect("it notices") == LeaseError::KeyRemoved).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_call_leaves_the_queue_and_a_waiting_one_writes_nothing() {
    let (_dir, store) = single().await;
    let lease = lease(&store).await;
    let (mutex, holder) = (Mutex::new(&lease, b"lock"), lock(&lease).await);
    for _ in 0..50 {
        assert!(mutex.lock().now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    lease.put(b"after them", b"").await.expect("confirmed");
    expect_keys(&store, "__kv/mutex/", 1).await;

    let wait = || {
        tokio::spawn({
            let lease = lease.clone();
            async move { lock(&lease).await }
        })
    };
    let cancelled = wait();
    expect_keys(&store, "__kv/mutex/", 2).await;
    let last = wait();
    expect_keys(&store, "__kv/mutex/", 3).await;
    cancelled.abort();
    expect_keys(&store, "__kv/mutex/", 2).await;
    let changes_count = store.local(|state, _| state.changes_count());
    assert!(mutex.try_lock().await.expect("confirmed").is_none());
    sleep(Duration::from_millis(200)).await;
    assert!(!last.is_finished(), "its predecessor has left, but the holder has not");
    assert_eq!(store.local(|state, _| state.changes_count()), changes_count);

    for name in [&b"lock/"[..], b"loc", b""] {
        assert!(Mutex::new(&lease, name).try_lock().await.expect("confirmed").is_some(), "names are independent");
    }
    holder.unlock().await.expect("released");
    last.await.expect("it gets the lock").unlock().await.expect("released");
    assert!(mutex.try_lock().await.expect("confirmed").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_or_a_shutdown_ends_holders_and_waiters() {
    let (_dir, store) = single().await;
    for reason in [LeaseError::Revoked, LeaseError::Stopped] {
        let lease = lease(&store).await;
        let (mutex, guard) = (Mutex::new(&lease, b"lock"), lock(&lease).await);
        let end = async {
            expect_keys(&store, "__kv/mutex/", 2).await;
            if reason == LeaseError::Revoked { lease.revoke().await.expect("revoked") } else { store.shutdown().await }
        };
        let all = timeout(PATIENCE, async { tokio::join!(guard.lost(), mutex.lock(), end) });
        let (lost, waited, ()) = all.await.expect("all are told");
        assert_eq!((lost, waited.err()), (reason.clone(), Some(reason.clone())));
        assert_eq!(guard.unlock().await, Err(reason));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_observer_sees_each_leader_and_value() {
    let (_dir, store) = single().await;
    let (election, one, two) = (Election::new(&store, b"lock"), lease(&store).await, lease(&store).await);
    let _unrelated = lock(&one).await;
    let mut leaders = election.observe();
    let mut next = async || {
        let leader = timeout(PATIENCE, leaders.next()).await.expect("a change")?.expect("the node serves");
        Some(leader.map(|leader| (String::from_utf8_lossy(&leader.value).into_owned(), leader.token)))
    };
    assert_eq!(next().await, Some(None));
    let first = election.campaign(&one, b"one").await.expect("elected");
    assert_eq!(next().await, Some(Some(("one".to_owned(), first.token()))));
    let (second, ()) = tokio::join!(election.campaign(&two, b"two"), async {
        expect_keys(&store, "__kv/election/", 2).await;
        first.proclaim(b"moved").await.expect("confirmed");
        assert_eq!(next().await, Some(Some(("moved".to_owned(), first.token()))));
        first.resign().await.expect("confirmed");
    });
    let second = second.expect("elected");
    assert_eq!(next().await, Some(Some(("two".to_owned(), second.token()))));
    assert_eq!(election.leader().await.expect("confirmed").expect("a leader").value, "two");
    drop(second);
    assert_eq!(next().await, Some(None));
    store.shutdown().await;
    assert_eq!(next().await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_and_observers_need_no_history() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut config = config(&dir);
    config.watch_bytes_max = 1;
    let store = open(config).await;
    let (election, lease) = (Election::new(&store, b"election"), lease(&store).await);
    let mut leaders = election.observe();
    assert_eq!(leaders.next().await, Some(Ok(None)));
    let first = election.campaign(&lease, b"one").await.expect("elected");
    let both = async {
        tokio::join!(election.campaign(&lease, b"two"), async {
            expect_keys(&store, "__kv/election/", 2).await;
            first.resign().await.expect("confirmed");
        })
    };
    let _second = timeout(PATIENCE, both).await.expect("its turn comes").0.expect("elected");
    assert_eq!(leaders.next().await.expect("it goes on").expect("no error").expect("a leader").value, "two");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_name_their_cause_and_cost_no_lock() {
    let ((_dir, store), (_other_dir, other)) = (single().await, single().await);
    for ttl in [Duration::ZERO, LEASE_TTL_MAX + LEASE_TTL_MIN, Duration::MAX] {
        assert_eq!(Lease::grant(&store, ttl).await.err(), Some(LeaseError::InvalidTtl(ttl)));
    }
    let lease = lease(&store).await;
    let guard = lock(&lease).await;
    assert_eq!(lease.put(b"key", &vec![0; 1 << 20]).await, Err(LeaseError::Full));
    let long = Mutex::new(&lease, &vec![0; 64 << 10]).lock().await;
    assert!(matches!(long, Err(LeaseError::Store(StoreError::Op(_)))), "{long:?}");
    assert_eq!(Election::new(&other, b"").campaign(&lease, b"").await.err(), Some(LeaseError::OtherNode));

    store.apply(&Op::SetMemoryLimit { bytes: Some(1) }).await.expect("confirmed");
    let no_memory = Some(LeaseError::Store(StoreError::Refused(Outcome::OutOfMemory)));
    assert_eq!(Lease::grant(&store, HOUR).await.err(), no_memory);
    assert_eq!(Mutex::new(&lease, b"other").lock().await.err(), no_memory);
    assert_eq!(guard.unlock().await, Ok(()));
    assert_eq!(lease.revoke().await, Ok(()));
    expect_keys(&store, "", 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_restore_old_locks_expire_and_tokens_are_higher() {
    let (_dir, store) = single().await;
    let (backup, token) = with_short_ttl(async |ttl| {
        let (_lease, guard) = lock_briefly(&store, ttl).await?;
        let backup: Vec<u8> = store.backup().flatten().collect();
        guard.is_held().then(|| (backup, guard.token()))
    })
    .await;
    let later = lock(&lease(&store).await).await.token();
    store.shutdown().await;
    let dir = tempfile::tempdir().expect("temporary directory");
    ReplicatedStore::restore(dir.path(), 1, &mut &backup[..]).expect("restored");
    let store = open(config(&dir)).await;
    let restored = lock(&lease(&store).await).await.token();
    assert!(token < later && later < restored, "{token}, {later}, {restored}");
}

#[test]
fn blocking_callers_take_turns_and_their_leases_renew_themselves() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let transport = MemoryNetwork::new().transport("here");
    let store = kv_repl::blocking::ReplicatedStore::open(config(&dir), transport).expect("it starts");
    let lease = blocking::Lease::grant(&store, HOUR).expect("granted");
    let mutex = blocking::Mutex::new(&lease, b"lock");
    let append = || {
        for _ in 0..5 {
            let _guard = mutex.lock().expect("locked");
            let before = store.get(b"count").expect("confirmed").unwrap_or_default();
            store.put(b"count", &[&before[..], b"x"].concat()).expect("confirmed");
        }
    };
    std::thread::scope(|scope| drop([scope.spawn(append), scope.spawn(append), scope.spawn(append)]));
    assert_eq!(store.get(b"count").expect("confirmed").expect("present").len(), 15);

    let (guard, moment) = (mutex.lock().expect("locked"), Duration::from_millis(20));
    assert!(mutex.lock_within(moment).expect("no error").is_none() && guard.lost_within(moment).is_none());
    let election = blocking::Election::new(&store, b"election");
    let leadership = election.campaign(&lease, b"one").expect("elected");
    assert!(election.campaign_within(&lease, b"two", moment).expect("no error").is_none());
    let leader = election.observe().next().expect("the node runs").expect("confirmed").expect("a leader");
    assert_eq!(leader.token, leadership.token());

    let outlasts = |lease: blocking::Lease| {
        std::thread::sleep(lease.ttl());
        lease.is_held()
    };
    let is_renewed = short_ttls().any(|ttl| blocking::Lease::grant(&store, ttl).is_ok_and(outlasts));
    assert!(is_renewed, "no lease was renewed while its thread slept");
    store.shutdown();
    assert_eq!(leadership.lost(), LeaseError::Stopped);
}
