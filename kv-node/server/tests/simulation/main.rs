//! Simulates three servers, a proxy and their clients on one thread, from one seed.
//! `seeds_pass` runs them as one cluster, and `shards_pass` runs two such [`shards`].
//!
//! ```text
//! clients --> proxy --> sessions, executor and Lua --> Replica --> kv-repl's simulated cluster
//!    '---------------------^
//! ```
//!
//! | variable | effect |
//! |---|---|
//! | `KV_SEEDS=n` | runs the seeds 1 to n |
//! | `KV_SEED=n` | runs one seed. `KV_SETTINGS` replaces its settings, and `KV_TRACE` names a file for its trace |
//! | `KV_SHRINK=n` | searches for smaller settings with which a seed fails as seed n does |
//! | `KV_PLANTED=name` | plants a mistake in any of these |
//!
//! In the settings, `noise` stands for cut links, stalled executors and the operator's changes, and
//! `versions` for an upgrade during the run.

#![cfg(target_os = "linux")]

mod caches;
mod cells;
mod clients;
mod closings;
mod deposed;
mod dormancy;
mod facts;
mod history;
mod layout;
mod logged;
mod mistakes;
mod model;
mod network;
mod order;
mod races;
mod requests;
mod resp;
mod resumes;
mod run;
mod scenario;
mod scene;
mod shards;
mod steady;
mod system;
mod waits;
mod world;

use std::fs::File;
use std::io::LineWriter;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use std::{env, panic, thread};

use kv_repl::testing::sim::{Fault, Finding, Settings, shrink};
use kv_server::unstable::planted::Mistake;
use parking_lot::Mutex;

use self::layout::Layout;
use self::run::Counts;

/// The nodes of a shard, or of an unsharded cluster.
const NODES_COUNT: usize = 3;
/// How many seeds run by default.
const SEEDS_COUNT: u64 = 8;
/// What these seeds must meet. Otherwise a check would pass without having had anything to check.
const COUNTED: &str = "direct proxied messages watched aborted denied full unknown restarts logged_reads buffer_checks";
/// What only some runs meet, and so many seeds must.
const COUNTED_IN_MANY: (&str, u64) =
    ("evicting_runs closed_for_replies closed_for_room closed_for_messages closed_for_permissions", 1000);
/// The same three for runs on shards.
const SHARDED_SEEDS_COUNT: u64 = 2;
const COUNTED_ON_SHARDS: &str = "direct proxied moves_beside_writes redirected";
const COUNTED_IN_MANY_ON_SHARDS: (&str, u64) = ("moves_beside_outages failed_watches restarts unknown", 200);

static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

/// Whether anything in this process has panicked. A runtime would hide the panic of a task.
fn has_panicked() -> bool {
    HAS_PANICKED.load(Relaxed)
}

fn number(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

fn settings_for(layout: Layout, seed: u64) -> Settings {
    if let Ok(text) = env::var("KV_SETTINGS") {
        return text.parse().unwrap_or_else(|error| panic!("KV_SETTINGS: {error}"));
    }

    let mut settings = Settings::default();
    settings.clients = 8;
    settings.faults_for = Duration::from_secs(5);
    settings.versions = seed.is_multiple_of(5);
    // Without long outages, more requests meet the short faults, and more moves end.
    let has_only_short_faults = if layout.is_sharded() { matches!(seed % 4, 1 | 2) } else { seed.is_multiple_of(3) };
    if has_only_short_faults {
        settings.only = vec![Fault::Loss, Fault::Duplication, Fault::Delay, Fault::Reset, Fault::Transfer];
    }
    // Two shards take long to simulate, so the runs of the ordinary tests are short.
    if layout.is_sharded() && seed <= SHARDED_SEEDS_COUNT {
        settings.faults_for = Duration::from_secs(1);
    }
    settings
}

/// The test that runs the seeds of a layout.
fn test_of(layout: Layout) -> &'static str {
    if layout.is_sharded() { "shards_pass" } else { "seeds_pass" }
}

fn command_of(layout: Layout) -> String {
    format!("cargo test -p kv-server --test simulation {} -- --nocapture", test_of(layout))
}

/// Runs a seed in a process of its own. Returns its counts, or the message of its first panic.
fn run_apart(layout: Layout, seed: u64, settings: &Settings, mistake: Option<Mistake>) -> Result<Counts, String> {
    let mut command = Command::new(env::current_exe().expect("the path of this program"));
    command.args(["--exact", test_of(layout), "--nocapture", "--quiet"]).env_remove("KV_SHRINK").env_remove("KV_TRACE");
    command.env("KV_SEED", seed.to_string()).env("KV_SETTINGS", settings.to_string());
    command.envs(mistake.map(|mistake| ("KV_PLANTED", format!("{mistake:?}"))));
    let output = command.output().expect("this program starts");

    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    let stdout = String::from_utf8_lossy(&output.stdout);
    let pairs = stdout.split_whitespace().filter_map(|word| word.split_once('='));
    Ok(pairs.map(|(name, count)| (name.to_owned(), count.parse().expect("a count"))).collect())
}

