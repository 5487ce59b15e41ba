//! The ports of the shards, and what an operator can get wrong with them. `proxy/session/tests`
//! in kv-server has the resumes, and the manual's tests have the setup.

use std::fs;
use std::io::{self, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::process::Command;

use super::{ask, receive, send};
use crate::cluster::resp::Connection;
use crate::cluster::shards::{await_all_slots, shard_arguments};
use crate::cluster::{Cluster, Process, Proxy, eventually, free_shard_ports, kv_node, loopback, run_kv_node};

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

fn nodes(client: &mut Connection) -> String {
    client.ask("CLUSTER NODES").text().expect("it is text")
}

fn epochs(client: &mut Connection) -> [u64; 2] {
    let info = client.ask("CLUSTER INFO").text().expect("it is text");
    let field = |name| info.lines().find_map(|line| line.strip_prefix(name)?.parse().ok()).expect(&info);
    ["cluster_my_epoch:", "cluster_current_epoch:"].map(field)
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
    eventually("the map begins with the shard that is up", || {
        let map = nodes(&mut proxy.connect());
        if map.find("myself") < map.find(&format!(":{first_port}@")) { Ok(()) } else { Err(map) }
    });

    shards[0].resume(1);
    assert_eq!(receive(&mut waiting), ":2");
}

#[test]
fn all_ports_show_one_map_through_a_move_and_a_removal() {
    let shards = start_shards();
    let first_port = free_shard_ports();
    let _proxy = start_proxy(&shards, first_port);
    let mut clients = [first_port, first_port + 1].map(connect);
    let order = |words: &[&str]| {
        let output = run_kv_node(&[&["shard"], words, &["--addr", &shards[0].address(1)]].concat());
        assert!(output.status.success(), "{output:?}");
    };

    let before = [epochs(&mut clients[0]), epochs(&mut shards[0].connect(1))];
    order(&["move", "15495", "--to=1"]);
    let after = [epochs(&mut clients[0]), epochs(&mut shards[0].connect(1))];
    let have_risen = after.as_flattened().iter().zip(before.as_flattened()).all(|(after, before)| after > before);
    assert!(have_risen, "{before:?} {after:?}");

    eventually("the same maps at both ports", || {
        let [one, other] = clients.each_mut().map(|client| {
            (client.ask("CLUSTER SLOTS"), client.ask("CLUSTER SHARDS"), nodes(client).replace("myself,", ""))
        });
        if one == other { Ok(()) } else { Err(format!("{one:?}\n{other:?}")) }
    });

    order(&["remove", "2"]);
    eventually("the port of the removed shard is closed", || {
        TcpStream::connect(loopback(first_port + 1)).err().ok_or("it is open")
    });
}

#[test]
fn a_shard_whose_port_is_taken_gets_a_free_one() {
    let shards = start_shards();
    let first_port = free_shard_ports();
    let _taken = TcpListener::bind(loopback(first_port + 1)).expect("it is free");
    let proxy = start_proxy(&shards, first_port);

    let mut client = connect(first_port);
    let moved = ask(&mut client, "GET a");
    let port = moved.strip_prefix("-MOVED 15495 127.0.0.1:").and_then(|port| port.parse().ok()).expect(&moved);
    assert_ne!(port, first_port + 1);
    assert_eq!(ask(&mut connect(port), "INCR a"), ":1");

    let map = nodes(&mut client);
    assert!([first_port, port].iter().all(|port| map.contains(&format!(":{port}@"))), "{map}");
    proxy.await_readiness(200);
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

/// `kv-node init` sets the option for every cluster, whatever the operator then listens on.
#[test]
fn the_option_does_not_keep_a_proxy_from_serving_an_unsharded_cluster() {
    let mut cluster = Cluster::prepare_one();
    cluster.run_with(1, &[]);
    let dir = tempfile::tempdir().expect("temporary directory");
    let first_port = free_shard_ports();
    let start = |listen: String| {
        let mut command = Command::new(kv_node());
        command.args(["proxy", "--addr", &cluster.address(1), "--max-pause=120s", &listen]);
        Process::start_logged(command.arg(format!("--shard-ports={first_port}")), &dir.path().join("log"))
    };

    let socket = dir.path().join("socket");
    let _on_socket = start(format!("--unix-socket={}", socket.display()));
    let mut client = eventually("the Unix socket", || UnixStream::connect(&socket));
    client.write_all(b"INCR n\r\nQUIT\r\n").expect("it is open");
    assert_eq!(io::read_to_string(client).expect("it is text"), ":1\r\n+OK\r\n");

    // The first proxy has opened no port.
    let _on_port_of_shard = start(format!("--listen={}", loopback(first_port)));
    assert_eq!(ask(&mut connect(first_port), "INCR n"), ":2");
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
