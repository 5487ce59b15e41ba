//! Archives on the command line: the options of `kv-node serve`, and what `kv-node backup` and
//! `kv-node restore` do with the address of an archive.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chrono::{DateTime, Local, NaiveDateTime, Offset, TimeZone};
use clap::Args;
use kv_node_archive::{Address, ArchiveOptions, Hints, History, HistoryId, Point, Reader, Span, Undecided, Verified};
use kv_node_util::hex::hex;
use kv_repl::unstable::ReplicaExt;
use kv_repl::{BoxError, Replica};
use kv_server::unstable::replication::empty_start::Policy;
use kv_store::{Index, Store};
use serde_json::{Value, json};

use super::backup::SavedShard;
use super::serve::drop_in::Switch;
use super::settings::units::time;
use super::{print_error, print_line};

/// Old objects may be removed while an archive is listed. Then something seems to be missing, and
/// it is listed again, at most so many times.
const LISTED_AGAIN_MAX: usize = 3;

/// How many undecided entries are printed. JSON has all of them.
const UNDECIDED_SHOWN_MAX: usize = 100;
/// What undecided entries are, and how to decide them.
pub(super) const ABOUT_UNDECIDED: &str = "An older release wrote these entries for transactions or scripts that read \
    the whole keyspace, and the archive does not record whether they were applied. Later writes may depend on them. \
    To decide them, add --secret-from with a data directory of that cluster, of any age";

#[derive(Debug, Args)]
pub(super) struct ArchiveArgs {
    /// Archive all writes in this place. It is a directory that all nodes share, or
    /// s3://BUCKET/PREFIX. Set it on every node of every shard.
    #[arg(long, value_name = "ADDRESS", value_parser = Address::parse)]
    archive: Option<Address>,
    /// Upload each write to the archive within this time.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = time)]
    archive_interval: Duration,
    /// Put a full copy of the data into the archive this often. A restore starts from the last full
    /// copy before its target.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = time)]
    archive_copy_interval: Duration,
    /// Keep the states of this period, such as 7d. Objects that only older states need are deleted.
    /// By default, nothing is deleted.
    #[arg(long, value_name = "TIME", value_parser = time)]
    archive_keep: Option<Duration>,
    /// Serve no client if the cluster begins empty although its archive has earlier data. Then
    /// restore that data, or run `kv-node start-empty`. This applies only at bootstrap, which then
    /// waits until the archive can be read. With --hold-empty-start=no, such a cluster serves.
    #[arg(long, switch = (), default_value = "true", action = clap::ArgAction::Set)]
    hold_empty_start: bool,
    #[command(flatten)]
    s3: S3Access,
}

#[derive(Debug, Args)]
pub(super) struct S3Access {
    /// Read the settings of S3 from this file. It has lines such as AWS_REGION=eu-central-1, which
    /// replace all AWS_ variables of the environment.
    #[arg(long, value_name = "FILE")]
    archive_env_file: Option<PathBuf>,
}

impl S3Access {
    pub(super) fn apply_to(&self, address: Address) -> Address {
        address.with_env_file(self.archive_env_file.clone())
    }

    pub(super) fn env_file(&self) -> Option<&Path> {
        self.archive_env_file.as_deref()
    }
}

impl ArchiveArgs {
    /// `None` without an archive.
    pub(super) fn empty_start(&self) -> Option<Policy> {
        self.archive.as_ref().map(|_| if self.hold_empty_start { Policy::Hold } else { Policy::Warn })
    }

    pub(super) fn env_file(&self) -> Option<&Path> {
        self.s3.archive_env_file.as_deref()
    }

    pub(super) fn options(&self) -> Option<ArchiveOptions> {
        Some(ArchiveOptions {
            address: self.s3.apply_to(self.archive.clone()?),
            interval: self.archive_interval,
            copy_interval: self.archive_copy_interval,
            keep: self.archive_keep,
        })
    }
}

/// The archive that a path of a backup stands for; `None` if it is a file.
pub(super) fn address_of(path: &Path, s3: &S3Access) -> Result<Option<Address>, String> {
    match path.to_str().filter(|text| text.contains("://")) {
        Some(text) => Ok(Some(s3.apply_to(Address::parse(text)?))),
        None => Ok(path.is_dir().then(|| Address::Directory(path.to_owned()))),
    }
}

