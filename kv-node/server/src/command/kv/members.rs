//! The commands behind `kv-node member`, `leader` and `upgrade`: they change the members, the
//! leader and the feature level of the cluster. Any node passes a request for members on to the
//! leader. Only the leader itself executes the others.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Code, Effect, Frame};
use kv_repl::health::Obstacle;
use kv_repl::members::{LevelError, MembershipError, TransferError};
use kv_repl::raft::TransferRefused;
use kv_repl::status::PeerProblem;
use kv_repl::types::Configuration;
use kv_repl::{NodeId, Role};
use kv_store::Index;
use tokio::time::timeout;

use super::admin::OWN;
use crate::command::spec::{Argument, CommandError, Handling};
use crate::command::table::Command;
use crate::command::{Action, integer};
use crate::node::Node;
use crate::node::client::Client;
use crate::node::options::split_address;
use crate::replication::backend::Membership;
use crate::users::login::Login;

/// How long a client waits for a change. The change continues after that.
const DONE_WITHIN: Duration = Duration::from_secs(30);

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "kv.addmember",
        handling: Handling::NOT_IN_SCRIPTS.union(Handling::NEVER_WAITS),
        arity: -3,
        summary: "Adds a node to the cluster. It becomes a voter once it has caught up, unless LEARNER is given.",
        arguments: &[
            Argument::integer("id"),
            Argument::string("peer-address"),
            Argument::word("learner", "LEARNER").optional(),
        ],
        run: add,
        ..OWN
    },
    Command {
        name: "kv.removemember",
        handling: Handling::NOT_IN_SCRIPTS.union(Handling::NEVER_WAITS),
        arity: 2,
        summary: "Removes a node from the cluster.",
        arguments: &[Argument::integer("id")],
        run: remove,
        ..OWN
    },
    Command {
        name: "kv.transferleader",
        arity: -1,
        summary: "Transfers leadership to the given node or the most up-to-date follower, and returns its id.",
        arguments: &[Argument::integer("id").optional()],
        run: transfer,
        ..OWN
    },
    Command {
        name: "kv.upgrade",
        arity: 1,
        summary: "Raises the feature level to the highest that all members support. Older releases can then no longer \
             read the data.",
        run: upgrade,
        ..OWN
    },
];

fn add(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let address = std::str::from_utf8(&request[2]).ok().filter(|address| split_address(address).1 > 0);
    let address = address.ok_or_else(|| CommandError::other("ERR expected the node's peer address, as HOST:PORT"))?;
    let to = match &request[3..] {
        [] => Membership::Voter(address.to_owned()),
        [word] if word.eq_ignore_ascii_case(b"learner") => Membership::Learner(address.to_owned()),
        _ => return Err(CommandError::Syntax),
    };
    change(client, request, to)
}

fn remove(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    change(client, request, Membership::Removed)
}

fn transfer(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let to = match &request[1..] {
        [] => None,
        [id] => Some(node_id(id)?),
        _ => return Err(CommandError::Syntax),
    };
    let node = Arc::clone(&client.node);
    Action::wait(async move {
        let status = node.backend.status();
        if status.role != Role::Leader {
            return Err(refused(&node, MembershipError::NotLeader { leader: status.leader }));
        }
        if to == Some(status.me.id) {
            return Ok(Frame::count(status.me.id.get()));
        }
        to.map_or(Ok(()), |to| check_successor(&status.configuration, to))?;
        match node.backend.transfer_leadership(to).await {
            Ok(leader) => Ok(Frame::count(leader.get())),
            Err(error) => Err(not_transferred(&node, error, status.committed).await),
        }
    })
}

fn check_successor(configuration: &Configuration, to: NodeId) -> Result<(), CommandError> {
    if configuration.voter(to).is_some() {
        return Ok(());
    }
    Err(CommandError::other(match configuration.learner(to) {
        Some(_) => {
            format!("ERR node {to} is a learner and cannot become leader: promote it first, with kv-node member add")
        }
        None => format!("ERR node {to} is not a member: {}", members(configuration)),
    }))
}

/// Why the leader still leads, or another node than the requested one. `committed` is the last
/// committed entry from before the transfer.
async fn not_transferred(node: &Node, error: TransferError, committed: Index) -> CommandError {
    let (to, leader) = match error {
        TransferError::Refused(TransferRefused::NotLeader { leader }) => {
            return refused(node, MembershipError::NotLeader { leader });
        }
        TransferError::Failed { to, leader } => (to, leader),
        error => return CommandError::other(format!("ERR {error}: the leader is unchanged")),
    };
    let logs = node.backend.durable().await;
    let reason = match logs.into_iter().find(|(id, _)| *id == to) {
        Some((_, last)) if last < committed => {
            format!("it has not caught up: its log ends at index {last}, and the leader's at {committed}")
        }
        _ => "it was not elected in time".to_owned(),
    };
    let leader =
        leader.map_or_else(|| "there is no known leader".to_owned(), |leader| format!("node {leader} is the leader"));
    CommandError::other(format!("ERR leadership transfer to node {to} failed, because {reason}; {leader}"))
}

