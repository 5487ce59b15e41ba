//! Shows what kv-wal adds to a bare sync for one appender: `one_appender DIR [TURNS]`.
//!
//! The speed of a disk drifts by more than that, so the engines take short turns. The logs
//! zero-fill a segment when they need it, because a background thread would slow down the turns of
//! the others. So the median is the time of an append alone, and the mean includes the zeros.

#![expect(clippy::print_stdout, reason = "the figures are the purpose")]

use std::num::NonZeroUsize;

use kv_peers::timing::time;
use kv_peers::{Engine, PAGE_BYTES, SEGMENT_BYTES, Shape, floor, kv_wal, payload};

const ENGINES: [Engine; 3] = [
    Engine { name: "floor", start: floor::start },
    Engine { name: "`Log`", start: kv_wal::start_log::<false> },
    Engine { name: "`Wal`", start: kv_wal::start_wal::<false> },
];
const SHAPE: Shape = Shape { payload_bytes: 256, appenders: 1 };
const TURN_APPENDS: usize = 32;
/// This many turns fill two segments.
const TURNS: usize = 2 * SEGMENT_BYTES as usize / PAGE_BYTES / TURN_APPENDS;

fn main() {
    let mut arguments = std::env::args().skip(1);
    let parent = arguments.next().expect("arguments: DIR [TURNS]");
    let turns = arguments.next().map_or(TURNS, |text| text.parse::<NonZeroUsize>().expect("a number from 1").get());

    let payload = payload(SHAPE.payload_bytes);
    let running = ENGINES.map(|engine| {
        let dir = tempfile::tempdir_in(&parent).expect("a directory to work in");
        (engine.start_settled(dir.path(), SHAPE), dir)
    });
    let mut times_us = ENGINES.map(|_| Vec::new());
    for _ in 0..turns {
        for ((rival, _), times_us) in running.iter().zip(&mut times_us) {
            times_us.extend((0..TURN_APPENDS).map(|_| time(&**rival, SHAPE, 1, &payload).as_secs_f64() * 1e6));
        }
    }

    println!("| engine | median | mean, with zero-filling |\n|---|--:|--:|");
    for (engine, mut times_us) in ENGINES.iter().zip(times_us) {
        times_us.sort_by(f64::total_cmp);
        let mean = times_us.iter().sum::<f64>() / times_us.len() as f64;
        println!("| {} | {:.0} | {mean:.0} |", engine.name, times_us[times_us.len() / 2]);
    }
}
