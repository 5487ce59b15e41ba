//! Subscriptions, keyspace notifications and invalidations: a listener gets what it gets from
//! Redis.

use super::Redis;
use super::newer::{REDIS, start_server};
use crate::cluster::resp::{Connection, several};
use crate::cluster::{Cluster, eventually};

const SUBSCRIPTIONS: &str =
    "SUBSCRIBE a b a; PSUBSCRIBE a* ?; SSUBSCRIBE a s; PING; UNSUBSCRIBE b x; SUNSUBSCRIBE s; GET k";
const MESSAGES: &str = "PUBLISH a 1; PUBLISH ab 2; PUBLISH b 3; PUBLISH none 4; SPUBLISH a 5; SPUBLISH ab 6; \
    MULTI; SET k v; PUBLISH b 7; EXEC; EVAL redis.call('publish','ab','8')error('late') 0; \
    EVAL_RO return(redis.pcall('publish','ab','9')) 0; PUBSUB NUMSUB a b; PUBSUB SHARDNUMSUB a; PUBSUB NUMPAT; \
    PUBSUB CHANNELS a*; PUBSUB CHANNELS x*; PUBSUB SHARDCHANNELS; PUBSUB CHANNELS a b";

const CHANGES: &str = "CONFIG SET notify-keyspace-events EAK; \
    CONFIG GET notify-keyspace-events; CONFIG SET notify-keyspace-events EAKn; SET k 1; SET k 2 EX 900; SETNX k 3; INCR k; INCRBYFLOAT k 1; APPEND k 0; \
    SETRANGE k 0 7; SETBIT k 0 1; PERSIST k; EXPIRE k 900; COPY k c; RENAME c d; MOVE d 1; MSET a 1 b 2; DEL a a b none; \
    GETDEL k; RPUSH l a b c; LPUSH l d; LSET l 0 e; LINSERT l AFTER e f; LREM l 0 f; LTRIM l 0 2; LMOVE l m LEFT RIGHT; \
    RPOP l; LPOP l; HSET h a 1 b 2; HINCRBY h a 1; HEXPIRE h 900 FIELDS 1 a; HPERSIST h FIELDS 1 a; HDEL h a b; \
    SADD s a b; SADD s a; SUNIONSTORE t s; SMOVE s u a; SREM s b; ZADD z 1 a 2 b 3 c; ZINCRBY z 1 a; ZPOPMAX z; \
    ZINTERSTORE y 1 z; ZREMRANGEBYSCORE z 0 9; XADD x 1 f v; XADD x MAXLEN 1 2 f v; XGROUP CREATE x g 0; XDEL x 2; \
    XREADGROUP GROUP g c STREAMS x >; PFADD p a; PFADD p a; PFMERGE q p; RPUSH n 2 1; SORT n STORE o; SORT none STORE o; \
    GEOADD g 1 1 a 2 2 b; GEOSEARCHSTORE f g FROMLONLAT 1 1 BYRADIUS 1 km; GEOSEARCHSTORE f g FROMMEMBER b BYRADIUS 1 km; \
    GEORADIUS g 1 1 1 km STORE f; GEORADIUS g 9 9 1 km STORE f; BITOP NOT k p; RESTORE r 0 _; RESTORE r 900000 _ REPLACE; \
    RESTORE r 1 _ REPLACE ABSTTL; GETEX k EX 900; GETSET k 1; \
    MULTI; PFADD p b; SORT n STORE o; EXEC; EVAL redis.call('pfadd','p','c')redis.call('sort','n','store','o') 0; \
    MULTI; SET k v; DEL k; EXEC; EVAL redis.call('set','k','v')redis.call('del','k') 0; \
    CONFIG SET notify-keyspace-events El; SET k v; RPUSH l a; CONFIG SET notify-keyspace-events ";

/// Each way to replace a key, by a value of its type and of another.
const REPLACEMENTS: &str = "CONFIG SET notify-keyspace-events KAnoc; SET k 1; SET k 2 EX 900; SET k 3 NX; INCR k; APPEND k 0; \
    GETSET k 1; SET k 2 IFNE 5; MSET k 1 j 2 k 3; RPUSH l 2 1; SADD s a; ZADD z 1 a; GEOADD g 1 1 a; SUNIONSTORE k s; \
    SINTERSTORE k s; BITOP NOT k j; ZRANGESTORE k z 0 -1; ZUNIONSTORE k 1 z; SORT l STORE k; SORT l STORE k; \
    GEOSEARCHSTORE k g FROMMEMBER a BYRADIUS 1 km; RESTORE k 0 _ REPLACE; RESTORE k 0 _ REPLACE; COPY l k REPLACE; \
    COPY j k REPLACE; COPY j k DB 1; COPY l k DB 1 REPLACE; RENAME s k; RENAME k new; SET l 1; SET l 1 PXAT 1; \
    MULTI; SET z 1; SET z 2; EXEC; EVAL redis.call('set','g','1')redis.call('set','g','2') 0; \
    CONFIG SET notify-keyspace-events Ec; SET z 1; SET new 1; CONFIG SET notify-keyspace-events Eo; RPUSH l 1; SET l 1; \
    CONFIG SET notify-keyspace-events ";

