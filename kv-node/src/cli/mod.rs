//! The command line: one file or folder per subcommand, and a few that they share.

mod accept_loss;
mod accept_rollback;
mod acl_text;
mod addresses;
mod archive;
mod archive_choice;
mod archive_log;
mod backup;
mod bench;
mod cert;
mod cluster;
mod completions;
mod config;
mod config_check;
mod declare_successor;
mod doctor;
mod handshake;
mod health;
mod help;
mod import;
mod init;
mod keygen;
mod leader;
mod log;
mod man;
mod member;
mod member_replace;
mod member_set;
mod owner;
mod proxy;
mod recover;
mod redis_files;
mod rehash;
mod remote;
mod reset_admin;
mod restore;
mod serve;
mod settings;
mod shard;
mod shell;
mod skip_entry;
mod spellings;
mod start_empty;
mod status;
mod upgrade;
mod usage;
mod verify;

pub use crate::system::configure_allocator;

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

use clap::{FromArgMatches, Parser, Subcommand};

use self::settings::Words;

/// kv-node is a replicated key-value server that any Redis client can use.
#[derive(Debug, Parser)]
#[command(name = "kv-node", version = env!("KV_NODE_VERSION"), arg_required_else_help = true)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a local cluster, with one process for each node. It is meant for trials and
    /// development.
    Cluster(cluster::ClusterArgs),
    /// Write the configuration of a secure cluster. Each machine gets a folder with its settings,
    /// the cluster key, the password and a certificate. The command asks for what the options
    /// leave open, and prints the next steps. Only --renew overwrites files.
    Init(Box<init::InitArgs>),
    /// Run one node of a cluster.
    Serve(Box<serve::ServeArgs>),
    /// Keep an application's connections open when a node fails. Run it beside the
    /// application, which connects to it as to Redis. Each write runs exactly once, and no message
    /// is missed.
    Proxy(Box<proxy::ProxyArgs>),
    /// Check a configuration file, or print the settings in use.
    Config(config::ConfigArgs),
    /// Measure the throughput and latency of a running cluster.
    Bench(Box<bench::BenchArgs>),
    /// Check this machine and its cluster, and suggest fixes. The exit status is 1 if a
    /// problem would prevent the node from running.
    Doctor(Box<doctor::DoctorArgs>),
    /// Show the role, log positions and state hash of every node.
    Status(status::StatusArgs),
    /// Check whether a node can serve clients. If it cannot, the command prints the reason and
    /// exits with 1.
    Health(health::HealthArgs),
    /// List, add, remove, promote or demote a cluster's members.
    Member(member::MemberArgs),
    /// Show, add or remove shards, and move slots between them.
    Shard(shard::ShardArgs),
    /// Transfer leadership to another node.
    Leader(leader::LeaderArgs),
    /// Finalize a rolling upgrade. This enables all features that the nodes support. Older releases
    /// cannot read the data afterwards.
    Upgrade(upgrade::UpgradeArgs),
    /// Switch an earlier release's data to the faster state hash. Only a large store needs
    /// this command. It first estimates how long the cluster will pause.
    Rehash(rehash::RehashArgs),
    /// Back up a running cluster, or examine a backup or archive.
    Backup(backup::BackupArgs),
    /// Restore a backup, or a point in time from an archive. The result is a data directory for a
    /// new cluster. With --into, the command copies keys into a running cluster instead.
    Restore(Box<restore::RestoreArgs>),
    /// Import the data of Redis into a running cluster. The source is an RDB file, an AOF or a live
    /// server.
    Import(Box<import::ImportArgs>),
    /// Create a new cluster after a majority of the disks is lost. The cluster begins with the data
    /// in one surviving data directory.
    Recover(recover::RecoverArgs),
    /// Let running proxies follow a recovered or restored cluster. The command declares that the
    /// successor of the old one. Do not run it in a drill.
    DeclareSuccessor(declare_successor::DeclareSuccessorArgs),
    /// Confirm that a new cluster is meant to be empty. It needs that if its archive has earlier
    /// data. The command deletes nothing.
    StartEmpty(accept_loss::AcceptLossArgs),
    /// Let a cluster go on that was started from an older copy. It needs that if its archive has
    /// later writes. The command deletes nothing, and does not cover a further rollback.
    AcceptRollback(accept_loss::AcceptLossArgs),
    /// Continue without a log entry that crashes every node. `kv-node status` names that entry.
    SkipEntry(skip_entry::SkipEntryArgs),
    /// Regain access after a password was lost. The command makes a user an administrator, and
    /// prints its new password. It needs the data directory of a running node.
    ResetAdmin(reset_admin::ResetAdminArgs),
    /// Check that all nodes hold the same data. If they do not, the command lists the keys that
    /// differ.
    Verify(verify::VerifyArgs),
    /// Show which prefixes and keys take the memory. It reads a running cluster or a backup.
    Usage(usage::UsageArgs),
    /// Generate a CA and TLS certificates.
    Cert(cert::CertArgs),
    /// Generate a cluster key. It protects the traffic between the nodes.
    Keygen(keygen::KeygenArgs),
    /// Print a shell script that completes commands and options.
    Completions(completions::CompletionsArgs),
    /// Print the man page, or write man pages for all commands.
    Man(man::ManArgs),
}

