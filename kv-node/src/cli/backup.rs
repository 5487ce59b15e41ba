//! `kv-node backup`: writes the data of a running cluster to a file, and reads such files.

mod part_file;
mod rdb;
mod save;
mod shards;
mod summary;

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use kv_store::{BackupError, BackupSummary, backup};

use super::archive::{self, Depth};
use super::print_error;
use rdb::ConvertArgs;
use save::SaveArgs;
pub(super) use summary::{Utc, print_summary, to_json as summary_to_json};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(super) struct BackupArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    save: SaveArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Verify every byte of a backup or an archive, and show its contents. Exits with 1 if anything
    /// is corrupt, missing or undecided
    Verify(VerifyArgs),
    /// Show the contents of a backup or an archive without reading all of it
    Inspect(FileArgs),
    /// List the writes in an archive by time, key and kind
    Log(super::archive_log::LogArgs),
    /// Convert a backup to an RDB file for Redis or Valkey. Loads all of it into memory
    Convert(ConvertArgs),
}

#[derive(Debug, Args)]
struct VerifyArgs {
    #[command(flatten)]
    file: FileArgs,
    /// For an archive with undecided entries: a data directory of the archived cluster, of any age.
    /// It is only read
    #[arg(long, value_name = "DIR")]
    secret_from: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct FileArgs {
    /// Backup file written by `kv-node backup`, - for standard input, or an archive address as
    /// given to `kv-node serve --archive`
    #[arg(value_name = "FILE|ARCHIVE")]
    file: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &BackupArgs) -> ExitCode {
    let (file, read, depth): (_, fn(&Path) -> _, _) = match &args.action {
        None => return save::run(&args.save),
        Some(Action::Log(args)) => return super::archive_log::run(args),
        Some(Action::Convert(args)) => {
            let owned = args.clone();
            return save::report(&args.to, args.json, move || rdb::convert(&owned));
        }
        Some(Action::Verify(args)) => (&args.file, verify, Depth::Objects { secret_from: args.secret_from.as_deref() }),
        Some(Action::Inspect(file)) => (file, inspect, Depth::Names),
    };
    let shown = match archive::address_of(&file.file) {
        Ok(None) => None,
        Ok(Some(address)) => {
            Some(archive::show(&address, depth, file.json).map_err(|error| format!("{address}: {error}")))
        }
        Err(error) => Some(Err(error)),
    };
    if let Some(shown) = shown {
        let is_well = shown.unwrap_or_else(|error| {
            print_error(error);
            false
        });
        return if is_well { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    match read(&file.file) {
        Ok(summary) => {
            print_summary(&summary, file.json);
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_error(format_args!("{}: {error}", file.file.display()));
            ExitCode::FAILURE
        }
    }
}

fn verify(path: &Path) -> Result<BackupSummary, BackupError> {
    backup::verify(&mut *open(path)?)
}

fn inspect(path: &Path) -> Result<BackupSummary, BackupError> {
    // Standard input cannot be read from its end.
    if is_standard(path) {
        return verify(path);
    }
    match backup::inspect(&mut File::open(path)?) {
        // A file of `Replica::backup_to` has no summary.
        Err(BackupError::NotABackup) => verify(path),
        inspected => inspected,
    }
}

/// Opens a backup for reading: one of kv-node, or of a program that embeds the store.
pub(super) fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    let input: Box<dyn Read> =
        if is_standard(path) { Box::new(io::stdin().lock()) } else { Box::new(File::open(path)?) };
    kv_repl::ReplicatedStore::open_backup(input, &crate::node::replication::settings::KEPT)
}

/// Whether a path stands for standard input or output.
fn is_standard(path: &Path) -> bool {
    path.as_os_str() == "-"
}
