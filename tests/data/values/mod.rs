//! Random values of every kind go through each path on which a value is copied. The copy must have
//! the description of the original and give the same replies, except for the losses that its type
//! [declares](kv_store::unstable::description::losses).
//!
//! `KV_VALUES_SEED=n` runs another seed.
//!
//! | file | contents |
//! |---|---|
//! | `kinds` | for each kind, how its values are written and read |
//! | `writer`, `forms`, `streams`, `json` | the generator |
//! | `facts`, `description`, `replies` | what a server shows of a value, as named facts |
//! | `comparison`, `losses` | the differences, and which of them belong to a declared loss |

mod comparison;
mod description;
mod facts;
mod forms;
mod json;
mod kinds;
mod losses;
mod replies;
mod streams;
mod writer;

use kv_store::Kind;
use kv_store::unstable::description::Path;

use self::comparison::Comparison;
use self::facts::{Observation, observe};
use self::writer::{CROWDED, SLOT, TAG, Value, copy_by_dump, write_values};
use crate::cluster::resp::{Connection, Reply};
use crate::cluster::{eventually, missing, run_kv_node};
use crate::data::import::importer::Importer;
use crate::data::import::server::Redis;
use crate::data::import::{import, one_node};
use crate::redis::differential::{newer, redis_server};
use crate::shards::Sharded;

/// With this seed, every declared loss must occur.
const DEFAULT_SEED: u64 = 1;

fn seed() -> u64 {
    std::env::var("KV_VALUES_SEED").map_or(DEFAULT_SEED, |seed| seed.parse().expect("a number"))
}

fn connect(address: &str) -> Connection {
    Connection::open(address).expect("the node listens")
}

#[track_caller]
fn ask(server: &mut Connection, request: &str) -> Reply {
    let reply = server.ask(request);
    assert!(!reply.is_error(), "{request}: {reply:?}");
    reply
}

#[track_caller]
fn run(arguments: &[&str]) {
    let output = run_kv_node(arguments);
    assert!(output.status.success(), "KV_VALUES_SEED={}: {arguments:?}: {output:?}", seed());
}

fn temporary_file(dir: &tempfile::TempDir, name: &str) -> String {
    dir.path().join(name).display().to_string()
}

#[test]
fn a_move_of_their_slot_keeps_values() {
    let cluster = Sharded::start(&[1, 1]);
    let [from, to] = [0, 1].map(|shard| cluster.address(shard, 0));
    let values = write_values(&mut connect(&from), 0, &[]);
    let expiry = |address: &str| ask(&mut connect(address), &format!("PEXPIRETIME {TAG}clock")).integer();
    ask(&mut connect(&from), &format!("SET {TAG}clock 1 EX 100000"));
    let expiry_before_ms = expiry(&from).expect("a time");
    let original = Observation::of_original(&from, &values);

    cluster.try_command(&format!("shard move {SLOT} --to 2")).expect("the slot moves");
    // A move adds the difference between the clocks of the shards to every time.
    let shift_ms = expiry(&to).expect("a time") - expiry_before_ms;
    assert!(shift_ms.abs() < 60_000, "the clocks of one machine differ by {shift_ms} ms");
    let copy = Observation::of_copy(&to, &values, &original, shift_ms);
    let mut comparison = Comparison::new(&values, &original);
    comparison.add("a move", &copy, |_| Path::Move);
    comparison.finish();
}

