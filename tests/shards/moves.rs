//! Slots move while clients use them.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::{Sharded, shown};
use crate::cluster::resp::{Connection, Reply, words};
use crate::cluster::{eventually, paced};

/// The slot of the hash tag `b`, which the first shard has.
pub(super) const SLOT: &str = "3300";
/// Makes keys of every type: `ARGV[1]` is the number of their elements.
const FILL: &str = "local n = tonumber(ARGV[1]) local k = function(name) return KEYS[1] .. name .. n end
    redis.call('SET', k'string', string.rep('v', 40 * n), 'EX', 5000)
    for i = 1, n do
        redis.call('RPUSH', k'list', i) redis.call('SADD', k'set', 'm' .. i) redis.call('ZADD', k'zset', i / 3, i)
        redis.call('HSET', k'hash', i, i) redis.call('XADD', k'stream', i .. '-1', 'f', i)
    end
    redis.call('HEXPIRE', k'hash', 7000, 'FIELDS', 1, 2) redis.call('EXPIRE', k'zset', 6000)
    redis.call('XGROUP', 'CREATE', k'stream', 'g', 0) redis.call('XDEL', k'stream', '3-1')
    redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'COUNT', 2, 'STREAMS', k'stream', '>')
    redis.call('XGROUP', 'CREATE', k'empty', 'g', '$', 'MKSTREAM')";
/// Changes all of them.
const CHANGE: &str = "local k = function(name) return KEYS[1] .. name .. 700 end
    local i = redis.call('INCR', KEYS[1] .. 'count')
    redis.call('APPEND', k'string', i) redis.call('LMOVE', k'list', k'list', 'LEFT', 'RIGHT')
    redis.call('SADD', k'set', i) redis.call('ZINCRBY', k'zset', 0.1, i) redis.call('HINCRBY', k'hash', 1, 1)
    redis.call('XADD', k'stream', 'MAXLEN', 700, '*', 'f', i) redis.call('PEXPIRE', k'list', 5000000)
    redis.call('XREADGROUP', 'GROUP', 'g', 'c' .. i % 3, 'COUNT', 1, 'STREAMS', k'stream', '>')
    redis.call('SET', KEYS[1] .. 'new', i) redis.call('RENAME', KEYS[1] .. 'new', KEYS[1] .. 'renamed')
    return i";

fn fill(cluster: &Sharded, shard: usize) {
    assert_eq!(cluster.ask(shard, 0, "CONFIG SET script-timeout-ms 60000"), "+OK");
    for count in ["5", "700"] {
        let reply = cluster.connect(shard, 0).call(&["EVAL", FILL, "1", "{b}", count]);
        assert!(!format!("{reply:?}").contains("ERR"), "{reply:?}");
    }
}

fn contents(cluster: &Sharded, shard: usize) -> Vec<String> {
    let reads = [
        "GET {b}string#",
        "PEXPIRETIME {b}string#",
        "LRANGE {b}list# 0 -1",
        "SORT {b}set# ALPHA",
        "ZRANGE {b}zset# 0 -1 WITHSCORES",
        "PEXPIRETIME {b}zset#",
        "HMGET {b}hash# 1 2 5 700",
        "HPEXPIRETIME {b}hash# FIELDS 2 1 2",
        "XRANGE {b}stream# - +",
        "XINFO GROUPS {b}stream#",
        "XPENDING {b}stream# g",
        "XINFO GROUPS {b}empty#",
    ];
    let all = ["5", "700"].into_iter().flat_map(|count| reads.map(|read| read.replace('#', count)));
    all.map(|read| cluster.ask(shard, 0, &read)).collect()
}

/// A client that follows redirects, and takes any other error for a failure.
struct Following(Connection);