#[expect(clippy::print_stderr, reason = "prints the cause of a failure")]
fn run_here(layout: Layout, seed: u64) -> Counts {
    panic::set_hook(Box::new(|panic| {
        if !HAS_PANICKED.swap(true, Relaxed) {
            let place = panic.location().map(ToString::to_string).unwrap_or_default();
            eprintln!("{}\n({place})", panic.payload_as_str().unwrap_or("no message"));
        }
    }));
    let create = |path| LineWriter::new(File::create(path).expect("KV_TRACE can be written"));
    run::run(seed, settings_for(layout, seed), layout, mistakes::chosen(), env::var_os("KV_TRACE").map(create))
}

/// Calls `run` for each seed, on all processors.
fn in_parallel(seeds: impl Iterator<Item = u64> + Send, run: impl Fn(u64) + Sync) {
    let waiting = Mutex::new(seeds);
    let work = || {
        while let Some(seed) = { waiting.lock().next() } {
            run(seed);
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
}

/// Adds up the counts of these seeds. Fails with all seeds that have failed.
fn run_seeds(layout: Layout, seeds: impl Iterator<Item = u64> + Send) -> Counts {
    let sum = Mutex::new(Counts::new());
    let failures = Mutex::new(Vec::new());
    in_parallel(seeds, |seed| match run_apart(layout, seed, &settings_for(layout, seed), mistakes::chosen()) {
        Ok(counts) => {
            for (name, count) in counts.into_iter().filter(|(name, _)| name != "transcript") {
                *sum.lock().entry(name).or_default() += count;
            }
        }
        Err(said) => failures.lock().push(failure(layout, seed, &said)),
    });

    let failures = failures.into_inner();
    assert!(failures.is_empty(), "{}\n{} seeds have failed", failures.join("\n\n"), failures.len());
    sum.into_inner()
}

fn failure(layout: Layout, seed: u64, said: &str) -> String {
    let rest = format!("KV_SETTINGS=\"{}\" {}", settings_for(layout, seed), command_of(layout));
    format!(
        "seed {seed} failed: {said}again:   KV_SEED={seed} {rest}\n\
         traced:  KV_TRACE=/tmp/seed-{seed}.txt KV_SEED={seed} {rest}\nsmaller: KV_SHRINK={seed} {rest}"
    )
}

fn show(counts: &Counts) -> String {
    counts.iter().map(|(name, count)| format!("{name}={count}")).collect::<Vec<_>>().join(" ")
}

#[test]
fn seeds_pass() {
    run_as_asked(Layout::Unsharded, [(COUNTED, SEEDS_COUNT), COUNTED_IN_MANY]);
}

#[test]
fn shards_pass() {
    run_as_asked(Layout::Sharded, [(COUNTED_ON_SHARDS, SHARDED_SEEDS_COUNT), COUNTED_IN_MANY_ON_SHARDS]);
}

/// Runs what the variables ask for. `counted` says what so many seeds must meet, first for the
/// default number of seeds.
#[expect(clippy::print_stdout, reason = "prints the report")]
fn run_as_asked(layout: Layout, counted: [(&str, u64); 2]) {
    if let Some(seed) = number("KV_SEED") {
        return println!("{}", show(&run_here(layout, seed)));
    }
    if let Some(seed) = number("KV_SHRINK") {
        let found = shrink(seed, &settings_for(layout, seed), |seed, settings| {
            run_apart(layout, seed, settings, mistakes::chosen()).err()
        });
        let Finding { seed, settings, said, .. } = found.expect("the seed fails");
        return println!("{said}again:   KV_SEED={seed} KV_SETTINGS=\"{settings}\" {}", command_of(layout));
    }

    let seeds_count = number("KV_SEEDS").unwrap_or(counted[0].1);
    let counts = run_seeds(layout, 1..=seeds_count);
    println!("{seeds_count} seeds: {}", show(&counts));
    for (names, seeds_min) in counted {
        for name in names.split_whitespace() {
            assert!(seeds_count < seeds_min || counts.get(name) > Some(&0), "no run has counted any {name}");
        }
    }
}

#[test]
fn a_seed_gives_the_same_transcript_each_time() {
    let transcript = |seed| {
        run_apart(Layout::Unsharded, seed, &settings_for(Layout::Unsharded, seed), None).expect("the seed passes")["transcript"]
    };
    assert_eq!(transcript(1), transcript(1));
    assert_eq!(transcript(5), transcript(5));
    assert_ne!(transcript(1), transcript(2));
}

#[test]
#[ignore = "runs two seeds on shards twice"]
fn a_seed_gives_the_same_transcript_each_time_on_shards() {
    let layout = Layout::Sharded;
    let transcript =
        |seed| run_apart(layout, seed, &settings_for(layout, seed), None).expect("the seed passes")["transcript"];
    assert_eq!(transcript(1), transcript(1));
    assert_eq!(transcript(4), transcript(4));
}

/// Without any fault, the model must be the server.
#[test]
fn an_undisturbed_server_refuses_nothing_and_behaves_as_the_model() {
    let mut settings = settings_for(Layout::Unsharded, 1);
    (settings.noise, settings.without) = (false, Fault::ALL.into());
    let counts = run_apart(Layout::Unsharded, 2, &settings, None).unwrap_or_else(|said| panic!("{said}"));
    assert!(counts["direct"] > 100 && counts["proxied"] > 100, "{counts:?}");
    assert_eq!(counts.get("refused").or(counts.get("unknown")), None, "{counts:?}");
}
