//! Settings, counters, slow requests and subscriptions: what monitoring tools ask for.

use std::sync::Arc;

use kv_repl::{ReadError, WriteError};

use super::{Connected, check, node, talk, talk_to};
use crate::node::options::NodeOptions;
use crate::replication::backend::testing::TestBackend;

/// Every request is slow enough for this limit.
const LOG_ALL: &str = "CONFIG SET slowlog-log-slower-than 0";

#[test]
fn settings_change_together_or_not_at_all() {
    let get = "CONFIG GET slowlog-*";
    let settings = |least_us: &str, count: &str| {
        let pairs = [("slowlog-log-slower-than", least_us), ("slowlog-max-len", count)];
        let pairs = pairs.map(|(name, value)| format!("${}\r\n{name}\r\n${}\r\n{value}\r\n", name.len(), value.len()));
        format!("*4\r\n{}", pairs.concat())
    };
    let set = "config set SLOWLOG-max-len 5 slowlog-log-slower-than -1";
    check(&[get, set, get], &(settings("10000", "128") + "+OK\r\n" + &settings("-1", "5")));
    let refused = |name: &str, reason: &str| {
        format!("-ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}\r\n")
    };
    let cases = [
        ("port 1", refused("port", "can't set immutable config")),
        ("slowlog-max-len x", refused("slowlog-max-len", "argument couldn't be parsed into an integer")),
        (
            "slowlog-max-len -1",
            refused("slowlog-max-len", "argument must be between 0 and 9223372036854775807 inclusive"),
        ),
        ("save \"\" SAVE \"\"", refused("SAVE", "duplicate parameter")),
        ("x 1", "-ERR Unknown option or number of arguments for CONFIG SET - 'x'\r\n".to_owned()),
        ("save", "-ERR wrong number of arguments for 'config|set' command\r\n".to_owned()),
    ];
    for (pairs, refusal) in cases {
        let line = format!("CONFIG SET slowlog-log-slower-than 7 {pairs}");
        check(&[&line, get], &(refusal + &settings("10000", "128")));
    }
    // Programs set what they need; here it is so.
    check(&["CONFIG SET save \"\" appendonly YES"], "+OK\r\n");
    check(&["CONFIG REWRITE"], "-ERR The server is running without a config file\r\n");
}

/// A pair counts 64 bytes beside its key and value.
#[test]
fn at_the_memory_limit_only_what_adds_data_is_refused() {
    let oom = "-OOM command not allowed when used memory > 'maxmemory'.\r\n";
    let lines = ["CONFIG SET maxmemory 100b", "SET a 1", "SET b 1", "APPEND a 2", "GET a", "DEL a", "SET b 1"];
    check(&lines, &format!("+OK\r\n+OK\r\n{oom}:2\r\n$2\r\n12\r\n:1\r\n+OK\r\n"));
    let limit = |bytes: &str| format!("*2\r\n$9\r\nmaxmemory\r\n${}\r\n{bytes}\r\n", bytes.len());
    let get = "CONFIG GET maxmemory";
    check(&[get, "CONFIG SET maxmemory 1kb", get], &(limit("0") + "+OK\r\n" + &limit("1024")));
    check(&["CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0", "SET a 1"], "+OK\r\n+OK\r\n+OK\r\n");
    // Together with a setting of this node: both, or none.
    let get = "CONFIG GET slowlog-max-len maxmemory";
    let both = |bytes: &str, count: &str| {
        let limit = limit(bytes).replacen("*2", "*4", 1);
        format!("{limit}$15\r\nslowlog-max-len\r\n${}\r\n{count}\r\n", count.len())
    };
    let refusal =
        "-ERR CONFIG SET failed (possibly related to argument 'maxmemory') - argument must be a memory value\r\n";
    check(&["CONFIG SET slowlog-max-len 5 maxmemory x", get], &(refusal.to_owned() + &both("0", "128")));
    check(&["CONFIG SET slowlog-max-len 5 maxmemory 7", get], &("+OK\r\n".to_owned() + &both("7", "5")));
    let info = talk("CONFIG SET maxmemory 1mb\r\nSET a 1\r\nINFO memory\r\n");
    for field in ["used_memory_dataset:66", "maxmemory:1048576", "maxmemory_human:1.00M", "maxmemory_policy:noeviction"]
    {
        assert!(info.contains(&format!("{field}\r\n")), "{field} in {info}");
    }
}

