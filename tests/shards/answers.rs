//! What a cluster client makes of the answers of all nodes.

use super::{Sharded, shown};
use crate::cluster::eventually;

#[test]
fn counts_add_up_and_a_change_of_a_user_succeeds_on_every_node() {
    let mut cluster = Sharded::start(&[3, 1]);
    let follower = (cluster.leader(0) + 1) % 3;
    let mut subscriber = cluster.connect(0, follower);
    ["SUBSCRIBE b", "PSUBSCRIBE b*", "SSUBSCRIBE b"].iter().for_each(|request| drop(shown(&mut subscriber, request)));
    for request in ["PUBSUB NUMSUB b", "PUBSUB SHARDNUMSUB b", "PUBSUB NUMPAT"] {
        let sum = |nodes: Vec<(usize, usize)>| -> i64 {
            let replies = nodes.into_iter().map(|(shard, node)| cluster.connect(shard, node).ask(request));
            replies.map(|reply| reply.integer().or_else(|| reply.items()[1].integer()).expect("a count")).sum()
        };
        eventually(request, || match [sum(cluster.all()), sum(vec![(0, cluster.leader(0)), (1, 0)])] {
            [1, 1] => Ok(()),
            sums => Err(format!("{sums:?}")),
        });
    }

    let on_all = |request: &str| -> Vec<String> {
        cluster.all().into_iter().map(|(shard, node)| cluster.ask(shard, node, request)).collect()
    };
    for request in [
        "ACL SETUSER ada on >old ~a allkeys (+get)",
        "ACL SETUSER ada >new <old",
        "ACL SAVE",
        "CONFIG SET timeout 500",
        "CONFIG RESETSTAT",
        "SCRIPT FLUSH",
        "FUNCTION FLUSH",
        "SLOWLOG RESET",
        "MEMORY PURGE",
    ] {
        assert_eq!(on_all(request), ["+OK"; 4], "{request}");
    }
    let users = cluster.connect(1, 0).ask("ACL LIST");
    assert_eq!(users.items()[0].text().expect("a text").matches("+get").count(), 1);
    for request in ["ACL SETUSER ada <old", "ACL SETUSER ada <never"] {
        assert!(on_all(request).iter().all(|reply| reply.contains("does not exist")), "{request}");
    }

    // A node cannot tell this from being cut off while the others go on.
    (0..3).filter(|node| *node != follower).for_each(|node| cluster.kill(0, node));
    cluster.expect_soon(0, follower, "CLUSTER INFO", "cluster_slots_ok:8192");
    cluster.expect_soon(0, follower, "CLUSTER NODES", "myself,slave");
    assert!(cluster.ask(0, follower, "CLUSTER INFO").contains("cluster_slots_assigned:16384"));
}
