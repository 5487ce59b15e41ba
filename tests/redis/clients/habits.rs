//! Settings and statistics that the tools and programs of Redis count on.

use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;

use crate::cluster::resp::{Connection, Reply, several, words};
use crate::cluster::{Cluster, eventually};

fn connect(cluster: &Cluster, id: usize) -> Connection {
    Connection::open(&cluster.address(id)).expect("the node listens")
}

fn one_node() -> (Cluster, Connection) {
    let cluster = Cluster::start_one();
    let client = connect(&cluster, 1);
    (cluster, client)
}

fn eval(script: &str) -> Vec<Vec<u8>> {
    vec![b"EVAL".to_vec(), script.as_bytes().to_vec(), b"0".to_vec()]
}

#[test]
fn a_unix_socket_is_served_and_replaced_after_a_crash() {
    let (mut cluster, dir) = (Cluster::prepare_one(), tempfile::tempdir().expect("a directory"));
    let path = dir.path().join("kv.sock");
    for _ in 0..2 {
        cluster.run_with(1, &["--unix-socket", path.to_str().expect("text"), "--unix-socket-mode", "770"]);
        let mut socket = eventually("a connection", || UnixStream::connect(&path));
        let mut reply = [0; 8];
        socket.write_all(b"ECHO hi\r\n").and_then(|()| socket.read_exact(&mut reply[..1])).expect("a reply");
        assert_eq!(path.metadata().expect("it is there").permissions().mode() & 0o777, 0o770);
        cluster.leader();
        assert!(connect(&cluster, 1).ask("CLIENT LIST").text().is_some_and(|list| list.contains("kv.sock:0")));
        cluster.kill(1);
    }
}

#[test]
fn timeout_and_requirepass_hold_on_all_nodes() {
    let cluster = Cluster::start();
    let [mut subscriber, mut blocked, idle] = [2, 2, 2].map(|id| connect(&cluster, id));
    subscriber.ask("SUBSCRIBE news");
    blocked.send(&[words("BLPOP queue 0")]);
    eventually("it waits", || {
        connect(&cluster, 2).ask("INFO clients").text().filter(|text| text.contains("blocked_clients:1")).ok_or("no")
    });
    assert!(!connect(&cluster, 1).ask("CONFIG SET timeout 1").is_error());
    assert_eq!(idle.await_end(), 0);
    let ask = |request| eventually(request, || connect(&cluster, 3).try_ask(request));
    ask("CONFIG SET timeout 0");
    ask("RPUSH queue job");
    assert_eq!((blocked.receive().items().len(), subscriber.ask("PING").items().len()), (2, 2));

    let mut admin = connect(&cluster, 1);
    admin.ask_all(&several("ACL SETUSER ada on nopass +config; AUTH ada any"));
    assert!(admin.ask("CONFIG SET requirepass stolen").is_error(), "it needs the permission for ACL SETUSER");
    assert!(!connect(&cluster, 1).ask("CONFIG SET requirepass secret").is_error());
    eventually("a password is needed", || {
        Some(connect(&cluster, 2).ask("GET a")).filter(Reply::is_error).ok_or("open")
    });
    let replies = connect(&cluster, 2).ask_all(&several("AUTH secret; GET a"));
    assert!(!replies.iter().any(Reply::is_error), "{replies:?}");
}

#[test]
fn statistics_include_transactions_and_scripts() {
    let (_cluster, mut client) = one_node();
    client.ask_all(&several("CONFIG RESETSTAT; MULTI; SET a x; INCR a; EXEC; MULTI; SET a y; DISCARD"));
    client.ask_all(&[eval("redis.call('STRLEN', 'a') redis.pcall('LPOP', 'a')")]);
    let info = client.ask("INFO commandstats errorstats").text().expect("text");
    for line in [
        "cmdstat_set:calls=1,",
        "cmdstat_incr:calls=1,",
        "cmdstat_strlen:",
        "errorstat_ERR:count=1",
        "errorstat_WRONGTYPE:",
    ] {
        assert!(info.contains(line), "{line} is not in {info}");
    }
    assert!(client.ask("COMMAND LIST").items().iter().any(|name| name.text().as_deref() == Some("client|list")));
}

#[test]
fn a_pause_of_writes_holds_no_reader() {
    let (cluster, mut client) = one_node();
    client.ask("CLIENT PAUSE 600000 WRITE");
    let mut writer = connect(&cluster, 1);
    writer.send(&[words("SET a 1")]);
    assert_eq!(client.ask_all(&[eval("#!lua flags=no-writes\nreturn 1")])[0].integer(), Some(1));
    assert!(client.ask("SET a").is_error());
    eventually("it counts", || {
        client.ask("INFO clients").text().filter(|text| text.contains("blocked_clients:1")).ok_or("no")
    });
    client.ask("CLIENT UNPAUSE");
    assert!(!writer.receive().is_error());
}

#[test]
fn a_transaction_may_subscribe() {
    let (cluster, mut client) = one_node();
    let aborted = client.ask_all(&several("SET a 0; WATCH a; SET a 0; MULTI; SUBSCRIBE old; SET a 1; EXEC; GET a"));
    assert_eq!(aborted[7].text().as_deref(), Some("0"), "it is no subscriber");
    let reply = client.ask_all(&several("MULTI; SUBSCRIBE news; SET a 1; EXEC; PING")).remove(3);
    assert_eq!((reply.items()[0].items()[2].integer(), reply.items()[1].is_error()), (Some(1), false));
    assert_eq!(connect(&cluster, 1).ask("PUBLISH news hello").integer(), Some(1));
    assert_eq!(client.receive().items()[2].text().as_deref(), Some("hello"));
}
