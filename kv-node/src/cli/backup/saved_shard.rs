//! Which part of a sharded cluster a backup or an archive holds.

use std::fmt;

use kv_server::ownership::Ownership;
use kv_store::{ReadView, SLOTS_COUNT, Slots};
use serde_json::{Value, json};

use crate::cli::print_error;

/// The shard that a saved state comes from.
#[derive(Clone, Debug)]
pub(in crate::cli) struct SavedShard {
    pub(super) ownership: Box<Ownership>,
}

impl SavedShard {
    pub(super) fn new(ownership: Ownership) -> SavedShard {
        SavedShard { ownership: Box::new(ownership) }
    }

    /// `None` if the state is that of an unsharded cluster.
    pub(in crate::cli) fn of(state: &ReadView) -> Option<SavedShard> {
        Ownership::of(state).map(SavedShard::new)
    }

    /// The same for the value of the setting [`kv_store::SLOTS_SETTING`].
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

    /// Warns unless the shard has all slots.
    pub(in crate::cli) fn warn_if_partial(&self, advice: &str) {
        if self.ownership.claim() != Slots::all() {
            print_error(format_args!("warning: this is only {self}. {advice}"));
        }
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
