//! Collections whose keys and values have types.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use kv_repl::json::{TypedError, TypedStore, TypedTransaction, Unreadable};
use kv_repl::testing::{ManualClock, use_clock};
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Op, ReplicaConfig, ReplicatedStore, Space, StoreError, TransactionOutcome, Version};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::documents::{Result, config};
use crate::{Cluster, PATIENCE};

async fn open() -> (TempDir, ReplicatedStore) {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut config = ReplicaConfig::new(1, dir.path(), [(1, "here")]);
    (config.log_segment_bytes, config.write_timeout, config.read_timeout) = (1 << 20, PATIENCE, PATIENCE);
    let store = ReplicatedStore::open(config, MemoryNetwork::new().transport("here")).await.expect("it starts");
    (dir, store)
}

fn keys(unreadable: &[Unreadable]) -> Vec<&str> {
    unreadable.iter().map(|entry| std::str::from_utf8(&entry.key).expect("text")).collect()
}

#[tokio::test]
async fn floats_come_back_with_all_bits_or_are_refused() {
    let (_dir, store) = open().await;
    let series: TypedStore<u8, Vec<Option<f64>>> = TypedStore::new(&store, "series:");
    let edges = [-0.0, 5e-324, f64::MIN_POSITIVE, f64::MAX];
    let floats: Vec<_> = (1..200).map(|at| f64::from(at).sqrt() / 7.0).chain(edges).map(Some).collect();
    series.put(&1, &floats).await.expect("confirmed");

    for refused in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY].map(|float| vec![Some(float)]) {
        let errors = [
            series.put(&1, &refused).await.err(),
            series.put_with_ttl(&1, &refused, PATIENCE).await.err(),
            series.update(&1, |_| Some(refused.clone())).await.err(),
            series.transact(TypedTransaction::new().put(&series, &1, &refused).delete(&series, &1)).await.err(),
            TypedStore::<Vec<Option<f64>>, u8>::new(&store, "keys:").put(&refused, &1).await.err(),
        ];
        for error in errors {
            assert!(error.expect("refused").to_string().contains("JSON cannot hold the float"));
        }
    }
    let bits = |floats: &[Option<f64>]| floats.iter().map(|float| float.map(f64::to_bits)).collect::<Vec<_>>();
    assert_eq!(bits(&series.get(&1).await.expect("readable").expect("present")), bits(&floats));
    store.shutdown().await;
}

/// Release 0.1.1 has stored NaN as `null`.
#[tokio::test]
async fn an_unreadable_entry_is_never_left_out_silently() {
    let (_dir, store) = open().await;
    let prices: TypedStore<u32, f64> = TypedStore::new(&store, "prices:");
    let mut watch = prices.watch();
    for (key, value) in [("prices:1", "0.5"), ("prices:2", "null"), ("prices:3", "1.5"), ("prices:x", "2.5")] {
        store.put(key.as_bytes(), value.as_bytes()).await.expect("confirmed");
    }
    assert!(matches!(prices.get(&2).await, Err(TypedError::Json(_))));
    assert!(matches!(prices.all().await, Err(TypedError::Json(_))));
    assert!(matches!(prices.all_and_watch().await, Err(TypedError::Json(_))));
    let with_watch = prices.all_readable_and_watch().await.expect("confirmed").0;
    for all in [prices.all_readable().await.expect("confirmed"), with_watch] {
        assert_eq!(all.entries, [(1, 0.5), (3, 1.5)]);
        assert_eq!((keys(&all.unreadable), all.next), (vec!["prices:2", "prices:x"], None));
    }
    let first = prices.page(None, 2).await.expect("confirmed");
    assert_eq!((&first.entries[..], keys(&first.unreadable), first.next), (&[(1, 0.5)][..], vec!["prices:2"], Some(3)));
    let last = prices.page(Some(&3), 1).await.expect("confirmed");
    assert_eq!((&last.entries[..], keys(&last.unreadable), last.next), (&[(3, 1.5)][..], vec!["prices:x"], None));

    prices.put(&2, &1.0).await.expect("it can be repaired");
    for (changed, unreadable) in
        [(Some(1), None), (None, Some("prices:2")), (Some(3), None), (None, Some("prices:x")), (Some(2), None)]
    {
        let update = watch.next().await.expect("the node runs").expect("kept");
        assert_eq!(
            (update.changes.first().map(|change| change.key), keys(&update.unreadable).pop()),
            (changed, unreadable)
        );
    }
    store.shutdown().await;
}

