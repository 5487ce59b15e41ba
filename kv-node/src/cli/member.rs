//! `kv-node member`: lists the nodes of a cluster, adds, removes and replaces them.

use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use kv_node_resp::Frame;
use serde_json::{Value, json};
use thiserror::Error;

use super::member_replace::{self, ReplaceArgs};
use super::member_set::{self, SetArgs};
use super::remote::access::Access;
use super::remote::client::{Client, ClientError};
use super::remote::nodes::{NodeReport, discover};
use super::serve::parse_peer;
use super::{addresses, print_error, print_line};

/// How long to wait for a reply. Longer than the leader itself waits for a change before it
/// replies.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(40);
/// How long to look for the leader. Leadership may move to another node meanwhile, and does when
/// the leader itself is removed.
pub(super) const LEADER_WITHIN: Duration = Duration::from_secs(10);
pub(super) const ASK_AGAIN_AFTER: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(super) struct MemberArgs {
    #[command(subcommand)]
    change: MemberCommand,
}

#[derive(Debug, Subcommand)]
enum MemberCommand {
    /// List the nodes of the cluster, and whether they vote.
    List {
        /// Connect to the node at this client address. Any node of the cluster will do, such as
        /// 127.0.0.1:7001. With a comma-separated list, the command also works while some nodes are
        /// down.
        #[arg(long, value_name = "ADDR")]
        addr: String,
        /// Print the result as JSON.
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        access: Access,
    },
    /// Add a node that runs with an empty directory, or promote a learner. The command returns
    /// when the node has caught up and is a voter.
    Add {
        /// Add the node with this id and peer address.
        #[arg(value_name = "ID=ADDR", value_parser = parse_peer)]
        node: (u64, String),
        /// Connect to the node at this client address. Any node of the cluster will do, such as
        /// 127.0.0.1:7001. With a comma-separated list, the command also works while some nodes are
        /// down.
        #[arg(long, value_name = "ADDR")]
        addr: String,
        /// Add the node as a learner, or demote a voter. A learner replicates the log and serves
        /// clients, but never votes.
        #[arg(long)]
        learner: bool,
        #[command(flatten)]
        access: Access,
    },
    /// Remove a node from the cluster. Stop the node afterwards.
    Remove {
        /// Remove the node with this id.
        id: u64,
        /// Connect to the node at this client address. Any node of the cluster will do, such as
        /// 127.0.0.1:7001. With a comma-separated list, the command also works while some nodes are
        /// down.
        #[arg(long, value_name = "ADDR")]
        addr: String,
        #[command(flatten)]
        access: Access,
    },
    /// Replace a machine's nodes with those of another, in all shards. Each new node catches up
    /// before the old one is removed. If the command is interrupted, run it again.
    Replace(ReplaceArgs),
    /// Make these nodes the voters, and remove all others. Run the command before you start the new
    /// nodes and stop the removed ones. It is safe to repeat.
    Set(SetArgs),
}

