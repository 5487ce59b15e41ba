//! A node whose state or log is wrong gets what the majority has, by itself. Without a majority
//! nothing is replaced.

use std::fs;
use std::path::Path;

use kv_repl::unstable::testing::{alter_checkpoint, newest_checkpoint};
use kv_store::Store;
use kv_store::values::hash::HashOp;
use kv_store::values::list::ListOp;
use kv_store::values::set::SetOp;
use kv_store::values::sorted_set::{Score, ScoreCondition, SortedSetOp};
use redis::Commands;
use serde_json::Value;

use super::lead;
use super::wrong_state::add_faults;
use crate::cluster::resp::{Connection, Reply, several};
use crate::cluster::{COMPARE_INTERVAL_VARIABLE, Cluster, Setup, eventually, run_kv_node};

/// Three nodes with the same data, each of which has all of it in a checkpoint.
fn with_data() -> Cluster {
    let cluster = Cluster::start_with(Setup::default().without_comparisons());
    let mut client = cluster.client(cluster.leader());
    (0..100).for_each(|key| client.set(format!("key {key}"), format!("<value-{key}>")).expect("confirmed"));
    cluster.settle();
    for id in 1..=3 {
        redis::cmd("SAVE").exec(&mut cluster.client(id)).expect("a checkpoint is written");
    }
    cluster
}

/// Starts a stopped node with a wrong state, which has the key `fault of node ID`.
fn run_wrong(cluster: &mut Cluster, id: usize) {
    let checkpoint = newest_checkpoint(&cluster.dir(id)).expect("a checkpoint");
    add_faults(&checkpoint, &[&format!("fault of node {id}")]);
    cluster.run(id);
}

/// A figure of a node, from `INFO raft`.
fn figure(cluster: &Cluster, id: usize, name: &str) -> u64 {
    let info: String = redis::cmd("INFO").arg("raft").query(&mut cluster.client(id)).expect("answered");
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.and_then(|value| value.parse().ok()).expect("a number")
}

#[test]
fn a_leader_with_a_wrong_state_steps_down_and_gets_the_right_one() {
    let mut cluster = with_data();
    lead(&cluster, 1);
    cluster.client(1).incr::<_, _, u64>("count", 1).expect("confirmed");
    cluster.settle();
    redis::cmd("SAVE").exec(&mut cluster.client(3)).expect("a checkpoint is written");
    cluster.stop(3);
    run_wrong(&mut cluster, 3);
    cluster.leader();
    lead(&cluster, 3);

    let mut client = cluster.client(1);
    eventually("the state is replaced", || {
        let marked = redis::cmd("KV.MARK").exec(&mut client);
        if figure(&cluster, 3, "states_replaced") > 0 { Ok(()) } else { Err(format!("{marked:?}")) }
    });
    let reason = "cause=this node's state has diverged from the majority";
    let log = cluster.log(3);
    assert!(log.lines().any(|line| line.contains("role=Follower") && line.contains(reason)), "{log}");

    let mut client = cluster.client(3);
    eventually("it serves clients again", || client.set::<_, _, ()>("again", 1));
    assert_eq!(client.exists("fault of node 3"), Ok(false));
    cluster.expect_match();
}

#[test]
fn a_node_with_a_wrong_state_receives_only_what_differs() {
    let mut cluster = Cluster::start();
    let mut client = cluster.client(cluster.leader());
    let mut writes = redis::pipe();
    let value = vec![b'v'; 1000];
    for key in 0..5000 {
        writes.set(format!("key:{key:04}"), &value).ignore();
    }
    writes.exec(&mut client).expect("confirmed");
    cluster.settle();
    (1..=3).for_each(|id| redis::cmd("SAVE").exec(&mut cluster.client(id)).expect("a checkpoint is written"));
    lead(&cluster, 1);
    cluster.stop(3);
    run_wrong(&mut cluster, 3);
    eventually("the state is replaced", || {
        let written = cluster.client(1).incr::<_, _, u64>("count", 1);
        if figure(&cluster, 3, "states_replaced") > 0 { Ok(()) } else { Err(format!("{written:?}")) }
    });
    let log = cluster.log(3);
    let received = log.lines().find(|line| line.contains("received a checkpoint")).expect("it says so");
    let bytes = |name: &str| {
        let value = received.split_whitespace().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        value.and_then(|value| value.parse::<u64>().ok()).expect("a number")
    };
    let (all, reused) = (bytes("file_bytes"), bytes("reused_bytes"));
    assert!(all > 5_000_000 && reused > all * 9 / 10, "{received}");
    let mut client = cluster.client(3);
    eventually("it serves clients again", || client.set::<_, _, ()>("again", 1));
    assert_eq!(client.exists("fault of node 3"), Ok(false));
    cluster.expect_match();
}

