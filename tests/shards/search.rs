//! Any node answers a search for all shards, or fails.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use super::{KEYS, Sharded, shown};
use crate::cluster::{eventually, paced};

const CREATE: &str = "FT.CREATE i PREFIX 1 k: SCHEMA n NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2";
const COUNT: &str = "FT.SEARCH i * LIMIT 0 0";

impl Sharded {
    /// Writes the documents `k:0` to `k:25`, whose vectors are the letters, to whichever shard
    /// takes each.
    fn put_documents(&self) {
        for (number, letter) in ('a'..='z').enumerate() {
            let request = format!("HSET k:{number} n {number} v {letter}");
            assert!((0..self.nodes.len()).any(|shard| self.ask(shard, self.leader(shard), &request) == ":2"));
        }
    }

    fn search(&self, shard: usize, node: usize, request: &str) -> String {
        crate::guarantees::one_server::last(&mut self.connect(shard, node), request)
    }
}

#[test]
fn any_node_answers_for_all_shards_or_not_at_all() {
    let mut cluster = Sharded::start(&[3, 1, 1]);
    let follower = (cluster.leader(0) + 1) % 3;
    cluster.put_documents();
    assert_eq!(cluster.ask(0, follower, CREATE), "+OK");
    assert_eq!(cluster.ask(2, 0, CREATE), "-Index already exists");
    cluster.expect_soon(0, follower, "FT.ALIASUPDATE a i", "+OK");
    cluster.expect_soon(1, 0, "FT.TAGVALS a g", "No such field");
    assert_eq!(cluster.ask(1, 0, "FT.ALTER a SCHEMA ADD n AS g TAG"), "+OK");
    assert!(cluster.search(1, 0, "FT.TAGVALS a g").starts_with(r#"*[$"0", $"1", $"10", $"11", "#));
    for (shard, node) in [(0, follower), (1, 0), (2, 0)] {
        let search = |request| cluster.search(shard, node, request);
        assert_eq!(search("FT.SEARCH i * NOCONTENT SORTBY n DESC LIMIT 1 2"), r#"*[:26, $"k:24", $"k:23"]"#);
        let nearest = "FT.SEARCH i *=>[KNN,3,@v,$v] NOCONTENT PARAMS 2 v m DIALECT 2";
        assert_eq!(search(nearest), r#"*[:3, $"k:12", $"k:11", $"k:13"]"#);
        assert_eq!(search("FT.AGGREGATE i * GROUPBY 0 REDUCE SUM 1 @n AS all"), r#"*[:1, *[$"all", $"325"]]"#);
        let extremes = "FT.AGGREGATE a @g:{1*} GROUPBY 0 REDUCE MAX 1 @n AS m REDUCE COUNT 0 AS c";
        assert_eq!(search(extremes), r#"*[:1, *[$"m", $"19", $"c", $"11"]]"#);
        assert!(search("FT.INFO i").contains("num_docs, :26,"), "{}", search("FT.INFO i"));
        assert!(search("FT.SEARCH i @n:[x] DIALECT 2").starts_with("-ERR Expected a number"));
    }

    cluster.kill(0, cluster.leader(0));
    eventually("a count", || {
        Some(cluster.search(1, 0, COUNT)).filter(|reply| !reply.starts_with("-TRYAGAIN")).ok_or("none")
    });
    assert_eq!(cluster.search(1, 0, COUNT), "*[:26]");
    cluster.kill(2, 0);
    let refusal = cluster.ask(1, 0, COUNT);
    assert!(refusal.starts_with("-TRYAGAIN") && refusal.contains("shard 3"), "{refusal}");
    assert!(cluster.ask(1, 0, "FT.DROPINDEX i DD").contains("the index may still exist"));
    cluster.run(2, 0);
    cluster.expect_soon(1, 0, COUNT, "*[:26]");

    assert_eq!(cluster.ask(2, 0, &format!("SET k:{{{}}} other", KEYS[2])), "+OK");
    assert_eq!(cluster.ask(1, 0, "FT.DROPINDEX i DD"), "+OK");
    assert_eq!([0, 1, 2].map(|shard| cluster.ask(shard, cluster.leader(shard), "DBSIZE")), [":0", ":0", ":1"]);
    assert_eq!(cluster.ask(2, 0, COUNT), "-ERR i: no such index");
    assert_eq!(cluster.ask(2, 0, "FT.SEARCH a *"), "-ERR a: no such index");
}

#[test]
fn each_document_counts_once_while_slots_move() {
    let mut cluster = Sharded::prepare(&[1, 1, 1]);
    (0..2).for_each(|shard| cluster.run_with(shard, 0, &cluster.shard_options(shard, 2)));
    cluster.expect_soon(1, 0, "SET a 1", "+OK");
    cluster.expect_soon(0, 0, "SET b 1", "+OK");
    cluster.put_documents();
    assert_eq!(cluster.ask(0, 0, CREATE), "+OK");
    cluster.add_ballast(0, KEYS[0]);
    cluster.run(2, 0);
    cluster.add(2);
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let search = |shard| {
            let mut answers_count = 0;
            while !is_done.load(Relaxed) || answers_count == 0 {
                let reply = paced(|| cluster.search(shard, 0, COUNT));
                assert!(reply == "*[:26]" || reply.starts_with("-TRYAGAIN"), "{reply}");
                answers_count += usize::from(reply == "*[:26]");
            }
        };
        (0..3).for_each(|shard| _ = scope.spawn(move || search(shard)));
        let moved = cluster.try_command("shard rebalance").and_then(|_| cluster.try_command("shard remove 2"));
        is_done.store(true, Relaxed);
        moved.expect("the slots move");
    });
    assert_eq!(cluster.search(2, 0, COUNT), "*[:26]");
}

#[test]
fn permissions_memory_expiry_flushes_and_scripts_hold_on_all_shards() {
    let cluster = Sharded::start(&[1, 1]);
    let [here, there] = [KEYS[0], KEYS[2]].map(|tag| format!("k:{{{tag}}}"));
    assert_eq!(cluster.ask(1, 0, &format!("HSET {there} n 1 large {}", "x".repeat(400_000))), ":2");
    assert_eq!(cluster.ask(0, 0, "CONFIG SET maxmemory 2000000"), "+OK");
    assert!(cluster.ask(0, 0, "FT.CREATE text SCHEMA large TEXT").starts_with("-OOM the index does not fit"));
    assert_eq!(cluster.ask(0, 0, CREATE), "+OK");
    cluster.expect_soon(0, 0, "FT.ALTER i SCHEMA ADD large TEXT", "-OOM the index does not fit");

    assert_eq!(cluster.ask(0, 0, &format!("ACL SETUSER u on nopass +@all ~{here}*")), "+OK");
    for request in [COUNT, "FT.INFO i", "FT.DROPINDEX i DD", "FT.CREATE j PREFIX 1 k: SCHEMA n TAG"] {
        assert!(cluster.search(0, 0, &format!("AUTH u x; {request}")).starts_with("-NOPERM"), "{request}");
    }

    assert_eq!(cluster.ask(1, 0, &format!("FT.CREATE own PREFIX 1 {here} SCHEMA n NUMERIC")), "+OK");
    let mut client = cluster.connect(0, 0);
    let queued = ["MULTI", &format!("HSET {here} n 2"), "FT.SEARCH own * LIMIT 0 0", COUNT, "FT.DROPINDEX i"];
    assert!(queued.iter().all(|request| shown(&mut client, request).starts_with('+')));
    let replies = crate::guarantees::one_server::last(&mut client, "EXEC");
    assert!(replies.starts_with("*[:1, *[:1], -ERR a transaction or script can use an index only if"), "{replies}");
    assert!(replies.ends_with("cannot create or drop an index]"), "{replies}");

    assert_eq!(cluster.search(0, 0, COUNT), "*[:2]");
    assert_eq!(cluster.ask(1, 0, &format!("PEXPIRE {there} 1")), ":1");
    eventually("the expiry", || Some(()).filter(|()| cluster.search(0, 0, COUNT) == "*[:1]").ok_or("none"));

    // A cluster client sends a flush to every shard.
    assert_eq!([0, 1].map(|shard| cluster.ask(shard, 0, "FLUSHALL")), ["+OK"; 2]);
    assert_eq!(cluster.ask(1, 0, CREATE), "+OK");
    assert_eq!([0, 1].map(|shard| cluster.search(shard, 0, "FT._LIST")), [r#"*[$"i"]"#; 2]);
    assert_eq!(cluster.ask(1, 0, "FLUSHALL"), "+OK");
    cluster.expect_soon(0, 0, COUNT, "no such index");
}

#[test]
fn a_shard_that_holds_its_upgrade_inherits_indexes_and_aliases() {
    let mut cluster = Sharded::prepare(&[1, 1]);
    cluster.run_with(0, 0, &cluster.shard_options(0, 1));
    cluster.expect_soon(0, 0, "SET a 1", "+OK");
    assert_eq!(cluster.ask(0, 0, CREATE), "+OK");
    assert_eq!(cluster.ask(0, 0, "FT.ALIASUPDATE a i"), "+OK");
    cluster.run_with(1, 0, &[cluster.shard_options(1, 2), vec!["--hold-upgrade".to_owned()]].concat());
    cluster.add(1);

    cluster.expect_soon(1, 0, "FT.SEARCH a * LIMIT 0 0", "*[:0]");
    assert_eq!(cluster.ask(0, 0, "FT.CREATE late SCHEMA t TEXT"), "+OK");
    let info = cluster.search(1, 0, "FT.INFO late");
    assert!(info.contains("memory_formula, :2"), "{info}");
}

#[test]
fn a_change_on_another_shard_does_not_bring_a_dropped_index_back() {
    let cluster = Sharded::start(&[1, 1]);
    for round in 0..5 {
        assert_eq!(cluster.ask(0, 0, CREATE), "+OK", "round {round}");
        cluster.expect_soon(1, 0, "FT.ALTER i SCHEMA ADD first TAG", "+OK");

        let is_dropped = AtomicBool::new(false);
        let dropped = std::thread::scope(|scope| {
            scope.spawn(|| {
                for number in (0..).take_while(|_| !is_dropped.load(Relaxed)) {
                    cluster.ask(1, 0, &format!("FT.ALTER i SCHEMA ADD field{number} TAG"));
                }
            });
            let reply = cluster.ask(0, 0, "FT.DROPINDEX i DD");
            is_dropped.store(true, Relaxed);
            reply
        });
        assert_eq!(dropped, "+OK");
        assert_eq!([0, 1].map(|shard| cluster.search(shard, 0, "FT._LIST")), ["*[]"; 2], "round {round}");
    }
}
