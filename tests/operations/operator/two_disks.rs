//! What the commands say while nodes are down, and after two of three disks were lost.

use serde_json::json;

use super::text;
use crate::cluster::{Cluster, eventually, run_kv_node};

#[test]
fn status_names_recover_only_when_no_leader_can_come() {
    let mut cluster = Cluster::start();
    let all = [3, 2, 1].map(|id| cluster.address(id)).join(",");
    let run = |command: &[&str]| run_kv_node(&[command, &["--addr", &all]].concat());
    eventually("three healthy nodes", || run(&["health"]).status.success().then_some(()).ok_or("not yet"));

    cluster.kill(3);
    cluster.leader();
    assert!(!run(&["health"]).status.success(), "every node of the list counts");
    let listed = super::json(&run(&["member", "list", "--json"]));
    let of = |id: usize| ["member", "reachable"].map(|name| listed["members"][id - 1][name].clone());
    assert_eq!([of(1), of(3)], [[json!("voter"), json!(true)], [json!("voter"), json!(false)]]);
    assert!(text(&run(&["member", "list"])).contains("3   voter   unreachable"));
    for command in [&["backup", "--to", "-"][..], &["upgrade"]] {
        assert!(run(command).status.success(), "{command:?} skips the node that is down");
    }

    cluster.kill(2);
    let mut lose = |id: usize| {
        std::fs::remove_dir_all(cluster.dir(id)).expect("removed");
        cluster.run(id);
        eventually("a node without data, and no leader", || {
            let status = text(&run(&["status"]));
            let is_known = [id, 1].iter().all(|id| status.contains(&format!("node {id} cannot serve clients")));
            if is_known && !status.contains("loading") { Ok(status) } else { Err(status) }
        })
    };
    assert!(!lose(3).contains("recover"), "node 2 may come back with its disk");
    let status = lose(2);
    assert!(
        status.contains("2 of 3 voters have no data") && status.contains("recover plan --dir DIR` on node 1"),
        "{status}"
    );
}
