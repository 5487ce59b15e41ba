//! After a mistaken `FLUSHALL`: find it in the archive, and get keys and users back.

use redis::{Connection, RedisResult, Value as Reply};
use serde_json::{Value, json};

use super::{OPTIONS, archived, command, refusal, start_one, state};
use crate::cluster::{Cluster, eventually};

const WRITES: &[&str] = &[
    "SET shop:string value PXAT 4000000000000",
    "SET shop:kept old",
    "SET other value",
    "HSET shop:hash a 1 b 2",
    "HPEXPIREAT shop:hash 4000000000000 FIELDS 1 a",
    "PEXPIREAT shop:list 4000000000001",
    "SADD shop:set a b",
    "ZADD shop:ranks 0.1 a -inf b 1e300 c",
    "XADD shop:stream 1-1 a 1",
    "XADD shop:stream 2-1 a 2",
    "XADD shop:stream 3-1 a 3",
    "XGROUP CREATE shop:stream workers 0",
    "XREADGROUP GROUP workers one COUNT 1 STREAMS shop:stream >",
    "XDEL shop:stream 3-1",
    "XGROUP CREATE shop:empty workers $ MKSTREAM",
    "SET shop:moved value",
    "MOVE shop:moved 3",
    "SET shop:string ignored NX",
];
const READS: &[&str] = &[
    "GET shop:string",
    "PEXPIRETIME shop:string",
    "HMGET shop:hash a b",
    "HPEXPIRETIME shop:hash FIELDS 2 a b",
    "PEXPIRETIME shop:hash",
    "LRANGE shop:list 0 -1",
    "PEXPIRETIME shop:list",
    "SORT shop:set ALPHA",
    "ZRANGE shop:ranks 0 -1 WITHSCORES",
    "XRANGE shop:stream - +",
    "XINFO GROUPS shop:stream",
    "XPENDING shop:stream workers",
    "XINFO GROUPS shop:empty",
    "KEYS shop:*",
];

fn call(client: &mut Connection, request: &str) -> RedisResult<Reply> {
    let words: Vec<&str> = request.split(' ').collect();
    redis::cmd(words[0]).arg(&words[1..]).query(client)
}

fn run(client: &mut Connection, requests: &[&str]) -> Vec<Reply> {
    requests.iter().map(|request| call(client, request).unwrap_or_else(|error| panic!("{request}: {error}"))).collect()
}

/// A cluster of one node with an archive, which has its first full copy.
fn start(archive: &str) -> Cluster {
    let cluster = start_one(&[&["--archive", archive], &OPTIONS[..]].concat(), &[]);
    cluster.leader();
    archived(&cluster, &[1], &state(&cluster, 1)["index"]);
    cluster
}

/// The leader chooses the first victim. The others go within a write, which has used up the margin.
#[test]
fn the_listing_tells_why_a_key_is_gone() {
    let place = tempfile::tempdir().expect("temporary directory");
    let archive = place.path().to_str().expect("a plain path");
    let cluster = start(archive);
    let mut client = cluster.client(1);
    run(&mut client, &["SET deleted v", "DEL deleted", "SET brief v PXAT 4000000000000", "SELECT 1", "SET chosen v"]);
    run(&mut client, &["CONFIG SET maxmemory-databases 1=1:allkeys-lru"]);
    eventually("the eviction", || call(&mut client, "DBSIZE").ok().filter(|count| *count == Reply::Int(0)).ok_or("no"));
    run(&mut client, &["MULTI", "SETRANGE a 15000000 v", "SETRANGE b 15000000 v", "SETRANGE c 15000000 v", "EXEC"]);
    eventually("the eviction", || call(&mut client, "DBSIZE").ok().filter(|count| *count == Reply::Int(0)).ok_or("no"));
    archived(&cluster, &[1], &state(&cluster, 1)["index"]);

    let listed = command(&["backup", "log", archive], &[]).output().expect("it runs");
    let listed = String::from_utf8(listed.stdout).expect("a text");
    let last = |key: &str| {
        let mut changes = listed.lines().filter_map(|line| Some(line.split_once(" UTC  ")?.1));
        changes.rfind(|change| change.split_whitespace().nth(2) == Some(key)).unwrap_or_else(|| panic!("{listed}"))
    };
    assert_eq!(last("deleted"), "delete  db0  deleted");
    assert!(last("brief").starts_with("write   db0  brief  expires 2096-10-02 07:06:40"), "{listed}");
    for key in ["chosen", "a", "b", "c"] {
        assert_eq!(last(key), format!("evict   db1  {key}"));
    }

    let state = crate::data::archive::restore(archive, &cluster.dir(2), &[], &[]);
    assert!(state.to_string().contains("1=1:allkeys-lru"), "a restore keeps the limits: {state}");
}

