//! Finds all shards of a sharded cluster from the address of one node, and talks to each.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::{Duration, Instant};

use kv_node_resp::Frame;
use kv_server::unstable::options::join_address;
use kv_server::unstable::ownership::{Claims, Roster, Stage};
use kv_server::unstable::shards::map::Member;
use kv_server::unstable::status::shard::ShardStatus;
use thiserror::Error;

use super::access::Access;
use super::client::{Client, ClientError};
use crate::cli::print_error;

/// Longer than a node waits for a leader, or for other shards.
pub(crate) const ANSWER_TIME_MAX: Duration = Duration::from_secs(15);
const STATUS_TIME_MAX: Duration = Duration::from_secs(3);
/// How long a shard may be busy, or without a leader.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long a shard may take to hear that it has got a seat.
const ADMISSION_TIME_MAX: Duration = Duration::from_secs(10);
/// A shorter wait, such as that for an election, is not worth a message.
const SILENT_TIME_MAX: Duration = Duration::from_secs(2);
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
    /// The members of each shard, as the latest answer has shown them.
    pub(crate) members: BTreeMap<u64, Vec<Member>>,
    /// The shards that may have slots.
    pub(crate) registered: BTreeSet<u64>,
    /// That of the first node, if its cluster has one.
    pub(crate) roster: Option<Roster>,
    /// The latest claims that the answers have shown.
    pub(crate) claims: Claims,
    /// The stage of each shard that has answered from outside of the cluster, when it was last
    /// asked.
    pub(crate) outsiders: BTreeMap<u64, Stage>,
    /// The shard of the first node, if another Raft cluster has its number now.
    pub(crate) replaced: Option<u64>,
    /// The shard that has answered as an undivided one.
    pub(crate) undivided: Option<u64>,
    /// What the answers have said about strangers.
    pub(crate) strangers: BTreeSet<String>,
    /// The part of `strangers` that makes a check fail.
    pub(crate) conflicts: BTreeSet<String>,
}

/// Tells the operator what a command waits for, once that takes noticeably long.
struct Waiting {
    since: Instant,
    told: BTreeSet<String>,
}

impl Waiting {
    fn new() -> Waiting {
        Waiting { since: Instant::now(), told: BTreeSet::new() }
    }

    fn because(&mut self, reason: String) {
        if self.since.elapsed() >= SILENT_TIME_MAX && !self.told.contains(&reason) {
            print_error(format_args!("waiting for up to {} s: {reason}", PATIENCE.as_secs()));
            self.told.insert(reason);
        }
    }
}

fn ask(address: &str, access: &Access) -> Result<ShardStatus, ClientError> {
    let mut client = Client::connect_with(address, STATUS_TIME_MAX, access)?;
    let Frame::Bulk(json) = client.call(&["KV.SHARD", "STATUS"])? else { return Err(client.nonsense("not a string")) };
    ShardStatus::from_json(&json).ok_or_else(|| client.unreadable_status())
}

