//! Every way to a copy gives the same state: a follower, a checkpoint, a backup, the archive and a
//! recovery, after a workload with every command.
//!
//! `KV_COPIES_SEED=n` runs another seed.

mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::Value;

use crate::cluster::resp::{Connection, Reply, Request, several, words};
use crate::cluster::{Cluster, Proxy, Setup, eventually, say};
use crate::data::archive::{archived, expect_equal, json, restore, state, sub_dir};
use crate::redis::differential::collections::reads_of;
use crate::redis::differential::requests::DATABASES;
use workload::Unit;

/// The workload has this many parts. Every second one runs at a memory limit.
const ROUNDS: usize = 8;

/// Value or elements, and absolute deadline of each key of each database.
type Dump = BTreeMap<(&'static str, Reply), Vec<Reply>>;

/// Small changes of values that are large enough to be changed in place, and hashed in chunks.
const LARGE: &str = "SETRANGE large 16383 ab; APPEND large cd; SETRANGE large 40000 ef; SETBIT large 131072 1; \
                     COPY large copy REPLACE; BITFIELD copy INCRBY u16 131064 77; EXPIRE copy 100000";

/// Changes of collections that become large, and of some that stay packed.
fn collection_changes(round: usize) -> Vec<Request> {
    let changes = [("large", 100), ("packed", 6)].map(|(key, count)| {
        let pairs = (0..count).map(|n| format!("{n}.{round} m{round}:{n}")).collect::<Vec<_>>().join(" ");
        several(&format!(
            "HSET {key}:h {pairs}; HDEL {key}:h 1.{round}; HINCRBY {key}:h sum 3; RPUSH {key}:l {pairs}; \
             LINSERT {key}:l BEFORE m{round}:2 new; LPOP {key}:l 3; SADD {key}:s {pairs}; SPOP {key}:s 5; \
             ZADD {key}:z {pairs}; ZPOPMIN {key}:z; ZUNIONSTORE {key}:u 2 {key}:z {key}:s; \
             COPY {key}:l {key}:copy REPLACE; LSET {key}:copy 1 other; EXPIRE {key}:z 100000"
        ))
    });
    changes.concat()
}

/// Every kind of change of a large JSON document, and of a packed one. The workload may have left
/// any value at their roots.
fn document_changes(round: usize) -> Vec<Request> {
    let changes = [("large:j", 600), ("packed:j", 4)].map(|(key, count)| {
        let items = (0..count).map(|n| format!("{n}.{round}1")).collect::<Vec<_>>().join(",");
        let text = "text".repeat(count);
        several(&format!(
            "JSON.MERGE {key} $ {{\"a\":[{items}],\"n\":3,\"s\":\"\",\"b\":true,\"r{round}\":{{\"n\":1}}}}; \
             JSON.ARRINSERT {key} $.a 2 null; JSON.ARRAPPEND {key} $.a [1]; JSON.ARRPOP {key} $.a 1; \
             JSON.ARRTRIM {key} $.a 1 -1; JSON.DEL {key} $.a[?(@>500)]; JSON.CLEAR {key} $.a[-1]; \
             JSON.STRAPPEND {key} $.s \"{text}\"; JSON.TOGGLE {key} $.b; JSON.NUMINCRBY {key} $..n 0.1; \
             JSON.NUMMULTBY {key} $.n 3; JSON.NUMPOWBY {key} $.n 0.5; COPY {key} {key}:copy REPLACE; \
             JSON.MSET {key} $.m 1 {key}:copy $.a[0] 2; EXPIRE {key}:copy 100000"
        ))
    });
    changes.concat()
}

/// A script that is loaded after each round, and its SHA-1.
const LOADED: [&str; 2] = ["return(7)", "bc70ae583496ef68242126e5f723b4224435af02"];

#[test]
fn every_copy_has_the_same_state_after_every_command() {
    let seed = std::env::var("KV_COPIES_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    say(&format!("KV_COPIES_SEED={seed} cargo test --test system every_copy"));
    let place = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let archive = place.path().to_str().expect("a plain path");
    let arguments = ["--archive", archive, "--archive-interval", "100ms", "--checkpoint-log-bytes", "20kb"];
    let mut cluster = Cluster::start_with(Setup { arguments: arguments.map(str::to_owned).into(), ..Setup::default() });
    archived(&cluster, &[1, 2, 3], &Value::from(1));

    let states = run_workload(&cluster, seed);
    let (last, expected) = (states.last().expect("a round"), dump(&cluster, cluster.leader()));
    for id in 1..=3 {
        assert_eq!(dump(&cluster, id), expected, "node {id}");
    }
    cluster.expect_match();

    let follower = cluster.leader() % 3 + 1;
    assert_eq!(connect(&cluster, follower).ask("SAVE").text().as_deref(), Some("OK"));
    cluster.kill(follower);
    cluster.run(follower);
    assert_eq!(dump(&cluster, follower), expected, "a checkpoint");

    let backup = sub_dir(&cluster, "backup");
    let from_backup = dump_of(|dir| drop(restore(backup.to_str().expect("a plain path"), dir, &[], &[])));
    assert_eq!(from_backup, expected, "a backup");

    archived(&cluster, &[1, 2, 3], &last["index"]);
    for (round, state) in states.iter().enumerate() {
        let (dir, index) = (sub_dir(&cluster, &format!("round{round}")), state["index"].to_string());
        expect_equal(&restore(archive, &dir, &["--to-index", &index], &[]), state);
    }
    assert_eq!(dump_of(|dir| drop(restore(archive, dir, &[], &[]))), expected, "the archive");
    let verified = json(&["backup", "verify", archive], &[]);
    assert!(verified["histories"][0]["hash_matches_at"].is_u64(), "{verified}");

    (1..=3).for_each(|id| cluster.kill(id));
    let recovered = dump_of(|dir| {
        std::fs::rename(cluster.dir(1), dir).expect("moved");
        json(&["recover", "apply", "--dir", dir.to_str().expect("a plain path")], &[]);
    });
    assert_eq!(recovered, expected, "a recovery");
}

/// Sends the workload through all nodes and a proxy at once. Returns what a backup says after each
/// round.
fn run_workload(cluster: &Cluster, seed: u64) -> Vec<Value> {
    let units = workload::units(seed, &table(cluster));
    let (mut states, mut refused) = (Vec::new(), 0);
    let proxy = Proxy::start(cluster, &[]);
    let addresses = [cluster.address(1), cluster.address(2), cluster.address(3), proxy.address.to_string()];
    for (round, units) in units.chunks(units.len().div_ceil(ROUNDS)).enumerate() {
        let info = connect(cluster, 1).ask("INFO memory").text().expect("a text");
        let used = info.lines().find_map(|line| line.strip_prefix("used_memory_dataset:")).expect("a field");
        let limit = if round % 2 == 0 { used.parse::<u64>().expect("a number") + 500 } else { 0 };
        confirmed(cluster, &format!("CONFIG SET maxmemory {limit}"));
        refused += std::thread::scope(|scope| {
            let addresses = &addresses;
            let client = |at: usize| scope.spawn(move || send(&addresses[at], units.iter().skip(at).step_by(4)));
            [0, 1, 2, 3].map(client).into_iter().map(|client| client.join().expect("it has ended")).sum::<usize>()
        });
        // A last FLUSHALL must not leave an empty state to compare.
        confirmed(cluster, "CONFIG SET maxmemory 0");
        confirmed(cluster, &format!("SET round:{round} done EX 100000"));
        confirmed(cluster, &format!("SCRIPT LOAD {}", LOADED[0]));
        confirmed(
            cluster,
            "FUNCTION LOAD REPLACE #!lua\tname=kept\nredis.register_function('kept',function()return(8)end)",
        );
        for database in DATABASES {
            eventually("changes of large values", || {
                let changes = [several(LARGE), collection_changes(round), document_changes(round)].concat();
                without_errors(select(cluster, 1, database)?.ask_all(&changes))
            });
            await_short_deadlines(cluster, database);
        }
        states.push(state(cluster, 1));
    }
    assert!(refused > 0, "the memory limit was never reached");
    states
}

/// Sends each unit over a connection of its own. Returns how many met the memory limit.
fn send<'a>(address: &str, units: impl Iterator<Item = &'a Unit>) -> usize {
    let connect = || eventually("a connection", || Connection::open(address));
    let is_refused = |unit: &&Unit| connect().send_and_quit(unit).contains("OOM command not allowed");
    units.filter(is_refused).count()
}

/// The names of all commands and subcommands that can be run.
fn table(cluster: &Cluster) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for command in connect(cluster, 1).ask("COMMAND").items() {
        let (arity, subcommands) = (command.items()[1].integer(), command.items()[9].items());
        let runs_by_itself = subcommands.is_empty() || arity == Some(-1);
        let commands = subcommands.iter().chain(runs_by_itself.then_some(command));
        names.extend(commands.filter_map(|command| command.items()[0].text()));
    }
    names
}

