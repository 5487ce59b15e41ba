//! `kv-node member replace`: puts the nodes of a new machine in the place of those of an old one.
//!
//! In each shard that has a member on the old machine, or in the unsharded cluster:
//!
//! 1. The new node is added in the role of the old one, and catches up.
//! 2. The old node is removed. So the shard never has fewer copies than before.
//! 3. The roster gets the shard's addresses, which a new or restored shard has from nowhere else.
//!
//! The command keeps no state. It reads from the leaders which steps are left, so it can be run
//! again after an interruption.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use kv_node_resp::Frame;
use kv_server::unstable::options::{join_address, split_address};
use kv_server::unstable::ownership::Seat;
use kv_server::unstable::status::NodeStatus;
use thiserror::Error;

use super::init::machine::{Host, PEER_PORT_OFFSET};
use super::member::{ASK_AGAIN_AFTER, LeaderError, add_request, ask_the_leader, remove_request};
use super::remote::access::Access;
use super::remote::client::ClientError;
use super::remote::nodes::ask;
use super::remote::shards::{Fleet, ShardError};
use super::{addresses, print_error, print_line};

/// How long a new node may be down or without a leader. Otherwise it may take any time to catch up.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Time between two lines about a node that catches up.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(super) struct ReplaceArgs {
    /// Remove the nodes on this host, which may be down. With a client port, as in HOST:PORT,
    /// remove only that node.
    #[arg(value_parser = Host::parse)]
    old: Host,
    /// Add the nodes that run on this host with empty directories. If they have other ports than
    /// the old ones, write HOST:PORT with the first of their consecutive client ports.
    #[arg(value_parser = Host::parse)]
    new: Host,
    /// Connect to the node at this client address. Any node of any shard will do. With a
    /// comma-separated list, the command also works while some nodes are down.
    #[arg(long, value_name = "ADDR")]
    addr: String,
    #[command(flatten)]
    access: Access,
}