impl Following {
    fn call_all(&mut self, requests: &[&[&str]]) -> Reply {
        loop {
            let mut replies: Vec<Reply> = requests.iter().map(|request| self.0.call(request)).collect();
            let lines =
                || replies.iter().filter_map(|reply| if let Reply::Line(line) = reply { Some(line) } else { None });
            match lines().find(|line| line.starts_with('-')).map(|error| error.split(' ').collect::<Vec<_>>()) {
                None => return replies.pop().expect("there is a request"),
                Some(words) if words[0] == "-MOVED" => self.0 = Connection::open(words[2]).expect("it runs"),
                Some(words) => panic!("{requests:?}: {}", words.join(" ")),
            }
        }
    }

    /// Sends a random pipeline that reads and increments a counter, whose value is `count`. Returns
    /// its value afterwards. A request that is redirected must have no effect.
    fn count_in_pipeline(&mut self, mut count: i64) -> i64 {
        let forms = [
            (0, "STRLEN {b}piped"),
            (0, "EVAL_RO return(redis.call('strlen',KEYS[1])) 1 {b}piped"),
            (1, "APPEND {b}piped x"),
            (1, "MULTI; APPEND {b}piped x; EXEC"),
            (1, "EVAL return(redis.call('append',KEYS[1],'x')) 1 {b}piped"),
        ];
        let steps: Vec<_> = (0..fastrand::u8(2..10)).map(|_| forms[fastrand::usize(..forms.len())]).collect();
        let requests: Vec<_> = steps.iter().flat_map(|(_, form)| form.split("; ").map(words)).collect();
        let replies = self.0.ask_all(&requests);

        let mut left = &replies[..];
        for (added, form) in &steps {
            let own = left.split_off(..form.split("; ").count()).expect("each request has a reply");
            let moved = own.iter().find_map(|reply| match reply {
                Reply::Line(line) if line.starts_with("-MOVED ") => line.split(' ').nth(2),
                _ => None,
            });
            if let Some(address) = moved {
                self.0 = Connection::open(address).expect("it runs");
                continue;
            }

            count += added;
            let last = own.last().expect("a step has a request");
            assert_eq!(last.items().first().unwrap_or(last).integer(), Some(count), "{steps:?}: {replies:?}");
        }
        count
    }

    fn number(&mut self, requests: &[&[&str]]) -> String {
        format!("{:?}", self.call_all(requests)).chars().filter(char::is_ascii_digit).collect()
    }
}

