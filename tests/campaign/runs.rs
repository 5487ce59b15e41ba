//! Starts each run as a process of its own, and collects the reports.
//!
//! If the machine allows it, that process has its own network, mount and process namespaces. Then
//! no fault can reach anything else, and the kernel removes all servers, interfaces and mounts when
//! the process ends, however it ends.

use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, thread};

use parking_lot::Mutex;
use rustix::process::{Signal, geteuid, kill_current_process_group};

use crate::cluster::kv_node;
use crate::hosts::execute;
use crate::options::{Options, System, name, or_all};
use crate::report::{Report, Verdict, print};

/// The first argument of the process of a run. The second is the network namespace of its parent.
pub(crate) const ONE_RUN: &str = "one-run";
/// A run is stopped if it takes this much longer than its faults should.
const OVERTIME: Duration = Duration::from_secs(900);
/// Where `.ci/setup` installs Redis.
const REDIS: &str = "/usr/local/lib/redis-7.4/bin/redis-server";

pub(crate) fn run_all(options: &Options) -> Vec<Report> {
    let program = options.program.clone().unwrap_or_else(|| match options.system {
        System::This => kv_node().to_owned(),
        System::Redis => PathBuf::from(if Path::new(REDIS).exists() { REDIS } else { "redis-server" }),
    });
    let version = execute(Command::new(&program).arg("--version")).unwrap_or_else(|error| panic!("{error}"));
    let shards = match options.shards {
        Some(count) if options.grow => format!(", from unsharded to {count} shards and back"),
        Some(count) => format!(", {count} shards"),
        None => String::new(),
    };
    let drop_in = if options.is_drop_in() { ", --drop-in" } else { "" };
    let proxy = if options.proxy { ", through a proxy" } else { "" };
    print(&format!("testing {}{shards}{drop_in}{proxy}", version.trim()));
    let is_isolated = execute(unshare().arg("true")).is_ok();
    let (next, reports) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    let work = || {
        while let number = next.fetch_add(1, Ordering::Relaxed)
            && number < options.runs
        {
            let report = run_one(options, &program, options.seed.wrapping_add(number), is_isolated);
            reports.lock().push(report);
        }
    };
    thread::scope(|scope| (0..options.parallel.min(options.runs)).for_each(|_| _ = scope.spawn(work)));
    reports.into_inner()
}

fn unshare() -> Command {
    let mut command = Command::new("unshare");
    if !geteuid().is_root() {
        command.arg("--map-root-user");
    }
    command.args(["--net", "--mount", "--pid", "--mount-proc", "--kill-child"]);
    command
}

fn run_one(options: &Options, program: &Path, seed: u64, is_isolated: bool) -> Report {
    fs::create_dir_all(&options.dir).expect("a directory for the runs");
    let prefix = format!("{}-seed-{seed}-", name(&options.system));
    let dir = tempfile::Builder::new().prefix(&prefix).tempdir_in(&options.dir).expect("a directory for the run");
    let this = std::env::current_exe().expect("the path of this program");
    let mut command = if is_isolated { unshare() } else { Command::new("env") };
    command.arg(this).args([ONE_RUN, &network_namespace(), "--system", &name(&options.system)]);
    command.args(["--seed", &seed.to_string(), "--seconds", &options.seconds.to_string()]);
    command.arg("--program").arg(program).arg("--dir").arg(dir.path());
    command.args(or_all(&options.workloads).iter().map(|kind| format!("--workloads={}", name(kind))));
    command.arg(format!("--drop-in={}", options.is_drop_in()));
    command.arg(format!("--writers={}", options.writers));
    command.args(options.shards.map(|count| format!("--shards={count}")));
    command.args(options.grow.then_some("--grow"));
    command.args(options.proxy.then_some("--proxy"));
    command.args(options.chosen_faults().iter().map(|fault| format!("--faults={}", name(fault))));
    // Settings of the user's own cluster must not reach these nodes.
    for (variable, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"KV_")) {
        command.env_remove(variable);
    }
    let mut child = command.process_group(0).stdin(Stdio::piped()).spawn().expect("the run starts");
    let _lifeline = child.stdin.take();
    let status = child.wait().expect("the run can be waited for");
    let report = Report::load(dir.path()).unwrap_or_else(|| Report::aborted(format!("it ended with {status}")));
    let mut lines = vec![format!("seed {seed}: {:?}", report.verdict()).to_lowercase()];
    lines.extend(report.findings().iter().map(|finding| format!("    {finding}")));
    if options.keep || report.verdict() != Verdict::Passed {
        lines.push(format!("    history and logs: {}", dir.keep().display()));
    }
    print(&lines.join("\n"));
    report
}

fn network_namespace() -> String {
    fs::read_link("/proc/self/ns/net").map_or("none".into(), |link| link.display().to_string())
}

/// The main function of the process of a run.
pub(crate) fn be_one_run(arguments: &[String]) -> ExitCode {
    let options = Options::read(arguments.iter().map(String::as_str));
    let is_isolated = std::process::id() == 1 && arguments[0] != network_namespace();
    // The group has only this run and its servers. Its input ends when the campaign does.
    let end = || {
        let _ = kill_current_process_group(Signal::KILL);
        std::process::exit(1);
    };
    let limit = Duration::from_secs(options.seconds) + OVERTIME;
    thread::spawn(move || {
        let _ = std::io::stdin().read(&mut [0]);
        end();
    });
    thread::spawn(move || {
        thread::sleep(limit);
        end();
    });
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print_panic(panic);
        end();
    }));
    crate::run::run(&options, is_isolated).save(&options.dir);
    ExitCode::SUCCESS
}
