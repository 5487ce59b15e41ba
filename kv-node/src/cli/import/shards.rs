//! The primaries of a Redis Cluster, and their slots.

use std::fmt;
use std::ops::RangeInclusive;

use super::error::Error;
use super::source::Server;
use crate::cli::client::Client;
use crate::node::options::join_address;
use crate::resp::Frame;
use kv_store::slot_of;

const SLOTS_COUNT: usize = 16384;

/// A server with a part of the data, or with all of it.
pub(super) struct Primary {
    pub(super) server: Server,
    pub(super) client: Client,
    pub(super) slots: Slots,
}

/// Empty for a server that is not part of a Redis Cluster. The text names a shard through
/// failovers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Slots(Vec<RangeInclusive<u16>>);

impl Slots {
    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.0.is_empty() || {
            let slot = slot_of(key);
            self.0.iter().any(|range| range.contains(&slot))
        }
    }
}

impl fmt::Display for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges: Vec<String> = self.0.iter().map(|range| format!("{}-{}", range.start(), range.end())).collect();
        f.write_str(&ranges.join(","))
    }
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
            Some(first.parse().ok()?..=last.parse().ok()?)
        };
        Some(Member {
            address: place.split(['@', ',']).next()?.to_owned(),
            host_name: place.split(',').nth(1).filter(|name| !name.is_empty()).map(str::to_owned),
            is_myself: flags.split(',').any(|flag| flag == "myself"),
            slots: Slots(slots.iter().filter_map(range).collect()),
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
    all.retain(|member| !member.slots.0.is_empty());
    all.sort_by_key(|member| *member.slots.0[0].start());
    if all.iter().flat_map(|member| &member.slots.0).map(ExactSizeIterator::len).sum::<usize>() != SLOTS_COUNT {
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

impl Primary {
    /// Fails if it is moving slots, or has other ones than before.
    pub(super) fn check_slots(&mut self) -> Result<(), Error> {
        if self.slots.0.is_empty() {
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
    fn lines_of_cluster_nodes() {
        let member =
            Member::parse("id ::1:7000@17000,a.example,tls-port=0 myself,master - 0 0 1 connected 0-9 12 [5->-id]");
        let (address, host_name) = ("::1:7000".to_owned(), Some("a.example".to_owned()));
        let slots = Slots(vec![0..=9, 12..=12]);
        assert_eq!(member, Some(Member { address, host_name, is_myself: true, slots, moves_slots: true }));
        assert_eq!(
            Member::parse("id 10.0.0.1:7000@17000 slave other 0 0 1 connected").unwrap().slots,
            Slots::default()
        );
        assert_eq!(Member::parse(""), None);
    }
}