#[test]
fn files_and_payloads_keep_values() {
    let nodes = [one_node(), one_node()];
    let [from, to] = nodes.each_ref().map(|node| node.address(1));
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let values = write_values(&mut connect(&from), 0, &[]);
    let original = Observation::of_original(&from, &values);
    let mut comparison = Comparison::new(&values, &original);
    let mut compare = |way: &str, path: Path| {
        comparison.add(way, &Observation::of_copy(&to, &values, &original, 0), |_| path);
        ask(&mut connect(&to), "FLUSHALL");
    };

    let backup = temporary_file(&dir, "backup");
    run(&["backup", "--addr", &from, "--to", &backup]);
    run(&["restore", &backup, "--into", &to, "--prefix="]);
    compare("restore --into", Path::RestoreInto);

    for (command, path) in [("DUMP", Path::Rdb), ("KV.DUMP", Path::Redis8Rdb)] {
        let keys = values.iter().map(|value| [&value.key[..]; 2]);
        copy_by_dump(&mut connect(&from), &mut connect(&to), command, keys);
        compare(&format!("{command} and RESTORE"), path);
    }

    for (format, path) in [("rdb", Path::Rdb), ("valkey-rdb", Path::Rdb), ("redis8-rdb", Path::Redis8Rdb)] {
        let file = temporary_file(&dir, format);
        run(&["backup", "--addr", &from, "--format", format, "--to", &file]);
        import(&to, &[&file], 0, "imported");
        compare(&format!("a file of --format {format}"), path);
    }
    comparison.finish();
}

fn replica_of(address: &str, program: &str) -> Redis {
    if program.starts_with('/') && !std::path::Path::new(program).exists() {
        missing(program);
    }
    let redis = Redis::start_program(program, "--propagation-error-behavior panic --sanitize-dump-payload yes");
    ask(&mut redis.connect(), &format!("REPLICAOF {}", address.replace(':', " ")));
    redis
}

/// Waits until the replicas have all that was written so far.
fn await_replicas(node: &mut Connection, replicas: &mut [Connection]) {
    let mark = ask(node, &format!("INCR {TAG}mark")).integer().expect("a number").to_string();
    for replica in replicas {
        eventually(&format!("KV_VALUES_SEED={}: a replica has all writes", seed()), || {
            let reply = replica.ask(&format!("GET {TAG}mark"));
            if reply.text().as_ref() == Some(&mark) { Ok(()) } else { Err(format!("{reply:?}")) }
        });
    }
}

/// These servers are built without the JSON module, so they could not load a document.
#[test]
fn replicas_keep_values() {
    let servers = [
        ("Redis 7.4", redis_server(), [Path::Redis7Whole, Path::Redis7Changes]),
        ("Redis 8", newer::REDIS, [Path::Redis8Whole, Path::Redis8Changes]),
    ];
    // A snapshot is a file, so the test of files covers the crowded values.
    check_replicas(&servers, &[CROWDED, Kind::Json.name()]);
}

#[test]
fn an_import_from_another_cluster_keeps_json_documents() {
    let others: Vec<&str> = Kind::ALL.into_iter().filter(|kind| *kind != Kind::Json).map(Kind::name).collect();
    check_replicas(&[], &others);
}

/// A value reaches these servers and an importer in a snapshot, as a whole afterwards, or change by
/// change. The data of a real Redis is brought back to a node, in the file that Redis saves.
fn check_replicas(servers: &[(&str, &str, [Path; 2])], left_out: &[&str]) {
    let source = one_node();
    let shards = Sharded::start(&[1, 1]);
    let from = source.address(1);
    let shard = shards.address(0, 0);
    let mut node = connect(&from);
    let mut values = write_values(&mut node, 0, left_out);

    let replicas: Vec<Redis> = servers.iter().map(|(_, program, _)| replica_of(&from, program)).collect();
    let mut importer = Importer::start(&shard, &["--from", &format!("redis://{from}")]);
    importer.await_text("following");
    let mut followers: Vec<Connection> = replicas.iter().map(Redis::connect).chain([connect(&shard)]).collect();
    await_replicas(&mut node, &mut followers);
    let syncs_count = || source.log(1).matches("sending the data to a Redis replica").count();

    let some = || values.iter().step_by(3);
    let twins: Vec<Value> = some().map(Value::twin).collect();
    let keys = some().zip(&twins).map(|(value, twin)| [&value.key[..], &twin.key]);
    copy_by_dump(&mut connect(&from), &mut node, "KV.DUMP", keys);
    values.extend(twins);
    values.extend(write_values(&mut node, 1, left_out));
    await_replicas(&mut node, &mut followers);
    assert_eq!(syncs_count(), followers.len(), "a resync would hide a wrong command");
    drop(importer);
    import(&shard, &["--finish"], 0, "the import has ended");

    let original = Observation::of_original(&from, &values);
    let mut comparison = Comparison::new(&values, &original);
    let mut compare = |way: &str, address: &str, [whole, changes]: [Path; 2]| {
        let copy = Observation::of_copy(address, &values, &original, 0);
        comparison.add(way, &copy, |value| if value.round == 0 { whole } else { changes });
    };
    compare("an import", &shard, [Path::Redis8Rdb, Path::ImportChanges]);
    let target = one_node();
    for (&(name, _, paths), redis) in servers.iter().zip(&replicas) {
        import(&target.address(1), &[&redis.save(), "--flush"], 0, "imported");
        compare(&format!("{name} as a replica"), &target.address(1), paths);
    }
    comparison.finish();
}

