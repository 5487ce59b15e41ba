//! Finds all shards of a sharded cluster from the address of one node, and talks to each.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::{Duration, Instant};

use thiserror::Error;

use super::access::Access;
use super::client::{Client, ClientError};
use crate::node::options::join_address;
use crate::node::status::shard::ShardStatus;
use crate::resp::Frame;

/// Longer than a node waits for a leader, or for other shards.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(15);
const STATUS_TIME_MAX: Duration = Duration::from_secs(3);
/// How long a shard may be busy, or without a leader.
const PATIENCE: Duration = Duration::from_secs(60);
pub(crate) const ASK_AGAIN_AFTER: Duration = Duration::from_millis(50);

#[derive(Debug, Error)]
pub(crate) enum ShardError {
    #[error("{0}")]
    Client(#[from] ClientError),
    #[error("shard {0} cannot be reached, or has no leader")]
    Unavailable(u64),
    #[error("{0}")]
    Other(String),
}

pub(crate) struct Fleet<'a> {
    access: &'a Access,
    /// The client addresses of each shard, its leader first.
    addresses: BTreeMap<u64, Vec<String>>,
    /// The shards that may have slots.
    pub(crate) registered: BTreeSet<u64>,
}

fn ask(address: &str, access: &Access) -> Result<ShardStatus, ClientError> {
    let mut client = Client::connect_with(address, STATUS_TIME_MAX, access)?;
    let Frame::Bulk(json) = client.call(&["KV.SHARD", "STATUS"])? else { return Err(client.nonsense("not a string")) };
    serde_json::from_slice(&json).map_err(|_| client.nonsense("status format not recognized by this release"))
}

impl<'a> Fleet<'a> {
    /// The shards that the node at `address` knows.
    pub(crate) fn discover(address: &str, access: &'a Access) -> Result<Fleet<'a>, ClientError> {
        let status = ask(address, access)?;
        let mut fleet = Fleet { access, addresses: BTreeMap::new(), registered: BTreeSet::new() };
        fleet.learn(&status, address);
        fleet.registered = match status.ownership {
            Some(_) => status.registered.into_iter().collect(),
            None => fleet.addresses.keys().copied().collect(),
        };
        Ok(fleet)
    }

    /// The same, but `None` if the cluster is not sharded, or of an earlier release.
    pub(crate) fn of_sharded(address: &str, access: &'a Access) -> Result<Option<Fleet<'a>>, ClientError> {
        let is_sharded = super::nodes::ask(address, access)?.shard.is_some();
        is_sharded.then(|| Fleet::discover(address, access)).transpose()
    }

    fn learn(&mut self, status: &ShardStatus, address: &str) {
        for shard in &status.map {
            let members = shard.members.iter().filter(|member| member.port > 0);
            let addresses = members.map(|member| join_address(&member.host, member.port));
            self.addresses.insert(shard.number, addresses.collect());
        }
        // The address that a node announces may not work from this machine; this one does.
        let own = self.addresses.entry(status.shard).or_default();
        own.retain(|known| known != address);
        own.insert(if status.is_leader { 0 } else { own.len() }, address.to_owned());
    }

    /// The shards that run, registered or not.
    pub(crate) fn known(&self) -> impl Iterator<Item = u64> {
        self.addresses.keys().copied()
    }

    /// The client addresses of a shard, as a list for `--addr`.
    pub(crate) fn address_list(&self, shard: u64) -> String {
        self.addresses.get(&shard).map(|all| all.join(",")).unwrap_or_default()
    }

    /// The current status of a shard that has confirmed its slots, from its leader if possible.
    pub(crate) fn status(&mut self, shard: u64) -> Option<ShardStatus> {
        let mut found = None;
        for address in self.addresses.get(&shard).cloned().unwrap_or_default() {
            let Ok(status) = ask(&address, self.access) else { continue };
            if status.shard == shard && status.is_current && status.ownership.is_some() {
                self.learn(&status, &address);
                if found.insert(status).is_leader {
                    break;
                }
            }
        }
        found
    }

    /// The same, but it waits for an election or a start.
    pub(crate) fn await_status(&mut self, shard: u64) -> Result<ShardStatus, ShardError> {
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            if let Some(status) = self.status(shard) {
                return Ok(status);
            }
            sleep(4 * ASK_AGAIN_AFTER);
            // Another shard may know newer addresses.
            let others: Vec<u64> = self.known().filter(|other| *other != shard).collect();
            others.into_iter().find_map(|other| self.status(other));
        }
        Err(ShardError::Unavailable(shard))
    }

    /// Sends `KV.SHARD` with these arguments to a shard, until it is accepted or refused for good.
    pub(crate) fn order(&mut self, shard: u64, arguments: &[&str]) -> Result<Frame, ShardError> {
        let (deadline, request) = (Instant::now() + PATIENCE, [&["KV.SHARD"], arguments].concat());
        loop {
            self.await_status(shard)?;
            let connected = Client::connect_with(&self.addresses[&shard][0], ANSWER_TIME_MAX, self.access);
            match connected.and_then(|mut client| client.call(&request)) {
                Err(ClientError::Refused { text, .. }) if text.starts_with("ERR ") => {
                    return Err(ShardError::Other(text["ERR ".len()..].to_owned()));
                }
                Err(ClientError::Refused { text, address }) if text.starts_with("NOPERM ") => {
                    return Err(ClientError::Refused { text, address }.into());
                }
                Err(_) if Instant::now() < deadline => sleep(4 * ASK_AGAIN_AFTER),
                reply => return Ok(reply?),
            }
        }
    }
}
