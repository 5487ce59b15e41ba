//! The commands and options that came after Redis 7.4, each compared with the server that has it.
//! The requests go to a follower: alone, in transactions and in scripts.

use std::collections::BTreeSet;
use std::path::Path;

use super::Redis;
use super::scripts::script;
use super::table::commands;
use crate::cluster::resp::{Connection, Reply, Request, several, show_request, words};
use crate::cluster::{Cluster, eventually, missing};

/// Where `.ci/setup` installs them.
pub(crate) const REDIS: &str = "/usr/local/lib/redis-8.8/bin/redis-server";
pub(super) const VALKEY: &str = "/usr/local/lib/valkey-9.1/bin/valkey-server";

/// `a|b` is one of these words, `-` is none, and `+` a space. `#` is a small number.
pub(super) const OF_REDIS: &str = "SET a|b #|text; SET a|b|h # IFEQ|IFNE # -|GET -|EX+900|KEEPTTL; GET a|b; DIGEST a|b|h; PERSIST a|b; \
    SET a|b # IFDEQ|IFDNE dedb980100c87e72|DEDB980100C87E72 -|GET; DELEX a|b|h; DELEX a|b|h IFEQ|IFNE|OTHER #; \
    DELEX a|b IFDEQ|IFDNE dedb980100c87e72|short; INCREX a|b|h -|BYINT+#|BYINT+-# -|LBOUND+# -|UBOUND+# -|SATURATE -|EX+900|PERSIST|EXAT+1; \
    INCREX f BYFLOAT #.5|-#.25 -|LBOUND+-# -|UBOUND+#.5 -|SATURATE -|EX+900+ENX; BITOP DIFF|DIFF1|ANDOR|ONE c a|b|f|none a|b|c -|a|f; GET c; \
    HSETEX h|a -|FNX|FXX -|EX+900|KEEPTTL|PXAT+1|EXAT+4000000000 FIELDS 1+#+v#|2+#+v#+#+w; HGETEX h|a -|EX+900|PERSIST|PX+0 FIELDS 2 # #; \
    HPERSIST h FIELDS 2 # #; HGETDEL h FIELDS 2 # #; HLEN h; ZADD y|z # m#; ZUNION|ZINTER 2 y z -|WEIGHTS+#+# AGGREGATE COUNT WITHSCORES; \
    ZUNIONSTORE|ZINTERSTORE x 2 y z AGGREGATE COUNT; ZRANGE x 0 -1 WITHSCORES";
pub(super) const ON_STREAMS: &str = "XADD s @ f v; XADD s @ f v; XADD s DELREF|ACKED|KEEPREF MAXLEN # @ f v; XGROUP CREATE s g|h 0 MKSTREAM; \
    XREADGROUP GROUP g|h c|d COUNT # STREAMS s >; XREADGROUP GROUP g|h c|d COUNT # STREAMS s >; XACK s g|h ~ ~; \
    XDELEX s -|DELREF|ACKED IDS 2 ~ ~; XACKDEL s g|h|none -|DELREF|ACKED IDS 2 ~ ~; XTRIM s MAXLEN+#|MINID+~ DELREF|ACKED; \
    XNACK s g|h|none SILENT|FAIL IDS 2 ~ ~ -|-|FORCE|RETRYCOUNT+#; XAUTOCLAIM s g|h e 900000 0 JUSTID; XPENDING s g|h; \
    XPENDING s g|h - + 100; XRANGE s - +; XCFGSET s IDMP-MAXSIZE #; XIDMPRECORD none p # ~";
pub(super) const OF_VALKEY: &str = "SET a #; SET b #x#; BITCOUNT a|b|h|none #|-#|0|x; DELIFEQ a|h #; HSETEX h -|NX|XX -|FNX|FXX -|EX+900 FIELDS 1 # v; DEL h; HMGET h 1 2 3; \
    ZADD z 1 m; ZSCAN z 0 NOSCORES; GEOADD g #.# #.# p#|q#|r#; GEOSEARCH g BYPOLYGON 4 0.05 0.05 6.05 0.95 #.05 7.15 0.55 #.35 ASC WITHDIST; \
    GEOSEARCHSTORE o g BYPOLYGON 3 0.05 0.05 9.05 0.15 4.05 9.15";

pub(super) fn start_server(program: &str) -> Redis {
    if !Path::new(program).exists() {
        missing(program);
    }
    Redis::start_program(program)
}

struct Pair {
    server: Connection,
    kv: Connection,
    cluster: Cluster,
    _server: Redis,
}

impl Pair {
    fn start(program: &str) -> Pair {
        let (server, cluster) = (start_server(program), Cluster::start());
        let kv = Connection::open(&cluster.front(cluster.leader() % 3 + 1)).expect("the node listens");
        Pair { server: server.connect(), kv, cluster, _server: server }
    }

    fn compare(&mut self, requests: &[Request]) {
        let replies = self.server.ask_all(requests).into_iter().zip(self.kv.ask_all(requests));
        for (at, (mut theirs, mut ours)) in replies.enumerate() {
            [&mut theirs, &mut ours].into_iter().for_each(without_idle_times);
            let before: Vec<_> = requests[at.saturating_sub(30)..=at].iter().map(show_request).collect();
            assert_eq!(theirs, ours, "{}", before.join("\n"));
        }
    }

