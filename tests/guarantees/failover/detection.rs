//! How followers notice that the leader's process has died. The simulator tests how long that
//! takes, since no test with real processes may depend on time.

use redis::cmd;

use crate::cluster::{Cluster, Setup, eventually, usually};

const UNREACHABLE: &str = "became unreachable";

fn start(arguments: &[&str]) -> Cluster {
    let arguments = arguments.iter().map(|word| (*word).to_owned()).collect();
    Cluster::start_with(Setup { arguments, ..Setup::default() })
}

/// Kills the leader, writes through a follower, and starts the node again. Returns whether a
/// follower has ever given a leader up because of its connections.
fn fail_over(cluster: &mut Cluster) -> bool {
    (1..=3).for_each(|id| cluster.await_writes(id));
    let leader = cluster.leader();
    let mut client = cluster.client(leader % 3 + 1);
    cluster.kill(leader);
    eventually("a write", || cmd("SET").arg("key").arg(leader).exec(&mut client));
    cluster.run(leader);
    (1..=3).any(|id| cluster.log(id).contains(UNREACHABLE))
}

#[test]
fn closed_connections_start_an_election() {
    // On a slow machine the timeout may come first.
    usually("an election that is due to the connections", || fail_over(&mut start(&[])).then_some(()).ok_or("none"));
}

#[test]
fn closed_connections_start_no_election_with_lease_reads_or_a_fixed_timeout() {
    for argument in ["--lease-reads", "--election-timeout-ms=500"] {
        assert!(!fail_over(&mut start(&[argument])), "{argument}");
    }
}
