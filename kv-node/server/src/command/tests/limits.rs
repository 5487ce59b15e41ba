//! A transaction or script is whole or absent, whatever limit it meets.

use std::sync::Arc;

use kv_store::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use crate::node::options::NodeOptions;
use crate::replication::backend::Backend;
use crate::replication::backend::testing::{PATIENCE, TestBackend};

const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";
const ABORTED: &str = "-EXECABORT Transaction discarded because of: ";
const UNCHANGED: &str = "100 job - -";

/// The ways to send commands as one unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Multi,
    /// With a command for which the executor runs the transaction.
    MultiWithDbSize,
    /// With this first line.
    Script(&'static str),
    ScriptInMulti(&'static str),
}

const WAYS: [Way; 5] =
    [Way::Multi, Way::MultiWithDbSize, Way::Script(""), Way::Script("#!lua\n"), Way::ScriptInMulti("")];

/// The scripts here take long, and their time limit runs on the real clock.
fn talk_to(backend: Arc<TestBackend>, sent: &[u8]) -> String {
    super::talk_with(backend, NodeOptions { script_time_max: PATIENCE, ..NodeOptions::default() }, sent)
}

fn request<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    let words: Vec<String> = words.into_iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{}", words.len(), words.concat())
}

/// Sends a unit, and returns the reply to its last request.
fn send(backend: &Arc<TestBackend>, way: Way, commands: &[&str]) -> String {
    let plain: String = commands.iter().map(|command| request(command.split(' '))).collect();
    let script = |first_line: &str| {
        let calls = commands.iter().map(|command| format!("redis.call('{}')\n", command.replace(' ', "','")));
        request(["EVAL", &format!("{first_line}{}", calls.collect::<String>()), "0"])
    };
    let sent = match way {
        Way::Multi => format!("MULTI\r\n{plain}EXEC\r\n"),
        Way::MultiWithDbSize => format!("MULTI\r\nDBSIZE\r\n{plain}EXEC\r\n"),
        Way::Script(first_line) => script(first_line),
        Way::ScriptInMulti(first_line) => format!("MULTI\r\n{}EXEC\r\n", script(first_line)),
    };
    let replies = talk_to(Arc::clone(backend), sent.as_bytes());
    replies.rsplit("+QUEUED\r\n").next().unwrap_or_default().to_owned()
}

/// A node with money in `alice` and a job in `todo`.
fn node() -> Arc<TestBackend> {
    let backend = Arc::new(TestBackend::new());
    assert_eq!(talk_to(Arc::clone(&backend), b"MSET alice 100 todo job\r\n"), "+OK\r\n");
    backend
}

/// The same with no byte of memory left.
fn full_node() -> Arc<TestBackend> {
    let backend = node();
    let replies = talk_to(Arc::clone(&backend), b"CONFIG SET maxmemory 143\r\nAPPEND todo x\r\nSET todo job\r\n");
    assert_eq!(replies, format!("+OK\r\n-{OOM}\r\n+OK\r\n"));
    backend
}