impl<'a> Fleet<'a> {
    /// The shards that the node at `address` knows.
    pub(crate) fn discover(address: &str, access: &'a Access) -> Result<Fleet<'a>, ClientError> {
        let status = ask(address, access)?;
        let roster = status.ownership.as_ref().and_then(|own| own.roster.clone());
        let mut fleet = Fleet {
            access,
            addresses: BTreeMap::new(),
            members: BTreeMap::new(),
            registered: BTreeSet::new(),
            roster,
            claims: Claims::default(),
            outsiders: BTreeMap::new(),
            replaced: (status.stage == Stage::Replaced).then_some(status.shard),
            undivided: None,
            strangers: BTreeSet::new(),
            conflicts: BTreeSet::new(),
        };
        fleet.learn(&status, address);
        if status.stage.is_outside() {
            fleet.outsiders.insert(status.shard, status.stage);
        }
        fleet.registered = match status.ownership {
            Some(own) if own.waiting.is_none() => status.registered.into_iter().collect(),
            _ => fleet.addresses.keys().copied().collect(),
        };
        Ok(fleet)
    }

    /// The same, but `None` if the cluster is not sharded.
    pub(crate) fn of_sharded(address: &str, access: &'a Access) -> Result<Option<Fleet<'a>>, ClientError> {
        let is_sharded = super::nodes::ask(address, access)?.shard.is_some();
        is_sharded.then(|| Fleet::discover(address, access)).transpose()
    }

    fn learn(&mut self, status: &ShardStatus, address: &str) {
        if let Some(own) = &status.ownership {
            self.claims = self.claims.merged(&own.claims);
            self.undivided = self.undivided.or(own.is_undivided.then_some(own.shard));
        }
        self.strangers.extend(status.strangers.iter().cloned());
        self.conflicts.extend(status.conflicts.iter().cloned());
        for shard in &status.map {
            let members = shard.members.iter().filter(|member| member.port > 0);
            let addresses = members.map(|member| join_address(&member.host, member.port));
            self.addresses.insert(shard.number, addresses.collect());
            self.members.insert(shard.number, shard.members.clone());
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
            if status.shard != shard || !status.is_current || !self.is_of_this_cluster(&status) {
                continue;
            }
            // A removed shard answers until its nodes are stopped.
            if status.stage.is_outside() && status.stage != Stage::Removed {
                self.outsiders.insert(shard, status.stage);
                continue;
            }
            self.outsiders.remove(&shard);
            self.learn(&status, &address);
            if found.insert(status).is_leader {
                break;
            }
        }
        found
    }

    /// The address of each node of a shard, with its answer.
    pub(crate) fn ask_each_node(&self, shard: u64) -> Vec<(String, Result<ShardStatus, ClientError>)> {
        let addresses = self.addresses.get(&shard).into_iter().flatten();
        addresses.map(|address| (address.clone(), ask(address, self.access))).collect()
    }

    /// Whether a shard has confirmed its slots, and is not one of another cluster at a reused
    /// address.
    fn is_of_this_cluster(&self, status: &ShardStatus) -> bool {
        let Some(own) = &status.ownership else { return false };
        match (&self.roster, &own.roster, &own.waiting) {
            (None, ..) => true,
            (Some(ours), Some(theirs), _) => ours.id == theirs.id,
            (Some(ours), None, Some(waiting)) => waiting.clusters.contains(&ours.id),
            (Some(ours), None, None) => own.confirmed_by.as_ref().is_some_and(|raft| ours.is_held_by(own.shard, raft)),
        }
    }

    /// An available shard other than `except`, to which an order for the whole cluster can go.
    pub(crate) fn any_available(&mut self, except: Option<u64>) -> Result<u64, ShardError> {
        let shards = self.registered.clone();
        let found = shards.iter().copied().find(|shard| Some(*shard) != except && self.status(*shard).is_some());
        found.ok_or_else(|| {
            self.outside_error(shards.first().copied().unwrap_or_default())
                .unwrap_or_else(|| ShardError::Other("no shard of the cluster is available".to_owned()))
        })
    }

    fn outside_error(&self, shard: u64) -> Option<ShardError> {
        Some(ShardError::Other(format!("shard {shard} {}", self.outsiders.get(&shard)?.advice()?)))
    }

    /// The same, but it waits for an election or a start.
    pub(crate) fn await_status(&mut self, shard: u64) -> Result<ShardStatus, ShardError> {
        let started = Instant::now();
        let mut waiting = Waiting::new();
        while started.elapsed() < PATIENCE {
            if let Some(status) = self.status(shard) {
                return Ok(status);
            }
            if let Some(error) = self.outside_error(shard).filter(|_| started.elapsed() > ADMISSION_TIME_MAX) {
                return Err(error);
            }
            waiting.because(self.outside_error(shard).unwrap_or(ShardError::Unavailable(shard)).to_string());
            sleep(4 * ASK_AGAIN_AFTER);
            // Another shard may know newer addresses.
            let others: Vec<u64> = self.known().filter(|other| *other != shard).collect();
            others.into_iter().find_map(|other| self.status(other));
        }
        Err(ShardError::Unavailable(shard))
    }

    /// Sends `KV.SHARD` with these arguments to a shard, until it is accepted or refused for good.
    pub(crate) fn order(&mut self, shard: u64, arguments: &[&str]) -> Result<Frame, ShardError> {
        self.order_within(shard, arguments, ANSWER_TIME_MAX)
    }

    /// Like [`Fleet::order`], for a request whose answer may take up to `time_max`.
    pub(crate) fn order_within(
        &mut self,
        shard: u64,
        arguments: &[&str],
        time_max: Duration,
    ) -> Result<Frame, ShardError> {
        let deadline = Instant::now() + PATIENCE;
        let request = [&["KV.SHARD"], arguments].concat();
        let mut waiting = Waiting::new();
        loop {
            self.await_status(shard)?;
            let connected = Client::connect_with(&self.addresses[&shard][0], time_max, self.access);
            match connected.and_then(|mut client| client.call(&request)) {
                Err(ClientError::Refused { text, .. }) if text.starts_with("ERR ") => {
                    return Err(ShardError::Other(text["ERR ".len()..].to_owned()));
                }
                Err(ClientError::Refused { text, address }) if text.starts_with("NOPERM ") => {
                    return Err(ClientError::Refused { text, address }.into());
                }
                Err(error) if Instant::now() < deadline => {
                    waiting.because(error.to_string());
                    sleep(4 * ASK_AGAIN_AFTER);
                }
                reply => return Ok(reply?),
            }
        }
    }
}
