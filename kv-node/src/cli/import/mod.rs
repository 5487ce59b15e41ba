//! `kv-node import`: moves the data of Redis into a running cluster.
//!
//! ```text
//! files: RDB, AOF -----+                   +-> keys as ops ----+
//!                      +-> load -> rewrite |                   +-> target: batches with a position
//! follow <- link <- Redis                  +-> commands -------+
//! ```

mod batch;
mod compare;
mod digest;
mod error;
mod files;
mod follow;
mod link;
mod load;
mod position;
mod rewrite;
mod sorter;
mod source;
mod target;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

use clap::{ArgGroup, Args};

use self::error::Error;
use self::position::Stage;
use self::source::{Source, SourceArgs};
use self::target::Target;
use super::remote::access::Access;
use super::{print_error, print_line};

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("input").required(true).args(["file", "from", "finish"]))]
pub(super) struct ImportArgs {
    /// RDB file, AOF file, or AOF directory with a manifest
    #[arg(value_name = "FILE|DIR")]
    file: Option<PathBuf>,
    /// Client address of any node, for example 127.0.0.1:7001, or a comma-separated list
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
    /// Report keys and commands that do not fit, and import the rest
    #[arg(long)]
    skip_unsupported: bool,
    /// Only compare all keys of Redis and the cluster. Exits with 1 if any differ
    #[arg(long, conflicts_with_all = ["file", "finish", "cut_over"])]
    compare: bool,
    /// Catch up, pause writes on Redis, compare both sides, and end the import
    #[arg(long, conflicts_with_all = ["file", "finish"])]
    cut_over: bool,
    /// Cut over without comparing, which shortens the pause
    #[arg(long, requires = "cut_over")]
    no_compare: bool,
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
    let target = args.addr.as_ref().map(connect).transpose()?;
    if let Some(path) = &args.file {
        return files::import(args, path, target);
    }
    match target {
        Some(target) if args.finish => finish(target),
        Some(mut target) if args.compare => compare::run(&Source::new(&args.source)?, &mut target),
        Some(target) if !args.dry_run => follow::run(args, &Source::new(&args.source)?, target),
        target => follow::dry_run(&Source::new(&args.source)?, target),
    }
}

fn finish(mut target: Target) -> Result<(), Error> {
    target.claim()?;
    let doubt = match target.stage {
        Stage::None => return Err(Error::fatal("the cluster has no unfinished import")),
        Stage::Loading => ". It was interrupted while loading, so keys are missing or incomplete",
        Stage::Failed => ". A command had failed, so keys may differ from those of Redis",
        Stage::Following { .. } | Stage::Releasing => "",
    };
    target.finish(true)?;
    print_line(format_args!("the import has ended, and keys expire again{doubt}"));
    Ok(())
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
