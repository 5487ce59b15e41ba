//! Redis as a replica of a node.

use super::keys::bytes;
use super::{Redis, Workload, connect, contents, run};
use crate::cluster::resp::{Connection, Reply, several};
use crate::cluster::{Cluster, Setup, eventually};

fn follow(redis: &Redis, cluster: &Cluster, id: usize) {
    run(&mut redis.connect(), &format!("REPLICAOF {}", cluster.address(id).replace(':', " ")));
}

#[track_caller]
fn await_replica(node: &mut Connection) {
    assert_eq!(node.ask("KV.WAITREDIS 1 30000").integer(), Some(1));
}

fn info(server: &mut Connection, name: &str) -> Option<String> {
    let text = server.ask("INFO everything").text().expect("a text");
    text.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.to_owned()))
}

/// A resync would hide a wrong command.
#[track_caller]
fn expect_one_sync(cluster: &Cluster, id: usize) {
    let log = cluster.log(id);
    assert_eq!(log.matches("sending the data to a Redis replica").count(), 1, "{log}");
}

fn lone_node_with_replica() -> (Cluster, Connection, Redis) {
    let (cluster, redis) = (Cluster::start_one(), Redis::start());
    let mut node = connect(&cluster, 1);
    follow(&redis, &cluster, 1);
    await_replica(&mut node);
    (cluster, node, redis)
}

#[test]
fn redis_follows_random_writes_through_a_failover() {
    let setup = Setup::default();
    let (mut cluster, [steady, moved]) = (Cluster::start_with(setup), [(); 2].map(|()| Redis::start()));
    let leader = cluster.leader();
    let [follower, third] = [1 + leader % 3, 1 + (leader + 1) % 3];
    let mut node = connect(&cluster, follower);
    let mut workload = Workload::new(connect(&cluster, follower), steady.has_field_ttls());
    workload.write(2);
    follow(&steady, &cluster, follower);
    follow(&moved, &cluster, leader);
    for round in 0..5 {
        workload.write(3);
        if round == 2 {
            cluster.kill(leader);
            cluster.leader();
            follow(&moved, &cluster, third);
            workload.write(1);
        }
        await_replica(&mut node);
        workload.expect_copy(&steady, &mut node);
    }
    workload.write_edges();
    for (redis, id) in [(&steady, follower), (&moved, third)] {
        await_replica(&mut connect(&cluster, id));
        run(&mut redis.connect(), "REPLICAOF NO ONE");
        workload.expect_copy(redis, &mut node);
        expect_one_sync(&cluster, id);
    }
}

#[test]
fn a_script_that_spans_entries_reaches_a_replica_in_one_piece() {
    let (cluster, mut node, redis) = lone_node_with_replica();
    let script = "for i = 1, 20 do redis.call('RPUSH', 'list', string.rep(i % 10, 1e6)) redis.call('INCR', 'n') end";
    assert!(!node.ask_all(&[vec![b"EVAL".to_vec(), script.into(), b"0".to_vec()]])[0].is_error());
    await_replica(&mut node);
    let requests = several("LLEN list; LINDEX list 7; GET n");
    assert!(redis.connect().ask_all(&requests) == node.ask_all(&requests));
    expect_one_sync(&cluster, 1);
}

#[test]
fn chance_time_and_limits_have_the_same_results_on_a_replica() {
    let (cluster, mut node, redis) = lone_node_with_replica();
    run(&mut node, "SADD s a b c d e f g h; SPOP s 3; XADD x * f v; INCRBYFLOAT n 0.1; INCRBYFLOAT n 0.2");
    run(&mut node, "RPUSH renewed old; PEXPIRE renewed 30; SET gone 1 PX 30; SELECT 4; SET gone 1 PX 30; SELECT 0");
    if redis.has_field_ttls() {
        run(&mut node, "HSET h a 1 b 2 c 3; HSET all a 1; HPEXPIRE h 30 FIELDS 2 a b; HPEXPIRE all 30 FIELDS 1 a");
    }
    run(&mut node, "SET last 1 PX 31");
    eventually(
        "the keys expire",
        || if node.ask("EXISTS last").integer() == Some(0) { Ok(()) } else { Err("not yet") },
    );
    run(&mut node, "RPUSH renewed new; HINCRBY h a 5");

    run(&mut node, "CONFIG SET maxmemory 1");
    let refused = node.ask_all(&several("SET refused 1; MULTI; DEL s; SET refused 1; EXEC"));
    assert!(refused[0].is_error(), "{refused:?}");
    run(&mut node, "SPOP s; CONFIG SET maxmemory 0; WATCH n; SET n 1; MULTI; SET aborted 1; EXEC");
    await_replica(&mut node);
    contents::expect_equal(&mut node, &mut redis.connect());
    // A replica hides what has expired, but counts it.
    let sizes = "DBSIZE; HLEN h; SELECT 4; DBSIZE";
    assert_eq!(run(&mut redis.connect(), sizes), run(&mut node, sizes));
    expect_one_sync(&cluster, 1);
}

