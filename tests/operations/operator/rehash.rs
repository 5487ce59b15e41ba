//! `kv-node rehash`, on a cluster that is too large to switch by itself.

use std::thread;

use super::text;
use crate::cluster::{Cluster, Setup, eventually, run_kv_node};
use crate::operations::bootstrap::found_at_floor;

/// It reads all keys, and so depends on their sum.
const SCRIPT: &str = "local count = #redis.call('keys', 'big*') return redis.call('incrby', 'total', count)";
const SCRIPTS_COUNT: u64 = 200;
const KEYS_COUNT: u64 = 10;

#[test]
fn a_large_cluster_switches_its_hash_on_request_beside_scripts_and_marks() {
    let mut cluster = Cluster::prepare(Setup::default());
    let pairs: Vec<_> = (0..KEYS_COUNT).map(|number| (format!("big{number}"), vec![b'x'; 1 << 20])).collect();
    found_at_floor(&[1, 2, 3].map(|id| cluster.dir(id)), &pairs);
    (1..=3).for_each(|id| cluster.run_with(id, &["--hold-upgrade"]));
    let follower = cluster.leader() % 3 + 1;
    let (mut client, address) = (cluster.client(follower), cluster.address(follower));
    cluster.await_writes(follower);
    let command = |words: &[&str]| text(&run_kv_node(&[words, &["--addr", &address]].concat()));
    eventually("advice", || cluster.log(follower).contains("see kv-node rehash").then_some(()).ok_or("none"));
    let doctor = |cluster: &Cluster| {
        let own: Vec<&str> = cluster.arguments(follower)[1..].iter().map(String::as_str).collect();
        text(&run_kv_node(&[&["doctor"], &own[..]].concat()))
    };
    eventually("the finding", || doctor(&cluster).contains("run kv-node rehash").then_some(()).ok_or("none"));
    let estimate = command(&["rehash"]);
    assert!(estimate.contains("pauses all requests") && estimate.contains("nothing was changed"), "{estimate}");

    let document = format!("[{}1]", "0.5,".repeat(10_000));
    redis::cmd("JSON.SET").arg(("document", "$", document)).exec(&mut client).expect("confirmed");
    let mark: u64 = redis::cmd("KV.MARK").query(&mut client).expect("confirmed");
    let hash_at_mark = |client: &mut redis::Connection| {
        redis::cmd("KV.HASH").arg((mark, "AUDIT")).query::<redis::Value>(client).expect("it is kept")
    };
    let before = hash_at_mark(&mut client);
    thread::scope(|scope| {
        let mut client = cluster.client(follower);
        scope.spawn(move || {
            for number in 1..=SCRIPTS_COUNT {
                assert_eq!(redis::cmd("EVAL").arg((SCRIPT, 0)).query(&mut client), Ok(number * KEYS_COUNT));
            }
        });
        let switched = command(&["rehash", "--yes"]);
        assert!(switched.contains("has the faster state hash now"), "{switched}");
    });
    assert_eq!(hash_at_mark(&mut client), before);
    assert_eq!(redis::cmd("JSON.ARRINSERT").arg(("document", ".", 5000, 7)).query(&mut client), Ok(10_002));
    cluster.expect_match();

    // The node starts from a checkpoint with the new sums.
    redis::cmd("SAVE").exec(&mut client).expect("it is written");
    cluster.kill(follower);
    cluster.run(follower);
    cluster.leader();
    eventually("its answer", || command(&["rehash"]).contains("already has").then_some(()).ok_or("another one"));
    assert!(!doctor(&cluster).contains("kv-node rehash"));
    cluster.expect_match();
}
