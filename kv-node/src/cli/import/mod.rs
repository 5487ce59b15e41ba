//! `kv-node import`: moves the data of Redis into a running cluster.
//!
//! ```text
//! files: RDB, AOF ---------+                   +-> keys as ops ----+
//! follow <- link <- Redis -+-> load -> rewrite |                   +-> target: batches with a position
//! scan, notices <- Redis --+                   +-> commands -------+
//! ```
//!
//! [`cutover`] ends the last two. The definitions of search [`indexes`] take a way of their own.

mod backlog;
mod batch;
mod behaviour;
mod compare;
mod cutover;
mod digest;
mod documents;
mod error;
mod files;
mod follow;
mod indexes;
mod input;
mod lane;
mod link;
mod load;
mod notices;
mod parser;
mod pause;
mod rewrite;
mod scan;
mod settings;
mod shards;
mod sorter;
mod source;
mod spool;
mod standby;
mod target;
mod users;
mod verified;

pub(super) use self::source::databases_in_use;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{ArgGroup, Args};
use kv_node_rdb::position::Stage;

use self::behaviour::Plan;
use self::error::{Error, midway};
use self::follow::Follower;
use self::scan::Copier;
use self::source::{Source, SourceArgs};
use self::standby::Standby;
use self::target::Target;
use self::verified::Verified;
use super::remote::access::Access;
use super::{print_error, print_line};

const RECONNECT_PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("input").required(true).args(["file", "from", "finish"]))]
pub(super) struct ImportArgs {
    /// Import this RDB file, AOF file or AOF directory. A directory needs a manifest. A file may be
    /// compressed with gzip or zstd. Use - for standard input.
    #[arg(value_name = "FILE|DIR")]
    file: Option<PathBuf>,
    /// Connect to the node at this client address. Any node of the cluster will do, such as
    /// 127.0.0.1:7001. With a comma-separated list, the command also works while some nodes are
    /// down.
    #[arg(long, value_name = "ADDR", required_unless_present = "dry_run")]
    addr: Option<String>,
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    source: SourceArgs,
    /// Read everything and list what would not fit, but write nothing. Exits with 1 if anything is
    /// listed
    #[arg(long, conflicts_with_all = ["cut_over", "compare", "finish"])]
    dry_run: bool,
    /// Allow removing all keys of the cluster before a snapshot is loaded
    #[arg(long, conflicts_with_all = ["compare", "finish"])]
    flush: bool,
    /// Add the keys of an RDB file to those of the cluster. Keys with the same name are replaced
    #[arg(long, conflicts_with_all = ["flush", "from", "finish"])]
    merge: bool,
    /// Report keys and commands that do not fit, and import the rest. Also accept values that
    /// change, such as JSON numbers that lose digits
    #[arg(long)]
    skip_unsupported: bool,
    /// Only compare all keys of Redis and the cluster. Exits with 1 if any differ
    #[arg(long, conflicts_with_all = ["file", "finish", "cut_over"])]
    compare: bool,
    /// Compare both sides, pause writes on Redis, apply the last ones, and end the import
    #[arg(long, conflicts_with_all = ["file", "finish"])]
    cut_over: bool,
    /// Cut over without comparing
    #[arg(long, requires = "cut_over", conflicts_with = "scan")]
    no_compare: bool,
    /// Cut over although a Redis Cluster can promote a replica, whose writes would be lost. Stop
    /// all clients that write first
    #[arg(long, requires = "cut_over")]
    allow_failover: bool,
    /// Let the cluster keep its value of this setting, whatever Redis has. Repeat the option for
    /// other settings. The names are maxmemory, maxmemory-policy, notify-keyspace-events, timeout,
    /// script-timeout-ms and databases
    #[arg(long, value_name = "NAME", requires = "cut_over", value_parser = behaviour::NAMES, hide_possible_values = true)]
    keep_setting: Vec<String>,
    /// Copy keys with SCAN and DUMP, and follow keyspace notifications. For servers that refuse
    /// PSYNC. A cutover then pauses Redis while it compares all keys
    #[arg(long, requires = "from", conflicts_with_all = ["file", "finish", "spool"])]
    scan: bool,
    /// Keep the snapshot of Redis in this directory while it is loaded, so that an interrupted
    /// load can be resumed
    #[arg(long, value_name = "DIR", conflicts_with_all = ["file", "finish"])]
    spool: Option<PathBuf>,
    /// Import the ACL users, and no keys: those of --from, or of a users.acl or redis.conf
    #[arg(long, conflicts_with_all = ["flush", "merge", "compare", "cut_over", "scan", "spool", "finish"])]
    users: bool,
    /// End an unfinished import with the data that it has, for example because Redis is lost
    #[arg(long)]
    finish: bool,
}

