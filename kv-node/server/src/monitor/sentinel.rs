//! What Sentinel clients need of a node: the members with their addresses and their health,
//! messages when these change, and a way to change the leader from any node.
//!
//! ```text
//! call   := 19
//! answer := can serve:u8  Sentinel port, or 0:u16
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use kv_node_util::hex::hex;
use kv_repl::status::StatusSummary;
use kv_repl::{NodeId, Role};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::node::calls;
use crate::node::options::NodeOptions;
use crate::node::options::split_address;
use crate::pubsub::PubSub;
use crate::pubsub::subscriptions::SWITCH_CHANNEL;
use crate::replication::Replication;

const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// A peer that takes longer to answer is down.
const PROBE_TIME_MAX: Duration = Duration::from_secs(2);
/// How often a node looks whether the leader has changed.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// The answer of a leader that has handed over. Any other is the text of an error.
const DONE: &[u8] = b"OK";

/// A member whose address for clients is known.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    /// As in `CLUSTER NODES`.
    pub(crate) run_id: String,
    pub(crate) host: String,
    pub(crate) port: u16,
    /// Whether this node has a connection to it, or is it.
    pub(crate) is_connected: bool,
    /// Whether it also answers, and can serve clients.
    pub(crate) is_up: bool,
    pub(crate) sentinel_port: Option<u16>,
    pub(crate) is_leader: bool,
    pub(crate) is_voter: bool,
}

pub(crate) struct Sentinel {
    replication: Arc<Replication>,
    pubsub: Arc<PubSub>,
    /// The name under which clients find the leader.
    name: String,
    port: Option<u16>,
    client_address: String,
    /// Whether clients see this node as a primary, whichever node leads.
    reports_as_primary: bool,
    /// Cancelled by the first Sentinel client. Until then no peer is probed.
    unwanted: CancellationToken,
    peer_health: Mutex<BTreeMap<NodeId, Health>>,
    /// When each member that is down was first seen so.
    down_since: Mutex<BTreeMap<NodeId, Instant>>,
}

#[derive(Clone, Copy, Default)]
struct Health {
    is_down: bool,
    sentinel_port: Option<u16>,
}

impl Sentinel {
    pub(crate) fn new(
        replication: Arc<Replication>,
        pubsub: Arc<PubSub>,
        options: &NodeOptions,
        client_address: String,
    ) -> Sentinel {
        Sentinel {
            replication,
            pubsub,
            name: options.sentinel_name.clone(),
            port: options.sentinel_port,
            client_address,
            reports_as_primary: options.reports_as_primary,
            unwanted: CancellationToken::new(),
            peer_health: Mutex::default(),
            down_since: Mutex::default(),
        }
    }

    /// The members, as this node knows them.
    pub(crate) fn members(&self) -> Vec<Member> {
        let status = self.replication.backend.status();
        let others =
            status.peers.iter().filter_map(|peer| Some((peer.id, peer.client_address.as_deref()?, peer.connected)));
        let member = |(id, address, is_connected): (NodeId, &str, bool)| {
            let (host, port) = split_address(address);
            let is_leader = status.leader == Some(id);
            let is_voter = status.configuration.voter(id).is_some();
            let of_peer = || self.peer_health.lock().get(&id).copied().unwrap_or_default();
            let Health { is_down, sentinel_port } = if id == status.me.id { self.health() } else { of_peer() };
            let run_id = self.run_id_of(id);
            let host = host.to_owned();
            let is_up = is_connected && !is_down;
            Member { id, run_id, host, port, is_connected, is_up, sentinel_port, is_leader, is_voter }
        };
        let all = [(status.me.id, &self.client_address[..], true)].into_iter().chain(others);
        all.filter(|(id, ..)| status.configuration.members().any(|member| member.id == *id)).map(member).collect()
    }

    pub(crate) fn run_id_of(&self, id: NodeId) -> String {
        format!("{}{:016x}", hex(&self.replication.backend.status().cluster.unwrap_or_default()[..12]), id.get())
    }

    fn health(&self) -> Health {
        let is_down = self.replication.availability.is_down()
            || self.replication.availability.is_timing_out()
            || self.replication.backend.is_loading();
        Health { is_down, sentinel_port: self.port }
    }

    pub(crate) fn answer_about_health(&self) -> Bytes {
        let Health { is_down, sentinel_port } = self.health();
        [&[u8::from(!is_down)][..], &sentinel_port.unwrap_or(0).to_le_bytes()].concat().into()
    }

