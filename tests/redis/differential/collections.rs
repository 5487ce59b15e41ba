//! The forms of requests on collections, and the words in them.
//!
//! `hk`, `lk`, `sk`, `zk` and `tk` are keys that mostly have the right type, and `k` is any key.
//! Scores and weights are exact in binary notation, so that the order of additions does not matter.

use fastrand::Rng;

use crate::cluster::resp::{Connection, Reply, Request, words};

pub(crate) const FORMS: &[&str] = &[
    "HSET|HMSET hk e v ?e=e",
    "HSET hk fields",
    "HSETNX hk e v",
    "HDEL hk e ?e|members",
    "HINCRBY hk e int|index",
    "HINCRBYFLOAT hk number sum",
    "HINCRBYFLOAT hk text sum|x|inf|nan",
    "HSET hk text word",
    "HGET|HEXISTS|HSTRLEN hk e",
    "HMGET hk e ?e ?e",
    "HLEN|HGETALL|HKEYS|HVALS hk",
    "HRANDFIELD hk ?index|index=WITHVALUES",
    "HSCAN hk 0 COUNT 100000 ?MATCH=pattern",
    "HSCAN|SSCAN|ZSCAN k x|0=COUNT=0|0=COUNT=x|0=MATCH|0=TYPE=set",
    "HEXPIRE hk soon|soon|int ?NX|XX|GT|LT FIELDS 1=e|2=e=e|count=e",
    "HPEXPIRE hk soonms|soonms|int ?NX|XX|GT|LT FIELDS 3 e e e",
    "HEXPIREAT hk at ?NX|XX|GT|LT FIELDS 2 e e",
    "HPEXPIREAT hk atms ?NX|XX|GT|LT FIELDS 2 e e",
    "HPERSIST|HTTL|HPTTL|HEXPIRETIME|HPEXPIRETIME hk FIELDS 3=e=e=e|3=a=b=c|count=e",
    "SORT|SORT_RO lk|sk|zk ALPHA ?DESC|ASC ?LIMIT=index=index ?GET=#|GET=*=GET=h1->a|GET=h*->a=GET=#",
    "SORT|SORT_RO lk|zk ?BY=nosort|BY=h*->a|BY=* ?DESC ?LIMIT=count=index",
    "SORT lk|sk|zk ALPHA|ALPHA|BY=nosort ?DESC ?GET=#=GET=* STORE lk",
    "LPUSH|RPUSH|LPUSHX|RPUSHX lk e ?e ?e|members",
    "LPOP|RPOP lk ?count",
    "LMPOP 1=lk|2=lk=lk|count=lk LEFT|RIGHT ?COUNT=count",
    "LMOVE lk lk LEFT|RIGHT LEFT|RIGHT",
    "RPOPLPUSH lk lk",
    "LSET lk index e",
    "LINSERT lk BEFORE|AFTER e e",
    "LREM lk index e",
    "LTRIM|LRANGE lk index index",
    "LLEN lk",
    "LINDEX lk index",
    "LPOS lk e ?RANK=index ?COUNT=count ?MAXLEN=count",
    "BLPOP|BRPOP lk ?lk timeout",
    "BLMPOP timeout 1=lk|2=lk=lk|0=lk LEFT|RIGHT ?COUNT=count",
    "BLMOVE lk lk LEFT|RIGHT LEFT|RIGHT timeout",
    "BRPOPLPUSH lk lk timeout",
    "SADD|SREM sk e ?e ?e|members",
    // Both servers must take the same members: none, all, or the only one.
    "SPOP sk 0|100000|-1|x|1=1",
    "SADD single only",
    "SPOP single ?1",
    "SMOVE sk sk e",
    "SCARD|SMEMBERS sk",
    "SISMEMBER sk e",
    "SMISMEMBER sk e ?e ?e",
    "SRANDMEMBER sk ?index",
    "SSCAN sk 0 COUNT 100000 ?MATCH=pattern",
    "SUNION|SINTER|SDIFF sk ?sk ?sk",
    "SUNIONSTORE|SINTERSTORE|SDIFFSTORE sk sk ?sk ?sk",
    "SINTERCARD 1=sk|2=sk=sk|count=sk ?LIMIT=count",
    "ZADD zk ?NX|XX ?GT|LT|XX ?CH ?INCR score e ?score=e",
    "ZADD zk ?GT|LT|NX|XX ?CH scored",
    "ZINCRBY zk score e",
    "ZREM zk e ?e|members",
    "ZPOPMIN|ZPOPMAX zk ?count",
    "ZMPOP 1=zk|2=zk=zk|count=zk MIN|MAX ?COUNT=count",
    "BZPOPMIN|BZPOPMAX zk ?zk timeout",
    "BZMPOP timeout 1=zk|2=zk=zk|0=zk MIN|MAX ?COUNT=count",
    "ZCARD zk",
    "ZSCORE zk e",
    "ZMSCORE zk e ?e ?e",
    "ZRANK|ZREVRANK zk e ?WITHSCORE",
    "ZRANDMEMBER zk ?index|index=WITHSCORES",
    "ZSCAN zk 0 COUNT 100000 ?MATCH=pattern",
    "ZRANGE|ZREVRANGE zk index index ?WITHSCORES",
    "ZRANGE zk index index ?REV ?LIMIT=index=-1|LIMIT=0=1 ?WITHSCORES",
    "ZRANGE zk bound bound BYSCORE ?REV ?LIMIT=index=index ?WITHSCORES",
    "ZRANGEBYSCORE|ZREVRANGEBYSCORE zk bound bound ?WITHSCORES ?LIMIT=index=index",
    "ZRANGESTORE zk zk index index ?REV",
    "ZRANGESTORE zk zk bound bound BYSCORE ?REV ?LIMIT=index=index",
    "ZCOUNT|ZREMRANGEBYSCORE zk bound bound",
    "ZREMRANGEBYRANK zk index index",
    "ZUNION|ZINTER 2 zk zk|sk ?WEIGHTS=weight=weight ?AGGREGATE=SUM|AGGREGATE=MIN|AGGREGATE=MAX ?WITHSCORES",
    "ZUNION|ZINTER|ZDIFF 1=zk|2=zk=zk|3=sk=zk=zk|count=zk ?WITHSCORES",
    "ZUNIONSTORE|ZINTERSTORE zk 2 zk|sk zk ?WEIGHTS=weight=weight ?AGGREGATE=SUM|AGGREGATE=MIN|AGGREGATE=MAX",
    "ZUNIONSTORE|ZINTERSTORE|ZDIFFSTORE zk 1=zk|2=zk=zk|3=zk=zk=sk|count=zk",
    "ZINTERCARD 1=zk|2=zk=zk|2=sk=zk|count=zk ?LIMIT=count",
    // Ranges of names are defined only if all scores are equal, or rise with the names.
    "ZADD rising 1 a 2 b 3 c 3 d 4 e 5 m5",
    "ZADD names 0 e 0 e 0 e ?zeros",
    "ZRANGE xk name name BYLEX ?REV ?LIMIT=index=index",
    "ZRANGEBYLEX|ZREVRANGEBYLEX xk name name ?LIMIT=index=index|WITHSCORES",
    "ZRANGESTORE zk xk name name BYLEX ?REV ?LIMIT=index=index",
    "ZLEXCOUNT|ZREMRANGEBYLEX xk name name",
    // How scores are read and written.
    "ZADD reals ?INCR real e",
    "ZRANGE reals 0 -1 WITHSCORES",
    "PUBLISH|SPUBLISH k v",
    "RENAME|RENAMENX|COPY hk|lk|sk|zk k",
    "COPY hk|lk|sk|zk k ?DB=db REPLACE",
    "MOVE hk|lk|sk|zk db",
    "EXPIRE hk|lk|sk|zk soon|int",
    "TYPE|TTL|PERSIST|DEL|GET|INCR hk|lk|sk|zk",
    "SCAN 0 COUNT 1000 TYPE HASH|LIST|SET|ZSET|STRING",
];

