//! Which cluster the proxy keeps to. The shards of one [`Roster`] count as one cluster.
//!
//! The addresses of the options are only seeds. They decide once, at the start:
//!
//! | they lead to | the proxy |
//! |---|---|
//! | one cluster, for the most part or as far as they answer | keeps to it |
//! | a cluster, and declared successors of it | serves neither, until the rules below decide |
//! | other combinations of clusters | waits |
//!
//! Afterwards it leaves its cluster only for one that an operator has declared the successor, and
//! only if that is no choice between two:
//!
//! | beside a declared successor | the proxy |
//! |---|---|
//! | no node of its own cluster answers, or none has led for [`LEADERLESS_TIME`] | follows it |
//! | its own cluster has a leader | never follows it: it may be a drill |
//! | a second successor answers | never follows either: the recovery was split |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use tracing::info;

use super::{Reports, roster_of};
use crate::frame::{Roster, Status};

/// A cluster that answers without a leader for a shorter time may be in an election.
pub(super) const LEADERLESS_TIME: Duration = Duration::from_secs(5);

/// The addresses of other clusters about which an operator has to decide, each with the Raft
/// cluster that the proxy keeps to.
pub(in crate::discovery) type PassedOver = BTreeMap<String, String>;

#[derive(Default)]
pub(super) struct Choice {
    /// When the cluster was chosen, or has last had a leader.
    led_at: Option<Instant>,
    /// The declared successors that have run beside the cluster, or beside each other.
    rivals: BTreeSet<String>,
    /// Whether the proxy watches the cluster only to learn if it is gone, and serves no client.
    /// Only following a successor ends that: one that stops answering may just be restarting.
    pub(super) is_in_doubt: bool,
}

impl Reports {
    pub(super) fn choose_cluster(&mut self, now: Instant) {
        if self.followed.is_empty() {
            self.choose_first(now);
        } else {
            self.follow_successor(now);
        }
    }

    /// Call it with each status as it arrives. Only a fresh one proves that a leader still runs.
    pub(super) fn note_leader(&mut self, status: &Status, now: Instant) {
        if status.leads && self.is_current(&status.cluster) {
            self.choice.led_at = Some(now);
            self.bar_successors();
        }
    }

    /// For each cluster, the nodes at the configured addresses that lead to it.
    pub(super) fn votes(&self) -> BTreeMap<&str, Vec<&Status>> {
        let mut votes = BTreeMap::<&str, Vec<&Status>>::new();
        let identities = self.identities();
        for (address, status) in self.statuses() {
            if self.configured.contains(address) && !status.cluster.is_empty() {
                let cluster = status.cluster.as_str();
                votes.entry(identities.get(cluster).unwrap_or(&cluster)).or_default().push(status);
            }
        }

        // A removed shard can only point to its former cluster, which may be gone by now.
        let mut of_members = votes.clone();
        of_members.retain(|_, voters| !voters.iter().all(|status| has_left(status)));
        if of_members.is_empty() { votes } else { of_members }
    }

    /// The id of the roster of each Raft cluster that is a shard, or has been one. Its own nodes
    /// may not know that: without a quorum, a node cannot apply its log after a restart.
    fn identities(&self) -> BTreeMap<&str, &str> {
        let mut identities = BTreeMap::new();
        for (_, status) in self.statuses() {
            let Some(roster) = roster_of(status) else { continue };
            for cluster in roster.seats.values().map(|seat| &seat.cluster).chain([&status.cluster]) {
                identities.insert(cluster.as_str(), roster.id.as_str());
            }
        }
        identities
    }

    fn choose_first(&mut self, now: Instant) {
        let votes = self.votes();
        let is_majority = |voters: &&Vec<&Status>| {
            2 * voters.iter().filter(|status| !has_left(status)).count() > self.configured.len()
        };
        let (voters, is_in_doubt) = if let Some(voters) = votes.values().find(is_majority) {
            (voters, false)
        } else if self.are_all_tried() {
            // The only cluster precedes all others too.
            let precedes_others = |(own, voters): &(&&str, &Vec<&Status>)| {
                let mut others = votes.iter().filter(|(other, _)| other != own);
                others.all(|(_, theirs)| theirs.iter().any(|their| voters.iter().any(|voter| succeeds(their, voter))))
            };
            let Some((_, voters)) = votes.iter().find(precedes_others) else { return };
            (voters, votes.len() > 1)
        } else {
            return;
        };

        let followed = voters.iter().map(|status| (status.cluster.clone(), BTreeSet::new())).collect();
        self.followed = followed;
        self.choice = Choice { led_at: Some(now), rivals: BTreeSet::new(), is_in_doubt };
    }

