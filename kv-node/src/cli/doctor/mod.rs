//! `kv-node doctor`: checks what a node needs on this machine, and says what to do about each
//! finding.
//!
//! It takes the settings of `kv-node serve`. It changes nothing: the file that it writes to test
//! the disk has no name while it is used, and the object that tests the archive is deleted again.
//! It connects only to addresses that the user gave.

mod archive;
mod certificates;
mod cluster;
mod disk;
mod machine;
mod network;
mod options;

use std::fmt;
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use serde_json::json;

pub(super) use self::options::is_loopback;
use super::remote::access::{Access, TlsAccess};
use super::serve::ServeArgs;
use super::{print_error, print_line};

#[derive(Debug, Args)]
pub(super) struct DoctorArgs {
    #[command(flatten)]
    settings: ServeArgs,
    /// Also check the running nodes at these addresses. They are client addresses. The check finds
    /// clock skew and different versions.
    #[arg(long, value_name = "ADDR,...", value_delimiter = ',')]
    addr: Vec<String>,
    #[command(flatten)]
    tls: TlsAccess,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

/// What a finding means for the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Ok,
    /// It could not be checked with the options given.
    Skipped,
    /// The node works, but not as well or as safely as it could.
    Warning,
    /// It keeps the node from working.
    Problem,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Finding {
    check: &'static str,
    level: Level,
    found: String,
    /// What to do about it; `None` if there is nothing to do.
    advice: Option<String>,
}

impl Finding {
    fn ok(check: &'static str, found: impl Into<String>) -> Finding {
        Finding { check, level: Level::Ok, found: found.into(), advice: None }
    }

    fn skipped(check: &'static str, found: impl Into<String>, advice: impl Into<String>) -> Finding {
        Finding { check, level: Level::Skipped, found: found.into(), advice: Some(advice.into()) }
    }

    fn warning(check: &'static str, found: impl Into<String>, advice: impl Into<String>) -> Finding {
        Finding { check, level: Level::Warning, found: found.into(), advice: Some(advice.into()) }
    }

    fn problem(check: &'static str, found: impl Into<String>, advice: impl Into<String>) -> Finding {
        Finding { check, level: Level::Problem, found: found.into(), advice: Some(advice.into()) }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = match self.level {
            Level::Ok => "ok",
            Level::Skipped => "skipped",
            Level::Warning => "WARNING",
            Level::Problem => "PROBLEM",
        };
        write!(f, "{level:<8} {:<12} {}", self.check, self.found)?;
        match &self.advice {
            Some(advice) => write!(f, "\n{:22}-> {advice}", ""),
            None => Ok(()),
        }
    }
}

pub(super) fn run(args: &DoctorArgs) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let findings = match runtime {
        Ok(runtime) => runtime.block_on(examine(args)),
        Err(error) => {
            print_error(format_args!("operating system error: {error}"));
            return ExitCode::FAILURE;
        }
    };
    let count = |level| findings.iter().filter(|finding| finding.level == level).count();
    let problems = count(Level::Problem);
    let warnings = count(Level::Warning);
    if args.json {
        print_line(json!({ "works": problems == 0, "findings": findings }));
    } else {
        findings.iter().for_each(print_line);
        print_line(summary(problems, warnings));
    }
    if problems == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn summary(problems: usize, warnings: usize) -> String {
    let counted = |count: usize, word: &str| format!("{count} {word}{}", if count == 1 { "" } else { "s" });
    match (problems, warnings) {
        (0, 0) => "no problems found".to_owned(),
        (0, _) => format!("{}; no problems that prevent this node from running", counted(warnings, "warning")),
        _ => format!("{}, {}: this node cannot run", counted(problems, "problem"), counted(warnings, "warning")),
    }
}

async fn examine(args: &DoctorArgs) -> Vec<Finding> {
    let settings = &args.settings;
    let running = machine::running_node(&settings.dir);
    let mut findings = options::check(settings);
    findings.extend(disk::check(settings));
    findings.push(machine::open_files(settings));
    findings.push(machine::memory(settings));
    findings.extend(network::ports(settings, running).await);
    findings.extend(certificates::check(settings, args.tls.authority()));
    findings.extend(network::peers(settings).await);
    if let Some(options) = settings.archive.options() {
        findings.push(archive::check(&options).await);
    }
    let access = Access::new(args.tls.clone(), settings.password_file.clone());
    let own = running.and_then(|_| settings.listen.local());
    findings.extend(cluster::check(own.iter().chain(&args.addr), &access));
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_say_what_to_do() {
        let shown = Finding::warning("sync", "slow", "use an SSD").to_string();
        assert_eq!(shown, "WARNING  sync         slow\n                      -> use an SSD");
        assert_eq!(Finding::ok("sync", "fast").to_string(), "ok       sync         fast");
        assert_eq!(summary(0, 1), "1 warning; no problems that prevent this node from running");
        assert_eq!(summary(1, 0), "1 problem, 0 warnings: this node cannot run");
    }
}