#[tokio::test]
async fn integer_keys_are_in_numeric_order_and_stored_as_by_release_0_1_1() {
    let (_dir, store) = open().await;
    let numbers: TypedStore<i64, ()> = TypedStore::new(&store, "n:");
    let sorted = [i64::MIN, -100, -11, -10, -2, 0, 2, 9, 10, 11, 100, 1_790_000_000_000, i64::MAX];
    for (at, number) in sorted.iter().enumerate() {
        let stored = format!("n:{number}");
        if at % 2 == 0 {
            store.put(stored.as_bytes(), b"null").await.expect("confirmed");
        } else {
            numbers.put(number, &()).await.expect("confirmed");
            assert_eq!(store.get(stored.as_bytes()).await, Ok(Some("null".into())));
        }
    }
    let expected = sorted.map(|number| (number, ()));
    assert_eq!(numbers.all().await.expect("confirmed"), expected);
    let view = store.view().await.expect("confirmed");
    numbers.delete(&9).await.expect("confirmed");
    for limit in [0, 1, 3, 13, usize::MAX] {
        let (mut pages, mut from) = (Vec::new(), None);
        while pages.is_empty() || from.is_some() {
            let page = numbers.page_in(&view, from.as_ref(), limit).expect("a valid key");
            from = page.next;
            pages.push(page.entries);
        }
        assert_eq!(pages, expected.chunks(limit.max(1)).collect::<Vec<_>>());
    }
    assert_eq!(numbers.page(Some(&3), 2).await.expect("confirmed").entries, [(10, ()), (11, ())]);
    store.shutdown().await;
}

#[tokio::test]
async fn a_transaction_changes_several_collections_or_none_and_a_watch_sees_it_whole() {
    let (_dir, store) = open().await;
    let stock: TypedStore<char, u32> = TypedStore::new(&store, "stock:");
    let orders: TypedStore<u64, char> = TypedStore::new(&store, "orders:");
    stock.put(&'b', &1).await.expect("confirmed");
    let version = stock.put_with_ttl(&'a', &3, Duration::from_secs(3600)).await.expect("confirmed");
    assert_eq!(stock.get_versioned(&'a').await.expect("confirmed"), Some((3, version)));
    let (all, mut changes) = stock.all_and_watch().await.expect("confirmed");
    assert_eq!(all, [('a', 3), ('b', 1)]);
    let mut of_order = orders.watch_key(&7).expect("a valid key");

    let order = |number| {
        let conditions = TypedTransaction::new().if_absent(&orders, &number).if_present(&stock, &'a');
        let taken = conditions.if_version(&stock, &'a', version).put_keeping_ttl(&stock, &'a', &2).delete(&stock, &'b');
        taken.put_with_ttl(&orders, &number, &'a', Duration::from_secs(3600))
    };
    assert!(orders.transact(order(7)).await.expect("confirmed").is_done());
    let (_, version) = stock.get_versioned(&'a').await.expect("confirmed").expect("present");
    assert_eq!(
        stock.transact(order(8)).await.expect("confirmed"),
        TransactionOutcome::Refused { condition: 2, version }
    );
    assert_eq!(orders.all().await.expect("confirmed"), [(7, 'a')]);
    for key in [stock.key(&'a'), orders.key(&7)] {
        let pair = store.get_stored(&key.expect("a valid key")).await.expect("confirmed");
        assert!(pair.expect("present").deadline_ms.is_some());
    }

    let update = changes.next().await.expect("the node runs").expect("kept");
    let seen: Vec<_> =
        update.changes.iter().map(|change| (change.key, change.old, change.new, change.version)).collect();
    assert_eq!(seen, [('a', Some(3), Some(2), version), ('b', Some(1), None, Version::default())]);
    assert_eq!(of_order.next().await.expect("the node runs").expect("kept").index, update.index);

    let (_other_dir, other) = open().await;
    let foreign: TypedStore<u64, char> = TypedStore::new(&other, "orders:");
    let (mixed, misplaced) = (order(9).delete(&foreign, &7), TypedTransaction::new().delete(&foreign, &7));
    for transaction in [mixed, misplaced] {
        assert!(matches!(orders.transact(transaction).await, Err(TypedError::OtherStore)));
    }
    other.shutdown().await;
    store.shutdown().await;
}

fn add_one(count: Option<u64>) -> Option<u64> {
    Some(count.unwrap_or(0) + 1)
}

fn claim_of(node: u64) -> Vec<u8> {
    [b"update:", &Sha256::digest(b"visits:1")[..16], &node.to_be_bytes()].concat()
}

