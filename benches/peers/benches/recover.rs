//! Opens a large log that is in the page cache: until it accepts appends, and until every payload
//! has been read.

use std::path::Path;
use std::time::{Duration, Instant};

use criterion::{BenchmarkId, Criterion, SamplingMode, Throughput, criterion_group, criterion_main};
use kv_peers::{Content, Depth, LOGS, Recovered, scratch, settle};

/// Bytes of all payloads in a log. The environment variable `PEERS_LOG_BYTES` sets another number.
const LOG_BYTES: u64 = 1 << 30;

fn recover(criterion: &mut Criterion) {
    let bytes = std::env::var("PEERS_LOG_BYTES").map_or(LOG_BYTES, |bytes| bytes.parse().expect("a number of bytes"));
    for (name, payload_bytes) in [("256B", 256), ("4KiB", 4 << 10)] {
        for log in &LOGS {
            measure(criterion, log, name, Content::of(payload_bytes, bytes));
        }
    }
}

fn measure(criterion: &mut Criterion, log: &Recovered, payload_name: &str, content: Content) {
    // Written lazily, because criterion does not call the closure of a row that is filtered out.
    let mut filled = None;
    for (group, depth) in [("recover_open", Depth::Open), ("recover_open_and_read_all", Depth::ReadAll)] {
        let mut group = criterion.benchmark_group(group);
        group.throughput(Throughput::Bytes(content.bytes())).sampling_mode(SamplingMode::Flat);
        group.bench_function(BenchmarkId::new(payload_name, log.name), |bencher| {
            let dir = filled.get_or_insert_with(|| {
                let dir = scratch(env!("CARGO_TARGET_TMPDIR"));
                (log.fill)(dir.path(), content);
                settle(dir.path());
                dir
            });
            bencher.iter_custom(|openings| (0..openings).map(|_| time(log, dir.path(), content, depth)).sum());
        });
        group.finish();
    }
}

/// Closing the log is not timed.
fn time(log: &Recovered, dir: &Path, content: Content, depth: Depth) -> Duration {
    let start = Instant::now();
    let opened = (log.open)(dir, content, depth);
    let taken = start.elapsed();
    assert_eq!(opened.payload_bytes, content.bytes(), "all of it was found");
    taken
}

criterion_group! {
    name = benches;
    config = Criterion::default().sample_size(10).measurement_time(Duration::from_secs(10));
    targets = recover
}
criterion_main!(benches);
