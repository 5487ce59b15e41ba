//! `kv-node backup log`: lists the writes in an archive, to find the target of a point-in-time
//! recovery.

use std::ffi::OsString;
use std::io::{self, BufWriter, Write as _};
use std::ops::RangeInclusive;
use std::process::ExitCode;

use clap::Args;
use kv_node_archive::{Address, History, HistoryId, Reader, Write, WriteKind};
use kv_node_util::glob;
use kv_node_util::text::show_key;
use kv_node_util::utc::Utc;
use kv_repl::BoxError;
use serde_json::json;

use super::archive::{S3Access, parse_moment};
use super::archive_choice::{Choice, HistoryArgs, short_name};
use super::backup::{Mismatch, SavedShard};
use super::remote::access::Access;
use super::{print_error, settings, shell};

/// The options that choose what is listed. A restore takes all others, except for `--json`.
const LISTING_FLAGS: [&str; 6] = ["--from-time", "--to-time", "--key", "--kind", "--history", "--history-of"];

#[derive(Debug, Args)]
pub(super) struct LogArgs {
    /// Read this archive. Give it as for `kv-node serve --archive`.
    #[arg(value_name = "ARCHIVE", value_parser = Address::parse)]
    archive: Address,
    /// List the writes from this time on. Give it as in "2026-05-01 12:00:00 UTC". This
    /// option also saves replaying older parts of the archive.
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    from_time: Option<u64>,
    /// List the writes up to this time.
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    to_time: Option<u64>,
    /// List only the keys that match this glob pattern. Writes to whole databases are listed too.
    #[arg(long, value_name = "PATTERN")]
    key: Option<String>,
    /// List only these kinds of writes.
    #[arg(long, value_name = "KIND,...", value_enum, value_delimiter = ',')]
    kind: Vec<WriteKind>,
    #[command(flatten)]
    history: HistoryArgs,
    /// Read the history of this shard. A sharded cluster needs this option.
    #[arg(long, value_name = "NUMBER")]
    shard: Option<u64>,
    /// Print one JSON object on each line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    s3: S3Access,
    #[command(flatten)]
    access: Access,
}

pub(super) fn run(args: &LogArgs) -> ExitCode {
    match list(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(format_args!("{}: {error}", args.archive));
            ExitCode::FAILURE
        }
    }
}

fn list(args: &LogArgs) -> Result<(), BoxError> {
    let reader = Reader::open(&args.s3.apply_to(args.archive.clone()))?;
    let times = args.from_time.unwrap_or(0)..=args.to_time.unwrap_or(u64::MAX);
    let overlaps = |run: &RangeInclusive<u64>| run.start() <= times.end() && run.end() >= times.start();
    let has_times = args.from_time.is_some() || args.to_time.is_some();
    let covers = |history: &History| has_times && history.times_ms().iter().any(overlaps);
    let name = args.history.name_of_shard(args.shard, &args.access)?;
    let choice = Choice { name: name.as_deref(), shard: args.shard, is_by_time: has_times };
    let (id, history) = choice.history(&reader, covers)?;
    let shard = match reader.slots_setting(id, &history) {
        Ok(setting) => SavedShard::of_setting(&setting),
        // A damaged object must not hide the writes. A restore checks the shard again.
        Err(_) if args.shard.is_none() => None,
        Err(error) => return Err(error.into()),
    };
    Mismatch::check(shard.as_ref(), args.shard)
        .map_err(|mismatch| mismatch.with_advice("run the command for each shard, with its number in --shard"))?;

    let restore = restore_command(std::env::args_os().collect(), args.history.history_of.as_deref(), id);
    let mut out = BufWriter::new(io::stdout().lock());
    let mut printed = Ok(());
    reader.writes(id, &history, times, &mut |write| {
        if printed.is_ok() && args.wants(write) {
            let undo = undo_command(&restore, write);
            printed = writeln!(out, "{}", if args.json { to_json(write, undo) } else { line(write, undo) });
        }
    })?;
    match printed.and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => return Err(error.into()),
        _ => {}
    }
    if let Some(others) = shard.and_then(|shard| shard.others_beside(&[])) {
        print_error(format_args!(
            "these are the writes of one shard. For the others, repeat this with --shard {others}"
        ));
    }
    if history.spans().len() > 1 || history.cut().is_some() {
        print_error("the archive has gaps, whose writes are not listed: see kv-node backup inspect");
    }
    Ok(())
}

