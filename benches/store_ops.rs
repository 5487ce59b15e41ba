//! Operations on the store in memory, on one thread. Each write also updates the state hash.
//! `benches/peers` compares the store with other maps.
//!
//! By default there are a million keys of 16 bytes with values of 128.
//! `KV_BENCH_KEYS=1000000,10000000` and `KV_BENCH_VALUES=16,128,1024` choose other sizes.

#[path = "store/draws.rs"]
pub mod draws;
#[path = "store/filled.rs"]
mod filled;
#[path = "shared/timing.rs"]
mod timing;

use std::hint::black_box;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use kv_store::values::End;
use kv_store::values::hash::HashOp;
use kv_store::values::list::ListOp;
use kv_store::values::set::SetOp;
use kv_store::values::sorted_set::{Score, SortedSetOp};
use kv_store::values::stream::{NewId, StreamOp, Trim, TrimBy};
use kv_store::{Index, Op, Store};

use self::draws::{uniform, zipfian};
use self::filled::{filled, key, put, sizes};
use self::timing::timing;

/// Number of commands and keys that are prepared, and then used over and over.
const PREPARED: usize = 100_000;
const SCANNED: usize = 100;

/// Applies `count` commands, repeating the prepared ones.
fn apply(store: &mut Store, applied: &mut Index, prepared: &[Vec<u8>], count: u64) -> Duration {
    let begun = Instant::now();
    for command in prepared.iter().cycle().take(count as usize) {
        *applied = applied.next();
        black_box(store.apply(*applied, 0, command));
    }
    begun.elapsed()
}

fn operations(criterion: &mut Criterion) {
    for (keys, value_bytes) in sizes() {
        let (mut store, mut applied) = (filled(keys, value_bytes), Index::new(keys));
        let mut group =
            criterion.benchmark_group(format!("store_in_memory_{keys}_keys_of_16_values_of_{value_bytes}_bytes"));
        for (how, numbers) in [("uniform", uniform(keys, PREPARED)), ("zipfian", zipfian(keys, PREPARED))] {
            group.throughput(Throughput::Elements(1));
            let drawn: Vec<[u8; 16]> = numbers.iter().map(|number| key(*number)).collect();
            let mut next = drawn.iter().cycle();
            let mut next = || next.next().expect("they go round");
            group.bench_function(format!("get_{how}"), |bencher| {
                bencher.iter(|| black_box(store.get(next()).is_some()));
            });
            let puts: Vec<Vec<u8>> = numbers.iter().map(|number| put(*number, value_bytes, b'x')).collect();
            group.bench_function(format!("overwrite_{how}"), |bencher| {
                bencher.iter_custom(|count| apply(&mut store, &mut applied, &puts, count));
            });
            group.throughput(Throughput::Elements(SCANNED as u64));
            group.bench_function(format!("scan_{SCANNED}_{how}"), |bencher| {
                bencher.iter(|| black_box(store.range(next(), None).take(SCANNED).count()));
            });
        }
        group.throughput(Throughput::Elements(1));
        group.bench_function("view", |bencher| bencher.iter(|| black_box(store.view())));

        // Keys are added and removed at the same rate, so that the size of the store does not
        // change.
        let new = || (0..PREPARED as u64).map(|number| keys + number);
        let puts: Vec<Vec<u8>> = new().map(|number| put(number, value_bytes, b'x')).collect();
        let deletes: Vec<Vec<u8>> =
            new().map(|number| Op::Take { key: &key(number) }.encode().expect("within limits")).collect();
        for (name, is_put) in [("put_new", true), ("delete", false)] {
            group.bench_function(name, |bencher| {
                bencher.iter_custom(|count| {
                    let parts = (0..count).step_by(PREPARED).map(|from| (count - from).min(PREPARED as u64));
                    let took = parts.map(|part| {
                        let put = apply(&mut store, &mut applied, &puts, part);
                        let deleted = apply(&mut store, &mut applied, &deletes, part);
                        if is_put { put } else { deleted }
                    });
                    took.sum()
                });
            });
        }
        group.finish();
    }
}

/// Adds one element to a collection that has as many as the store has keys, and removes one.
fn collections(criterion: &mut Criterion) {
    type Change = for<'a> fn(&'a [u8]) -> Op<'a>;
    let types: [(&str, Change, Change); 5] = [
        (
            "hash",
            |name| HashOp::Set { fields: vec![(name, name)], if_absent: false }.on(b"k"),
            |name| HashOp::Remove { fields: vec![name] }.on(b"k"),
        ),
        (
            "list",
            |name| ListOp::Push { end: End::Back, values: vec![name], if_present: false }.on(b"k"),
            |_| ListOp::Pop { end: End::Front, count: 1, others: Vec::new() }.on(b"k"),
        ),
        (
            "set",
            |name| SetOp::Add { members: vec![name] }.on(b"k"),
            |name| SetOp::Remove { members: vec![name] }.on(b"k"),
        ),
        (
            "sorted_set",
            |name| SortedSetOp::Add { members: vec![(name, Score::ONE)], condition: Default::default() }.on(b"k"),
            |name| SortedSetOp::Remove { members: vec![name] }.on(b"k"),
        ),
        (
            "stream",
            |name| {
                StreamOp::Add { id: NewId::Auto, fields: vec![(b"f", name)], if_present: false, trim: None }.on(b"k")
            },
            |_| StreamOp::Trim(Trim { by: TrimBy::Length(0), limit: 1 }).on(b"k"),
        ),
    ];
    let Some((count, _)) = sizes().into_iter().next() else { return };
    let mut group = criterion.benchmark_group(format!("collection_of_{count}_elements"));
    group.throughput(Throughput::Elements(2));
    for (name, add, remove) in types {
        let encode = |change: Change, number| change(&key(number)).encode().expect("within limits");
        let (mut store, mut applied) = (Store::new([7; 32]), Index::ZERO);
        store.set_level(Store::LEVEL_MAX);
        (0..count).for_each(|number| _ = apply(&mut store, &mut applied, &[encode(add, number)], 1));
        let new = count..count + count.min(PREPARED as u64);
        let changes: Vec<Vec<u8>> = new.flat_map(|number| [encode(add, number), encode(remove, number)]).collect();
        group.bench_function(format!("{name}_add_and_remove"), |bencher| {
            bencher.iter_custom(|count| apply(&mut store, &mut applied, &changes, 2 * count));
        });
    }
    group.finish();
}

criterion_group! {
    name = benches;
    config = timing();
    targets = operations, collections
}
criterion_main!(benches);
