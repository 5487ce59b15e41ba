//! Who belongs to a sharded cluster, and how a shard introduces itself.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kv_store::unstable::LEVEL_FLOOR;
use serde::{Deserialize, Serialize};

/// A roster remembers so many origins. They must fit into the first frame of a connection.
const ORIGINS_COUNT_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    /// The id of the sharded cluster.
    pub id: String,
    /// The ids of the clusters from whose backups it was restored, the latest first. A cluster that
    /// had no id is named by the Raft clusters of its shards.
    pub(crate) origins: Vec<String>,
    /// The seat of every number that was ever used.
    pub seats: BTreeMap<u64, Seat>,
}

/// The number and the Raft cluster of each shard with a seat.
pub(crate) type Holders = BTreeSet<(u64, String)>;

/// What a cluster knows about one shard number. Of two seats, the greater one is the later one, so
/// the order of the fields matters.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Seat {
    /// Rises whenever the number is given to another Raft cluster.
    pub(crate) generation: u64,
    pub(crate) is_removed: bool,
    /// The id of the Raft cluster; absent from `shard add` until the new shard has answered.
    pub(crate) holder: Option<String>,
    /// Rises whenever `addresses` change.
    pub(crate) revision: u64,
    /// Peer addresses at which to look for the holder, beside those in the options.
    pub(crate) addresses: Vec<String>,
}

/// Where a shard is in its life. [`membership`](crate::shards::membership) has the diagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The node has not loaded the state of a shard yet, or is below the lowest level that serves.
    Starting,
    /// It has never served, and has not found its cluster yet.
    New,
    /// It has the data of another Raft cluster, and no seat yet.
    Restored,
    /// It has a seat, and is making sure that no other shard has its slots.
    Joining,
    /// It was founded by release 0.1.3, and its cluster has not agreed on an id yet.
    Unidentified,
    Member,
    /// It is empty, and waits for `shard add`.
    NotAdded,
    /// It is empty, but its cluster knows a shard with this number that has served.
    Lost,
    Removed,
    /// Another Raft cluster has its number now.
    Replaced,
}

/// What a shard tells anybody about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Card {
    pub(crate) shard: u64,
    /// The id of its Raft cluster.
    pub(crate) raft: String,
    /// One of its peer addresses, for messages to operators.
    pub(crate) address: String,
    pub(crate) stage: Stage,
    pub(crate) store_level: u16,
    /// A hash of the numbers of the founders. Nothing else tells clusters without ids apart.
    pub(crate) founders: u64,
    /// The id in its roster. That of a restored shard is from its backup.
    pub(crate) cluster: Option<String>,
    /// The origins in its roster. An empty shard has the clusters that it has found instead.
    pub(crate) origins: Vec<String>,
    /// The generation of its seat, if it holds one.
    pub(crate) generation: Option<u64>,
    /// Whether it serves or withholds any slot.
    pub(crate) has_slots: bool,
}

impl Seat {
    pub(crate) fn first(holder: String, addresses: Vec<String>) -> Seat {
        Seat { generation: 1, holder: Some(holder), addresses, ..Seat::default() }
    }

    /// The seat that takes the place of this one.
    pub(crate) fn next(&self, holder: Option<String>, addresses: Vec<String>) -> Seat {
        Seat { generation: self.generation + 1, holder, addresses, ..Seat::default() }
    }

    pub fn is_held(&self) -> bool {
        !self.is_removed && self.holder.is_some()
    }

    pub(crate) fn is_held_by(&self, raft: &str) -> bool {
        !self.is_removed && self.holder.as_deref() == Some(raft)
    }

    /// Whether it was made together with the roster. A later one is made with addresses.
    pub(crate) fn is_founding(&self) -> bool {
        self.generation == 1 && self.addresses.is_empty()
    }

    /// Whether `shard add` has made it, and the new shard has not answered yet.
    pub fn is_reserved(&self) -> bool {
        !self.is_removed && self.holder.is_none()
    }
}

impl Roster {
    /// The roster of a new cluster. `raft` is the Raft cluster that makes it, which is unique.
    pub(crate) fn new(raft: &str, ancestors: impl IntoIterator<Item = String>, seats: BTreeMap<u64, Seat>) -> Roster {
        let mut origins = Vec::new();
        for ancestor in ancestors {
            if origins.len() < ORIGINS_COUNT_MAX && !origins.contains(&ancestor) {
                origins.push(ancestor);
            }
        }
        let id = format!("{:032x}", xxhash_rust::xxh3::xxh3_128(raft.as_bytes()));
        Roster { id, origins, seats }
    }

    /// The numbers that are not removed, in ascending order.
    pub fn registered(&self) -> impl Iterator<Item = u64> {
        self.seats.iter().filter(|(_, seat)| !seat.is_removed).map(|(shard, _)| *shard)
    }

    pub fn is_held_by(&self, shard: u64, raft: &str) -> bool {
        self.seats.get(&shard).is_some_and(|seat| seat.is_held_by(raft))
    }

    /// Whether a shard belongs to this cluster: it holds its seat, or has one that this roster has
    /// not heard of yet.
    pub(crate) fn admits(&self, card: &Card) -> bool {
        let generation = card.generation.filter(|_| card.cluster.as_ref() == Some(&self.id));
        match (self.seats.get(&card.shard), generation) {
            (Some(seat), _) if seat.is_held_by(&card.raft) => true,
            (Some(seat), Some(generation)) => {
                generation > seat.generation || generation == seat.generation && seat.is_reserved()
            }
            (None, Some(_)) => true,
            (_, None) => false,
        }
    }

