//! What the nodes have said, and which leaders follow from that.
//!
//! An address may lead to another cluster by mistake, so the proxy keeps to one: see [`choice`].
//! Each shard is a Raft cluster of its own, and the proxy follows all that the [`Roster`] names.

mod choice;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use tokio::time::Instant;

use self::choice::Choice;
pub(super) use self::choice::PassedOver;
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
    choice: Choice,
}

impl Reports {
    pub(super) fn new(addresses: &[String]) -> Reports {
        Reports {
            configured: addresses.iter().cloned().collect(),
            by_address: BTreeMap::new(),
            followed: BTreeMap::new(),
            roster: Roster::default(),
            choice: Choice::default(),
        }
    }

    pub(super) fn addresses(&self) -> BTreeSet<&String> {
        self.configured.iter().chain(self.followed.values().flatten()).collect()
    }

    /// Returns false if the report is no news.
    pub(super) fn add(&mut self, address: String, report: Report, now: Instant) -> bool {
        let is_repeated = match (self.by_address.get(&address), &report) {
            (Some(Ok(before)), Ok(now)) => before == now,
            (Some(Err(before)), Err(now)) => before.to_string() == now.to_string(),
            _ => false,
        };
        if let Ok((status, _)) = &report {
            self.note_leader(status, now);
        }
        // Time alone can decide for a successor.
        if is_repeated && self.successors().next().is_none() {
            return false;
        }

        self.by_address.insert(address, report);
        self.choose_cluster(now);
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

    /// Whether a node belongs to the cluster that the proxy keeps to, or has belonged to it.
    fn is_own(&self, status: &Status) -> bool {
        self.followed.contains_key(&status.cluster) || roster_of(status).is_some_and(|its| its.id == self.roster.id)
    }

    /// The rosters that the nodes of that cluster have sent.
    fn rosters(&self) -> impl Iterator<Item = &Roster> {
        self.statuses().filter(|(_, status)| self.is_own(status)).filter_map(|(_, status)| roster_of(status))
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
        if self.choice.is_in_doubt {
            return Leaders { any: self.without_leader(""), ..Leaders::unknown() };
        }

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
            // Nodes of 0.1.6 send no roster to a proxy without the ports of the shards. So the
            // shards of their divided cluster look like different clusters.
            let is_refusing_shard = |status: &&Status| status.roster.is_none() && !status.refusal.is_empty();
            return match self.statuses().map(|(_, status)| status).find(is_refusing_shard) {
                Some(status) => Leadership::Refused(status.refusal.clone()),
                None => Leadership::Unknown("the addresses in --addr belong to different clusters".to_owned()),
            };
        }
        if self.is_stranded()
            && let Some(advice) = self.strangers().find_map(|(address, _)| self.advice(address))
        {
            return Leadership::Unknown(advice);
        }
        if self.choice.is_in_doubt {
            let advice =
                "a cluster and its declared successor have both answered: stop the wrong one, and restart the proxy";
            return Leadership::Unknown(advice.to_owned());
        }

        let own = self.followed.get(cluster).filter(|_| self.followed.len() > 1);
        let reports = self.by_address.iter().filter(|(address, _)| own.is_none_or(|own| own.contains(*address)));
        let failures = reports.filter_map(|(address, report)| Some((address, report.as_ref().err()?)));
        let failures: String = failures.map(|(address, failure)| format!("; {address}: {failure}")).collect();
        Leadership::Unknown(format!("no node that answers is the leader{failures}"))
    }

    /// What an operator should know about an address.
    pub(super) fn warning(&self, address: &str, has_login: bool) -> Option<String> {
        let status = match self.by_address.get(address)? {
            Ok((status, _)) => status,
            Err(failure) => return Some(failure.to_string()),
        };
        if self.is_stranger(status) {
            Some(self.advice(address).unwrap_or_else(|| "it belongs to another cluster, and is ignored".to_owned()))
        } else if !status.leads || !status.refusal.is_empty() || !status.address.is_empty() {
            // Only a leader is sure to know the users. Another node may be starting, or empty.
            None
        } else if has_login {
            Some("it has refused the login, and does not name the members: create the proxy's user".to_owned())
        } else {
            Some("it names the members only after a login with --password-file, so keep --addr up to date".to_owned())
        }
    }
}

/// The roster that a node has sent, if it belongs to a sharded cluster.
fn roster_of(status: &Status) -> Option<&Roster> {
    status.roster.as_ref().filter(|roster| !roster.id.is_empty())
}

#[cfg(test)]
mod tests;