#[test]
fn the_used_memory_is_what_the_limit_counts() {
    let value = "x".repeat(2000);
    let told = talk(&format!("SET a {value}\r\nINFO memory\r\nDEL a\r\nSET a 1\r\nINFO memory\r\nMEMORY STATS\r\n"));
    let values = |name: &str| -> Vec<&str> {
        told.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(':')).collect()
    };
    let [large, "66"] = values("used_memory_dataset")[..] else { panic!("{told}") };
    assert_eq!(values("used_memory"), [large, "66"]);
    assert_eq!(values("used_memory_peak"), [large, large]);
    assert_eq!(values("used_memory_human"), ["2.02K", "66B"]);
    assert!(told.contains("total.allocated\r\n:66\r\n") && told.contains(&format!("peak.allocated\r\n:{large}\r\n")));

    let resident: u64 = values("used_memory_rss")[1].parse().expect("a number");
    assert!(resident > 1 << 20, "{told}");
    assert_eq!(values("mem_fragmentation_ratio")[1], format!("{:.2}", resident as f64 / 66.0));
    assert!(talk("INFO memory\r\n").contains("\nused_memory:1\r\n"), "programs divide by it");
}

#[test]
fn a_full_disk_takes_only_commands_that_remove_data() {
    let backend = Arc::new(TestBackend::new());
    backend.fill_disk();
    let told = talk_to(backend, b"SET a 1\r\nGET a\r\nDEL a\r\nFLUSHALL\r\nPING\r\n");
    let (refusal, others) = told.split_once("\r\n").expect("several replies");
    assert!(refusal.starts_with("-MISCONF this node's disk is full"), "{refusal}");
    assert_eq!(others, "$-1\r\n:0\r\n+OK\r\n+PONG\r\n");
}

