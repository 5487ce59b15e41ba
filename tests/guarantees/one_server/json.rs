//! A large JSON document is a key like any other, on every node.

use super::{connect, last, start};
use crate::cluster::eventually;

#[test]
fn a_large_document_is_copied_watched_tracked_announced_and_evicted() {
    let cluster = start(&[]);
    let leader = cluster.leader();
    let [writer, watcher, cache, subscriber] =
        &mut [1, 2, 2, 2].map(|offset| connect(&cluster, (leader + offset - 1) % 3 + 1));
    let document = format!(r#"{{"n":1,"a":[{}1]}}"#, "0.5,".repeat(10_000));
    assert_eq!(last(writer, &format!("CONFIG SET notify-keyspace-events Kd; JSON.SET k $ {document}")), "+OK");
    subscriber.ask("SUBSCRIBE __keyspace@0__:k");

    let copies =
        "EXPIRE k 9000; COPY k copy; RENAME copy renamed; JSON.SET renamed $.a[7000] null; JSON.GET k $.a[7000]";
    assert_eq!(last(writer, copies), r#"$"[0.5]""#);
    assert_eq!(last(watcher, "SCAN 0 TYPE ReJSON-RL MATCH r*"), r#"*[$"0", *[$"renamed"]]"#);

    // These writes change nothing.
    watcher.ask("WATCH k");
    last(writer, "JSON.SET k $.n 5 NX; JSON.DEL k $..absent; JSON.TOGGLE k $.n");
    assert_eq!(last(watcher, "MULTI; JSON.ARRPOP k .a; JSON.ARRLEN k .a; EXEC"), r#"*[$"1", :10000]"#);
    watcher.ask("WATCH k");
    assert_eq!(last(cache, "HELLO 3; CLIENT TRACKING ON; JSON.GET k .n"), r#"$"1""#);
    last(writer, "JSON.NUMINCRBY k $..n 1");
    assert_eq!(last(watcher, "MULTI; JSON.SET k $.n 0; EXEC"), "*-1");
    assert_eq!(format!("{:?}", cache.receive()), r#">[$"invalidate", *[$"k"]]"#);
    last(writer, "EVAL redis.call('JSON.ARRAPPEND',KEYS[1],'$.a',1) 1 k");
    assert!(writer.ask("TTL k").integer() > Some(0));
    for event in ["json.arrpop", "json.numincrby", "json.arrappend"] {
        assert_eq!(subscriber.receive().items()[2].text().as_deref(), Some(event));
    }
    cluster.expect_match();

    assert!(last(writer, "PERSIST k; CONFIG SET maxmemory 120kb; JSON.ARRAPPEND k $.a 1").starts_with("-OOM"));
    assert_eq!(last(writer, "CONFIG SET maxmemory-policy volatile-lru"), "+OK");
    eventually("an eviction", || Some(last(writer, "KEYS *")).filter(|keys| keys == r#"*[$"k"]"#).ok_or("none"));
    assert_eq!(last(writer, "JSON.ARRAPPEND k .a 1"), ":10002");
    cluster.expect_match();
}
