//! `SENTINEL`: shows the cluster as Sentinel clients expect it. Every node is a sentinel, the
//! leader is the master, and the other nodes are its replicas.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::Frame;
use tokio::time::timeout;

use crate::command::spec::{Argument, Category, CommandError, Flags, Group, Spec};
use crate::command::table::{Command, help};
use crate::command::{Action, catalog, may_send};
use crate::monitor::sentinel::Member;
use crate::node::Node;
use crate::node::client::Client;

/// How long a request waits for an election. Then the client is better off with the next node.
const LEADER_TIME_MAX: Duration = Duration::from_secs(2);

/// Every client needs these to connect, so unlike in Redis they are not for operators only.
const NAMED: Command = Command {
    arity: 3,
    flags: Flags::NOSCRIPT.union(Flags::STALE),
    group: Group::Server,
    categories: Some(&[Category::Connection]),
    since: "2.8.4",
    complexity: "O(nodes)",
    arguments: &[Argument::string("master-name")],
    ..Command::DEFAULT
};
const PLAIN: Command = Command { arity: 2, arguments: &[], ..NAMED };
const MASTER_ADDRESS: Command = Command {
    name: "sentinel|get-master-addr-by-name",
    summary: "Returns the host and port of the leader, or nil if there is none.",
    run: |client, request| match check_name(client, request) {
        Ok(()) => describe(client, request, leader_address),
        Err(_) => Ok(Action::Reply(Frame::NullArray)),
    },
    ..NAMED
};
const MASTER: Command = Command {
    name: "sentinel|master",
    summary: "Describes the leader.",
    run: |client, request| describe(client, request, master),
    ..NAMED
};
const MASTERS: Command =
    Command { name: "sentinel|masters", summary: "Describes the leader, in a list of one.", run: masters, ..PLAIN };
const REPLICAS: Command = Command {
    name: "sentinel|replicas",
    since: "5.0.0",
    summary: "Describes the followers.",
    run: |client, request| describe(client, request, replicas),
    ..NAMED
};

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "sentinel",
    arity: -2,
    flags: Flags::empty(),
    categories: None,
    summary: "Commands for Sentinel clients.",
    differs: "Every node answers as a sentinel, on its client port and its Sentinel port. There is nothing to configure.",
    subcommands: SUBCOMMANDS,
    ..PLAIN
}];

const SUBCOMMANDS: &[Command] = &[
    MASTER_ADDRESS,
    MASTER,
    MASTERS,
    Command { name: "sentinel|get-primary-addr-by-name", since: "8.0.0", ..MASTER_ADDRESS },
    Command { name: "sentinel|primary", since: "8.0.0", ..MASTER },
    Command { name: "sentinel|primaries", since: "8.0.0", ..MASTERS },
    REPLICAS,
    Command { name: "sentinel|slaves", since: "2.8.0", summary: "The old name of SENTINEL REPLICAS.", ..REPLICAS },
    Command {
        name: "sentinel|sentinels",
        summary: "Describes the other nodes.",
        run: |client, request| describe(client, request, sentinels),
        ..NAMED
    },
    Command {
        name: "sentinel|ckquorum",
        summary: "Checks that this node can reach a quorum.",
        run: |client, request| describe(client, request, check_quorum),
        ..NAMED
    },
    Command {
        name: "sentinel|myid",
        since: "6.2.0",
        summary: "Returns this node's id, as CLUSTER MYID does.",
        run: |client, _| Ok(Action::Reply(Frame::text(client.node.sentinel.run_id_of(client.node.replication.id())))),
        ..PLAIN
    },
    Command {
        name: "sentinel|failover",
        flags: NAMED.flags.union(Flags::ADMIN),
        categories: None,
        summary: "Transfers leadership to the most up-to-date follower.",
        run: fail_over,
        ..NAMED
    },
    Command { name: "sentinel|help", since: "6.2.0", summary: "Returns this help text.", run: help, ..PLAIN },
];

