//! `EVAL`, `EVALSHA` and `SCRIPT`.

use std::sync::Arc;

use kv_node_resp::Frame;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::{check, converse, exchange, node, talk, talk_to};
use crate::node::options::NodeOptions;
use crate::replication::backend::testing::TestBackend;

/// Runs the requests of a file, the lines that begin with `> `, and compares all replies.
#[track_caller]
fn check_file(backend: TestBackend, text: &str, greeting: &str) {
    let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with("# ")).collect();
    let requests: String =
        lines.iter().filter_map(|line| line.strip_prefix("> ")).map(|line| format!("{line}\r\n")).collect();
    let greeting_bytes = if greeting.is_empty() { 0 } else { talk(greeting).len() };
    let all = exchange(Arc::new(backend), NodeOptions::default(), format!("{greeting}{requests}").as_bytes());
    let replies: String = all[greeting_bytes..].iter().copied().map(char::from).collect();
    let mut replies = replies.split("\r\n").map(escaped);
    let mut request = "";
    for line in lines {
        match line.strip_prefix("> ") {
            Some(next) => request = next,
            None => assert_eq!(replies.next().as_deref(), Some(line), "{request}"),
        }
    }
    assert_eq!(replies.collect::<Vec<_>>(), [""]);
}

/// A line as the files have it. Each character is a byte.
fn escaped(line: &str) -> String {
    let escape = |byte: char| match byte {
        ' '..='~' => byte.to_string(),
        _ => format!("\\x{:02x}", u32::from(byte)),
    };
    line.chars().map(escape).collect()
}

#[test]
fn replies_are_those_of_redis() {
    for backend in [TestBackend::new, TestBackend::without_replica] {
        check_file(backend(), include_str!("../../../testdata/scripts/types.txt"), "");
        check_file(backend(), include_str!("../../../testdata/scripts/types3.txt"), "HELLO 3\r\n");
        check_file(backend(), include_str!("../../../testdata/scripts/errors.txt"), "");
        check_file(backend(), include_str!("../../../testdata/scripts/libraries.txt"), "");
    }
}

/// A client that gets `NOSCRIPT` sends the text once, and then the name again.
#[test]
fn a_script_is_known_by_its_name_after_eval() {
    let name = "65b45e1e1b8b36c8c3e885080b88ae484e64fde6";
    let evalsha = format!("EVALSHA {name} 1 a 1");
    check(
        &[&evalsha, "EVAL \"return redis.call('incrby', KEYS[1], ARGV[1])\" 1 a 1", &evalsha],
        "-NOSCRIPT No matching script. Please use EVAL.\r\n:1\r\n:2\r\n",
    );
}

/// The work of other clients in the same round is done again without the script.
#[test]
fn a_killed_script_has_written_nothing() {
    let backend = Arc::new(TestBackend::new());
    let node = node(Arc::clone(&backend), NodeOptions::default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let requests = [
        "EVAL \"return redis.call('incr', 'a')\" 0",
        "EVAL \"redis.call('incr', 'a') while true do redis.call('incr', 'a') end\" 0",
        "EVAL \"return redis.call('incr', 'a')\" 0",
    ];
    let sent = requests.join("\r\n") + "\r\n";
    let replies = runtime.block_on(async {
        let kill = async {
            while node.jobs.running_script() < 2 {
                tokio::task::yield_now().await;
            }
            assert_eq!(node.jobs.kill_script().await, Frame::OK);
        };
        tokio::join!(converse(Arc::clone(&node), sent.as_bytes()), kill).0
    });
    let replies = String::from_utf8(replies).unwrap();
    assert!(replies.starts_with(":1\r\n-ERR Script killed by user with SCRIPT KILL... script: "), "{replies}");
    assert!(replies.ends_with("\r\n:2\r\n"), "{replies}");
    assert_eq!(
        talk_to(backend, b"GET a\r\nSCRIPT KILL\r\n"),
        "$1\r\n2\r\n-NOTBUSY No scripts in execution right now.\r\n"
    );
}

/// What scripts may do to three keys.
const CHANGES: [&str; 24] = [
    "SET a 1",
    "SET b 2 EX 10",
    "SET a 3 NX",
    "SET a 4 PX 500 XX",
    "SET b 5 KEEPTTL",
    "SETRANGE a 100 x",
    "APPEND b yy",
    "INCR a",
    "INCRBY b 7",
    "DEL a",
    "DEL a b c",
    "GETDEL b",
    "EXPIRE a 5",
    "PEXPIREAT b 1000500",
    "EXPIRE a -1",
    "PERSIST a",
    "MSET a 8 c 9",
    "MSETNX b 10 c 11",
    "COPY a c REPLACE",
    "RENAME a b",
    "RENAMENX b c",
    "GETEX c PX 700",
    "EXPIRE c 3 XX LT",
    "FLUSHALL",
];

fn state_of(backend: &Arc<TestBackend>) -> String {
    let sent = "DBSIZE\r\nMGET a b c\r\nPTTL a\r\nPTTL b\r\nPTTL c\r\n";
    talk_to(Arc::clone(backend), sent.as_bytes())
}

proptest! {
    /// A script replicates only what is left of its changes.
    #[test]
    fn a_script_leaves_the_same_state_as_its_commands(
        // After up to 5 ms, `PTTL` may still tell the time of the last entry, and a script that
        // changes nothing makes none.
        scripts in vec((vec(select(CHANGES.to_vec()), 1..8), prop_oneof![Just(0), 6..900u64]), 1..5),
        has_replica: bool,
    ) {
        let by_script = Arc::new(if has_replica { TestBackend::new() } else { TestBackend::without_replica() });
        let by_command = Arc::new(TestBackend::new());
        for (commands, pause_ms) in scripts {
            let calls: Vec<String> =
                commands.iter().map(|command| format!("redis.pcall('{}')", command.replace(' ', "','"))).collect();
            talk_to(Arc::clone(&by_script), format!("EVAL \"{}\" 0\r\n", calls.join(" ")).as_bytes());
            talk_to(Arc::clone(&by_command), (commands.join("\r\n") + "\r\n").as_bytes());
            prop_assert_eq!(state_of(&by_script), state_of(&by_command), "{:?}", commands);
            by_script.advance(pause_ms);
            by_command.advance(pause_ms);
        }
    }
}

#[test]
fn a_command_that_would_wait_replies_at_once() {
    let replies = talk("EVAL \"return redis.pcall('WAITAOF', 1, 9, 1000)\" 0\r\nEVAL \"return 7\" 0\r\n");
    assert_eq!(replies, "*2\r\n:1\r\n:0\r\n:7\r\n");
}
