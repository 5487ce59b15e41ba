//! Chooses among the histories of an archive, or leaves that to the operator.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::ops::RangeInclusive;

use clap::Args;
use kv_node_archive::{History, HistoryId, Reader};
use kv_node_util::hex::hex;
use kv_node_util::utc::Utc;
use kv_repl::BoxError;

use super::backup::SavedShard;
use super::remote::access::Access;
use super::remote::nodes::ask;
use super::{addresses, shell};

/// So many digits of a cluster's id tell it from all others.
const SHORT_ID_BYTES: usize = 6;
const HISTORY_FLAGS: [&str; 2] = ["--history", "--history-of"];

#[derive(Debug, Args)]
pub(super) struct HistoryArgs {
    /// Read this history of the archive. An archive has several if it holds several clusters, or
    /// one that was rolled back. Give a unique prefix of a name that `kv-node backup inspect`
    /// shows. If the command needs this option, it lists the choices.
    #[arg(long, value_name = "NAME")]
    history: Option<String>,
    /// Read the history of the running cluster at this address. It is a client address.
    #[arg(long, value_name = "ADDR,...", conflicts_with = "history")]
    pub(super) history_of: Option<String>,
}

impl HistoryArgs {
    pub(super) fn is_given(&self) -> bool {
        self.history.is_some() || self.history_of.is_some()
    }

    /// The beginning of the wanted name. It may have to ask a node.
    pub(super) fn name(&self, access: &Access) -> Result<Option<String>, BoxError> {
        let Some(list) = &self.history_of else { return Ok(self.history.clone()) };
        let address = addresses::choose(list, access);
        cluster_of(address, access).map(Some)
    }

    /// Like [`HistoryArgs::name`], but `--history-of` may name a node of another shard.
    pub(super) fn name_of_shard(&self, shard: Option<u64>, access: &Access) -> Result<Option<String>, BoxError> {
        if let Some((list, shard)) = self.history_of.as_ref().zip(shard) {
            let address = addresses::choose(list, access);
            if ask(address, access)?.shard.is_some_and(|own| own != shard) {
                return cluster_of(&addresses::of_shard(address, shard, access)?, access).map(Some);
            }
        }
        self.name(access)
    }
}

fn cluster_of(address: &str, access: &Access) -> Result<String, BoxError> {
    let cluster = ask(address, access)?.cluster_id;
    Ok(cluster.ok_or_else(|| format!("the node at {address} belongs to no cluster yet"))?)
}

/// A name of a history that is short enough to type.
pub(super) fn short_name(id: HistoryId) -> String {
    format!("{}/{}", hex(&id.cluster[..SHORT_ID_BYTES]), id.number())
}

/// Whether a name is the beginning of a history's, or its [`short_name`] with any number of digits.
fn is_name_of(name: &str, id: HistoryId) -> bool {
    let name = name.trim().to_ascii_lowercase();
    let (cluster, number) = name.split_once('/').unwrap_or((&name, ""));
    hex(&id.cluster).starts_with(cluster) && (number.is_empty() || number == id.number().to_string())
}

/// The command line `words` with this history in place of the one that it names.
fn with_history(words: impl IntoIterator<Item = OsString>, id: HistoryId) -> String {
    let mut kept = shell::without_options(words, &HISTORY_FLAGS);
    let end = kept.iter().position(|word| word == "--").unwrap_or(kept.len());
    kept.splice(end..end, ["--history".into(), short_name(id).into()]);
    shell::join(kept)
}

/// What the operator has said about the wanted history.
pub(super) struct Choice<'a> {
    /// The beginning of its name.
    pub(super) name: Option<&'a str>,
    pub(super) shard: Option<u64>,
    /// Whether the wanted state is given by a time, which says nothing about the cluster.
    pub(super) is_by_time: bool,
}

/// A history, or all histories of one sharded cluster.
pub(super) struct Candidate<T> {
    pub(super) id: HistoryId,
    pub(super) period_ms: Option<RangeInclusive<u64>>,
    /// Ends its line in a list.
    pub(super) remark: String,
    /// Whether it has the wanted state.
    pub(super) covers: bool,
    pub(super) value: T,
}

