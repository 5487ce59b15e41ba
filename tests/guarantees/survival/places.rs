//! Clients can find every node, and learn why a node does not serve them.

use std::process::Command;

use serde_json::Value;

use crate::cluster::{Cluster, eventually, kv_node, run_kv_node};

/// The nodes run in a network namespace of their own, because they listen on all interfaces.
#[test]
fn nodes_that_listen_on_all_interfaces_can_be_found() {
    let script = r#"
        ip link set lo up || exit 77
        dir=$(mktemp -d); trap 'kill $(jobs -p); wait; rm -rf "$dir"' EXIT
        peers=1=127.0.0.1:7511,2=127.0.0.1:7512,3=127.0.0.1:7513
        "$0" keygen "$dir/key" >/dev/null; export KV_CLUSTER_KEY_FILE=$dir/key
        "$0" serve --id 1 --dir "$dir/1" --listen 7411 --peer-listen :7511 --peers $peers 2>"$dir/log1" &
        "$0" serve --id 2 --dir "$dir/2" --listen '*:7412' --peer-listen 0.0.0.0:7512 --peers $peers 2>"$dir/log2" &
        "$0" serve --id 3 --dir "$dir/3" --listen 0.0.0.0:7413 --peer-listen '[::]:7513' --peers $peers \
            --advertise localhost 2>"$dir/log3" &
        for _ in $(seq 600); do
            "$0" verify --addr 127.0.0.1:7411 >/dev/null 2>&1 && break
            sleep 0.1
        done
        "$0" status --addr 127.0.0.1:7411 --json || cat "$dir"/log*
    "#;
    let output = Command::new("unshare").args(["-n", "bash", "-c", script]).arg(kv_node()).output().expect("it runs");
    let text = String::from_utf8_lossy(&output.stdout);
    let Ok(status) = serde_json::from_str::<Value>(&text) else {
        panic!("no status; a network namespace needs root: {text}{}", String::from_utf8_lossy(&output.stderr));
    };
    let places: Vec<_> = status["nodes"].as_array().expect("a list").iter().map(|node| node["addr"].as_str()).collect();
    assert_eq!(places, [Some("127.0.0.1:7411"), Some("127.0.0.1:7412"), Some("localhost:7413")], "{status:#}");
}

#[test]
fn a_removed_node_tells_clients_that_it_was_removed() {
    let cluster = Cluster::start();
    let leader = cluster.leader();
    let gone = leader % 3 + 1;
    let removed = run_kv_node(&["member", "remove", &gone.to_string(), "--addr", &cluster.address(leader)]);
    assert!(removed.status.success(), "{removed:?}");
    eventually("the reason", || {
        let said = redis::cmd("GET").arg("k").exec(&mut cluster.client(gone));
        let text = said.err().map(|error| error.to_string()).unwrap_or_default();
        if text.contains("was removed") { Ok(()) } else { Err(text) }
    });
}
