//! What level 6 of the store changes, before and after a cluster of 6d95db43 has reached it.

use crate::cluster::{Release, eventually};
use crate::nodes::{Nodes, ask};

/// Commands that have an op of their own from level 6 on, and their last reply.
const WITH_NEW_OPS: [(&str, &str); 5] = [
    ("SET k a; DELEX k IFEQ b; DELIFEQ k a; EXISTS k", "0"),
    ("SET k a; SET k b IFNE a; SET k c IFNE b GET; GET k", "c"),
    ("DEL n; INCREX n UBOUND 1 EX 900 ENX; INCREX n UBOUND 1; MULTI; PERSIST n; INCREX n BYINT 2; EXEC", "[1 [3 2]]"),
    ("SET k a; MULTI; DELEX k IFNE b; EXISTS k; EXEC", "[1 0]"),
    ("SET k a; EVAL return(redis.call('delifeq','k','a')) 0; EXISTS k", "0"),
];
const FUNCTION: &str = "KV.REHASH DRYRUN";

#[test]
fn conditional_writes_work_beside_6d95db43_and_a_small_store_switches_its_hash_afterwards() {
    let mut nodes = Nodes::start_all_patient(Release::Of6d95db43);
    nodes.replace(1, Release::Today);
    nodes.replace(2, Release::Today);
    let check = |nodes: &Nodes, through| {
        let client = &mut nodes.client(through, 1);
        for (requests, reply) in WITH_NEW_OPS {
            assert_eq!(ask(client, requests), reply, "{requests}: through {through}");
        }
        nodes.expect_equal();
    };
    for (leader, through) in [(3, 1), (1, 3), (1, 2)] {
        nodes.lead(leader);
        check(&nodes, through);
    }
    assert!(ask(&mut nodes.client(1, 0), "KV.REHASH").contains("until the rolling upgrade is complete"));

    nodes.replace(3, Release::Today);
    nodes.upgrade();
    eventually("the faster hash", || {
        let reply = ask(&mut nodes.client(3, 0), FUNCTION);
        if reply.contains("highway128") { Ok(()) } else { Err(reply) }
    });
    check(&nodes, 2);
    // A restart applies the switch again, at its place in the log.
    nodes.replace(3, Release::Today);
    check(&nodes, 3);
}
