//! `deploy/haproxy/haproxy.cfg`, with a real HAProxy.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::cluster::resp::Connection;
use crate::cluster::{Cluster, Process, Setup, eventually, free_port, require, run_kv_node};

struct Haproxy {
    _process: Process,
    port: u16,
}

impl Haproxy {
    fn start(cluster: &Cluster) -> Haproxy {
        let (port, path) = (free_port(), cluster.dir(0).with_file_name("haproxy.cfg"));
        let mut config = super::read("haproxy/haproxy.cfg").replace(":6379", &format!(":{port}"));
        for id in 1..=3 {
            config = config.replace(&format!("10.0.0.{id}:7001"), &cluster.address(id));
        }
        fs::write(&path, config).expect("written");
        let mut command = Command::new("haproxy");
        command.arg("-db").arg("-f").arg(path).env("KV_PASSWORD", "secret");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Haproxy { _process: Process::start(&mut command), port }
    }

    /// A new connection and the status of the node that it reaches, if any.
    fn connect(&self) -> Option<(Connection, Value)> {
        let mut connection = Connection::open(&format!("127.0.0.1:{}", self.port)).ok()?;
        connection.try_ask("AUTH secret").ok()?;
        let status = connection.try_ask("KV.STATUS").ok()?.text()?;
        Some((connection, serde_json::from_str(&status).ok()?))
    }

    /// The node that a new connection reaches, if any.
    fn reached(&self) -> Option<u64> {
        self.connect()?.1["id"].as_u64()
    }

    /// A new connection to a node with this value in a field of its status, and that node's id.
    fn connect_where(&self, field: &str, value: impl Into<Value>) -> (Connection, usize) {
        let value = value.into();
        let (connection, status) = eventually(&format!("a node whose {field} is {value}"), || {
            self.connect().filter(|(_, status)| status[field] == value).ok_or("it is another node")
        });
        (connection, status["id"].as_u64().expect("an id") as usize)
    }

    /// Waits until new connections go to exactly these nodes. `None` is a refused connection.
    fn expect_routes(&self, expected: &[Option<u64>]) {
        eventually(&format!("connections to {expected:?}"), || {
            let reached: BTreeSet<Option<u64>> = (0..12).map(|_| self.reached()).collect();
            if reached.iter().eq(expected) { Ok(()) } else { Err(format!("{reached:?}")) }
        });
    }
}

/// Writes the password of [`Haproxy`] and a cluster key to files, and returns the options that name
/// them.
fn secret_options(cluster: &Cluster) -> [String; 2] {
    [("password-file", "secret"), ("cluster-key-file", &"5a".repeat(32))].map(|(option, secret)| {
        let path = cluster.dir(0).with_file_name(option);
        fs::write(&path, secret).expect("written");
        format!("--{option}={}", path.display())
    })
}

/// The word that follows the name of a setting in the configuration.
fn setting(name: &str) -> String {
    let config = super::read("haproxy/haproxy.cfg");
    let mut lines = config.lines().filter(|line| !line.trim_start().starts_with('#'));
    let (_, rest) = lines.find_map(|line| line.split_once(&format!(" {name} "))).expect("it is set");
    rest.split(' ').next().expect("a value").to_owned()
}

fn duration(name: &str) -> Duration {
    let value = setting(name);
    match value.strip_suffix("ms") {
        Some(count) => Duration::from_millis(count.parse().expect("milliseconds")),
        None => Duration::from_secs(value.trim_end_matches('s').parse().expect("seconds")),
    }
}

/// The longest time for which a node can fail its checks, and keep its connections.
fn tolerated_outage() -> Duration {
    (setting("fall").parse::<u32>().expect("a number") - 1) * duration("inter")
}

/// Repeats the check of HAProxy on one node until it is told to end. Returns the longest time in
/// which no check has passed.
fn longest_outage(mut node: Connection, has_ended: &AtomicBool) -> Duration {
    let mut longest = Duration::ZERO;
    let mut passed_after = Instant::now();
    while !has_ended.load(Relaxed) {
        let asked_at = Instant::now();
        let Ok(reply) = node.try_ask("PING") else { break };
        longest = longest.max(passed_after.elapsed());
        if !reply.is_error() {
            passed_after = asked_at;
        }
        thread::sleep(Duration::from_millis(50));
    }
    longest.max(passed_after.elapsed())
}

