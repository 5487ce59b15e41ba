//! The quality gate: tests each promise to users against real processes, and prints one green or
//! red line for each.
//!
//! `cargo test --release --test gate` runs all rows. Words after `--` choose the rows whose names
//! contain one of them, and `--skip WORD` leaves rows out. In a release build the replication row
//! uses 100,000 keys, otherwise 100. The exit status is 1 if any row is red.

#[path = "../cluster/mod.rs"]
mod cluster;

mod durability;
mod replication;
mod roles;
mod tools;
mod verification;
#[path = "../cluster/wrong_state.rs"]
mod wrong_state;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::mpsc;
use std::thread;
use std::time::Instant;

use durability::{
    cut_off_follower_catches_up, cut_off_leader_confirms_nothing, kill_nine_loses_nothing, no_majority_no_confirmation,
};
use parking_lot::Mutex;
use replication::{
    catch_up_from_a_checkpoint, catch_up_from_the_log, every_key_on_every_node, logs_hold_the_same_bytes,
};
use roles::{roles_come_from_elections, three_serve_processes};
use tools::{a_red_row_fails_the_gate, every_bench_reports_throughput, one_command};
use verification::{verify_names_what_differs, verify_says_match};

/// A promise, and the test behind it. The test panics if the promise is broken. Otherwise its
/// result is shown in the green line.
struct Row {
    /// Rows with the same number test one promise in several situations.
    number: usize,
    promise: &'static str,
    name: &'static str,
    test: fn() -> String,
}

/// The name of a row that is always red. Only the row about the gate itself runs it.
const PLANTED: &str = "planted_red";

/// The number of the row that runs the benchmarks.
const BENCHMARKS: usize = 9;
/// Rows mostly wait for their clusters, so this many run at once.
const ROWS_AT_ONCE: usize = 4;

fn rows() -> Vec<Row> {
    let row = |number, promise, name, test: fn() -> String| Row { number, promise, name, test };
    vec![
        row(1, "one command starts a cluster", "one_command_starts_three_nodes", one_command),
        row(1, "three processes form a cluster", "three_serve_processes", three_serve_processes),
        row(2, "a new leader replaces a failed one", "roles_come_from_elections", roles_come_from_elections),
        row(3, "all nodes log the same bytes", "logs_hold_the_same_bytes", logs_hold_the_same_bytes),
        row(4, "only a quorum acknowledges a write", "no_majority_no_confirmation", no_majority_no_confirmation),
        row(5, "a follower catches up from the log", "catch_up_from_the_log", catch_up_from_the_log),
        row(5, "a follower catches up from a checkpoint", "catch_up_from_a_checkpoint", catch_up_from_a_checkpoint),
        row(6, "a cut-off follower catches up", "cut_off_follower_catches_up", cut_off_follower_catches_up),
        row(
            6,
            "a cut-off leader acknowledges nothing",
            "cut_off_leader_confirms_nothing",
            cut_off_leader_confirms_nothing,
        ),
        row(7, "verify proves that nodes are equal", "verify_says_match", verify_says_match),
        row(7, "verify names the keys that differ", "verify_names_what_differs", verify_names_what_differs),
        row(8, "every key reaches every node", "every_key_on_every_node", every_key_on_every_node),
        row(9, "every benchmark reports throughput", "every_bench_reports_throughput", every_bench_reports_throughput),
        row(10, "a broken promise fails the gate", "a_red_row_fails_the_gate", a_red_row_fails_the_gate),
        row(11, "kill -9 loses no acknowledged write", "kill_nine_loses_nothing", kill_nine_loses_nothing),
    ]
}

/// The rows that the arguments choose, as those of libtest would.
fn chosen_rows() -> Vec<Row> {
    let (mut wanted, mut unwanted) = (Vec::new(), Vec::new());
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        match word.as_str() {
            "--skip" => unwanted.extend(words.next()),
            PLANTED => {
                return vec![Row { number: 0, promise: "always red", name: PLANTED, test: || panic!("planted") }];
            }
            option if option.starts_with('-') => {}
            _ => wanted.push(word),
        }
    }
    let is_among = |row: &Row, words: &[String]| words.iter().any(|word| row.name.contains(word.as_str()));
    rows()
        .into_iter()
        .filter(|row| (wanted.is_empty() || is_among(row, &wanted)) && !is_among(row, &unwanted))
        .collect()
}

fn main() -> ExitCode {
    let rows = chosen_rows();
    if std::env::args().any(|word| word == "--list") {
        rows.iter().for_each(|row| cluster::say(&format!("{}: test", row.name)));
        return ExitCode::SUCCESS;
    }
    let mut red = 0;
    // The benchmarks take all CPUs, so they run alone.
    for together in rows.chunk_by(|one, next| one.number != BENCHMARKS && next.number != BENCHMARKS) {
        red += run_together(together);
    }
    report(&format!("{} passed, {red} failed", rows.len() - red));
    if red == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs rows, and prints their lines in order. Returns how many are red.
fn run_together(rows: &[Row]) -> usize {
    let (senders, results): (Vec<_>, Vec<_>) = rows.iter().map(|_| mpsc::channel()).unzip();
    let waiting = Mutex::new(rows.iter().zip(senders));
    let next = || waiting.lock().next();
    thread::scope(|scope| {
        for _ in 0..ROWS_AT_ONCE {
            scope.spawn(|| {
                while let Some((row, result)) = next() {
                    result.send(run(row)).expect("every result is awaited");
                }
            });
        }
        let results = results.iter().map(|result| result.recv().expect("a row catches its panic"));
        results.inspect(|(_, line)| report(line)).filter(|(is_green, _)| !is_green).count()
    })
}

/// Runs a row. Returns whether it is green, and its line.
fn run(row: &Row) -> (bool, String) {
    let started = Instant::now();
    let outcome = catch_unwind(AssertUnwindSafe(row.test));
    let (is_green, shown) = (outcome.is_ok(), outcome.unwrap_or_default());
    let (colour, seconds) = (if is_green { "green" } else { "RED  " }, started.elapsed().as_secs_f64());
    (is_green, format!("{colour} {:>2}  {:<40} {:<32} {seconds:>6.1} s  {shown}", row.number, row.promise, row.name))
}

#[expect(clippy::print_stdout, reason = "the gate is a program that prints a checklist")]
fn report(line: &str) {
    println!("{line}");
}