/// A value, and a change that leaves its length as it is.
const CHANGES: [(&str, &str); 17] = [
    ("SET # a", "SET # b"),
    ("SADD # a; PEXPIREAT # 7000000000000", "PEXPIREAT # 7000000000001"),
    ("SADD # a b", "SREM # a; SADD # c"),
    ("HSET # a 1 b 2", "HSET # b 3"),
    ("HSET # a 1 b 2", "HDEL # a; HSET # a 1"),
    ("HSET # a 1; HPEXPIREAT # 7000000000000 FIELDS 1 a", "HPEXPIREAT # 7000000000001 FIELDS 1 a"),
    ("RPUSH # a b", "LMOVE # # LEFT RIGHT"),
    ("ZADD # 0 a", "ZADD # 5e-324 a"),
    ("XADD # 1 f v", "XSETID # 1 ENTRIESADDED 2"),
    ("XADD # 1 f v; XGROUP CREATE # g 1", "XGROUP SETID # g 1 ENTRIESREAD 1"),
    ("XADD # 1 f v; XGROUP CREATE # g 0", "XGROUP CREATECONSUMER # g c"),
    ("XADD # 1 f v; XGROUP CREATE # g 0; XCLAIM # g c 0 1 TIME 5 FORCE", "XCLAIM # g c 0 1 TIME 6 JUSTID"),
    ("XADD # 1 f v; XGROUP CREATE # g 0; XCLAIM # g c 0 1 TIME 5 FORCE", "XCLAIM # g c 0 1 TIME 5"),
    ("XADD # 1 f v; XGROUP CREATE # g 0; XCLAIM # g c 0 1 FORCE; XDEL # 1", "XACK # g 1"),
    ("JSON.SET # $ [1]", "JSON.SET # $[0] 1.0"),
    ("JSON.SET # $ [0.0]", "JSON.SET # $[0] -0.0"),
    (r#"JSON.SET # $ {"a":1,"b":2}"#, "JSON.DEL # $.a; JSON.SET # $.a 1"),
];

/// The other tests can fail, even on a path with many losses.
#[test]
fn a_change_shows_both_in_the_description_and_in_the_replies() {
    let node = one_node();
    let address = node.address(1);
    let mut server = connect(&address);
    let values: Vec<Value> = (0..).zip(CHANGES).map(|(key, (first, _))| Value::of(&mut server, key, first)).collect();
    let original = observe(&address, &values, 0);
    for (key, (_, change)) in (0..).zip(CHANGES) {
        Value::of(&mut server, key, change);
    }
    let changed = observe(&address, &values, 0);
    for (at, value) in values.iter().enumerate() {
        let differences = comparison::undeclared(value, &original.values[at], &changed.values[at], Path::Redis7Changes);
        for is_description in [true, false] {
            let is_shown = differences.iter().any(|place| place.starts_with(description::ROOT) == is_description);
            assert!(is_shown, "{:?} changes only {differences:?}", CHANGES[at]);
        }
    }
}
