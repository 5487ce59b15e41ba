//! What level 6 of the store changes, before and after a cluster of 6d95db43 has reached it. A
//! cluster of afaa303f has it from the start, and waits for level 7.

use std::process::Command;

use crate::cluster::resp::{Connection, Reply, Request, several, words};
use crate::cluster::{Release, eventually, run_kv_node};
use crate::level_5::{self, ONLY_AT_LEVEL_5, expect_replies_beside};
use crate::nodes::{Nodes, ask};

/// Commands that have an op of their own from level 6 on, and their last reply.
pub(crate) const WITH_NEW_OPS: [(&str, &str); 5] = [
    ("SET k a; DELEX k IFEQ b; DELIFEQ k a; EXISTS k", "0"),
    ("SET k a; SET k b IFNE a; SET k c IFNE b GET; GET k", "c"),
    ("DEL n; INCREX n UBOUND 1 EX 900 ENX; INCREX n UBOUND 1; MULTI; PERSIST n; INCREX n BYINT 2; EXEC", "[1 [3 2]]"),
    ("SET k a; MULTI; DELEX k IFNE b; EXISTS k; EXEC", "[1 0]"),
    ("SET k a; EVAL return(redis.call('delifeq','k','a')) 0; EXISTS k", "0"),
];
const FUNCTION: &str = "KV.REHASH DRYRUN";

