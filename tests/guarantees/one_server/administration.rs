//! An operator finds out who did what, which keys are hot, and ends any client, through any node.

use std::process::Command;

use super::{connect, last, start};
use crate::cluster::resp::Connection;
use crate::cluster::shards::run_shards;
use crate::cluster::{Cluster, eventually, require};

#[test]
fn an_operator_can_use_any_node() {
    let mut cluster = start(&["--list-all-clients", "--client-output-buffer-limit=pubsub 1mb 0 0"]);
    let leader = cluster.leader();
    let [near, far] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    each_command_has_one_line(&cluster, near);
    each_command_has_one_line(&cluster, leader);
    hot_keys_are_found(&cluster, [near, far, leader]);
    every_read_is_a_use(&cluster, [near, far, leader]);
    the_limit_of_subscribers_can_be_raised(&cluster, near);
    clients_of_other_nodes_are_killed(&mut cluster, near, far);
}

#[test]
fn a_change_of_all_shards_has_one_line() {
    let mut shards = [(); 2].map(|()| Cluster::prepare_one());
    run_shards(&mut shards);
    let mut client = connect(&shards[0], 1);
    assert_eq!(last(&mut client, "CONFIG SET maxmemory 1gb; MULTI; FUNCTION FLUSH; EXEC"), "*[+OK]");

    let address = field(&mut client, "addr");
    let expected = [
        r#"database=0 via=request outcome=ok command=CONFIG SET "maxmemory" "1gb""#,
        "database=0 via=transaction outcome=ok command=FUNCTION FLUSH",
    ];
    assert_eq!(audit_lines(&shards[0], &[1], &format!("user=default client={address:?} ")), expected);
    assert_eq!(audit_lines(&shards[1], &[1], ""), [""; 0]);
}

/// A field of `CLIENT INFO`.
fn field(client: &mut Connection, name: &str) -> String {
    let line = client.ask("CLIENT INFO").text().expect("a line");
    line.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix('=')).expect("the field").to_owned()
}

/// The rest of the audit lines of these nodes that begin with `start`.
fn audit_lines(cluster: &Cluster, ids: &[usize], start: &str) -> Vec<String> {
    let start = format!("administrative command {start}");
    let mut lines = Vec::new();
    for id in ids {
        // The log keeps its order, so it has all earlier lines when it has this one.
        let mut marker = connect(cluster, *id);
        let mark = format!("client={:?}", field(&mut marker, "addr"));
        marker.ask("CLIENT UNPAUSE");
        let has_mark = |log: &String| log.lines().any(|line| line.contains(&mark) && line.ends_with("UNPAUSE"));
        let log = eventually("the mark", || Some(cluster.log(*id)).filter(has_mark).ok_or("none"));

        let others = log.lines().filter(|line| !line.ends_with("UNPAUSE"));
        lines.extend(others.filter_map(|line| Some(line.split_once(&start)?.1.to_owned())));
    }
    lines
}

fn each_command_has_one_line(cluster: &Cluster, id: usize) {
    let mut client = connect(cluster, id);
    let user = format!("ops{id}");
    last(&mut client, &format!("ACL SETUSER {user} on >s3cret ~* +@all -save; AUTH {user} s3cret"));
    for requests in [
        "SET a 1; GET a; CONFIG GET save; KV.STATUS; SAVE; MULTI; FLUSHALL; DISCARD",
        "CONFIG SET maxmemory 1gb; ACL SETUSER other >s3cret +get; ACL SETUSER other s3cret",
        "MULTI; SELECT 2; FLUSHDB; SWAPDB 0 99; EXEC",
        "MULTI; FUNCTION FLUSH; EVAL return(redis.call('swapdb',3,4)) 0; EXEC",
        "WATCH a; SET a 2; MULTI; FLUSHALL SYNC; EXEC",
    ] {
        last(&mut client, requests);
    }
    client.call(&["EVAL", "redis.call('select', 5) redis.call('flushdb')", "0"]);
    client.call(&["FT.DROPINDEX", "a\"\nb"]);

    let address = field(&mut client, "addr");
    let mut lines = audit_lines(cluster, &[1, 2, 3], &format!("user={user} "));
    let mut expected = [
        r#"database=0 via=request outcome=ok command=CONFIG SET "maxmemory" "1gb""#,
        r#"database=0 via=request outcome=ok command=ACL SETUSER "other" "(redacted)" "+get""#,
        r#"database=0 via=request outcome=error command=ACL SETUSER "(redacted)" "(redacted)""#,
        "database=2 via=transaction outcome=ok command=FLUSHDB",
        r#"database=2 via=transaction outcome=error command=SWAPDB "0" "99""#,
        "database=2 via=transaction outcome=ok command=FUNCTION FLUSH",
        r#"database=2 via=script outcome=ok command=SWAPDB "3" "4""#,
        r#"database=2 via=transaction outcome=aborted command=FLUSHALL "SYNC""#,
        "database=5 via=script outcome=ok command=FLUSHDB",
        r#"database=2 via=request outcome=error command=FT.DROPINDEX "a\"\nb""#,
    ]
    .map(|line| format!("client={address:?} {line}"));
    lines.sort();
    expected.sort();
    assert_eq!(lines, expected);
    assert!((1..=3).all(|id| !cluster.log(id).contains("s3cret")));
}