    fn compare_random(&mut self, forms: &str, count: usize) {
        let (forms, mut random): (Vec<_>, _) = (forms.split("; ").collect(), fastrand::Rng::with_seed(1));
        let (mut requests, mut last_id) = (Vec::new(), 8);
        for _ in 0..count {
            let mut request = || fill(forms[random.usize(..forms.len())], &mut random, &mut last_id);
            let [first, second] = [request(), request()];
            match random.u8(..8) {
                0 => requests.extend([words("MULTI"), first, second, words("EXEC")]),
                1 => requests.push(script("EVAL", &[first, second])),
                _ => requests.extend([first, second]),
            }
        }
        self.compare(&requests);
        self.cluster.settle();
        self.cluster.expect_match();
    }

    /// The page names those that are absent, or their container.
    fn expect_all_commands(&mut self) {
        let (page, ours) = (include_str!("../../../docs/unsupported.md").to_lowercase(), commands(&mut self.kv));
        let is_listed = |name: &str| page.contains(&format!("`{}`", name.replace('|', " ")));
        let mut absent: BTreeSet<String> = commands(&mut self.server).into_keys().collect();
        absent.retain(|name| !ours.contains_key(name) && !is_listed(name) && !name.split('|').take(1).any(is_listed));
        // Arrays and vector sets.
        absent.retain(|name| !name.starts_with("ar") && !name.starts_with(['v', 'V']));
        assert!(absent.is_empty(), "docs/unsupported.md lacks {absent:?}");
    }
}

/// `@` is the next id of the stream, and `~` a recent one.
fn fill(form: &str, random: &mut fastrand::Rng, last_id: &mut u64) -> Request {
    let mut request = Vec::new();
    for word in form.split(' ') {
        let choices: Vec<&str> = word.split('|').collect();
        let chosen = choices[random.usize(..choices.len())];
        let parts =
            if choices.len() > 1 { chosen.split('+').filter(|part| *part != "-").collect() } else { vec![chosen] };
        for part in parts {
            *last_id += u64::from(part == "@");
            let mut expand = |letter| match letter {
                '#' => random.u8(1..8).to_string(),
                '@' => last_id.to_string(),
                '~' => (*last_id - random.u64(..8)).to_string(),
                other => other.to_string(),
            };
            request.push(part.chars().map(&mut expand).collect::<String>().into_bytes());
        }
    }
    request
}

/// In the entries of `XPENDING`, and of `XREADGROUP` with `CLAIM`.
fn without_idle_times(reply: &mut Reply) {
    let Reply::Many(_, items) = reply else { return };
    if let [Reply::Bulk(..), _, idle, count] = &mut items[..]
        && idle.integer().zip(count.integer()).is_some_and(|(idle, _)| idle >= 0)
    {
        *idle = Reply::Line(":0".to_owned());
    }
    items.iter_mut().for_each(without_idle_times);
}

#[test]
fn the_commands_of_redis_8() {
    let mut pair = Pair::start(REDIS);
    pair.compare_random(OF_REDIS, 600);
    pair.compare_random(ON_STREAMS, 500);
    pair.compare(&several(
        "XADD t 1 a 1; XADD t 2 a 1; XADD t 3 a 1; XGROUP CREATE t g 0; XREADGROUP GROUP g c COUNT 2 STREAMS t >; \
         XNACK t g FATAL IDS 1 2; XREADGROUP GROUP g d CLAIM 900000 STREAMS t >; XPENDING t g - + 9; \
         XREADGROUP GROUP g d CLAIM 900000 STREAMS t >; XREADGROUP GROUP g d CLAIM 0 STREAMS t 0; XREAD CLAIM 1 STREAMS t 0; \
         XNACK t g OTHER IDS 1 1; XNACK t g FAIL IDS 2 1; XDELEX t IDS 0 1; XDELEX t DELREF ACKED IDS 1 1; XCFGSET t; \
         XCFGSET t IDMP-MAXSIZE 0; XCFGSET none IDMP-MAXSIZE 1; XIDMPRECORD t p i 9; XADD t IDMP p i 9 a 1; \
         HSETEX none EX 1 PX 1 FIELDS 1 a 1; HGETEX none FIELDS 2 a; INCREX i ENX; BITOP DIFF a b",
    ));
    pair.compare(&several(
        "HSET e a 1 b 2; HPEXPIRE e 900000 FIELDS 1 a XX XX; HPEXPIREAT e 1 LT FIELDS 1 a GT; HEXPIRE e 900 FIELDS 2 a NX; \
         HEXPIRE e 800 FIELDS 2 a b NX; MULTI; HEXPIREAT e 4000000000 FIELDS 1 a GT; EXEC; HEXPIRETIME e FIELDS 1 a; \
         EVAL return(redis.call('hexpire','e',850,'fields',2,'a','b','lt')) 0; \
         CONFIG SET notify-keyspace-events q; CONFIG SET notify-keyspace-events VITSmEKconatg; \
         CONFIG GET notify-keyspace-events; CONFIG SET notify-keyspace-events aAK; CONFIG GET notify-keyspace-events",
    ));
    [&mut pair.server, &mut pair.kv].into_iter().for_each(|connection| drop(connection.ask("HELLO 3")));
    pair.compare(&several(
        "INCREX n BYFLOAT 1.5; INCREX n BYFLOAT 9 UBOUND 2; MULTI; INCREX n BYFLOAT 1e3; EXEC; \
         EVAL return(redis.call('increx','n','byfloat',1)) 0; \
         EVAL redis.setresp(3)return(redis.call('increx','n','byfloat',1)) 0",
    ));
    pair.expect_all_commands();
}

