//! Makes a backup of a running cluster.
//!
//! The node sends the bytes of the file, piece by piece. Each is written, and verified as it would
//! be when the file is read. So a backup that was made is one that can be restored.

use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use std::{fs, thread};

use bytes::{Buf, Bytes};
use clap::Args;
use kv_node_resp::Frame;
use kv_server::unstable::status::shard::ShardStatus;
use kv_store::backup::BackupError;
use rustix::process::nice;
use thiserror::Error;
use tokio::signal::unix::{SignalKind, signal};

use super::contents::{Contents, read_shard};
use super::part_file::{PartFile, part_path};
use super::rdb::{self, RdbFormat, RdbSummary};
use super::saved_shard::{Mismatch, SavedShard};
use super::{directory_report, is_standard, shards};
use crate::cli::remote::access::Access;
use crate::cli::remote::client::{Client, ClientError};
use crate::cli::remote::shards::ShardError;
use crate::cli::serve::drop_in::Switch;
use crate::cli::settings::units::some_bytes;
use crate::cli::{addresses, print_error, print_line};

/// How long a reply may take. It is longer than a node looks for a leader.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(60);
/// A backup gets a tenth of the time of another thread that wants the same processor.
const BACKGROUND_NICE: i32 = 10;
/// A node ends a backup that is not read for a minute.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Time between two reports of progress.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// What each key takes in the file besides its name and value.
const PAIR_BYTES: u64 = 36;
/// Refusals of nodes that have a state, and cannot know whether it is the latest.
const OLD_STATE_LEFT: [&str; 3] = ["CLUSTERDOWN no leader", "LOADING this node is still catching up", "MISCONF "];
const SAVE_ALL_SHARDS: &str = "which needs a file for each shard, give --to a new directory, and no --stale";
const CONVERT_ALL_SHARDS: &str = "save it into a directory without --format, and run kv-node backup convert on that";

#[derive(Clone, Debug, Args)]
pub(super) struct SaveArgs {
    /// Connect to the node at this client address. Any node of the cluster will do, such as
    /// 127.0.0.1:7001.
    #[arg(long, value_name = "ADDR", required = true)]
    addr: Option<String>,
    /// Write the backup to this file. It appears only once it is complete. Use - for standard
    /// output. For a sharded cluster, it is a directory with a file for each shard.
    #[arg(long, value_name = "FILE|DIR", required = true)]
    to: Option<PathBuf>,
    /// Save only this shard, into a file. By default, all shards are saved.
    #[arg(long, value_name = "NUMBER")]
    shard: Option<u64>,
    /// Write a directory even if one shard has all slots. So --to stays a directory when the
    /// cluster grows.
    #[arg(long, conflicts_with_all = ["stale", "format", "shard"])]
    all_shards: bool,
    /// Save the users with their password hashes. This is the default, and needs the permission for
    /// ACL LIST. An RDB file never has users.
    #[arg(long, switch = ())]
    with_users: Option<bool>,
    /// Also write the users to this file, as ACL LIST shows them.
    #[arg(long, value_name = "FILE")]
    pub(super) users_to: Option<PathBuf>,
    /// Write an RDB file for Redis or Valkey. By default, the file is a backup for `kv-node
    /// restore`.
    #[arg(long, value_enum)]
    format: Option<RdbFormat>,
    /// Overwrite the file if it exists.
    #[arg(long)]
    pub(super) force: bool,
    /// Back up this node's local state, which may be stale. This works without a quorum.
    #[arg(long)]
    stale: bool,
    /// Throttle the backup to this rate, such as 20mb. This limits its impact on clients. By
    /// default, there is no limit.
    #[arg(long, value_name = "BYTES", value_parser = some_bytes)]
    bytes_per_second: Option<u64>,
    /// Print the result as JSON.
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) access: Access,
}

/// What was written.
pub(super) enum Saved {
    Backup(Contents),
    Rdb(RdbSummary),
    /// A directory with these shards.
    Shards(Vec<(u64, Contents)>),
}