fn hot_keys_are_found(cluster: &Cluster, [near, far, leader]: [usize; 3]) {
    require(&["redis-cli"]);
    let mut client = connect(cluster, near);
    let unselected = last(&mut client, "MSET hot 1 cold 1; OBJECT FREQ hot");
    assert!(unselected.contains("An LFU maxmemory policy is not selected"), "{unselected}");
    last(&mut client, "CONFIG SET maxmemory 0 maxmemory-policy allkeys-lfu");

    let mut reader = connect(cluster, far);
    eventually("the uses on another node count", || {
        last(&mut reader, &["GET hot"; 100].join("; "));
        client.ask("OBJECT FREQ hot").integer().filter(|counter| *counter > 8).ok_or("too few")
    });
    let in_transaction = "MULTI; SET other 1; OBJECT FREQ cold; OBJECT FREQ missing; EXEC";
    for id in [near, leader] {
        let mut client = connect(cluster, id);
        assert_eq!(last(&mut client, in_transaction), "*[+OK, :5, $-1]");
        assert_eq!(last(&mut client, "EVAL return(redis.call('object','freq','cold')) 0"), ":5");

        let output =
            Command::new("redis-cli").args(["-u", &format!("redis://{}", cluster.address(id)), "--hotkeys"]).output();
        let output = output.expect("redis-cli runs");
        let shown = String::from_utf8_lossy(&output.stdout);
        let hottest = shown.lines().find(|line| line.starts_with("hot key found"));
        assert!(output.status.success() && hottest.is_some_and(|line| line.ends_with("\"hot\"")), "{output:?}");
    }
}

/// Runs under an LFU policy.
fn every_read_is_a_use(cluster: &Cluster, [near, far, _]: [usize; 3]) {
    let mut client = connect(cluster, near);
    let strings = "MSET dumped 1 get:1 1 weight:1 1 stored:1 1 queued:1 1 scripted:1 1 untouched:1 1 asked 1";
    last(&mut client, &format!("{strings}; HSET hash:1 f 1; RPUSH sorted 1; RPUSH list 1"));
    let reads = "DUMP dumped; SORT_RO sorted BY weight:* GET get:* GET hash:*->f; SORT list GET stored:* STORE to; \
        MULTI; SORT list GET queued:*; EXEC; EVAL redis.call('sort','list','get','scripted:*') 0; \
        EXISTS asked; TYPE asked; TTL asked; OBJECT ENCODING asked; MEMORY USAGE asked; WATCH asked; UNWATCH";

    let mut reader = connect(cluster, far);
    for key in ["dumped", "sorted", "weight:1", "get:1", "hash:1", "stored:1", "queued:1", "scripted:1"] {
        eventually(&format!("the uses of {key}"), || {
            last(&mut reader, "CLIENT NO-TOUCH ON; SORT_RO list GET untouched:*; CLIENT NO-TOUCH OFF");
            last(&mut reader, &[reads; 3].join("; "));
            client.ask(&format!("OBJECT FREQ {key}")).integer().filter(|counter| *counter > 6).ok_or("too few")
        });
    }
    for key in ["untouched:1", "asked"] {
        assert_eq!(last(&mut client, &format!("OBJECT FREQ {key}")), ":5", "{key}");
    }
}

fn the_limit_of_subscribers_can_be_raised(cluster: &Cluster, id: usize) {
    const SETTING: &str = "client-output-buffer-limit";
    let mut admin = connect(cluster, id);
    let message = "x".repeat(2 << 20);
    let subscribe_and_publish = |admin: &mut Connection| {
        let mut subscriber = connect(cluster, id);
        subscriber.ask("SUBSCRIBE large");
        admin.call(&["PUBLISH", "large", &message]);
        subscriber
    };
    assert_eq!(subscribe_and_publish(&mut admin).await_end(), 0, "the option has set the limit");

    assert!(admin.call(&["CONFIG", "SET", SETTING, "pubsub 64mb 0 0 replica 1 0 0"]).is_error());
    assert!(!admin.call(&["CONFIG", "SET", SETTING, "pubsub 64mb 8mb 60"]).is_error());
    let shown = admin.call(&["CONFIG", "GET", SETTING]).items()[1].text();
    assert_eq!(shown.as_deref(), Some("normal 0 0 0 slave 268435456 0 0 pubsub 67108864 8388608 60"));
    assert_eq!(subscribe_and_publish(&mut admin).receive().items()[2].text().as_ref(), Some(&message));
}

fn clients_of_other_nodes_are_killed(cluster: &mut Cluster, near: usize, far: usize) {
    let mut admin = connect(cluster, near);
    for (filter, name, reply) in [("ID ", "id", ":1"), ("ADDR ", "addr", ":1"), ("", "addr", "+OK")] {
        let mut victim = connect(cluster, far);
        let value = field(&mut victim, name);
        assert_eq!(last(&mut admin, &format!("CLIENT KILL {name} {value} TYPE pubsub")), ":0");
        assert_eq!(last(&mut admin, &format!("CLIENT KILL {filter}{value}")), reply);
        assert_eq!(victim.await_end(), 0);
    }
    assert_eq!(last(&mut admin, "CLIENT KILL 127.0.0.1:1"), "-ERR No such client");

    let mut spared = connect(cluster, far);
    last(&mut admin, "CLIENT KILL TYPE normal");
    let id = field(&mut spared, "id");

    let mut victim = connect(cluster, 6 - near - far);
    let address = field(&mut victim, "addr");
    cluster.kill(far);
    let refusal = last(&mut admin, &format!("CLIENT KILL ID {id}"));
    assert!(refusal.starts_with(&format!("-ERR node {far} may have the client, but does not answer")), "{refusal}");
    assert_eq!(last(&mut admin, &format!("CLIENT KILL {address}")), "+OK");
}