impl Choice<'_> {
    /// Chooses one history. `covers` tells whether a history has the wanted state.
    pub(super) fn history(
        &self,
        reader: &Reader,
        covers: impl Fn(&History) -> bool,
    ) -> Result<(HistoryId, History), BoxError> {
        let mut wanted = Vec::new();
        let mut numbers = BTreeSet::new();
        let mut of_other_shards = Vec::new();
        let cluster = self.name.and_then(|name| name.split('/').next()).unwrap_or_default().trim().to_ascii_lowercase();
        for (id, history) in reader.histories_of(&cluster)?.into_iter().filter(|(id, _)| self.names(*id)) {
            let shard = reader.slots_setting(id, &history).map(|setting| SavedShard::of_setting(&setting));
            let is_wanted = match (self.shard, &shard) {
                // An unsharded cluster becomes shard 1.
                (Some(number), Ok(shard)) => shard.as_ref().map_or(1, SavedShard::number) == number,
                (None, _) | (_, Err(_)) => true,
            };

            let shard = shard.ok().flatten();
            numbers.extend(shard.as_ref().map(SavedShard::number));
            let remark = shard.map(|shard| format!("  {shard}")).unwrap_or_default();
            let period_ms = period_ms([&history]);
            let candidate = Candidate { id, period_ms, remark, covers: covers(&history), value: (id, history) };
            if is_wanted { wanted.push(candidate) } else { of_other_shards.push(candidate) }
        }

        // The caller checks the shard of the state, and says which one it has found.
        match self.among(if wanted.is_empty() { of_other_shards } else { wanted }) {
            Err(list) if self.shard.is_none() && numbers.len() > 1 => {
                Err(format!("{list}\nChoose one shard with --shard. To restore all of them, use --all-shards").into())
            }
            chosen => Ok(chosen?),
        }
    }

    pub(super) fn names(&self, id: HistoryId) -> bool {
        self.name.is_none_or(|name| is_name_of(name, id))
    }

    /// Takes the only candidate, or the only one that has the wanted state. A time does not decide
    /// between two that were written side by side: the one that lasted longer may be a drill.
    pub(super) fn among<T>(&self, mut candidates: Vec<Candidate<T>>) -> Result<T, String> {
        let covering: Vec<_> =
            candidates.iter().filter(|one| one.covers).filter_map(|one| one.period_ms.clone()).collect();
        if !covering.is_empty() {
            candidates
                .retain(|one| one.covers || self.is_by_time && covering.iter().any(|period| one.overlaps(period)));
        }

        match (candidates.len(), self.name) {
            (1, _) => Ok(candidates.remove(0).value),
            (0, None) => Err("no archive found".to_owned()),
            (0, Some(name)) => Err(format!("the archive has no history {name}")),
            _ => {
                candidates.sort_by_key(|one| one.period_ms.as_ref().map(|period| *period.end()));
                let lines: String = candidates.iter().map(Candidate::line).collect();
                Err(format!(
                    "the archive has several histories; choose one with --history, or that of a running cluster with --history-of ADDR:{lines}"
                ))
            }
        }
    }
}

impl<T> Candidate<T> {
    fn overlaps(&self, other: &RangeInclusive<u64>) -> bool {
        self.period_ms.as_ref().is_some_and(|own| own.start() < other.end() && other.start() < own.end())
    }

    fn line(&self) -> String {
        let Candidate { id, remark, .. } = self;
        let Some(period) = &self.period_ms else { return format!("\n  {id}  no restorable state{remark}") };
        let command = with_history(std::env::args_os(), *id);
        format!("\n  {id}  from {} to {}{remark}\n      {command}", Utc(*period.start()), Utc(*period.end()))
    }
}

/// The times of the first and the last state that these histories can restore.
pub(super) fn period_ms<'a>(histories: impl IntoIterator<Item = &'a History>) -> Option<RangeInclusive<u64>> {
    let runs: Vec<_> = histories.into_iter().flat_map(History::times_ms).collect();
    Some(runs.iter().map(|run| *run.start()).min()?..=runs.iter().map(|run| *run.end()).max()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(number: u32) -> HistoryId {
        HistoryId::parse(&format!("{}/{number}", "ab".repeat(32))).unwrap()
    }

    #[test]
    fn a_prefix_names_a_history_with_or_without_its_number() {
        let whole = history(1).to_string();
        for (name, expected) in [
            ("AB", [true, true]),
            ("abab/", [true, true]),
            ("abab/1", [true, false]),
            (" abab/12 ", [false, true]),
            (&whole, [true, false]),
            ("ac/1", [false, false]),
        ] {
            assert_eq!([1, 12].map(|number| is_name_of(name, history(number))), expected, "{name}");
        }
    }

    #[test]
    fn each_choice_has_its_whole_command() {
        for (line, expected) in [
            ("kv-node|restore|--to-time|a b", "kv-node restore --to-time 'a b' --history abababababab/2"),
            ("kv-node|restore|--history|a|x", "kv-node restore x --history abababababab/2"),
            ("kv-node|restore|--history-of=h:1|--|x", "kv-node restore --history abababababab/2 -- x"),
        ] {
            assert_eq!(with_history(line.split('|').map(OsString::from), history(2)), expected);
        }
    }
}
