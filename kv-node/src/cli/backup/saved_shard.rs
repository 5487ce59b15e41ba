//! Which part of a sharded cluster a backup or an archive holds.

use std::fmt;
use std::path::Path;

use kv_server::unstable::ownership::Ownership;
use kv_store::ReadView;
use kv_store::unstable::{SLOTS_COUNT, Slots};
use serde_json::{Value, json};
use thiserror::Error;

use super::directory::number_in;

/// The shard that a saved state comes from.
#[derive(Clone, Debug)]
pub(in crate::cli) struct SavedShard {
    pub(super) ownership: Box<Ownership>,
}

/// A state is not the one that the operator has asked for. Without a number, that is the whole
/// cluster.
#[derive(Debug, Error)]
pub(in crate::cli) enum Mismatch {
    #[error("this is only {0}")]
    Part(SavedShard),
    #[error("--shard is {asked}, but this is {found}")]
    OtherShard { asked: u64, found: SavedShard },
    #[error("--shard is {0}, but this state is not that of a shard")]
    Unsharded(u64),
}

impl Mismatch {
    /// An unsharded cluster counts as shard 1.
    pub(in crate::cli) fn check(found: Option<&SavedShard>, asked: Option<u64>) -> Result<(), Mismatch> {
        match (found, asked) {
            (Some(found), None) if found.is_partial() => Err(Mismatch::Part(found.clone())),
            (Some(found), Some(asked)) if found.number() != asked => {
                Err(Mismatch::OtherShard { asked, found: found.clone() })
            }
            (None, Some(asked)) if asked != 1 => Err(Mismatch::Unsharded(asked)),
            _ => Ok(()),
        }
    }

    /// Like [`Mismatch::check`], for the state in a file. The name `shard-N.backup` asks for that
    /// shard too.
    pub(in crate::cli) fn check_file(
        path: &Path,
        found: Option<&SavedShard>,
        asked: Option<u64>,
    ) -> Result<(), Mismatch> {
        let named = path.file_name().and_then(|name| number_in(name.to_str()?));
        let named = named.filter(|number| found.is_some_and(|found| found.number() == *number));
        Mismatch::check(found, asked.or(named))
    }

    /// The message with both ways on. `for_whole` says how to get the whole cluster.
    pub(in crate::cli) fn with_advice(&self, for_whole: &str) -> String {
        match self {
            Mismatch::Part(found) => format!(
                "{self}.\nFor the whole cluster, {for_whole}.\nFor this shard alone, add --shard {}",
                found.number()
            ),
            Mismatch::OtherShard { .. } | Mismatch::Unsharded(_) => self.to_string(),
        }
    }
}

impl SavedShard {
    pub(super) fn new(ownership: Ownership) -> SavedShard {
        SavedShard { ownership: Box::new(ownership) }
    }

    /// `None` if the state is that of an unsharded cluster.
    pub(in crate::cli) fn of(state: &ReadView) -> Option<SavedShard> {
        Ownership::of(state).map(SavedShard::new)
    }

    /// The same for the value of the setting [`kv_store::unstable::SLOTS_SETTING`].
    pub(in crate::cli) fn of_setting(setting: &[u8]) -> Option<SavedShard> {
        Ownership::of_setting(setting).map(SavedShard::new)
    }

    pub(in crate::cli) fn number(&self) -> u64 {
        self.ownership.shard
    }

    /// Whether its nodes must run with `--shard`.
    pub(in crate::cli) fn is_divided(&self) -> bool {
        !self.ownership.is_undivided
    }

    /// The slots of which the state has all keys, including those that the shard withholds. Keys of
    /// other slots are being copied or deleted, so a collection among them may lack elements.
    pub(in crate::cli) fn complete_slots(&self) -> Slots {
        &self.ownership.claim() | &self.ownership.withheld
    }

    /// Whether other shards may have keys. The target of a hand-over may have taken writes already.
    pub(in crate::cli) fn is_partial(&self) -> bool {
        self.ownership.slots != Slots::all()
    }

    /// The other shards of its cluster that are not among `present`, with commas between them.
    /// `None` if there are none, or if its release does not store them.
    pub(in crate::cli) fn others_beside(&self, present: &[SavedShard]) -> Option<String> {
        let roster = self.ownership.roster.as_ref().filter(|_| self.is_partial())?;
        let is_of_cluster =
            |other: &&SavedShard| other.ownership.roster.as_ref().is_some_and(|its| its.id == roster.id);
        let numbers: Vec<u64> = present.iter().chain([self]).filter(is_of_cluster).map(SavedShard::number).collect();
        let others: Vec<u64> = roster.registered().filter(|number| !numbers.contains(number)).collect();
        (!others.is_empty()).then(|| list(others))
    }

    /// The line in the summary of a backup or an archive.
    pub(in crate::cli) fn line(&self) -> String {
        format!("part     {self}")
    }

    /// Adds the same facts to a summary in JSON.
    pub(in crate::cli) fn add_to(&self, summary: &mut Value) {
        summary["part"] = json!({
            "shard": self.number(),
            "shards": self.all_numbers(),
            "slots": self.ownership.claim().to_string(),
            "sharded_cluster_id": self.ownership.roster.as_ref().map(|roster| &roster.id),
        });
    }

    /// The numbers of all shards. Release 0.1.3 does not store them with the slots.
    fn all_numbers(&self) -> Option<Vec<u64>> {
        self.ownership.roster.as_ref().map(|roster| roster.registered().collect())
    }
}

impl fmt::Display for SavedShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shard {} of ", self.number())?;
        match self.all_numbers() {
            None => write!(f, "a sharded cluster")?,
            Some(all) if all.iter().copied().eq(1..=all.len() as u64) => write!(f, "{}", all.len())?,
            Some(all) => write!(f, "{} (numbered {})", all.len(), list(all))?,
        }
        write!(f, ", with {} of {SLOTS_COUNT} slots", self.ownership.claim().len())
    }
}

/// Numbers of shards, with commas between them.
pub(super) fn list(numbers: impl IntoIterator<Item = u64>) -> String {
    numbers.into_iter().map(|number| number.to_string()).collect::<Vec<_>>().join(", ")
}