/// Ids are given, or follow one in the far future, and idle times are none or days. So no reply
/// depends on a clock.
pub(crate) const STREAM_FORMS: &[&str] = &[
    "XADD tk ?NOMKSTREAM ?MAXLEN=length|MINID=id|MAXLEN=~=999=LIMIT=count|LIMIT=1 id|ms-* e v ?e=e",
    "XADD future 9000000000000-*|18446744073709551615-18446744073709551614 e v",
    "XTRIM tk MAXLEN=length|MINID=id|MAXLEN=count",
    "XDEL tk id ?id ?id",
    "XSETID tk id ?ENTRIESADDED=count|ENTRIESADDED=99 ?MAXDELETEDID=id",
    "XLEN tk",
    "XRANGE tk edge|- edge|+ ?COUNT=count",
    "XREVRANGE tk edge|+ edge|- ?COUNT=count",
    "XREAD ?COUNT=count ?BLOCK=1|BLOCK=-1 STREAMS tk=id|tk=$|tk=tk=id=0|tk=>|tk",
    "XREAD COUNT 1 STREAMS future +",
    "XREADGROUP GROUP g c ?COUNT=count ?BLOCK=1 ?NOACK STREAMS tk=>|tk=>|tk=0|tk=id|t1=t2=>=>|t1=t2=0=>|tk=$",
    "XGROUP CREATE tk g id|0|$ ?MKSTREAM ?ENTRIESREAD=1|ENTRIESREAD=-2",
    "XGROUP SETID tk g id|0|$",
    "XGROUP DESTROY tk g",
    "XGROUP CREATECONSUMER|DELCONSUMER tk g c",
    "XGROUP|XINFO HELP",
    "XACK tk g id ?id ?id",
    "XCLAIM tk g c 0|0|80000000 id id ?id ?IDLE=90000000|TIME=5 ?RETRYCOUNT=count ?FORCE ?JUSTID ?LASTID=id",
    "XAUTOCLAIM tk g c 0|0|80000000 0|edge ?COUNT=count ?JUSTID",
    "XPENDING tk g",
    "XPENDING tk g ?IDLE=80000000 -|edge +|edge 99|count ?c",
    "XINFO STREAM tk ?FULL|FULL=COUNT=count",
    "XINFO GROUPS tk",
    "XINFO CONSUMERS tk g",
    "RENAME|COPY tk tk",
    "TYPE|GET|LLEN|OBJECT=ENCODING tk",
];

