//! How followers notice that the leader's process has died. The simulator tests how long that
//! takes, since no test with real processes may depend on time.

use std::time::{Duration, Instant};

use redis::cmd;

use crate::cluster::resp::Connection;
use crate::cluster::{Cluster, Setup, eventually};

const UNREACHABLE: &str = "became unreachable";
/// No follower gives its leader up for a shorter silence.
const SILENCE_MIN: Duration = Duration::from_millis(200);

fn start(arguments: &[&str]) -> Cluster {
    let arguments = arguments.iter().map(|word| (*word).to_owned()).collect();
    Cluster::start_with(Setup { arguments, ..Setup::default() })
}

/// How often the node of this client has failed to connect to a peer.
fn failed_connections_count(client: &mut Connection, peer: usize) -> u64 {
    let info = client.ask("INFO raft").text().expect("a text");
    let line = info.lines().find(|line| line.contains(&format!(":id={peer},"))).expect("a line for the peer");
    let count = line.split(',').find_map(|field| field.strip_prefix("conn_errors="));
    count.and_then(|count| count.parse().ok()).expect("a count")
}

/// Kills the leader, and waits for the next one. Returns whether both followers are known to have
/// missed the leader's port before they could miss its heartbeats.
fn fail_over(cluster: &mut Cluster) -> bool {
    (1..=3).for_each(|id| cluster.await_writes(id));
    let leader = cluster.leader();
    let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let mut clients = followers.map(|id| Connection::open(&cluster.address(id)).expect("the node listens"));

    // A follower that confirms a write has heard its leader since the request.
    let heard_after = Instant::now();
    let mut have_heard = true;
    for client in &mut clients {
        have_heard &= !client.ask("SET key before").is_error();
        have_heard &= client.ask("INFO raft").text().is_some_and(|info| info.contains(&format!("leader_id:{leader}")));
    }
    let counts_before = clients.each_mut().map(|client| failed_connections_count(client, leader));

    cluster.kill(leader);
    for (client, count_before) in clients.iter_mut().zip(counts_before) {
        let has_failed = || (failed_connections_count(client, leader) > count_before).then_some(()).ok_or("none");
        eventually("a failed connection", has_failed);
    }
    let is_in_time = have_heard && heard_after.elapsed() < SILENCE_MIN;

    let mut client = cluster.client(followers[0]);
    eventually("a write", || cmd("SET").arg("key").arg("after").exec(&mut client));
    is_in_time
}

fn has_given_up_an_unreachable_leader(cluster: &Cluster) -> bool {
    (1..=3).any(|id| cluster.log(id).contains(UNREACHABLE))
}

/// A machine that stalls lets the timeout come first. That the dialer itself loses no time is
/// tested in kv-repl, on a paused clock.
#[test]
fn closed_connections_start_an_election_before_the_timeout() {
    let mut cluster = start(&[]);
    let is_in_time = fail_over(&mut cluster);
    if is_in_time {
        eventually("the line in the log", || has_given_up_an_unreachable_leader(&cluster).then_some(()).ok_or("none"));
    }
}

#[test]
fn closed_connections_start_no_election_with_lease_reads_or_a_fixed_timeout() {
    for argument in ["--lease-reads", "--election-timeout-ms=500"] {
        let mut cluster = start(&[argument]);
        fail_over(&mut cluster);
        assert!(!has_given_up_an_unreachable_leader(&cluster), "{argument}");
    }
}