#[derive(Debug, Error)]
pub(super) enum SaveError {
    #[error("{0}")]
    Client(#[from] ClientError),
    #[error(
        "{address} runs a release whose backups have no users: upgrade it, or add --with-users=no and save the users \
         with --users-to"
    )]
    NoUsers { address: String },
    #[error("{0}. To leave the users out, give --with-users=no, and no --users-to")]
    UsersDenied(ClientError),
    #[error("{0}. To back up this node's local state, add --stale")]
    NoLeader(ClientError),
    #[error("cannot write {path}: {source}", path = path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("the node sent an invalid backup: {0}")]
    Invalid(#[from] BackupError),
    #[error("the RDB file has a wrong checksum")]
    InvalidRdb,
    #[error("{path}: {source}", path = path.display())]
    Read { path: PathBuf, source: BackupError },
    #[error("{0}")]
    Shards(String),
    #[error("{0}")]
    Fleet(#[from] ShardError),
    #[error("{0}")]
    Mismatch(#[from] Mismatch),
}

pub(super) type Outcome = Result<Saved, SaveError>;

pub(super) fn run(args: &SaveArgs) -> ExitCode {
    let (Some(addr), Some(to)) = (args.addr.clone(), args.to.clone()) else { unreachable!("both are required") };
    if args.users_to.as_deref().is_some_and(|users| is_standard(users) || resolved(users) == resolved(&to)) {
        print_error("no backup was written: --users-to needs a file of its own, not - or the file of --to");
        return ExitCode::FAILURE;
    }
    if args.format.is_some() && args.with_users == Some(true) {
        print_error("no backup was written: an RDB file cannot hold users. Use --users-to in place of --with-users");
        return ExitCode::FAILURE;
    }
    let owned = args.clone();
    let path = to.clone();
    let status = report(&to, args.json, move || save(&owned, addresses::choose(&addr, &owned.access), &path));
    // It is left if a signal has come.
    let _ = args.users_to.as_deref().map(|path| fs::remove_file(part_path(path)));
    status
}

/// Saves the whole cluster, or the shard of `--shard`. The first chunk of a backup tells whether
/// the node has that, so an unsharded cluster needs no further request or permission.
fn save(args: &SaveArgs, addr: &str, to: &Path) -> Outcome {
    let may_be_directory = args.shard.is_none() && !args.stale && args.format.is_none() && !is_standard(to);
    if args.all_shards || may_be_directory && to.is_dir() {
        return shards::save(args, addr, to);
    }

    match save_file(args, addr, to) {
        Err(SaveError::Mismatch(Mismatch::Part(_))) if may_be_directory && !to.exists() => shards::save(args, addr, to),
        Err(SaveError::Mismatch(Mismatch::OtherShard { asked, .. })) => {
            save_file(args, &addresses::of_shard(addr, asked, &args.access)?, to)
        }
        Err(SaveError::Mismatch(mismatch)) => {
            let for_whole = if args.format.is_some() { CONVERT_ALL_SHARDS } else { SAVE_ALL_SHARDS };
            Err(SaveError::Shards(mismatch.with_advice(for_whole)))
        }
        saved => saved,
    }
}

fn save_file(args: &SaveArgs, addr: &str, to: &Path) -> Outcome {
    let publish_users = args.users_to.as_deref().map(|path| save_users(args, addr, path)).transpose()?;
    let saved = write_to(to, args.force, |out| receive(addr, args.shard, args, out, to))?;
    publish_users.map_or(Ok(()), |publish| publish()).map(|()| saved)
}

/// One spelling of the path of a file that need not exist.
pub(super) fn resolved(path: &Path) -> PathBuf {
    let resolve = || Some(Path::new(".").join(path.parent()?).canonicalize().ok()?.join(path.file_name()?));
    resolve().unwrap_or_else(|| path.to_owned())
}

/// Runs `save`, which writes the file `to`, and prints the result.
pub(super) fn report(to: &Path, as_json: bool, save: impl FnOnce() -> Outcome + Send + 'static) -> ExitCode {
    let saved = match until_interrupted(save) {
        Ok(Some(saved)) => saved,
        Ok(None) => {
            // This process ends before the thread could make another.
            let _ = fs::remove_file(part_path(to));
            print_error("interrupted: no backup was written");
            return ExitCode::FAILURE;
        }
        Err(error) => {
            print_error(error);
            return ExitCode::FAILURE;
        }
    };
    let text = match &saved {
        Ok(Saved::Backup(contents)) => contents.text(as_json),
        Ok(Saved::Rdb(summary)) => summary.text(as_json),
        Ok(Saved::Shards(all)) => {
            directory_report::print(all, &[], as_json);
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            print_error(format_args!("no backup was written: {error}"));
            return ExitCode::FAILURE;
        }
    };
    if is_standard(to) {
        // Standard output has the backup itself.
        let _ = writeln!(io::stderr().lock(), "{text}");
    } else {
        print_line(text);
    }
    ExitCode::SUCCESS
}

/// Makes the backup on a thread. Returns `None` if a signal comes before it is done.
fn until_interrupted(save: impl FnOnce() -> Outcome + Send + 'static) -> io::Result<Option<Outcome>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ended = runtime.block_on(async {
        let [mut one, mut two, mut three] =
            [signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?];
        let saving = tokio::task::spawn_blocking(move || {
            // If a node shares this machine, its clients go first. It works without that, too.
            let _ = nice(BACKGROUND_NICE);
            save()
        });
        tokio::select! {
            saved = saving => Ok(Some(saved?)),
            _ = one.recv() => Ok(None),
            _ = two.recv() => Ok(None),
            _ = three.recv() => Ok(None),
        }
    });
    runtime.shutdown_background();
    ended
}

