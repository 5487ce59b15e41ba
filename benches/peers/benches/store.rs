//! Single operations on ordered maps in memory: kv-store and others, see `kv_peers::maps`.
//!
//! By default there are a million keys, with values of 16, 128 and 1024 bytes.
//! `KV_BENCH_KEYS=1000000,10000000` and `KV_BENCH_VALUES=16,1024` choose other sizes, and
//! `KV_BENCH_MAPS=kv-store` some of the maps.

#[path = "../../store/setting.rs"]
mod setting;

use std::hint::black_box;
use std::time::{Duration, Instant};

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use kv_peers::maps::draws::{uniform, zipfian};
use kv_peers::maps::{Kind, MAPS, Map, Write, key};

use self::setting::setting;

/// Number of random writes and keys that are prepared, and then used over and over. Each sample
/// continues where the previous one ended, because a short one would otherwise find its keys in the
/// processor's cache.
const PREPARED: usize = 500_000;
const SCANNED: usize = 100;

/// A filled map, and the operations to measure.
struct Filled {
    map: Box<dyn Map>,
    kind: Kind,
    value: Vec<u8>,
    keys: u64,
    writes: u64,
}

impl Filled {
    fn new(kind: Kind, keys: u64, value_bytes: usize) -> Filled {
        let mut filled = Filled { map: (kind.new)(), kind, value: vec![b'v'; value_bytes], keys, writes: 0 };
        for number in 0..keys {
            filled.write(&(kind.put)(&key(number), &vec![number as u8; value_bytes]));
        }
        filled
    }

    fn write(&mut self, write: &Write) {
        self.writes += 1;
        self.map.write(self.writes, write);
    }

    /// Makes these writes, and returns their time.
    fn write_all<'a>(&mut self, writes: impl Iterator<Item = &'a Write>) -> Duration {
        let begun = Instant::now();
        for write in writes {
            self.write(write);
        }
        begun.elapsed()
    }

    fn puts(&self, numbers: impl Iterator<Item = u64>) -> Vec<Write> {
        numbers.map(|number| (self.kind.put)(&key(number), &self.value)).collect()
    }
}

fn measure(
    group: &mut BenchmarkGroup<'_, WallTime>,
    name: &str,
    filled: &Filled,
    mut run: impl FnMut(u64) -> Duration,
) {
    group.bench_function(BenchmarkId::new(name, filled.kind.name), |bencher| bencher.iter_custom(&mut run));
}

fn operations(criterion: &mut Criterion) {
    for keys in setting("KV_BENCH_KEYS", &[1_000_000]) {
        for value_bytes in setting("KV_BENCH_VALUES", &[16, 128, 1024]) {
            operations_on(criterion, keys, value_bytes);
        }
    }
}

/// The maps to measure. They have a variable of their own, because a map is filled even if
/// criterion's filter excludes its rows.
fn maps() -> impl Iterator<Item = Kind> {
    let names = std::env::var("KV_BENCH_MAPS").ok();
    MAPS.into_iter()
        .filter(move |kind| names.as_ref().is_none_or(|names| names.split(',').any(|name| name == kind.name)))
}

fn operations_on(criterion: &mut Criterion, keys: u64, value_bytes: u64) {
    for kind in maps() {
        let mut group = criterion.benchmark_group(format!("store_in_memory_{keys}_keys_values_of_{value_bytes}"));
        group.throughput(Throughput::Elements(1));
        let mut filled = Filled::new(kind, keys, value_bytes as usize);
        for (how, numbers) in [("uniform", uniform(keys, PREPARED)), ("zipfian", zipfian(keys, PREPARED))] {
            reads(&mut group, how, &filled, &numbers);
            overwrites(&mut group, how, &mut filled, &numbers);
        }
        comings_and_goings(&mut group, &mut filled);
        group.finish();
    }
}

fn reads(group: &mut BenchmarkGroup<'_, WallTime>, how: &str, filled: &Filled, numbers: &[u64]) {
    let keys: Vec<[u8; 16]> = numbers.iter().map(|number| key(*number)).collect();
    let mut keys = keys.iter().cycle();
    let mut each = |count: u64, read: &dyn Fn(&[u8]) -> usize| {
        let begun = Instant::now();
        black_box(keys.by_ref().take(count as usize).map(|key| read(key)).sum::<usize>());
        begun.elapsed()
    };
    let get = |key: &[u8]| filled.map.get(key).unwrap_or_default();
    measure(group, &format!("get_{how}"), filled, |count| each(count, &get));
    let scan = |key: &[u8]| filled.map.scan(key, SCANNED);
    measure(group, &format!("scan_{SCANNED}_{how}"), filled, |count| each(count, &scan));
}

fn overwrites(group: &mut BenchmarkGroup<'_, WallTime>, how: &str, filled: &mut Filled, numbers: &[u64]) {
    let writes = filled.puts(numbers.iter().copied());
    let mut writes = writes.iter().cycle();
    group.bench_function(BenchmarkId::new(format!("overwrite_{how}"), filled.kind.name), |bencher| {
        bencher.iter_custom(|count| filled.write_all(writes.by_ref().take(count as usize)));
    });
    if filled.map.view().is_none() {
        return;
    }
    // One view that exists all the time, and a new one every thousand writes.
    let view = filled.map.view();
    group.bench_function(BenchmarkId::new(format!("overwrite_{how}_under_a_view"), filled.kind.name), |bencher| {
        bencher.iter_custom(|count| filled.write_all(writes.by_ref().take(count as usize)));
    });
    drop(view);
    group.bench_function(BenchmarkId::new(format!("overwrite_{how}_a_view_every_1000"), filled.kind.name), |bencher| {
        bencher.iter_custom(|count| {
            let (mut view, begun) = (None, Instant::now());
            for (number, write) in writes.by_ref().take(count as usize).enumerate() {
                if number.is_multiple_of(1000) {
                    view = filled.map.view();
                }
                filled.write(write);
            }
            drop(view);
            begun.elapsed()
        });
    });
}

/// Adds new keys and removes the oldest ones, so that the size of the map does not change.
fn comings_and_goings(group: &mut BenchmarkGroup<'_, WallTime>, filled: &mut Filled) {
    let mut oldest = 0;
    for (name, is_put) in [("put_new", true), ("delete", false)] {
        group.bench_function(BenchmarkId::new(name, filled.kind.name), |bencher| {
            bencher.iter_custom(|count| {
                let mut took = Duration::ZERO;
                for from in (0..count as usize).step_by(PREPARED) {
                    let part = (count as usize - from).min(PREPARED) as u64;
                    let numbers = oldest..oldest + part;
                    oldest = numbers.end;
                    let puts = filled.puts(numbers.clone().map(|number| filled.keys + number));
                    let removals: Vec<Write> = numbers.map(|number| (filled.kind.remove)(&key(number))).collect();

                    let put = filled.write_all(puts.iter());
                    let removed = filled.write_all(removals.iter());
                    took += if is_put { put } else { removed };
                }
                took
            });
        });
    }
}

criterion_group!(benches, operations);
criterion_main!(benches);
