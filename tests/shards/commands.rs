//! Which node serves a request, and the errors of Redis Cluster.

use super::{KEYS, Sharded, shown};
use crate::cluster::resp::words;

#[test]
fn a_request_is_served_by_the_shard_of_its_slot_only() {
    let cluster = Sharded::start(&[1, 1, 1]);
    for (owner, key) in KEYS.into_iter().enumerate() {
        let slot = cluster.ask(0, 0, &format!("CLUSTER KEYSLOT {key}"));
        let moved = format!("-MOVED {} {}", &slot[1..], cluster.address(owner, 0));
        for request in ["SET K 1", "GET K", "BLPOP {K}list 0.01", "WATCH K", "SPUBLISH K x", "EVAL return(1) 1 K"] {
            let request = request.replace(" K", &format!(" {key}")).replace("{K}", &format!("{{{key}}}"));
            for shard in 0..3 {
                let reply = cluster.ask(shard, 0, &request);
                assert!(if shard == owner { !reply.starts_with('-') } else { reply == moved }, "{request}: {reply}");
            }
        }
    }
    // `b` and `f` are in two slots of the first shard.
    let table = [
        ("MSET {b}1 x {b}2 y", "+OK"),
        ("MSET b x f y", "-CROSSSLOT "),
        ("RENAME b a", "-CROSSSLOT "),
        ("SSUBSCRIBE b f", "-CROSSSLOT "),
        ("SSUBSCRIBE a", "-MOVED "),
        ("XREAD STREAMS {b}s f 0 0", "-CROSSSLOT "),
        ("SORT {b}list STORE f", "-CROSSSLOT "),
        ("SORT {b}list BY {b}w* GET # GET {b}v* STORE {b}*", ":0"),
        ("SORT {b}list LIMIT 0 1 BY w*", "-ERR BY option of SORT denied"),
        ("SORT_RO {b}list GET *{b}", "-ERR GET option of SORT denied"),
        ("EVAL return(redis.call('incr','{b}n')) 1 b", ":1"),
        ("EVAL return(redis.call('set','a',2)) 1 b", "-ERR Script attempted to access a non local key"),
        ("EVAL return(redis.call('mget','b','f')) 0", "-ERR Script attempted to access keys that do not hash"),
        ("SELECT 1", "-ERR "),
        ("COPY b {b}copy DB 1", "-ERR "),
        ("DBSIZE", ":4"),
        ("FLUSHALL", "+OK"),
        ("SET b 1", "+OK"),
    ];
    for (request, start) in table {
        let reply = cluster.ask(0, 0, request);
        assert!(reply.starts_with(start), "{request}: {reply}");
    }
    assert_eq!((cluster.ask(2, 0, "GET a"), cluster.ask(2, 0, "DBSIZE")), ("1".to_owned(), ":1".to_owned()));
    assert!(cluster.ask(0, 0, "INFO cluster").contains("cluster_enabled:1"));
}

#[test]
fn a_transaction_has_one_slot_and_a_pipeline_any() {
    let cluster = Sharded::start(&[1, 1]);
    let mut client = cluster.connect(0, 0);
    let mut run = |requests: &[&str]| requests.iter().map(|request| shown(&mut client, request)).last().expect("some");
    assert!(!run(&["MULTI", "SET b 1", "INCR {b}n", "EVAL return(1) 1 b", "EXEC"]).starts_with('-'));
    assert!(run(&["MULTI", "SET b 2", "SET f 2", "EXEC"]).starts_with("-CROSSSLOT "));
    assert!(run(&["MULTI", "SET b 3", "SET a 3", "EXEC"]).starts_with("-EXECABORT "));
    assert!(run(&["WATCH b f", "MULTI", "SET b 4", "EXEC"]).starts_with("-EXECABORT "));
    assert_eq!((run(&["GET b"]), run(&["EXISTS f"])), ("1".to_owned(), ":0".to_owned()));

    let replies = client.ask_all(&["INCR b", "INCR a", "INCR f"].map(words));
    assert_eq!(replies.iter().map(|reply| reply.integer()).collect::<Vec<_>>(), [Some(2), None, Some(1)]);
}

#[test]
fn a_message_reaches_the_subscribers_of_all_shards_once() {
    let cluster = Sharded::start(&[1, 1, 1]);
    let mut subscribers = [0, 1, 2].map(|shard| cluster.connect(shard, 0));
    subscribers.iter_mut().for_each(|subscriber| assert!(!subscriber.ask("PSUBSCRIBE *").is_error()));
    let requests = ["PUBLISH news plain", "EVAL return(redis.call('publish','news','script')) 0", "PUBLISH news last"];
    for (shard, (request, text)) in requests.into_iter().zip(["plain", "script", "last"]).enumerate() {
        cluster.ask(shard, 0, &format!("SPUBLISH {} sharded", KEYS[shard]));
        cluster.ask(shard, 0, request);
        for subscriber in &mut subscribers {
            assert_eq!(subscriber.receive().items()[3].text().as_deref(), Some(text));
        }
    }
}
