//! `kv-node doctor`: checks what a node needs on this machine and how its whole cluster runs, and
//! says what to do about each finding.
//!
//! It takes the settings of `kv-node serve`, or only the address of a node. It changes nothing: the
//! file that it writes to test the disk has no name while it is used, and the object that tests the
//! archive is deleted again.

mod archive;
mod certificates;
mod cluster;
mod disk;
mod local_node;
mod machine;
mod network;
mod options;
mod production;

use std::fmt;
use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use serde_json::json;

use self::local_node::LocalNode;
pub(super) use self::options::is_loopback;
use super::remote::access::{Access, DEFAULT_USER, TlsAccess};
use super::serve::ServeArgs;
use super::settings::{clients_authority, own_tls};
use super::{addresses, print_error, print_line};

#[derive(Debug, Args)]
pub(super) struct DoctorArgs {
    #[command(flatten)]
    node: LocalNode,
    /// Reach the cluster at these client addresses too. Without the settings of a node, the command
    /// then judges only the cluster, as with --production.
    #[arg(long, value_name = "ADDR,...", value_delimiter = ',')]
    addr: Vec<String>,
    /// Judge whether the whole cluster is ready for production. Open ports, a missing memory limit
    /// or archive, settings that differ and the like then count as problems, and so does a node
    /// that cannot be judged.
    #[arg(long)]
    production: bool,
    #[command(flatten)]
    tls: TlsAccess,
    /// Log in as this user, with the password in --password-file.
    #[arg(long, value_name = "NAME", default_value = DEFAULT_USER)]
    user: String,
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
    /// The node works, but not safely enough for production. This is shown as a problem with
    /// `--production`, and otherwise as a warning.
    #[serde(rename = "warning")]
    Risk,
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