#[test]
fn keys_of_a_prefix_come_back_from_before_a_flushall() {
    let place = tempfile::tempdir().expect("temporary directory");
    let archive = place.path().to_str().expect("a plain path");
    let cluster = start(archive);
    let (mut client, address) = (cluster.client(1), cluster.address(1));
    // More elements than one request of the restore takes.
    redis::cmd("RPUSH").arg("shop:list").arg((0..5000).collect::<Vec<u32>>()).exec(&mut client).expect("confirmed");
    run(&mut client, WRITES);
    let before = run(&mut client, READS);
    run(&mut client, &["FLUSHALL", "SET shop:kept new"]);
    archived(&cluster, &[1], &state(&cluster, 1)["index"]);

    let log = |filter: &[&str]| -> Vec<Value> {
        let output = command(&[&["backup", "log", archive, "--json"], filter].concat(), &[]).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        serde_json::Deserializer::from_slice(&output.stdout).into_iter().map(|line| line.expect("JSON")).collect()
    };
    let kinds =
        |filter: &[&str]| json!(log(filter).iter().map(|one| [&one["kind"], &one["database"]]).collect::<Vec<_>>());
    assert_eq!(kinds(&["--key", "*:string"]), json!([["write", 0], ["flush", null]]), "SET NX had no effect");
    assert_eq!(kinds(&["--key", "*:moved"]), json!([["write", 0], ["write", 3], ["delete", 0], ["flush", null]]));
    assert_eq!(log(&["--key", "*:stream", "--kind", "write"]).len(), 6);
    let [flush] = &log(&["--kind", "flush"])[..] else { panic!("one flush") };
    let time = |offset: i64| (flush["clock_ms"].as_i64().expect("a time") + offset).to_string();
    assert_eq!(log(&["--kind", "flush", "--from-time", &time(0), "--to-time", &time(0)]).len(), 1);
    assert_eq!(
        [["--from-time", &time(1)], ["--to-time", &time(-1)]]
            .map(|at| log(&[&at[..], &["--kind", "flush"]].concat()).len()),
        [0, 0]
    );

    let index = (flush["index"].as_u64().expect("an index") - 1).to_string();
    let restore = ["restore", archive, "--to-index", &index, "--into", &address, "--prefix", "shop:"];
    assert_eq!(super::json(&restore, &[]), json!({ "restored": 8, "kept": 1, "expired": 0 }));
    assert_eq!(run(&mut client, READS), before);
    let text = |text: &str| Reply::BulkString(text.into());
    assert_eq!(run(&mut client, &["GET shop:kept", "GET other"]), [text("new"), Reply::Nil]);
    assert_eq!(super::json(&restore, &[])["kept"], 9);
    let replace = [&restore[..], &["--replace"]].concat();
    assert_eq!(super::json(&replace, &[])["restored"], 9);
    assert_eq!(run(&mut client, READS), before);
    assert_eq!(
        run(&mut client, &["GET shop:kept", "SELECT 3", "GET shop:moved"]),
        [text("old"), Reply::Okay, text("value")]
    );

    run(&mut client, &["FLUSHALL", "SELECT 0", "CONFIG SET maxmemory 10kb"]);
    assert!(refusal(&replace, &[]).contains("OOM"));
    assert_eq!(run(&mut client, &["EXISTS shop:list", "KEYS *kv-restore*"]), [Reply::Int(0), Reply::Array(Vec::new())]);
}

