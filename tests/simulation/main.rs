//! Runs simulated clusters of kv-store from seeds; see `kv_repl::testing::sim`.
//!
//! - `KV_SEED=n` repeats one seed. `KV_SETTINGS="..."` replaces its settings.
//! - `KV_TRACE=file` together with `KV_SEED` writes a trace of that run: a line for each event,
//!   with simulated time and node.
//! - `KV_SHRINK=n` searches for smaller settings with which a seed fails in the same way as seed n.
//! - `KV_SEEDS=n` runs the seeds 1 to n, with a progress bar.

mod collections;
mod documents;
mod keys;
mod locks;
#[cfg(feature = "planted")]
mod planted;
mod store;

use std::fs::File;
use std::io::BufWriter;
use std::panic::{catch_unwind, resume_unwind};
use std::thread;
use std::time::Instant;

use indicatif::{ProgressBar, ProgressStyle};
use kv_repl::testing::sim::{Fault, Finding, Report, Settings, run, run_traced, shrink};
use parking_lot::Mutex;

use self::store::StoreWorkload;

/// With this many seeds every kind of fault must have happened, and the like.
const SEEDS_FOR_COVERAGE: u64 = 100;
/// How many seeds run by default.
const SEEDS: u64 = if cfg!(debug_assertions) { 2 } else { SEEDS_FOR_COVERAGE };

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

/// The seeds in `seeds.txt`, which have found defects. Each line has a seed and its cause.
fn known_seeds() -> Vec<u64> {
    let lines = include_str!("seeds.txt").lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_whitespace().next()?.parse().ok()).collect()
}

const COMMAND: &str = "cargo test --release --test simulation -- --nocapture";

fn settings_for(seed: u64) -> Settings {
    let text = std::env::var("KV_SETTINGS").ok();
    let parsed = text.map(|text| text.parse().unwrap_or_else(|error| panic!("KV_SETTINGS: {error}")));
    parsed.unwrap_or_else(|| {
        let mut settings = Settings::for_seed(seed);
        // The previous release differs only in the level of its store.
        settings.versions = !seed.is_multiple_of(2);
        settings
    })
}

/// Runs a seed. Returns its report, or the message of its failure.
fn find(seed: u64, settings: &Settings) -> Result<Report, String> {
    let result = catch_unwind(|| match std::env::var_os("KV_TRACE") {
        Some(path) if number("KV_SEED").is_some() => {
            let file = File::create(&path).unwrap_or_else(|error| panic!("KV_TRACE: {}: {error}", path.display()));
            run_traced(StoreWorkload::for_seed(seed), seed, settings, BufWriter::new(file))
        }
        Some(_) => panic!("KV_TRACE traces a single seed: set KV_SEED too"),
        None => run(StoreWorkload::for_seed(seed), seed, settings),
    });
    result.map_err(|panic| panic.downcast_ref::<String>().cloned().unwrap_or_else(|| "no message".to_owned()))
}

fn run_seed(seed: u64, settings: &Settings) -> Report {
    find(seed, settings).unwrap_or_else(|said| {
        panic!(
            "{said}\nseed {seed} failed\nagain:   KV_SEED={seed} KV_SETTINGS=\"{settings}\" {COMMAND}\n\
             traced:  KV_TRACE=/tmp/seed-{seed}.txt KV_SEED={seed} KV_SETTINGS=\"{settings}\" {COMMAND}\n\
             smaller: KV_SHRINK={seed} KV_SETTINGS=\"{settings}\" {COMMAND}"
        )
    })
}

#[expect(clippy::print_stdout, reason = "prints the smaller run")]
fn shrink_seed(seed: u64) {
    // Most of these runs fail, so their panics are not printed.
    std::panic::set_hook(Box::new(|_| {}));
    let mut runs = 0;
    let smallest = shrink(seed, &settings_for(seed), |seed, settings| {
        runs += 1;
        find(seed, settings).err()
    });
    let _ = std::panic::take_hook();
    match smallest {
        None => println!("seed {seed} does not fail"),
        Some(Finding { seed, settings, said, .. }) => {
            println!("{said}\nafter {runs} runs\nagain:   KV_SEED={seed} KV_SETTINGS=\"{settings}\" {COMMAND}");
        }
    }
}

