//! `CLUSTER` and what belongs to it: shows the nodes as clients of a Redis Cluster expect them. The
//! leader has all slots, and the other nodes are its replicas.

use std::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use kv_repl::{NodeId, Obstacle, ReplicaStatus, Role};
use kv_store::{Index, ReadView, Term};

use super::read::LONG;
use super::table::{Command, help};
use super::{Action, integer};
use crate::node::Node;
use crate::node::client::Client;
use crate::node::options::{FollowerMode, split_address};
use crate::node::replication::staleness::Staleness;
use crate::resp::Frame;
use crate::spec::flags::{ANY_TIME, ANY_TIME_FAST};
use crate::spec::{Argument, Category, CommandError, Flags, Group, Request, Spec};
use crate::util::hex::hex;
use crate::util::slots::{SLOTS_COUNT, slot_of};

const CLUSTER: Command =
    Command { arity: 2, flags: Flags::STALE, group: Group::Cluster, since: "3.0.0", ..Command::DEFAULT };
const CONNECTION: Command = Command {
    flags: ANY_TIME_FAST,
    group: Group::Cluster,
    categories: Some(&[Category::Connection]),
    since: "3.0.0",
    ..Command::DEFAULT
};
const VARYING: &[&str] = &["nondeterministic_output"];
const SLOT: Argument = Argument::integer("slot");

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "cluster",
        arity: -2,
        flags: Flags::empty(),
        summary: "Commands for Redis Cluster clients.",
        subcommands: SUBCOMMANDS,
        ..CLUSTER
    },
    Command {
        name: "readonly",
        arity: -1,
        summary: "Lets this connection read the node's local, possibly stale, state.",
        arguments: &[Argument::integer("max-age-ms").optional()],
        differs: "Takes an optional staleness bound in milliseconds. Without it, staleness is unbounded.",
        run: read_only,
        ..CONNECTION
    },
    Command {
        name: "readwrite",
        summary: "Restores linearizable reads after READONLY.",
        run: |client, _| {
            client.set_staleness(Staleness::None);
            Ok(Action::Reply(Frame::OK))
        },
        ..CONNECTION
    },
    Command {
        name: "asking",
        flags: Flags::FAST,
        summary: "Has no effect: slots never migrate.",
        run: |_, _| Ok(Action::Reply(Frame::OK)),
        ..CONNECTION
    },
];

const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "cluster|info",
        tips: VARYING,
        summary: "Returns the state of the cluster.",
        run: |client, _| Ok(Action::Reply(Frame::verbatim(info(&client.node)))),
        ..CLUSTER
    },
    Command {
        name: "cluster|slots",
        tips: VARYING,
        summary: "Returns the leader, which owns all slots, and its followers.",
        run: |client, _| Ok(Action::Reply(slots(&members(&client.node)))),
        ..CLUSTER
    },
    Command {
        name: "cluster|shards",
        tips: VARYING,
        since: "7.0.0",
        summary: "Returns the only shard, with the role and health of each node.",
        run: |client, _| {
            let node = Arc::clone(&client.node);
            Action::report(move || Ok(shards(&members(&node), &node.backend.status())))
        },
        ..CLUSTER
    },
    Command {
        name: "cluster|nodes",
        tips: VARYING,
        summary: "Describes each node, one per line.",
        run: |client, _| {
            let term = client.node.backend.status().term;
            Ok(Action::Reply(Frame::verbatim(lines(&members(&client.node), term))))
        },
        ..CLUSTER
    },
    Command {
        name: "cluster|links",
        tips: VARYING,
        since: "7.0.0",
        summary: "Returns the open connections to other nodes.",
        run: |client, _| Ok(Action::Reply(links(&members(&client.node)))),
        ..CLUSTER
    },
    Command {
        name: "cluster|myid",
        summary: "Returns the id of this node.",
        run: |client, _| {
            let status = client.node.backend.status();
            Ok(Action::Reply(Frame::text(long_id(&status, status.me.id))))
        },
        ..CLUSTER
    },
    Command {
        name: "cluster|keyslot",
        arity: 3,
        summary: "Returns the slot of a key.",
        arguments: &[Argument::string("key")],
        run: |_, request| Ok(Action::Reply(Frame::Integer(slot_of(&request[2]).into()))),
        ..CLUSTER
    },
    Command {
        name: "cluster|countkeysinslot",
        arity: 3,
        flags: Flags::READONLY.union(Flags::STALE),
        complexity: "O(n)",
        summary: "Counts the keys in a slot.",
        arguments: &[SLOT],
        run: count_keys,
        ..CLUSTER
    },
    Command {
        name: "cluster|getkeysinslot",
        tips: VARYING,
        arity: 4,
        flags: Flags::READONLY.union(Flags::STALE),
        complexity: "O(n)",
        summary: "Returns the first keys in a slot.",
        arguments: &[SLOT, Argument::integer("count")],
        run: get_keys,
        ..CLUSTER
    },
    Command {
        name: "cluster|help",
        flags: ANY_TIME,
        since: "5.0.0",
        summary: "Returns this help text.",
        run: help,
        ..CLUSTER
    },
];