fn connect(cluster: &Cluster, id: usize) -> Connection {
    eventually("a connection", || Connection::open(&cluster.address(id)))
}

fn select(cluster: &Cluster, id: usize, database: &str) -> Result<Connection, String> {
    let mut connection = connect(cluster, id);
    without_errors(vec![connection.ask(&format!("SELECT {database}"))]).map(|_| connection)
}

fn without_errors(replies: Vec<Reply>) -> Result<Vec<Reply>, String> {
    replies.iter().find(|reply| reply.is_error()).map(|error| format!("{error:?}")).map_or(Ok(replies), Err)
}

/// Sends a request until it is no error: the workload also changes the leader.
fn confirmed(cluster: &Cluster, request: &str) -> Reply {
    eventually(request, || match connect(cluster, 1).ask(request) {
        reply if reply.is_error() => Err(format!("{reply:?}")),
        reply => Ok(reply),
    })
}

/// Keys that expire soon would make two copies from different moments differ.
fn await_short_deadlines(cluster: &Cluster, database: &str) {
    eventually("short deadlines pass", || {
        let mut connection = select(cluster, 1, database)?;
        let keys = without_errors(vec![connection.ask("KEYS *")])?;
        let ttls = ask_of_each_key(&mut connection, &keys[0], "PTTL");
        let is_lasting = |ttl: &Reply| ttl.integer().is_some_and(|ms| ms == -1 || ms > 10_000);
        if ttls.iter().all(is_lasting) { Ok(()) } else { Err(format!("{ttls:?}")) }
    });
}

