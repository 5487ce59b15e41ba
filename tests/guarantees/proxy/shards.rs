//! The ports of the shards, and what an operator can get wrong with them. `session/proxied/tests`
//! in kv-server has the resumes, and the manual's tests have the setup.

use std::fs;
use std::net::TcpListener;

use super::{ask, receive, send};
use crate::cluster::resp::Connection;
use crate::cluster::shards::{await_all_slots, shard_arguments};
use crate::cluster::{Cluster, Proxy, eventually, free_shard_ports, loopback, run_kv_node};

/// Two shards of one node each. The key `b` is on the first, and `a` on the second.
pub(super) fn start_shards() -> [Cluster; 2] {
    let mut shards = [Cluster::prepare_one(), Cluster::prepare_one()];
    for shard in 0..2 {
        let [number, peers] = shard_arguments(&shards, shard);
        shards[shard].run_with(1, &[&number, &peers, "--at-least-once-pops"]);
    }
    await_all_slots(&shards);
    shards
}

/// The proxy is told only the address of the first shard.
fn start_proxy(shards: &[Cluster], first_port: u16) -> Proxy {
    Proxy::start(&shards[0], &[&format!("--shard-ports={first_port}"), "--max-pause=120s"])
}

fn connect(port: u16) -> Connection {
    eventually("the port of a shard", || Connection::open(&loopback(port).to_string()))
}

#[test]
fn a_frozen_shard_holds_only_its_own_clients() {
    let shards = start_shards();
    let first_port = free_shard_ports();
    let proxy = start_proxy(&shards, first_port);
    let mut waiting = connect(first_port);
    assert_eq!(ask(&mut waiting, "INCR b"), ":1");
    assert_eq!(ask(&mut waiting, "INCR a"), format!("-MOVED 15495 127.0.0.1:{}", first_port + 1));
    assert_eq!(ask(&mut connect(first_port + 1), "INCR a"), ":1");

    shards[0].pause(1);
    send(&mut waiting, "INCR b");
    assert_eq!(ask(&mut connect(first_port + 1), "INCR a"), ":2");
    eventually("the proxy's own port leads to the other shard", || {
        let log = proxy.log();
        if log.contains("lost the leader") { Ok(()) } else { Err(log) }
    });
    assert_eq!(ask(&mut proxy.connect(), "INCR a"), ":3");
    proxy.await_readiness(200);

    shards[0].resume(1);
    assert_eq!(receive(&mut waiting), ":2");
}

#[test]
fn a_port_of_another_program_is_never_named_and_is_opened_once_it_is_free() {
    let shards = start_shards();
    let first_port = free_shard_ports();
    let taken = TcpListener::bind(loopback(first_port + 1)).expect("it is free");
    let proxy = start_proxy(&shards, first_port);

    let mut client = connect(first_port);
    assert!(ask(&mut client, "GET a").starts_with("-ERR kv-node proxy cannot listen on the port of shard 2"));
    let map = ask(&mut client, "CLUSTER NODES");
    assert!(map.contains(&format!(":{first_port}@")) && map.matches("master").count() == 1, "{map}");
    let (status, problem) = proxy.get("/readyz");
    assert!(status == 503 && problem.contains(&format!("shard 2: port {}", first_port + 1)), "{problem}");

    drop(taken);
    proxy.await_readiness(200);
    assert_eq!(ask(&mut client, "GET a"), format!("-MOVED 15495 127.0.0.1:{}", first_port + 1));
}

#[test]
fn a_restored_shard_closes_only_its_own_clients_and_serves_on_its_port_again() {
    let mut shards = start_shards();
    let first_port = free_shard_ports();
    let _proxy = start_proxy(&shards, first_port);
    let [mut staying, mut closed] = [first_port, first_port + 1].map(connect);
    let dir = shards[1].dir(1).display().to_string();
    let backup = format!("{dir}.backup");
    let succeed = |words: &[&str]| {
        let output = run_kv_node(words);
        assert!(output.status.success(), "{output:?}");
    };

    assert_eq!(ask(&mut staying, "INCR b"), ":1");
    assert_eq!(ask(&mut closed, "INCR a"), ":1");
    succeed(&["backup", "--shard=2", "--addr", &shards[1].address(1), "--to", &backup]);
    assert_eq!(ask(&mut closed, "INCR a"), ":2");

    shards[1].kill(1);
    send(&mut closed, "INCR a");
    fs::remove_dir_all(&dir).expect("the node has stopped");
    succeed(&["restore", &backup, "--shard=2", "--dir", &dir]);
    let [number, peers] = shard_arguments(&shards, 1);
    shards[1].run_with(1, &[&number, &peers]);
    await_all_slots(&shards);

    assert_eq!(closed.await_end(), 0);
    assert_eq!(ask(&mut connect(first_port + 1), "INCR a"), ":2");
    assert_eq!(ask(&mut staying, "INCR b"), ":2");
    assert_eq!(ask(&mut staying, "GET a"), format!("-MOVED 15495 127.0.0.1:{}", first_port + 1));
}

#[test]
fn a_full_shard_refuses_only_its_own_writes_and_keeps_its_clients_through_a_restart() {
    let mut shards = start_shards();
    let first_port = free_shard_ports();
    let _proxy = start_proxy(&shards, first_port);
    let [mut other, mut full] = [first_port, first_port + 1].map(connect);
    assert_eq!(ask(&mut full, "SETRANGE {a}large 3000000 x"), ":3000001");
    assert_eq!(ask(&mut full, "CONFIG SET maxmemory 2mb"), "+OK");

    for request in ["INCR a", "EVAL return(redis.call('incr',KEYS[1])) 1 a"] {
        let reply = ask(&mut full, request);
        assert!(reply.starts_with("-OOM"), "{reply}");
    }
    assert_eq!(ask(&mut other, "INCR b"), ":1");

    shards[1].kill(1);
    send(&mut full, "DEL {a}large");
    let [number, peers] = shard_arguments(&shards, 1);
    shards[1].run_with(1, &[&number, &peers]);
    assert_eq!(receive(&mut full), ":1");
    assert_eq!(ask(&mut full, "INCR a"), ":1");
}

#[test]
fn a_proxy_on_a_unix_socket_opens_no_port() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let socket = format!("--unix-socket={}", dir.path().join("socket").display());
    let first_port = free_shard_ports();
    let nowhere = format!("--addr={}", loopback(first_port + 1));

    let output = run_kv_node(&["proxy", &nowhere, &socket, &format!("--shard-ports={first_port}")]);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && printed.contains("--shard-ports needs --listen"), "{printed}");
}

#[test]
#[ignore = "waits 90 seconds for the element"]
fn a_move_takes_the_element_along_that_a_dead_proxy_has_popped() {
    let shards = start_shards();
    let first_port = free_shard_ports();
    let proxy = start_proxy(&shards, first_port);
    let mut worker = connect(first_port);
    let mut direct = shards[0].connect(1);
    let mut await_reply = |request: &str, part: &str| {
        eventually(request, || Some(ask(&mut direct, request)).filter(|reply| reply.contains(part)).ok_or("not yet"));
    };

    send(&mut worker, "BLPOP b 0");
    await_reply("INFO clients", "blocked_clients:1");
    proxy.process.pause();
    await_reply("RPUSH b job", ":1");
    await_reply("LLEN b", ":0");
    drop(proxy);

    let output = run_kv_node(&["shard", "move", "3300", "--to=2", "--addr", &shards[0].address(1)]);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(shards[1].connect(1).ask("LPOP b").text().as_deref(), Some("job"));
}