pub(crate) const STREAM_FILLING_FORMS: &[&str] = &[
    "XADD tk ms-* e v",
    "XADD tk id e v",
    "XADD tk id e v",
    "XGROUP CREATE tk g 0 MKSTREAM",
    "XREADGROUP GROUP g c COUNT 2 STREAMS tk >",
];

/// Drawn more often, so that the collections have elements.
pub(crate) const FILLING_FORMS: &[&str] = &[
    "HSET hk e v e v e index",
    "RPUSH lk e e e e e e",
    "SADD sk e e e e",
    "ZADD zk score e score e score e score e",
    "ZADD names 0 e 0 e",
    "DEL k",
];

/// Two keys of each type, in the order of `hk`, `lk`, `sk` and `zk`.
pub(super) const KEYS: [&str; 8] = ["h1", "h2", "l1", "l2", "s1", "s2", "z1", "z2"];

/// More elements than a packed collection has.
const MANY: usize = 140;
/// More bytes than a packed collection has.
const LONG_BYTES: usize = 2100;

const ELEMENTS: &[&[u8]] = &[b"a", b"b", b"c", b"ab", b"", b"7", b"-1", b"07", b"\xff\x00", b"m5", b"m77"];
const SCORES: &[&str] = &["0", "1", "1", "2", "-1", "2.5", "-0.25", "1e2", "+3", "7", ".5", "-0"];
const ODD_SCORES: &[&str] = &["inf", "-inf", "+inf", "Infinity", "nan", "", "x", " 1", "1 ", "1e999", "1e-999", "(1"];
const REALS: &[&str] =
    &["0.1", "1e17", "1e15", "123456789012345678", "1.7e308", "-1e-7", "5e-324", "0.00001", "3.0e21", "1234567.891"];
const WEIGHTS: &[&str] = &["1", "2", "-1", "0", "0.5", "inf", "1", "-2", "x"];
const NAMES: &[&str] = &["-", "-", "+", "+", "[a", "(a", "[b", "(c", "[", "(", "[m5", "(m77", "[7", "a", "", "+a"];
const COUNTS: &[&str] = &["0", "1", "1", "2", "2", "3", "5", "135", "-1", "x", "9223372036854775807"];
const INDEXES: &[&str] = &["100", "-100", "135", "-135", "9223372036854775807", "-9223372036854775808", "x", "1.5"];
const ODD_IDS: &[&str] = &["-", "+", "x", "", "1-", "-1", "1-2-3", "01-01", "(-", "18446744073709551616"];
/// A pop that finds nothing waits for a millisecond at most.
const TIMEOUTS: &[&str] = &["0.001", "0.001", "0.001", "0.001", "1e-3", "0.0001", "-1", "x", "", "1e100"];