/// Each change of fields, in a packed hash and in a large one.
const FIELD_CHANGES: &str = "CONFIG SET notify-keyspace-events KASTIV; HSET h a 1 bb 2 a 3; HSETNX h a 1; HSETNX h c 1; \
    HMSET h d 1 e 1; HINCRBY h a 1; HINCRBYFLOAT h a 1; HDEL h e x e; HEXPIRE h 900 FIELDS 4 a x bb a; \
    HEXPIRE h 900 FIELDS 2 a c NX; HPERSIST h FIELDS 3 a d a; HEXPIRE h 0 FIELDS 2 d x; HGETDEL h FIELDS 2 c x; \
    HSETEX h EX 900 FIELDS 3 m 1 n 1 m 2; HSETEX h KEEPTTL FIELDS 1 n 1; HSETEX h PXAT 1 FIELDS 2 m 1 o 1; \
    HGETEX h EX 900 FIELDS 3 a x a; HGETEX h PERSIST FIELDS 3 a x a; HGETEX h PXAT 1 FIELDS 2 a x; HDEL h bb n; \
    HSET two\nlines a\nb 1; HSET a|b  1; HDEL a|b ; SADD s a; SELECT 1; MULTI; HSET h a 1; HSET h b 1; EXEC; \
    EVAL redis.call('hset','h','c',1)redis.call('hdel','h','a') 0; CONFIG SET notify-keyspace-events gS; HSET h a 1; \
    CONFIG SET notify-keyspace-events hT; HSET h a 1; CONFIG SET notify-keyspace-events ";

/// What `DUMP` replies for a list with the element `a`.
const DUMPED: &[u8] =
    b"\x12\x01\x02\x0a\x0a\x00\x00\x00\x01\x00\x81\x61\x02\xff\x0c\x00\xc2\xcf\xd9\x35\x6e\xf4\x47\xdc";

const TRACKING: &str = "CLIENT CACHING YES; CLIENT TRACKING ON PREFIX a; CLIENT TRACKING ON BCAST OPTIN; \
    CLIENT TRACKING ON OPTIN OPTOUT; CLIENT TRACKING ON REDIRECT 99999; CLIENT TRACKINGINFO; CLIENT TRACKING ON OPTIN; \
    CLIENT TRACKING ON BCAST; CLIENT TRACKING ON OPTOUT; CLIENT CACHING NO; GET a; CLIENT CACHING YES; CLIENT TRACKINGINFO; \
    CLIENT CACHING YES; HGET b f; GET c; CLIENT CACHING YES; MULTI; GET d; GET e; EXEC; GET f; CLIENT GETREDIR";
const WRITES: &str = "SET a 1; HSET b f 1; HSET b f 2; SET c 1; SET d 1; SET e 1; SET f 1";

/// The replies of a listener and then of a writer, and all that the listener gets afterwards.
fn transcript([mut listener, mut writer]: [Connection; 2], hello: &str, listen: &str, write: &str) -> String {
    listener.ask_all(&several(&format!("FLUSHALL; {hello}")));
    let until_end = |listener: &mut Connection| {
        let replies = std::iter::repeat_with(|| format!("{:?}", listener.receive()));
        replies.take_while(|reply| !reply.contains("\"end\"")).collect::<Vec<_>>()
    };
    listener.send(&several(&format!("{listen}; SUBSCRIBE last; PING end")));
    let mut lines = until_end(&mut listener);
    let mut writes = several(write);
    for restore in writes.iter_mut().filter(|request| request[0] == b"RESTORE") {
        restore[3] = DUMPED.to_vec();
    }
    lines.extend(writer.ask_all(&writes).iter().map(|reply| format!("{reply:?}")));
    writer.ask("PUBLISH last end");
    lines.extend(until_end(&mut listener));
    // The other nodes have stopped counting it when this is confirmed.
    listener.send(&several("UNSUBSCRIBE; PUNSUBSCRIBE; SUNSUBSCRIBE; PING end"));
    until_end(&mut listener);
    // Redis keeps patterns in no order.
    lines.join("\n").replace("$\"a*\"", "pattern").replace("$\"?\"", "pattern")
}

