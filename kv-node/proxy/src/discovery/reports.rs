//! What the nodes have said, and which leaders follow from that.
//!
//! An address may lead to another cluster by mistake. The proxy keeps to one cluster, which only
//! the addresses of its options decide:
//!
//! | it has chosen | it chooses a cluster if |
//! |---|---|
//! | none | most addresses lead to it, or all have been tried and none leads to another |
//! | another | most addresses lead to it, as after a restore |
//!
//! Each shard is a Raft cluster of its own. The shards of one [roster](Roster) count as one cluster
//! in that table, and the proxy follows all that the roster names.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::leaders::{Leader, Leaders, Leadership};
use crate::frame::{Roster, Seat, Status};
use crate::link::LinkError;

/// Most addresses of one Raft cluster that are learned from the nodes.
pub(super) const LEARNED_COUNT_MAX: usize = 64;
/// The ports of so many shards fit into one frame.
const SEATS_COUNT_MAX: usize = 4000;

/// The last status at an address and the endpoint that has sent it, or why there is none.
pub(super) type Report = Result<(Status, Option<SocketAddr>), LinkError>;

pub(super) struct Reports {
    configured: BTreeSet<String>,
    by_address: BTreeMap<String, Report>,
    /// The Raft clusters that the proxy follows, each with the members that its last leader has
    /// named.
    followed: BTreeMap<String, BTreeSet<String>>,
    /// The latest of each seat that their nodes have named, without its addresses.
    roster: Roster,
}

impl Reports {
    pub(super) fn new(addresses: &[String]) -> Reports {
        let configured = addresses.iter().cloned().collect();
        Reports { configured, by_address: BTreeMap::new(), followed: BTreeMap::new(), roster: Roster::default() }
    }

    pub(super) fn addresses(&self) -> BTreeSet<&String> {
        self.configured.iter().chain(self.followed.values().flatten()).collect()
    }

    /// Returns false if the report is no news.
    pub(super) fn add(&mut self, address: String, report: Report) -> bool {
        let is_repeated = match (self.by_address.get(&address), &report) {
            (Some(Ok(before)), Ok(now)) => before == now,
            (Some(Err(before)), Err(now)) => before.to_string() == now.to_string(),
            _ => false,
        };
        if is_repeated {
            return false;
        }

        self.by_address.insert(address, report);
        self.choose_cluster();
        self.follow_roster();
        self.followed = self.followed.keys().map(|cluster| (cluster.clone(), self.learn_members(cluster))).collect();
        let wanted: BTreeSet<String> = self.addresses().into_iter().cloned().collect();
        self.by_address.retain(|address, _| wanted.contains(address));
        true
    }

    fn statuses(&self) -> impl Iterator<Item = (&String, &Status)> {
        self.by_address.iter().filter_map(|(address, report)| Some((address, &report.as_ref().ok()?.0)))
    }