impl LogArgs {
    fn wants(&self, write: &Write) -> bool {
        let keys = self.key.as_ref().zip(write.key.as_ref());
        (self.kind.is_empty() || self.kind.contains(&write.kind))
            && keys.is_none_or(|(pattern, key)| glob::matches(pattern.as_bytes(), key))
    }
}

/// The beginning of a command that copies keys of this history into its cluster. It has the
/// archive, the shard and the credentials of `words`, a command line of `backup log`.
fn restore_command(mut words: Vec<OsString>, cluster: Option<&str>, id: HistoryId) -> String {
    // The file of a node provides the address.
    let into = if settings::has_file(&words) { cluster } else { cluster.or(Some("ADDR")) };
    words.splice(1..3, ["restore".into()]);
    let mut words = shell::without_options(words, &LISTING_FLAGS);
    words.retain(|word| word != "--json" && word != "--");
    words.extend(["--history".into(), short_name(id).into()]);
    words.extend(into.into_iter().flat_map(|address| ["--into".into(), address.into()]));
    shell::join(words)
}

/// The command that brings back what a flush has removed. Keys of other databases may have been
/// deleted on purpose since, so it leaves those alone.
fn undo_command(restore: &str, write: &Write) -> Option<String> {
    if write.kind != WriteKind::Flush {
        return None;
    }
    let database = write.database.map_or_else(|| "all".to_owned(), |database| database.to_string());
    Some(format!("{restore} --to-index {} --database {database}", write.at.index.get() - 1))
}

fn line(Write { at, kind, database, key, expires_ms }: &Write, undo: Option<String>) -> String {
    let database = database.map_or_else(|| "all databases".to_owned(), |database| format!("db{database}"));
    let key = key.as_ref().map(|key| format!("  {}", show_key(key))).unwrap_or_default();
    let expiry = expires_ms.map(|ms| format!("  expires {}", Utc(ms))).unwrap_or_default();
    let undo = undo.map(|command| format!("\n    undo: {command}")).unwrap_or_default();
    format!("{}  {}  {:6}  {database}{key}{expiry}{undo}", at.index, Utc(at.clock_ms), kind.name())
}

fn to_json(Write { at, kind, database, key, expires_ms }: &Write, undo: Option<String>) -> String {
    let mut write = json!({
        "index": at.index.get(),
        "clock_ms": at.clock_ms,
        "kind": kind.name(),
        "database": database.map(|database| database.get()),
        "key": key.as_deref().map(String::from_utf8_lossy),
    });
    if let Some(expires_ms) = *expires_ms {
        write["expires_ms"] = expires_ms.into();
    }
    if let Some(command) = undo {
        write["undo"] = command.into();
    }
    write.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_undo_has_the_archive_the_shard_and_the_credentials_of_the_listing() {
        let id = HistoryId::parse(&format!("{}/2", "ab".repeat(32))).unwrap();
        for (options, cluster, expected) in [
            ("/a --kind flush --json", None, "/a --history abababababab/2 --into ADDR"),
            ("--config=f --shard 2 --history=ab", None, "--config=f --shard 2 --history abababababab/2"),
            ("/a --history-of h:1 --user u", Some("h:1"), "/a --user u --history abababababab/2 --into h:1"),
        ] {
            let words = format!("kv-node backup log {options}").split(' ').map(OsString::from).collect();
            assert_eq!(restore_command(words, cluster, id), format!("kv-node restore {expected}"));
        }
    }
}
