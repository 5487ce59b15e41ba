//! What a cluster of 19b04c3e can do from the start, at level 7 of the store and of replication.

use crate::cluster::Release;
use crate::level_5::{self, ONLY_AT_LEVEL_5, expect_replies_beside};
use crate::level_6::{self, ONLY_AT_LEVEL_6};
use crate::nodes::{Nodes, ask};

/// Commands that are refused below level 7, and their last reply.
pub(crate) const ONLY_AT_LEVEL_7: [(&str, &str); 4] = [
    (
        "HSET t:1 t Kinder g x; FT.CREATE i PREFIX 1 t: LANGUAGE german SCHEMA t TEXT; FT.SEARCH i kindern NOCONTENT",
        "[1 t:1]",
    ),
    ("FT.ALIASADD a i; FT.ALTER a SCHEMA ADD g TAG; FT.SEARCH a @g:{x} NOCONTENT", "[1 t:1]"),
    ("MULTI; HSET t:2 g x; FT.TAGVALS a g; EXEC", "[1 [x]]"),
    ("FT.ALIASUPDATE b i; FT.ALIASDEL a; FT.DROPINDEX b DD; EXISTS t:1 t:2", "0"),
];

/// Larger than a reply that may travel with the jobs of its pipeline.
const PAGE_BYTES: usize = 20_000;

#[test]
fn all_commands_and_pipelines_of_19b04c3e_work_during_its_upgrade() {
    let earlier = [&level_5::WITH_NEW_OPS[..], &ONLY_AT_LEVEL_5, &level_6::WITH_NEW_OPS, &ONLY_AT_LEVEL_6].concat();
    let mut nodes = expect_replies_beside(Release::Of19b04c3e, 0, &[&earlier[..], &ONLY_AT_LEVEL_7].concat());
    for (leader, through) in [(1, 3), (3, 1)] {
        nodes.lead(leader);
        expect_passengers(&nodes, through);
        grow_hash(&nodes, through);
    }

    nodes.replace(3, Release::Today);
    nodes.upgrade();
    grow_hash(&nodes, 2);
    // A restart applies each entry at the level that it had.
    nodes.replace(3, Release::Today);
    assert_eq!(ask(&mut nodes.client(3, 0), "HLEN growing"), "120");
    nodes.expect_equal();
}

/// Sends small and large reads, writes and a transaction in one pipeline with scripts.
pub(crate) fn expect_passengers(nodes: &Nodes, through: usize) {
    let mut client = nodes.client(through, 0);
    let page = "x".repeat(PAGE_BYTES);
    assert_eq!(ask(&mut client, &format!("DEL runs; SET page {page}")), "ok");

    let script = ("return redis.call('incr', 'runs')", 0);
    let mut pipeline = redis::pipe();
    pipeline.incr("runs", 1).get("page").cmd("EVAL").arg(script).get("runs").get("page").append("page", "y");
    pipeline.cmd("MULTI").ignore().get("page").ignore().incr("runs", 1).ignore().cmd("EXEC").cmd("EVAL").arg(script);
    let expected = (1, page.clone(), 2, 2, page.clone(), PAGE_BYTES + 1, (page + "y", 3), 4);
    assert!(pipeline.query(&mut client) == Ok(expected), "through {through}");
}

/// Adds 40 fields to a hash. Whether it stays packed must depend on the level, not on the release.
fn grow_hash(nodes: &Nodes, through: usize) {
    let script = "local count = redis.call('hlen', 'growing') \
        for n = count + 1, count + 40 do redis.call('hset', 'growing', n, string.rep('x', 30)) end";
    redis::cmd("EVAL").arg((script, 0)).exec(&mut nodes.client(through, 0)).expect("it is confirmed");
    nodes.expect_equal();
}
