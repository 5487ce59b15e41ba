//! The proxy finds the leader without a login, without a working name service, and beside a
//! stray node.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use super::{ask, serving_node};
use crate::cluster::shards::shard_arguments;
use crate::cluster::{Cluster, Proxy, eventually, kv_node, require};

fn order(cluster: &Cluster, through: usize, words: &[&str]) {
    eventually(&words.join(" "), || {
        let output = cluster.run_tool(through, words);
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });
}

#[test]
fn without_a_login_it_follows_a_leader_that_is_not_among_its_addresses() {
    let mut cluster = Cluster::start_one_from_init();
    let proxy = Proxy::start_without(&cluster, &["KV_USER", "KV_PASSWORD_FILE"], &[]);
    let mut client = proxy.connect();
    assert_eq!(ask(&mut client, "INCR counter"), ":1");

    let new = cluster.join(1);
    order(&cluster, 1, &["member", "add", &new]);
    assert!(!proxy.log().contains(&cluster.address(2)), "only the leader is named without a login");
    order(&cluster, 1, &["leader", "transfer", "2"]);

    assert_eq!(ask(&mut client, "INCR counter"), ":2");
    assert_eq!(serving_node(&mut proxy.connect()), 2);
}

/// So runs a node of a removed shard after a reboot: without a quorum, it cannot learn its seat.
#[test]
fn a_node_of_a_shard_without_a_seat_does_not_stop_it() {
    let cluster = Cluster::start_one();
    let mut shards = [Cluster::prepare_one(), Cluster::prepare_one()];
    let [number, peers] = shard_arguments(&shards, 1);
    let stray = &mut shards[1];
    stray.run_with(1, &[&number, &peers]);
    eventually("the stray node has a Raft cluster", || {
        let status = stray.connect(1).ask("KV.STATUS").text().unwrap_or_default();
        if status.contains(r#""cluster_id":""#) { Ok(()) } else { Err(status) }
    });

    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let proxy = Proxy::start_program(kv_node(), &[stray.address(1), cluster.address(1)], dir.path(), &[]);
    proxy.await_readiness(200);
    assert_eq!(ask(&mut proxy.connect(), "INCR counter"), ":1");
}

#[test]
fn it_remembers_the_addresses_of_names_that_no_longer_resolve() {
    require(&["unshare", "mount"]);
    let mut cluster = Cluster::start_one_from_init();
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let [hosts, program] = ["hosts", "proxy"].map(|name| dir.path().join(name));
    fs::write(&hosts, "127.0.0.1 localhost\n").expect("written");

    // The proxy alone gets this file of hosts, and asks no name server.
    fs::write(dir.path().join("nsswitch.conf"), "hosts: files\n").expect("written");
    let mount = r#"for name in hosts nsswitch.conf; do mount --no-mtab --bind "$0/$name" /etc/$name; done; exec "$@""#;
    let script = format!("#!/bin/sh\nexec unshare --mount sh -ec '{mount}' {:?} {:?} \"$@\"\n", dir.path(), kv_node());
    // A file that this process has had open for writing may still be open in another test's child,
    // and could not be executed.
    fs::write(dir.path().join("script"), script).expect("written");
    let copied = std::process::Command::new("cp").arg(dir.path().join("script")).arg(&program).status();
    assert!(copied.is_ok_and(|status| status.success()));
    fs::set_permissions(&program, Permissions::from_mode(0o755)).expect("it is ours");

    let proxy = Proxy::start_from_init(&program, cluster.files(), &[], dir.path(), &["--max-pause=120s"]);
    let mut client = proxy.connect();
    assert_eq!(ask(&mut client, "INCR counter"), ":1");

    fs::write(&hosts, "").expect("written");
    cluster.kill(1);
    cluster.run(1);
    assert_eq!(ask(&mut client, "INCR counter"), ":2");
    assert_eq!(ask(&mut proxy.connect(), "INCR counter"), ":3");
    proxy.await_readiness(200);
}