/// The names and lengths of collections. Those that are called `equal` stay right.
const FORMS: [(&str, usize); 3] = [("packed", 10), ("large", 600), ("equal", 600)];

#[test]
fn collections_with_a_wrong_element_are_named_and_replaced() {
    let mut cluster = Cluster::start_with(Setup::default().without_comparisons());
    lead(&cluster, 1);
    for (form, count) in FORMS {
        let names: String = (100..100 + count).map(|name| format!(" {name}")).collect();
        let pairs: String = (100..100 + count).map(|name| format!(" {name} {name}")).collect();
        for (command, kind, elements) in
            [("HSET", "hash", &pairs), ("RPUSH", "list", &names), ("SADD", "set", &names), ("ZADD", "sorted", &pairs)]
        {
            let reply = connect(&cluster, 1).ask(&format!("{command} {form}:{kind}{elements}"));
            assert_eq!(reply.integer(), Some(count as i64), "{reply:?}");
        }
    }
    let right = collections(&cluster, 1);

    cluster.settle();
    redis::cmd("SAVE").exec(&mut cluster.client(3)).expect("a checkpoint is written");
    cluster.stop(3);
    let checkpoint = newest_checkpoint(&cluster.dir(3)).expect("a checkpoint");
    alter_checkpoint(&checkpoint, spoil_collections).expect("a sound checkpoint");
    cluster.run(3);
    cluster.leader();
    cluster.settle();
    let (code, json) = cluster.verify(1);
    eventually("the state is replaced", || match cluster.verify(1) {
        (0, _) => Ok(()),
        (code, json) => Err(format!("exit status {code}: {json:#}")),
    });

    assert_eq!(code, 1, "verify sees the difference: {json:#}");
    let differences = json["differences"].as_array().expect("a list");
    assert!(differences.iter().all(|difference| difference["node"] == 3), "{json:#}");
    let mut named: Vec<&str> = differences.iter().filter_map(|difference| difference["key"].as_str()).collect();
    named.sort_unstable();
    let wrong = ["large", "packed"].map(|form| ["hash", "list", "set", "sorted"].map(|kind| format!("{form}:{kind}")));
    assert_eq!(named, wrong.concat(), "{json:#}");
    assert!(figure(&cluster, 3, "states_replaced") > 0);
    eventually("it serves clients again", || cluster.client(3).set::<_, _, ()>("again", 1));
    assert_eq!(collections(&cluster, 3), right);
}

fn connect(cluster: &Cluster, id: usize) -> Connection {
    Connection::open(&cluster.address(id)).expect("the node listens")
}

/// The elements of all collections, as a node serves them.
fn collections(cluster: &Cluster, id: usize) -> Vec<Reply> {
    let reads = FORMS.map(|(form, _)| {
        format!(
            "HGETALL {form}:hash; LRANGE {form}:list 0 -1; SMEMBERS {form}:set; ZRANGE {form}:sorted 0 -1 WITHSCORES"
        )
    });
    connect(cluster, id).ask_all(&several(&reads.join("; ")))
}

/// Changes one element of each packed and large collection. Lengths and versions stay as they are,
/// so only the elements show the fault.
fn spoil_collections(store: &mut Store) {
    store.set_level(Store::LEVEL_MAX);
    for form in ["packed", "large"] {
        let keys = ["hash", "list", "set", "sorted"].map(|kind| format!("{form}:{kind}"));
        let [hash, list, set, sorted] = keys.each_ref().map(String::as_bytes);
        let members = vec![(&b"105"[..], Score::ONE)];
        for (key, op) in [
            (hash, HashOp::Set { fields: vec![(b"105", b"999")], if_absent: false }.on(hash)),
            (list, ListOp::Replace { index: 5, value: b"999" }.on(list)),
            (set, SetOp::Remove { members: vec![b"105"] }.on(set)),
            (set, SetOp::Add { members: vec![b"999"] }.on(set)),
            (sorted, SortedSetOp::Add { members, condition: ScoreCondition::default() }.on(sorted)),
        ] {
            let version = store.get(key).expect("the checkpoint has it").version;
            let outcome = Store::apply(store, version.index, 0, &op.encode().expect("within limits"));
            assert!(!outcome.is_failure(), "{outcome:?}");
            let pair = store.get(key).expect("it has other elements");
            assert_eq!((pair.version, pair.is_packed()), (version, form == "packed"));
        }
    }
}