/// The words for which a word of a form stands, if it is one of this module.
pub(super) fn expand(rng: &mut Rng, word: &str) -> Option<Request> {
    let first = rng.usize(..20);
    let many = |with: &dyn Fn(usize) -> String| (first..first + MANY).flat_map(|n| words(&with(n))).collect();
    let text = match word {
        "members" => return Some(many(&|n| format!("m{n}"))),
        "fields" => return Some(many(&|n| format!("m{n} {}", n + first))),
        "scored" => return Some(many(&|n| format!("{} m{n}", (n + first) % 9))),
        "zeros" => return Some(many(&|n| format!("0 m{n}"))),
        "e" if rng.u32(..60) == 0 => "long".repeat(LONG_BYTES / 4),
        "e" => return Some(vec![ELEMENTS[rng.usize(..ELEMENTS.len())].to_vec()]),
        "hk" | "lk" | "sk" | "zk" if rng.u32(..16) == 0 => one_of(rng, &[&KEYS[..], &["a"]].concat()),
        "hk" | "lk" | "sk" | "zk" => format!("{}{}", &word[..1], rng.u32(1..=2)),
        "tk" if rng.u32(..24) == 0 => one_of(rng, &["text", "absent"]),
        "tk" => one_of(rng, &["t1", "t2"]),
        "g" => one_of(rng, &["g1", "g1", "g1", "g2"]),
        "c" => one_of(rng, &["c1", "c2", ""]),
        "id" | "edge" if rng.u32(..20) == 0 => one_of(rng, ODD_IDS),
        "id" => format!("{}{}", rng.u32(..5), one_of(rng, &["", "-0", "-1", "-1", "-2"])),
        "edge" => format!("{}{}{}", one_of(rng, &["", "("]), rng.u32(..5), one_of(rng, &["", "-0", "-1"])),
        "ms-*" => format!("{}-*", rng.u32(..5)),
        "length" => rng.u32(..9).to_string(),
        "xk" if rng.u32(..8) == 0 => one_of(rng, &["text", "absent"]),
        "xk" => one_of(rng, &["names", "names", "rising"]),
        "score" | "bound" if rng.u32(..12) == 0 => one_of(rng, ODD_SCORES),
        "score" => one_of(rng, SCORES),
        "bound" if rng.u32(..3) == 0 => one_of(rng, &["-inf", "+inf", "(inf", "(-inf"]),
        "bound" => one_of(rng, &["", "("]) + &one_of(rng, SCORES),
        "index" if rng.u32(..5) == 0 => one_of(rng, INDEXES),
        "index" => rng.i32(-5..6).to_string(),
        "real" => one_of(rng, REALS),
        "weight" => one_of(rng, WEIGHTS),
        "name" => one_of(rng, NAMES),
        "count" => one_of(rng, COUNTS),
        "timeout" => one_of(rng, TIMEOUTS),
        _ => return None,
    };
    Some(vec![text.into()])
}

fn one_of(rng: &mut Rng, texts: &[&str]) -> String {
    texts[rng.usize(..texts.len())].to_owned()
}

/// Whether a random change of this request could make it wait long, or leave its reply to chance.
pub(super) fn is_delicate(request: &Request) -> bool {
    let name = String::from_utf8_lossy(&request[0]).to_lowercase();
    let is_on_own_key =
        request.iter().any(|word| [&b"names"[..], b"single", b"absent", b"future"].contains(&&word[..]));
    is_on_own_key
        || [
            "bl",
            "br",
            "bz",
            "spop",
            "hscan",
            "sscan",
            "zscan",
            "xread",
            "xadd",
            "xclaim",
            "xautoclaim",
            "xpending",
            "sort",
        ]
        .iter()
        .any(|start| name.starts_with(start))
        || ["randfield", "randmember"].iter().any(|end| name.ends_with(end))
}

/// For each of the keys that `KEYS` has returned, the request for its whole value.
pub(crate) fn reads_of(connection: &mut Connection, keys: &Reply) -> Vec<Request> {
    let on = |request: &str, key: &Reply| {
        let Reply::Bulk(_, key) = key else { panic!("not a key: {key:?}") };
        let mut request = words(request);
        request.insert(if request[0] == b"XINFO" { 2 } else { 1 }, key.clone());
        request
    };
    let types = connection.ask_all(&keys.items().iter().map(|key| on("TYPE", key)).collect::<Vec<_>>());
    let read = |kind: &Reply| match kind.text().as_deref() {
        Some("hash") => "HGETALL",
        Some("list") => "LRANGE 0 -1",
        Some("set") => "SMEMBERS",
        Some("zset") => "ZRANGE 0 -1 WITHSCORES",
        Some("stream") => "XINFO STREAM FULL COUNT 0",
        _ => "GET",
    };
    types.iter().zip(keys.items()).map(|(kind, key)| on(read(kind), key)).collect()
}

/// The request for the deadline of the key that one of [`reads_of`] reads.
pub(crate) fn deadline_of(read: &Request) -> Request {
    vec!["PEXPIRETIME".into(), read[if read[0] == b"XINFO" { 2 } else { 1 }].clone()]
}
