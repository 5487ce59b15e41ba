//! Watches: every node gives the same updates, which turn one state into the next.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use kv_repl::changes::{ChangesError, Update, Watch};
use kv_repl::types::Index;
use kv_repl::{ReplicatedStore, StoreError, StoredValue, Transaction, Version};

use super::*;

/// A copy of the data, which only updates change.
#[derive(Debug, Default, PartialEq)]
struct Copied(BTreeMap<Bytes, StoredValue>);

impl Copied {
    /// The present state of a node, and its index.
    fn of(store: &ReplicatedStore) -> (Copied, Index) {
        store.local(|store, applied| {
            let pairs = store.iter().map(|(key, pair)| (Bytes::copy_from_slice(key), pair.to_stored()));
            (Copied(pairs.collect()), applied)
        })
    }

    fn apply(&mut self, update: &Update) {
        assert!(!update.changes.is_empty());
        for change in &update.changes {
            assert_ne!(change.old, change.new, "entry {}", update.index);
            let old = match change.new.clone() {
                Some(new) => {
                    assert_eq!(new.version.index, update.index, "this entry has written it");
                    self.0.insert(change.key.clone(), new)
                }
                None => self.0.remove(&change.key),
            };
            assert_eq!(old, change.old, "entry {}, key {:?}", update.index, change.key);
        }
    }

    /// The pairs that do not expire by themselves.
    fn lasting(self) -> Copied {
        Copied(self.0.into_iter().filter(|(_, pair)| pair.deadline_ms.is_none()).collect())
    }
}

async fn next(watch: &mut Watch) -> Result<Update, ChangesError> {
    tokio::time::timeout(PATIENCE, watch.next()).await.expect("in time").expect("the node runs")
}

/// The updates up to the one that changes the key `end`.
async fn until_end(watch: &mut Watch) -> Vec<Update> {
    let mut updates = Vec::new();
    while !updates.last().is_some_and(|update: &Update| update.changes.iter().any(|change| change.key == "end")) {
        updates.push(next(watch).await.expect("it is kept"));
    }
    updates
}