/// Whether every state between the first and the last entry can be restored.
fn is_whole(history: &History) -> bool {
    history.spans().len() == 1 && history.cut().is_none()
}

/// The secret of the cluster of a history, from one of its data directories.
pub(super) fn read_secret(dir: &Path, id: HistoryId) -> Result<[u8; 32], String> {
    Replica::<Store>::read_secret(dir, id.cluster).map_err(|error| format!("--secret-from {}: {error}", dir.display()))
}

/// How much of an archive is read.
#[derive(Clone, Copy)]
pub(super) enum Depth<'a> {
    Names,
    /// Every object. The directory has the secret of one of the clusters.
    Objects {
        secret_from: Option<&'a Path>,
        /// Without this, no shard may be missing.
        shard: Option<u64>,
    },
}

impl Depth<'_> {
    /// The only shard that is read.
    pub(super) fn shard(self) -> Option<u64> {
        match self {
            Depth::Names => None,
            Depth::Objects { shard, .. } => shard,
        }
    }
}

/// Shows what can be restored. Returns whether all is well.
pub(super) fn show(address: &Address, depth: Depth<'_>, as_json: bool) -> Result<bool, BoxError> {
    let reader = Reader::open(address)?;
    let mut is_well = true;
    let mut shown = Vec::new();
    let mut histories = reader.histories()?;
    for _ in 0..LISTED_AGAIN_MAX {
        let broken: BTreeSet<[u8; 32]> =
            histories.iter().filter(|(_, history)| !is_whole(history)).map(|(id, _)| id.cluster).collect();
        for cluster in broken {
            histories.retain(|id, _| id.cluster != cluster);
            histories.extend(reader.histories_of(&hex(&cluster))?);
        }
    }
    if let Some(wanted) = depth.shard() {
        let number = |setting: &[u8]| SavedShard::of_setting(setting).map_or(1, |shard| shard.number());
        // A history that does not tell its shard is damaged, and may be the wanted one.
        histories.retain(|id, history| reader.slots_setting(*id, history).ok().is_none_or(|it| number(&it) == wanted));
    }
    let mut ends = Vec::new();
    let secrets: Vec<Result<[u8; 32], String>> = match depth {
        Depth::Objects { secret_from: Some(dir), .. } => histories.keys().map(|id| read_secret(dir, *id)).collect(),
        _ => Vec::new(),
    };
    if let Some(Err(error)) = secrets.first().filter(|_| secrets.iter().all(Result::is_err)) {
        return Err(error.clone().into());
    }
    for (number, (id, history)) in histories.iter().enumerate() {
        let hints = Hints { secret: secrets.get(number).and_then(|secret| secret.clone().ok()), ..Hints::default() };
        let verified = match depth {
            Depth::Names => None,
            Depth::Objects { .. } => Some(reader.verify(*id, history, &hints)?),
        };
        let spans = history.spans();
        is_well &= is_whole(history) && verified.as_ref().is_none_or(Verified::is_well);
        let shard = read_shard(&reader, *id, history);
        ends.extend(spans.last().map(|span| (span.to.clock_ms, shard.clone())));
        if as_json {
            let mut json = to_json(*id, history, &spans, &verified.unwrap_or_default());
            if let Some(shard) = shard {
                shard.add_to(&mut json);
            }
            shown.push(json);
        } else {
            print(*id, history, &spans, shard.as_ref());
            verified.iter().for_each(print_verified);
        }
    }
    if as_json {
        print_line(json!({ "histories": shown }));
    } else if histories.is_empty() {
        print_error(format_args!("{address}: no archive found"));
    }
    if let Depth::Objects { shard: None, .. } = depth {
        check_all_shards(ends)?;
    }
    Ok(is_well && !histories.is_empty())
}

