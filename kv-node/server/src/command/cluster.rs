//! `CLUSTER` and what belongs to it: shows the nodes as clients of a Redis Cluster expect them. The
//! leader of each shard is a master, and its other nodes are replicas.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use kv_node_resp::{Code, Frame};
use kv_repl::health::Obstacle;
use kv_repl::status::ReplicaStatus;
use kv_repl::{NodeId, Role};
use kv_store::unstable::{ReadViewExt, SLOTS_COUNT, slot_of};
use kv_store::{Index, ReadView};

use super::read::LONG;
use super::table::{Command, help};
use super::{Action, integer};
use crate::command::spec::flags::{ANY_TIME, ANY_TIME_FAST};
use crate::command::spec::{Argument, Category, CommandError, Flags, Group, Handling, Request, Resuming, Spec};
use crate::node::Node;
use crate::node::client::Client;
use crate::node::options::{FollowerMode, split_address};
use crate::proxy::attachment::ports::NoPort;
use crate::replication::staleness::Staleness;
use crate::shards::map::{Member, Shard, long_id, unavailable_slots};
use crate::shards::ownership::SlotState;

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
        resuming: Some(Resuming::Setting),
        summary: "Lets this connection read the node's local, possibly stale, state.",
        arguments: &[Argument::integer("max-age-ms").optional()],
        differs: "Takes an optional staleness bound in milliseconds. Without it, staleness is unbounded, unless the node \
                  has been the leader during the connection.",
        run: read_only,
        ..CONNECTION
    },
    Command {
        name: "readwrite",
        resuming: Some(Resuming::Setting),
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
        resuming: Some(Resuming::Alone),
        summary: "Has no effect: a slot moves as a whole, so no client is sent ASK.",
        run: |_, _| Ok(Action::Reply(Frame::OK)),
        ..CONNECTION
    },
];