/// Whether the Sentinel port has this command. It lacks those of Valkey's Sentinel that would reach
/// the users, the data clients or the process, which both ports share.
pub(in crate::command) fn has_command(command: &Spec) -> bool {
    const WHOLE: [&str; 13] = [
        "auth",
        "command",
        "hello",
        "info",
        "ping",
        "psubscribe",
        "punsubscribe",
        "quit",
        "reset",
        "role",
        "sentinel",
        "subscribe",
        "unsubscribe",
    ];
    const PARTS: [&str; 19] = [
        "acl|cat",
        "acl|genpass",
        "acl|help",
        "acl|whoami",
        "client|caching",
        "client|getname",
        "client|getredir",
        "client|help",
        "client|id",
        "client|info",
        "client|kill",
        "client|list",
        "client|no-evict",
        "client|reply",
        "client|setinfo",
        "client|setname",
        "client|tracking",
        "client|trackinginfo",
        "client|unblock",
    ];
    PARTS.contains(&command.name) || command.name.split('|').next().is_some_and(|name| WHOLE.contains(&name))
}

/// The section `Sentinel` of `INFO`.
pub(super) fn info(node: &Node) -> String {
    let members = node.sentinel.members();
    let leader = members.iter().find(|member| member.is_leader);
    let (status, host, port) = leader.map_or(("odown", "?", 0), |leader| ("ok", &leader.host, leader.port));
    let name = &node.options.sentinel_name;
    let followers_count = members.len() - usize::from(leader.is_some());
    format!(
        "sentinel_masters:1\r\nsentinel_tilt:0\r\nsentinel_running_scripts:0\r\nsentinel_scripts_queue_length:0\r\n\
         master0:name={name},status={status},address={host}:{port},slaves={followers_count},sentinels={}\r\n",
        members.len()
    )
}

/// The cluster as this node sees it.
struct Seen {
    node: Arc<Node>,
    is_on_sentinel_port: bool,
    /// Only one that a quorum has just confirmed.
    leader: Option<Member>,
    followers: Vec<Member>,
    voters_count: usize,
    term: u64,
    applied: u64,
}

fn check_name(client: &Client, request: &[Bytes]) -> Result<(), CommandError> {
    let is_known = request.get(2).is_none_or(|name| *name == client.node.options.sentinel_name);
    if is_known { Ok(()) } else { Err(CommandError::other("ERR No such master with that name")) }
}

fn describe(client: &Client, request: &[Bytes], reply: fn(&Seen) -> Frame) -> Result<Action, CommandError> {
    check_name(client, request)?;
    let node = Arc::clone(&client.node);
    let is_on_sentinel_port = client.connection.is_sentinel();
    node.sentinel.begin_probing();
    Action::wait(async move {
        // A node that is cut off would send clients to a leader that has been replaced.
        let is_current = !node.replication.availability.is_down()
            && matches!(timeout(LEADER_TIME_MAX, node.backend.barrier()).await, Ok(Ok(_)));
        let status = node.backend.status();
        let mut followers = node.sentinel.members();
        let leader = followers.extract_if(.., |member| member.is_leader && is_current).next();
        let voters_count = status.configuration.all_voters().map(|voter| voter.id).collect::<BTreeSet<_>>().len();
        let term = status.term.get();
        let applied = status.applied.get();
        Ok(reply(&Seen { node, is_on_sentinel_port, leader, followers, voters_count, term, applied }))
    })
}

fn masters(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    if let Some(port) = client.node.options.sentinel_port
        && mistakes_node_for_sentinel(client)
    {
        return Err(CommandError::other(format!("ERR this is the client port: the Sentinel port is {port}")));
    }
    describe(client, request, |seen| Frame::Array(vec![master(seen)]))
}

/// StackExchange.Redis sends `SENTINEL MASTERS` to every server. It takes one that answers for a
/// Sentinel without data, unless `INFO` then shows another mode.
fn mistakes_node_for_sentinel(client: &Client) -> bool {
    // Frameworks append their own names after a hyphen.
    let is_library = client.connection.names().library.split(|byte| *byte == b'-').next() == Some(b"SE.Redis");
    let info = ["info", "server"].map(Bytes::from);
    is_library && !client.connection.is_sentinel() && may_send(client, catalog().resolve(&info)) == Some(false)
}