/// An error if the cluster that has uploaded last has a shard without a history. `ends` has the
/// last time and the shard of each history that can be restored.
fn check_all_shards(mut ends: Vec<(u64, Option<SavedShard>)>) -> Result<(), String> {
    ends.sort_by_key(|(end_ms, _)| *end_ms);
    let Some((_, Some(latest))) = ends.pop() else { return Ok(()) };
    let present: Vec<SavedShard> = ends.into_iter().filter_map(|(_, shard)| shard).collect();
    let Some(missing) = latest.others_beside(&present) else { return Ok(()) };
    Err(format!(
        "it has {latest}, but no state of these shards: {missing}.\n\
         For the whole cluster, give the nodes of all shards this archive.\n\
         If each shard has its own, verify this one with --shard {}",
        latest.number()
    ))
}

/// The shard whose history this is. An unreadable object must not hide the list of states.
fn read_shard(reader: &Reader, id: HistoryId, history: &History) -> Option<SavedShard> {
    match reader.slots_setting(id, history) {
        Ok(setting) => SavedShard::of_setting(&setting),
        Err(error) => {
            print_error(format_args!("warning: cannot tell whether this is the archive of one shard: {error}"));
            None
        }
    }
}

fn print(id: HistoryId, history: &History, spans: &[Span], shard: Option<&SavedShard>) {
    print_line(format_args!("history  {id}"));
    if let Some(shard) = shard {
        print_line(shard.line());
    }
    if spans.is_empty() {
        print_line("states   none yet: no complete full copy");
    }
    for (number, span) in spans.iter().enumerate() {
        if let Some(before) = number.checked_sub(1).map(|before| spans[before].to) {
            print_line(format_args!("gap      no restorable state between {before} and {}", span.from));
        }
        print_line(format_args!("states   from {}\n         to   {}", span.from, span.to));
    }
    if let Some((last, end)) = history.cut().zip(spans.last()) {
        print_line(format_args!(
            "gap      no restorable state after {}, although there are entries up to {last}",
            end.to
        ));
    }
    print_line(format_args!(
        "objects  {} full copies, {} with log entries",
        history.copies.len(),
        history.pieces.len()
    ));
}

fn print_verified(Verified { problems, undecided, matches_at }: &Verified) {
    problems.iter().for_each(|problem| print_line(format_args!("damage   {problem}")));
    if problems.is_empty() {
        print_line("damage   none: every object was read");
    }
    print_line(hash_line(*matches_at));
    if !undecided.is_empty() {
        print_line(format_args!("{}\n{ABOUT_UNDECIDED}", undecided_lines(undecided)));
    }
}

/// Says how far the hashes that the cluster has recorded confirm a replay.
pub(super) fn hash_line(matches_at: Option<Index>) -> String {
    match matches_at {
        Some(index) => format!("checked  the state at index {index} matches the hash that the cluster recorded"),
        None => "checked  no recorded hash confirms the entries".to_owned(),
    }
}

pub(super) fn undecided_lines<'a>(undecided: impl IntoIterator<Item = &'a Undecided>) -> String {
    let mut undecided = undecided.into_iter();
    let mut lines: Vec<String> =
        undecided.by_ref().take(UNDECIDED_SHOWN_MAX).map(|entry| format!("undecided {entry}")).collect();
    lines.extend(
        Some(undecided.count()).filter(|more| *more > 0).map(|more| format!("undecided {more} more: see --json")),
    );
    lines.join("\n")
}

pub(super) fn undecided_to_json<'a>(undecided: impl IntoIterator<Item = &'a Undecided>) -> Value {
    let entry = |Undecided { at, keys, .. }: &Undecided| json!({ "index": at.index.get(), "clock_ms": at.clock_ms, "keys": keys });
    undecided.into_iter().map(entry).collect()
}

fn to_json(id: HistoryId, history: &History, spans: &[Span], verified: &Verified) -> Value {
    let point = |point: Point| json!({ "index": point.index.get(), "clock_ms": point.clock_ms });
    json!({
        "history": id.to_string(),
        "cluster_id": hex(&id.cluster),
        "states": spans.iter().map(|span| json!({ "from": point(span.from), "to": point(span.to) })).collect::<Vec<_>>(),
        "copies": history.copies.iter().map(|copy| point(copy.point())).collect::<Vec<_>>(),
        "entry_objects": history.pieces.len(),
        "cut_off_up_to": history.cut().map(Index::get),
        "problems": verified.problems.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "undecided": undecided_to_json(&verified.undecided),
        "hash_matches_at": verified.matches_at.map(Index::get),
    })
}

