//! Each call of a `ReplicatedStore` and of its collections, on data of three sizes. A test in
//! `tests/tidy` checks that none lacks a row. Each row leaves the data about as large as it was.

#[path = "shared/node.rs"]
mod node;
#[path = "shared/timing.rs"]
mod timing;

use std::time::Instant;

use criterion::{BenchmarkId, Criterion, criterion_group, criterion_main};
use kv_repl::{ReplicatedStore, StoreError};
use kv_store::values::stream::StreamId;
use kv_store::{Condition, Op, Transaction, Version};

use self::node::{HOUR, Node};
use self::timing::timing;

const SIZES: [usize; 3] = [10, 1000, 30_000];
const VALUE: &[u8] = &[b'v'; 100];
/// An element of each collection, and one that none has.
const OLD: &[u8] = b"element-5";
const NEW: &[u8] = b"new";

/// A node whose keys and collections have `size` elements each.
struct Rows<'a> {
    criterion: &'a mut Criterion,
    node: Node,
    size: usize,
}

impl Rows<'_> {
    fn add<T>(&mut self, name: &str, calls: impl AsyncFn(&ReplicatedStore) -> Result<T, StoreError>) {
        let repeat = |count: u64| {
            self.node.run(async |store| {
                let started = Instant::now();
                for _ in 0..count {
                    calls(store).await.expect("the calls succeed");
                }
                started.elapsed()
            })
        };
        let mut group = self.criterion.benchmark_group("in_memory_call");
        group.sample_size(10).bench_function(BenchmarkId::new(name, self.size), |bencher| bencher.iter_custom(repeat));
    }
}

