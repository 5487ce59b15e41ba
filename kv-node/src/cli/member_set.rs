//! `kv-node member set`: makes a list of nodes the voters of the cluster, for deployment tools.
//!
//! It runs before the tool starts and stops nodes, and can be repeated:
//!
//! 1. Every listed node is requested as a voter. Requests are replicated, so a node that is not
//!    running yet is added when it starts. This also cancels a pending removal.
//! 2. All other nodes are removed, and the command waits for that. Only then may they be stopped.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use thiserror::Error;

use super::member::{ASK_AGAIN_AFTER, LEADER_WITHIN, LeaderError, ask_the_leader, find_leader};
use super::remote::access::Access;
use super::remote::client::{Client, ClientError};
use super::remote::nodes::{NodeReport, ask, discover};
use super::serve::parse_peer;
use super::{print_error, print_line};

/// How long to wait until a node votes. The cluster completes the request later.
const ADDED_WITHIN: Duration = Duration::from_secs(1);

/// Peer addresses by node id.
type Voters = BTreeMap<u64, String>;

#[derive(Debug, Args)]
pub(super) struct SetArgs {
    /// List all voters here, with their ids and peer addresses.
    #[arg(value_name = "ID=ADDR,...", value_parser = parse_voters)]
    voters: Voters,
    /// Connect to the node at this client address. Any node of the cluster will do, such as
    /// 127.0.0.1:7001. With a comma-separated list, the command also works while some nodes are
    /// down.
    #[arg(long, value_name = "ADDR")]
    addr: String,
    /// Read the list that is deployed now from this file. If the file is missing, there is no
    /// cluster yet and nothing is done. If it has the same list, a failure is only a warning, so
    /// that it does not block the repair of a cluster.
    #[arg(long, value_name = "FILE")]
    deployed: Option<PathBuf>,
    #[command(flatten)]
    access: Access,
}

#[derive(Debug, Error)]
enum SetError {
    #[error("{0}")]
    Leader(#[from] LeaderError),
    #[error("{0}")]
    Client(#[from] ClientError),
    #[error("the leader has not accepted node {0}; see kv-node status")]
    NotAccepted(u64),
    #[error(
        "no voter was removed, because only {ready} of the {listed} listed nodes are voters that can serve clients; \
         see kv-node status"
    )]
    NoQuorum { ready: usize, listed: usize },
}

fn parse_voters(text: &str) -> Result<Voters, String> {
    let mut voters = Voters::new();
    for node in text.split(',') {
        let (id, address) = parse_peer(node.trim())?;
        if voters.insert(id, address).is_some() {
            return Err(format!("node {id} is listed twice"));
        }
    }
    Ok(voters)
}

/// `None` if the file does not exist.
fn read_voters(path: &Path) -> Result<Option<Voters>, String> {
    let voters = match std::fs::read_to_string(path) {
        Ok(text) => parse_voters(&text).map(Some),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.to_string()),
    };
    voters.map_err(|error| format!("{}: {error}", path.display()))
}

pub(super) fn run(args: &SetArgs) -> ExitCode {
    let is_unchanged = match args.deployed.as_deref().map(read_voters) {
        None => false,
        Some(Ok(Some(deployed))) => deployed == args.voters,
        Some(Ok(None)) => {
            print_line("no cluster is deployed yet: nothing to change");
            return ExitCode::SUCCESS;
        }
        Some(Err(error)) => {
            print_error(error);
            return ExitCode::FAILURE;
        }
    };
    let deadline = Instant::now() + LEADER_WITHIN;
    let error = loop {
        match set(args) {
            Ok(report) => {
                report.iter().for_each(print_line);
                return ExitCode::SUCCESS;
            }
            Err(error) if Instant::now() >= deadline => break error,
            Err(_) => sleep(ASK_AGAIN_AFTER),
        }
    };
    if is_unchanged {
        print_error(format_args!("warning: the list is unchanged, and the members could not be checked: {error}"));
        return ExitCode::SUCCESS;
    }
    print_error(error);
    ExitCode::FAILURE
}