#[test]
fn keys_of_every_type_move_whole_and_nothing_shows_twice() {
    let cluster = Sharded::start(&[1, 1]);
    assert_eq!(cluster.ask(0, 0, "CONFIG SET notify-keyspace-events EA"), "+OK");
    fill(&cluster, 0);
    assert_eq!(cluster.ask(0, 0, "SET c stays"), "+OK");
    let (before, mut subscribers) = (contents(&cluster, 0), [0, 1].map(|shard| cluster.connect(shard, 0)));
    subscribers.iter_mut().for_each(|subscriber| drop(subscriber.ask("PSUBSCRIBE __keyevent*")));

    // At this rate, it stays in the middle of the copy.
    assert_eq!(cluster.ask(0, 0, &format!("KV.SHARD MOVE {SLOT} 2 1000")), "+OK");
    eventually("a copy", || if cluster.ask(1, 0, "DBSIZE") == ":0" { Err("none") } else { Ok(()) });
    for request in ["KEYS *", "SCAN 0", "RANDOMKEY"] {
        assert!(!cluster.ask(1, 0, request).contains("{b}"), "{request}");
    }
    assert!(
        cluster.ask(1, 0, "GET {b}string5").starts_with("-MOVED")
            && cluster.ask(1, 0, "FLUSHALL").starts_with("-TRYAGAIN")
    );

    // Clients repeat the whole pipeline after such a reply, also if a script has passed it on.
    for call in ["call", "pcall"] {
        let script = format!("EVAL redis.call('incr','a');return(redis.{call}('flushall')) 1 a");
        let replies = cluster.connect(1, 0).ask_all(&[words(&script), words("INCR a")]);
        assert!(replies.iter().all(|reply| format!("{reply:?}").contains("TRYAGAIN")), "{replies:?}");
        assert_eq!(cluster.ask(1, 0, "EXISTS a"), ":0");
    }

    assert!(cluster.command("shard status").contains("shard 1 moves the slots 3300 to shard 2: copying"));
    assert!(cluster.command("shard cancel").contains("rolled back 1"));
    cluster.expect_soon(1, 0, "DBSIZE", ":0");

    assert!(cluster.command(&format!("shard move {SLOT} --to 2")).contains("moved 3300 to shard 2"));
    assert_eq!(cluster.status(0, 0)["progress"]["keys_copied"], 14);
    assert_eq!(contents(&cluster, 1), before);
    assert_eq!(cluster.ask(0, 0, "GET {b}string5"), format!("-MOVED {SLOT} {}", cluster.address(1, 0)));
    eventually("the deletion", || Some(cluster.ask(0, 0, "DBSIZE")).filter(|size| size != ":1").map_or(Ok(()), Err));
    // The move has sent no event.
    for (shard, key) in ["c", "{b}"].into_iter().enumerate() {
        cluster.ask(shard, 0, &format!("SET {key} 1"));
        assert_eq!(subscribers[shard].receive().items()[3].text().as_deref(), Some(key));
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_flipped_bit_in_the_memory_of_the_source_does_not_move() {
    use crate::cluster::memory::{MARKER, flip_bits};

    let mut cluster = Sharded::prepare(&[1, 1]);
    cluster.run_with(0, 0, &[cluster.shard_options(0, 2), vec!["--audit-bytes-per-second=0".to_owned()]].concat());
    cluster.run(1, 0);
    cluster.wait_until_complete();
    assert!(!cluster.connect(0, 0).call(&["SET", "{b}balance", MARKER]).is_error());
    // A new store soon switches its hash function, which would also find the corruption.
    cluster.expect_soon(0, 0, "KV.REHASH", "+OK");
    flip_bits(cluster.nodes[0][0].process.as_ref().expect("it runs").id().into(), "{b}balance");
    assert_eq!(cluster.ask(0, 0, "GET {b}balance"), "<9000 euros>");

    assert_eq!(cluster.ask(0, 0, &format!("KV.SHARD MOVE {SLOT} 2")), "+OK");
    cluster.expect_soon(1, 0, "GET {b}balance", "euros");
    assert_eq!(cluster.ask(1, 0, "GET {b}balance"), MARKER);
    cluster.expect_in_log(0, 0, "memory corruption detected");
}

#[test]
fn commands_transactions_scripts_and_pops_count_once_while_their_slot_moves() {
    let cluster = Sharded::start(&[3, 1]);
    fill(&cluster, 0);
    let (is_done, follower) = (AtomicBool::new(false), (cluster.leader(0) + 1) % 3);
    let run = |step: fn(&mut Following, &str) -> String| {
        let mut client = Following(cluster.connect(0, follower));
        for count in (1u64..).map(|count| count.to_string()).take_while(|_| !is_done.load(Relaxed)) {
            assert_eq!(paced(|| step(&mut client, &count)), count);
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            run(|client, _| {
                client.call_all(&[&["INCR", "{b}plain"]]);
                client.number(&[&["GET", "{b}plain"]])
            });
        });
        scope.spawn(|| run(|client, _| client.number(&[&["MULTI"], &["INCR", "{b}multi"], &["EXEC"]])));
        scope.spawn(|| run(|client, _| client.number(&[&["EVAL", CHANGE, "1", "{b}"]])));
        scope.spawn(|| {
            run(|client, count| {
                client.call_all(&[&["RPUSH", "{b}jobs", count]]);
                client.call_all(&[&["BLPOP", "{b}jobs", "0"]]).items()[1].text().expect("an element")
            });
        });
        scope.spawn(|| {
            let mut client = Following(cluster.connect(0, follower));
            let mut count = 0;
            while !is_done.load(Relaxed) {
                count = paced(|| client.count_in_pipeline(count));
            }
        });
        let moved = [2, 1, 2, 1].map(|to| cluster.try_command(&format!("shard move {SLOT} --to {to}")));
        is_done.store(true, Relaxed);
        assert!(moved.iter().all(Result::is_ok), "{moved:?}");
    });
    for (shard, node) in cluster.all() {
        let log = std::fs::read_to_string(cluster.dir.path().join(format!("{shard}-{node}.log"))).expect("readable");
        assert!(!log.contains("copy of moving keys differs"), "{log}");
    }
    assert_eq!(cluster.command("verify").matches("MATCH").count(), 2);
}