pub(super) fn run(args: &ImportArgs) -> ExitCode {
    match import(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(error);
            ExitCode::FAILURE
        }
    }
}

fn import(args: &ImportArgs) -> Result<(), Error> {
    let connect = |address: &String| Target::connect(address, &args.access, args.skip_unsupported);
    let mut target = args.addr.as_ref().map(connect).transpose()?;
    let is_sharded = target.as_mut().is_some_and(|target| target.lanes()[0].slots.is_some());
    let source = || {
        let mut source = Source::new(&args.source)?;
        is_sharded.then(|| source.allow_kv(args.cut_over));
        Ok::<_, Error>(source)
    };
    if args.users {
        return users::run(args, source, target);
    }
    if let Some(path) = &args.file {
        return files::import(args, path, target);
    }
    if args.finish {
        return finish(target.ok_or_else(|| Error::fatal("--finish needs --addr"))?);
    }
    let source = source()?;
    if let Some(target) = &mut target {
        settings::warn_of_differences(&source, target)?;
    }
    match target {
        Some(mut target) if args.compare => compare::run(&source, &mut target),
        Some(target) if !args.dry_run => migrate(args, &source, target),
        target if args.scan => scan::dry_run(&source, target),
        target => follow::dry_run(&source, target),
    }
}

/// Imports from a live server.
fn migrate(args: &ImportArgs, source: &Source, mut target: Target) -> Result<(), Error> {
    // An importer that is running must not be stopped by a cutover that cannot work.
    let mut standby = args.cut_over.then(|| Standby::inspect(source, args.allow_failover)).transpose()?;
    if let Some(standby) = &mut standby {
        Plan::make(&mut standby.primaries, &mut target, &args.keep_setting)?;
    }

    let stopped = match (standby, args.scan) {
        (Some(standby), true) => return cutover::run(&mut Copier::new(args, source, target)?, args, source, standby),
        (Some(standby), false) => {
            let mut verified = Verified::new(Follower::new(args, source, target)?, source, !args.no_compare);
            return cutover::run(&mut verified, args, source, standby);
        }
        (None, true) => Copier::new(args, source, target)?.run().err(),
        (None, false) => Some(Follower::new(args, source, target)?.run()),
    };
    match stopped {
        Some(Error::TakenOver) => print_line(Error::TakenOver),
        Some(error) => return Err(Error::Fatal(midway(&error))),
        None => {}
    }
    Ok(())
}

fn finish(mut target: Target) -> Result<(), Error> {
    target.claim()?;
    let doubt = match &target.stage {
        Stage::None => return Err(Error::fatal("the cluster has no unfinished import")),
        stage if stage.is_loading() => ". It was interrupted while loading, so keys are missing or incomplete",
        Stage::Failed => {
            ". A command had failed, slots had moved, or a batch had reached only some shards, so keys may differ from those of Redis"
        }
        Stage::Copying { .. } => ". Keys were copied one by one, so some may be missing or out of date",
        _ => "",
    };
    let is_unshifted = matches!(&target.stage, Stage::Replicating(all) if all.clock_ms.is_some());
    target.finish(!is_unshifted && !matches!(target.stage, Stage::Copying { .. }))?;
    print_line(format_args!("the import has ended, and keys expire again{doubt}"));
    Ok(())
}

/// Repeats some work for as long as Redis cannot be reached.
fn reconnecting<T>(mut work: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
    let mut last_cause = String::new();
    loop {
        let cause = match work() {
            Err(Error::Temporary(cause)) => cause,
            done => return done,
        };
        if cause != last_cause {
            print_error(format_args!("{cause}; reconnecting"));
        }
        last_cause = cause;
        std::thread::sleep(RECONNECT_PAUSE);
    }
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// The name of a key or command for messages.
fn shown(name: &[u8]) -> String {
    const BYTES_MAX: usize = 100;
    let more = if name.len() > BYTES_MAX { "..." } else { "" };
    format!("\"{}{more}\"", name[..name.len().min(BYTES_MAX)].escape_ascii())
}
