//! Eviction: by every policy, for clients of any node, and through a failover.

use std::thread::sleep;
use std::time::Duration;

use super::{connect, last, start};
use crate::cluster::resp::{Connection, several};
use crate::cluster::{Cluster, eventually};

const LIMIT_BYTES: u64 = 200_000;
/// About 350 keys with such a value fit.
const VALUE_BYTES: usize = 500;
/// How often a node looks at the policy, and how often it sends the uses of keys to the leader.
const POLICY_INTERVAL: Duration = Duration::from_millis(100);
const USES_INTERVAL: Duration = Duration::from_millis(10);

fn info(client: &mut Connection, field: &str) -> u64 {
    let text = client.ask("INFO").text().expect("a text");
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.and_then(|value| value.parse().ok()).expect("INFO has the field")
}

fn await_limit(client: &mut Connection) {
    eventually("the limit", || {
        client.ask("DBSIZE");
        Some(info(client, "used_memory_dataset")).filter(|bytes| *bytes <= LIMIT_BYTES).ok_or("it is exceeded")
    });
}

/// Sends a request for each number in one pipeline. None may fail.
fn each(client: &mut Connection, numbers: std::ops::Range<usize>, request: &str) {
    let request = request.replace("VALUE", &"v".repeat(VALUE_BYTES));
    let requests: Vec<_> = numbers.map(|number| request.replace('#', &number.to_string())).collect();
    let requests = several(&requests.join("; "));
    client.send(&requests);
    for _ in requests {
        let reply = client.receive();
        assert!(!reply.is_error(), "{reply:?}");
    }
}

fn count(client: &mut Connection, pattern: &str) -> usize {
    client.ask(&format!("KEYS {pattern}")).items().len()
}

fn begin(client: &mut Connection, policy: &str) {
    assert_eq!(last(client, &format!("FLUSHALL; CONFIG SET maxmemory {LIMIT_BYTES} maxmemory-policy {policy}")), "+OK");
}

#[test]
fn every_policy_keeps_the_limit_on_all_nodes() {
    let mut cluster = start(&[]);
    let follower = cluster.leader() % 3 + 1;
    let client = &mut connect(&cluster, follower);
    assert!(last(client, "CONFIG SET maxmemory-policy lru").contains("volatile-lru, volatile-lfu"));
    ["allkeys-lru", "allkeys-lfu"].iter().for_each(|policy| keys_that_are_read_stay(client, policy));
    for policy in ["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"] {
        keys_without_a_ttl_stay(client, policy);
    }
    all_kinds_of_writes_go_on_through_a_failover(&mut cluster, follower);
}

/// They are the oldest writes, so only their reads on the follower can save them.
///
/// No reply shows that the leader has heard of a read. So each round lets the follower's timer
/// expire, and the keys have room for six rounds. A slow machine only adds time.
fn keys_that_are_read_stay(client: &mut Connection, policy: &str) {
    begin(client, policy);
    each(client, 0..20, "SET hot:# VALUE");
    sleep(POLICY_INTERVAL);

    for round in 0..16 {
        each(client, 0..20, "GET hot:#; GET hot:#");
        sleep(USES_INTERVAL);
        each(client, round * 50..(round + 1) * 50, "SET cold:# VALUE");
        await_limit(client);
    }

    assert!(count(client, "*") > 300, "no more than needed is evicted");
    let left = count(client, "hot:*");
    assert!(left >= 18, "{policy} has kept {left}");
}

fn keys_without_a_ttl_stay(client: &mut Connection, policy: &str) {
    begin(client, policy);
    each(client, 0..100, "SET keep:# VALUE; SET late:# VALUE EX 9000");
    each(client, 0..300, "SET soon:# VALUE EX 900");
    await_limit(client);
    assert_eq!(count(client, "keep:*"), 100, "{policy}");
    assert!(policy != "volatile-ttl" || count(client, "late:*") == 100);

    client.ask(&format!("SET large {}", "v".repeat(LIMIT_BYTES as usize)));
    eventually("a refusal", || {
        Some(last(client, "APPEND more v")).filter(|reply| reply.starts_with("-OOM")).ok_or(policy)
    });
    assert_eq!((count(client, "keep:*"), count(client, "late:*")), (100, 0), "{policy}");
}

fn all_kinds_of_writes_go_on_through_a_failover(cluster: &mut Cluster, follower: usize) {
    let [client, listener] = &mut [(); 2].map(|()| connect(cluster, follower));
    begin(client, "allkeys-random");
    assert_eq!(last(client, "CONFIG SET notify-keyspace-events Ee; SELECT 3"), "+OK");
    listener.ask("SUBSCRIBE __keyevent@3__:evicted");
    let leader = cluster.leader();
    assert_ne!(leader, follower);
    let evicted_count = info(client, "evicted_keys");
    let writes = "RPUSH list:# VALUE; MULTI; HSET hash:# f VALUE; EXEC; EVAL return(redis.call('set',KEYS[1],ARGV[1])) 1 s:# VALUE";
    each(client, 0..200, writes);
    assert_eq!(listener.receive().items()[1].text().expect("a channel"), "__keyevent@3__:evicted");
    cluster.kill(leader);
    each(client, 200..400, writes);
    await_limit(client);
    assert_eq!(info(client, "evicted_keys") - evicted_count + count(client, "*") as u64, 1200);
    cluster.run(leader);
    cluster.settle();
    cluster.expect_match();
}
