//! Compares a surviving data directory with the archive of its cluster.
//!
//! An archive has only committed entries. So the directory lacks some of them if the archive ends
//! at a higher index, or in a later term: then the end of the directory's log was overwritten.

use std::ffi::OsString;
use std::fmt;

use kv_node_archive::{Address, HistoryId, ReadError, Reader};
use kv_node_util::hex::hex;
use kv_node_util::utc::Utc;
use kv_repl::recovery::RecoveryPlan;
use kv_repl::types::EntryId;
use serde_json::{Value, json};

use super::DirArgs;
use crate::cli::archive_choice::short_name;
use crate::cli::shell::{join, option, program};

/// How a directory stands to the archive.
#[derive(Debug)]
pub(super) enum Comparison {
    NoArchive,
    /// The directory has every entry of the archive, which ends here.
    Covered(End),
    /// These histories have entries that the directory lacks.
    Ahead(Vec<End>),
    /// A shared directory that is not mounted looks like this too.
    NoHistory,
    Unreadable(ReadError),
}

/// Where a history ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct End {
    history: HistoryId,
    last: EntryId,
    /// `None` if a gap precedes the last entry.
    clock_ms: Option<u64>,
}

impl Comparison {
    pub(super) fn of(args: &DirArgs, plan: &RecoveryPlan) -> Comparison {
        let Some(address) = &args.archive else { return Comparison::NoArchive };
        let ends = match ends_of(&args.s3.apply_to(address.clone()), plan.cluster) {
            Ok(ends) => ends,
            Err(error) => return Comparison::Unreadable(error),
        };

        let ahead: Vec<End> = ends.iter().copied().filter(|end| is_ahead(end.last, plan.last)).collect();
        if !ahead.is_empty() {
            return Comparison::Ahead(ahead);
        }
        ends.into_iter().max_by_key(|end| end.last).map_or(Comparison::NoHistory, Comparison::Covered)
    }

    /// What a recovery would lose, and both ways on. `None` if it needs no `--ignore-archive`.
    pub(super) fn objection(&self, args: &DirArgs, plan: &RecoveryPlan) -> Option<String> {
        let archive = args.archive.as_ref()?;
        let unknown = |cause: String| {
            format!(
                "the archive {archive} {cause}. It may have acknowledged writes that this directory lacks.\n\
                 To compare the two, make the archive available, and run the command again.\n\
                 To recover the directory without that, add --ignore-archive"
            )
        };
        match self {
            Comparison::NoArchive | Comparison::Covered(_) => None,
            Comparison::NoHistory => Some(unknown("has nothing of this cluster, as if it were not mounted".to_owned())),
            Comparison::Unreadable(error) => Some(unknown(format!("cannot be read: {error}"))),
            Comparison::Ahead(ends) => {
                let choices: Vec<String> =
                    ends.iter().map(|end| format!("  {end}\n      {}", restore_command(args, plan, end))).collect();
                Some(format!(
                    "the archive {archive} has entries that this directory lacks, so a recovery would lose \
                     acknowledged writes. The directory ends at index {}, term {}, {}.\n\
                     To keep those writes, set the directory's files aside, and restore the archive instead:\n{}\n\
                     To give them up and recover the directory, add --ignore-archive",
                    plan.last.index,
                    plan.last.term,
                    Utc(plan.clock_ms),
                    choices.join("\n"),
                ))
            }
        }
    }

    pub(super) fn to_json(&self) -> Value {
        let to_json = |end: &End| {
            json!({
                "history": end.history.to_string(),
                "index": end.last.index.get(),
                "term": end.last.term.get(),
                "clock_ms": end.clock_ms,
            })
        };
        match self {
            Comparison::NoArchive => Value::Null,
            Comparison::Covered(end) => json!({ "state": "covered", "histories": [to_json(end)] }),
            Comparison::Ahead(ends) => {
                json!({ "state": "ahead", "histories": ends.iter().map(to_json).collect::<Vec<_>>() })
            }
            Comparison::NoHistory => json!({ "state": "no_history" }),
            Comparison::Unreadable(error) => json!({ "state": "unreadable", "error": error.to_string() }),
        }
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Comparison::NoArchive => write!(f, "not compared: if the cluster has one, add --config or --archive"),
            Comparison::Covered(end) => write!(f, "has nothing newer: {end}"),
            Comparison::Ahead(_) => write!(f, "is ahead of this directory"),
            Comparison::NoHistory => write!(f, "has nothing of this cluster"),
            Comparison::Unreadable(_) => write!(f, "cannot be read"),
        }
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "history {} ends at index {}, term {}", short_name(self.history), self.last.index, self.last.term)?;
        self.clock_ms.iter().try_for_each(|clock_ms| write!(f, ", {}", Utc(*clock_ms)))
    }
}

fn is_ahead(archived: EntryId, kept: EntryId) -> bool {
    archived.index > kept.index || archived.term > kept.term
}

/// The ends of all histories of a cluster. It has several if it was rolled back, and only the
/// operator knows which of them counts.
fn ends_of(address: &Address, cluster: [u8; 32]) -> Result<Vec<End>, ReadError> {
    let mut ends = Vec::new();
    for (id, history) in Reader::open_briefly(address)?.histories_of(&hex(&cluster))? {
        let Some(last) = history.last() else { continue };
        let end = history.spans().last().map(|span| span.to).filter(|end| end.index == last.index);
        ends.push(End { history: id, last, clock_ms: end.map(|end| end.clock_ms) });
    }
    Ok(ends)
}

/// The command that makes the node's directory from a history.
fn restore_command(args: &DirArgs, plan: &RecoveryPlan, end: &End) -> String {
    let mut words: Vec<OsString> = vec!["restore".into()];
    words.extend(args.archive.iter().map(|address| address.to_string().into()));
    words.extend(["--history".into(), short_name(end.history).into(), "--alone".into()]);
    words.extend(args.s3.env_file().map(|file| option("archive-env-file", file)));
    if let Some(config) = &args.node_file {
        words.push(option("config", config));
    } else {
        words.extend([option("dir", &args.dir), format!("--id={}", plan.id).into()]);
        words.extend(args.is_of_shard().then(|| "--shard=NUMBER".into()));
    }
    format!("{} {}", program(), join(words))
}

#[cfg(test)]
mod tests {
    use kv_store::{Index, Term};

    use super::*;

    #[test]
    fn a_longer_log_of_an_earlier_term_lacks_archived_entries() {
        let id = |(term, index)| EntryId::new(Term::new(term), Index::new(index));
        for (archived, expected) in [((2, 9), false), ((1, 5), false), ((2, 10), true), ((3, 5), true)] {
            assert_eq!(is_ahead(id(archived), id((2, 9))), expected, "{archived:?}");
        }
    }
}
