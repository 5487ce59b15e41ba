//! The shards that a member has met lately, and that are not in its roster.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use crate::ownership::{Card, Roster, Stage};
use crate::shards::host::Host;

/// A stranger is forgotten after this time. One that still runs is met again much sooner.
const REMEMBERED_TIME: Duration = Duration::from_secs(10);
const STRANGERS_COUNT_MAX: usize = 32;
const EARLIER_RELEASE: &str = "a node of release 0.1.3 calls this shard, but the cluster admits only upgraded shards";

/// The card of each, and when it was last met, by the id of its Raft cluster. A node of release
/// 0.1.3 has neither a card nor an id.
#[derive(Default)]
pub(crate) struct Strangers(Mutex<BTreeMap<String, (Option<Card>, Instant)>>);

impl dyn Host + '_ {
    /// Remembers and logs a shard, unless it belongs to the cluster of this member.
    pub(crate) fn note_stranger(&self, card: &Card) {
        if card.stage != Stage::Starting {
            self.note(Some(card));
        }
    }

    /// Remembers and logs a caller without a card.
    pub(crate) fn note_earlier_release(&self) {
        self.note(None);
    }

    fn note(&self, card: Option<&Card>) {
        let Some(own) = self.ownership().filter(|own| self.stage_of(own) == Stage::Member) else { return };
        let Some(text) = own.roster.as_ref().and_then(|roster| describe(roster, card)) else { return };
        let raft = card.map(|card| card.raft.clone()).unwrap_or_default();
        let mut all = self.memory().strangers.0.lock();
        all.retain(|_, (_, met_at)| met_at.elapsed() < REMEMBERED_TIME);
        if all.len() < STRANGERS_COUNT_MAX || all.contains_key(&raft) {
            let before = all.insert(raft, (card.cloned(), Instant::now()));
            if before.is_none_or(|(before, _)| before.as_ref().map(|card| card.stage) != card.map(|card| card.stage)) {
                warn!("{text}");
            }
        }
    }

    /// A sentence about each stranger.
    pub(crate) fn strangers(&self) -> Vec<String> {
        let own = self.ownership();
        let Some(roster) = own.as_ref().and_then(|own| own.roster.as_ref()) else { return Vec::new() };
        let all = self.memory().strangers.0.lock();
        let recent = all.values().filter(|(_, met_at)| met_at.elapsed() < REMEMBERED_TIME);
        recent.filter_map(|(card, _)| describe(roster, card.as_ref())).collect()
    }
}

/// `None` if the shard is no stranger.
fn describe(roster: &Roster, card: Option<&Card>) -> Option<String> {
    let Some(card) = card else { return Some(EARLIER_RELEASE.to_owned()) };
    if roster.admits(card) {
        return None;
    }
    let is_ours = card.lineage().any(|id| *id == roster.id);
    let what = match card.stage {
        Stage::New => "is empty, and is not in the cluster",
        Stage::Restored => "is restored, and is not admitted yet: see its log",
        _ if card.cluster.as_ref() == Some(&roster.id) && !card.stage.is_outside() => {
            "has lost its seat: stop its nodes"
        }
        _ if roster.ancestor_of(card).is_some() => "is a restored copy of this cluster, and is ignored",
        stage => stage.advice().filter(|_| is_ours).unwrap_or("belongs to another cluster, and is ignored"),
    };
    Some(format!("{card} {what}"))
}
