//! Puts into stores that are durable, replicated and embedded, see `kv_peers::clusters`.

use criterion::{BenchmarkId, Criterion, SamplingMode, Throughput, criterion_group, criterion_main};
use kv_peers::clusters::CLUSTERS;
use kv_peers::{scratch, settle};

const WRITERS: [u64; 3] = [1, 16, 256];

fn puts(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("3_nodes_majority_synced");
    group.sampling_mode(SamplingMode::Flat);
    for kind in &CLUSTERS {
        // Started lazily, because criterion does not call the closure of a row that is filtered
        // out.
        let mut started = None;
        for writers in WRITERS {
            group.throughput(Throughput::Elements(writers));
            group.bench_function(BenchmarkId::new(format!("{writers}_writers"), kind.name), |bencher| {
                let (cluster, _) = started.get_or_insert_with(|| {
                    let dir = scratch(env!("CARGO_TARGET_TMPDIR"));
                    let cluster = (kind.start)(dir.path());
                    settle(dir.path());
                    (cluster, dir)
                });
                bencher.iter_custom(|puts_each| cluster.put(writers, puts_each));
            });
        }
    }
    group.finish();
}

criterion_group! {
    name = benches;
    config = Criterion::default().sample_size(10);
    targets = puts
}
criterion_main!(benches);
