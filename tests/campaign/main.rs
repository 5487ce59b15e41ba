//! The fault campaign: clients use real server processes while faults hit them, and a checker for
//! each workload judges what the clients saw. `docs/testing.md` describes it.
//!
//! `cargo campaign --help` lists the options. Under `cargo test`, it makes two short runs.
//!
//! | file | job |
//! |---|---|
//! | `runs` | starts each run as a process in namespaces of its own |
//! | `run` | one run: servers, clients, faults, checks |
//! | `hosts` | the network, disk and clock of each server |
//! | `servers` | the system under test |
//! | `resharding` | the operator of a sharded cluster, who moves slots all the time |
//! | `faults` | aims and makes faults, and observes whether they bite |
//! | `phases` | the way from an unsharded cluster to shards and back, and the clients on it |
//! | `stage` | what the threads of a run share, such as the history |
//! | `client`, `wire` | requests and their outcomes |
//! | `entrance`, `slots` | how a request finds its server |
//! | `workloads` | what clients do, and what must hold |
//! | `inspection`, `restore` | what must hold of the servers at the end |
//! | `report` | results and their tables |

#[path = "../support/cluster/mod.rs"]
mod cluster;

mod client;
mod entrance;
mod faults;
mod hosts;
mod inspection;
mod options;
mod phases;
mod report;
mod resharding;
mod restore;
mod run;
mod runs;
mod servers;
mod slots;
mod stage;
mod wire;
mod workloads;

use std::process::ExitCode;

use options::Options;
use report::{Report, Verdict, print};

/// The runs of the full test tier.
const SHORT_RUNS: [&str; 2] = ["--faults kill,stop,partition,power", "--faults kill,partition --drop-in=no"];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.first().map(String::as_str) {
        Some("campaign") => campaign(&Options::read(arguments.iter().map(String::as_str))),
        Some(runs::ONE_RUN) => runs::be_one_run(&arguments[1..]),
        _ if is_selected(&arguments) => short_runs(),
        _ => ExitCode::SUCCESS,
    }
}

/// Whether these arguments of `cargo test` include the short runs.
fn is_selected(arguments: &[String]) -> bool {
    let (mut filters, mut words) = (Vec::new(), arguments.iter());
    while let Some(word) = words.next() {
        match word.as_str() {
            "--list" | "--ignored" => return false,
            "--skip" if words.next().is_some_and(|skipped| "campaign".contains(skipped)) => return false,
            "--test-threads" | "--color" | "--format" => _ = words.next(),
            flag if flag.starts_with('-') => {}
            filter => filters.push(filter),
        }
    }
    filters.is_empty() || filters.iter().any(|filter| "campaign".contains(filter))
}

fn campaign(options: &Options) -> ExitCode {
    test_checkers();
    match judge(options).iter().map(Report::verdict).max() {
        Some(Verdict::Violated) => ExitCode::from(1),
        Some(Verdict::Inconclusive) | None => ExitCode::from(3),
        Some(Verdict::Passed) => ExitCode::SUCCESS,
    }
}

/// Prints the lines that `.ci/run` looks for.
fn short_runs() -> ExitCode {
    test_checkers();
    let mut failed = 0;
    for run in SHORT_RUNS {
        let report = judge(&Options::read(format!("campaign --runs 1 --seconds 3 {run}").split(' '))).remove(0);
        for (fault, reason) in &report.unavailable {
            let fault = if fault == "power" { "power loss" } else { fault };
            print(&format!("skipped: {fault} on this machine: {reason}"));
        }
        failed += usize::from(report.verdict() != Verdict::Passed);
    }
    print(&format!("{} passed, {failed} failed", SHORT_RUNS.len() - failed));
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn test_checkers() {
    print(&format!("the checkers reject {} wrong histories, and accept the right ones", workloads::test_checkers()));
}

fn judge(options: &Options) -> Vec<Report> {
    let reports = runs::run_all(options);
    report::print_tables(&reports);
    reports
}