#[test]
fn a_small_change_of_a_large_value_sends_few_bytes() {
    let (cluster, mut node, redis) = lone_node_with_replica();
    let many = |each: &str| (0..3000).map(|number| each.replace('#', &number.to_string())).collect::<String>();
    let [members, pairs] = [many(" member#"), many(" # member#")];
    run(&mut node, &format!("RPUSH l{members}; SADD s{members}; HSET h{pairs}; ZADD z{pairs}; XADD x 1-1{pairs}"));
    run(&mut node, "SETRANGE text 100000 x; XGROUP CREATE x g 0");
    let offset = |node: &mut Connection| {
        await_replica(node);
        info(&mut redis.connect(), "slave_repl_offset")
            .and_then(|offset| offset.parse::<u64>().ok())
            .expect("an offset")
    };
    let before = offset(&mut node);
    run(
        &mut node,
        "LPUSH l a; RPOP l; LSET l 9 b; LINSERT l AFTER b c; LREM l -1 c; LTRIM l 1 -1; LMOVE l l LEFT RIGHT",
    );
    run(
        &mut node,
        "SADD s a; SPOP s; HSET h a 1; HINCRBY h a 1; HDEL h 7; ZINCRBY z 1 a; ZPOPMIN z; ZREMRANGEBYSCORE z 5 2000",
    );
    run(&mut node, "XADD x * f v; XREADGROUP GROUP g c STREAMS x >; XACK x g 1-1; APPEND text y; SETBIT text 9 1");
    run(&mut node, "XGROUP CREATE empty g 0 MKSTREAM; XGROUP CREATECONSUMER empty g c");
    let payload = bytes(&node.ask("DUMP empty"));
    node.send(&[vec!["RESTORE".into(), "restored".into(), "0".into(), payload]]);
    assert!(!node.receive().is_error());
    run(&mut node, "EXPIRE l 900; RENAME s t; COPY h i; MOVE z 1; SWAPDB 0 2");
    let sent = offset(&mut node) - before;
    assert!(sent < 10_000, "{sent} bytes");
    contents::expect_equal(&mut node, &mut redis.connect());
    let line = info(&mut node, "redis_replica0").expect("it is listed");
    assert!(line.starts_with(&format!("ip=127.0.0.1,port={},state=online,", redis.port)), "{line}");
    expect_one_sync(&cluster, 1);
}

#[test]
fn transactions_and_scripts_arrive_as_transactions() {
    let (_cluster, mut node, redis) = lone_node_with_replica();
    let mut monitor = redis.connect();
    run(&mut monitor, "MONITOR");
    run(&mut node, "MULTI; SET a 1; GET a; INCR b; EXEC; EVAL redis.call('DEL','a')redis.call('LPUSH','l','x') 0");
    run(&mut node, "SET a 2 XX; PUBLISH news hello");
    let name =
        |line: Reply| line.text().and_then(|line| Some(line.split('"').nth(1)?.to_uppercase())).expect("a command");
    let names = std::iter::repeat_with(|| name(monitor.receive()));
    let names: Vec<String> =
        names.filter(|name| !["PING", "SELECT", "REPLCONF"].contains(&name.as_str())).take(9).collect();
    assert_eq!(names.join(" "), "MULTI SET SET EXEC MULTI DEL LPUSH EXEC PUBLISH");
}

#[test]
fn a_replica_needs_a_password_and_permissions_and_loses_its_link_with_them() {
    let (cluster, redis) = (Cluster::start_one(), Redis::start());
    let (mut node, mut replica) = (connect(&cluster, 1), redis.connect());
    run(
        &mut node,
        "SET k v; ACL SETUSER copy on >secret %R~* +psync +replconf +ping; ACL SETUSER reader on nopass +@read ~*",
    );
    let mut reader = connect(&cluster, 1);
    run(&mut node, "ACL SETUSER admin on nopass +@all ~*; AUTH admin any; ACL SETUSER default resetpass >other");
    let refusals = format!("{:?}", reader.ask_all(&several("AUTH reader any; SYNC; PSYNC ? -1")));
    assert_eq!(refusals.matches("-NOPERM").count(), 2, "{refusals}");
    let mut stranger = Connection::open(&cluster.address(1)).expect("the node listens");
    assert!(format!("{:?}", stranger.ask("SYNC")).starts_with("-NOAUTH"));
    assert!(node.ask_all(&several("MULTI; SYNC; EXEC"))[2].items()[0].is_error());
    assert_eq!(node.ask("KV.WAITREDIS 1 1").integer(), Some(0));

    run(&mut replica, "CONFIG SET masteruser copy masterauth secret");
    follow(&redis, &cluster, 1);
    await_replica(&mut node);
    assert_eq!(replica.ask("GET k").text().as_deref(), Some("v"));
    run(&mut node, "ACL SETUSER copy -psync");
    eventually("the link is down", || {
        let status = info(&mut replica, "master_link_status").expect("it is a replica");
        if status == "down" { Ok(()) } else { Err(status) }
    });
}