    /// The nodes of a Raft cluster that answer.
    fn members<'a>(&'a self, cluster: &str) -> impl Iterator<Item = (&'a String, &'a Status)> {
        self.statuses().filter(move |(_, status)| status.cluster == cluster)
    }

    /// The rosters that the nodes of the followed Raft clusters have sent.
    fn rosters(&self) -> impl Iterator<Item = &Roster> {
        let trusted = self.statuses().filter(|(_, status)| self.followed.contains_key(&status.cluster));
        trusted.filter_map(|(_, status)| status.roster.as_ref()).filter(|roster| !roster.id.is_empty())
    }

    /// For each cluster, the Raft cluster at each configured address that leads to it.
    fn votes(&self) -> BTreeMap<&str, Vec<&str>> {
        // Not all nodes of a shard name its roster: one may be starting.
        let roster_ids = self.statuses().filter_map(|(_, status)| Some((&status.cluster, &status.roster.as_ref()?.id)));
        let roster_ids: BTreeMap<&String, &String> = roster_ids.filter(|(_, id)| !id.is_empty()).collect();

        let mut votes = BTreeMap::<&str, Vec<&str>>::new();
        for (address, Status { cluster, .. }) in self.statuses() {
            if self.configured.contains(address) && !cluster.is_empty() {
                votes.entry(roster_ids.get(cluster).unwrap_or(&cluster)).or_default().push(cluster);
            }
        }
        votes
    }

    fn choose_cluster(&mut self) {
        let votes = self.votes();
        let are_all_tried = self.configured.iter().all(|address| self.by_address.contains_key(address));
        let is_only_one = self.followed.is_empty() && are_all_tried && votes.len() == 1;
        let Some(voters) = votes.into_values().find(|voters| is_only_one || 2 * voters.len() > self.configured.len())
        else {
            return;
        };

        let is_followed = voters.iter().any(|voter| self.followed.contains_key(*voter));
        // The addresses may be those of one shard, which was wiped or restored beside the others.
        let has_leader = self.followed.keys().any(|cluster| self.leader(cluster).is_some());
        let has_other_shards = self.rosters().next().is_some() && (self.followed.len() > 1 || has_leader);
        if !is_followed && !has_other_shards {
            self.followed = voters.into_iter().map(|voter| (voter.to_owned(), BTreeSet::new())).collect();
            self.roster = Roster::default();
        }
    }

    fn follow_roster(&mut self) {
        let stage = |seat: &Seat| (seat.generation, seat.is_removed, !seat.cluster.is_empty());
        let mut latest = self.roster.clone();
        for roster in self.rosters() {
            if latest.id.is_empty() {
                latest.id.clone_from(&roster.id);
            }
            for (shard, seat) in roster.seats.iter().filter(|_| roster.id == latest.id) {
                let is_later = match latest.seats.get(shard) {
                    Some(known) => stage(seat) > stage(known),
                    None => latest.seats.len() < SEATS_COUNT_MAX,
                };
                if is_later {
                    latest.seats.insert(*shard, Seat { addresses: Vec::new(), ..seat.clone() });
                }
            }
        }
        self.roster = latest;

        // The clients of a removed shard may still wait for their last replies, or for `MOVED`.
        let mut wanted: BTreeSet<String> = self.shards().into_values().filter(|id| !id.is_empty()).collect();
        wanted.extend(self.followed.keys().filter(|cluster| self.members(cluster).next().is_some()).cloned());
        self.followed.retain(|cluster, _| wanted.contains(cluster));
        for cluster in wanted {
            self.followed.entry(cluster).or_default();
        }
    }

    /// See [`Leaders::shards`].
    fn shards(&self) -> BTreeMap<u64, String> {
        if self.roster.id.is_empty() {
            return self.followed.keys().map(|cluster| (1, cluster.clone())).collect();
        }
        let seats = self.roster.seats.iter().filter(|(_, seat)| !seat.is_removed);
        seats.map(|(shard, seat)| (*shard, seat.cluster.clone())).collect()
    }

    /// Only a leader knows that a member has left. Without one, any node may name the next, also
    /// one of another shard. So may a node of a later term than the leader's.
    fn learn_members(&self, cluster: &str) -> BTreeSet<String> {
        let leader = self.leader(cluster).map(|(_, status)| status);
        let is_informed = |status: &&Status| leader.is_none_or(|leader| status.term > leader.term);
        let informed = self.members(cluster).map(|(_, status)| status).filter(is_informed).chain(leader);
        let mut named: BTreeSet<&String> =
            informed.flat_map(|status| [&status.address].into_iter().chain(&status.members)).collect();

        if leader.is_none() {
            let shard = self.roster.seats.iter().find(|(_, seat)| seat.cluster == cluster).map(|(shard, _)| shard);
            let seats = self.rosters().filter_map(|roster| roster.seats.get(shard?));
            named.extend(seats.filter(|seat| seat.cluster == cluster).flat_map(|seat| &seat.addresses));
            named.extend(&self.followed[cluster]);
        }
        named.into_iter().filter(|address| !address.is_empty()).take(LEARNED_COUNT_MAX).cloned().collect()
    }

    /// A node's own address is preferred, because another one may be that of a load balancer.
    fn leader(&self, cluster: &str) -> Option<(&String, &Status)> {
        let leaders = self.members(cluster).filter(|(_, status)| status.leads);
        // Without a login, the leader's own address stands among the members.
        let is_own = |address: &String, status: &Status| *address == status.address || status.members.contains(address);
        leaders.max_by_key(|(address, status)| (status.term, is_own(address, status)))
    }

    pub(super) fn leaders(&self) -> Leaders {
        let by_cluster: BTreeMap<String, Leadership> =
            self.followed.keys().map(|cluster| (cluster.clone(), self.leadership(cluster))).collect();
        let shards = self.shards();

        let usefulness = |leadership: &&Leadership| match leadership {
            Leadership::Known(_) => 0,
            Leadership::Unknown(_) => 1,
            Leadership::Refused(_) => 2,
        };
        let best = shards.values().filter_map(|cluster| by_cluster.get(cluster)).min_by_key(usefulness);
        let any = best.cloned().unwrap_or_else(|| self.without_leader(""));
        Leaders { by_cluster, shards, any }
    }

    fn leadership(&self, cluster: &str) -> Leadership {
        match self.leader(cluster) {
            Some((_, status)) if !status.refusal.is_empty() => Leadership::Refused(status.refusal.clone()),
            Some((address, status)) => Leadership::Known(Leader {
                address: address.clone(),
                endpoint: self.by_address[address].as_ref().ok().and_then(|(_, endpoint)| *endpoint),
                cluster: status.cluster.clone(),
                term: status.term,
                takes_ports: status.roster.is_some(),
            }),
            None => self.without_leader(cluster),
        }
    }

    fn without_leader(&self, cluster: &str) -> Leadership {
        // Clients would wait in vain. A single node may be the first one of a change to TLS.
        let requires_tls =
            |address: &&String| matches!(self.by_address.get(*address), Some(Err(LinkError::RequiresTls)));
        if 2 * self.configured.iter().filter(requires_tls).count() > self.configured.len() {
            return Leadership::Refused(LinkError::RequiresTls.to_string());
        }

        if self.followed.is_empty() && self.votes().len() > 1 {
            // Without their roster, the shards of a divided cluster are different clusters too.
            let mistake = "the addresses in --addr belong to different clusters";
            return match self.statuses().map(|(_, status)| &status.refusal).find(|refusal| !refusal.is_empty()) {
                Some(refusal) => Leadership::Refused(refusal.clone()),
                None => Leadership::Unknown(mistake.to_owned()),
            };
        }

        let own = self.followed.get(cluster).filter(|_| self.followed.len() > 1);
        let reports = self.by_address.iter().filter(|(address, _)| own.is_none_or(|own| own.contains(*address)));
        let failures = reports.filter_map(|(address, report)| Some((address, report.as_ref().err()?)));
        let failures: String = failures.map(|(address, failure)| format!("; {address}: {failure}")).collect();
        Leadership::Unknown(format!("no node that answers is the leader{failures}"))
    }

    /// What an operator should know about an address.
    pub(super) fn warning(&self, address: &str) -> Option<String> {
        let status = match self.by_address.get(address)? {
            Ok((status, _)) => status,
            Err(failure) => return Some(failure.to_string()),
        };
        if !status.cluster.is_empty() && !self.followed.is_empty() && !self.followed.contains_key(&status.cluster) {
            Some("it belongs to another cluster, and is ignored".to_owned())
        } else if status.address.is_empty() {
            Some("it names the members only after a login with --password-file, so keep --addr up to date".to_owned())
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests;
