//! `kv-node backup`: writes the data of a running cluster to a file, and reads such files.

mod contents;
mod directory;
mod directory_report;
mod part_file;
mod rdb;
mod save;
mod saved_shard;
mod saved_users;
mod shards;
mod summary;

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use kv_repl::unstable::ReplicatedStoreExt;
use kv_server::unstable::auth::users;
use kv_server::unstable::replication::settings::KEPT;
use kv_store::backup::BackupError;

use super::archive::{self, Depth, S3Access};
use super::{print_error, print_line};
pub(super) use contents::Contents;
pub(super) use directory::ShardFiles;
use rdb::ConvertArgs;
use save::SaveArgs;
pub(super) use saved_shard::{Mismatch, SavedShard};
pub(super) use saved_users::SavedUsers;

/// How to get the whole cluster in place of the file of one shard.
pub(super) const USE_DIRECTORY: &str = "use the directory that kv-node backup writes";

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
    /// Verify every byte of a backup or an archive. The command also shows the contents. It exits
    /// with 1 if anything is corrupt, missing or undecided.
    Verify(VerifyArgs),
    /// Show the contents of a backup or an archive without reading it all.
    Inspect(FileArgs),
    /// List the writes in an archive by time, key and kind.
    Log(Box<super::archive_log::LogArgs>),
    /// Convert a backup to an RDB file for Redis or Valkey. The command loads the backup into
    /// memory, one shard at a time.
    Convert(ConvertArgs),
}

#[derive(Debug, Args)]
struct VerifyArgs {
    #[command(flatten)]
    file: FileArgs,
    /// Verify only this shard. Without this option, the command fails if a shard is missing.
    #[arg(long, value_name = "NUMBER")]
    shard: Option<u64>,
    /// Decide an archive's undecided entries with this directory. It is a data directory of the
    /// archived cluster, of any age, and is only read.
    #[arg(long, value_name = "DIR")]
    secret_from: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct FileArgs {
    /// Read this backup or archive. It is a file that `kv-node backup` has written, - for standard
    /// input, the directory of a sharded cluster, or an archive as given to `kv-node serve
    /// --archive`.
    #[arg(value_name = "FILE|DIR|ARCHIVE")]
    file: PathBuf,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    s3: S3Access,
}

pub(super) fn run(args: &BackupArgs) -> ExitCode {
    let (file, read, depth): (_, fn(&Path) -> _, _) = match &args.action {
        None => return save::run(&args.save),
        Some(Action::Log(args)) => return super::archive_log::run(args),
        Some(Action::Convert(args)) => {
            let owned = args.clone();
            return save::report(&args.to, args.json, move || rdb::convert(&owned));
        }
        Some(Action::Verify(args)) => (
            &args.file,
            Contents::verify,
            Depth::Objects { secret_from: args.secret_from.as_deref(), shard: args.shard },
        ),
        Some(Action::Inspect(file)) => (file, Contents::inspect, Depth::Names),
    };
    let is_well = show(file, read, depth).unwrap_or_else(|error| {
        print_error(error);
        false
    });
    if is_well { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Shows a file, a directory of shards or an archive. Returns whether all is well.
fn show(args: &FileArgs, read: fn(&Path) -> Result<Contents, BackupError>, depth: Depth<'_>) -> Result<bool, String> {
    if let Some(all) = ShardFiles::open(&args.file)? {
        return match depth.shard() {
            Some(shard) => show_file(&all.choose(Some(shard))?.path, read, depth, args.json),
            None => Ok(directory_report::show(&all, read, args.json)),
        };
    }
    if let Some(address) = archive::address_of(&args.file, &args.s3)? {
        return archive::show(&address, depth, args.json).map_err(|error| format!("{address}: {error}"));
    }
    show_file(&args.file, read, depth, args.json)
}

fn show_file(
    path: &Path,
    read: fn(&Path) -> Result<Contents, BackupError>,
    depth: Depth<'_>,
    as_json: bool,
) -> Result<bool, String> {
    let contents = read(path).map_err(|error| format!("{}: {error}", path.display()))?;
    print_line(contents.text(as_json));
    if let Depth::Objects { shard, .. } = depth {
        Mismatch::check_file(path, contents.shard.as_ref(), shard)
            .map_err(|mismatch| mismatch.with_advice(USE_DIRECTORY))?;
    }
    Ok(true)
}

/// Opens a backup for reading: one of kv-node, or of a program that embeds the store.
pub(super) fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    let input: Box<dyn Read> =
        if is_standard(path) { Box::new(io::stdin().lock()) } else { Box::new(File::open(path)?) };
    kv_repl::ReplicatedStore::open_backup(input, &[&KEPT[..], &[users::SETTING]].concat())
}

/// Whether a path stands for standard input or output.
fn is_standard(path: &Path) -> bool {
    path.as_os_str() == "-"
}