#[test]
fn conditional_writes_work_beside_6d95db43_and_a_small_store_switches_its_hash_afterwards() {
    let mut nodes = Nodes::start_all(Release::Of6d95db43);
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

/// Commands that are refused below level 6, and their last reply.
pub(crate) const ONLY_AT_LEVEL_6: [(&str, &str); 10] = [
    (r#"JSON.SET j:1 $ {"n":1,"a":[]}; JSON.ARRAPPEND j:1 $.a 0.1; JSON.GET j:1"#, r#"{"n":1,"a":[0.1]}"#),
    ("FT.CREATE i ON JSON PREFIX 1 j: SCHEMA $.n AS n NUMERIC; FT.SEARCH i * NOCONTENT", "[1 j:1]"),
    (r#"MULTI; JSON.MSET j:2 $ {"n":0}; FT.SEARCH i * SORTBY n NOCONTENT; EXEC"#, "[ok [2 j:2 j:1]]"),
    ("EVAL return(redis.call('json.numincrby','j:2','$..n',5)) 0; FT.SEARCH i @n>4 NOCONTENT DIALECT 2", "[1 j:2]"),
    // The keys fit below this limit, but not together with the memory that the index reserves.
    ("CONFIG SET maxmemory 6000; SET limited 1; EXISTS limited", "0"),
    ("FT.DROPINDEX i DD; SET limited 1; CONFIG SET maxmemory 0; DEL limited j:1 j:2", "1"),
    ("DEL s; KV.XADD s IDMP p m 4102444800000-1 f 1; XADD s IDMP p m * f 1", "4102444800000-1"),
    ("SET k 13; MULTI; EVAL return(1) 0; BITCOUNT k 1; EXEC", "[1 4]"),
    ("ACL SETUSER restricted db=0; ACL DELUSER restricted", "1"),
    ("CONFIG SET notify-keyspace-events KoS", "ok"),
];

#[test]
fn all_commands_of_afaa303f_work_during_its_upgrade() {
    let cases = [&level_5::WITH_NEW_OPS[..], &ONLY_AT_LEVEL_5, &WITH_NEW_OPS, &ONLY_AT_LEVEL_6].concat();
    // Indexes cover only database 0.
    expect_replies_beside(Release::OfAfaa303f, 0, &cases);
}

#[test]
fn aliases_and_newer_definitions_wait_for_the_upgrade_from_afaa303f() {
    let mut nodes = Nodes::start_all(Release::OfAfaa303f);
    nodes.replace(1, Release::Today);
    nodes.replace(2, Release::Today);
    let newer = ["FT.ALIASADD a i", "FT.ALTER i SCHEMA ADD g TAG", "FT.CREATE j LANGUAGE german SCHEMA t TEXT"];

    nodes.lead(2);
    assert_eq!(ask(&mut nodes.client(1, 0), "HSET k t Kinder g x; FT.CREATE i SCHEMA t TEXT"), "ok");
    for request in newer {
        assert!(ask(&mut nodes.client(1, 0), request).contains(TOO_NEW), "{request}");
    }
    assert_eq!(ask(&mut nodes.client(3, 0), "FT.SEARCH i kinder NOCONTENT"), "[1 k]");
    nodes.expect_equal();

    nodes.replace(3, Release::Today);
    nodes.upgrade();
    for request in newer {
        assert_eq!(ask(&mut nodes.client(1, 0), request), "ok", "{request}");
    }
    assert_eq!(ask(&mut nodes.client(3, 0), "FT.SEARCH a @g:{x} NOCONTENT"), "[1 k]");
    assert_eq!(ask(&mut nodes.client(3, 0), "FT.SEARCH j kindern NOCONTENT"), "[1 k]");
    let mut client = Connection::open(&nodes.addresses()[1]).expect("the node listens");
    for (index, formula) in [("i", 1), ("j", 2)] {
        let info = client.call(&["FT.INFO", index]);
        let field = info.items().chunks(2).find(|field| field[0].text().as_deref() == Some("memory_formula"));
        assert_eq!(field.and_then(|field| field[1].integer()), Some(formula), "{info:?}");
    }
    nodes.expect_equal();
}

/// `[1]`, as `DUMP` returns it.
const PAYLOAD: &[u8] =
    b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x03[1]\x00\x08\x00\x8a\xf6\x47\x24\x5e\x67\x61\x83";
const TOO_NEW: &str = "until the rolling upgrade is complete";

/// A write alone, in a transaction with another one, and in a script.
fn in_each_way(write: &Request) -> [Vec<Request>; 3] {
    let script = [words("EVAL return(redis.call(unpack(ARGV))) 0"), write.clone()].concat();
    [vec![write.clone()], [several("MULTI; SET other 1"), vec![write.clone(), words("EXEC")]].concat(), vec![script]]
}

#[test]
fn json_documents_wait_for_the_upgrade_from_6d95db43_which_refuses_their_backups_by_version() {
    let mut nodes = Nodes::start_all(Release::Of6d95db43);
    nodes.replace(1, Release::Today);
    nodes.replace(2, Release::Today);
    let address = nodes.addresses()[0].clone();
    let restore = [words("RESTORE j 0"), vec![PAYLOAD.to_vec()]].concat();
    let replace = [restore.clone(), words("REPLACE")].concat();
    let writes = [restore, replace, words("JSON.SET j $ [1]"), words("JSON.MSET j $..a 1")];
    for leader in [3, 2] {
        nodes.lead(leader);
        let mut client = Connection::open(&address).expect("the node listens");
        assert_eq!(client.ask("EXISTS j").integer(), Some(0), "the node has heard from leader {leader}");
        for requests in writes.iter().flat_map(in_each_way) {
            let replies = client.ask_all(&requests);
            let shown = format!("{replies:?}");
            // An old leader runs a script with its own errors.
            let is_clear = shown.contains(TOO_NEW) || leader == 3 && requests[0][0] == b"EVAL";
            assert!(replies.last().is_some_and(Reply::is_error) && is_clear, "leader {leader}: {shown}");
            assert_eq!(client.ask("EXISTS j other").integer(), Some(0), "leader {leader}: {shown}");
        }
    }
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let file = dir.path().join("file").display().to_string();
    let value = &PAYLOAD[1..PAYLOAD.len() - 10];
    std::fs::write(&file, [b"REDIS0008\x07\x01j", value, b"\xff", &[0; 8]].concat()).expect("written");
    let output = run_kv_node(&["import", &file, "--addr", &address]);
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(TOO_NEW), "{output:?}");
    nodes.expect_equal();

    nodes.replace(3, Release::Today);
    nodes.upgrade();
    let mut client = Connection::open(&address).expect("the node listens");
    for (write, is_refused) in [(&writes[0], true), (&words("DEL j"), false)] {
        assert!(!client.ask_all(std::slice::from_ref(write))[0].is_error());
        assert!(run_kv_node(&["backup", "--addr", &address, "--to", &file, "--force"]).status.success());
        let mut old = Command::new(Release::Of6d95db43.kv_node());
        let output = old.args(["backup", "verify", &file]).output().expect("kv-node runs");
        assert_eq!(output.status.success(), !is_refused, "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("format version 4"), is_refused, "{output:?}");
    }
}