fn fail_over(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    check_name(client, request)?;
    let node = Arc::clone(&client.node);
    Action::wait(async move { node.sentinel.fail_over().await.map(|()| Frame::OK).map_err(CommandError::other) })
}

impl Seen {
    fn members(&self) -> impl Iterator<Item = &Member> {
        self.leader.iter().chain(&self.followers)
    }

    fn others(&self) -> impl Iterator<Item = &Member> {
        self.members().filter(|member| member.id != self.node.replication.id())
    }

    fn leader_address(&self) -> (String, u16) {
        self.leader.as_ref().map_or(("?".to_owned(), 0), |leader| (leader.host.clone(), leader.port))
    }

    fn quorum(&self) -> usize {
        self.voters_count / 2 + 1
    }
}

/// The fields that all instances have, and then these. Sentinel sends numbers as text.
fn instance(name: String, role: &str, member: Option<&Member>, more: &[(&str, &dyn ToString)]) -> Frame {
    let (host, port, run_id) = member.map_or(("?", 0, ""), |member| (&member.host, member.port, &member.run_id));
    let flags = match member {
        // A quorum has just confirmed the master.
        Some(member) if member.is_connected && (member.is_up || role == "master") => role.to_owned(),
        Some(member) if member.is_connected => format!("s_down,{role}"),
        Some(_) => format!("s_down,{role},disconnected"),
        None => format!("s_down,o_down,{role},disconnected"),
    };
    let common: [(&str, &dyn ToString); 5] =
        [("name", &name), ("ip", &host), ("port", &port), ("runid", &run_id), ("flags", &flags)];
    Frame::Map(
        common.iter().chain(more).map(|(name, value)| (Frame::text(*name), Frame::text(value.to_string()))).collect(),
    )
}

fn leader_address(seen: &Seen) -> Frame {
    let address = |leader: &Member| Frame::Array(vec![Frame::text(&leader.host), Frame::text(leader.port.to_string())]);
    seen.leader.as_ref().map_or(Frame::NullArray, address)
}

fn master(seen: &Seen) -> Frame {
    let more: [(&str, &dyn ToString); 5] = [
        ("role-reported", &"master"),
        ("config-epoch", &seen.term),
        ("num-slaves", &seen.followers.len()),
        ("num-other-sentinels", &seen.others().count()),
        ("quorum", &seen.quorum()),
    ];
    instance(seen.node.options.sentinel_name.clone(), "master", seen.leader.as_ref(), &more)
}

fn replicas(seen: &Seen) -> Frame {
    let (host, port) = seen.leader_address();
    let replica = |member: &Member| {
        let down_ms = seen.node.sentinel.down_time(member.id).as_millis();
        let mut more: Vec<(&str, &dyn ToString)> = vec![
            ("role-reported", &"slave"),
            ("master-link-status", if member.is_up && seen.leader.is_some() { &"ok" } else { &"err" }),
            ("master-host", &host),
            ("master-port", &port),
            ("slave-priority", if member.is_voter { &100 } else { &0 }),
            // A read on any node waits until it has this entry.
            ("slave-repl-offset", &seen.applied),
        ];
        // rueidis avoids a replica with this field, and does not read the flags.
        if !member.is_up {
            more.push(("s-down-time", &down_ms));
        }
        instance(format!("{}:{}", member.host, member.port), "slave", Some(member), &more)
    };
    Frame::Array(seen.followers.iter().map(replica).collect())
}

fn sentinels(seen: &Seen) -> Frame {
    let sentinel = |member: &Member| {
        let port = if seen.is_on_sentinel_port { member.sentinel_port? } else { member.port };
        Some(instance(member.run_id.clone(), "sentinel", Some(&Member { port, ..member.clone() }), &[]))
    };
    Frame::Array(seen.others().filter_map(sentinel).collect())
}

fn check_quorum(seen: &Seen) -> Frame {
    let usable = seen.members().filter(|member| member.is_voter && member.is_connected).count();
    if seen.leader.is_some() {
        Frame::Simple(format!("OK {usable} usable Sentinels. A quorum of {} can be reached", seen.quorum()).into())
    } else {
        Frame::error(format!("NOQUORUM {usable} usable Sentinels. A quorum of {} cannot be reached", seen.quorum()))
    }
}