/// A time as people and programs write it: `2026-05-01 12:00 UTC`, RFC 3339, or milliseconds since
/// 1970 as in JSON. It needs no offset where the local time is UTC.
pub(super) fn parse_moment(text: &str) -> Result<u64, String> {
    parse_moment_in(text, &Local)
}

fn parse_moment_in(text: &str, zone: &impl TimeZone) -> Result<u64, String> {
    let wrong = || "expected a time, such as \"2026-05-01 12:00:00 UTC\" or 2026-05-01T14:00:00+02:00".to_owned();
    let text = text.trim();
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        // Seconds would be a time in January 1970.
        return text.parse().ok().filter(|ms| *ms >= 100_000_000_000).ok_or_else(wrong);
    }

    let upper = text.to_ascii_uppercase();
    let plain = upper.trim_end_matches("UTC").trim_end().replacen(' ', "T", 1);
    let forms = [plain.clone(), format!("{plain}Z"), format!("{plain}:00Z"), format!("{plain}T00:00:00Z")];
    let time = forms.iter().find_map(|form| DateTime::parse_from_rfc3339(form).ok()).ok_or_else(wrong)?;
    let has_offset = upper.ends_with("UTC") || DateTime::parse_from_rfc3339(&plain).is_ok();
    if !has_offset {
        check_unambiguous(time.naive_utc(), zone)?;
    }
    u64::try_from(time.timestamp_millis()).map_err(|_| wrong())
}

/// An error unless a time means the same in this zone as in UTC. A wrong guess would restore the
/// state of some hours earlier or later.
fn check_unambiguous(time: NaiveDateTime, zone: &impl TimeZone) -> Result<(), String> {
    let written = time.format("%Y-%m-%dT%H:%M:%S%.f");
    let local = match zone.offset_from_local_datetime(&time).single().map(|offset| offset.fix()) {
        Some(offset) if offset.local_minus_utc() == 0 => return Ok(()),
        Some(offset) => format!("{written}{offset}"),
        // The clocks were changed in that hour.
        None => "its offset".to_owned(),
    };
    Err(format!(
        "the time has no offset, and this machine is not in UTC: give {written}Z for UTC, or {local} for local time"
    ))
}

#[cfg(test)]
mod tests {
    use chrono::{FixedOffset, Utc};

    use super::*;

    #[test]
    fn a_time_needs_an_offset_outside_of_utc() {
        let zone = FixedOffset::east_opt(2 * 3600).unwrap();
        for text in ["2026-05-01 12:00 utc", "2026-05-01T12:00:00Z", "2026-05-01 14:00:00+02:00", "1777636800000"] {
            assert_eq!(parse_moment_in(text, &zone), Ok(1_777_636_800_000), "{text}");
        }
        for text in ["2026-05-01 00:00:00", "2026-05-01 00:00", "2026-05-01"] {
            let error = parse_moment_in(text, &zone).unwrap_err();
            assert!(error.contains("2026-05-01T00:00:00Z for UTC, or 2026-05-01T00:00:00+02:00 for"), "{error}");
        }
    }

    #[test]
    fn moments_have_many_spellings() {
        let parse_moment = |text| parse_moment_in(text, &Utc);
        for text in [
            "2026-05-01 12:00:00",
            "2026-05-01 12:00",
            "2026-05-01T12:00:00Z",
            "2026-05-01t12:00:00.000z",
            "2026-05-01 12:00:00 UTC",
            "2026-05-01T14:00:00+02:00",
            " 1777636800000 ",
        ] {
            assert_eq!(parse_moment(text), Ok(1_777_636_800_000), "{text}");
        }
        assert_eq!(parse_moment("2026-05-01"), Ok(1_777_593_600_000));
        for text in ["", "yesterday", "12:00", "2026-13-01", "1777636800", "2026-05-01 25:00"] {
            assert!(parse_moment(text).is_err(), "{text}");
        }
    }
}
