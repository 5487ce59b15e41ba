//! Sentinel clients find the leader, and follow it.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::cluster::resp::{Connection, Reply, several};
use crate::cluster::{Cluster, Setup, eventually, require};

fn port(cluster: &Cluster, id: usize) -> String {
    cluster.address(id).rsplit(':').next().expect("a port").to_owned()
}

fn start() -> Cluster {
    let arguments = vec!["--sentinel-name".to_owned(), "shop".to_owned()];
    let cluster = Cluster::start_with(Setup { arguments, ..Setup::default() });
    for id in 1..=3 {
        eventually("the addresses of all nodes", || {
            let reply = format!("{:?}", connect(&cluster, id).ask("SENTINEL CKQUORUM shop"));
            if reply.starts_with("+OK 3 usable") { Ok(()) } else { Err(reply) }
        });
    }
    cluster
}

fn connect(cluster: &Cluster, id: usize) -> Connection {
    Connection::open(&cluster.address(id)).expect("the node listens")
}

fn field(instance: &Reply, name: &str) -> String {
    let pair = instance.items().chunks(2).find(|pair| pair[0].text().as_deref() == Some(name));
    pair.and_then(|pair| pair[1].text()).unwrap_or_else(|| panic!("no {name} in {instance:?}"))
}

/// For each line that a script gets, it increments a counter, and prints that with the port of its
/// master.
#[test]
fn libraries_follow_the_leader_through_a_failover() {
    require(&["python3", "node"]);
    let (mut cluster, here) = (start(), Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/redis/clients"));
    let mut scripts =
        [("python3", "sentinel_redis_py.py"), ("node", "sentinel_ioredis.js")].map(|(program, script)| {
            let mut command = Command::new(program);
            command.env("PYTHONPATH", here.join("site-packages")).env("PYTHONDONTWRITEBYTECODE", "1");
            command.arg(here.join(script)).args((1..=3).map(|id| port(&cluster, id)));
            let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it runs");
            (BufReader::new(child.stdout.take().expect("a pipe")).lines(), child)
        });
    let mut ask = || {
        scripts.each_mut().map(|(lines, child)| {
            child.stdin.as_mut().expect("a pipe").write_all(b"\n").expect("the script runs");
            lines.next().expect("the script runs").expect("a line")
        })
    };
    let first = ask();
    let leader = (1..=3).find(|id| first[0] == format!("1 {}", port(&cluster, *id))).expect("a node is the master");
    cluster.kill(leader);
    // They ask during the election.
    assert!(ask().iter().all(|line| line.starts_with("2 ") && !line.ends_with(&port(&cluster, leader))));
    eventually("both use the leader", || {
        let lines = ask();
        let is_there = lines.iter().all(|line| line.ends_with(&port(&cluster, cluster.leader())));
        if is_there { Ok(()) } else { Err(format!("{lines:?}")) }
    });
    for (_, mut child) in scripts {
        drop(child.stdin.take());
        assert!(child.wait().expect("it ends").success());
    }
}

#[test]
fn any_node_describes_the_cluster_and_announces_a_new_leader() {
    let mut cluster = start();
    let old = cluster.leader();
    let id = 1 + old % 3;
    let (mut node, mut listener, mut pattern) = (connect(&cluster, id), connect(&cluster, id), connect(&cluster, id));
    let replies = node.ask_all(&several("SENTINEL MASTERS; SENTINEL REPLICAS shop; SENTINEL SENTINELS shop"));
    let master = ["name", "port", "flags", "num-slaves", "quorum"].map(|name| field(&replies[0].items()[0], name));
    assert_eq!(master, ["shop", &port(&cluster, old), "master", "2", "2"]);
    assert_eq!(replies[1].items().iter().map(|one| field(one, "flags")).collect::<Vec<_>>(), ["slave", "slave"]);
    assert!(
        replies[2].items().len() == 2 && replies[2].items().iter().all(|one| field(one, "port") != port(&cluster, id))
    );
    assert_eq!(node.ask("SENTINEL MYID"), node.ask("CLUSTER MYID"));
    let unknown = node.ask_all(&several("SENTINEL GET-MASTER-ADDR-BY-NAME other; SENTINEL FAILOVER other"));
    assert_eq!(format!("{unknown:?}"), "[*-1, -ERR No such master with that name]");

    listener.ask("SUBSCRIBE +switch-master");
    pattern.ask("PSUBSCRIBE *");
    assert_eq!(node.ask("SENTINEL FAILOVER shop").text().as_deref(), Some("OK"));
    let new = cluster.leader();
    let switch = format!("shop 127.0.0.1 {} 127.0.0.1 {}", port(&cluster, old), port(&cluster, new));
    assert_eq!(listener.receive().items()[2].text(), Some(switch));
    assert_eq!(node.ask("SENTINEL GET-MASTER-ADDR-BY-NAME shop").items()[1].text(), Some(port(&cluster, new)));
    node.ask("PUBLISH news own");
    assert_eq!(pattern.receive().items()[3].text().as_deref(), Some("own"));

    (1..=3).filter(|other| *other != id).for_each(|other| cluster.kill(other));
    assert_eq!(field(&node.ask("SENTINEL MASTER shop"), "flags"), "s_down,o_down,master,disconnected");
}
