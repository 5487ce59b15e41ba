//! What probes and `kv-node status` say of a node that has fallen behind, or refuses the login.

use serde_json::Value;

use super::{STALL_TIME, ask, connect, roles, start};
use crate::cluster::{Cluster, Setup, eventually, run_kv_node};

/// Writes few but large entries, which take a slow link two seconds. The last one sets `round`.
fn write_much(cluster: &Cluster, leader: usize, round: &str) {
    let mut client = connect(cluster, leader);
    for key in 0..20 {
        let value: String = std::iter::repeat_with(fastrand::alphanumeric).take(100_000).collect();
        assert_eq!(ask(&mut client, &format!("SET {key} {value}")), "+OK");
    }
    assert_eq!(ask(&mut client, &format!("SET round {round}")), "+OK");
}

fn expect_round_once_ready(cluster: &Cluster, id: usize, round: &str) {
    let mut client = connect(cluster, id);
    eventually("it is ready", || Some(ask(&mut client, "PING")).filter(|reply| reply == "+PONG").ok_or("it is not"));
    assert_eq!(ask(&mut client, "READONLY"), "+OK");
    assert_eq!(client.ask("GET round").text().as_deref(), Some(round), "it is ready, and lacks entries");
}

#[test]
fn a_node_that_was_away_is_ready_only_once_it_has_caught_up() {
    let mut cluster = start(&["--strict-ping"]);
    let [leader, follower, other] = roles(&cluster);

    cluster.kill(follower);
    write_much(&cluster, leader, "restarted");
    cluster.slow_down();
    cluster.run(follower);
    expect_round_once_ready(&cluster, follower, "restarted");

    cluster.cut(follower, leader);
    cluster.cut(follower, other);
    write_much(&cluster, leader, "cut-off");
    let report = eventually("it has no leader", || {
        let output = run_kv_node(&["status", "--json", "--addr", &cluster.address(leader)]);
        let all: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let report = all["nodes"][follower - 1].clone();
        if report["reachable"] == true && report["leader"].is_null() { Ok(report) } else { Err(report) }
    });
    assert!(report["lag"].as_u64() > Some(20), "{report}");
    std::thread::sleep(STALL_TIME);
    cluster.heal(follower, leader);
    cluster.heal(follower, other);
    expect_round_once_ready(&cluster, follower, "cut-off");
}

#[test]
fn status_tells_a_refused_login_from_a_node_that_is_down() {
    let mut cluster = Cluster::prepare(Setup::default());
    let password = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&password, "only-node-3-has-this-password").expect("written");
    cluster.run(1);
    cluster.run(2);
    cluster.run_with(3, &["--allow-open-peer-port", "--password-file", password.path().to_str().expect("plain")]);
    let status = |cluster: &Cluster| {
        let output = run_kv_node(&["status", "--check", "--addr", &cluster.address(1)]);
        assert!(!output.status.success());
        String::from_utf8_lossy(&output.stdout).into_owned()
    };

    eventually("the refusal is shown", || {
        let text = status(&cluster);
        let is_shown = [" refused ", "node 3 runs, but", "NOAUTH"].iter().all(|words| text.contains(words));
        if is_shown { Ok(()) } else { Err(text) }
    });
    cluster.kill(3);
    let text = status(&cluster);
    assert!(text.contains(" unreachable ") && !text.contains(" refused "), "{text}");
}