async fn fill(store: &ReplicatedStore, size: usize) -> Result<(), StoreError> {
    let all: Vec<_> = (0..size).map(|number| format!("element-{number}").into_bytes()).collect();
    for (part, first) in all.chunks(500).zip((0..).step_by(500)) {
        let names = || part.iter().map(Vec::as_slice);
        let stream = store.stream("stream");
        let queue = store.queue("queue", HOUR);
        let mut steps = Vec::new();
        for name in names() {
            steps.push((stream.plan().add(name).expect("it is short"), queue.plan().push(name).expect("it is short")));
        }
        let puts = names().fold(Transaction::new(), |all, name| all.put(name, VALUE));
        let transaction = steps.iter().fold(puts, |all, (add, push)| all.step(add).step(push));
        assert!(store.transact(&transaction).await?.is_done());

        store.hash("hash").extend(names().map(|name| (name, VALUE))).await?;
        store.list("list").extend(names()).await?;
        store.set("set").extend(names()).await?;
        store.sorted_set("sorted").extend(names().zip((first..).map(|score: u32| f64::from(score)))).await?;
    }
    let members: Vec<_> = (0..size).map(|number| format!(r#""element-{number}":{number}"#)).collect();
    store.document("document").set(format!("{{{}}}", members.join(",")).as_bytes()).await
}

fn keys(rows: &mut Rows<'_>) {
    rows.add("get", async |store| store.get(OLD).await);
    rows.add("get_stored", async |store| store.get_stored(OLD).await);
    rows.add("view", async |store| store.view().await);
    rows.add("scan_prefix", async |store| store.scan_prefix(b"element-", b"", 10).await);
    rows.add("put", async |store| store.put(OLD, VALUE).await);
    rows.add("put_if", async |store| store.put_if(OLD, VALUE, Condition::IfPresent).await);
    rows.add("put_versioned", async |store| store.put_versioned(OLD, VALUE).await);
    rows.add("put_with_ttl", async |store| store.put_with_ttl(OLD, VALUE, HOUR).await);
    rows.add("increment", async |store| store.increment(b"counter", 1).await);
    rows.add("transact", async |store| store.transact(&Transaction::new().put(OLD, VALUE).version_of(OLD)).await);
    rows.add("compare_and_set+delete", async |store| {
        store.compare_and_set(NEW, Version::default(), VALUE).await?;
        store.delete(NEW).await
    });
    rows.add("apply+delete_prefix", async |store| {
        store.apply(&Op::Append { key: NEW, value: VALUE }).await?;
        store.delete_prefix(NEW).await
    });
    rows.add("watch_elements", async |store| store.watch_elements(b"hash").await);
}

fn hashes(rows: &mut Rows<'_>) {
    rows.add("hash.all", async |store| store.hash("hash").all().await);
    rows.add("hash.contains", async |store| store.hash("hash").contains(OLD).await);
    rows.add("hash.get", async |store| store.hash("hash").get(OLD).await);
    rows.add("hash.len", async |store| store.hash("hash").len().await);
    rows.add("hash.extend", async |store| store.hash("hash").extend([(OLD, VALUE); 10]).await);
    rows.add("hash.increment", async |store| store.hash("hash").increment("counter", 1).await);
    rows.add("hash.insert", async |store| store.hash("hash").insert(OLD, VALUE).await);
    rows.add("hash.insert_new+remove", async |store| {
        store.hash("hash").insert_new(NEW, VALUE).await?;
        store.hash("hash").remove(NEW).await
    });
    rows.add("hash.insert_with_ttl", async |store| store.hash("hash").insert_with_ttl(OLD, VALUE, HOUR).await);
}

fn lists(rows: &mut Rows<'_>) {
    let last = rows.size as i64 - 1;
    rows.add("list.get", async |store| store.list("list").get(last / 2).await);
    rows.add("list.len", async |store| store.list("list").len().await);
    rows.add("list.range", async |store| store.list("list").range(0..10).await);
    rows.add("list.set", async |store| store.list("list").set(last / 2, OLD).await);
    rows.add("list.move_front_to", async |store| store.list("list").move_front_to(&store.list("list")).await);
    rows.add("list.extend+trim", async |store| {
        store.list("list").extend([NEW; 10]).await?;
        store.list("list").trim(0, last).await
    });
    rows.add("list.push_back+pop_front", async |store| {
        store.list("list").push_back(OLD).await?;
        store.list("list").pop_front().await
    });
    rows.add("list.push_front+pop_back", async |store| {
        store.list("list").push_front(OLD).await?;
        store.list("list").pop_back().await
    });
    rows.add("list.push_back+wait_pop_front", async |store| {
        store.list("list").push_back(OLD).await?;
        store.list("list").wait_pop_front(HOUR).await
    });
    rows.add("list.push_front+wait_pop_back", async |store| {
        store.list("list").push_front(OLD).await?;
        store.list("list").wait_pop_back(HOUR).await
    });
    rows.add("list.push_back+remove", async |store| {
        store.list("list").push_back(NEW).await?;
        store.list("list").remove(NEW).await
    });
}

fn sets(rows: &mut Rows<'_>) {
    rows.add("set.all", async |store| store.set("set").all().await);
    rows.add("set.contains", async |store| store.set("set").contains(OLD).await);
    rows.add("set.len", async |store| store.set("set").len().await);
    rows.add("set.extend", async |store| store.set("set").extend([OLD; 10]).await);
    rows.add("set.insert+remove", async |store| {
        store.set("set").insert(NEW).await?;
        store.set("set").remove(NEW).await
    });
    rows.add("set.pop+insert", async |store| {
        let member = store.set("set").pop().await?.expect("the set has members");
        store.set("set").insert(&member[..]).await
    });
}

fn sorted_sets(rows: &mut Rows<'_>) {
    let set = |store: &ReplicatedStore| store.sorted_set("sorted");
    rows.add("sorted_set.len", async |store| set(store).len().await);
    rows.add("sorted_set.range", async |store| set(store).range(0..10).await);
    rows.add("sorted_set.range_by_score", async |store| set(store).range_by_score(1.0.., 10).await);
    rows.add("sorted_set.rank", async |store| set(store).rank(OLD).await);
    rows.add("sorted_set.score", async |store| set(store).score(OLD).await);
    rows.add("sorted_set.increment", async |store| set(store).increment(OLD, 1.0).await);
    rows.add("sorted_set.extend", async |store| set(store).extend([(OLD, 1.0), (OLD, 2.0)]).await);
    rows.add("sorted_set.insert_new+remove", async |store| {
        set(store).insert_new(NEW, 1.0).await?;
        set(store).remove(NEW).await
    });
    rows.add("sorted_set.insert+remove_by_score", async |store| {
        set(store).insert(NEW, -1.0).await?;
        set(store).remove_by_score(..0.0).await
    });
    rows.add("sorted_set.insert+pop_first", async |store| {
        set(store).insert(NEW, -1.0).await?;
        set(store).pop_first().await
    });
    rows.add("sorted_set.insert+pop_last", async |store| {
        set(store).insert(NEW, f64::MAX).await?;
        set(store).pop_last().await
    });
    rows.add("sorted_set.insert+wait_pop_first", async |store| {
        set(store).insert(NEW, -1.0).await?;
        set(store).wait_pop_first(HOUR).await
    });
}

fn streams(rows: &mut Rows<'_>) {
    let size = rows.size as u64;
    rows.add("stream.last_id", async |store| store.stream("stream").last_id().await);
    rows.add("stream.len", async |store| store.stream("stream").len().await);
    rows.add("stream.range", async |store| store.stream("stream").range(.., 10).await);
    rows.add("stream.wait_after", async |store| store.stream("stream").wait_after(StreamId::ZERO, HOUR).await);
    rows.add("stream.trim_before", async |store| store.stream("stream").trim_before(StreamId::ZERO).await);
    rows.add("stream.add+trim_to", async |store| {
        store.stream("stream").add(VALUE).await?;
        store.stream("stream").trim_to(size).await
    });
    rows.add("stream.add_fields+remove", async |store| {
        let id = store.stream("stream").add_fields([(OLD, VALUE), (NEW, VALUE)]).await?;
        store.stream("stream").remove(id).await
    });
}

fn others(rows: &mut Rows<'_>) {
    let queue = |store: &ReplicatedStore| store.queue("queue", HOUR);
    rows.add("queue.len", async |store| queue(store).len().await);
    rows.add("queue.push+take+renew+ack", async |store| {
        queue(store).push(VALUE).await?;
        let job = queue(store).take(HOUR).await?.expect("it was pushed");
        queue(store).renew(&job).await?;
        queue(store).ack(&job).await
    });
    rows.add("queue.take+release", async |store| {
        let job = queue(store).take(HOUR).await?.expect("the queue has jobs");
        queue(store).release(&job).await
    });
    rows.add("document.get", async |store| store.document("document").get().await);
    rows.add("document.merge", async |store| store.document("document").merge(r#"{"element-5":1}"#).await);
    rows.add("document.set", async |store| store.document("small").set(&b"[1]"[..]).await);
    rows.add("document.set_new", async |store| store.document("document").set_new(&b"[1]"[..]).await);
}

fn calls(criterion: &mut Criterion) {
    let sizes = if std::env::var_os("KV_BENCH_BRIEF").is_some() { &SIZES[..1] } else { &SIZES };
    for &size in sizes {
        let mut rows = Rows { criterion, node: Node::start(), size };
        rows.node.run(async |store| fill(store, size).await).expect("the data are written");
        for family in [keys, hashes, lists, sets, sorted_sets, streams, others] {
            family(&mut rows);
        }
    }
}

criterion_group! {
    name = benches;
    config = timing();
    targets = calls
}
criterion_main!(benches);