/// The callers on the leader never pause until each follower has made its changes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn updates_of_a_hot_key_take_an_entry_for_each_node_at_most_and_none_starves() -> Result {
    let cluster = Cluster::start(64 << 20).await;
    let stores = [0, 1, 2].map(|node| ReplicatedStore::from(cluster.node(node).clone()));
    let visits = |node: usize| TypedStore::<u8, u64>::new(&stores[node], "visits:");
    let counts = Arc::new([0; 3].map(AtomicU64::new));
    let visit = |node: usize| {
        let (visits, counts) = (visits(node), counts.clone());
        tokio::spawn(async move {
            while counts.iter().any(|count| count.load(Relaxed) < 30) {
                visits.update(&1, add_one).await.expect("confirmed");
                counts[node].fetch_add(1, Relaxed);
            }
        })
    };
    futures::future::try_join_all((0..48).map(|task| visit(task % 3))).await?;

    let changes_count = counts.iter().map(|count| count.load(Relaxed)).sum();
    assert_eq!(visits(0).get(&1).await?, Some(changes_count));
    let entries_count = stores[0].stats().commands_executed;
    assert!(entries_count <= 3 * changes_count, "{entries_count} entries for {counts:?}");
    Ok(())
}

#[test]
fn an_update_that_has_lost_keeps_its_claim_until_it_ends() -> Result {
    let (dir, runtime) = (tempfile::tempdir()?, tokio::runtime::Builder::new_multi_thread().enable_all().build()?);
    let mut config = config(dir.path());
    // No claim expires.
    use_clock(&mut config, &ManualClock::at(5_000));
    let store = runtime.block_on(ReplicatedStore::open(config, MemoryNetwork::new().transport("here")))?;
    let visits = TypedStore::<u8, u64>::new(&store, "visits:");
    let claims =
        || store.local(|state, _| Vec::from_iter(state.space(Space::SYSTEM).iter().map(|(key, _)| key.to_vec())));

    for last in [Some(8), None] {
        let mut seen = Vec::new();
        let lose_once = |_| {
            seen.push(claims());
            if seen.len() > 1 {
                return last;
            }
            tokio::task::block_in_place(|| runtime.block_on(visits.put(&1, &7))).expect("confirmed");
            Some(1)
        };
        assert_eq!(runtime.block_on(visits.update(&1, lose_once))?, last);
        assert_eq!((seen, claims()), (vec![vec![], vec![claim_of(1)]], vec![]));
        assert_eq!(runtime.block_on(visits.get(&1))?, last.or(Some(7)));
    }
    runtime.block_on(store.shutdown());
    Ok(())
}

#[tokio::test]
async fn an_update_waits_for_the_claim_of_another_node_but_not_for_ever() -> Result {
    let (_dir, store) = open().await;
    store.apply(&Op::Append { key: &claim_of(2), value: b"" }.in_space(Space::SYSTEM)).await?;
    let started = Instant::now();
    assert_eq!(TypedStore::new(&store, "visits:").update(&1_u8, add_one).await?, Some(1));
    assert!(started.elapsed() >= Duration::from_millis(500), "a timer never ends early");
    store.shutdown().await;
    Ok(())
}

#[tokio::test]
async fn an_update_that_gets_no_turn_ends_at_its_deadline_and_is_not_applied() -> Result {
    let dir = tempfile::tempdir()?;
    let mut config = config(dir.path());
    config.write_timeout = Duration::from_millis(20);
    let store = ReplicatedStore::open(config, MemoryNetwork::new().transport("here")).await?;
    store.wait_ready(PATIENCE).await?;
    let visits = TypedStore::<u8, u64>::new(&store, "visits:");

    // It has the turn, and waits for its read.
    let mut first = Box::pin(visits.update(&1, add_one));
    assert!(futures::poll!(&mut first).is_pending());
    let second = visits.update(&1, |_| panic!("it has no turn")).await;
    assert!(matches!(second, Err(TypedError::Store(StoreError::Contended))), "{second:?}");
    assert_eq!(visits.update(&2, |_| None).await?, None, "other keys have turns of their own");

    drop(first);
    assert_eq!(visits.update(&1, |_| None).await?, None);
    store.shutdown().await;
    Ok(())
}

/// Nodes of different releases must compute the same state from a command. This fails if any
/// dependency switches on serde_json's `float_roundtrip`.
#[test]
fn floats_in_commands_are_read_as_by_release_0_1_1() {
    let read = kv_repl::json::Json::<f64>::read(b"0.9856906946328695").expect("a float");
    assert_eq!(read.to_bits(), (9_856_906_946_328_695_u64 as f64 / 1e16).to_bits());
    assert_ne!(read.to_bits(), 0.985_690_694_632_869_5_f64.to_bits());
}
