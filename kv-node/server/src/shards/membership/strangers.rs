//! The shards that a member has met lately, and that are not in its roster or are
//! [outdated](Card::is_outdated).
//!
//! Most are harmless, such as a drill that was refused. A stranger is in *conflict* with the
//! cluster if clients may use it for the same slots, or if it has keys that the cluster has lost.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use super::admission;
use super::greeting::Found;
use crate::shards::calls::Failure;
use crate::shards::host::Host;
use crate::shards::ownership::{Card, Roster, Seat, Stage};

/// A stranger is forgotten after this time. One that still runs is met again much sooner.
const REMEMBERED_TIME: Duration = Duration::from_secs(10);
const STRANGERS_COUNT_MAX: usize = 32;

/// The last meeting with each, by the id of its Raft cluster.
#[derive(Default)]
pub(crate) struct Strangers(Mutex<BTreeMap<String, Meeting>>);

struct Meeting {
    card: Card,
    /// Whether it has answered where `--shard-peers` lists its number.
    is_listed: bool,
    at: Instant,
}

/// A sentence about a stranger.
struct Finding {
    text: String,
    is_conflict: bool,
}

impl dyn Host + '_ {
    /// Remembers and logs a shard, unless it belongs to the cluster of this member.
    pub(crate) fn note_stranger(&self, card: &Card) {
        if card.stage != Stage::Starting {
            self.note(Meeting { card: card.clone(), is_listed: false, at: Instant::now() });
        }
    }

    /// Remembers and logs a shard that this member has looked for, if the two are in conflict.
    pub(super) fn note_rival(&self, Found { card, addresses, .. }: &Found) {
        let mut listed = self.options().peers.get(&card.shard).into_iter().flatten();
        let is_listed = listed.any(|address| addresses.contains(address));
        let meeting = Meeting { card: card.clone(), is_listed, at: Instant::now() };
        if self.judge(&meeting).is_some_and(|finding| finding.is_conflict) {
            self.note(meeting);
        }
    }

    fn note(&self, mut meeting: Meeting) {
        if self.stage() != Stage::Member {
            return;
        }

        let raft = meeting.card.raft.clone();
        let mut all = self.memory().strangers.0.lock();
        all.retain(|_, known| known.at.elapsed() < REMEMBERED_TIME);

        // A node that lags does not know yet that its shard has lost its seat.
        let is_outside = all.get(&raft).is_some_and(|known| known.card.stage.is_outside());
        if is_outside && meeting.card.stage == Stage::Member {
            return;
        }

        let before = all.remove(&raft);
        meeting.is_listed |= before.as_ref().is_some_and(|before| before.is_listed);

        let Some(finding) = self.judge(&meeting).filter(|_| all.len() < STRANGERS_COUNT_MAX) else { return };
        if before.is_none_or(|before| before.card.stage != meeting.card.stage || before.is_listed != meeting.is_listed)
        {
            warn!("{}", finding.text);
        }
        all.insert(raft, meeting);
    }

    /// A sentence about each stranger.
    pub(crate) fn strangers(&self) -> Vec<String> {
        self.findings().into_iter().map(|finding| finding.text).collect()
    }

    /// The sentences about those strangers that are in conflict with this cluster.
    pub(crate) fn conflicts(&self) -> Vec<String> {
        self.findings().into_iter().filter(|finding| finding.is_conflict).map(|finding| finding.text).collect()
    }

    fn findings(&self) -> Vec<Finding> {
        let all = self.memory().strangers.0.lock();
        let recent = all.values().filter(|meeting| meeting.at.elapsed() < REMEMBERED_TIME);
        recent.filter_map(|meeting| self.judge(meeting)).collect()
    }

    /// `None` if the shard is no stranger.
    fn judge(&self, meeting: &Meeting) -> Option<Finding> {
        let own = self.ownership()?;
        let roster = own.roster.as_ref()?;
        let card = &meeting.card;
        if roster.admits(card) {
            let outdated = || Finding { text: Failure::outdated(card).to_string(), is_conflict: false };
            return card.is_outdated().then(outdated);
        }

        Some(match conflict(roster, card, meeting.is_listed) {
            Some(what) => Finding { text: format!("{card} {what}"), is_conflict: true },
            None => Finding { text: format!("{card} {}", warning(roster, card)), is_conflict: false },
        })
    }
}

/// Why a stranger is in conflict with the cluster of this roster; `None` if it is not.
fn conflict(roster: &Roster, card: &Card, is_listed: bool) -> Option<&'static str> {
    let cluster = card.cluster.as_ref().filter(|_| card.has_slots)?;
    let is_related = card.lineage().any(|id| *id == roster.id || roster.origins.contains(id));
    let is_superseded = roster.seats.get(&card.shard).is_some_and(Seat::is_held);

    match card.stage {
        Stage::Replaced if *cluster == roster.id => Some(
            "was replaced by another shard with its number, and keeps keys that the cluster may lack: save them with \
             kv-node backup --shard NUMBER on one of its nodes, and stop them",
        ),
        Stage::Removed if *cluster == roster.id => Some(
            "was removed from the cluster, and keeps keys that the cluster may lack: save them with kv-node backup \
             --shard NUMBER on one of its nodes, and stop them",
        ),
        Stage::Member if *cluster == roster.id => Some("has lost its seat, but still claims slots: stop its nodes"),
        Stage::Member if roster.origins.contains(cluster) => Some(
            "belongs to the cluster that this one was restored from, and claims the same slots: stop one of the two",
        ),
        Stage::Member if is_listed && (is_related || !is_superseded) => Some(
            "is in --shard-peers, but belongs to another cluster, and claims the same slots: stop one of the two, or \
             correct --shard-peers",
        ),
        _ => None,
    }
}

/// What to say about a harmless stranger.
fn warning(roster: &Roster, card: &Card) -> String {
    let is_ours = card.lineage().any(|id| *id == roster.id);
    let what = match card.stage {
        Stage::New => "is empty, and is not in the cluster",
        Stage::Restored => {
            let advice = admission::advice(card.shard, std::slice::from_ref(&card.address));
            return format!("is restored, and is not admitted yet: see its log, and stop it or {advice}");
        }
        _ if card.cluster.as_ref() == Some(&roster.id) && !card.stage.is_outside() => {
            "has lost its seat: stop its nodes"
        }
        _ if roster.ancestor_of(card).is_some() => "is a restored copy of this cluster, and is ignored",
        stage => stage.advice().filter(|_| is_ours).unwrap_or("belongs to another cluster, and is ignored"),
    };
    what.to_owned()
}
