//! The primaries of a Redis Cluster, and their slots.

use kv_store::{SLOTS_COUNT, Slots, slot_of};

use super::error::Error;
use super::source::Server;
use crate::cli::client::Client;
use crate::node::options::join_address;
use crate::resp::Frame;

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
    address: String,
    host_name: Option<String>,
    is_myself: bool,
    slots: Slots,
    /// Only a node's own line says that.
    moves_slots: bool,
}

impl Member {
    /// `id ip:port@port,host flags primary ping pong epoch link slot ...`
    fn parse(line: &str) -> Option<Member> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [_, place, flags, _, _, _, _, _, slots @ ..] = &words[..] else { return None };
        let range = |word: &&str| {
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
        };
        Some(Member {
            address: place.split(['@', ',']).next()?.to_owned(),
            host_name: place.split(',').nth(1).filter(|name| !name.is_empty()).map(str::to_owned),
            is_myself: flags.split(',').any(|flag| flag == "myself"),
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

/// The addresses and slots of all primaries, by their first slot. Certificates are for host names,
/// so those are used if it `encrypts`.
pub(super) fn list(client: &mut Client, encrypts: bool) -> Result<Vec<(String, Slots)>, Error> {
    let mut all = members(client)?;
    all.retain(|member| !member.slots.is_empty());
    all.sort_by_cached_key(|member| member.slots.iter().next());
    if all.iter().map(|member| member.slots.len()).sum::<usize>() != usize::from(SLOTS_COUNT) {
        return Err(Error::Temporary(format!("{}: the Redis Cluster has slots without a primary", client.address())));
    }
    let address = |member: &Member| match (member.address.rsplit_once(':'), &member.host_name) {
        (Some((_, port)), Some(name)) if encrypts => format!("{name}:{port}"),
        (Some(("", _)), _) => client.address().to_owned(),
        (Some((ip, port)), _) => join_address(ip, port),
        (None, _) => member.address.clone(),
    };
    Ok(all.iter().map(|member| (address(member), member.slots.clone())).collect())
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
        assert_eq!(member, Some(Member { address, host_name, is_myself: true, slots, moves_slots: true }));
        assert_eq!(
            Member::parse("id 10.0.0.1:7000@17000 slave other 0 0 1 connected").unwrap().slots,
            Slots::default()
        );
        assert_eq!(Member::parse(""), None);
    }
}