/// Lets `write` make the file `to`, which appears only if it succeeds.
pub(super) fn write_to(to: &Path, replaces: bool, write: impl FnOnce(&mut dyn Write) -> Outcome) -> Outcome {
    let failed = |source| SaveError::Write { path: to.to_owned(), source };
    if is_standard(to) {
        return write(&mut io::stdout().lock());
    }
    let mut file = PartFile::create(to, replaces).map_err(failed)?;
    let saved = write(&mut file)?;
    file.publish().map_err(failed)?;
    Ok(saved)
}

/// Writes the file of the users. Returns what publishes it, once the backup is complete.
pub(super) fn save_users(
    args: &SaveArgs,
    addr: &str,
    to: &Path,
) -> Result<impl FnOnce() -> Result<(), SaveError>, SaveError> {
    let failed = |source| SaveError::Write { path: to.to_owned(), source };
    let mut client = Client::connect_with(addr, ANSWER_TIME_MAX, &args.access)?;
    let users = crate::cli::restore::users::fetch(&mut client).map_err(|error| match error {
        ClientError::Refused { ref text, .. } if text.starts_with("NOPERM ") => SaveError::UsersDenied(error),
        error => error.into(),
    })?;
    let mut file = PartFile::create(to, args.force).map_err(failed)?;
    file.write_all(&users).map_err(failed)?;
    Ok(move || file.publish().map_err(failed))
}

