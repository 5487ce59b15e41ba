//! Operations on the state hash, in memory: the hash of all pairs and of a range, finding the
//! differences between two stores, and writing and loading checkpoints, which are verified by it.
//! (`store_ops` includes what each write spends on the hash.)

#[path = "store/filled.rs"]
mod filled;
#[path = "shared/timing.rs"]
mod timing;

use std::hint::black_box;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use kv_store::checkpoint::CheckpointMeta;
use kv_store::diff::diff;
use kv_store::{Index, Store, checkpoint};

use self::filled::{filled, key, put, sizes};
use self::timing::timing;

const DIFFERENCES: u64 = 10;

fn hashes(criterion: &mut Criterion) {
    sizes().into_iter().for_each(|(keys, value_bytes)| hashes_of(criterion, keys, value_bytes));
}

fn hashes_of(criterion: &mut Criterion, keys: u64, value_bytes: usize) {
    let mut store = filled(keys, value_bytes);
    let mut group = criterion.benchmark_group(format!("state_hash_{keys}_keys_of_16_values_of_{value_bytes}_bytes"));
    group.bench_function("of_all", |bencher| bencher.iter(|| black_box(store.digest())));
    let mut number = 0_u64;
    group.bench_function("of_a_range", |bencher| {
        bencher.iter(|| {
            number += 1;
            let [from, to] = [7919, 104_729].map(|step| key(number.wrapping_mul(step) % keys));
            black_box(store.range_digest(&from.min(to), Some(&from.max(to))))
        });
    });

    let mut file = Vec::new();
    checkpoint::write(&store.view(), &CheckpointMeta::default(), &mut file).expect("memory");
    group.throughput(Throughput::ElementsAndBytes { elements: keys, bytes: file.len() as u64 });
    group.sample_size(10);
    group.bench_function("audit", |bencher| bencher.iter(|| black_box(store.audit())));
    group.bench_function("checkpoint_write", |bencher| {
        bencher.iter(|| {
            file.clear();
            checkpoint::write(&store.view(), &CheckpointMeta::default(), &mut file).expect("memory");
        });
    });
    group.bench_function("checkpoint_load", |bencher| {
        bencher.iter_with_large_drop(|| checkpoint::read(&mut &file[..]).expect("whole"));
    });

    let (mut other, _) = checkpoint::read(&mut &file[..]).expect("whole");
    let change = |store: &mut Store, number, fill| {
        store.apply(Index::new(keys + 1), 0, &put(number, value_bytes, fill));
    };
    // The tree of `other` was built from a checkpoint, so it has another shape.
    (0..DIFFERENCES).for_each(|number| change(&mut other, number * (keys / DIFFERENCES), number as u8 + 100));
    change(&mut store, keys, b'x');
    change(&mut other, keys, b'x');
    group.throughput(Throughput::Elements(DIFFERENCES));
    group.bench_function(format!("diff_of_{DIFFERENCES}"), |bencher| {
        let (mut a, mut b) = (store.view(), other.view());
        bencher.iter(|| {
            let found = diff(&mut a, &mut b, usize::MAX).expect("two views");
            assert_eq!(found.len() as u64, DIFFERENCES);
        });
    });
    group.finish();
}

criterion_group! {
    name = benches;
    config = timing();
    targets = hashes
}
criterion_main!(benches);