#[test]
fn without_a_majority_of_equal_states_none_is_replaced() {
    // After a comparison, the log would have the right hash, and tell which state is right.
    let mut cluster = with_data();
    // Without followers, the last one adds nothing to the log.
    let leader = cluster.leader();
    (1..=3).filter(|id| *id != leader).for_each(|id| cluster.kill(id));
    cluster.kill(leader);

    cluster.set_variable(COMPARE_INTERVAL_VARIABLE, "500");
    (1..=2).for_each(|id| run_wrong(&mut cluster, id));
    cluster.run(3);
    cluster.leader();
    eventually("the status says it", || {
        assert!(!(1..=3).any(|id| cluster.ask(id).is_some_and(|status| status["state_differs"] == true)));
        let written = cluster.client(1).incr::<_, _, u64>("count", 1);
        let output = run_kv_node(&["status", "--addr", &cluster.address(1)]);
        let status = String::from_utf8_lossy(&output.stdout).into_owned();
        if status.contains("no majority agrees") { Ok(()) } else { Err(format!("{written:?}: {status}")) }
    });

    let leader = cluster.ask(cluster.leader()).expect("it answers");
    assert_eq!(leader["states_undecided"], Value::Bool(true), "{leader:#}");
    for id in 1..=3 {
        let mut client = cluster.client(id);
        assert_eq!(client.exists(format!("fault of node {id}")), Ok(id != 3), "node {id} has its state");
        assert_eq!(figure(&cluster, id, "states_replaced"), 0);
    }
}

/// Flips a bit in every copy of these values in the log of a stopped node.
fn spoil_log(node: &Path, values: impl Iterator<Item = String>) {
    let values: Vec<String> = values.collect();
    for file in fs::read_dir(node.join("log")).expect("its log") {
        let path = file.expect("readable").path();
        let mut bytes = fs::read(&path).expect("readable");
        let is_value = |window: &[u8]| values.iter().any(|value| window.starts_with(value.as_bytes()));
        let found: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] == b'<' && is_value(&bytes[*at..])).collect();
        found.iter().for_each(|at| bytes[*at] ^= 1);
        fs::write(&path, bytes).expect("writable");
    }
}

/// The newest entries of a log are damaged, so that the node cannot know what it has acknowledged.
#[test]
fn a_log_that_was_given_up_is_removed_when_it_is_not_needed() {
    let mut cluster = Cluster::start_with(Setup::default().without_comparisons());
    let given_up = cluster.dir(3).join("log.given-up-1");

    // If the mark of a comparison followed the damaged entries, the log would be repaired instead.
    let mut client = cluster.client(cluster.leader());
    let value = |number| format!("<value-{number}>");
    (0..50).for_each(|key| client.set(format!("key {key}"), value(key)).expect("confirmed"));
    cluster.settle_on_disks();
    cluster.kill(3);
    spoil_log(&cluster.dir(3), (0..50).map(value));
    cluster.run(3);
    cluster.leader();
    assert!(given_up.exists(), "the damaged log is set aside");

    let mut client = cluster.client(3);
    eventually("the log is removed", || {
        client.incr::<_, _, u64>("count", 1).map_err(|error| error.to_string())?;
        redis::cmd("KV.MARK").exec(&mut client).map_err(|error| error.to_string())?;
        redis::cmd("SAVE").exec(&mut client).map_err(|error| error.to_string())?;
        if given_up.exists() { Err("it is there".to_owned()) } else { Ok(()) }
    });
    cluster.expect_match();
    let mut client = cluster.client(3);
    assert!(client.get::<_, String>("key 49").expect("readable").starts_with("<value-"));
}