/// HAProxy waits for one interval after each check, and gives up a node after `fall` failures.
#[test]
fn the_checks_outlast_an_election_and_find_a_frozen_node_within_four_seconds() {
    let interval = duration("inter");
    let failures_count: u32 = setting("fall").parse().expect("a number");
    let frozen_max = failures_count * (interval + duration("timeout check"));
    assert!(frozen_max < Duration::from_secs(4), "clients stay on a frozen node for {frozen_max:?}");
    let tolerated = tolerated_outage();
    assert!(tolerated >= Duration::from_secs(1), "an election of {tolerated:?} closes connections");
    let refusing_max = failures_count * interval;
    assert!(refusing_max < Duration::from_secs(2), "a node disconnects its clients before HAProxy avoids it");
}

#[test]
fn haproxy_avoids_removed_nodes_and_those_without_a_quorum() {
    require(&["haproxy"]);
    let mut cluster = Cluster::prepare(Setup::default());
    let [password, key] = secret_options(&cluster);
    cluster.run_with(1, &[&password, &key, "--strict-ping"]);
    cluster.run_with(2, &[&password, &key, "--strict-ping"]);
    // A removed node needs no setting.
    cluster.run_with(3, &[&password, &key]);
    let proxy = Haproxy::start(&cluster);
    proxy.expect_routes(&[Some(1), Some(2), Some(3)]);

    let removed = run_kv_node(&["member", "remove", "3", "--addr", &cluster.address(1), &password]);
    assert!(removed.status.success(), "{removed:?}");
    proxy.expect_routes(&[Some(1), Some(2)]);
    cluster.kill(2);
    proxy.expect_routes(&[None]);
    cluster.run_with(2, &[&password, &key, "--strict-ping"]);
    proxy.expect_routes(&[Some(1), Some(2)]);
}

mod timed {
    use super::*;

    #[test]
    fn a_failover_closes_only_the_connections_to_the_old_leader() {
        require(&["haproxy"]);
        let mut cluster = Cluster::prepare(Setup::timed());
        let [password, key] = secret_options(&cluster);
        let options = [&password, &key, "--drop-in", "--strict-ping", "--report-as-primary"];
        (1..=3).for_each(|id| cluster.run_with(id, &options));
        let proxy = Haproxy::start(&cluster);
        for fault in ["freeze", "kill", "stop"] {
            proxy.expect_routes(&[Some(1), Some(2), Some(3)]);
            let (to_leader, leader) = proxy.connect_where("role", "leader");
            let others: Vec<u64> = (1..=3).filter(|id| *id != leader as u64).collect();

            let has_ended = Arc::new(AtomicBool::new(false));
            let watch = |id: &u64| {
                let mut node = Connection::open(&cluster.address(*id as usize)).expect("the node listens");
                node.ask("AUTH secret");
                let has_ended = Arc::clone(&has_ended);
                thread::spawn(move || longest_outage(node, &has_ended))
            };
            let outages: Vec<_> = others.iter().map(watch).collect();
            let mut kept: Vec<Connection> = others.iter().map(|id| proxy.connect_where("id", *id).0).collect();

            match fault {
                "freeze" => cluster.pause(leader),
                "kill" => cluster.kill(leader),
                _ => cluster.stop(leader),
            }
            assert_eq!(to_leader.await_end(), 0);
            proxy.expect_routes(&[Some(others[0]), Some(others[1])]);
            let replies: Vec<_> = kept.iter_mut().map(|connection| connection.try_ask("INCR n")).collect();
            has_ended.store(true, Relaxed);

            let outage = outages.into_iter().map(|outage| outage.join().expect("no panic")).max().expect("two nodes");
            let has_kept_all = replies.iter().all(|reply| reply.as_ref().is_ok_and(|reply| !reply.is_error()));
            assert!(has_kept_all, "after a {fault} and an outage of {outage:?}: {replies:?}");

            match fault {
                "freeze" => cluster.resume(leader),
                _ => cluster.run_with(leader, &options),
            }
        }
    }
}