fn ask_of_each_key(connection: &mut Connection, keys: &Reply, command: &str) -> Vec<Reply> {
    let request = |key: &Reply| match key {
        Reply::Bulk(_, key) => [words(command), vec![key.clone()]].concat(),
        other => panic!("not a key: {other:?}"),
    };
    connection.ask_all(&keys.items().iter().map(request).collect::<Vec<_>>())
}

/// What a node has. It answers each read from its own state, once that is current.
fn dump(cluster: &Cluster, id: usize) -> Dump {
    let run_script = || without_errors(vec![connect(cluster, id).ask(&format!("EVALSHA {} 0", LOADED[1]))]);
    assert_eq!(eventually("the loaded script", run_script)[0].integer(), Some(7));
    let call = || without_errors(vec![connect(cluster, id).ask("FCALL kept 0")]);
    assert_eq!(eventually("the loaded function", call)[0].integer(), Some(8));
    DATABASES.into_iter().flat_map(|database| dump_database(cluster, id, database)).collect()
}

fn dump_database(cluster: &Cluster, id: usize, database: &'static str) -> Dump {
    eventually("the keys of a node", || {
        let mut connection = select(cluster, id, database)?;
        let keys = connection.ask("KEYS *");
        let mut reads = reads_of(&mut connection, &keys);
        for (read, kind) in reads.iter_mut().zip(ask_of_each_key(&mut connection, &keys, "TYPE")) {
            if kind.text().as_deref() == Some("ReJSON-RL") {
                read[0] = "JSON.GET".into();
            }
        }
        let (values, deadlines) = (connection.ask_all(&reads), ask_of_each_key(&mut connection, &keys, "PEXPIRETIME"));
        if let Some(error) = values.iter().chain(&deadlines).chain([&keys]).find(|reply| reply.is_error()) {
            return Err(format!("{error:?}"));
        }
        let fields = values.into_iter().zip(deadlines).map(|(value, deadline)| vec![value, deadline]);
        Ok(keys.items().iter().map(|key| (database, key.clone())).zip(fields).collect())
    })
}

/// What a new node has whose directory `make` has made.
fn dump_of(make: impl FnOnce(&Path)) -> Dump {
    let mut node = Cluster::prepare_one();
    make(&node.dir(1));
    node.run(1);
    dump(&node, 1)
}