    fn follow_successor(&mut self, now: Instant) {
        let Some((address, successor)) = self.successors().next() else { return };
        let is_same = |other: &Status| {
            other.cluster == successor.cluster
                || roster_of(other).zip(roster_of(successor)).is_some_and(|(one, other)| one.id == other.id)
        };
        if !self.successors().all(|(_, other)| is_same(other)) {
            return self.bar_successors();
        }

        let is_silent = !self.statuses().any(|(_, status)| self.is_current(&status.cluster));
        let is_leaderless = self.choice.led_at.is_some_and(|led_at| now - led_at >= LEADERLESS_TIME);
        if !self.are_all_tried() || self.has_leader() || !(is_silent || is_leaderless) {
            return;
        }

        info!(address, cluster = successor.cluster, "following the declared successor of the cluster");
        let followed = [(successor.cluster.clone(), BTreeSet::from([address.clone()]))].into();
        self.followed = followed;
        self.roster = Roster::default();
        self.choice = Choice { led_at: Some(now), ..Choice::default() };
    }

    fn bar_successors(&mut self) {
        let rivals: Vec<String> = self.successors().map(|(_, status)| status.cluster.clone()).collect();
        self.choice.rivals.extend(rivals);
    }

    fn are_all_tried(&self) -> bool {
        self.addresses().into_iter().all(|address| self.by_address.contains_key(address))
    }

    /// Whether a Raft cluster is the one that the proxy keeps to, or one of its present shards.
    fn is_current(&self, cluster: &str) -> bool {
        let has_seat = || self.roster.seats.values().any(|seat| seat.cluster == cluster && !seat.is_removed);
        self.followed.contains_key(cluster) && (self.roster.id.is_empty() || has_seat())
    }

    fn has_leader(&self) -> bool {
        self.statuses().any(|(_, status)| status.leads && self.is_current(&status.cluster))
    }

    /// Whether the proxy has no leader for any client.
    pub(super) fn is_stranded(&self) -> bool {
        self.choice.is_in_doubt || !self.has_leader()
    }

    /// Whether a node belongs to another cluster than the one that the proxy keeps to.
    pub(super) fn is_stranger(&self, status: &Status) -> bool {
        !self.followed.is_empty() && !status.cluster.is_empty() && !self.is_own(status)
    }

    /// The nodes that could serve the clients in place of the proxy's own cluster.
    pub(super) fn strangers(&self) -> impl Iterator<Item = (&String, &Status)> {
        self.statuses().filter(|(_, status)| self.is_stranger(status) && !has_left(status))
    }

    /// Those of them whose cluster was declared the successor of the proxy's own, and is no rival.
    pub(super) fn successors(&self) -> impl Iterator<Item = (&String, &Status)> {
        let is_own = |cluster: &String| {
            self.followed.contains_key(cluster) || self.roster.seats.values().any(|seat| seat.cluster == *cluster)
        };
        let declared = self.strangers().filter(move |(_, status)| status.predecessors.iter().flatten().any(is_own));
        declared.filter(|(_, status)| !self.choice.rivals.contains(&status.cluster))
    }

    /// The id by which an operator names the proxy's cluster. That of any shard would do.
    fn name(&self) -> String {
        self.shards().into_values().find(|cluster| !cluster.is_empty()).unwrap_or_default()
    }

    pub(in crate::discovery) fn passed_over(&self) -> PassedOver {
        let undecided = self.strangers().filter(|(address, _)| self.advice(address).is_some());
        undecided.map(|(address, _)| (address.clone(), self.name())).collect()
    }

    /// What an operator has to do about the stranger at this address, if anything.
    pub(super) fn advice(&self, address: &str) -> Option<String> {
        let (status, _) = self.by_address.get(address)?.as_ref().ok()?;
        let own = self.name();
        if self.choice.rivals.contains(&status.cluster) {
            Some(format!(
                "another cluster answers at {address}. It was declared the successor of cluster {own}, but has run \
                 beside that or beside a second successor: stop the wrong cluster, and restart the proxies"
            ))
        } else if self.is_stranded() && !has_left(status) {
            Some(format!(
                "cluster {own} has no leader, and another cluster answers at {address}. If that replaces it, run \
                 kv-node declare-successor {own} there, or restart the proxies"
            ))
        } else {
            None
        }
    }
}

/// Whether a node knows that its shard was removed or replaced.
fn has_left(status: &Status) -> bool {
    let has_seat =
        |roster: &Roster| roster.seats.values().any(|seat| seat.cluster == status.cluster && !seat.is_removed);
    roster_of(status).is_some_and(|roster| !has_seat(roster))
}

/// Whether the cluster of the first node was declared the successor of that of the second.
fn succeeds(later: &Status, earlier: &Status) -> bool {
    let seats = roster_of(earlier).into_iter().flat_map(|roster| roster.seats.values());
    let mut names = seats.map(|seat| &seat.cluster).chain([&earlier.cluster]);
    names.any(|name| later.predecessors.iter().flatten().any(|predecessor| predecessor == name))
}