#[test]
fn listeners_on_another_node_get_the_messages_of_redis() {
    let (redis, cluster) = (Redis::start(), Cluster::start());
    for (hello, listen, write) in [
        ("HELLO 2", SUBSCRIPTIONS, MESSAGES),
        ("HELLO 3", SUBSCRIPTIONS, MESSAGES),
        ("HELLO 2", "PSUBSCRIBE __key*", CHANGES),
        ("HELLO 3", TRACKING, WRITES),
        ("HELLO 3", "CLIENT TRACKING ON; MGET a c; EXISTS b", WRITES),
        ("HELLO 3", "CLIENT TRACKING ON; EVAL redis.call('get','a')redis.call('hget','b','f') 0", WRITES),
        ("HELLO 3", "MULTI; CLIENT TRACKING ON; EVAL redis.call('get','a') 0; EXEC", WRITES),
        ("HELLO 3", "CLIENT TRACKING ON; EVAL redis.call('get','a') 0; CLIENT TRACKING OFF", WRITES),
        ("HELLO 3", "CLIENT TRACKING ON; EVAL_RO redis.call('get','c') 1 d", WRITES),
        (
            "HELLO 3",
            "CLIENT TRACKING ON OPTOUT; GET a; CLIENT CACHING NO; GET c; CLIENT CACHING NO; PING; GET d",
            WRITES,
        ),
        ("HELLO 3", "CLIENT TRACKING ON BCAST PREFIX c PREFIX x; CLIENT TRACKING ON BCAST PREFIX cc", WRITES),
        ("HELLO 3", "CLIENT TRACKING ON BCAST PREFIX b: PREFIX a:", "MSET b:1 1 a:2 1 c:1 1 a:1 1 b:2 1 a:2 2"),
        ("HELLO 3", "CLIENT TRACKING ON BCAST", "MULTI; SET b 1; SET a 1; INCR b; EXEC"),
        ("HELLO 3", "CLIENT TRACKING ON BCAST", "EVAL redis.call('set','b',1)redis.call('set','a',1) 0"),
    ] {
        let expected = transcript([redis.connect(), redis.connect()], hello, listen, write);
        let nodes = [1, 2].map(|id| Connection::open(&cluster.front(id)).expect("the node listens"));
        let found = transcript(nodes, hello, listen, write);
        let difference = expected.lines().zip(found.lines()).enumerate().find(|(_, (a, b))| a != b);
        assert!(expected == found, "{listen}: {difference:?}\n--- Redis\n{expected}\n--- kv-node\n{found}");
    }
}

#[test]
fn listeners_get_the_notifications_of_redis_8() {
    let (redis, cluster) = (start_server(REDIS), Cluster::start());
    let connect = |id| Connection::open(&cluster.front(id)).expect("the node listens");
    for write in [REPLACEMENTS, FIELD_CHANGES] {
        let expected = transcript([redis.connect(), redis.connect()], "HELLO 2", "PSUBSCRIBE __*", write);
        let found = transcript([1, 2].map(connect), "HELLO 2", "PSUBSCRIBE __*", write);
        let difference = expected.lines().zip(found.lines()).enumerate().find(|(_, (a, b))| a != b);
        assert!(expected == found, "{difference:?}\n--- Redis\n{expected}\n--- kv-node\n{found}");
    }

    // One field expires from a hash that stays, and one takes its key along.
    for [mut listener, mut writer] in [[redis.connect(), redis.connect()], [1, 2].map(connect)] {
        listener.ask("SUBSCRIBE __subkeyevent@0__:hexpired");
        writer.ask_all(&several("CONFIG SET notify-keyspace-events hT; HSET e a 1 b 2"));
        for field in ["a", "b"] {
            writer.ask(&format!("HPEXPIRE e 100 FIELDS 1 {field}"));
            assert_eq!(listener.receive().items()[2].text(), Some(format!("1:e|1:{field}")));
        }
    }
}

#[test]
fn a_new_cluster_begins_with_classes_of_redis_8() {
    let mut node = Cluster::prepare_one();
    node.run_with(1, &["--notify-keyspace-events=oE"]);
    node.leader();
    let mut kv = Connection::open(&node.front(1)).expect("the node listens");
    eventually("the first value", || {
        kv.ask("CONFIG GET notify-keyspace-events").items()[1].text().filter(|text| text == "oE").ok_or("none")
    });
}