/// Writes, deletes, refused and failed ops, transactions and short times to live, on few keys.
async fn random_writes(store: ReplicatedStore, mut seed: u64) {
    for _ in 0..120 {
        // Knuth's MMIX generator; the high bits are good enough here.
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let (what, a, b) = (seed >> 60, format!("key {}", seed >> 56 & 7), format!("key {}", seed >> 52 & 7));
        let (a, b, value) = (a.as_bytes(), b.as_bytes(), (seed >> 44).to_string());
        let value = value.as_bytes();
        let written = match what {
            0..=3 => store.put(a, value).await,
            4 | 5 => store.delete(a).await.map(drop),
            6 => store.compare_and_set(a, Version::default(), value).await.map(drop),
            7 => store.increment(a, i64::MAX).await.map(drop),
            8..=10 => store.put_with_ttl(a, value, Duration::from_millis(seed >> 40 & 15)).await.map(drop),
            11 => store.delete_prefix(b"key").await.map(drop),
            _ => {
                let swap = Transaction::new().if_present(a).put(b, value).delete(a).put(b"last", b);
                store.transact(&swap).await.map(drop)
            }
        };
        // An increment may exceed the range.
        assert!(matches!(written, Ok(()) | Err(StoreError::Refused(Outcome::Overflow))), "{written:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_gives_the_same_updates_and_they_make_the_same_state() {
    let mut cluster = Cluster::start(64 << 20).await;
    let stores: Vec<_> = (0..3).map(|node| ReplicatedStore::from(cluster.node(node).clone())).collect();
    stores[0].put(b"before", b"the watches").await.expect("confirmed");
    for store in &stores {
        store.barrier(Consistency::Linearizable).await.expect("confirmed");
    }
    let mut watches: Vec<Watch> = stores.iter().map(|store| store.watch_prefix(b"")).collect();
    let mut copies: Vec<_> = stores.iter().map(Copied::of).collect();
    let writers = (1..).zip(&stores).map(|(seed, store)| tokio::spawn(random_writes(store.clone(), seed)));
    for writer in writers.collect::<Vec<_>>() {
        writer.await.expect("the writer does not panic");
    }
    stores[1].put(b"end", b"").await.expect("confirmed");

    let mut all = Vec::new();
    for ((store, watch), (copy, from)) in stores.iter().zip(&mut watches).zip(&mut copies) {
        *watch = store.watch_prefix(b"").after(*from);
        let updates = until_end(watch).await;
        assert!(updates.is_sorted_by(|a, b| a.index < b.index), "one update for each entry");
        updates.iter().for_each(|update| copy.apply(update));
        assert_eq!(std::mem::take(copy).lasting(), Copied::of(store).0.lasting());
        all.push(updates);
    }
    assert!(all[0] == all[1] && all[1] == all[2], "all nodes agree");
    let updates = &all[0];
    assert!(updates.len() > 100 && updates.iter().any(|update| update.changes.len() > 1), "{} updates", updates.len());

    // A watch goes on on another node, after any entry.
    for seen in [0, 1, updates.len() / 2, updates.len() - 2] {
        let mut resumed = stores[seen % 3].watch_prefix(b"").after(updates[seen].index);
        assert_eq!(until_end(&mut resumed).await, updates[seen + 1..]);
        assert!(resumed.position() >= updates[updates.len() - 1].index);
    }
    let selected = until_end(&mut stores[2].watch_key(b"end").after(updates[0].index)).await;
    assert_eq!(selected.len(), 1, "other keys are not selected");

    drop(stores);
    cluster.stop(0).await;
    let ended = async { while watches[0].next().await.is_some() {} };
    tokio::time::timeout(PATIENCE, ended).await.expect("it ends with the node");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_waits_for_an_entry_of_this_cluster_and_refuses_others() {
    let cluster = Cluster::start(64 << 20).await;
    let leader = cluster.leader().await;
    let late = (leader + 1) % 3;
    let [store, lagging] = [leader, late].map(|node| ReplicatedStore::from(cluster.node(node).clone()));
    let unknown = Index::new(1_000_000);
    for store in [&store, &lagging] {
        let mut watch = store.watch_prefix(b"").after(unknown);
        store.put(b"key", b"value").await.expect("confirmed");
        let gone = next(&mut watch).await.expect_err("the cluster has not so many entries");
        assert!(
            matches!(gone, ChangesError::Gone { from, oldest } if from == unknown.next() && oldest < from),
            "{gone}"
        );
        assert!(gone.to_string().contains("another cluster"), "{gone}");
        assert_eq!(watch.next().await, None);
        let mut changes = store.changes(unknown);
        assert!(matches!(changes.next().await, Some(Err(ChangesError::Gone { from, .. })) if from == unknown));
    }

    cluster.cut(late);
    let seen = store.put_versioned(b"key", b"seen on another node").await.expect("two of three confirm");
    let mut watch = lagging.watch_prefix(b"").after(seen.index);
    let mut changes = lagging.changes(seen.index.next());
    let early = tokio::time::timeout(Duration::from_millis(50), watch.next()).await;
    assert!(early.is_err(), "it cannot know yet whether the entry is of this cluster: {early:?}");
    cluster.heal(late);
    store.put(b"end", b"").await.expect("confirmed");
    let updates = until_end(&mut watch).await;
    assert_eq!(updates.len(), 1, "only what comes after that entry");
    assert_eq!(changes.next().await.expect("the node runs").expect("it is kept").index, updates[0].index);
}

/// A node that was cut off gets the whole state from the leader. Its watch reports the gap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_received_checkpoint_is_a_gap_after_which_a_watch_can_go_on() {
    let cluster = Cluster::start(100_000).await;
    let leader = cluster.leader().await;
    let late = (leader + 1) % 3;
    let store = ReplicatedStore::from(cluster.node(late).clone());
    let mut watch = store.watch_prefix(b"");
    write(cluster.node(leader), put("first", "seen")).await.expect("confirmed");
    assert_eq!(next(&mut watch).await.expect("it is kept").changes[0].key, "first");
    let seen = watch.position();

    cluster.cut(late);
    let value = "v".repeat(1000);
    while cluster.node(leader).status().base <= cluster.node(late).status().last {
        let batch = (0..100).map(|key| put(&format!("key {key}"), &value));
        assert!(cluster.node(leader).write_all(batch).await.iter().all(Result::is_ok));
    }
    cluster.heal(late);
    let gone = next(&mut watch).await.expect_err("entries are missing");
    let ChangesError::Gone { from, oldest } = gone else { panic!("{gone}") };
    assert!(from > seen && oldest > from.next(), "{gone}");
    assert_eq!(watch.next().await, None, "nothing comes after the gap");

    let (mut copy, applied) = Copied::of(&store);
    assert!(copy.0.contains_key(&b"key 99"[..]));
    watch = watch.after(applied);
    write(cluster.node(leader), put("end", "seen")).await.expect("confirmed");
    until_end(&mut watch).await.iter().for_each(|update| copy.apply(update));
    store.barrier(Consistency::Linearizable).await.expect("confirmed");
    assert_eq!(copy, Copied::of(&store).0);
}
