//! The methods of [`ReplicatedStore`].

use std::time::Duration;

use kv_repl::json::TypedStore;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{
    Condition, Expiry, Op, Outcome, ReplicaConfig, ReplicatedStore, StoreError, Transaction, TransactionOutcome,
    Version,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_method_does_its_op() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (network, config) = (MemoryNetwork::new(), ReplicaConfig::new(1, dir.path(), [(1, "here")]));
    let open = || ReplicatedStore::open(config.clone(), network.transport("here"));
    let store = open().await.expect("it starts");

    assert_eq!(store.get(b"greeting").await, Ok(None));
    store.put(b"greeting", b"hello").await.expect("confirmed");
    let view = store.view().await.expect("confirmed");
    store.put(b"greeting", b"good evening").await.expect("confirmed");
    assert_eq!(store.get(b"greeting").await, Ok(Some("good evening".into())));
    assert_eq!(view.get(b"greeting").expect("present").value, b"hello", "a view never changes");

    assert_eq!(store.put_if(b"lock", b"alice", Condition::IfAbsent).await, Ok(true));
    assert_eq!(store.put_if(b"lock", b"bob", Condition::IfAbsent).await, Ok(false), "alice has it");
    assert_eq!(store.delete(b"lock").await, Ok(true));
    assert_eq!(store.delete(b"lock").await, Ok(false), "it was absent");

    assert_eq!(store.increment(b"visits", 2).await, Ok(2));
    assert_eq!(store.increment(b"visits", -1).await, Ok(1));
    assert_eq!(store.increment(b"greeting", 1).await, Err(StoreError::Refused(Outcome::NotAnInteger)));

    let (key, value, condition, deadline) = (b"other", b"value", Condition::Always, Expiry::None);
    let op = Op::Put { key, value, condition, deadline, want_previous: true };
    assert_eq!(store.apply(&op).await, Ok(Outcome::Previous { value: None, done: true }));

    store.shutdown().await;
    let store = open().await.expect("it starts again");
    assert_eq!(store.get(b"greeting").await, Ok(Some("good evening".into())));
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_of_a_typed_value_keeps_its_deadline() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (network, config) = (MemoryNetwork::new(), ReplicaConfig::new(1, dir.path(), [(1, "here")]));
    let store = ReplicatedStore::open(config, network.transport("here")).await.expect("it starts");
    let visits: TypedStore<u32, u64> = TypedStore::new(&store, "visits:");
    let version = visits.put_with_ttl(&7, &1, Duration::from_secs(3600)).await.expect("confirmed");
    let stored = async || store.get_stored(b"visits:7").await.expect("confirmed").expect("present");
    let before = stored().await;
    assert_eq!(before.version, version);
    let next = |count: Option<u64>| Some(count.unwrap_or_default() + 1);
    assert_eq!(visits.update(&7, next).await.expect("confirmed"), Some(2));
    let after = stored().await;
    assert!(before.deadline_ms.is_some() && after.deadline_ms == before.deadline_ms, "{before:?}, {after:?}");
    assert_eq!(visits.update(&8, next).await.expect("confirmed"), Some(1), "an absent key is created");
    store.shutdown().await;
}

/// The calls that need versions, times and prefixes, through a node that joined later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_everyday_calls_work_on_a_node_that_has_joined() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let network = MemoryNetwork::new();
    let config = |id: u64, peers: &[(u64, &str)]| {
        ReplicaConfig::new(id, dir.path().join(id.to_string()), peers.iter().map(|(id, address)| (*id, *address)))
    };
    let first = ReplicatedStore::open(config(1, &[(1, "one")]), network.transport("one")).await.expect("it starts");
    // Right after the start, the cluster may still be at its first feature level.
    first.put_with_ttl(b"early", b"", Duration::from_secs(3600)).await.expect("confirmed");
    let joined = ReplicatedStore::join(config(2, &[(1, "one"), (2, "two")]), network.transport("two"));
    let store = joined.await.expect("it starts");
    first.members().add(2, "two").await.expect("it is added");
    let deadline_ms = store.get_stored(b"early").await.expect("confirmed").expect("present").deadline_ms;
    assert!(deadline_ms.is_some_and(|deadline_ms| deadline_ms > store.clock_ms()), "{deadline_ms:?}");

    let created = store.compare_and_set(b"page", Version::default(), b"draft").await.expect("confirmed");
    let created = created.expect("it was absent");
    assert_eq!(store.get_stored(b"page").await.expect("confirmed").expect("present").version, created);
    let written = store.put_versioned(b"page", b"final").await.expect("confirmed");
    assert!(written > created);
    assert_eq!(store.compare_and_set(b"page", created, b"late").await, Ok(None));
    let transaction = Transaction::new().if_present(b"page").if_version(b"page", created).delete(b"page");
    let refused = TransactionOutcome::Refused { condition: 1, version: written };
    assert_eq!(store.transact(&transaction).await, Ok(refused));
    let failing = Transaction::new().delete(b"early").increment(b"page", 1);
    assert!(matches!(store.transact(&failing).await, Err(StoreError::Refused(Outcome::Failed { op: 1, .. }))));

    assert_eq!(store.put_with_ttl(b"lock", b"", Duration::ZERO).await, Ok(Version::default()));
    assert_eq!(store.get(b"lock").await, Ok(None));
    for key in ["user:1", "user:2", "user:3", "user;"] {
        store.put(key.as_bytes(), b"").await.expect("confirmed");
    }
    let page = store.scan_prefix(b"user:", b"", 2).await.expect("confirmed");
    let rest = store.scan_prefix(b"user:", &page.next.expect("there is more"), 2).await.expect("confirmed");
    assert_eq!((page.pairs.len(), rest.pairs.len(), rest.next), (2, 1, None));
    assert_eq!(store.delete_prefix(b"user:").await, Ok(3));
    assert_eq!(first.get(b"user;").await, Ok(Some("".into())));
    store.shutdown().await;
    first.shutdown().await;
}
