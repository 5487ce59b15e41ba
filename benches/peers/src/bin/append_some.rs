//! Appends a number of times and ends, so that its system calls can be counted: `append_some DIR
//! ENGINE APPENDS THREADS`. The engine is a log, or a cluster with that many writers.
//!
//! Count them once with no appends and once with some: the difference belongs to the appends.

use std::path::PathBuf;
use std::thread;

use kv_peers::clusters::CLUSTERS;
use kv_peers::{ALONE, APPENDERS_MAX, Engine, Shape, TOGETHER, payload};

const PAYLOAD_BYTES: usize = 256;

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [dir, name, appends, threads] = &arguments[..] else {
        panic!("arguments: DIR ENGINE APPENDS THREADS");
    };
    let appends: u64 = appends.parse().expect("a number of appends");
    let threads: usize = threads.parse().expect("a number of threads");
    let dir = tempfile::tempdir_in(PathBuf::from(dir)).expect("a directory to work in");

    if let Some(kind) = CLUSTERS.iter().find(|kind| kind.name == name) {
        (kind.start)(dir.path()).put(threads as u64, appends / threads as u64);
        return;
    }

    assert!((1..=APPENDERS_MAX).contains(&threads), "from 1 to {APPENDERS_MAX} threads");
    let engines: &[Engine] = if threads == 1 { &ALONE } else { &TOGETHER };
    let engine = engines.iter().find(|engine| engine.name == name).expect("the name of an engine");
    let rival = engine.start_settled(dir.path(), Shape { payload_bytes: PAYLOAD_BYTES, appenders: threads });
    let payload = payload(PAYLOAD_BYTES);
    thread::scope(|scope| {
        for appender in 0..threads {
            let (rival, payload) = (&rival, &payload);
            scope.spawn(move || (0..appends / threads as u64).for_each(|_| rival.append_synced(appender, payload)));
        }
    });
}
