//! The log grows by what clients write, and not by what they read: on the leader, on a follower and
//! behind the proxy.

use kv_repl::Role;
use kv_repl::types::Entry;
use kv_repl::unstable::ReplicaExt;
use kv_store::Index;

use super::world::{Connection, World, connect, until};
use crate::replication::backend::Backend;

/// The values of large replies consist of the first text, and those of small ones of the second.
const LARGE: &str = "LARGE";
const SMALL: &str = "small";

const SMALL_READ: &str = "GET small";
const LARGE_READS: &[&str] = &[
    "GET page",
    "GET medium",
    "GETRANGE page 0 2999",
    "MGET part part part part part part absent",
    "LRANGE elements 0 -1",
    "HGETALL hash",
    "MULTI; GET part; GET page; EXEC",
    "MULTI; GET part; GET part; GET part; GET part; GET part; GET part; EXEC",
    "MULTI; KEYS absent; GET page; EXEC",
    "EVAL_RO \"return redis.call('get', 'page')\" 0",
    "EVAL_RO \"return redis.error_reply(redis.call('get', 'medium'))\" 0",
    "EVAL \"#!lua flags=no-writes\\nreturn redis.call('lrange', 'elements', 0, -1)\" 0",
];
const OTHERS: &[&str] = &[
    "INCR n",
    "EVAL \"return redis.call('incr', 'n')\" 0",
    "EVAL \"return redis.call('incrby', 'n', 2)\" 0",
    "MULTI; INCR n; GET n; EXEC",
    "SETNX n 0",
    "GET n",
    "LLEN page",
    SMALL_READ,
];
/// Behind a proxy, their replies are in receipts if they travel with a script.
const WRITES_THAT_READ: &[&str] = &["GETEX page EX 1000", "MULTI; INCR n; GET page; LRANGE elements 0 -1; EXEC"];

/// The most that a request adds beside a small value, and the most of these values in a receipt.
const REQUEST_BYTES_MAX: usize = 250;
const RECEIPT_BYTES_MAX: usize = 8 << 10;

fn random_pipeline(random: &mut fastrand::Rng, is_direct: bool) -> String {
    let requests = (0..random.usize(2..24)).map(|_| match random.u8(..20) {
        0 => [SMALL_READ; 40].join("; "),
        1 | 2 if is_direct => random.choice(WRITES_THAT_READ).unwrap().to_string(),
        3..9 => random.choice(LARGE_READS).unwrap().to_string(),
        _ => random.choice(OTHERS).unwrap().to_string(),
    });
    requests.collect::<Vec<_>>().join("; ")
}

/// Returns the replies to a pipeline, and the entries that it has added to the log.
async fn run(world: &World, client: &mut Connection, pipeline: &str) -> (String, Vec<String>) {
    let replica = world.cluster.nodes[0].backend.replica().expect("it has a log");
    let applied = async || -> Index {
        Backend::barrier(replica).await.expect("it has a quorum");
        replica.summary().applied
    };

    client.ask("SET n 0").await;
    let before = applied().await;
    let replies = client.ask(pipeline).await;
    let count = applied().await.since(before) as usize;

    let entries = || replica.applied_entries(before.next(), usize::MAX).expect("the log has them");
    until(|| entries().len() >= count).await;
    let as_text = |entry: &Entry| entry.frame().iter().map(|byte| char::from(byte & 0x7f)).collect();
    (replies, entries().iter().map(as_text).collect())
}

#[tokio::test]
async fn random_pipelines_log_no_large_reply_to_a_read_on_any_route() {
    let world = World::start().await;
    let small = SMALL.repeat(80);
    let connect_to = |role| {
        let node = world.cluster.nodes.iter().find(|node| node.backend.role() == role);
        Connection(connect(node.expect("a node has the role")))
    };
    let mut reference = connect_to(Role::Leader);
    let mut routes =
        [("leader", connect_to(Role::Leader)), ("follower", connect_to(Role::Follower)), ("proxy", world.proxied())];
    for (key, count) in [("page", 4000), ("medium", 110), ("part", 20)] {
        assert_eq!(reference.ask(&format!("SET {key} {}", LARGE.repeat(count))).await, "+OK");
    }
    let elements = [LARGE; 100].join(" ");
    let fields = format!("a {} b 1", LARGE.repeat(200));
    reference.ask(&format!("SET small {small}; RPUSH elements {elements}; HSET hash {fields}")).await;

    for seed in 0..40 {
        let is_direct = seed % 4 == 0;
        let pipeline = random_pipeline(&mut fastrand::Rng::with_seed(seed), is_direct);
        let bytes_max =
            pipeline.split("; ").count() * REQUEST_BYTES_MAX + pipeline.matches(SMALL_READ).count() * small.len();
        let (expected, _) = run(&world, &mut reference, &pipeline).await;

        for (route, client) in routes.iter_mut().filter(|(route, _)| !is_direct || *route != "proxy") {
            let (replies, entries) = run(&world, client, &pipeline).await;
            let case = format!("seed {seed} on the {route}: {pipeline}");
            assert!(replies == expected, "other replies, {case}");
            for entry in &entries {
                assert!(!entry.contains(LARGE), "a large reply is in the log, {case}");
                assert!(entry.matches(SMALL).count() * SMALL.len() <= RECEIPT_BYTES_MAX, "many small replies, {case}");
            }
            let bytes: usize = entries.iter().map(String::len).sum();
            assert!(bytes <= bytes_max, "{bytes} bytes of at most {bytes_max}, {case}");
        }
    }
    world.stop().await;
}
