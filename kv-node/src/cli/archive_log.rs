//! `kv-node backup log`: lists the writes in an archive, to find the target of a point-in-time
//! recovery.

use std::io::{self, BufWriter, Write as _};
use std::process::ExitCode;

use clap::Args;
use kv_node_archive::{Address, History, Reader, Span, Write, WriteKind};
use kv_node_util::glob;
use kv_node_util::utc::Utc;
use kv_repl::BoxError;
use serde_json::json;

use super::archive::{S3Access, parse_moment};
use super::archive_choice::{Choice, HistoryArgs};
use super::backup::SavedShard;
use super::print_error;
use super::remote::access::Access;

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
    /// Read the history of this shard. It is needed if several shards share the archive.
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
    let overlaps = |span: &Span| span.from.clock_ms <= *times.end() && span.to.clock_ms >= *times.start();
    let has_times = args.from_time.is_some() || args.to_time.is_some();
    let covers = |history: &History| has_times && history.spans().iter().any(overlaps);
    let name = args.history.name(&args.access)?;
    let choice = Choice { name: name.as_deref(), shard: args.shard, is_by_time: has_times };
    let (id, history) = choice.history(&reader, covers)?;
    if let Some(wanted) = args.shard {
        let found = SavedShard::of_setting(&reader.slots_setting(id, &history)?).map_or(1, |shard| shard.number());
        if found != wanted {
            return Err(format!("it has no history of shard {wanted}").into());
        }
    }

    let mut out = BufWriter::new(io::stdout().lock());
    let mut printed = Ok(());
    reader.writes(id, &history, times, &mut |write| {
        if printed.is_ok() && args.wants(write) {
            printed = writeln!(out, "{}", if args.json { to_json(write) } else { line(write) });
        }
    })?;
    match printed.and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => return Err(error.into()),
        _ => {}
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

fn line(Write { at, kind, database, key }: &Write) -> String {
    let database = database.map_or_else(|| "all databases".to_owned(), |database| format!("db{database}"));
    let key = key.as_ref().map(|key| format!("  {}", key.escape_ascii())).unwrap_or_default();
    format!("{}  {}  {:6}  {database}{key}", at.index, Utc(at.clock_ms), kind.name())
}

fn to_json(Write { at, kind, database, key }: &Write) -> String {
    let write = json!({
        "index": at.index.get(),
        "clock_ms": at.clock_ms,
        "kind": kind.name(),
        "database": database.map(|database| database.get()),
        "key": key.as_deref().map(String::from_utf8_lossy),
    });
    write.to_string()
}
