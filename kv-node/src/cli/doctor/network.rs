//! Whether the ports of the node are free, and whether it reaches the other nodes.

use std::io;
use std::net::UdpSocket;
use std::time::Duration;

use futures::future::join_all;
use kv_repl::transport::Transport;
use kv_repl::unstable::Mismatch;
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::Finding;
use crate::cli::remote::access::Access;
use crate::cli::remote::nodes::ask;
use crate::cli::serve::ServeArgs;
use crate::cli::serve::listen::advice;
use crate::cli::serve::peer_transport::{PeerTransport, PeerTransportError};

const PORTS: &str = "ports";
const PEERS: &str = "peers";
/// How long another node may take to accept a connection.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);
/// A node that refuses a certificate or a plain connection says so within this time.
const REFUSAL_TIME_MAX: Duration = Duration::from_millis(500);

/// Tries to listen on each port. `running` is the process of the node, if it runs already.
pub(super) async fn ports(args: &ServeArgs, running: Option<u32>) -> Vec<Finding> {
    let own = [
        ("--listen", Some(&args.listen)),
        ("--peer-listen", Some(&args.peer_listen)),
        ("--tls-listen", args.tls_listen.as_ref()),
        ("--http", args.http.as_ref()),
    ];
    let mut findings = Vec::new();
    let mut held = Vec::new();
    for (option, address) in own.into_iter().filter_map(|(option, address)| Some((option, address?))) {
        let taken_by = |other: &(&str, _)| format!("{option} and {} are both {address}", other.0);
        match (address.bind().await, running) {
            (Ok(listeners), _) => {
                findings.push(Finding::ok(PORTS, format!("{option} {address} is free")));
                held.push((option, (address, listeners)));
            }
            (Err(error), Some(process)) if error.kind() == io::ErrorKind::AddrInUse => {
                let pid = if process == 0 { String::new() } else { format!(" (pid {process})") };
                findings
                    .push(Finding::ok(PORTS, format!("{option} {address} is in use, and this node is running{pid}")));
            }
            (Err(error), _) => {
                let twice = held.iter().find(|(_, (other, _))| other.port() == address.port()).map(taken_by);
                let found = twice.unwrap_or_else(|| format!("cannot listen on {option} {address}: {error}"));
                findings.push(Finding::problem(PORTS, found, advice(&error, option)));
            }
        }
    }
    findings
}

/// Whether the host of this node in `--peers` is this machine. A node that listens on all
/// interfaces also starts with the configuration of another machine.
pub(super) async fn own_host(args: &ServeArgs) -> Option<Finding> {
    let address = args.own_peer_address();
    let mut resolved = lookup_host(address).await.ok()?;
    if resolved.any(|resolved| UdpSocket::bind((resolved.ip(), 0)).is_ok()) {
        return None;
    }

    let found = format!("this is the configuration of the node at {address}, which is no address of this machine");
    Some(Finding::warning(PEERS, found, "install this machine's own folder, unless it is behind NAT"))
}

/// The nodes to which this one connects.
pub(super) struct Others {
    /// Their ids and peer addresses.
    nodes: Vec<(u64, String)>,
    /// Whether they are from `--peers`, which may list nodes that have left since.
    are_seeds: bool,
}

impl Others {
    /// Asks the running nodes at these client addresses, until one is of this node's cluster.
    pub(super) fn find(args: &ServeArgs, addresses: &[String], access: &Access) -> Others {
        let own = args.id.find(&args.peers).ok().map(|(id, address)| (id, address.to_owned()));
        let statuses = addresses.iter().filter_map(|address| ask(address, access).ok());
        let mut records = statuses.filter(|status| status.member.is_some()).map(|status| {
            let peers = status.peers.into_iter().map(|peer| (peer.id, peer.peer_addr));
            peers.chain([(status.id, status.peer_addr)]).collect::<Vec<_>>()
        });

        // An address may be that of another shard.
        let record = records.find(|nodes| own.as_ref().is_some_and(|own| nodes.contains(own)));
        let are_seeds = record.is_none();
        let mut nodes = record.unwrap_or_else(|| args.peers.clone());
        nodes.retain(|(id, _)| own.as_ref().is_none_or(|(own_id, _)| id != own_id));
        Others { nodes, are_seeds }
    }
}

/// Connects to each of the other nodes, and ends the connection.
pub(super) async fn peers(args: &ServeArgs, others: &Others) -> Vec<Finding> {
    let transport = PeerTransport::of_command(args.cluster_key_file.as_deref(), args.peer_tls.as_ref());
    match transport.and_then(|transport| transport.in_transition_if(args.peer_transition)) {
        Ok(PeerTransport::Plain(tcp)) => knock_at_all(others, &tcp).await,
        Ok(PeerTransport::Tls(tls)) => knock_at_all(others, &*tls).await,
        Err(PeerTransportError::Certificates(_)) => {
            vec![Finding::skipped(PEERS, "not checked without valid certificates", "fix the certificates first")]
        }
        Err(PeerTransportError::System(error)) => {
            vec![Finding::problem(PEERS, error.to_string(), "check this machine's network configuration")]
        }
        Err(error) => {
            let advice = "set --cluster-key-file to a copy of the cluster's key file that the node's user can read";
            vec![Finding::problem(PEERS, error.to_string(), advice)]
        }
    }
}

async fn knock_at_all(others: &Others, transport: &impl Transport) -> Vec<Finding> {
    let check =
        async |(id, address): &(u64, String)| judge(*id, address, knock(transport, address).await, others.are_seeds);
    join_all(others.nodes.iter().map(check)).await
}

async fn knock(transport: &impl Transport, address: &str) -> io::Result<()> {
    let stream = timeout(CONNECT_TIME_MAX, transport.connect(address)).await??;
    match timeout(REFUSAL_TIME_MAX, Mismatch::probe(stream)).await {
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => Err(error),
        _ => Ok(()),
    }
}

fn judge(id: u64, address: &str, knocked: io::Result<()>, is_seed: bool) -> Finding {
    match knocked {
        Ok(()) => Finding::ok(PEERS, format!("node {id} accepts connections at {address}")),
        Err(error) if Mismatch::of(&error).is_some() => {
            let advice = "give all nodes the same --cluster-key-file, or all a --peer-cert; a running cluster needs \
                          --peer-transition until each node has one";
            Finding::problem(PEERS, format!("TLS handshake with node {id} at {address} failed: {error}"), advice)
        }
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            let advice =
                "every node needs a --peer-cert for its address in --peers, signed by a CA in --peer-authority";
            Finding::problem(PEERS, format!("TLS handshake with node {id} at {address} failed: {error}"), advice)
        }
        Err(error) => {
            let advice = if is_seed {
                format!(
                    "if node {id} was removed, ignore this. Otherwise start it, correct its address in --peers, or \
                     open the port in the firewall"
                )
            } else {
                format!("start node {id}, or open the port in the firewall")
            };
            Finding::warning(PEERS, format!("node {id} is unreachable at {address}: {error}"), advice)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;

    #[test]
    fn a_node_that_is_down_is_no_problem_of_this_one() {
        let judged = |knocked| judge(2, "db2:7101", knocked, false).level;
        assert_eq!(judged(Ok(())), Level::Ok);
        assert_eq!(judged(Err(io::ErrorKind::ConnectionRefused.into())), Level::Warning);
        assert_eq!(judged(Err(io::ErrorKind::InvalidData.into())), Level::Problem);
    }
}