/// Copies a backup from the node to `out`, which is the file `to`, and verifies it. It writes
/// nothing unless the node has the shard `asked`, or without one the whole cluster.
pub(super) fn receive(addr: &str, asked: Option<u64>, args: &SaveArgs, out: &mut dyn Write, to: &Path) -> Outcome {
    let mut client = Client::connect_with(addr, ANSWER_TIME_MAX, &args.access)?;
    // An RDB file does not say which shard it comes from.
    let shard = if args.format.is_some() { ask_for_shard(&mut client, args)? } else { None };
    let form = match args.format {
        Some(format) => Form::Rdb(format),
        None if args.with_users == Some(false) => Form::WithoutUsers,
        None => Form::WithUsers,
    };
    let fields = begin(&mut client, args, form)?;
    let first = first_chunk(&mut client)?;
    let shard = if args.format.is_some() { shard } else { read_shard(&mut &first[..])? };
    Mismatch::check(shard.as_ref(), asked)?;
    out.write_all(&first).map_err(|source| SaveError::Write { path: to.to_owned(), source })?;

    let expected_bytes = field(&fields, "bytes") + field(&fields, "keys") * PAIR_BYTES;
    let progress = Progress {
        expected_bytes,
        bytes: first.len() as u64,
        reported: Instant::now(),
        is_shown: io::stderr().is_terminal(),
    };
    let rate = Rate { started: Instant::now(), bytes_per_second: args.bytes_per_second };
    let mut transfer = Transfer { client, piece: first, has_ended: false, out, failure: None, progress, rate };
    let verified = match args.format {
        None => Contents::verify_stream(&mut transfer).map(Saved::Backup).map_err(SaveError::from),
        Some(_) => rdb::verify(&mut transfer, field(&fields, "index"), shard).map(Saved::Rdb),
    };
    transfer.progress.end();
    match (verified, transfer.failure) {
        (_, Some(Failure::Node(error))) => Err(error.into()),
        (_, Some(Failure::Out(source))) => Err(SaveError::Write { path: to.to_owned(), source }),
        (verified, None) => verified,
    }
}

/// What a node is asked for.
#[derive(Clone, Copy)]
enum Form {
    WithoutUsers,
    WithUsers,
    Rdb(RdbFormat),
}

/// Begins a backup, which ends any earlier one of this connection.
fn begin(client: &mut Client, args: &SaveArgs, form: Form) -> Result<Frame, SaveError> {
    let option = match form {
        Form::WithoutUsers => None,
        Form::WithUsers => Some("WITHUSERS"),
        Form::Rdb(format) => Some(format.option()),
    };
    let request = [Some("KV.BACKUP"), args.stale.then_some("STALE"), option];
    client.call(&request.into_iter().flatten().collect::<Vec<_>>()).map_err(|error| match error {
        // Release 0.1.6 does not know `WITHUSERS`.
        ClientError::Refused { address, text } if text == "ERR syntax error" && matches!(form, Form::WithUsers) => {
            SaveError::NoUsers { address }
        }
        ClientError::Refused { ref text, .. } if OLD_STATE_LEFT.iter().any(|start| text.starts_with(start)) => {
            SaveError::NoLeader(error)
        }
        error => error.into(),
    })
}

/// The shard of a node; `None` if its cluster is not sharded.
fn ask_for_shard(client: &mut Client, args: &SaveArgs) -> Result<Option<SavedShard>, SaveError> {
    let status = match client.call(&["KV.SHARD", "STATUS"]) {
        Ok(Frame::Bulk(json)) => ShardStatus::from_json(&json),
        Err(ClientError::Refused { text, .. }) if text.starts_with("ERR ") => return Ok(None),
        Ok(_) | Err(ClientError::Refused { .. }) => None,
        Err(error) => return Err(error.into()),
    };
    if let Some(ownership) = status.and_then(|status| status.ownership) {
        return Ok(Some(SavedShard::new(ownership)));
    }
    // The user may have permission only for backups. The first chunk of one has the answer too.
    begin(client, args, Form::WithoutUsers)?;
    Ok(read_shard(&mut &first_chunk(client)?[..])?)
}

/// The first chunk of a backup that has begun. Unless that is an RDB file, it has all settings.
fn first_chunk(client: &mut Client) -> Result<Bytes, ClientError> {
    match client.call(&["KV.BACKUPNEXT"])? {
        Frame::Bulk(chunk) => Ok(chunk),
        _ => Err(client.nonsense("not a backup chunk")),
    }
}