#[test]
fn the_printed_undo_of_a_flushdb_leaves_the_other_databases_alone() {
    let place = tempfile::tempdir().expect("temporary directory");
    let archive = place.path().to_str().expect("a plain path");
    let cluster = start(archive);
    let mut client = cluster.client(1);
    let counters = format!("MSET{}", (0..30).map(|number| format!(" counter:{number} 1")).collect::<Vec<_>>().concat());
    run(&mut client, &["SET session admin", "FT.CREATE dropped SCHEMA t TAG", "SELECT 1", "SET price 5", &counters]);
    run(&mut client, &["FLUSHDB", &counters, "SELECT 0", "DEL session", "FT.DROPINDEX dropped"]);
    archived(&cluster, &[1], &state(&cluster, 1)["index"]);

    let printed = |words: &[&str]| {
        let output = command(words, &[]).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("text")
    };
    let listed = printed(&["backup", "log", archive, "--kind", "flush", "--history-of", &cluster.address(1)]);
    let undo: Vec<&str> = listed.split_once("undo: ").expect(&listed).1.split_whitespace().skip(1).collect();
    let dry_run = [&undo[..], &["--dry-run"]].concat();
    assert!(printed(&dry_run).contains("would keep 10 more: add --json"));
    let existing = super::json(&dry_run, &[])["existing"].take();
    assert_eq!(existing.as_array().map(Vec::len), Some(30));
    assert_eq!(existing[29], json!({ "database": 1, "key": "counter:9" }));

    assert_eq!(super::json(&undo, &[]), json!({ "restored": 1, "kept": 30, "expired": 0 }));
    assert_eq!(
        run(&mut client, &["EXISTS session", "FT._LIST", "SELECT 1", "EXISTS price"]),
        [Reply::Int(0), Reply::Array(Vec::new()), Reply::Okay, Reply::Int(1)]
    );
}

#[test]
fn users_are_restored_from_a_file_or_an_archive() {
    let place = tempfile::tempdir().expect("temporary directory");
    let [archive, backup, users] =
        ["archive", "backup", "users"].map(|name| place.path().join(name).display().to_string());
    let old = start(&archive);
    let mut client = old.client(1);
    run(&mut client, &["SET shop:key value", "ACL SETUSER shop on >secret ~shop:* +get (~other +set)"]);
    let save = ["backup", "--addr", &old.address(1), "--to", &backup, "--with-users=no", "--users-to", &users];
    let saved = super::json(&save, &[]);
    for wrong in ["-", &*backup] {
        let save = ["backup", "--addr", &old.address(1), "--to", &backup, "--force", "--users-to", wrong];
        assert!(refusal(&save, &[]).contains("a file of its own"));
    }
    let listed = run(&mut client, &["ACL LIST"]);
    archived(&old, &[1], &saved["index"]);
    assert!(refusal(&["restore", &backup, "--dir", "new", "--with-users"], &[]).contains("--users-from"));
    assert!(refusal(&["restore", &backup, "--dir", "new", "--users-from", &backup], &[]).contains("line 1"));

    for source in [[&*backup, "--users-from", &users].as_slice(), &[&*archive, "--with-users"]] {
        let mut new = super::prepare(&[], &[]);
        super::json(&[&["restore", "--dir", new.dir(1).to_str().expect("a plain path")], source].concat(), &[]);
        (1..=3).for_each(|id| new.run(id));
        eventually("a write", || call(&mut new.client(3), "SET other value"));
        let mut client = new.client(3);
        assert_eq!(run(&mut client, &["ACL LIST"]), listed);
        run(&mut client, &["ACL SETUSER another on", "AUTH shop secret", "GET shop:key"]);
        assert!(call(&mut client, "SET shop:key changed").is_err());
    }
}
