//! Tells a proxy whether this node leads, and where the other members are. Without a login, it
//! learns only where the leader is. A proxy that serves shards learns the same of each shard.
//!
//! In return, a proxy says if it keeps to another cluster, so that the operator hears of that.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use kv_node_proxy::frame::{CLUSTER_DIGITS, Login, Malformed, Roster, Seat, Status, ToNode, ToProxy};
use kv_node_util::hex::hex;
use kv_repl::Role;
use tokio::io::AsyncReadExt;
use tokio::time::sleep;

use super::send;
use crate::node::Node;
use crate::node::client::Client;
use crate::node::options::{join_address, split_address};
use crate::proxy::registry::SeenProxy;
use crate::proxy::succession::{predecessors, short_id};
use crate::session::stream::{ClientStream, Half};
use crate::shards::map::Member;
use crate::users::protection::{Admission, REFUSAL};

/// A status is sent at least this often, so that silence shows a failure.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// The same while a leader does not serve yet.
const STARTING_INTERVAL: Duration = Duration::from_millis(50);
/// A password file has at most two.
const PASSWORDS_COUNT_MAX: usize = 2;

const DIVIDED: &str = "the cluster is divided into shards: run kv-node proxy 0.1.6 or later with --shard-ports, and use \
    a client for Redis Cluster";

/// What the hello of a proxy has asked for.
#[derive(Clone, Copy)]
pub(super) struct Asked {
    pub(super) serves_shards: bool,
    pub(super) follows_successors: bool,
}

impl Asked {
    fn needs_roster(self) -> bool {
        self.serves_shards || self.follows_successors
    }
}

/// Why this node's cluster does not serve a proxy, if it does not.
pub(super) fn refusal_of_proxy(node: &Node, serves_shards: bool) -> Option<&'static str> {
    (node.is_divided() && !serves_shards).then_some(DIVIDED)
}

/// Sends each status until the connection ends.
pub(super) async fn serve<S: ClientStream>(mut stream: Half<S>, mut client: Client, login: Login, asked: Asked) {
    let node = Arc::clone(&client.node);
    let mut leadership = node.attachments.watch_leadership();
    let mut tried_version = None;
    let mut received = BytesMut::new();
    let mut keeps_to = None;
    let entry = node.proxies.entry(client.connection.id);
    loop {
        client.follow_rules();
        // A node that is starting may not know the user yet.
        if client.needs_auth && tried_version.replace(client.rules.version) != Some(client.rules.version) {
            log_in(&mut client, &login);
        }

        leadership.mark_unchanged();
        let status = status(&mut client, asked).await;
        let is_starting = !status.leads && node.backend.role() == Role::Leader;
        entry.set(SeenProxy {
            host: host_of(&client),
            learns_members: !client.needs_auth,
            is_refused: !status.refusal.is_empty(),
            keeps_to: keeps_to.clone(),
        });
        if send(&mut stream, ToProxy::Status(status)).await.is_err() {
            return;
        }
        tokio::select! {
            _ = leadership.changed() => {}
            // The roster is among the rules.
            _ = node.access.rules.wait_for(|rules| rules.version != client.rules.version), if asked.needs_roster() => {}
            () = sleep(if is_starting { STARTING_INTERVAL } else { STATUS_INTERVAL }) => {}
            kept = next_kept_cluster(&mut stream, &mut received) => {
                let Ok(kept) = kept else { return };
                keeps_to = kept.filter(|_| !client.admission_pending);
            }
        }
    }
}

/// A port on all interfaces shows an IPv4 client with an IPv6 address.
fn host_of(client: &Client) -> String {
    let (host, _) = split_address(&client.connection.endpoints.client);
    host.parse::<IpAddr>().map_or_else(|_| host.to_owned(), |address| address.to_canonical().to_string())
}

