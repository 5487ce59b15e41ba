//! JSON documents with the types of serde. kv-store tests what each method does.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use kv_repl::collections::Edit;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Outcome, ReplicaConfig, ReplicatedStore, StoreError, Transaction, json};
use kv_store::Kind;
use kv_store::values::json::JsonRef;
use serde::{Deserialize, Serialize};

use crate::{Cluster, PATIENCE};

pub(crate) type Result = std::result::Result<(), Box<dyn std::error::Error + Send + Sync>>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Run {
    cost: f64,
    steps: Vec<Option<String>>,
    weights: Vec<(f64, f32)>,
}

pub(crate) fn config(dir: &std::path::Path) -> ReplicaConfig {
    let mut config = ReplicaConfig::new(1, dir, [(1, "here")]);
    config.log_segment_bytes = 1 << 20;
    config.write_timeout = PATIENCE;
    config.read_timeout = PATIENCE;
    config
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_document_is_changed_through_a_follower_and_outlives_the_leader() -> Result {
    let mut cluster = Cluster::start(64 << 20).await;
    let leader = cluster.leader().await;
    let [store, other] = [1, 2].map(|offset| ReplicatedStore::from(cluster.node((leader + offset) % 3).clone()));
    let run = store.document("run").with(json::codec::<Run>());
    // Floats of all magnitudes, and enough of them for the large form.
    let bits = (1..400_u64).map(|nth| nth.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let weights = bits.map(|bits| (f64::from_bits(bits), f32::from_bits(bits as u32)));
    let weights = weights.filter(|(double, single)| double.is_finite() && single.is_finite()).collect();
    let first = Run { cost: 0.1, steps: Vec::new(), weights };
    assert!(run.set_new(&first).await? && !run.set_new(&Run::default()).await?);

    let cost = run.member("cost").with(json::codec::<f64>());
    let steps = run.member("steps").with(json::codec::<Vec<Option<String>>>());
    let pay = cost.plan().increment(&0.2)?;
    let record = steps.plan().push(Some("fetch".into()))?;
    let outcome = store.transact(&Transaction::new().step(&pay).step(&record)).await?;
    assert_eq!((outcome.result(0, &pay)?, outcome.result(1, &record)?), (Some(0.1 + 0.2), Some(1)));
    assert_eq!((steps.push(None).await?, steps.pop().await?), (2, Some(None)));
    assert!(matches!(cost.set(&f64::NAN).await, Err(StoreError::Element(_))));
    assert_eq!(run.member("absent").increment("1").await, Err(StoreError::Refused(Outcome::NoSource)));
    cluster.expect_equal_states().await;

    cluster.stop(leader).await;
    let expected = Run { cost: 0.1 + 0.2, steps: vec![Some("fetch".into())], ..first };
    assert_eq!(other.document("run").with(json::codec()).get().await?, Some(expected));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfers_through_all_nodes_neither_lose_nor_overdraw() -> Result {
    let cluster = Cluster::start(64 << 20).await;
    let stores = [0, 1, 2].map(|node| ReplicatedStore::from(cluster.node(node).clone()));
    stores[0].document("from").set(r#"{"balance": 320}"#).await?;
    stores[0].document("to").set("{}").await?;
    let [from, to] = ["from", "to"].map(|key| stores[0].document(key).member("balance").with(json::codec::<i64>()));
    let is_covered = from.if_in_range(30..)?;
    let debit = from.plan().increment(&-30)?;
    let credit = to.plan().increment(&30)?;
    let transfer = Transaction::new().only_if(&is_covered).step(&debit).step(&credit);

    let missed = StoreError::Refused(Outcome::Failed { op: 1, outcome: Box::new(Outcome::NoSource) });
    for store in &stores {
        assert_eq!(store.transact(&transfer).await, Err(missed.clone()));
    }
    let typed = json::TypedTransaction::new().step(&debit).step(&credit);
    assert!(json::TypedStore::<u64, u64>::new(&stores[1], "typed:").transact(typed).await.is_err());
    assert_eq!(from.get().await?, Some(320));

    to.set(&0).await?;
    let outcomes = futures::future::try_join_all((0..18).map(|nth| stores[nth % 3].transact(&transfer))).await?;
    assert_eq!(outcomes.iter().filter(|outcome| outcome.is_done()).count(), 10);
    assert_eq!((from.get().await?, to.get().await?), (Some(20), Some(300)));
    cluster.expect_equal_states().await;
    Ok(())
}

#[test]
fn a_transfer_loses_nothing_before_or_after_an_upgrade() -> Result {
    let dir = tempfile::tempdir()?;
    let mut config = config(dir.path());
    config.raises_level = false;
    let store = kv_repl::blocking::ReplicatedStore::open(config, MemoryNetwork::new().transport("here"))?;
    store.document("bank").set(r#"{"from": 50}"#)?;
    let [from, to] = ["from", "to"].map(|name| store.document("bank").member(name).with(json::codec::<i64>()));
    let debit = from.plan().increment(&-30)?;
    let credit = to.plan().increment(&30)?;
    let transfer = Transaction::new().step(&debit).step(&credit);
    let with_delete = transfer.clone().delete(b"reminder");

    let missed = Err(StoreError::Refused(Outcome::Failed { op: 1, outcome: Box::new(Outcome::NoSource) }));
    assert_eq!(store.transact(&transfer), missed);
    let refusal = store.transact(&with_delete).expect_err("the previous release has no such op");
    assert_eq!(refusal, StoreError::Refused(Outcome::Invalid));
    assert!(refusal.to_string().contains("Below level 9, a transaction on parts"), "{refusal}");

    store.members().raise_level()?;
    assert_eq!(store.transact(&with_delete), missed);
    to.set(&0)?;
    assert!(store.transact(&with_delete)?.is_done());
    assert_eq!((from.get()?, to.get()?), (Some(20), Some(30)));
    store.shutdown();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_transfer_loses_nothing_at_the_memory_limit_or_in_a_replay() -> Result {
    let mut cluster = Cluster::start(64 << 20).await;
    let leader = cluster.leader().await;
    let [asking, absent] = [1, 2].map(|offset| (leader + offset) % 3);
    let store = ReplicatedStore::from(cluster.node(asking).clone());
    crate::eventually("level 9", || store.local(|store, _| store.level() >= 9).then_some(())).await;
    cluster.stop(absent).await;

    let bank = store.document("bank");
    bank.set(r#"{"from": 50}"#).await?;
    let [from, to] = ["from", "to"].map(|name| bank.member(name).with(json::codec::<i64>()));
    let (debit, credit) = (from.plan().increment(&-30)?, to.plan().increment(&30)?);
    let receipt = bank.member("receipt").with(json::codec::<String>()).plan().set(&"x".repeat(100_000))?;
    let transfer = Transaction::new().delete(b"reminder").step(&debit).step(&credit);
    let missed = StoreError::Refused(Outcome::Failed { op: 2, outcome: Box::new(Outcome::NoSource) });
    assert_eq!(store.transact(&transfer).await, Err(missed));

    to.set(&0).await?;
    store.apply(&kv_store::Op::SetMemoryLimit { bytes: Some(50_000) }).await?;
    assert!(store.transact(&transfer.clone().step(&receipt)).await.is_err());
    assert!(store.transact(&transfer).await?.is_done());

    cluster.run(absent).await?;
    cluster.expect_equal_states().await;
    cluster.stop(leader).await;
    let replayed = ReplicatedStore::from(cluster.node(absent).clone()).document("bank").get().await?;
    assert_eq!(replayed.expect("present"), r#"{"from":20,"to":30}"#);
    Ok(())
}

/// The leader's own payments never pause, so a follower would lose every race against them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strict_payments_into_one_account_starve_on_no_node() -> Result {
    let cluster = Cluster::start(64 << 20).await;
    let stores = [0, 1, 2].map(|node| ReplicatedStore::from(cluster.node(node).clone()));
    for store in &stores {
        store.document("account").set(r#"{"balance": 0}"#).await?;
    }
    let balance = stores[0].document("account").member("balance").with(json::codec::<u64>());
    let is_open = balance.if_present()?;
    let credit = balance.plan().increment(&1)?;
    let payment = Transaction::new().strict().only_if(&is_open).step(&credit);

    let counts = [0; 3].map(AtomicU64::new);
    let pay = async |node: usize| {
        while counts.iter().any(|count| count.load(Relaxed) < 100) {
            assert!(stores[node].transact(&payment).await?.is_done());
            counts[node].fetch_add(1, Relaxed);
        }
        Ok::<(), StoreError>(())
    };
    futures::future::try_join_all((0..12).map(|task| pay(task % 3))).await?;

    let paid_count = counts.iter().map(|count| count.load(Relaxed)).sum();
    assert_eq!(balance.get().await?, Some(paid_count));
    cluster.expect_equal_states().await;
    assert_eq!(stores[0].stats().commands_executed, 3 + paid_count, "no attempt was in vain: {counts:?}");
    Ok(())
}

#[tokio::test]
async fn a_watch_names_a_changed_document_and_a_watch_of_elements_has_its_contents() -> Result {
    let dir = tempfile::tempdir()?;
    let store = ReplicatedStore::open(config(dir.path()), MemoryNetwork::new().transport("here")).await?;
    store.document("d").set(r#"{"n":1}"#).await?;
    let mut keys = store.watch_key(b"d");
    let (before, mut elements) = store.watch_elements(b"d").await?;
    store.document("d").member("n").increment("1").await?;

    let update = keys.next().await.expect("the node runs")?;
    let [old, new] = [&update.changes[0].old, &update.changes[0].new].map(|side| side.clone().expect("present"));
    let before = before.expect("present");
    assert_eq!((old.kind, old.version), (Kind::Json, before.version));
    assert_eq!((new.kind, new.version.index), (Kind::Json, update.index));
    assert_eq!(JsonRef::of(before.as_ref())?.to_text(), br#"{"n":1}"#);
    let edits = elements.next().await.expect("the node runs")?.edits;
    let [Edit::Replaced(after, _)] = &edits[..] else { panic!("{edits:?}") };
    assert_eq!(JsonRef::of(after.as_ref())?.to_text(), br#"{"n":2}"#);
    store.shutdown().await;
    Ok(())
}

#[test]
fn a_program_without_async_code_has_documents() -> Result {
    let dir = tempfile::tempdir()?;
    let store = kv_repl::blocking::ReplicatedStore::open(config(dir.path()), MemoryNetwork::new().transport("here"))?;
    let run = store.document("run").with(json::codec::<Run>());
    run.set(&Run::default())?;
    run.merge(r#"{"cost": 2.5}"#)?;
    assert_eq!(run.get()?, Some(Run { cost: 2.5, ..Run::default() }));
    store.shutdown();
    Ok(())
}