/// A member of the cluster as its clients see it.
struct Shown {
    id: String,
    host: String,
    /// 0 if this node does not know its address for clients.
    port: u16,
    peer_port: u16,
    is_me: bool,
    is_leader: bool,
    /// Whether this node has a connection to it, or is it.
    is_connected: bool,
}

/// An id of the length that clients expect. It differs between nodes, and between clusters.
fn long_id(status: &ReplicaStatus, id: NodeId) -> String {
    format!("{}{:016x}", hex(&status.cluster.unwrap_or_default()[..12]), id.get())
}

/// All members, the leader first. A node that was removed shows itself, too, and another node in
/// place of the leader, which it does not hear any more: that one sends clients on.
fn members(node: &Node) -> Vec<Shown> {
    let status = node.backend.status();
    let is_removed = status.obstacle == Some(Obstacle::Removed);
    let leader = status.leader.or_else(|| connected_member(&status).filter(|_| is_removed));
    let new = |id: NodeId, address: &str, peer_address: &str, is_connected| {
        let (host, port) = split_address(address);
        Shown {
            id: long_id(&status, id),
            host: host.to_owned(),
            port,
            peer_port: split_address(peer_address).1,
            is_me: id == status.me.id,
            is_leader: leader == Some(id),
            is_connected,
        }
    };
    let me = new(status.me.id, node.client_address(), &node.about.peer_address, !is_removed);
    let is_member = |id| status.configuration.members().any(|member| member.id == id);
    let others = status.peers.iter().filter(|peer| is_member(peer.id));
    let others = others.map(|peer| {
        new(peer.id, peer.client_address.as_deref().unwrap_or_default(), &peer.peer_address, peer.connected)
    });
    let mut members: Vec<Shown> = std::iter::once(me).chain(others).collect();
    members.sort_by(|one, other| other.is_leader.cmp(&one.is_leader).then_with(|| one.id.cmp(&other.id)));
    members
}

/// A member that this node is connected to, and that clients can reach.
fn connected_member(status: &ReplicaStatus) -> Option<NodeId> {
    let is_member = |id: NodeId| status.configuration.members().any(|member| member.id == id);
    let mut there = status.peers.iter().filter(|peer| peer.connected && peer.client_address.is_some());
    there.find(|peer| is_member(peer.id)).map(|peer| peer.id)
}

/// The members that clients can use: the leader, and the followers that are connected. There are
/// none while the leader is unknown.
fn usable(members: &[Shown]) -> Vec<&Shown> {
    let has_leader = members.first().is_some_and(|first| first.is_leader && first.port > 0);
    let is_usable = |member: &&Shown| has_leader && member.port > 0 && (member.is_connected || member.is_leader);
    members.iter().filter(is_usable).collect()
}

/// Refuses `CLUSTER` on a node that passes for a standalone Redis.
pub(super) fn check(node: &Node, command: &Spec) -> Result<(), CommandError> {
    let is_standalone = node.options.hides_cluster && node.options.follower_mode == FollowerMode::Forward;
    if is_standalone && command.group == Group::Cluster && command.name.starts_with("cluster|") {
        return Err(CommandError::other("ERR This instance has cluster support disabled"));
    }
    Ok(())
}

/// Tells a cluster client where to send a request. `None` if this node takes it.
pub(super) fn redirect(client: &Client, request: Request<'_>) -> Option<CommandError> {
    let node = &client.node;
    if node.options.follower_mode == FollowerMode::Forward || node.backend.role() == Role::Leader {
        return None;
    }
    let command = request.command.filter(|command| command.accepts(request.args.len()))?;
    let may_read_here = client.staleness() != Staleness::None && node.backend.obstacle() != Some(Obstacle::Removed);
    if may_read_here && command.flags.contains(Flags::READONLY) {
        return None;
    }
    // Without a key there is no slot to name. Such a request is forwarded, as is any other while
    // the leader is unknown: it waits for the next one.
    let slot = slot_of(command.keys.of(request.args).ok()?.first()?.0);
    let members = members(node);
    let leader = *usable(&members).first().filter(|leader| !leader.is_me)?;
    Some(CommandError::other(format!("MOVED {slot} {}:{}", leader.host, leader.port)))
}

fn info(node: &Node) -> String {
    let (members_count, status) = (members(node).len(), node.backend.status());
    let ok_count = if status.leader.is_some() { SLOTS_COUNT } else { 0 };
    let state = if status.leader.is_some() { "ok" } else { "fail" };
    format!(
        "cluster_state:{state}\r\n\
         cluster_slots_assigned:{SLOTS_COUNT}\r\n\
         cluster_slots_ok:{ok_count}\r\n\
         cluster_slots_pfail:0\r\n\
         cluster_slots_fail:{}\r\n\
         cluster_known_nodes:{members_count}\r\n\
         cluster_size:1\r\n\
         cluster_current_epoch:{term}\r\n\
         cluster_my_epoch:{term}\r\n",
        SLOTS_COUNT - ok_count,
        term = status.term,
    )
}