/// Runs the program as it was started: with its command line, and the settings that variables and a
/// file add to it.
pub fn main() -> ExitCode {
    let program = settings::command();
    let line = match Words::complete(std::env::args_os().collect(), &program) {
        Ok(line) => line,
        Err(error) => {
            print_error(error);
            return ExitCode::FAILURE;
        }
    };

    // The layout of the help would take most of the time of a start, and only a message needs it.
    let matches = program.try_get_matches_from(&line.words).or_else(|_| {
        help::for_terminal(settings::command(), settings::is_given(&line.words, "-h")).try_get_matches_from(&line.words)
    });
    let matches = matches.unwrap_or_else(|error| settings::with_tips(error, &line.words).exit());
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    if let Command::Config(args) = &mut cli.command
        && let Some(print) = matches.subcommand().and_then(|(_, config)| config.subcommand_matches("print"))
    {
        args.show(settings::effective(print, &line));
    }
    // Manual pages and certificates are for other users, too.
    if !matches!(cli.command, Command::Man(_) | Command::Cert(_)) {
        serve::data_directory::restrict_new_files();
    }
    run(cli)
}

/// Runs the subcommand, and returns the exit status.
pub fn run(cli: Cli) -> ExitCode {
    match cli.command {
        Command::Cluster(args) => cluster::run(&args),
        Command::Init(args) => init::run(&args),
        Command::Serve(args) => serve::run(*args),
        Command::Proxy(args) => proxy::run(&args),
        Command::Config(args) => config::run(&args),
        Command::Bench(args) => bench::run(&args),
        Command::Doctor(args) => doctor::run(&args),
        Command::Status(args) => status::run(&args),
        Command::Health(args) => health::run(&args),
        Command::Member(args) => member::run(&args),
        Command::Shard(args) => shard::run(&args),
        Command::Leader(args) => leader::run(&args),
        Command::Upgrade(args) => upgrade::run(&args),
        Command::Rehash(args) => rehash::run(&args),
        Command::Backup(args) => backup::run(&args),
        Command::Restore(args) => restore::run(&args),
        Command::Import(args) => import::run(&args),
        Command::Recover(args) => recover::run(&args),
        Command::DeclareSuccessor(args) => declare_successor::run(&args),
        Command::StartEmpty(args) => start_empty::run(&args),
        Command::AcceptRollback(args) => accept_rollback::run(&args),
        Command::SkipEntry(args) => skip_entry::run(&args),
        Command::ResetAdmin(args) => reset_admin::run(&args),
        Command::Verify(args) => verify::run(&args),
        Command::Usage(args) => usage::run(&args),
        Command::Cert(args) => cert::run(&args),
        Command::Keygen(args) => keygen::run(&args),
        Command::Completions(args) => completions::run(&args),
        Command::Man(args) => man::run(&args),
    }
}

/// Prints a line for the user. An error only means that the reader has gone, which is no reason to
/// stop.
fn print_line(line: impl Display) {
    let _ = writeln!(io::stdout().lock(), "{line}");
}

/// Prints what another program reads.
fn print_bytes(bytes: &[u8]) {
    let _ = io::stdout().lock().write_all(bytes);
}