#[derive(Debug, Error)]
enum ReplaceError {
    #[error("{0}")]
    Leader(#[from] LeaderError),
    #[error("{0}")]
    Client(#[from] ClientError),
    #[error("{0}")]
    Shard(#[from] ShardError),
    #[error("nothing was changed: {0}")]
    Refused(String),
    #[error("node {0} is down, or no leader reaches it; see kv-node status")]
    NotJoined(u64),
    #[error("the replacement is not complete: keep the old machine, and run the command again")]
    Unfinished,
    #[error("no member is at {old}, but the number of voters is even: check whether it is one of {members}")]
    SpareVoter { old: String, members: String },
}

/// A shard or an unsharded cluster, as its leader sees it.
struct Group {
    shard: Option<u64>,
    cluster_id: Option<String>,
    /// Client addresses that lead to its leader, as a list for `--addr`.
    through: String,
    /// In the order of their ids, from before any change.
    members: Vec<Member>,
}

#[derive(Clone)]
struct Member {
    id: u64,
    is_voter: bool,
    peer_addr: String,
    /// `None` if the leader has not met it since its own start.
    addr: Option<String>,
}

/// A node on the new machine.
struct NewNode {
    /// Where it has answered.
    addr: String,
    status: NodeStatus,
}

pub(super) fn run(args: &ReplaceArgs) -> ExitCode {
    replace(args).map_err(print_error).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn replace(args: &ReplaceArgs) -> Result<(), ReplaceError> {
    let access = &args.access;
    // A shard that fails must not keep the others from getting their copy back.
    let mut is_complete = true;
    let mut fail = |shard: Option<u64>, error: ReplaceError| {
        print_error(format_args!("{}{error}", prefix(shard)));
        is_complete = false;
    };

    let mut groups = Vec::new();
    for (shard, through) in addresses_by_shard(&args.addr, access)? {
        match Group::ask(shard, through, access) {
            Ok(group) => groups.push(group),
            Err(error) => fail(shard, error),
        }
    }
    let is_concerned = |member: &Member| member.is_at(&args.old) || member.is_on(&args.new);
    groups.retain(|group| group.members.iter().any(is_concerned));

    let pairs = plan(&groups, args)?;
    let has_found_old = pairs.iter().any(Option::is_some);
    for (group, pair) in groups.iter_mut().zip(pairs) {
        if let Some((old, new)) = pair
            && let Err(error) = group.swap(&old, &new, access)
        {
            fail(group.shard, error);
        }
    }
    for group in &groups {
        if let Err(error) = group.update_roster(access) {
            fail(group.shard, error);
        }
    }

    if !is_complete {
        return Err(ReplaceError::Unfinished);
    }
    // After an interruption, a misspelled host must not pass for one that is gone.
    if !has_found_old && let Some(group) = groups.iter().find(|group| group.has_spare_voter()) {
        let members: Vec<&str> = group.members.iter().map(|member| &member.peer_addr[..]).collect();
        return Err(ReplaceError::SpareVoter { old: args.old.to_string(), members: members.join(", ") });
    }
    print_line(format_args!("no member is at {} any more: stop its nodes now", args.old));
    Ok(())
}

/// A list of client addresses for each shard, or one for the unsharded cluster.
fn addresses_by_shard(list: &str, access: &Access) -> Result<Vec<(Option<u64>, String)>, ReplaceError> {
    let address = addresses::choose(list, access);
    let Some(fleet) = Fleet::of_sharded(address, access)? else { return Ok(vec![(None, address.to_owned())]) };
    let Some(roster) = &fleet.roster else {
        return Err(ReplaceError::Refused(format!("the node at {address} does not know the shards: ask another one")));
    };
    let held = roster.seats.iter().filter(|(_, seat)| seat.is_held());
    Ok(held.map(|(shard, _)| (Some(*shard), fleet.address_list(*shard))).collect())
}

/// For each group, its old member and the new node, unless that member is gone already.
fn plan(groups: &[Group], args: &ReplaceArgs) -> Result<Vec<Option<(Member, NewNode)>>, ReplaceError> {
    let members = || groups.iter().flat_map(|group| &group.members);
    if !members().any(|member| member.is_at(&args.old) || member.is_at(&args.new)) {
        return Err(ReplaceError::Refused(format!("no member is at {}; see kv-node member list", args.old)));
    }

    let mut found = Vec::new();
    let mut failures = String::new();
    let mut ports = new_ports(groups, args).into_iter();
    let mut pairs = Vec::new();
    for group in groups {
        let refusal = |reason: String| ReplaceError::Refused(format!("{}{reason}", prefix(group.shard)));
        let Some(old) = group.member_at(&args.old).map_err(refusal)? else {
            pairs.push(None);
            continue;
        };

        let new = loop {
            if let Some(at) = found.iter().position(|node: &NewNode| node.status.shard == group.shard) {
                break found.remove(at);
            }
            let Some(port) = ports.next() else {
                return Err(refusal(format!("no node for it was found on {}{failures}", args.new)));
            };
            let addr = join_address(&args.new.name, port);
            match ask(&addr, &args.access) {
                Ok(status) => found.push(NewNode { addr, status }),
                Err(error) => failures += &format!("; {error}"),
            }
        };
        let NodeStatus { id, peer_addr, cluster_id, .. } = &new.status;
        group.check_successor(old, *id, peer_addr, cluster_id.as_deref()).map_err(refusal)?;
        pairs.push(Some((old.clone(), new)));
    }
    Ok(pairs)
}

/// The client ports at which the new nodes may listen. `kv-node init` gives the nodes of a machine
/// consecutive ones.
fn new_ports(groups: &[Group], args: &ReplaceArgs) -> BTreeSet<u16> {
    let from = |first: u16| (first..=u16::MAX).take(groups.len());
    if let Some(first) = args.new.port {
        return from(first).collect();
    }

    let members = groups.iter().flat_map(|group| &group.members);
    let concerned = members.filter(|member| member.is_at(&args.old) || member.is_on(&args.new));
    let known: BTreeSet<u16> = concerned.map(Member::client_port).collect();
    known.first().copied().into_iter().flat_map(from).chain(known.iter().copied()).collect()
}

/// The start of a line about a shard.
fn prefix(shard: Option<u64>) -> String {
    shard.map(|shard| format!("shard {shard}: ")).unwrap_or_default()
}

impl Group {
    fn ask(shard: Option<u64>, through: String, access: &Access) -> Result<Group, ReplaceError> {
        let status = match ask_the_leader(&through, access, &["KV.STATUS".to_owned()])? {
            Frame::Bulk(json) => NodeStatus::from_json(&json),
            _ => None,
        };
        let Some(leader) = status.filter(|status| status.shard == shard) else {
            return Err(ClientError::Nonsense { address: through, what: "not the status of this cluster" }.into());
        };

        let member = |(id, role): (&u64, &String)| {
            let (peer_addr, addr) = match leader.peers.iter().find(|peer| peer.id == *id) {
                Some(peer) => (peer.peer_addr.clone(), peer.addr.clone()),
                None if *id == leader.id => (leader.peer_addr.clone(), Some(leader.addr.clone())),
                None => (String::new(), None),
            };
            Member { id: *id, is_voter: role == "voter", peer_addr, addr }
        };
        let members = leader.members.iter().map(member).collect();
        Ok(Group { shard, cluster_id: leader.cluster_id, through, members })
    }

    fn member_at(&self, host: &Host) -> Result<Option<&Member>, String> {
        let mut found = self.members.iter().filter(|member| member.is_at(host));
        match (found.next(), found.next()) {
            (Some(one), Some(other)) => {
                Err(format!("nodes {} and {} are both on {host}: add the client port of one", one.id, other.id))
            }
            (only, _) => Ok(only),
        }
    }

    /// Whether it has an even number of voters, as a run leaves it between its first two steps.
    fn has_spare_voter(&self) -> bool {
        self.members.iter().filter(|member| member.is_voter).count() % 2 == 0
    }

    /// An error if the node with this id, address and cluster cannot take the place of `old`.
    fn check_successor(&self, old: &Member, id: u64, peer_addr: &str, cluster_id: Option<&str>) -> Result<(), String> {
        if cluster_id.is_some() && cluster_id != self.cluster_id.as_deref() {
            return Err(format!("node {id} at {peer_addr} belongs to another cluster: it needs an empty directory"));
        }
        let Some(same) = self.members.iter().find(|member| member.id == id) else { return Ok(()) };
        if id == old.id || same.peer_addr != peer_addr {
            return Err(format!("the member at {} has the id {id}: the new node needs an unused one", same.peer_addr));
        }

        // Without a sign of an interrupted run, the operator has probably named a machine that has
        // long been a member, and the cluster would lose a copy.
        if same.is_voter && !(old.is_voter && self.has_spare_voter()) {
            return Err(format!(
                "node {id} is a voter already. To do without node {0} anyway, run kv-node member remove {0}",
                old.id
            ));
        }
        Ok(())
    }

    fn swap(&mut self, old: &Member, new: &NewNode, access: &Access) -> Result<(), ReplaceError> {
        let prefix = prefix(self.shard);
        let NodeStatus { id, peer_addr, .. } = &new.status;
        // The old node may be the only one that the list has.
        self.through += &format!(",{}", new.addr);

        loop {
            let is_added = match ask_the_leader(&self.through, access, &add_request(*id, peer_addr, !old.is_voter)) {
                Ok(_) => true,
                Err(error) if error.is_pending() => {
                    print_error(format_args!("{prefix}{error}"));
                    false
                }
                Err(error) => return Err(error.into()),
            };
            // A learner counts as added before it has any data.
            new.await_service(access)?;
            if is_added {
                break;
            }
        }
        print_line(format_args!("{prefix}node {id} is a {}", if old.is_voter { "voter" } else { "learner" }));

        ask_the_leader(&self.through, access, &remove_request(old.id))?;
        print_line(format_args!("{prefix}node {} was removed", old.id));
        Ok(())
    }

    fn update_roster(&self, access: &Access) -> Result<(), ReplaceError> {
        let Some(shard) = self.shard else { return Ok(()) };

        // Catching up may have taken hours. The order would bring a removed shard back.
        let members = Group::ask(self.shard, self.through.clone(), access)?.members;
        let current: Vec<&str> = members.iter().filter_map(|member| member.addr.as_deref()).collect();
        let mut fleet = Fleet::discover(addresses::choose(&current.join(","), access), access)?;
        let roster = fleet.await_status(shard)?.ownership.and_then(|own| own.roster);
        if !roster.is_some_and(|roster| roster.seats.get(&shard).is_some_and(Seat::is_held)) {
            return Ok(());
        }

        let number = shard.to_string();
        let mut order = vec!["ADD", &number];
        order.extend(members.iter().map(|member| &member.peer_addr[..]).filter(|address| !address.is_empty()));
        fleet.order(shard, &order)?;
        Ok(())
    }
}

impl Member {
    fn is_on(&self, host: &Host) -> bool {
        let mut addresses = self.addr.iter().chain([&self.peer_addr]);
        addresses.any(|address| split_address(address).0.trim_end_matches('.').eq_ignore_ascii_case(&host.name))
    }

    /// Whether it is on this host, and has its port if there is one.
    fn is_at(&self, host: &Host) -> bool {
        self.is_on(host) && host.port.is_none_or(|port| port == self.client_port())
    }

    /// If it is unknown, the one that `kv-node init` would have chosen.
    fn client_port(&self) -> u16 {
        match &self.addr {
            Some(address) => split_address(address).1,
            None => split_address(&self.peer_addr).1.saturating_sub(PEER_PORT_OFFSET),
        }
    }
}

impl NewNode {
    /// Waits until it is a member that can serve clients.
    fn await_service(&self, access: &Access) -> Result<(), ReplaceError> {
        let mut busy_at = Instant::now();
        let mut reported_at = Instant::now();
        while busy_at.elapsed() < SILENCE_MAX {
            if let Ok(NodeStatus { id, member, problems, leader, role, .. }) = ask(&self.addr, access) {
                if member.is_some() && problems.is_empty() {
                    return Ok(());
                }
                if leader.is_some() || role == "loading" {
                    busy_at = Instant::now();
                }
                if reported_at.elapsed() >= REPORT_INTERVAL {
                    print_error(format_args!("waiting for node {id}: {}", problems.join("; ")));
                    reported_at = Instant::now();
                }
            }
            sleep(ASK_AGAIN_AFTER);
        }
        Err(ReplaceError::NotJoined(self.status.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members on the hosts with these letters, with ids from 1. A capital letter is a learner.
    fn group(hosts: &str, peer_port: u16) -> Group {
        let member = |(id, host): (u64, char)| {
            let peer_addr = format!("{}:{peer_port}", host.to_ascii_lowercase());
            Member { id, is_voter: host.is_lowercase(), peer_addr, addr: None }
        };
        let members = (1..).zip(hosts.chars()).map(member).collect();
        Group { shard: None, cluster_id: Some("ours".to_owned()), through: String::new(), members }
    }

    #[test]
    fn a_successor_is_new_or_from_an_interrupted_run() {
        for (hosts, id, peer_addr, cluster_id, refusal) in [
            ("abc", 4, "d:1", None, ""),
            ("abcD", 4, "d:1", Some("ours"), ""),
            ("abcd", 4, "d:1", Some("ours"), ""),
            ("ad", 2, "d:1", Some("ours"), ""),
            ("abc", 4, "d:1", Some("theirs"), "another cluster"),
            ("abc", 3, "d:1", None, "needs an unused one"),
            ("abcd", 1, "a:1", Some("ours"), "needs an unused one"),
            ("abc", 3, "c:1", Some("ours"), "is a voter already"),
            ("Abc", 3, "c:1", Some("ours"), "is a voter already"),
        ] {
            let group = group(hosts, 1);
            let error = group.check_successor(&group.members[0], id, peer_addr, cluster_id).err().unwrap_or_default();
            assert!(error.contains(refusal) && error.is_empty() == refusal.is_empty(), "{hosts} {id}: {error}");
        }
    }

    #[test]
    fn new_nodes_have_the_ports_of_the_old_ones_or_consecutive_ones() {
        let groups = [group("dbc", 7101), group("abc", 7103)];
        for (new, expected) in [("d", &[7001, 7002, 7003][..]), ("d:8001", &[8001, 8002])] {
            let [old, new] = ["a", new].map(|text| Host::parse(text).unwrap());
            let args = ReplaceArgs { old, new, addr: String::new(), access: Access::default() };
            assert_eq!(Vec::from_iter(new_ports(&groups, &args)), expected);
        }
    }

    #[test]
    fn a_host_with_two_members_needs_a_port() {
        let mut group = group("aab", 7101);
        group.members[1].addr = Some("a:6379".to_owned());
        let id_at = |text| group.member_at(&Host::parse(text).unwrap()).map(|found| found.map(|member| member.id));
        assert!(id_at("a").is_err());
        assert_eq!(["a:7001", "a:6379", "B", "c"].map(id_at), [Some(1), Some(2), Some(3), None].map(Ok));
    }
}
