//! The nodes of a Redis Cluster, and the slots of its primaries.

use kv_node_resp::Frame;
use kv_server::unstable::options::join_address;
use kv_store::unstable::{SLOTS_COUNT, Slots, slot_of};

use super::error::Error;
use super::source::Server;
use crate::cli::remote::client::Client;

/// A server with a part of the data, or with all of it.
pub(super) struct Primary {
    pub(super) server: Server,
    pub(super) client: Client,
    /// Empty for a server that is not part of a Redis Cluster.
    pub(super) slots: Slots,
}

/// A line of `CLUSTER NODES`.
#[derive(Debug, PartialEq, Eq)]
struct Member {
    id: String,
    address: String,
    host_name: Option<String>,
    is_myself: bool,
    /// Whether it is a replica that may replace its primary without an operator.
    is_promotable: bool,
    slots: Slots,
    /// Only a node's own line says that.
    moves_slots: bool,
}

impl Member {
    /// `id ip:port@port,host flags primary ping pong epoch link slot ...`
    fn parse(line: &str) -> Option<Member> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [id, place, flags, _, _, _, _, _, slots @ ..] = &words[..] else { return None };
        let range = |word: &&str| {
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
        };
        let has_flag = |name: &str| flags.split(',').any(|flag| flag == name);
        Some(Member {
            id: (*id).to_owned(),
            address: place.split(['@', ',']).next()?.to_owned(),
            host_name: place.split(',').nth(1).filter(|name| !name.is_empty()).map(str::to_owned),
            is_myself: has_flag("myself"),
            is_promotable: has_flag("slave") && !has_flag("nofailover"),
            slots: slots.iter().filter_map(range).flatten().collect(),
            moves_slots: slots.iter().any(|word| word.starts_with('[')),
        })
    }
}

fn members(client: &mut Client) -> Result<Vec<Member>, Error> {
    let Frame::Bulk(text) = client.call(&["CLUSTER", "NODES"])? else {
        return Err(client.nonsense("CLUSTER NODES is not a string").into());
    };
    Ok(String::from_utf8_lossy(&text).lines().filter_map(Member::parse).collect())
}

/// A Redis Cluster as one of its nodes sees it.
pub(super) struct Topology {
    /// The node that was asked.
    asked: Server,
    members: Vec<Member>,
}

impl Topology {
    pub(super) fn ask(server: &Server, client: &mut Client) -> Result<Topology, Error> {
        Ok(Topology { asked: server.clone(), members: members(client)? })
    }

    /// The id of the node that was asked.
    pub(super) fn own_id(&self) -> Option<&str> {
        self.members.iter().find(|member| member.is_myself).map(|member| member.id.as_str())
    }

    /// All nodes with their ids, the one that was asked first.
    pub(super) fn nodes(&self) -> Vec<(String, Server)> {
        let mut all: Vec<&Member> = self.members.iter().collect();
        all.sort_by_key(|member| !member.is_myself);
        all.into_iter().filter_map(|member| Some((member.id.clone(), self.server_of(member)?))).collect()
    }

    /// All primaries with their slots, by their first slot.
    pub(super) fn primaries(&self) -> Result<Vec<(Server, Slots)>, Error> {
        let owners = self.members.iter().filter(|member| !member.slots.is_empty());
        let mut all: Vec<_> =
            owners.filter_map(|member| Some((self.server_of(member)?, member.slots.clone()))).collect();
        all.sort_by_cached_key(|(_, slots)| slots.iter().next());
        if all.iter().map(|(_, slots)| slots.len()).sum::<usize>() != usize::from(SLOTS_COUNT) {
            let address = &self.asked.address;
            return Err(Error::Temporary(format!("{address}: the Redis Cluster has slots without a primary")));
        }
        Ok(all)
    }

    /// The replicas that a failover may promote, with their ids, including those that are down.
    pub(super) fn promotable_replicas(&self) -> Vec<(String, Server)> {
        let replicas = self.members.iter().filter(|member| member.is_promotable);
        replicas.filter_map(|member| Some((member.id.clone(), self.server_of(member)?))).collect()
    }

    /// `None` if the address is unknown. With TLS, the host name is used, as certificates name it.
    fn server_of(&self, member: &Member) -> Option<Server> {
        let address = match (member.address.rsplit_once(':'), &member.host_name) {
            (Some((_, port)), Some(name)) if self.asked.encrypts => format!("{name}:{port}"),
            (Some(("", _)), _) if member.is_myself => self.asked.address.clone(),
            (Some(("", _)), _) => return None,
            (Some((ip, port)), _) => join_address(ip, port),
            (None, _) => member.address.clone(),
        };
        Some(self.asked.at(address))
    }
}

/// The text by which an import position names a primary through failovers. It is stored, and unlike
/// that of [`Slots`] it has both ends of every range.
pub(super) fn position_text(slots: &Slots) -> String {
    slots.ranges().iter().map(|range| format!("{}-{}", range.start(), range.end())).collect::<Vec<_>>().join(",")
}

impl Primary {
    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.slots.is_empty() || self.slots.contains(slot_of(key))
    }

    /// Fails if it is moving slots, or has other ones than before.
    pub(super) fn check_slots(&mut self) -> Result<(), Error> {
        if self.slots.is_empty() {
            return Ok(());
        }
        let all = members(&mut self.client)?;
        match all.iter().find(|member| member.slots == self.slots) {
            Some(member) if member.is_myself && !member.moves_slots => Ok(()),
            Some(member) if !member.is_myself => {
                Err(Error::Temporary(format!("{} is no longer a primary", self.server.address)))
            }
            _ => Err(Error::SlotsMoved),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_has_both_ends_of_every_range() {
        assert_eq!(["", "0-9,12"].map(|text| position_text(&text.parse().unwrap())), ["", "0-9,12-12"]);
    }

    #[test]
    fn lines_of_cluster_nodes() {
        let member =
            Member::parse("id ::1:7000@17000,a.example,tls-port=0 myself,master - 0 0 1 connected 0-9 12 [5->-id]");
        let (address, host_name) = ("::1:7000".to_owned(), Some("a.example".to_owned()));
        let slots: Slots = "0-9,12".parse().unwrap();
        assert_eq!(
            member,
            Some(Member {
                id: "id".into(),
                address,
                host_name,
                is_myself: true,
                is_promotable: false,
                slots,
                moves_slots: true
            })
        );
        assert_eq!(
            Member::parse("id 10.0.0.1:7000@17000 slave other 0 0 1 connected").unwrap().slots,
            Slots::default()
        );
        assert_eq!(Member::parse(""), None);
    }
}