/// Prints an error to standard error.
fn print_error(error: impl Display) {
    let _ = writeln!(io::stderr().lock(), "kv-node: {error}");
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::path::PathBuf;

    use super::*;
    use clap::CommandFactory;

    /// The value of `--dir` in a `serve` command.
    pub(super) fn serve_dir(words: impl Iterator<Item = OsString>) -> PathBuf {
        match Cli::try_parse_from(words).unwrap().command {
            Command::Serve(args) => args.dir,
            _ => panic!("not a serve command"),
        }
    }

    fn parse(line: &str) -> Result<Command, clap::Error> {
        Cli::try_parse_from(line.split_whitespace()).map(|cli| cli.command)
    }

    #[test]
    fn the_command_line_is_well_defined() {
        Cli::command().debug_assert();
    }

    #[test]
    fn defaults_of_cluster() {
        let Ok(Command::Cluster(args)) = parse("kv-node cluster") else { panic!("cluster needs no options") };
        assert_eq!((args.nodes, args.port, args.dir.to_str()), (3, 7001, Some("./kv-cluster")));
    }

    #[test]
    fn every_subcommand_takes_its_options() {
        for line in [
            "kv-node cluster --nodes 5 --dir /tmp/c --port 8001",
            "kv-node serve --id 1 --dir d --listen :7001 --peer-listen h:1 --peers 1=h:1,2=h:2,3=h:3",
            "kv-node serve --id db1 --dir d --listen :7001 --peer-listen :7101 --peers 1=db1:7101,2=db2:7101",
            "kv-node serve --join --id 4 --dir d --listen :7004 --peer-listen h:4 --peers 1=h:1,4=h:4",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --http :9100",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --peer-cert c --peer-key k --peer-authority a",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --write-timeout-ms 10s --max-unread-bytes 1GiB",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --client-cert c --client-key k",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --client-cert c --client-key k --client-authority a",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --password-file f",
            "kv-node proxy --addr h:1,h:2 --listen localhost:6380 --unix-socket s --http :9100 --max-pause 10s --tls-authority a",
            "kv-node config check f",
            "kv-node bench --addr h:1,h:2 --clients 9 --pipeline 4 --value-size 4kb --reads 80% --keys 5 --duration 30 --rate 100",
            "kv-node bench --addr h:1 --requests 1000 --json --tls-authority a --password-file f",
            "kv-node doctor --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --addr h:3,h:4 --tls-authority a --json",
            "kv-node doctor --production --addr h:3 --password-file f --tls-authority a",
            "kv-node config print --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --max-memory 1gb",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --protected-mode NO",
            "kv-node cluster --protected-mode no",
            "kv-node member add 4=h:4 --addr 127.0.0.1:7001 --learner",
            "kv-node member remove 1 --addr 127.0.0.1:7001",
            "kv-node leader transfer --addr 127.0.0.1:7001",
            "kv-node leader transfer 2 --addr 127.0.0.1:7001",
            "kv-node upgrade --addr 127.0.0.1:7001",
            "kv-node status --addr 127.0.0.1:7001 --json --check",
            "kv-node health --addr 127.0.0.1:7001",
            "kv-node verify --addr 127.0.0.1:7001 --json",
            "kv-node backup --addr 127.0.0.1:7001 --to f --force --stale --json",
            "kv-node health --addr h:1 --tls-authority a --password-file f",
            "kv-node member remove 1 --addr h:1 --tls-authority a --tls-cert c --tls-key k",
            "kv-node backup --addr h:1 --to f --tls-authority a --tls-cert c --tls-key k",
            "kv-node backup verify f",
            "kv-node backup inspect f --json",
            "kv-node restore - --dir d --id 2",
            "kv-node restore s3://b/p --dir d --to-index 7 --history 4f",
            "kv-node restore /archive --dir d --to-time 2026-05-01T12:00:00Z",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --archive s3://b/p --archive-keep 7d",
            "kv-node recover plan --dir d --json",
            "kv-node recover apply --dir d --json",
            "kv-node cert db1.example.org 10.0.0.1 --dir d --name node1",
            "kv-node cluster --client-cert c --client-key k --tls-authority a --password-file f",
            "kv-node completions bash",
            "kv-node man --to d",
            "kv-node recover apply --dir d --give-up-from 7 --peers 2=h:2,3=h:3 --peer-cert c --peer-key k --peer-authority a",
        ] {
            assert!(parse(line).is_ok(), "{line}");
        }
    }

    #[test]
    fn invalid_command_lines_are_refused() {
        for line in [
            "kv-node",
            "kv-node cluster --nodes 0",
            "kv-node cluster --nodes 8",
            "kv-node cluster --port 0",
            "kv-node serve --id 1",
            "kv-node serve --id 0 --dir d --listen h:1 --peer-listen h:1 --peers 1=h:1",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:1 --peers h:1",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:1 --peers x=h:1",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --peer-cert c --peer-key k",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --peer-authority a",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --max-memory -1",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --client-cert c",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --client-authority a",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --protected-mode",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --protected-mode maybe",
            "kv-node health --addr h:1 --tls-cert c --tls-key k",
            "kv-node health --addr h:1 --tls-authority a --tls-cert c",
            "kv-node member add 4 --addr 127.0.0.1:7001",
            "kv-node member remove 4",
            "kv-node doctor --json",
            "kv-node doctor --addr h:3 --id 1",
            "kv-node bench",
            "kv-node bench --addr h:1 --requests 5 --duration 5s",
            "kv-node bench --addr h:1 --clients 0",
            "kv-node leader transfer 2",
            "kv-node leader transfer 0 --addr 127.0.0.1:7001",
            "kv-node status",
            "kv-node health",
            "kv-node verify",
            "kv-node backup --addr 127.0.0.1:7001",
            "kv-node backup --to f verify f",
            "kv-node restore f",
            "kv-node restore f --dir d --id 0",
            "kv-node completions",
            "kv-node cluster --client-cert c",
            "kv-node restore f --dir d --to-index 7 --to-time 2026-05-01T12:00:00Z",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --archive ftp://b/p",
            "kv-node serve --id 1 --dir d --listen h:1 --peer-listen h:2 --peers 1=h:2 --archive d --archive-keep 7",
            "kv-node recover --dir d",
            "kv-node recover apply",
            "kv-node recover apply --dir d --peers h:2",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