    /// From now on, [`Member::is_up`] follows the health of the peers.
    pub(crate) fn begin_probing(&self) {
        self.unwanted.cancel();
    }

    /// Follows the leader and the health of the members, for ever.
    pub(crate) async fn run(&self) {
        self.port.inspect(|_| self.begin_probing());
        tokio::join!(self.announce_leaders(), self.announce_failures());
    }

    /// Tells subscribers of each follower that goes down, or comes back.
    async fn announce_failures(&self) {
        self.unwanted.cancelled().await;
        let mut were_up = BTreeMap::new();
        loop {
            join_all(self.replication.backend.status().peers.iter().map(|peer| self.probe(peer.id))).await;
            let members = self.members();
            self.note_down_members(&members);
            if let Some(leader) = members.iter().find(|member| member.is_leader) {
                let master = format!("{} {} {}", self.name, leader.host, leader.port);
                for Member { id, host, port, is_up, .. } in members.iter().filter(|member| !member.is_leader) {
                    if were_up.insert(*id, *is_up).unwrap_or(true) != *is_up {
                        let channel = if *is_up { "-sdown" } else { "+sdown" };
                        self.pubsub.announce(channel, format!("slave {host}:{port} {host} {port} @ {master}"));
                    }
                }
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    fn note_down_members(&self, members: &[Member]) {
        let down_since = &mut *self.down_since.lock();
        let down = members.iter().filter(|member| !member.is_up).map(|member| member.id);
        *down_since = down.map(|id| (id, down_since.get(&id).copied().unwrap_or_else(Instant::now))).collect();
    }

    /// How long the probes have found a member down.
    pub(crate) fn down_time(&self, id: NodeId) -> Duration {
        self.down_since.lock().get(&id).map_or(Duration::ZERO, Instant::elapsed)
    }

    async fn probe(&self, peer: NodeId) {
        let answer =
            timeout(PROBE_TIME_MAX, self.replication.backend.call_node(peer, Bytes::from_static(&[calls::HEALTH])))
                .await;
        let answers = &mut *self.peer_health.lock();
        let health = answers.entry(peer).or_default();
        match answer.as_ref().map(|answer| answer.as_deref()) {
            Ok(Ok(&[can_serve, low, high, ..])) => {
                let sentinel_port = Some(u16::from_le_bytes([low, high])).filter(|port| *port > 0);
                *health = Health { is_down: can_serve == 0, sentinel_port };
            }
            // It runs no server, or is not connected.
            Ok(_) => health.is_down = false,
            Err(_) => health.is_down = true,
        }
    }

    /// Tells subscribers of each new leader.
    async fn announce_leaders(&self) {
        let mut known: Option<Member> = None;
        // A leader that is elected again has described itself as a replica in between.
        let mut announced_term = None;
        loop {
            sleep(LOOK_INTERVAL).await;
            let summary = self.replication.backend.replica().map(|replica| replica.summary());
            let Some(StatusSummary { leader: Some(leader), term, .. }) = summary else {
                announced_term = None;
                continue;
            };
            if announced_term == Some(term) {
                continue;
            }
            let Some(new) = self.members().into_iter().find(|member| member.id == leader) else { continue };
            announced_term = Some(term);

            if !self.reports_as_primary {
                self.pubsub.announce_primary(&new.host, new.port);
            }
            if let Some(old) = known.replace(new.clone()).filter(|old| old.id != new.id) {
                let name = &self.name;
                self.pubsub
                    .announce(SWITCH_CHANNEL, format!("{name} {} {} {} {}", old.host, old.port, new.host, new.port));
            }
        }
    }

    /// Makes the leader hand over to the best follower. An error is the reply.
    pub(crate) async fn fail_over(&self) -> Result<(), String> {
        let answer = match self.replication.backend.role() {
            Role::Leader => Some(self.hand_over().await),
            _ => self.replication.backend.call_leader(Box::new(|| Bytes::from_static(&[calls::FAILOVER]))).await.ok(),
        };
        match answer.filter(|answer| !answer.is_empty()) {
            Some(answer) if answer == DONE => Ok(()),
            Some(error) => Err(String::from_utf8_lossy(&error).into_owned()),
            None => Err("ERR the leader did not confirm the failover: check 'kv-node status', then retry".to_owned()),
        }
    }

    pub(crate) async fn hand_over(&self) -> Bytes {
        match self.replication.backend.transfer_leadership(None).await {
            Ok(_) => Bytes::from_static(DONE),
            Err(error) => format!("NOGOODSLAVE {error}").into(),
        }
    }
}
