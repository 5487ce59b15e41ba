//! Whether the ports of the node are free, and whether it reaches the other nodes.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use futures::future::join_all;
use kv_repl::transport::Transport;
use kv_repl::transport::tcp::Tcp;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use super::Finding;
use crate::cli::serve::ServeArgs;

const PORTS: &str = "ports";
const PEERS: &str = "peers";
/// How long another node may take to accept a connection.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);
/// A node that refuses a certificate says so within this time.
const REFUSAL_TIME_MAX: Duration = Duration::from_millis(500);

/// Tries to listen on each port. `running` is the process of the node, if it runs already.
pub(super) async fn ports(args: &ServeArgs, running: Option<u32>) -> Vec<Finding> {
    let own =
        [("--listen", Some(&args.listen)), ("--peer-listen", Some(&args.peer_listen)), ("--http", args.http.as_ref())];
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

fn advice(error: &io::Error, option: &str) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => format!("stop the process that uses the address, or set another {option}"),
        io::ErrorKind::PermissionDenied => format!("only root may use ports below 1024: set another {option}"),
        _ => format!("set {option} to an address of this machine, or to a bare port for all interfaces"),
    }
}

/// Connects to each of the other nodes, and ends the connection.
pub(super) async fn peers(args: &ServeArgs) -> Vec<Finding> {
    // The transport only connects. Nobody learns of this port.
    let transport = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(Tcp::new);
    let transport = match transport {
        Ok(transport) => transport,
        Err(error) => {
            return vec![Finding::problem(PEERS, error.to_string(), "check this machine's network configuration")];
        }
    };
    match &args.peer_tls {
        None => knock_at_all(args, &transport).await,
        Some(files) => match files.encrypt(transport) {
            Ok(transport) => knock_at_all(args, &transport).await,
            Err(_) => {
                vec![Finding::skipped(PEERS, "not checked without valid certificates", "fix the certificates first")]
            }
        },
    }
}

async fn knock_at_all(args: &ServeArgs, transport: &impl Transport) -> Vec<Finding> {
    let own = args.id.find(&args.peers).ok().map(|(id, _)| id);
    let others = args.peers.iter().filter(|(id, _)| Some(*id) != own);
    join_all(others.map(async |(id, address)| judge(*id, address, knock(transport, address).await))).await
}

async fn knock(transport: &impl Transport, address: &str) -> io::Result<()> {
    let mut stream = timeout(CONNECT_TIME_MAX, transport.connect(address)).await??;
    // A node sends nothing first, except that it refuses a certificate.
    match timeout(REFUSAL_TIME_MAX, stream.read_u8()).await {
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => Err(error),
        _ => Ok(()),
    }
}

fn judge(id: u64, address: &str, knocked: io::Result<()>) -> Finding {
    match knocked {
        Ok(()) => Finding::ok(PEERS, format!("node {id} accepts connections at {address}")),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            let advice =
                "every node needs a --peer-cert for its address in --peers, signed by a CA in --peer-authority";
            Finding::problem(PEERS, format!("TLS handshake with node {id} at {address} failed: {error}"), advice)
        }
        Err(error) => {
            let advice = format!("start node {id}, correct its address in --peers, or open the port in the firewall");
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
        let judged = |knocked| judge(2, "db2:7101", knocked).level;
        assert_eq!(judged(Ok(())), Level::Ok);
        assert_eq!(judged(Err(io::ErrorKind::ConnectionRefused.into())), Level::Warning);
        assert_eq!(judged(Err(io::ErrorKind::InvalidData.into())), Level::Problem);
    }
}
