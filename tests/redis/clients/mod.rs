//! What clients written for Redis rely on, tested against a cluster of real processes.

mod caching;
mod encrypted;
mod habits;
mod handshakes;
mod health;
mod libraries;
mod password;
mod primary;
mod protected;
mod renewal;
mod rights;
pub(crate) mod roles;
mod rounds;
mod scripts;
mod sentinel;
mod trial;
mod users;

use std::io::{Read, Write};
use std::net::TcpStream;

use redis::Commands;

use crate::cluster::{Cluster, PATIENCE, eventually, run_kv_node};

fn connect(cluster: &Cluster, id: usize) -> TcpStream {
    let stream = TcpStream::connect(cluster.address(id)).expect("the node listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout can be set");
    stream.set_write_timeout(Some(PATIENCE)).expect("a timeout can be set");
    stream
}

fn field(cluster: &Cluster, id: usize, name: &str) -> Option<String> {
    let info: String = redis::cmd("INFO").query(&mut cluster.client(id)).expect("it is answered");
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':').map(str::to_owned))
}

/// Most blocking clients send a whole pipeline before they read any reply, even if it is longer
/// than the buffers of the sockets.
#[test]
fn a_client_may_send_a_long_pipeline_before_it_reads() {
    const REQUESTS_COUNT: usize = 600_000;
    let cluster = Cluster::start();
    let value = "7".repeat(100);
    let _: () = cluster.client(1).set("k", &value).expect("confirmed");
    let mut stream = connect(&cluster, 1);
    stream.write_all(&b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n".repeat(REQUESTS_COUNT)).expect("requests are taken");
    let reply = format!("$100\r\n{value}\r\n");
    let mut received = vec![0; reply.len() * REQUESTS_COUNT];
    stream.read_exact(&mut received).expect("every request is answered");
    assert!(received.chunks(reply.len()).all(|one| one == reply.as_bytes()));
}

#[test]
fn a_web_page_cannot_read_or_write_data() {
    let cluster = Cluster::start();
    let _: () = cluster.client(1).set("still", "there").expect("confirmed");
    for _ in 0..3 {
        let mut stream = connect(&cluster, 1);
        let body = "FLUSHALL\r\nSET from web\r\n";
        let head = "POST / HTTP/1.1\r\nHost: localhost\r\nContent-Type: text/plain\r\n\r\n";
        stream.write_all((head.to_owned() + body).as_bytes()).expect("sent");
        let mut answer = Vec::new();
        // The server may also reset the connection.
        let _ = stream.read_to_end(&mut answer);
        assert_eq!(String::from_utf8_lossy(&answer), "");
    }
    let kept: (Option<String>, Option<String>) = cluster.client(1).mget(&["still", "from"]).expect("readable");
    assert_eq!(kept, (Some("there".to_owned()), None));
    eventually("a warning in the log", || {
        let log = cluster.log(1);
        if log.contains("sent HTTP") { Ok(()) } else { Err(log) }
    });
}

/// A transaction with `DBSIZE` runs on the leader, whichever node the client is connected to.
#[test]
fn transactions_that_look_at_all_keys_work_on_every_node() {
    let cluster = Cluster::start();
    for (id, total) in (1..=3).cycle().zip(1..=30) {
        let mut transaction = redis::pipe();
        transaction.atomic().cmd("DBSIZE").cmd("INCR").arg("n");
        let counts: (u64, u64) = transaction.query(&mut cluster.client(id)).expect("executed");
        assert_eq!(counts, (u64::from(total > 1), total), "on node {id}");
    }
}

/// Clients send a whole transaction at once, and report that nothing was done if it fails. That
/// must be true.
#[test]
fn a_refused_transaction_writes_nothing() {
    let cluster = Cluster::start();
    let mut stream = connect(&cluster, 1);
    stream.write_all(b"MULTI\r\nSET a 1\r\nPFDEBUG b 2\r\nINCR a\r\nEXEC\r\nMGET a b\r\nQUIT\r\n").expect("sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("answered");
    let replies: Vec<&str> = answer.split("\r\n").collect();
    assert_eq!(replies[..2], ["+OK", "+QUEUED"], "{answer}");
    assert!(replies[2].starts_with("-ERR unknown command 'PFDEBUG'"), "{answer}");
    assert_eq!(replies[3], "+QUEUED", "{answer}");
    assert!(replies[4].starts_with("-EXECABORT "), "{answer}");
    assert_eq!(replies[5..], ["*2", "$-1", "$-1", "+OK", ""], "{answer}");
}

/// A transaction through any node is one change for all.
#[test]
fn a_transaction_is_executed_as_a_whole() {
    let cluster = Cluster::start();
    std::thread::scope(|scope| {
        for id in 1..=3 {
            let mut connection = cluster.client(id);
            scope.spawn(move || {
                for _ in 0..50 {
                    let mut pipeline = redis::pipe();
                    pipeline.atomic().incr("a", 1).incr("b", 1).get("a").get("b");
                    let counts: [u64; 4] = pipeline.query(&mut connection).expect("executed");
                    assert_eq!(counts, [counts[0]; 4]);
                }
            });
        }
    });
    let counts: [u64; 2] = cluster.client(1).mget(&["a", "b"]).expect("readable");
    assert_eq!(counts, [150; 2]);
    cluster.settle();
    cluster.expect_match();
}

#[test]
fn a_client_with_a_configured_password_is_accepted() {
    let cluster = Cluster::start();
    for protocol in ["resp2", "resp3"] {
        let url = |user| format!("redis://{user}:secret@{}/?protocol={protocol}", cluster.address(1));
        let connect = |user| redis::Client::open(url(user)).expect("valid address").get_connection();
        let _: () = connect("default").expect("the user default is accepted").set("a", 1).expect("confirmed");
        assert!(connect("other").is_err(), "{protocol}: there is no other user");
    }
}

#[test]
fn info_tells_learners_from_voters() {
    let mut cluster = Cluster::start();
    let new = cluster.join(1);
    let added = run_kv_node(&["member", "add", &new, "--learner", "--addr", &cluster.address(1)]);
    assert!(added.status.success(), "{}", String::from_utf8_lossy(&added.stderr));
    for (id, is_voting) in [(1, "yes"), (4, "no")] {
        eventually("the same count on every node", || {
            let [votes, voters, nodes] = ["is_voting", "num_voting_nodes", "num_nodes"]
                .map(|name| field(&cluster, id, name).unwrap_or_default());
            let told = format!("node {id}: voting {votes}, {voters} of {nodes}");
            if told == format!("node {id}: voting {is_voting}, 3 of 4") { Ok(()) } else { Err(told) }
        });
    }
    let others: Vec<String> = (0..3).filter_map(|number| field(&cluster, 1, &format!("node{number}"))).collect();
    for other in &others {
        let is_voting = if other.starts_with("id=4,") { "voting=no" } else { "voting=yes" };
        assert!(other.contains(is_voting), "{other}");
    }
    assert_eq!(others.len(), 3);
}
