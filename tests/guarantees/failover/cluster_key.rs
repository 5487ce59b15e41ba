//! The cluster key keeps other nodes out, within a cluster and between shards.

use std::io::Read;
use std::net::TcpListener;

use redis::Commands;
use serde_json::{Value, json};

use super::encrypted::certificates;
use crate::cluster::shards::{await_all_slots, shard_arguments};
use crate::cluster::{Cluster, Setup, eventually, run_kv_node, value_of};

const DIALER_IS_PLAIN: &str = "TLS mismatch: the accepting node requires a cluster key";
const ACCEPTOR_IS_PLAIN: &str = "TLS mismatch: the dialing node uses a cluster key";
const OTHER_CREDENTIALS: &str = "one node has a cluster key and the other a certificate";
const OTHER_KEY: &str = "cluster key mismatch";

fn status(cluster: &Cluster, id: usize) -> Value {
    eventually("a status", || cluster.ask(id).ok_or("no answer"))
}

#[test]
fn a_node_without_the_key_or_with_another_gets_nothing_at_the_address_of_a_member() {
    let mut cluster = Cluster::prepare(Setup::default());
    for id in 1..=3 {
        cluster.run_with(id, &[&cluster.write_keys(id, "a")]);
    }
    eventually("a write", || cluster.client(1).set::<_, _, ()>("key", "secret"));
    cluster.settle_on_disks();
    cluster.stop(3);

    let dir = cluster.dir(3).display().to_string();
    let refusal = run_kv_node(&["recover", "apply", "--dir", &dir, &cluster.write_keys(3, "a")]);
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("still reachable: 1, 2."), "{refusal:?}");

    let keyless = cluster.arguments(3)[1..].iter().map(String::as_str).filter(|word| !word.contains("key-file"));
    let doctor: Vec<_> = ["doctor"].into_iter().chain(keyless).collect();
    eventually("the mismatch", || {
        let verdict = String::from_utf8_lossy(&run_kv_node(&doctor).stdout).into_owned();
        if verdict.contains(DIALER_IS_PLAIN) { Ok(()) } else { Err(verdict) }
    });

    // A damaged file leaves the key in force.
    cluster.write_keys(1, "x");
    cluster.await_line(1, "line 1 is not a key");

    let other_key = cluster.write_keys(3, "b");
    let files = tempfile::tempdir().expect("temporary directory");
    let certificates = certificates(files.path());
    for (options, mismatch, seen_by_members) in [
        (vec![], DIALER_IS_PLAIN, ACCEPTOR_IS_PLAIN),
        (vec![&*other_key, "--peer-transition"], OTHER_KEY, OTHER_KEY),
        (certificates.iter().map(String::as_str).collect(), OTHER_CREDENTIALS, OTHER_CREDENTIALS),
    ] {
        std::fs::remove_dir_all(&dir).expect("removed");
        cluster.run_with(3, &options);
        cluster.await_line(3, mismatch);
        cluster.await_line(1, seen_by_members);
        cluster.await_line(2, seen_by_members);
        eventually("the cause in the status", || {
            let shown = String::from_utf8_lossy(&cluster.run_tool(1, &["status"]).stdout).into_owned();
            if shown.contains(seen_by_members) { Ok(()) } else { Err(shown) }
        });

        let stranger = status(&cluster, 3);
        assert_eq!([&stranger["cluster_id"], &stranger["last"]], [&Value::Null, &json!(0)], "{stranger}");
        assert!(stranger["peers"].as_array().expect("peers").iter().all(|peer| peer["addr"].is_null()), "{stranger}");
        cluster.kill(3);
    }

    // Of three connections, one is a member's second attempt. It does not fall back.
    let listener = TcpListener::bind(value_of(cluster.arguments(3), "--peer-listen")).expect("a free port");
    for stream in listener.incoming().take(3) {
        let mut first = [0; 3];
        stream.expect("accepted").read_exact(&mut first).expect("read");
        assert_eq!(first, [22, 3, 1], "a TLS handshake");
    }
    drop(listener);

    cluster.run_with(3, &[&cluster.write_keys(3, "a")]);
    assert_eq!(eventually("a read", || cluster.client(3).get::<_, String>("key")), "secret");
}

#[test]
fn shards_talk_only_while_they_share_a_key() {
    let mut shards = [(); 2].map(|()| Cluster::prepare_one());
    for (shard, keys) in ["a", "b"].into_iter().enumerate() {
        let [number, peers] = shard_arguments(&shards, shard);
        let key = shards[shard].write_keys(1, keys);
        shards[shard].run_with(1, &[&number, &peers, &key]);
    }
    for shard in &shards {
        shard.await_line(1, OTHER_KEY);
    }

    shards[1].change_keys(1, "a");
    await_all_slots(&shards);

    // The open connections end too.
    shards[0].change_keys(1, "c");
    shards[1].await_line(1, "no node of another shard can be reached");
}

#[test]
fn a_shard_that_dials_an_unsharded_node_is_named_as_such() {
    let mut shards = [Cluster::prepare_one(), Cluster::start_one()];
    let [number, peers] = shard_arguments(&shards, 0);
    shards[0].run_with(1, &[&number, &peers]);
    shards[1].await_line(1, "port mismatch: the dialing node belongs to a shard");
}

#[test]
fn a_node_does_not_start_with_unusable_settings() {
    let mut cluster = Cluster::prepare_one();
    let passphrase = cluster.write_keys(1, "x");
    for (options, cause) in [
        (&[&*passphrase][..], "line 1 is not a key of 64 hexadecimal digits"),
        (&["--cluster-key-file=absent"], "cannot read absent"),
        (&["--peer-transition"], "--peer-transition requires --cluster-key-file or --peer-cert"),
        (&[&*passphrase, "--peer-cert=c", "--peer-key=k", "--peer-authority=a"], "cannot be used with"),
        (&["--tls-listen=127.0.0.1:0"], "--client-cert"),
    ] {
        cluster.run_with(1, options);
        assert!(!cluster.wait(1).success() && cluster.log(1).contains(cause), "{options:?}");
    }
    assert!(!cluster.log(1).contains("xxxxxxxx"), "the log shows the file");
}