/// One attempt. Returns a line for each node.
fn set(args: &SetArgs) -> Result<Vec<String>, SetError> {
    let SetArgs { voters, addr, access, .. } = args;
    let leader = find_leader(addr, access)?;
    let mut report = Vec::new();
    for (id, address) in voters {
        let mut client = Client::connect_with(&leader, ADDED_WITHIN, access)?;
        report.push(match client.call(&["KV.ADDMEMBER", id.to_string().as_str(), address.as_str()]) {
            Ok(_) => format!("node {id} is a voter"),
            Err(ClientError::Connection { source, .. }) if source.kind() == ErrorKind::TimedOut => {
                format!("node {id} becomes a voter when it is running and has caught up")
            }
            Err(error) => return Err(error.into()),
        });
    }

    // The leader's peers include the nodes whose addition is pending. It removes itself last, so
    // that leadership moves only once.
    let status = ask(&leader, access)?;
    let known: Vec<u64> = status.peers.iter().map(|peer| peer.id).chain([status.id]).collect();
    if let Some(id) = voters.keys().find(|id| !known.contains(id)) {
        return Err(SetError::NotAccepted(*id));
    }
    let others: Vec<u64> = known.into_iter().filter(|id| !voters.contains_key(id)).collect();
    let may_vote = |id: &u64| status.members.get(id).is_some_and(|place| place == "voter");
    if others.iter().any(may_vote) {
        check_quorum(voters, &discover(&leader, access)?)?;
    }
    for id in others {
        match ask_the_leader(addr, access, &["KV.REMOVEMEMBER".to_owned(), id.to_string()]) {
            Ok(_) => report.push(format!("node {id} was removed from the cluster: stop it now")),
            // The leader knows it only from its --peers.
            Err(LeaderError::Client(ClientError::Refused { text, .. })) if text.contains(": the members are ") => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(report)
}

/// Without this check, a removal would stay pending, and take effect after the command has failed.
fn check_quorum(voters: &Voters, nodes: &[NodeReport]) -> Result<(), SetError> {
    let is_ready = |node: &NodeReport| {
        node.member.as_deref() == Some("voter") && node.problems.as_ref().is_some_and(Vec::is_empty)
    };
    let ready = nodes.iter().filter(|node| voters.contains_key(&node.id) && is_ready(node)).count();
    let listed = voters.len();
    if 2 * ready > listed { Ok(()) } else { Err(SetError::NoQuorum { ready, listed }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_names_each_node_once_in_any_order() {
        assert_eq!(parse_voters("2=b:1, 1=a:1\n"), Ok([(1, "a:1".to_owned()), (2, "b:1".to_owned())].into()));
        assert_eq!(parse_voters("1=a:1,1=b:1"), Err("node 1 is listed twice".to_owned()));
        assert!(parse_voters("").is_err());
    }

    #[test]
    fn only_listed_voters_that_serve_count_for_the_quorum() {
        let down = |id| NodeReport::unknown(id, String::new());
        let up = |id, member: &str, problems: &[&str]| NodeReport {
            member: Some(member.to_owned()),
            problems: Some(problems.iter().map(ToString::to_string).collect()),
            ..down(id)
        };
        let voters = parse_voters("1=a:1,2=b:1,3=c:1").unwrap();
        for (second, is_quorum) in [
            (up(2, "voter", &[]), true),
            (up(2, "learner", &[]), false),
            (up(2, "voter", &["its disk is stalled"]), false),
            (down(2), false),
        ] {
            let nodes = [up(1, "voter", &[]), second, down(3), up(4, "voter", &[]), up(5, "voter", &[])];
            assert_eq!(check_quorum(&voters, &nodes).is_ok(), is_quorum, "{:?}", nodes[1]);
        }
    }
}