/// As many threads as there are processors.
fn threads() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// Runs the seeds on all processors with changed settings, and adds up what they report.
fn run_seeds(seeds: &[u64], change: impl Fn(&mut Settings) + Sync) -> Report {
    let style =
        ProgressStyle::with_template("{bar:40} {pos} of {len} seeds, {elapsed}, {eta} left").expect("a template");
    let progress = ProgressBar::new(seeds.len() as u64).with_style(style);
    let waiting = Mutex::new(seeds.iter());
    let work = || {
        let mut sum = Report::default();
        loop {
            let Some(seed) = waiting.lock().next() else { return sum };
            let mut settings = settings_for(*seed);
            change(&mut settings);
            sum.add(&run_seed(*seed, &settings));
            progress.inc(1);
        }
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..threads()).map(|_| scope.spawn(work)).collect();
        let mut all = Report::default();
        for worker in workers {
            all.add(&worker.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
        all
    })
}

/// Runs a quarter of the seeds, each with this change, and returns their number too. Does nothing
/// if a single seed was requested.
fn run_quarter(change: impl Fn(&mut Settings) + Sync) -> Option<(u64, Report)> {
    if number("KV_SHRINK").or(number("KV_SEED")).is_some() {
        return None;
    }
    let count = number("KV_SEEDS").unwrap_or(SEEDS).div_ceil(4);
    let seeds: Vec<u64> = (1..=count).collect();
    Some((count, run_seeds(&seeds, change)))
}

#[test]
#[expect(clippy::print_stdout, reason = "prints the report")]
fn confirmed_writes_survive_faults_and_the_cluster_recovers() {
    if let Some(seed) = number("KV_SHRINK") {
        return shrink_seed(seed);
    }
    if let Some(seed) = number("KV_SEED") {
        return println!("seed {seed}: {}", run_seed(seed, &settings_for(seed)));
    }
    let count = number("KV_SEEDS").unwrap_or(SEEDS);
    let started = Instant::now();
    let seeds: Vec<u64> = (1..=count).collect();
    let all = run_seeds(&seeds, |_| {});
    let (simulated, took) = (all.simulated.as_secs_f64(), started.elapsed().as_secs_f64());
    println!(
        "{} seeds in {took:.1} s on {} threads, {:.0} times faster than real time: {all}",
        seeds.len(),
        threads(),
        simulated / took
    );
    let [small_count, large_count] = documents::reads_counts();
    println!("{small_count} reads of small JSON documents, {large_count} of large ones");
    assert!(all.operations > 0, "no operation was answered");
    if count < SEEDS_FOR_COVERAGE {
        return;
    }
    assert_eq!(all.missing(), [], "kinds of faults that never happened");
    assert!(all.concurrent > all.operations / 20, "too few operations were concurrent");
    assert!(all.scripts > all.operations / 200, "too few scripts were answered");
    assert_eq!(collections::never_large(), [], "types of which no large collection was read");
    assert!(small_count.min(large_count) > count, "too few documents of one form were read");
    assert!(all.leased > 0, "no read was answered by a lease");
    assert!(all.leases as f64 > simulated / 2.0, "too few TTLs were checked");
    assert!(all.delivered as f64 > simulated, "too few messages were delivered");
    assert!(all.reused_bytes > 0, "every checkpoint was sent in full");
    assert!(all.operations as f64 > simulated * 20.0, "too few operations were answered");
}

#[test]
fn the_regression_seeds_pass() {
    if number("KV_SHRINK").or(number("KV_SEED")).is_some() {
        return;
    }

    let seeds = known_seeds();
    assert!(!seeds.is_empty(), "seeds.txt has seeds");
    assert!(run_seeds(&seeds, |_| {}).operations > 0, "no operation was answered");
}

/// Damage of a disk is often repaired before a restart needs the data.
#[test]
fn running_nodes_repair_their_disks_whatever_else_happens() {
    let Some((count, _)) = run_quarter(|settings| settings.scrubs = true) else { return };
    if count < SEEDS_FOR_COVERAGE / 4 {
        return;
    }
    // Among all faults, a flipped bit that only the scrub can find is too rare to count on.
    let seeds: Vec<u64> = (1..=count).collect();
    let flipped = run_seeds(&seeds, |settings| (settings.scrubs, settings.only) = (true, vec![Fault::BitFlip]));
    assert!(flipped.scrub_repairs > 0, "no entry was repaired");
}

/// The others know nothing of the wrong state before they compare. From then on its node serves no
/// client, until it has the state of the others again.
#[test]
fn a_wrong_state_is_replaced_whatever_else_happens() {
    // With more clients, so many writes have an unknown outcome that the check takes too long.
    let changed = run_quarter(|settings| (settings.wrong_states, settings.clients) = (true, 8));
    let Some((runs, all)) = changed else { return };
    let count = all.faults.get(&Fault::WrongState).copied().unwrap_or(0);
    assert!(count >= runs / 2, "{count} states became wrong in {runs} runs");
}