/// The values of `alice`, `todo`, `bob` and `finished`.
fn state(backend: &Arc<TestBackend>) -> String {
    let reply = talk_to(Arc::clone(backend), b"MGET alice todo bob finished\r\n").replace("$-1", "-");
    reply.lines().skip(1).filter(|line| !line.starts_with('$')).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_transfer_that_does_not_fit_is_refused_whole() {
    for way in WAYS {
        let backend = full_node();
        let reply = send(&backend, way, &["DECRBY alice 10", "INCRBY bob 10"]);
        let expected = if let Way::Script(_) = way { format!("-{OOM}\r\n") } else { format!("{ABORTED}{OOM}\r\n") };
        assert_eq!((reply, &state(&backend)[..]), (expected, UNCHANGED), "{way:?}");
    }
}

#[test]
fn a_unit_that_frees_what_it_takes_fits() {
    for way in WAYS {
        let backend = full_node();
        send(&backend, way, &["DECRBY alice 1", "SET bob job", "DEL todo"]);
        assert_eq!(state(&backend), "99 - job -", "{way:?}");
    }
}

#[test]
fn scripts_exceed_the_memory_limit_where_redis_lets_them() {
    let (moves, adds) = (["DEL todo", "SET finished job"], ["SET finished job", "DEL todo"]);
    let allow_oom = "#!lua flags=allow-oom\n";
    for (first_line, commands, is_done) in [
        ("", moves, true),
        ("", adds, false),
        ("#!lua\n", moves, false),
        (allow_oom, moves, true),
        (allow_oom, adds, true),
    ] {
        for way in [Way::Script(first_line), Way::ScriptInMulti(first_line)] {
            let backend = full_node();
            let reply = send(&backend, way, &commands);
            let expected = if is_done { "100 - - job" } else { UNCHANGED };
            let case = format!("{way:?} {commands:?}: {reply}");
            assert_eq!((&state(&backend)[..], reply.contains(OOM)), (expected, !is_done), "{case}");
            assert_eq!(talk_to(backend, b"SET later 1\r\n"), format!("-{OOM}\r\n"), "{case}");
        }
    }
}

#[test]
fn an_exempt_script_lets_nothing_else_exceed_the_limit() {
    let exempt = request(["EVAL", "#!lua flags=allow-oom\nreturn redis.call('SET', 'finished', 'job')", "0"]);
    let backend = full_node();
    let replies = talk_to(Arc::clone(&backend), format!("MULTI\r\n{exempt}SET bob 1\r\nEXEC\r\n").as_bytes());
    assert!(replies.ends_with(&format!("{ABORTED}{OOM}\r\n")), "{replies}");
    assert_eq!(state(&backend), UNCHANGED);

    let counted = request(["EVAL", "redis.call('DECR', 'alice') redis.call('SET', 'bob', 1)", "0"]);
    let replies = talk_to(Arc::clone(&backend), format!("{counted}{exempt}{counted}SETBIT bob 1 1\r\n").as_bytes());
    assert_eq!(replies, format!("-{OOM}\r\n+OK\r\n-{OOM}\r\n-{OOM}\r\n"));
    assert_eq!(state(&backend), "100 job - job");
}

#[test]
fn a_script_can_catch_the_refusal_of_its_first_write() {
    let backend = full_node();
    let script = "local refused = redis.pcall('SET', 'bob', 1) redis.call('DEL', 'todo') return refused.err";
    let reply = talk_to(Arc::clone(&backend), request(["EVAL", script, "0"]).as_bytes());
    assert!(reply.starts_with('$') && reply.contains(OOM), "{reply}");
    assert_eq!(state(&backend), "100 - - -");
}

#[test]
fn a_size_limit_discards_the_unit() {
    for too_large in [
        format!("SET {} 1", "k".repeat(KEY_BYTES_MAX + 1)),
        format!("SETRANGE bob {VALUE_BYTES_MAX} x"),
        format!("SETBIT bob {} 1", VALUE_BYTES_MAX * 8),
        format!("BITFIELD bob SET u8 {} 1", VALUE_BYTES_MAX * 8 - 1),
    ] {
        for way in WAYS {
            let backend = node();
            let reply = send(&backend, way, &["DEL todo", &too_large, "DEL alice"]);
            let start = if let Way::Script(_) = way { "-ERR " } else { ABORTED };
            assert!(reply.starts_with(start), "{way:?} {too_large:.20}: {reply}");
            assert_eq!(state(&backend), UNCHANGED, "{way:?} {too_large:.20}");
        }
    }
}

/// Redis refuses these too, and goes on with the transaction.
#[test]
fn a_mistake_of_the_client_fails_alone() {
    for mistake in ["INCR todo", "SETRANGE bob 536870912 x", "SETBIT bob 4294967296 1"] {
        for way in [Way::Multi, Way::MultiWithDbSize] {
            let backend = node();
            let reply = send(&backend, way, &["DEL alice", mistake, "SET finished job"]);
            assert!(reply.starts_with('*') && reply.contains("\r\n-ERR "), "{way:?} {mistake}: {reply}");
            assert_eq!(state(&backend), "- job - job", "{way:?} {mistake}");
        }
    }
}

#[test]
fn a_full_disk_discards_the_unit() {
    for way in WAYS {
        let backend = node();
        backend.fill_disk();
        let reply = send(&backend, way, &["DEL todo", "SET finished job"]);
        assert!(reply.contains("MISCONF"), "{way:?}: {reply}");
        assert_eq!(state(&backend), UNCHANGED, "{way:?}");
        send(&backend, way, &["DEL todo", "DEL alice"]);
        assert_eq!(state(&backend), "- - - -", "{way:?}");
    }
}

#[tokio::test]
async fn a_disk_that_fills_before_exec_discards_the_transaction() {
    let backend = Arc::new(TestBackend::new());
    let mut client = super::Connected::to(&super::node(Arc::clone(&backend), Default::default()), 1);
    client.check("SET todo job\r\nMULTI\r\nDEL todo\r\nSET finished job", "+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n").await;
    backend.fill_disk();
    client.check("EXEC", &format!("{ABORTED}MISCONF")).await;
    backend.read(&mut |view| assert!(view.get(b"todo").is_some()));
}

#[test]
#[ignore = "runs scripts or transactions up to their limits"]
fn a_script_that_is_stopped_discards_its_transaction() {
    let backend = node();
    let script = "for i = 1, 40 do redis.call('SETRANGE', 'large:' .. i, 16000000, 'x') end";
    let sent = format!("MULTI\r\nDEL todo\r\n{}DEL alice\r\nEXEC\r\n", request(["EVAL", script, "0"]));
    let replies = super::talk_to(Arc::clone(&backend), sent.as_bytes());
    assert!(replies.contains(&format!("{ABORTED}ERR Script killed")), "{replies}");
    assert_eq!(state(&backend), UNCHANGED);
}

#[test]
#[ignore = "runs scripts or transactions up to their limits"]
fn a_transaction_is_discarded_before_it_takes_all_memory() {
    let backend = full_node();
    let commands: Vec<String> = (0..10_000).map(|number| format!("SETRANGE {number} 16000000 x")).collect();
    let reply = send(&backend, Way::MultiWithDbSize, &commands.iter().map(String::as_str).collect::<Vec<_>>());
    assert!(reply.starts_with(&format!("{ABORTED}OOM")), "{reply}");
}

/// Every run of the first script looks up one key.
#[test]
fn discarded_scripts_do_not_each_repeat_those_before_them() {
    let refused = request(["EVAL", "redis.call('DECR', 'alice') redis.call('SET', 'bob', 1)", "0"]);
    let first = request(["EVAL", "return redis.call('GET', 'todo')", "0"]);
    let sent = format!("{first}{}INFO stats\r\n", refused.repeat(50));
    let replies = talk_to(full_node(), sent.as_bytes());
    assert_eq!(replies.matches(OOM).count(), 50);
    assert!(replies.contains("keyspace_hits:1\r\n"), "{replies}");
}

#[test]
fn the_replies_of_a_unit_are_limited_together() {
    let backend = node();
    talk_to(Arc::clone(&backend), b"SETRANGE large 16000000 x\r\n");
    let commands = [&["DEL todo"][..], &["GET large"; 40]].concat();
    let reply = send(&backend, Way::MultiWithDbSize, &commands);
    assert!(reply.starts_with(&format!("{ABORTED}ERR its keys and replies")), "{reply:.100}");
    assert_eq!(state(&backend), UNCHANGED);
}

#[test]
fn an_element_that_a_script_writes_many_times_counts_once() {
    for (write, read) in [("'hset','k','f',v..i", "HSTRLEN k f"), ("'lset','l',0,v..i", "LLEN l")] {
        // Together the writes exceed what one entry holds, and half of the memory of a request.
        let script = format!("local v = string.rep('x', 2^20) for i = 1, 20 do redis.call({write}) end");
        let sent = format!("RPUSH l a\r\n{}{read}\r\n", request(["EVAL", &script, "0"]));
        let length = if read == "LLEN l" { 1 } else { (1 << 20) + 2 };
        let options = NodeOptions { request_bytes_max: 16 << 20, script_time_max: PATIENCE, ..NodeOptions::default() };
        assert_eq!(
            super::talk_with(node(), options, sent.as_bytes()),
            format!(":1\r\n$-1\r\n:{length}\r\n"),
            "{write}"
        );
    }
}

#[test]
fn the_fields_that_a_script_gives_a_ttl_count_as_its_memory() {
    let script = "local long = string.rep('x', 2^16) for i = 1, 400 do local f = i .. long \
        redis.call('hset','h',f,1) redis.call('hexpire','h',9,'FIELDS',1,f) redis.call('hdel','h',f) end";
    let options = NodeOptions { request_bytes_max: 16 << 20, script_time_max: PATIENCE, ..NodeOptions::default() };
    let reply = super::talk_with(node(), options, request(["EVAL", script, "0"]).as_bytes());
    assert!(reply.starts_with('-') && reply.contains("too much memory"), "{reply}");
}

#[test]
fn ttls_count_by_the_second_formula_but_are_never_refused() {
    for way in WAYS {
        let backend = full_node();
        assert_eq!(talk_to(Arc::clone(&backend), b"CONFIG SET maxmemory-formula 2\r\n"), "+OK\r\n");
        let reply = send(&backend, way, &["SET todo new", "EXPIRE todo 1000"]);
        assert_eq!(state(&backend), "100 new - -", "{way:?}: {reply}");
        let info = talk_to(Arc::clone(&backend), b"INFO memory\r\n");
        assert!(info.contains("dataset:163\r\nused_memory_dataset_formula_1:143\r\n"), "{info}");
        assert!(send(&backend, way, &["APPEND todo x", "PERSIST todo"]).contains(OOM), "{way:?}");
    }
}