    fn risk(check: &'static str, found: impl Into<String>, advice: impl Into<String>) -> Finding {
        Finding { check, level: Level::Risk, found: found.into(), advice: Some(advice.into()) }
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
            Level::Warning | Level::Risk => "WARNING",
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
    let mut findings = match runtime {
        Ok(runtime) => runtime.block_on(examine(args)),
        Err(error) => {
            print_error(format_args!("operating system error: {error}"));
            return ExitCode::FAILURE;
        }
    };

    let tally = Tally::of(&findings);
    let works = tally.problems == 0;
    let is_ready = works && tally.risks == 0;
    // Without a node of its own, the command has only the verdict on the cluster to give.
    let judges_cluster = args.production || args.node.settings.is_none();
    if judges_cluster {
        for finding in findings.iter_mut().filter(|finding| finding.level == Level::Risk) {
            finding.level = Level::Problem;
        }
    }

    if args.json {
        let mut report = json!({ "works": works, "findings": findings });
        if judges_cluster {
            report["production_ready"] = is_ready.into();
        }
        print_line(report);
    } else {
        findings.iter().for_each(print_line);
        print_line(if judges_cluster { tally.production_summary() } else { tally.summary() });
    }

    let passes = if judges_cluster { is_ready } else { works };
    if passes { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The number of findings at each level.
#[derive(Clone, Copy)]
struct Tally {
    problems: usize,
    risks: usize,
    warnings: usize,
}

impl Tally {
    fn of(findings: &[Finding]) -> Tally {
        let count = |level| findings.iter().filter(|finding| finding.level == level).count();
        Tally { problems: count(Level::Problem), risks: count(Level::Risk), warnings: count(Level::Warning) }
    }

    fn summary(self) -> String {
        let warnings = counted(self.warnings + self.risks, "warning");
        let runs = format!("{warnings}; no problems that prevent this node from running");
        match self {
            Tally { problems: 0, risks: 0, warnings: 0 } => "no problems found".to_owned(),
            Tally { problems: 0, risks: 0, .. } => runs,
            Tally { problems: 0, .. } => format!("{runs}, but it is not ready for production: see --production"),
            _ => format!("{}, {warnings}: this node cannot run", counted(self.problems, "problem")),
        }
    }

    fn production_summary(self) -> String {
        let warnings = counted(self.warnings, "warning");
        match (self.problems + self.risks, self.warnings) {
            (0, 0) => "no problems found: the cluster is ready for production".to_owned(),
            (0, _) => format!("{warnings}, but no problems: the cluster is ready for production"),
            (problems, _) => {
                format!("{}, {warnings}: the cluster is not ready for production", counted(problems, "problem"))
            }
        }
    }
}

fn counted(count: usize, word: &str) -> String {
    format!("{count} {word}{}", if count == 1 { "" } else { "s" })
}

async fn examine(args: &DoctorArgs) -> Vec<Finding> {
    let (mut findings, own, access) = match &args.node.settings {
        Some(settings) => examine_machine(args, settings).await,
        None => {
            let found = "the disks, ports, limits and certificate files of the machines were not checked, nor whether \
                         each can write to the archive";
            let advice = "run kv-node doctor --config /etc/kv/kv-node.toml on each machine";
            (vec![Finding::skipped("machine", found, advice)], None, args.access(args.tls.clone()))
        }
    };

    let addresses: Vec<String> = own.into_iter().chain(args.addr.iter().cloned()).collect();
    let (of_nodes, reports) = cluster::check(&addresses, &access);
    findings.extend(of_nodes);
    if reports.is_empty() && !args.production && args.node.settings.is_some() {
        // That is how a machine is checked before the first start.
        let advice = "run the command again when a node runs";
        findings.push(Finding::skipped("production", "the cluster as a whole was not judged", advice));
    } else {
        findings.extend(production::of_cluster(&reports, &access, args.node.settings.as_ref()));
    }
    findings
}

/// Also returns the address of the machine's node if that runs, and the way to reach the nodes.
async fn examine_machine(args: &DoctorArgs, settings: &ServeArgs) -> (Vec<Finding>, Option<String>, Access) {
    let running = machine::running_node(&settings.dir);
    let own_addresses: Vec<String> =
        settings.listen.local().into_iter().chain([settings.announced_address()]).collect();
    let (own, tls) = own_tls(settings.config.as_deref(), &own_addresses, &args.tls);
    let trusted = args.tls.authority().map(Path::to_owned).or_else(|| clients_authority(settings.config.as_deref()));

    let access = args.access(tls.clone());
    let own = running.and(settings.listen.local()).map(|local| match own {
        Some(verified) => verified,
        // The node's certificate may not be valid for its loopback address.
        None if access.encrypts() => addresses::choose(&own_addresses.join(","), &access).to_owned(),
        None => local,
    });
    let addresses: Vec<String> = own.iter().chain(&args.addr).cloned().collect();
    let others = network::Others::find(settings, &addresses, &access);

    let mut findings = options::check(settings);
    findings.extend(disk::check(settings));
    findings.push(machine::open_files(settings));
    findings.push(machine::memory(settings));
    findings.extend(network::ports(settings, running).await);
    findings.extend(certificates::check(settings, trusted.as_deref(), tls.authority()));
    findings.extend(network::own_host(settings).await);
    findings.extend(network::peers(settings, &others).await);
    if let Some(options) = settings.archive.options() {
        findings.push(archive::check(&options).await);
    }
    if running.is_none() {
        findings.extend(production::of_stopped_node(settings));
    }
    (findings, own, access)
}

impl DoctorArgs {
    fn access(&self, tls: TlsAccess) -> Access {
        Access::new(tls, self.node.password_file.clone()).with_user(&self.user)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_say_what_to_do() {
        let shown = Finding::warning("sync", "slow", "use an SSD").to_string();
        assert_eq!(shown, "WARNING  sync         slow\n                      -> use an SSD");
        assert_eq!(Finding::ok("sync", "fast").to_string(), "ok       sync         fast");
        let summary = |problems, warnings| Tally { problems, risks: 0, warnings }.summary();
        assert_eq!(summary(0, 1), "1 warning; no problems that prevent this node from running");
        assert_eq!(summary(1, 0), "1 problem, 0 warnings: this node cannot run");
    }
}