/// Makes the same changes in two JSON documents, of which only the first one moves.
fn change_documents(client: &mut Following, staying: &mut Connection, number: u64) {
    let changes = format!(
        "JSON.ARRINSERT # $.a 5000 {number}; JSON.ARRPOP # $.a 9; JSON.NUMINCRBY # $.a[20:22] 0.1; \
         JSON.SET # $.m{number} {{}}; JSON.DEL # $.m{}; JSON.STRAPPEND # $.s \"{number}\"",
        number / 2
    );
    for change in changes.split("; ") {
        let reply = client.call_all(&[&change.replace('#', "{b}a").split(' ').collect::<Vec<_>>()]);
        assert_eq!(reply, staying.ask(&change.replace('#', "c")), "{change}");
    }
}

#[test]
fn a_large_json_document_moves_as_its_changes() {
    const DOCUMENT_BYTES: u64 = 80_000;
    let cluster = Sharded::start(&[1, 1]);
    let mut client = Following(cluster.connect(0, 0));
    let mut staying = cluster.connect(0, 0);
    let document = format!(r#"{{"s":"","a":[{}1]}}"#, "0.5,".repeat(DOCUMENT_BYTES as usize / 8));
    for key in ["{b}a", "c"] {
        client.call_all(&[&["JSON.SET", key, "$", &document]]);
    }
    cluster.add_ballast(0, "b");

    // The document is the first key. At this rate, the next one is not due for hours.
    assert_eq!(cluster.ask(0, 0, &format!("KV.SHARD MOVE {SLOT} 2 1")), "+OK");
    let await_more_than = |bytes: u64| {
        let sent = || cluster.status(0, 0)["progress"]["bytes_sent"].as_u64();
        eventually("a round", || sent().filter(|sent| *sent > bytes).ok_or("nothing more was sent"))
    };
    let copied_bytes = await_more_than(DOCUMENT_BYTES);
    let mut sent_bytes = copied_bytes;
    for number in 0..10 {
        change_documents(&mut client, &mut staying, number);
        sent_bytes = await_more_than(sent_bytes);
    }
    assert!(sent_bytes - copied_bytes < DOCUMENT_BYTES / 10, "{copied_bytes} bytes, and then {sent_bytes}");
    cluster.command("shard cancel");

    std::thread::scope(|scope| {
        let moving = scope.spawn(|| [2, 1, 2].map(|to| cluster.command(&format!("shard move {SLOT} --to {to}"))));
        for number in (10..).take_while(|_| !moving.is_finished()) {
            change_documents(&mut client, &mut staying, number);
        }
    });
    assert!(cluster.ask(1, 0, "JSON.GET {b}a") == cluster.ask(0, 0, "JSON.GET c"));
    for shard in 0..2 {
        let log = std::fs::read_to_string(cluster.dir.path().join(format!("{shard}-0.log"))).expect("readable");
        assert!(!log.contains("copy of moving keys differs"), "{log}");
    }
}

#[test]
fn clients_that_wait_or_watch_learn_of_the_move() {
    let cluster = Sharded::start(&[1, 1]);
    let [mut popper, mut reader, mut subscriber, mut watcher, mut queued] = [0; 5].map(|_| cluster.connect(0, 0));
    popper.send(&[words("BLPOP b 0")]);
    reader.send(&[words("XREAD BLOCK 0 STREAMS {b}stream $")]);
    subscriber.ask("SSUBSCRIBE b");
    assert_eq!(
        [shown(&mut watcher, "WATCH b"), shown(&mut queued, "MULTI"), shown(&mut queued, "SET b 1")],
        ["+OK", "+OK", "+QUEUED"]
    );
    cluster.expect_soon(0, 0, "INFO clients", "blocked_clients:2");

    cluster.command(&format!("shard move {SLOT} --to 2"));
    let moved = Reply::Line(format!("-MOVED {SLOT} {}", cluster.address(1, 0)));
    assert_eq!([popper.receive(), reader.receive(), queued.ask("EXEC")], [moved.clone(), moved.clone(), moved]);
    assert_eq!(subscriber.receive().items()[0].text().as_deref(), Some("sunsubscribe"));
    ["MULTI", "SET c 1", "EXEC"].into_iter().for_each(|request| drop(watcher.ask(request)));
    assert_eq!(cluster.ask(0, 0, "EXISTS c"), ":0");
}

#[test]
fn a_move_is_finished_although_both_leaders_are_killed() {
    let mut cluster = Sharded::start(&[3, 3]);
    fill(&cluster, 0);
    let before = contents(&cluster, 0);
    assert_eq!(cluster.ask(0, 0, &format!("KV.SHARD MOVE {SLOT} 2 100000")), "+OK");
    eventually("a copy", || if cluster.ask(1, 0, "DBSIZE") == ":0" { Err("none") } else { Ok(()) });
    for shard in [0, 1] {
        cluster.run(shard, cluster.leader(shard));
    }
    cluster.expect_soon(1, 0, "LLEN {b}list5", ":5");
    assert_eq!(contents(&cluster, 1), before);
    cluster.expect_soon(0, 0, "DBSIZE", ":0");
}

#[test]
fn a_move_that_would_evict_keys_is_refused() {
    let cluster = Sharded::start(&[1, 1]);
    assert_eq!(cluster.ask(0, 0, "CONFIG SET maxmemory 1mb maxmemory-policy allkeys-lru"), "+OK");
    for (shard, tag) in [(0, "b"), (1, "a")] {
        for number in 0..6 {
            assert_eq!(cluster.ask(shard, 0, &format!("SETRANGE {{{tag}}}{number} 99999 x")), ":100000");
        }
    }

    // One slot has all keys of its shard, so the number of slots says nothing about a move.
    for words in ["shard remove 2 --dry-run", "shard remove 2", &format!("shard move {SLOT} --to 2")] {
        let refusal = cluster.try_command(words).expect_err(words);
        assert!(refusal.contains("the move does not fit") && refusal.contains("--allow-eviction"), "{refusal}");
    }
    cluster.command("shard move 4000-8191 --to 2 --dry-run");
    assert_eq!([0, 1].map(|shard| cluster.ask(shard, 0, "DBSIZE")), [":6"; 2]);
    cluster.command("shard remove 2 --allow-eviction --dry-run");
}

#[test]
fn a_move_that_does_not_fit_is_rolled_back() {
    let cluster = Sharded::start(&[1, 1]);
    fill(&cluster, 0);
    let before = contents(&cluster, 0);
    assert_eq!(cluster.ask(1, 0, "CONFIG SET maxmemory 60kb"), "+OK");
    let refusal = cluster.try_command(&format!("shard move {SLOT} --to 2 --allow-eviction")).expect_err("no room");
    assert!(refusal.contains("was rolled back: the target has reached its memory limit"), "{refusal}");
    cluster.expect_soon(1, 0, "DBSIZE", ":0");
    assert_eq!(contents(&cluster, 0), before);
}
