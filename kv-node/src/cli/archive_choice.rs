//! Chooses among the histories of an archive, or leaves that to the operator.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use kv_node_archive::{History, HistoryId, Reader};
use kv_node_util::utc::Utc;
use kv_repl::BoxError;

use super::backup::SavedShard;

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
        for (id, history) in reader.histories()?.into_iter().filter(|(id, _)| self.names(*id)) {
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
        self.name.is_none_or(|name| id.to_string().starts_with(&name.to_ascii_lowercase()))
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
                let lines: String = candidates.iter().map(Candidate::line).collect();
                Err(format!("the archive has several histories; choose one with --history:{lines}"))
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
        match &self.period_ms {
            Some(period) => format!("\n  {id}  from {} to {}{remark}", Utc(*period.start()), Utc(*period.end())),
            None => format!("\n  {id}  no restorable state{remark}"),
        }
    }
}

/// The times of the first and the last state that these histories can restore.
pub(super) fn period_ms<'a>(histories: impl IntoIterator<Item = &'a History>) -> Option<RangeInclusive<u64>> {
    let spans: Vec<_> = histories.into_iter().flat_map(History::spans).collect();
    Some(spans.iter().map(|span| span.from.clock_ms).min()?..=spans.iter().map(|span| span.to.clock_ms).max()?)
}