const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "cluster|info",
        tips: VARYING,
        resuming: Some(Resuming::Alone),
        summary: "Returns the state of the cluster.",
        run: |client, _| Ok(Action::Reply(Frame::verbatim(info(&map_for(client)?)))),
        ..CLUSTER
    },
    Command {
        name: "cluster|slots",
        tips: VARYING,
        resuming: Some(Resuming::Alone),
        summary: "Returns each range of slots, with the leader and the followers of its shard.",
        run: |client, _| Ok(Action::Reply(slots(&map_for(client)?))),
        ..CLUSTER
    },
    Command {
        name: "cluster|shards",
        tips: VARYING,
        resuming: Some(Resuming::Alone),
        since: "7.0.0",
        summary: "Returns the shards, with the role and health of each node.",
        run: |client, _| {
            let node = Arc::clone(&client.node);
            let map = map_for(client)?;
            Action::report(move || Ok(shards(&map, &node.backend.status())))
        },
        ..CLUSTER
    },
    Command {
        name: "cluster|nodes",
        tips: VARYING,
        resuming: Some(Resuming::Alone),
        summary: "Describes each node, one per line.",
        run: |client, _| Ok(Action::Reply(Frame::verbatim(lines(&map_for(client)?)))),
        ..CLUSTER
    },
    Command {
        name: "cluster|links",
        tips: VARYING,
        resuming: Some(Resuming::Alone),
        since: "7.0.0",
        summary: "Returns the open connections to other nodes.",
        run: |client, _| Ok(Action::Reply(links(&client.node.whole_shard().members))),
        ..CLUSTER
    },
    Command {
        name: "cluster|myid",
        resuming: Some(Resuming::Alone),
        summary: "Returns the id of this node.",
        run: |client, _| {
            let status = client.node.backend.status();
            let id = match client.proxy_ports {
                Some(_) => client.node.whole_shard().primary_id(),
                None => long_id(&status, status.me.id),
            };
            Ok(Action::Reply(Frame::text(id)))
        },
        ..CLUSTER
    },
    Command {
        name: "cluster|keyslot",
        arity: 3,
        resuming: Some(Resuming::Alone),
        summary: "Returns the slot of a key.",
        arguments: &[Argument::string("key")],
        run: |_, request| Ok(Action::Reply(Frame::Integer(slot_of(&request[2]).into()))),
        ..CLUSTER
    },
    Command {
        name: "cluster|countkeysinslot",
        arity: 3,
        flags: Flags::READONLY.union(Flags::STALE),
        handling: Handling::HIDES_READONLY,
        resuming: Some(Resuming::Alone),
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
        handling: Handling::HIDES_READONLY,
        resuming: Some(Resuming::Alone),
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

/// Refuses `CLUSTER` on a node that passes for a standalone Redis.
pub(super) fn check(node: &Node, command: &Spec) -> Result<(), CommandError> {
    let is_standalone = node.options.hides_cluster && !node.has_cluster_clients();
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
    // Its proxy finds the next leader, and the client must not go there by itself.
    if client.proxy_ports.is_some() {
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
    let own = node.whole_shard();
    let is_served = node.shards.is_none() || client.rules.state_of(slot) == SlotState::Served;
    let leader = own.master().filter(|leader| !leader.is_me && is_served)?;
    Some(Code::Moved.because(format!("{slot} {}:{}", leader.host, leader.port)).into())
}

/// The shards, with the addresses at which this client reaches them.
fn map_for(client: &Client) -> Result<Vec<Shard>, CommandError> {
    let mut all = client.node.shard_map();
    let Some(ports) = &client.proxy_ports else { return Ok(all) };

    // The last shard keeps its number after its nodes have restarted without `--shard`.
    if let (None, Some(own)) = (&client.node.shards, client.node.seated_ownership()) {
        all[0].number = own.shard;
    }
    // Valkey GLIDE wants the same reply from most ports, so the order must not depend on this node,
    // nor change with a failover. Other clients send their next questions to the first primary, and
    // the proxy would hold these if that shard is down.
    all.sort_by_key(Shard::is_down);

    let mut named = Vec::new();
    for shard in all {
        match ports.address_of(shard.number) {
            Ok((host, port)) => named.push(shard.behind_proxy(host, port)),
            Err(unknown @ NoPort::Unknown(_)) if !shard.slots.is_empty() => return Err(unknown.into()),
            Err(_) => {}
        }
    }
    Ok(named)
}

fn info(all: &[Shard]) -> String {
    let assigned_count: usize = all.iter().map(|shard| shard.slots.len()).sum();
    let ok_count = usize::from(SLOTS_COUNT) - unavailable_slots(all).len();
    // Clients wait while the state is `fail`, so one shard without a leader must not cause it.
    let state = if assigned_count == usize::from(SLOTS_COUNT) && ok_count > 0 { "ok" } else { "fail" };
    let own = all.iter().find(|shard| shard.members.iter().any(|member| member.is_me));
    format!(
        "cluster_state:{state}\r\n\
         cluster_slots_assigned:{assigned_count}\r\n\
         cluster_slots_ok:{ok_count}\r\n\
         cluster_slots_pfail:0\r\n\
         cluster_slots_fail:{}\r\n\
         cluster_known_nodes:{}\r\n\
         cluster_size:{}\r\n\
         cluster_current_epoch:{}\r\n\
         cluster_my_epoch:{}\r\n",
        assigned_count - ok_count,
        all.iter().map(|shard| shard.members.len()).sum::<usize>(),
        all.iter().filter(|shard| !shard.slots.is_empty()).count(),
        // The greatest one would not rise with the moves and elections of the other shards.
        all.iter().map(Shard::config_epoch).fold(0, u64::saturating_add),
        own.map_or(0, Shard::config_epoch),
    )
}

/// Each range lists the master, and the followers that are connected.
fn slots(all: &[Shard]) -> Frame {
    let ranges = all.iter().filter(|shard| shard.master().is_some()).flat_map(|shard| {
        let usable = shard.members.iter().filter(|member| member.port > 0 && (member.is_connected || member.is_master));
        let nodes = usable.map(|member| {
            let host = Frame::text(&*member.host);
            let id = Frame::text(&*member.id);
            // Redis has further names of the node in the map.
            Frame::Array(vec![host, Frame::Integer(member.port.into()), id, Frame::Map(Vec::new())])
        });
        shard
            .slots
            .ranges()
            .into_iter()
            .map(move |range| Frame::Array(ends(range).into_iter().chain(nodes.clone()).collect()))
    });
    Frame::Array(ranges.collect())
}

fn ends(range: RangeInclusive<u16>) -> [Frame; 2] {
    [range.start(), range.end()].map(|slot| Frame::Integer((*slot).into()))
}

/// Only the nodes of this node's shard have an offset.
fn shards(all: &[Shard], status: &ReplicaStatus) -> Frame {
    let others = status.peers.iter().filter_map(|peer| Some((peer.id, peer.durable?)));
    let logs: Vec<(NodeId, Index)> = others.chain([(status.me.id, status.durable)]).collect();
    let offset = |id: &str| logs.iter().find(|log| long_id(status, log.0) == id).map_or(0, |log| log.1.get());
    let node = |member: &Member| {
        Frame::map([
            ("id", Frame::text(&*member.id)),
            ("port", Frame::Integer(member.port.into())),
            ("ip", Frame::text(&*member.host)),
            ("endpoint", Frame::text(&*member.host)),
            ("role", Frame::text(if member.is_master { "master" } else { "replica" })),
            ("replication-offset", Frame::count(offset(&member.id))),
            ("health", Frame::text(if member.is_connected { "online" } else { "fail" })),
        ])
    };
    let shard = |shard: &Shard| {
        let has_master = shard.members.iter().any(|member| member.is_master);
        Frame::map([
            ("slots", Frame::Array(shard.slots.ranges().into_iter().filter(|_| has_master).flat_map(ends).collect())),
            ("nodes", Frame::Array(shard.members.iter().filter(|member| member.port > 0).map(node).collect())),
        ])
    };
    Frame::Array(all.iter().map(shard).collect())
}

fn lines(all: &[Shard]) -> String {
    all.iter().flat_map(|shard| shard.members.iter().map(move |member| line(shard, member))).collect()
}

fn line(shard: &Shard, member: &Member) -> String {
    let master = shard.members.iter().find(|member| member.is_master).map_or("-", |master| master.id.as_str());
    let myself = if member.is_me { "myself," } else { "" };
    let (role, of) = if member.is_master { ("master", "-") } else { ("slave", master) };
    let (state, link) = if member.is_connected { ("", "connected") } else { (",fail", "disconnected") };
    let no_address = if member.port == 0 { ",noaddr" } else { "" };
    let Member { id, host, port, .. } = member;
    let peer_port = split_address(&member.peer_address).1;
    let epoch = shard.config_epoch();
    let has_slots = member.is_master && !shard.slots.is_empty();
    let slots = if has_slots { format!(" {}", shard.slots).replace(',', " ") } else { String::new() };
    format!("{id} {host}:{port}@{peer_port} {myself}{role}{state}{no_address} {of} 0 0 {epoch} {link}{slots}\n")
}

fn links(members: &[Member]) -> Frame {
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
    view.iter().map(|(key, _)| key).filter(move |key| slot_of(key) == slot && view.owns(key))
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
    client.end_stale_reads_if_node_has_led();
    Ok(Action::Reply(Frame::OK))
}
