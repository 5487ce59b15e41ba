//! Whether the settings fit together.

use std::collections::BTreeSet;

use kv_server::unstable::options::split_address;

use super::Finding;
use crate::cli::serve::open_port::OpenPort;
use crate::cli::serve::{ServeArgs, shard};
use crate::cli::settings::unknown_variables;

const CHECK: &str = "settings";

pub(super) fn check(args: &ServeArgs) -> Vec<Finding> {
    let mut findings = match args.id.find(&args.peers) {
        Ok((id, _)) => peers(id, &args.peers),
        Err(error) => vec![Finding::problem(CHECK, error.to_string(), "set --id to this node's id in --peers")],
    };
    let sharding = match &args.shard {
        Some(given) => shard::options(Some(given), &args.peers, &args.dir).map(drop),
        None => shard::check_unmarked(&args.dir),
    };
    if let Err(found) = sharding {
        findings.push(Finding::problem(CHECK, found, "correct --shard and --shard-peers: see docs/sharding.md"));
    }
    if let Err(found) = args.check_reported_role() {
        findings.push(Finding::problem(CHECK, found, "remove --report-as-primary"));
    }
    if let Err(found) = args.accepted_peers() {
        findings.push(Finding::problem(CHECK, found.to_string(), OpenPort::ADVICE));
    }
    let unknown = unknown_variables();
    if !unknown.is_empty() {
        let found = format!("unknown environment variables are ignored: {}", unknown.join(" "));
        findings.push(Finding::warning(CHECK, found, "kv-node serve --help lists all settings"));
    }
    let asks_all = args.tls_listen.is_none() && args.client_tls.as_ref().is_some_and(|tls| tls.asks_clients());
    let is_protected = args.password_file.is_some() || asks_all;
    if !is_protected && !args.listen.is_loopback() {
        findings.push(without_password(args));
    }
    if !args.drop_in.drop_in {
        findings.push(Finding::ok(CHECK, "--drop-in is off; set it for programs written for Redis"));
    }
    let announced = args.announced_address();
    let is_elsewhere = |(_, address): &(u64, String)| !is_loopback(address);
    if is_loopback(&announced) && args.peers.iter().any(is_elsewhere) {
        findings.push(Finding::warning(
            CHECK,
            format!("the advertised address {announced} is unreachable for clients and commands on other machines"),
            "set --advertise to an address of this machine",
        ));
    }
    findings
}

/// A finding about a port for other machines whose clients need neither a password nor a
/// certificate. Only a running node knows whether a cluster that exists is in protected mode.
fn without_password(args: &ServeArgs) -> Finding {
    let open = format!("any machine that reaches {} can change all data and remove members", args.listen);
    if args.protected_mode.is_on() {
        let found = "no password is set, so a new cluster serves only local clients";
        let advice = "set --password-file or --client-authority";
        return Finding::warning(CHECK, format!("{found}; in an older one, {open}"), advice);
    }
    Finding::warning(CHECK, open, "set --password-file or --client-authority, or keep the port on a private network")
}

/// Whether only this machine reaches an address.
pub(in crate::cli) fn is_loopback(address: &str) -> bool {
    let host = split_address(address).0;
    host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.to_canonical().is_loopback())
}

fn peers(id: u64, peers: &[(u64, String)]) -> Vec<Finding> {
    let advice = "give every node the same list, for example --peers 1=db1:7101,2=db2:7101,3=db3:7101";
    let problem = |found: String| Finding::problem(CHECK, found, advice);
    let mut ids = BTreeSet::new();
    let mut addresses = BTreeSet::new();
    let mut findings = Vec::new();
    for (peer, address) in peers {
        if !ids.insert(peer) {
            findings.push(problem(format!("--peers lists node {peer} twice")));
        }
        if !addresses.insert(address) {
            findings.push(problem(format!("--peers lists the address {address} for two nodes")));
        }
    }
    if !ids.contains(&id) {
        findings.push(problem(format!("--peers does not list this node (id {id})")));
    }
    if findings.is_empty() {
        findings.push(Finding::ok(CHECK, format!("this is node {id}")));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;

    #[test]
    fn each_node_has_one_id_and_one_address() {
        for (id, list, problems) in [
            (1, &[(1, "a:1"), (2, "b:1")][..], 0),
            (3, &[(1, "a:1"), (2, "b:1")], 1),
            (1, &[(1, "a:1"), (1, "b:1")], 1),
            (1, &[(1, "a:1"), (2, "a:1")], 1),
            (2, &[(1, "a:1"), (1, "a:1")], 3),
        ] {
            let list: Vec<(u64, String)> = list.iter().map(|(id, address)| (*id, (*address).to_owned())).collect();
            let found = peers(id, &list);
            assert_eq!(found.iter().filter(|finding| finding.level == Level::Problem).count(), problems, "{list:?}");
        }
    }

    #[test]
    fn loopback_has_several_names() {
        for (address, expected) in
            [("127.0.0.1:1", true), ("localhost:1", true), ("[::1]:1", true), ("10.0.0.1:1", false), ("db1:1", false)]
        {
            assert_eq!(is_loopback(address), expected, "{address}");
        }
    }
}