#[test]
fn counters_begin_again() {
    let told = talk("nonsense\r\nGET\r\nINCRBY a x\r\nINFO\r\nCONFIG RESETSTAT\r\nINFO\r\n");
    let (before, after) = told.split_once("+OK\r\n").expect("two reports");
    assert!(before.contains("errorstat_ERR:count=3\r\n") && !after.contains("errorstat_"), "{told}");
    assert!(after.contains("total_commands_processed:0\r\n"), "{after}");
    let node = node(Arc::new(TestBackend::new()), NodeOptions::default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(super::converse(Arc::clone(&node), b"nonsense\r\nGET\r\nEVALSHA x 0\r\nPING\r\n"));
    let info = runtime.block_on(super::converse(node, b"INFO errorstats\r\nINFO stats\r\n"));
    let info = String::from_utf8(info).expect("text");
    for field in ["errorstat_ERR:count=2", "errorstat_NOSCRIPT:count=1", "total_error_replies:3"] {
        assert!(info.contains(&format!("{field}\r\n")), "{field} in {info}");
    }
}

/// What the panels of common dashboards show.
#[test]
fn the_work_of_each_command_is_counted() {
    let node = node(Arc::new(TestBackend::new()), NodeOptions::default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let ask = |requests: &[u8]| {
        let told = runtime.block_on(super::converse(Arc::clone(&node), requests));
        String::from_utf8(told).expect("text")
    };
    let requests = b"SET a 1\r\nGET a\r\nGET b\r\nSET c 1\r\nMGET a b c\r\nGET\r\nINCRBY a x\r\n";
    let replies = ask(requests);
    ask(b"MULTI\r\nGET a\r\nSET a 2\r\nEXEC\r\n");
    let info = ask(b"INFO all\r\n");
    // The reads between two writes count, too.
    for field in ["keyspace_hits:4", "keyspace_misses:2", "expired_keys:0", "evicted_keys:0"] {
        assert!(info.contains(&format!("{field}\r\n")), "{field} in {info}");
    }
    let number = |name: &str| {
        let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.and_then(|value| value.parse::<usize>().ok()).expect("a number")
    };
    assert!(number("total_net_input_bytes") >= requests.len(), "{info}");
    assert!(number("total_net_output_bytes") >= replies.len(), "{info}");
    let of = |name: &str| info.lines().find(|line| line.starts_with(&format!("cmdstat_{name}:"))).expect("counted");
    assert!(of("get").starts_with("cmdstat_get:calls=3,usec="), "{}", of("get"));
    assert!(of("get").ends_with(",rejected_calls=1,failed_calls=0"), "{}", of("get"));
    assert!(of("incrby").ends_with(",rejected_calls=0,failed_calls=1"), "{}", of("incrby"));
    assert!(info.contains("latency_percentiles_usec_set:p50="), "{info}");
}

#[tokio::test]
async fn slow_requests_are_shown() {
    let node = node(Arc::new(TestBackend::new()), NodeOptions::default());
    let mut one = Connected::to(&node, 1);
    one.check("SLOWLOG GET", "*0\r\n").await;
    one.check("LATENCY LATEST", "*0\r\n").await;
    one.check(LOG_ALL, "+OK\r\n").await;
    one.check("SET a 1", "+OK\r\n").await;
    one.check("CLIENT SETNAME me", "+OK\r\n").await;
    one.check("GET a", "$1\r\n1\r\n").await;
    let entries = node.slow.entries(9);
    let shown = entries.iter().map(|entry| (entry.id, entry.request[0].clone(), &entry.client_name[..]));
    let expected = [(3, "GET", "me"), (2, "CLIENT", "me"), (1, "SET", ""), (0, "CONFIG", "")];
    assert_eq!(shown.collect::<Vec<_>>(), expected.map(|(id, word, name)| (id, word.into(), name.as_bytes())));
    let (at, took) = (entries[0].at_s, entries[0].took.as_micros());
    let entry = format!("*6\r\n:3\r\n:{at}\r\n:{took}\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n$0\r\n\r\n$2\r\nme\r\n");
    one.check("SLOWLOG GET 1", &format!("*1\r\n{entry}")).await;
    one.check("SLOWLOG LEN", ":5\r\n").await;
    one.check("SLOWLOG GET -2", "-ERR count should be greater than or equal to -1\r\n").await;
    one.check("SLOWLOG RESET", "+OK\r\n").await;
    assert_eq!(node.slow.entries(9).into_iter().map(|entry| entry.request).collect::<Vec<_>>(), [["SLOWLOG", "RESET"]]);
}

#[tokio::test]
async fn waiting_for_a_confirmation_is_a_sample() {
    let backend = Arc::new(TestBackend::unconfirmed());
    let node = node(Arc::clone(&backend), NodeOptions::default());
    let (mut one, mut two) = (Connected::to(&node, 1), Connected::to(&node, 2));
    one.check("CONFIG SET latency-monitor-threshold 1", "+OK\r\n").await;
    one.send("SET a 1").await;
    // The write runs as soon as another session does.
    two.check("PING", "+PONG\r\n").await;
    let started = std::time::Instant::now();
    while started.elapsed().as_millis() < 5 {
        two.check("PING", "+PONG\r\n").await;
    }
    backend.confirm();
    one.expect("+OK\r\n").await;
    let event = node.slow.events().into_values().next().expect("one kind was slow");
    let (at_s, took_ms) = event.samples[0];
    one.check("LATENCY HISTORY WRITE", &format!("*1\r\n*2\r\n:{at_s}\r\n:{took_ms}\r\n")).await;
    let latest = format!("*1\r\n*4\r\n$5\r\nwrite\r\n:{at_s}\r\n:{took_ms}\r\n:{took_ms}\r\n");
    one.check("LATENCY LATEST", &latest).await;
    one.check("LATENCY HISTORY read", "*0\r\n").await;
    one.check("LATENCY RESET read", ":0\r\n").await;
    one.check("LATENCY RESET", ":1\r\n").await;
    one.check("LATENCY LATEST", "*0\r\n").await;
}

#[test]
fn requests_are_in_the_histogram_of_their_command() {
    let node = node(Arc::new(TestBackend::new()), NodeOptions::default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let say = |lines: &[&str]| {
        let sent = lines.join("\r\n") + "\r\n";
        String::from_utf8(runtime.block_on(super::converse(Arc::clone(&node), sent.as_bytes()))).expect("text")
    };
    say(&["PING", "GET a", "SET a 1", "GET a", "WATCH a", "MULTI", "GET a", "EXEC", "CONFIG GET save", "KV.STATUS"]);
    say(&["GET", "nonsense", "SET a 1 x", "ping"]);
    let calls = |reply: &str| -> Vec<(String, u64)> {
        let names = reply.split("\r\n$5\r\ncalls\r\n:").collect::<Vec<_>>();
        let name =
            |before: &str| before.trim_end_matches("\r\n*4").rsplit("\r\n").next().unwrap_or_default().to_owned();
        let count = |after: &str| after.split("\r\n").next().and_then(|count| count.parse().ok()).expect("a count");
        names.windows(2).map(|pair| (name(pair[0]), count(pair[1]))).collect()
    };
    let mut all = calls(&say(&["LATENCY HISTOGRAM"]));
    all.sort();
    let expected = [
        ("config|get", 1),
        ("exec", 1),
        ("get", 2),
        ("kv.status", 1),
        ("multi", 1),
        ("ping", 2),
        // One of them had a mistake, which only the command itself has found.
        ("set", 2),
        ("watch", 1),
    ];
    assert_eq!(all, expected.map(|(name, count)| (name.to_owned(), count)));
    let some = say(&["LATENCY HISTOGRAM nonsense config SET incr"]);
    assert_eq!(calls(&some), [("config|get".to_owned(), 1), ("set".to_owned(), 2)]);
    let one = say(&["HELLO 3", "LATENCY HISTOGRAM config|get"]);
    let one = one.split_once("%1\r\n$10\r\nconfig|get\r\n%2\r\n$5\r\ncalls\r\n:1\r\n").expect("a map").1;
    assert!(one.starts_with("$14\r\nhistogram_usec\r\n%1\r\n:") && one.ends_with("\r\n:1\r\n"), "{one}");
    assert_eq!(say(&["CONFIG RESETSTAT", "LATENCY HISTOGRAM get set"]), "+OK\r\n*0\r\n");
}

#[test]
fn the_doctor_says_what_to_look_at() {
    assert!(talk("LATENCY DOCTOR\r\n").contains("No request has taken 100 ms or more.\n"));
    let off = talk("CONFIG SET latency-monitor-threshold 0\r\nLATENCY DOCTOR\r\n");
    assert!(off.contains("set latency-monitor-threshold"), "{off}");
}

#[test]
fn subscribers_send_little_else() {
    let subscribed = |count| format!("*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:{count}\r\n");
    let pattern = "*3\r\n$10\r\npsubscribe\r\n$2\r\nb*\r\n:2\r\n";
    let refused = "-ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed \
                   in this context\r\n";
    check(
        &["SUBSCRIBE a a", "PSUBSCRIBE b*", "GET a", "PING", "ping x"],
        &(subscribed(1)
            + &subscribed(1)
            + pattern
            + refused
            + "*2\r\n$4\r\npong\r\n$0\r\n\r\n*2\r\n$4\r\npong\r\n$1\r\nx\r\n"),
    );
    let ended = "*3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:0\r\n";
    check(&["SUBSCRIBE a", "UNSUBSCRIBE", "GET a"], &(subscribed(1) + ended + "$-1\r\n"));
    check(&["UNSUBSCRIBE", "UNSUBSCRIBE a"], &("*3\r\n$11\r\nunsubscribe\r\n$-1\r\n:0\r\n".to_owned() + ended));
    check(&["SUBSCRIBE a", "RESET", "PING"], &(subscribed(1) + "+RESET\r\n+PONG\r\n"));
    check(&["SUBSCRIBE a", "QUIT"], &(subscribed(1) + "+OK\r\n"));
    check(&["MULTI", "SUBSCRIBE a", "EXEC"], &format!("+OK\r\n+QUEUED\r\n*1\r\n{}", subscribed(1)));
    let pushed = talk("HELLO 3\r\nSUBSCRIBE a\r\nGET a\r\nPING\r\n");
    assert!(pushed.ends_with(">3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n_\r\n+PONG\r\n"), "{pushed}");
}

#[test]
fn checkpoints_are_written_on_request() {
    let started = "+Background saving started\r\n".repeat(2);
    check(&["SET a 1", "SAVE", "BGSAVE", "BGSAVE schedule"], &("+OK\r\n".repeat(2) + &started));
    check(&["BGSAVE now"], "-ERR syntax error\r\n");
    let backend = TestBackend::new();
    std::fs::remove_dir_all(backend.dir.path()).expect("it is there");
    std::fs::write(backend.dir.path(), "").expect("a file takes its place");
    let refusal = talk_to(Arc::new(backend), b"SAVE\r\n");
    assert!(
        refusal.starts_with("-ERR no checkpoint was written: ") && refusal.contains("Not a directory"),
        "{refusal}"
    );
    let saved: u64 = talk("LASTSAVE\r\n")[1..].trim_end().parse().expect("a number");
    assert!(saved > 1_700_000_000);
    check(&["module load x"], "-ERR unknown subcommand 'load'. Try MODULE HELP.\r\n");
}

/// What StackExchange.Redis, Redis Insight and others send when they connect.
#[test]
fn tools_can_connect() {
    let stack_exchange = [
        "CLIENT SETNAME shop",
        "CLIENT SETINFO lib-name SE.Redis",
        "CONFIG GET timeout",
        "CONFIG GET replica-read-only",
        "CONFIG GET databases",
        "INFO replication",
        "INFO server",
        "CLUSTER NODES",
        "ECHO id",
    ];
    let insight = ["INFO", "MODULE LIST", "DBSIZE", "ACL WHOAMI", "CLIENT LIST", "SLOWLOG GET 10", "COMMAND", "SCAN 0"];
    for lines in [&stack_exchange[..], &insight] {
        for protocol in ["HELLO 2", "HELLO 3"] {
            let replies = talk(&(protocol.to_owned() + "\r\n" + &lines.join("\r\n") + "\r\n"));
            let refused = replies.lines().find(|line| line.starts_with('-'));
            assert_eq!(refused, None, "{lines:?}");
        }
    }
    check(
        &["NOSUCH MASTERS", "PING"],
        "-ERR unknown command 'NOSUCH', with args beginning with: 'MASTERS' \r\n+PONG\r\n",
    );
}

/// A connection has one backup, which it reads to the end.
#[test]
fn a_backup_is_read_in_pieces() {
    let backend = Arc::new(TestBackend::new());
    let index = backend.applied().next();
    let told = talk_to(backend, b"SET key value\r\nKV.BACKUP\r\nKV.BACKUPNEXT\r\nKV.BACKUPNEXT\r\nKV.BACKUPNEXT\r\n");
    let begins = format!(
        "+OK\r\n*8\r\n$5\r\nindex\r\n:{index}\r\n$4\r\nterm\r\n:2\r\n$4\r\nkeys\r\n:1\r\n$5\r\nbytes\r\n:8\r\n$"
    );
    assert!(told.starts_with(&begins) && told.contains("\r\nKVBACKUP"), "{told}");
    let none = "-ERR no backup in progress: start one with KV.BACKUP, and request each chunk within a minute\r\n";
    assert!(told.ends_with(&format!("\r\n$-1\r\n{none}")), "{told}");
    check(&["KV.BACKUPNEXT"], none);
    check(&["KV.BACKUP now"], "-ERR syntax error\r\n");
    assert!(talk("SET a 1\r\nKV.BACKUP stale\r\nRESET\r\nKV.BACKUPNEXT\r\n").ends_with(&format!("+RESET\r\n{none}")));
    // A node without data has nothing to give.
    let refusing = Arc::new(TestBackend::refusing(WriteError::NoLeader, ReadError::NoLeader));
    assert!(talk_to(Arc::clone(&refusing), b"KV.BACKUP STALE\r\n").starts_with('-'));
    assert!(talk_to(refusing, b"KV.BACKUP\r\n").starts_with("-LOADING this node is not in a cluster yet"));
}

#[test]
fn error_codes_keep_their_bytes() {
    let sent = b"EVAL \"return redis.error_reply('\\xff:A b')\" 0\r\nINFO errorstats\r\n";
    let told = super::exchange(Arc::new(TestBackend::new()), NodeOptions::default(), sent).escape_ascii().to_string();
    assert!(told.contains(r"errorstat_\xff_A:count=1"), "{told}");
}

#[test]
fn tools_find_the_fields_of_redis() {
    assert!(talk("INFO stats\r\n").contains("tracking_total_keys:0\r\n"));
    check(&["CONFIG GET hash-max-listpack-entries"], "*2\r\n$25\r\nhash-max-listpack-entries\r\n$3\r\n512\r\n");
    let fields = |count| (0..count).map(|field| format!(" {field} v")).collect::<String>();
    let (small, large) = (format!("HSET a{}", fields(512)), format!("HSET b{}", fields(513)));
    let replies = ":512\r\n:513\r\n$8\r\nlistpack\r\n$9\r\nhashtable\r\n";
    check(&[&small, &large, "OBJECT ENCODING a", "OBJECT ENCODING b"], replies);
    let stats = talk("HELLO 3\r\nMEMORY STATS\r\n");
    for field in ["peak.allocated\r\n:", "dataset.percentage\r\n,", "peak.percentage\r\n,", "fragmentation\r\n,"] {
        assert!(stats.contains(field), "{field} in {stats}");
    }
    check(&["MEMORY PURGE", "MEMORY MALLOC-STATS"], "+OK\r\n$45\r\nStats not supported for the current allocator\r\n");
}

#[test]
fn a_group_that_has_read_more_than_was_added_has_a_negative_lag() {
    let told = talk("XADD s 1 f v\r\nXGROUP CREATE s g 1 ENTRIESREAD 2\r\nXINFO GROUPS s\r\n");
    assert!(told.ends_with("lag\r\n:-1\r\n"), "{told}");
}