/// A number in the reply to `KV.BACKUP`. It is only shown.
fn field(reply: &Frame, name: &str) -> u64 {
    let Frame::Array(fields) = reply else { return 0 };
    let (pairs, _) = fields.as_chunks::<2>();
    let value = pairs.iter().find_map(|pair| match pair {
        [Frame::Bulk(key), Frame::Integer(value)] if key == name => u64::try_from(*value).ok(),
        _ => None,
    });
    value.unwrap_or(0)
}

/// The bytes of a backup that a node sends. What is read from here has been written to `out`.
struct Transfer<'a> {
    client: Client,
    piece: Bytes,
    has_ended: bool,
    out: &'a mut dyn Write,
    /// Why reading failed.
    failure: Option<Failure>,
    progress: Progress,
    rate: Rate,
}

enum Failure {
    Node(ClientError),
    Out(io::Error),
}

impl Transfer<'_> {
    /// The next piece, which is empty at the end.
    fn next_piece(&mut self) -> Result<Bytes, Failure> {
        match self.client.call(&["KV.BACKUPNEXT"]).map_err(Failure::Node)? {
            Frame::Bulk(piece) => {
                self.out.write_all(&piece).map_err(Failure::Out)?;
                self.progress.add(piece.len());
                thread::sleep(self.rate.pause(self.progress.bytes, self.rate.started.elapsed()));
                Ok(piece)
            }
            Frame::Null => {
                self.out.flush().map_err(Failure::Out)?;
                self.has_ended = true;
                Ok(Bytes::new())
            }
            _ => Err(Failure::Node(self.client.nonsense("not a backup chunk"))),
        }
    }
}

impl Read for Transfer<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.piece.is_empty() && !self.has_ended {
            self.piece = self.next_piece().map_err(|failure| {
                self.failure = Some(failure);
                io::Error::other("the transfer failed")
            })?;
        }
        let count = buffer.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

/// Limits how much is copied in a second.
struct Rate {
    started: Instant,
    bytes_per_second: Option<u64>,
}

impl Rate {
    /// How long to wait when so many bytes were copied in this time.
    fn pause(&self, bytes: u64, elapsed: Duration) -> Duration {
        let Some(bytes_per_second) = self.bytes_per_second else { return Duration::ZERO };
        let due = Duration::try_from_secs_f64(bytes as f64 / bytes_per_second as f64).unwrap_or(Duration::MAX);
        due.saturating_sub(elapsed).min(PAUSE_MAX)
    }
}

/// Shows on a terminal how much has been copied.
struct Progress {
    /// The length of the file, or a little more.
    expected_bytes: u64,
    bytes: u64,
    reported: Instant,
    is_shown: bool,
}

impl Progress {
    fn add(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        if self.is_shown && self.reported.elapsed() >= REPORT_INTERVAL {
            let percent = (100 * self.bytes).checked_div(self.expected_bytes).unwrap_or(0).min(100);
            let _ = write!(io::stderr().lock(), "\r{percent:3} %, {} MiB", self.bytes >> 20);
            self.reported = Instant::now();
        }
    }

    /// Removes the line.
    fn end(&self) {
        if self.is_shown {
            let _ = write!(io::stderr().lock(), "\r\x1b[K");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_waits_until_it_is_not_too_fast() {
        let pause = |bytes_per_second, bytes, elapsed_ms| {
            let rate = Rate { started: Instant::now(), bytes_per_second };
            rate.pause(bytes, Duration::from_millis(elapsed_ms)).as_millis()
        };
        assert_eq!(pause(Some(1000), 500, 200), 300);
        assert_eq!(pause(Some(1000), 500, 501), 0);
        assert_eq!(pause(None, u64::MAX, 0), 0);
        assert_eq!(pause(Some(1), u64::MAX, 0), PAUSE_MAX.as_millis(), "the node must not give up");
    }
}