fn upgrade(client: &mut Client, _request: &[Bytes]) -> Result<Action, CommandError> {
    let node = Arc::clone(&client.node);
    Action::wait(async move {
        match timeout(DONE_WITHIN, node.backend.upgrade()).await {
            Ok(Ok(levels)) => Ok(Frame::Integer(i64::from(levels.replication))),
            Ok(Err(error @ LevelError::NotLeader { .. })) => Err(CommandError::other(format!("NOTLEADER {error}"))),
            Ok(Err(error)) => Err(CommandError::other(format!("ERR {error}"))),
            Err(_) => Err(CommandError::other(
                "PENDING no quorum is responding; retry when a majority of the nodes is reachable",
            )),
        }
    })
}

fn change(client: &Client, request: &[Bytes], to: Membership) -> Result<Action, CommandError> {
    let id = node_id(&request[1])?;
    let node = Arc::clone(&client.node);
    let login = client.login.clone();
    let request = request.to_vec();
    Action::wait(async move {
        check_now(&node, &login, &request).await?;
        let is_removal = to == Membership::Removed;
        match timeout(DONE_WITHIN, node.backend.change_member(id, to)).await {
            Ok(Ok(())) => Ok(Frame::Simple("OK".into())),
            Ok(Err(MembershipError::OtherCluster { .. })) | Err(_) => {
                Err(CommandError::other(format!("PENDING {}", why_pending(&node, id, is_removal))))
            }
            Ok(Err(error)) => Err(refused(&node, error)),
        }
    })
}

fn why_pending(node: &Node, id: NodeId, is_removal: bool) -> String {
    if is_removal {
        return format!(
            "node {id} is still a member, because the reachable nodes would have no quorum without it; it will be \
             removed once enough nodes are reachable, unless it is added again"
        );
    }

    let peer = node.backend.status().peers.into_iter().find(|peer| peer.id == id && !peer.connected);
    let cause = match peer.and_then(|peer| peer.problem) {
        Some(PeerProblem::Refused { reason }) => format!("runs, but there is no connection to it ({reason})"),
        Some(PeerProblem::Unreachable { reason }) => format!("is not reachable yet ({reason})"),
        _ => "is not reachable yet, or is still catching up".to_owned(),
    };
    format!("node {id} {cause}; it will be added as soon as it is ready")
}

/// An error unless it is certain that the client may still do this. A node that was cut off would
/// pass the request on as soon as it can, under permissions that may have been taken away
/// meanwhile.
async fn check_now(node: &Node, login: &Login, request: &[Bytes]) -> Result<(), CommandError> {
    if node.backend.barrier().await.is_err() {
        if node.backend.obstacle() == Some(Obstacle::LevelTooLow) {
            let reason = "this node changes no members below the feature level of release 0.1.6: ask the leader";
            return Err(Code::Loading.because(reason).with(Effect::NotChanged).into());
        }
        let reason = "no leader confirmed in time that this user has permission to change the membership";
        return Err(Code::TryAgain.because(reason).with(Effect::NotChanged).into());
    }
    login.check(&node.access, &node.access.reload_rules(), request)
}

fn node_id(argument: &[u8]) -> Result<NodeId, CommandError> {
    u64::try_from(integer(argument)?).map(NodeId::new).map_err(|_| CommandError::NotAnInteger)
}

/// The code at the start tells the client whether to retry: at the new leader, or a little later.
fn refused(node: &Node, error: MembershipError) -> CommandError {
    CommandError::other(match error {
        MembershipError::NotLeader { .. } => format!("NOTLEADER {error}"),
        MembershipError::TryAgain => return Code::TryAgain.because(error.to_string()).into(),
        MembershipError::NeverAMember { .. } => {
            format!("ERR {error}: {}", members(&node.backend.status().configuration))
        }
        _ => format!("ERR {error}"),
    })
}

fn members(configuration: &Configuration) -> String {
    // A node that has lost its disk may be in the configuration twice.
    let ids: BTreeSet<NodeId> = configuration.members().map(|member| member.id).collect();
    let ids: Vec<String> = ids.iter().map(NodeId::to_string).collect();
    format!("the members are {}", ids.join(", "))
}
