//! Counts the instructions of the parts that do no I/O: codecs, Raft core and store. Fails if a
//! part needs over a tenth more than `tests/guarantees/instructions/instructions.txt` says.
//!
//! Instructions are counted instead of time, because they are the same in each run and on each
//! machine. This program runs each part under valgrind, in the profile of the tests. So it notices
//! a part that does more work, but not code that the optimizer handles worse.
//!
//! `KV_UPDATE=1` rewrites the file, for example after a part has become faster. With `--release`
//! the counts are only printed.

#[path = "../../../benches/store/filled.rs"]
#[allow(dead_code, reason = "the benches use the rest")]
mod filled;
mod parts;
#[path = "../../../benches/repl/three_cores.rs"]
mod three_cores;
#[path = "../../../benches/codec/wire.rs"]
mod wire;

use std::collections::BTreeMap;
use std::process::{Command, ExitCode};
use std::thread;

use parts::{PARTS, Part};

/// How much more than in the file a part may need, in percent.
const MARGIN_PERCENT: u64 = 10;
const KEPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/guarantees/instructions/instructions.txt");
const HEAD: &str = "# Instructions for each operation, in the profile of the tests. To rewrite them:
# KV_UPDATE=1 cargo test --workspace --test instructions
";

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let [option, name] = &words[..]
        && option == "--part"
    {
        (PARTS.iter().find(|part| part.name == name).expect("a part has this name").run)();
        return ExitCode::SUCCESS;
    }
    if !cfg!(target_arch = "x86_64") {
        say("skipped: instructions: the stored counts are those of x86-64");
        return ExitCode::SUCCESS;
    }
    assert!(Command::new("valgrind").arg("--version").output().is_ok(), "valgrind is missing: run .ci/setup");
    // Each part runs in a process of its own, so they can run at the same time.
    let counts: Vec<u64> = thread::scope(|scope| {
        let counting: Vec<_> = PARTS.iter().map(|part| scope.spawn(|| count(part))).collect();
        counting.into_iter().map(|count| count.join().expect("it is counted")).collect()
    });
    if std::env::var_os("KV_UPDATE").is_some() {
        let lines = PARTS.iter().zip(&counts).map(|(part, count)| format!("{} {count}\n", part.name));
        std::fs::write(KEPT, HEAD.to_owned() + &lines.collect::<String>()).expect("written");
    }
    compare(&counts)
}

/// Runs a part under valgrind. Returns the number of instructions for each of its operations.
fn count(part: &Part) -> u64 {
    let mut command = Command::new("valgrind");
    command.args(["--tool=callgrind", "--callgrind-out-file=/dev/null"]);
    command.args(["--collect-atstart=no", "--toggle-collect=*count_instructions_of*"]);
    command.arg(std::env::current_exe().expect("this program has a path")).args(["--part", part.name]);
    let output = command.output().expect("valgrind runs");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {text}", part.name);
    let collected = text.lines().find_map(|line| line.split_once("Collected : ")?.1.trim().parse::<u64>().ok());
    let collected = collected.unwrap_or_else(|| panic!("{}: no count in:\n{text}", part.name));
    assert!(collected > 0, "{}: valgrind did not find the function to count", part.name);
    collected / part.operations
}

/// Prints a line for each part, and whether all are within their limits.
fn compare(counts: &[u64]) -> ExitCode {
    let text = std::fs::read_to_string(KEPT).expect("the file is there");
    let kept = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '));
    let kept: BTreeMap<&str, u64> = kept.map(|(name, count)| (name, count.parse().expect("a number"))).collect();
    let mut failed = 0;
    for (part, count) in PARTS.iter().zip(counts) {
        let Some(before) = kept.get(part.name).filter(|_| cfg!(debug_assertions)) else {
            say(&format!("      {:<24} {count:>8} instructions, no limit", part.name));
            continue;
        };
        let is_over = count * 100 > before * (100 + MARGIN_PERCENT);
        failed += usize::from(is_over);
        let change = 100.0 * *count as f64 / *before as f64 - 100.0;
        let colour = if is_over { "RED  " } else { "green" };
        say(&format!("{colour} {:<24} {count:>8} instructions, {change:+.1} %", part.name));
    }
    if failed > 0 {
        say(&format!(
            "a part needs over {MARGIN_PERCENT} % more than before; if it must, KV_UPDATE=1 keeps the new counts"
        ));
    }
    say(&format!("{} passed, {failed} failed", counts.len() - failed));
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[expect(clippy::print_stdout, reason = "this program prints a checklist")]
fn say(line: &str) {
    println!("{line}");
}