fn slots(members: &[Shown]) -> Frame {
    let nodes = usable(members).into_iter().map(|member| {
        let (host, id) = (Frame::text(&*member.host), Frame::text(&*member.id));
        // Redis has further names of the node in the map.
        Frame::Array(vec![host, Frame::Integer(member.port.into()), id, Frame::Map(Vec::new())])
    });
    let all = [Frame::Integer(0), Frame::Integer((SLOTS_COUNT - 1).into())];
    let range: Vec<Frame> = all.into_iter().chain(nodes).collect();
    Frame::Array(if range.len() > 2 { vec![Frame::Array(range)] } else { Vec::new() })
}

fn shards(members: &[Shown], status: &ReplicaStatus) -> Frame {
    let others = status.peers.iter().filter_map(|peer| Some((peer.id, peer.durable?)));
    let logs: Vec<(NodeId, Index)> = others.chain([(status.me.id, status.durable)]).collect();
    let offset = |id: &str| logs.iter().find(|log| long_id(status, log.0) == id).map_or(0, |log| log.1.get());
    let nodes = members.iter().filter(|member| member.port > 0).map(|member| {
        Frame::map([
            ("id", Frame::text(&*member.id)),
            ("port", Frame::Integer(member.port.into())),
            ("ip", Frame::text(&*member.host)),
            ("endpoint", Frame::text(&*member.host)),
            ("role", Frame::text(if member.is_leader { "master" } else { "replica" })),
            ("replication-offset", Frame::count(offset(&member.id))),
            ("health", Frame::text(if member.is_connected { "online" } else { "fail" })),
        ])
    });
    let has_slots = members.first().is_some_and(|first| first.is_leader);
    let slots = [0, SLOTS_COUNT - 1].map(|slot| Frame::Integer(slot.into()));
    Frame::Array(vec![Frame::map([
        ("slots", Frame::Array(if has_slots { slots.to_vec() } else { Vec::new() })),
        ("nodes", Frame::Array(nodes.collect())),
    ])])
}

fn lines(members: &[Shown], term: Term) -> String {
    let leader = members.first().filter(|first| first.is_leader).map_or("-", |leader| leader.id.as_str());
    members.iter().fold(String::new(), |mut text, member| {
        let myself = if member.is_me { "myself," } else { "" };
        let (role, of, slots) = if member.is_leader { ("master", "-", " 0-16383") } else { ("slave", leader, "") };
        let (state, link) = if member.is_connected { ("", "connected") } else { (",fail", "disconnected") };
        let no_address = if member.port == 0 { ",noaddr" } else { "" };
        let Shown { id, host, port, peer_port, .. } = member;
        let written = writeln!(
            text,
            "{id} {host}:{port}@{peer_port} {myself}{role}{state}{no_address} {of} 0 0 {term} {link}{slots}"
        );
        written.expect("a string takes all that is written to it");
        text
    })
}

fn links(members: &[Shown]) -> Frame {
    let others = members.iter().filter(|member| !member.is_me && member.is_connected);
    let links = others.map(|member| {
        Frame::map([
            ("direction", Frame::text("to")),
            ("node", Frame::text(&*member.id)),
            ("events", Frame::text("rw")),
        ])
    });
    Frame::Array(links.collect())
}

fn slot(argument: &[u8], error: &'static str) -> Result<u16, CommandError> {
    let slot = u16::try_from(integer(argument)?).ok().filter(|slot| *slot < SLOTS_COUNT);
    slot.ok_or(CommandError::other(error))
}

fn keys_in(view: &ReadView, slot: u16) -> impl Iterator<Item = &[u8]> {
    view.iter().map(|(key, _)| key).filter(move |key| slot_of(key) == slot)
}

fn count_keys(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let slot = slot(&request[2], "ERR Invalid slot")?;
    Ok(Action::read(LONG, move |view| Frame::count(keys_in(&view.database(), slot).count())))
}

fn get_keys(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    const INVALID: &str = "ERR Invalid slot or number of keys";
    let slot = slot(&request[2], INVALID)?;
    let count = usize::try_from(integer(&request[3])?).map_err(|_| CommandError::other(INVALID))?;
    Ok(Action::read(LONG, move |view| {
        let database = view.database();
        let keys = keys_in(&database, slot).take(count);
        Frame::Array(keys.map(|key| Frame::Bulk(Bytes::copy_from_slice(key))).collect())
    }))
}

fn read_only(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    client.set_staleness(match &request[1..] {
        [] => Staleness::Any,
        [age] => Staleness::AtMost {
            age_ms: u64::try_from(integer(age)?).map_err(|_| CommandError::other("ERR max-age-ms is negative"))?,
        },
        _ => return Err(CommandError::Arity("readonly")),
    });
    Ok(Action::Reply(Frame::OK))
}
