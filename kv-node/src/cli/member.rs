//! `kv-node member`: adds nodes to a cluster, and removes them.

use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use thiserror::Error;

use super::remote::access::Access;
use super::remote::client::{Client, ClientError};
use super::remote::nodes::discover;
use super::serve::parse_peer;
use super::{print_error, print_line};
use crate::resp::Frame;

/// How long to wait for a reply. Longer than the leader itself waits for a change before it
/// replies.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(40);
/// How long to look for the leader. Leadership may move to another node meanwhile, and does when
/// the leader itself is removed.
const LEADER_WITHIN: Duration = Duration::from_secs(10);
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(super) struct MemberArgs {
    #[command(subcommand)]
    change: Change,
}

#[derive(Debug, Subcommand)]
enum Change {
    /// Add a node that was started with --join, or promote a learner. Returns when the node has
    /// caught up and is a voter
    Add {
        /// The node's id and peer address
        #[arg(value_name = "ID=ADDR", value_parser = parse_peer)]
        node: (u64, String),
        /// Client address of any node of the cluster
        #[arg(long, value_name = "ADDR")]
        addr: String,
        /// Add the node as a learner, or demote a voter. A learner replicates the log and serves
        /// clients, but never votes
        #[arg(long)]
        learner: bool,
        #[command(flatten)]
        access: Access,
    },
    /// Remove a node; stop it afterwards
    Remove {
        /// The node's id
        id: u64,
        /// Client address of any node of the cluster
        #[arg(long, value_name = "ADDR")]
        addr: String,
        #[command(flatten)]
        access: Access,
    },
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

pub(super) fn run(args: &MemberArgs) -> ExitCode {
    let (addr, access, request, done) = match &args.change {
        Change::Add { node: (id, address), addr, learner, access } => {
            let mut request = vec!["KV.ADDMEMBER".to_owned(), id.to_string(), address.clone()];
            request.extend(learner.then(|| "LEARNER".to_owned()));
            let role = if *learner { "learner" } else { "voter" };
            (addr, access, request, format!("node {id} is a {role} in the cluster"))
        }
        Change::Remove { id, addr, access } => {
            let request = vec!["KV.REMOVEMEMBER".to_owned(), id.to_string()];
            (addr, access, request, format!("node {id} was removed from the cluster: stop it now"))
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

fn ask_once(through: &str, access: &Access, request: &[String]) -> Result<Frame, LeaderError> {
    let nodes = discover(through, access)?;
    let leaders = nodes.iter().filter(|node| node.role.as_deref() == Some("leader"));
    // A leader of an earlier term may not know yet that it was replaced.
    let leader =
        leaders.max_by_key(|node| node.term).and_then(|node| node.addr.as_ref()).ok_or(LeaderError::NoLeader)?;
    let answer = Client::connect_with(leader, ANSWER_TIME_MAX, access).and_then(|mut client| client.call(request));
    match answer {
        Ok(reply) => Ok(reply),
        Err(error @ ClientError::Connection { .. }) => Err(LeaderError::LeaderLost(error)),
        Err(error) => Err(error.into()),
    }
}