#[derive(Debug, Error)]
pub(super) enum LeaderError {
    #[error("{0}")]
    Client(#[from] ClientError),
    #[error("no reachable node is the leader; see kv-node status")]
    NoLeader,
    #[error("{0}; the leader may have accepted the request: check kv-node status, then retry")]
    LeaderLost(ClientError),
}

impl LeaderError {
    /// Whether the leader has accepted the change, and has not completed it yet.
    pub(super) fn is_pending(&self) -> bool {
        matches!(self, LeaderError::Client(ClientError::Refused { text, .. }) if text.starts_with("PENDING "))
    }
}

pub(super) fn run(args: &MemberArgs) -> ExitCode {
    let (addr, access, request, done) = match &args.change {
        MemberCommand::List { addr, json, access } => return list(addr, access, *json),
        MemberCommand::Replace(args) => return member_replace::run(args),
        MemberCommand::Set(args) => return member_set::run(args),
        MemberCommand::Add { node: (id, address), addr, learner, access } => {
            let role = if *learner { "learner" } else { "voter" };
            (addr, access, add_request(*id, address, *learner), format!("node {id} is a {role} in the cluster"))
        }
        MemberCommand::Remove { id, addr, access } => {
            (addr, access, remove_request(*id), format!("node {id} was removed from the cluster: stop it now"))
        }
    };
    match ask_the_leader(addr, access, &request) {
        Ok(_) => {
            print_line(done);
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_error(error);
            ExitCode::FAILURE
        }
    }
}

pub(super) fn add_request(id: u64, peer_address: &str, is_learner: bool) -> Vec<String> {
    let mut request = vec!["KV.ADDMEMBER".to_owned(), id.to_string(), peer_address.to_owned()];
    request.extend(is_learner.then(|| "LEARNER".to_owned()));
    request
}

pub(super) fn remove_request(id: u64) -> Vec<String> {
    vec!["KV.REMOVEMEMBER".to_owned(), id.to_string()]
}

fn list(through: &str, access: &Access, as_json: bool) -> ExitCode {
    let nodes = match discover(addresses::choose(through, access), access) {
        Ok(nodes) => nodes,
        Err(error) => {
            print_error(error);
            return ExitCode::FAILURE;
        }
    };
    // The configuration as the best-informed node has it. It also covers nodes that are down.
    let best = nodes.iter().max_by_key(|node| (node.member.is_some(), node.committed));
    let members = best.and_then(|node| node.members.as_ref());
    let listed = nodes.iter().filter_map(|node| Some((node, members?.get(&node.id)?.clone())));
    if as_json {
        let member = |(node, member): (&NodeReport, String)| {
            let NodeReport { id, addr, peer_addr, role, reachable, .. } = node;
            json!({ "id": id, "member": member, "role": role, "reachable": reachable, "addr": addr, "peer_addr": peer_addr })
        };
        print_line(json!({ "members": listed.map(member).collect::<Vec<Value>>() }));
        return ExitCode::SUCCESS;
    }
    let row = |(node, member): (&NodeReport, String)| {
        let [role, addr] =
            [(&node.role, node.silent_role()), (&node.addr, "-")].map(|(text, or)| text.as_deref().unwrap_or(or));
        [node.id.to_string(), member, role.to_owned(), addr.to_owned(), node.peer_addr.clone()]
    };
    let rows: Vec<[String; 5]> = listed.map(row).collect();
    super::status::table(["id", "member", "role", "address", "peer address"], &rows).iter().for_each(print_line);
    ExitCode::SUCCESS
}

/// Sends a request to the leader, and again if leadership has moved meanwhile. Returns its reply.
pub(super) fn ask_the_leader(through: &str, access: &Access, request: &[String]) -> Result<Frame, LeaderError> {
    let deadline = Instant::now() + LEADER_WITHIN;
    loop {
        let error = match ask_once(through, access, request) {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        let is_temporary = match &error {
            LeaderError::NoLeader | LeaderError::LeaderLost(_) => true,
            LeaderError::Client(ClientError::Refused { text, .. }) => {
                text.starts_with("NOTLEADER ") || text.starts_with("TRYAGAIN ")
            }
            LeaderError::Client(_) => false,
        };
        if !is_temporary || Instant::now() >= deadline {
            return Err(error);
        }
        sleep(ASK_AGAIN_AFTER);
    }
}

/// The client address of the leader.
pub(super) fn find_leader(through: &str, access: &Access) -> Result<String, LeaderError> {
    let nodes = discover(addresses::choose(through, access), access)?;
    // During the bootstrap, the role of the leader is `loading`.
    let leaders = nodes.iter().filter(|node| node.leader == Some(node.id));
    // A leader of an earlier term may not know yet that it was replaced.
    leaders.max_by_key(|node| node.term).and_then(|node| node.addr.clone()).ok_or(LeaderError::NoLeader)
}

fn ask_once(through: &str, access: &Access, request: &[String]) -> Result<Frame, LeaderError> {
    let leader = find_leader(through, access)?;
    let answer = Client::connect_with(&leader, ANSWER_TIME_MAX, access).and_then(|mut client| client.call(request));
    match answer {
        Ok(reply) => Ok(reply),
        Err(error @ ClientError::Connection { .. }) => Err(LeaderError::LeaderLost(error)),
        Err(error) => Err(error.into()),
    }
}