#[test]
fn a_script_gets_a_set_in_order_although_it_asks_for_no_sorting() {
    let mut pair = Pair::start(REDIS);
    let sorts =
        several("SORT s BY nosort; SORT_RO s BY nosort DESC; SORT s BY nosort LIMIT 1 2 GET #; SORT l BY nosort");
    pair.compare(&several("SADD s c b 9 a 10; RPUSH l c a b"));
    pair.compare(&[script("EVAL", &sorts), script("EVAL_RO", &sorts[1..2])]);
    pair.compare(&[words("MULTI"), script("EVAL", &sorts), words("SORT s BY nosort"), words("EXEC")]);
}

#[test]
fn the_commands_of_valkey_9() {
    let mut pair = Pair::start(VALKEY);
    pair.compare_random(OF_VALKEY, 200);
    pair.compare(&several(
        "SCRIPT LOAD return; SCRIPT SHOW 63143b6f8007b98c53ca2149822777b3566f9241; SCRIPT SHOW none; CLIENT CAPA redirect; \
         CLIENT SETNAME me; CLIENT KILL NAME me; CLIENT KILL NAME me NOT-DB 0 SKIPME no; CLIENT LIST NAME other; \
         CLIENT KILL TYPE PRIMARY",
    ));
    assert!(
        pair.kv
            .ask("CLIENT LIST CAPA r NOT-TYPE pubsub IP 127.0.0.1")
            .text()
            .is_some_and(|list| list.lines().count() == 1)
    );
    pair.expect_all_commands();
}

#[test]
fn an_entry_is_added_once_across_a_failover_and_a_restart() {
    let mut cluster = Cluster::start();
    let (leader, add) = (cluster.leader(), "XADD jobs IDMP producer first * to ada");
    let ask = |cluster: &Cluster, id, request: &str| {
        let reply = || {
            Connection::open(&cluster.front(id))
                .map(|mut client| client.ask(request))
                .map_err(|error| error.to_string())
        };
        eventually(request, || {
            reply().and_then(|reply| if reply.is_error() { Err(format!("{reply:?}")) } else { Ok(reply) })
        })
    };
    ask(&cluster, leader, "XGROUP CREATE jobs g 0 MKSTREAM");
    ask(&cluster, leader, "XCFGSET jobs IDMP-DURATION 86400 IDMP-MAXSIZE 2");
    let (id, automatic) = (ask(&cluster, leader, add), ask(&cluster, leader, "XADD jobs IDMPAUTO other * a 1 b 2"));
    ask(&cluster, leader, "SAVE");
    cluster.kill(leader);
    assert_eq!(ask(&cluster, leader % 3 + 1, add), id);
    cluster.run(leader);
    assert_eq!(ask(&cluster, leader, "XADD jobs IDMPAUTO other * b 2 a 1"), automatic);
    ask(&cluster, leader, "COPY jobs copy");
    assert_eq!(ask(&cluster, leader, "XADD copy IDMP producer first * to ada"), id);
    assert_eq!(ask(&cluster, leader, "XLEN jobs").integer(), Some(2));
    ["second", "third"].iter().for_each(|name| drop(ask(&cluster, leader, &add.replace("first", name))));
    assert_ne!(ask(&cluster, leader, add), id, "the stream remembers two of each producer");
    cluster.settle();
    cluster.expect_match();
}

#[test]
fn a_blocked_consumer_claims_what_becomes_idle_or_is_released() {
    let cluster = Cluster::start();
    let [mut first, mut second] = [1, 2].map(|id| Connection::open(&cluster.front(id)).expect("the node listens"));
    first.ask_all(&several("XADD s 1 a 1; XGROUP CREATE s g 0; XREADGROUP GROUP g first STREAMS s >"));
    let count_of = |reply: Reply| reply.items()[0].items()[1].items()[0].items()[3].integer();
    assert_eq!(count_of(second.ask("XREADGROUP GROUP g second BLOCK 0 CLAIM 300 STREAMS s >")), Some(1));
    first.send(&[words("XREADGROUP GROUP g first BLOCK 0 CLAIM 90000000 STREAMS s >")]);
    assert_eq!(second.ask("XNACK s g FAIL IDS 1 1").integer(), Some(1));
    assert_eq!(count_of(first.receive()), Some(2));
}