/// Waits until the proxy names the other cluster that it keeps to, or none. The end of the
/// connection is an error too. It can be cancelled.
async fn next_kept_cluster<S: ClientStream>(
    stream: &mut Half<S>,
    received: &mut BytesMut,
) -> Result<Option<String>, Malformed> {
    loop {
        match ToNode::decode(received, CLUSTER_DIGITS)? {
            Some((ToNode::KeepsTo(cluster), length)) => {
                let cluster = short_id(cluster);
                received.advance(length);
                return Ok(cluster);
            }
            Some(_) => return Err(Malformed),
            None => {}
        }
        if !matches!(stream.read_buf(received).await, Ok(1..)) {
            return Err(Malformed);
        }
    }
}

/// Only a login that fails with all its passwords counts as failed.
fn log_in(client: &mut Client, Login { user, passwords }: &Login) {
    let passwords = &passwords[..passwords.len().min(PASSWORDS_COUNT_MAX)];
    let is_right = |password: &&Vec<u8>| client.node.access.accepts_password(&client.rules, user, password);
    if let Some(password) = passwords.iter().find(is_right).or(passwords.first())
        && let Ok(login) = client.check_login("KV.ATTACH", user, password)
    {
        client.log_in(login);
    }
}

async fn status(client: &mut Client, asked: Asked) -> Status {
    let node = Arc::clone(&client.node);
    let mut refusal = refusal_of_proxy(&node, asked.serves_shards);
    if client.admission_pending {
        match node.access.admit().await {
            Admission::Admitted => client.admission_pending = false,
            Admission::Undecided => {}
            Admission::Refused => refusal = Some(REFUSAL),
        }
    }

    let now = node.backend.status();
    let leads = now.role == Role::Leader && !node.is_stopping.load(Relaxed) && !node.replication.holds_clients();

    // A shard without a seat cannot tell which sharded cluster it belongs to, if any. It may have
    // been removed, and would pass for a cluster of its own. A cluster that has never served may
    // be a mistake, as when the disks are not mounted, and a starting proxy would keep to it.
    let has_seat = node.shards.is_none() || node.seated_ownership().is_some();
    let is_identified = has_seat && !node.replication.is_bootstrapping();
    let cluster = now.cluster.filter(|_| is_identified).map(|id| hex(&id[..CLUSTER_DIGITS / 2])).unwrap_or_default();

    let mut status = Status {
        term: now.term.get(),
        leads,
        predecessors: asked.follows_successors.then(|| node.backend.with_state(|state| predecessors(state, &cluster))),
        cluster,
        refusal: refusal.unwrap_or_default().to_owned(),
        roster: asked.needs_roster().then(|| roster(client)),
        ..Status::default()
    };
    // A client that protected mode has not admitted learns no address.
    if client.admission_pending {
        return status;
    }

    let members = now.peers.iter().filter(|peer| now.configuration.members().any(|member| member.id == peer.id));
    if !client.needs_auth {
        status.address = node.client_address().to_owned();
        status.members = members.filter_map(|peer| peer.client_address.clone()).collect();
    } else if now.role == Role::Leader {
        // A proxy forgets each address that the leader does not name.
        status.members = vec![node.client_address().to_owned()];
    } else {
        let leader = members.filter(|peer| Some(peer.id) == now.leader);
        status.members = leader.filter_map(|peer| peer.client_address.clone()).collect();
    }
    status
}

/// The shards, with the addresses that this client may learn.
fn roster(client: &Client) -> Roster {
    let own = client.node.seated_ownership();
    let Some(roster) = own.as_ref().and_then(|own| own.roster.as_ref()) else { return Roster::default() };
    let map = client.node.shard_map();
    let is_shown = |member: &&Member| !client.admission_pending && (member.is_master || !client.needs_auth);

    let mut seats = BTreeMap::new();
    for (number, seat) in &roster.seats {
        let holder = seat.holder.as_deref().unwrap_or_default();
        let members = map.iter().filter(|shard| shard.cluster == holder).flat_map(|shard| &shard.members);
        let reachable = members.filter(is_shown).filter(|member| member.port > 0);
        let seat = Seat {
            generation: seat.generation,
            is_removed: seat.is_removed,
            cluster: holder.chars().take(CLUSTER_DIGITS).collect(),
            addresses: reachable.map(|member| join_address(&member.host, member.port)).collect(),
        };
        seats.insert(*number, seat);
    }
    Roster { id: roster.id.clone(), seats }
}
