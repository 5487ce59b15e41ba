//! What level 5 of the store changes, before and after a cluster of 70b3a89b has reached it. A
//! cluster of 6d95db43 has it from the start.

use crate::cluster::Release;
use crate::nodes::{Nodes, ask};

/// The scores rise with the members, so the range is well defined.
const REMOVAL: &str = "DEL z; ZADD z 1 a 2 b 3 c 4 d 5 e; ZREMRANGEBYLEX z [b [c; ZRANGE z 0 -1";

#[test]
fn a_range_of_members_is_removed_as_70b3a89b_does_until_the_upgrade() {
    let mut nodes = Nodes::start_all(Release::Of70b3a89b);
    let left_by_old = ask(&mut nodes.client(1, 0), REMOVAL);
    assert_ne!(left_by_old, "[a d e]", "that release has the defect");
    nodes.replace(1, Release::Today);
    nodes.replace(2, Release::Today);
    for (leader, through) in [(3, 1), (1, 3), (1, 2)] {
        nodes.lead(leader);
        assert_eq!(ask(&mut nodes.client(through, 0), REMOVAL), left_by_old, "through {through}, leader {leader}");
        nodes.expect_equal();
    }

    nodes.replace(3, Release::Today);
    nodes.upgrade();
    assert_eq!(ask(&mut nodes.client(2, 1), REMOVAL), "[a d e]");
    // A restart applies each entry at the level that it had.
    nodes.replace(3, Release::Today);
    assert_eq!(ask(&mut nodes.client(3, 0), "ZRANGE z 0 -1"), left_by_old);
    assert_eq!(ask(&mut nodes.client(3, 1), "ZRANGE z 0 -1"), "[a d e]");
    nodes.expect_equal();
}

/// Commands that have an op of their own from level 5 on, and their last reply.
pub(crate) const WITH_NEW_OPS: [(&str, &str); 4] = [
    ("DEL p q; PFADD p a b; PFADD q c; PFMERGE q p; PFCOUNT q", "3"),
    ("DEL l; RPUSH l 2 1; SORT l STORE l; LRANGE l 0 -1", "[1 2]"),
    ("DEL h; MULTI; HSET h f 1; HGET h f; PFADD p z; EXEC", "[1 1 1]"),
    ("DEL p; EVAL redis.call('pfadd','p','a')return(redis.call('pfcount','p')) 0", "1"),
];

#[test]
fn commands_with_new_ops_work_beside_70b3a89b() {
    let mut nodes = Nodes::start_all(Release::Of70b3a89b);
    nodes.replace(1, Release::Today);
    nodes.replace(2, Release::Today);
    for (leader, through) in [(3, 1), (1, 3), (1, 2), (1, 1)] {
        nodes.lead(leader);
        let client = &mut nodes.client(through, 1);
        for (requests, reply) in WITH_NEW_OPS {
            assert_eq!(ask(client, requests), reply, "{requests}: through {through}, leader {leader}");
        }
        let dumped: Vec<u8> = redis::cmd("DUMP").arg("l").query(client).expect("a dump");
        redis::cmd("RESTORE").arg(("h", 0, dumped, "REPLACE")).exec(client).expect("it is restored");
        assert_eq!(ask(client, "LRANGE h 0 -1"), "[1 2]");
        nodes.expect_equal();
    }
}

/// Commands that are refused or wrong below level 5, and their last reply.
pub(crate) const ONLY_AT_LEVEL_5: [(&str, &str); 7] = [
    (REMOVAL, "[a d e]"),
    (
        "DEL h; HSETEX h EX 9000 FIELDS 2 f 1 g 2; HGETEX h PERSIST FIELDS 1 g; HGETDEL h FIELDS 1 f; HTTL h FIELDS 2 f g",
        "[-2 -1]",
    ),
    ("DEL s; XADD s 1-1 f 0; XCFGSET s IDMP-DURATION 9000; XADD s IDMP p m * f 1; XADD s IDMP p m * f 1; XLEN s", "2"),
    ("XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >; XNACK s g FAIL IDS 1 1-1; XACKDEL s g IDS 1 1-1", "[1]"),
    ("SET a c; SET b b; BITOP DIFF d a b; BITCOUNT d", "1"),
    ("DEL n; INCREX n BYINT 5 UBOUND 3 SATURATE; DELEX a IFEQ c; MGET n a", "[3 nil]"),
    ("DEL l; RPUSH l x y; BLPOP l 0; LRANGE l 0 -1", "[y]"),
];

#[test]
fn all_commands_of_6d95db43_work_during_its_upgrade() {
    expect_replies_beside(Release::Of6d95db43, 1, &[&WITH_NEW_OPS[..], &ONLY_AT_LEVEL_5].concat());
}

/// Expects the last reply to each group of requests, under an old leader and under one of today.
/// Returns the nodes, of which only node 3 runs the old release.
pub(crate) fn expect_replies_beside(old: Release, database: u32, cases: &[(&str, &str)]) -> Nodes {
    let mut nodes = Nodes::start_all(old);
    nodes.replace(1, Release::Today);
    nodes.replace(2, Release::Today);
    for (leader, through) in [(3, 1), (1, 3), (1, 2)] {
        nodes.lead(leader);
        let client = &mut nodes.client(through, database);
        for &(requests, reply) in cases {
            assert_eq!(ask(client, requests), reply, "{requests}: through {through}, leader {leader}");
        }
        nodes.expect_equal();
    }
    nodes
}

#[test]
fn an_upgraded_cluster_of_70b3a89b_keeps_its_formula_until_the_operator_switches() {
    const FORMULA: &str = "CONFIG GET maxmemory-formula";
    let mut nodes = Nodes::start_all(Release::Of70b3a89b);
    // The key takes 66 bytes by the first formula, and 83 by the second.
    assert_eq!(ask(&mut nodes.client(1, 0), "CONFIG SET maxmemory 140; SET a 1 EX 1000"), "ok");
    nodes.replace(1, Release::Today);
    // The read waits for the leader. Until then, the node would name the lack of one as its reason.
    assert_eq!(ask(&mut nodes.client(1, 0), "GET a"), "1");
    let refusal = ask(&mut nodes.client(1, 0), "CONFIG SET maxmemory-formula 2");
    assert!(refusal.contains("rolling upgrade"), "{refusal}");
    nodes.replace(2, Release::Today);
    nodes.replace(3, Release::Today);
    nodes.upgrade();
    assert_eq!(ask(&mut nodes.client(2, 0), &format!("SET b 1; DEL b; {FORMULA}")), "[maxmemory-formula 1]");

    assert_eq!(ask(&mut nodes.client(2, 0), "CONFIG SET maxmemory-formula 2"), "ok");
    nodes.replace(3, Release::Today);
    assert!(ask(&mut nodes.client(3, 0), "SET b 1").contains("OOM"));
    nodes.expect_equal();
}
