//! Promises about `kv-node verify`: it proves that all nodes hold the same state, or names the keys
//! that differ.

use kv_repl::unstable::testing::newest_checkpoint;
use redis::Commands;
use serde_json::Value;

use crate::cluster::{Cluster, Setup, eventually, run_kv_node};
use crate::wrong_state::add_faults;

/// `verify` says MATCH when all nodes have the same hash at one index, recomputed from every stored
/// byte.
#[test]
fn verify_says_match() {
    let mut cluster = Cluster::start();
    let mut client = cluster.client(1);
    for key in 0..300 {
        let _: () = client.set(format!("key {key}"), vec![b'x'; key]).expect("confirmed");
    }
    let _: u64 = client.del("key 7").expect("confirmed");
    let (code, json) = cluster.verify(2);
    assert_eq!((code, &json["match"]), (0, &Value::Bool(true)), "{json:#}");
    let nodes = json["nodes"].as_array().expect("nodes");
    assert_eq!(nodes.len(), 3);
    for node in nodes {
        assert_eq!(node["hash_index"], nodes[0]["hash_index"], "compared at one index");
        assert_eq!(node["state_hash"], nodes[0]["state_hash"]);
        assert_eq!(node["state_hash"].as_str().map(str::len), Some(64));
    }
    let kept = redis::cmd("KV.HASH").arg(nodes[0]["hash_index"].to_string()).exec(&mut cluster.client(2));
    assert_eq!(kept.expect_err("the compared state is released").code(), Some("NOMARK"));
    let text = run_kv_node(&["verify", "--addr", &cluster.address(3)]);
    assert!(String::from_utf8_lossy(&text.stdout).contains("MATCH"), "{text:?}");
    cluster.kill(3);
    let (code, _) = cluster.verify(1);
    assert_eq!(code, 2, "without an answer from every node there is no MATCH");
}

/// When one node's data was changed on its disk, `verify` names exactly the keys that differ. The
/// node then gets the data of the others.
#[test]
fn verify_names_what_differs() {
    let arguments = vec!["--checkpoint-log-bytes".to_owned(), "100000".to_owned()];
    let mut cluster = Cluster::start_with(Setup { arguments, ..Setup::default() }.without_comparisons());
    let mut client = cluster.client(1);
    let (faults, mut round) = (["only on node 3", "zz changed on node 3"], 0);
    let file = eventually("a checkpoint on node 3", || {
        for key in 0..100 {
            let _: () = client.set(format!("key {key}"), format!("{round:01000}")).expect("confirmed");
        }
        round += 1;
        newest_checkpoint(&cluster.dir(3)).ok_or("none yet")
    });

    cluster.settle();
    cluster.stop(3);
    add_faults(newest_checkpoint(&cluster.dir(3)).as_ref().unwrap_or(&file), &faults);
    cluster.run(3);
    cluster.leader();
    cluster.settle();
    let (code, json) = cluster.verify(1);
    assert_eq!(code, 1, "verify sees the difference: {json:#}");
    assert_eq!(json["match"], Value::Bool(false), "{json:#}");
    let text = json["differences"].to_string();
    for key in faults {
        assert!(text.contains(key), "{key} is not named: {text}");
    }
    assert!(!text.contains("key 5"), "equal keys are not named: {text}");
    eventually("the data of node 3 is replaced", || match cluster.verify(1) {
        (0, _) => Ok(()),
        (code, json) => Err(format!("exit status {code}: {json:#}")),
    });
    let mut client = cluster.client(3);
    assert_eq!(client.get("only on node 3"), Ok(None::<String>), "it serves the right data");
}
