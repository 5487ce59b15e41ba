//! A node that was paused, or had no leader, runs no write whose client has given up meanwhile.

use std::thread::sleep;

use super::{STALL_TIME, ask, connect, roles, start};
use crate::cluster::resp::{Connection, several, words};
use crate::cluster::{Cluster, Proxy, eventually};

/// One pipeline for each way in which a write reaches the log.
const WRITES: [&str; 7] = [
    "SET order pending",
    "AUTH default any; SET order pending",
    "MULTI; SET order pending; EXEC",
    "EVAL return(redis.call('set','order','pending')) 0",
    "BLMOVE jobs taken LEFT LEFT 0",
    "ACL SETUSER late on",
    "FLUSHALL",
];

fn start_with_data() -> Cluster {
    let cluster = start(&[]);
    assert_eq!(ask(&mut connect(&cluster, 1), "RPUSH jobs one"), ":1");
    cluster
}

/// Connections that have sent the [`WRITES`].
fn send_writes(mut open: impl FnMut() -> Connection) -> Vec<Connection> {
    let send = |requests| {
        let mut connection = open();
        connection.send(&several(requests));
        connection
    };
    WRITES.map(send).into()
}

/// Expects that the first write was refused, and that none has had an effect.
fn expect_refused(cluster: &Cluster, id: usize, mut closed: Vec<Connection>) {
    let refusal = format!("{:?}", closed[0].receive());
    assert!(refusal.starts_with("-CLUSTERDOWN ") && refusal.ends_with("nothing was written"), "{refusal}");
    for connection in closed {
        connection.await_end();
    }

    let replies = connect(cluster, id).ask_all(&several("SET last 1; GET order; LLEN jobs; ACL USERS"));
    assert_eq!(format!("{replies:?}"), r#"[+OK, $"paid", :1, *[$"default"]]"#);
}

#[test]
fn a_thawed_node_refuses_the_writes_of_closed_connections_only() {
    let cluster = start_with_data();
    let [leader, follower, other] = roles(&cluster);
    for frozen in [follower, leader] {
        let mut pool: Vec<Connection> = (0..WRITES.len() + 3).map(|_| connect(&cluster, frozen)).collect();
        for connection in &mut pool {
            assert_eq!(ask(connection, "SET order new"), "+OK");
        }
        let [mut patient, mut long, mut busy] = [(); 3].map(|()| pool.remove(0));
        // This batch goes on for more than a second after the pause, and a write waits behind it.
        busy.send(&several("PING; WAIT 5 0"));
        busy.receive();

        cluster.pause(frozen);
        patient.send(&[words("SET patient 1")]);
        // The end of this input does not fit into the node's socket.
        long.send(&vec![words("SET order pending"); 12_000]);
        let mut closed = send_writes(|| pool.remove(0));
        closed.extend(send_writes(|| connect(&cluster, frozen)));
        busy.send(&[words("SET order pending")]);
        closed.extend([long, busy]);
        closed.iter().for_each(Connection::half_close);
        assert_eq!(ask(&mut connect(&cluster, other), "SET order paid"), "+OK");
        sleep(STALL_TIME);

        cluster.resume(frozen);
        assert_eq!(format!("{:?}", patient.receive()), "+OK");
        expect_refused(&cluster, frozen, closed);

        let mut hasty = connect(&cluster, frozen);
        hasty.send(&[words("SET hasty 1")]);
        hasty.half_close();
        assert_eq!(format!("{:?}", hasty.receive()), "+OK", "it has connected after the pause");
    }
}

#[test]
fn a_thawed_node_finds_the_close_behind_a_pipeline_that_its_proxy_holds_back() {
    let cluster = Cluster::start_one();
    let proxy = Proxy::start(&cluster, &[]);
    proxy.await_readiness(200);
    let mut client = Connection::open(&proxy.address.to_string()).expect("it listens");
    assert_eq!(ask(&mut client, "SET order new"), "+OK");

    cluster.pause(1);
    client.send(&vec![words("SET order pending"); 3000]);
    client.half_close();
    sleep(STALL_TIME);
    cluster.resume(1);

    client.await_end();
    assert_eq!(ask(&mut connect(&cluster, 1), "GET order"), r#"$"new""#);
}

#[test]
fn writes_that_wait_for_a_leader_are_refused_if_their_clients_leave() {
    let cluster = start_with_data();
    let [leader, follower, other] = roles(&cluster);
    cluster.settle();
    cluster.cut(follower, leader);
    cluster.cut(follower, other);
    eventually("it has no leader", || {
        cluster.ask(follower).filter(|status| status["leader"].is_null()).ok_or("it has")
    });

    let mut patient = connect(&cluster, follower);
    patient.send(&[words("SET patient 1")]);
    let closed = send_writes(|| connect(&cluster, follower));
    sleep(STALL_TIME);
    closed.iter().for_each(Connection::half_close);
    assert_eq!(ask(&mut connect(&cluster, other), "SET order paid"), "+OK");

    let mut monitor = connect(&cluster, follower);
    monitor.send(&[words("INFO raft")]);
    monitor.half_close();
    assert!(!monitor.receive().is_error(), "a request that writes nothing is served");

    cluster.heal(follower, leader);
    cluster.heal(follower, other);
    assert_eq!(format!("{:?}", patient.receive()), "+OK");
    expect_refused(&cluster, follower, closed);
}