    /// If a shard is a restored copy of this cluster: the name by which it remembers that.
    pub(crate) fn ancestor_of<'a>(&self, card: &'a Card) -> Option<&'a String> {
        let is_copy = match card.stage {
            Stage::Restored => true,
            Stage::Joining | Stage::Member => card.cluster.as_ref() != Some(&self.id),
            _ => false,
        };
        let is_ours = |id: &&String| **id == self.id || self.seats.values().any(|seat| seat.is_held_by(id));
        card.lineage().filter(|_| is_copy).find(is_ours)
    }

    /// Whether the backup of a restored shard is of this cluster, or of one that it descends from.
    pub(crate) fn descends_from(&self, restored: &Card) -> bool {
        let is_ours = |id: &String| *id == self.id || self.origins.contains(id) || self.is_held_by(restored.shard, id);
        restored.lineage().next().is_some_and(is_ours)
    }

    /// Keeps the later one of each seat. Returns the numbers that have another generation now.
    pub fn merge(&mut self, seats: &BTreeMap<u64, Seat>) -> Vec<u64> {
        let mut reassigned = Vec::new();
        for (shard, seat) in seats {
            let known = self.seats.entry(*shard).or_default();
            if seat.generation > known.generation {
                reassigned.push(*shard);
            }
            if *seat > *known {
                *known = seat.clone();
            }
        }
        reassigned
    }
}

impl Stage {
    /// Whether it serves slots, and exchanges users and messages with other shards.
    pub(crate) fn is_live(self) -> bool {
        matches!(self, Stage::Member | Stage::Unidentified)
    }

    /// Whether it knows that its cluster has no seat for it.
    pub fn is_outside(self) -> bool {
        matches!(self, Stage::NotAdded | Stage::Lost | Stage::Removed | Stage::Replaced)
    }

    /// What an operator should know about a shard that is outside of its cluster.
    pub fn advice(self) -> Option<&'static str> {
        match self {
            Stage::NotAdded => Some("is not in the cluster: use kv-node shard add, with an --addr of the cluster"),
            Stage::Lost => Some(
                "has come back empty, and serves nothing: give its nodes their directories back, restore a backup, or \
                 give up its keys with kv-node shard assign",
            ),
            Stage::Removed => Some("was removed from the cluster: stop its nodes"),
            Stage::Replaced => {
                Some("was replaced by another shard with its number, and serves nothing: stop its nodes")
            }
            _ => None,
        }
    }
}

impl Card {
    /// Its cluster, and those from which that descends.
    pub(crate) fn lineage(&self) -> impl Iterator<Item = &String> {
        self.cluster.iter().chain(&self.origins)
    }

    /// The card of a node that only asks who is at an address. The callee draws no conclusion from
    /// it, and does not report it as a stranger.
    pub(crate) fn incognito(self) -> Card {
        Card { stage: Stage::Starting, cluster: None, origins: Vec::new(), generation: None, ..self }
    }

    /// Whether the shard serves below [`LEVEL_FLOOR`], as only earlier releases do. It may have
    /// slots, but no call passes between it and this release.
    pub(crate) fn is_outdated(&self) -> bool {
        self.stage != Stage::Starting && self.store_level < LEVEL_FLOOR
    }

    /// Whether the data of both shards descends from one cluster.
    pub(crate) fn is_related_to(&self, other: &Card) -> bool {
        if self.cluster.is_none() || other.cluster.is_none() {
            return self.founders == other.founders;
        }
        self.lineage().any(|id| other.lineage().any(|other| other == id))
    }
}

impl fmt::Display for Card {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let raft: String = self.raft.escape_debug().take(8).collect();
        write!(f, "shard {} at {} (Raft cluster {raft})", self.shard, self.address.escape_debug())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_holder_of_a_seat_and_later_ones_are_admitted() {
        let held = Seat::first("old".to_owned(), Vec::new());
        let seats = [(1, held.next(Some("new".to_owned()), Vec::new())), (2, held.next(None, Vec::new()))];
        let seats = seats.into_iter().chain([(3, Seat { is_removed: true, ..held })]).collect();
        let roster = Roster::new("new", [], seats);
        for (shard, raft, is_ours, generation, expected) in [
            (1, "new", false, None, true),
            (1, "old", true, Some(1), false),
            (1, "rival", true, Some(2), false),
            (1, "later", true, Some(3), true),
            (1, "stranger", false, Some(3), false),
            (2, "added", true, Some(2), true),
            (2, "empty", true, None, false),
            (3, "old", true, Some(1), false),
            (4, "added", true, Some(1), true),
            (4, "stranger", false, Some(1), false),
        ] {
            let card = Card {
                shard,
                raft: raft.to_owned(),
                address: String::new(),
                stage: Stage::Member,
                store_level: LEVEL_FLOOR,
                founders: 0,
                cluster: Some(if is_ours { roster.id.clone() } else { "other".to_owned() }),
                origins: Vec::new(),
                generation,
                has_slots: false,
            };
            assert_eq!(roster.admits(&card), expected, "{card:?}");
        }
    }
}
