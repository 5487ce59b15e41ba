//! The handles of collections, on several nodes. kv-store tests what each method does.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_repl::collections::{Codec, Edit, MessageError};
use kv_repl::concurrency::{Lease, Mutex};
use kv_repl::json::{self, TypedStore, TypedTransaction};
use kv_repl::testing::{ManualClock, use_clock};
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Op, Outcome, ReadError, ReplicaConfig, ReplicatedStore, StoreError, Transaction, TransactionOutcome};
use kv_store::Kind;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::{Cluster, PATIENCE};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    number: u64,
}

async fn start() -> (Cluster, [ReplicatedStore; 3]) {
    let cluster = Cluster::start_with(64 << 20, PATIENCE).await;
    let stores = [0, 1, 2].map(|node| ReplicatedStore::from(cluster.node(node).clone()));
    (cluster, stores)
}

/// Workers abandon every third delivery, and the leader stops in between.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_job_of_a_queue_takes_effect_once() -> Result {
    const COUNT: u64 = 60;
    let (mut cluster, stores) = start().await;
    let leader = cluster.leader().await;
    let queue =
        |store: &ReplicatedStore| store.queue("orders", Duration::from_millis(100)).with(json::codec::<Order>());
    let mut workers = JoinSet::<Result>::new();
    for store in [1, 1, 2, 2].map(|offset| stores[(leader + offset) % 3].clone()) {
        let (orders, shipped) = (queue(&store), store.list("shipped").with(Codec::<u64>::text()));
        workers.spawn(async move {
            while let Some(job) = orders.take(Duration::MAX).await? {
                let number = job.value()?.number;
                if number % 3 != 0 || job.deliveries_count() > 1 {
                    let (ack, ship) = (orders.plan().ack(&job)?, shipped.plan().push_back(&number)?);
                    // If it is refused, another worker has the job.
                    let _ = store.transact(&Transaction::new().step(&ack).step(&ship)).await?;
                }
            }
            Ok(())
        });
    }
    let store = &stores[(leader + 1) % 3];
    let (shipped, mut seen) = (store.list("shipped").with(Codec::<u64>::text()), BTreeSet::new());
    for number in 0..COUNT {
        queue(store).push(&Order { number }).await?;
        if number == COUNT / 2 {
            cluster.stop(leader).await;
        }
    }
    for _ in 0..COUNT {
        assert!(seen.insert(shipped.wait_pop_front(PATIENCE).await?.expect("every job is done")), "{seen:?}");
    }
    assert!(queue(store).is_empty().await? && shipped.is_empty().await?);
    assert!(workers.try_join_next().is_none(), "a worker has failed");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_is_settled_through_any_node_of_its_cluster_and_of_no_other() -> Result {
    let ((_cluster, [store, peer, _]), (_other_cluster, [other, ..])) = tokio::join!(start(), start());
    let queue = |store: &ReplicatedStore| store.queue("q", Duration::MAX);
    queue(&store).push("job").await.and(queue(&other).push("job").await)?;
    let job = queue(&store).take(Duration::ZERO).await?.expect("it is ready");
    let twin = queue(&other).take(Duration::ZERO).await?.expect("it is ready");

    let ack = queue(&other).plan().ack(&job)?;
    let typed = TypedStore::<u8, u8>::new(&other, "typed:");
    assert!(!queue(&other).ack(&job).await? && !typed.transact(TypedTransaction::new().step(&ack)).await?.is_done());
    assert!(queue(&other).ack(&twin).await?);

    assert!(queue(&peer).release(&job).await?);
    let again = queue(&peer).take(Duration::ZERO).await?.expect("it was released");
    assert!(store.transact(&Transaction::new().step(&queue(&store).plan().ack(&again)?)).await?.is_done());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_are_errors_and_a_wait_ends_with_its_node() -> Result {
    let (mut cluster, [store, ..]) = start().await;
    store.put(b"text", b"").await?;
    assert_eq!(store.list("text").push_back("a").await, Err(StoreError::Refused(Outcome::WrongType)));
    store.set("numbers").insert("word").await?;
    assert!(matches!(store.set("numbers").with(Codec::<u8>::text()).all().await, Err(StoreError::Element(_))));
    store.apply(&Op::SetMemoryLimit { bytes: Some(1) }).await?;
    assert_eq!(store.hash("h").insert("a", "b").await, Err(StoreError::Refused(Outcome::OutOfMemory)));
    assert_eq!(store.list("l").wait_pop_back(Duration::from_millis(20)).await, Ok(None));

    let (waited, ()) = tokio::join!(store.list("l").wait_pop_back(Duration::MAX), cluster.stop(0));
    assert_eq!(waited, Err(StoreError::Read(ReadError::Stopped)));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_typed_transaction_is_fenced_and_moves_a_job_that_is_due() -> Result {
    let (_cluster, [store, ..]) = start().await;
    let (due, ready) = (store.sorted_set("due"), store.queue("ready", PATIENCE).with(json::codec()));
    let states = TypedStore::<u64, String>::new(&store, "state:");
    assert!(states.overlaps(&TypedStore::<u8, u8>::new(&store, "state:2")));
    assert!(!states.overlaps(&TypedStore::<u8, u8>::new(&store, "state2:")));
    let guard = Mutex::new(&Lease::grant(&store, PATIENCE).await?, b"scheduler").lock().await?;
    let fence = guard.fence();
    let refused_by = async |now: f64| -> Result<Option<usize>> {
        let transaction = TypedTransaction::new()
            .only_if(&due.if_score("7", ..=now)?)
            .only_if(&fence)
            .step(&due.plan().remove("7")?)
            .step(&ready.plan().push(&Order { number: 7 })?)
            .put(&states, &7, &"ready".to_owned());
        let outcome = states.transact(transaction).await?;
        Ok(if let TransactionOutcome::Refused { condition, .. } = outcome { Some(condition) } else { None })
    };
    due.insert("7", 100.0).await?;
    assert_eq!([refused_by(99.0).await?, refused_by(100.0).await?, refused_by(100.0).await?], [Some(0), None, Some(0)]);
    due.insert("7", 100.0).await?;
    guard.unlock().await?;
    assert_eq!(refused_by(100.0).await?, Some(1));
    assert_eq!((ready.len().await?, states.get(&7).await?.as_deref()), (1, Some("ready")));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscriber_gets_the_messages_of_its_channel_through_a_change_of_leader() -> Result {
    let (mut cluster, stores) = start().await;
    let leader = cluster.leader().await;
    let (listener, sender) = ((leader + 1) % 3, &stores[(leader + 2) % 3]);
    stores[listener].wait_ready(PATIENCE).await?;
    let mut orders = stores[listener].channel("orders").with(json::codec::<Order>()).subscribe();
    let channel = sender.channel("orders").with(json::codec());
    channel.publish(&Order { number: 1 }).await?;
    cluster.stop(leader).await;
    sender.channel("other").publish("{}").await.and(sender.channel("orders").publish("no order").await)?;
    let (refused, last) =
        (channel.plan().publish(&Order { number: 2 })?, channel.plan().publish(&Order { number: 3 })?);
    assert!(!sender.transact(&Transaction::new().if_present(b"absent").step(&refused)).await?.is_done());
    assert!(sender.transact(&Transaction::new().step(&last)).await?.is_done());

    assert_eq!(orders.next().await, Some(Ok(Order { number: 1 })));
    assert!(matches!(orders.next().await, Some(Err(MessageError::Element(_)))));
    assert_eq!(orders.next().await, Some(Ok(Order { number: 3 })));
    cluster.stop(listener).await;
    assert_eq!(orders.next().await, None);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_names_the_elements_that_have_changed() -> Result {
    let (_cluster, [store, other, _]) = start().await;
    let (hash, unrelated) = (store.hash("h"), store.hash("h2"));
    hash.insert("before", "").await?;
    let (stored, mut watch) = other.watch_elements(b"h").await?;
    assert_eq!(stored.expect("present").as_ref().elements_count(), 1);

    unrelated.insert("x", "").await?;
    let (set, remove) = (hash.plan().insert("a", "1")?, hash.plan().remove("before")?);
    assert!(store.transact(&Transaction::new().step(&set).step(&remove)).await?.is_done());
    let rename = |from, to| Op::Copy { from, to, if_absent: false, remove_source: true };
    for op in [rename(b"h", b"moved"), rename(b"h2", b"h"), Op::Clear] {
        store.apply(&op).await?;
    }
    let mut next = async || watch.next().await.expect("the node runs").expect("it keeps up").edits;
    let edits = [Edit::Fields(vec![("a".into(), "1".into())]), Edit::NamesRemoved(Kind::Hash, vec!["before".into()])];
    assert_eq!(next().await, edits);
    assert_eq!(next().await, [Edit::Removed]);
    assert!(matches!(&next().await[..], [Edit::Replaced(value, _)] if value.as_ref().elements_count() == 1));
    assert_eq!(next().await, [Edit::Removed]);
    Ok(())
}

#[test]
fn a_program_without_async_code_has_the_same_handles() -> Result {
    let dir = tempfile::tempdir()?;
    let mut config = ReplicaConfig::new(1, dir.path(), [(1, "here")]);
    (config.log_segment_bytes, config.write_timeout, config.read_timeout) = (1 << 20, PATIENCE, PATIENCE);
    // The switch would append an entry at a moment that no test controls.
    config.uses_fast_hash = false;
    let store = kv_repl::blocking::ReplicatedStore::open(config, MemoryNetwork::new().transport("here"))?;
    let (orders, news) = (store.queue("orders", PATIENCE).with(json::codec::<Order>()), store.channel("news"));
    let ((_, mut watch), mut messages) = (store.watch_elements(b"set")?, news.subscribe());
    let job = std::thread::scope(|scope| {
        let worker = scope.spawn(|| orders.take(PATIENCE));
        orders.push(&Order { number: 7 })?;
        worker.join().expect("it does not panic")
    })?;
    let job = job.expect("it was pushed");
    assert!(job.value()?.number == 7 && orders.ack(&job)? && store.set("set").insert("a")?);
    news.publish("done")?;
    assert_eq!(messages.next(), Some(Ok("done".into())));
    assert_eq!(watch.next().expect("the node runs")?.edits, [Edit::Members(vec!["a".into()])]);
    store.shutdown();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_element_wakes_one_of_the_callers_that_wait_on_a_node() -> Result {
    let (_cluster, [store, ..]) = start().await;
    let list = store.list("jobs");
    list.push_back("raises the level").await.and(list.pop_back().await)?;
    let mut waiting: JoinSet<_> = (0..40).map(|_| list.wait_pop_front(PATIENCE)).collect();
    list.wait_pop_front(Duration::from_millis(50)).await?;
    let before = store.summary().applied;
    for _ in 0..20 {
        list.push_back("job").await?;
        assert!(waiting.join_next().await.expect("some wait")??.is_some());
    }
    // A push and a pop each, at most one miss for each caller that had not begun to wait, and
    // marks.
    let entries_count = store.summary().applied.since(before);
    assert!(entries_count < 120, "{entries_count}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_reaches_a_worker_whichever_others_began_to_wait_before_it() -> Result {
    let (_cluster, [store, ..]) = start().await;
    let patient = store.queue("q", Duration::MAX);
    let mut takes = [(); 3].map(|()| patient.take(Duration::MAX));
    for take in &mut takes {
        assert!(tokio::time::timeout(Duration::from_millis(50), take).await.is_err());
    }
    let [cancelled, second, _third] = takes;
    let id = patient.push("job").await?;
    drop(cancelled);
    let job = tokio::time::timeout(PATIENCE, second).await??;
    assert_eq!(job.map(|job| job.id()), Some(id), "the cancelled call has passed its turn on");

    let impatient = store.queue("q", Duration::from_millis(200));
    let again = tokio::time::timeout(PATIENCE, impatient.take(Duration::MAX)).await??;
    assert_eq!(again.map(|job| job.id()), Some(id), "it does not wait behind a longer visibility timeout");
    Ok(())
}

/// The visibility timeout is longer than the clock has run.
#[tokio::test]
async fn a_taken_job_stays_with_its_worker_on_a_young_clock() -> std::result::Result<(), Box<dyn std::error::Error>> {
    let (dir, clock) = (tempfile::tempdir()?, ManualClock::at(5_000));
    let mut config = ReplicaConfig::new(1, dir.path(), [(1, "a")]);
    use_clock(&mut config, &clock);
    let store = ReplicatedStore::open(config, MemoryNetwork::new().transport("a")).await?;
    store.wait_ready(PATIENCE).await?;
    let queue = store.queue("q", Duration::from_secs(60));
    for job in ["a", "b"] {
        queue.push(job).await?;
    }
    let first = queue.take(PATIENCE).await?.expect("it is ready");
    clock.advance(10_000);
    assert_eq!(queue.take(PATIENCE).await?.expect("it is ready").value()?, "b");
    assert!(queue.ack(&first).await?);
    store.shutdown().await;
    Ok(())
}
