//! `MULTI`, `EXEC` and `WATCH`, and pipelines that mix reads and writes.

use std::sync::Arc;

use super::{check, talk, talk_to};
use crate::replication::backend::testing::TestBackend;

#[test]
fn a_transaction_replies_with_an_array() {
    check(
        &["MULTI", "SET a 1", "INCR a", "GET a", "MGET a b", "PING", "EXEC", "GET a"],
        "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n\
         *5\r\n+OK\r\n:2\r\n$1\r\n2\r\n*2\r\n$1\r\n2\r\n$-1\r\n+PONG\r\n$1\r\n2\r\n",
    );
    check(&["MULTI", "GET a", "STRLEN a", "EXEC"], "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n$-1\r\n:0\r\n");
    check(&["MULTI", "EXEC", "SET a 1"], "+OK\r\n*0\r\n+OK\r\n");
}

/// As in Redis: an error that shows before `EXEC` discards everything, one that shows at `EXEC`
/// only fails its command.
#[test]
fn errors_when_queueing_and_when_executing() {
    let aborted = "-EXECABORT Transaction discarded because of previous errors.\r\n";
    for (wrong, error) in [
        ("NONSENSE", "-ERR unknown command 'NONSENSE', with args beginning with: \r\n"),
        ("GET", "-ERR wrong number of arguments for 'get' command\r\n"),
    ] {
        check(&["MULTI", "SET a 1", wrong, "EXEC", "GET a"], &format!("+OK\r\n+QUEUED\r\n{error}{aborted}$-1\r\n"));
    }
    check(
        &["SET a x", "MULTI", "INCR a", "SET b 1 BAD", "SET c 1", "EXEC", "GET c"],
        "+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n-ERR value is not an integer or out of range\r\n\
         -ERR syntax error\r\n+OK\r\n$1\r\n1\r\n",
    );
}

#[test]
fn a_transaction_can_be_discarded() {
    check(&["EXEC", "DISCARD", "UNWATCH"], "-ERR EXEC without MULTI\r\n-ERR DISCARD without MULTI\r\n+OK\r\n");
    let nested = "-ERR MULTI calls can not be nested\r\n";
    check(&["multi", "MULTI", "SET a 1", "discard", "GET a"], &format!("+OK\r\n{nested}+QUEUED\r\n+OK\r\n$-1\r\n"));
    check(&["MULTI", "SET a 1", "RESET", "GET a"], "+OK\r\n+QUEUED\r\n+RESET\r\n$-1\r\n");
    check(&["MULTI", "QUIT", "SET a 1"], "+OK\r\n+OK\r\n");
}

#[test]
fn a_watched_key_that_changed_stops_the_transaction() {
    let queued = "+OK\r\n+QUEUED\r\n";
    for (read_or_write, unchanged) in [("SET b 1", "*1\r\n+OK\r\n"), ("GET a", "*1\r\n$-1\r\n")] {
        let lines = ["WATCH a b", "SET c 1", "MULTI", read_or_write, "EXEC"];
        check(&lines, &format!("+OK\r\n+OK\r\n{queued}{unchanged}"));
        let lines = ["WATCH a b", "SET b 1", "MULTI", read_or_write, "EXEC", "MULTI", "PING", "EXEC"];
        check(&lines, &format!("+OK\r\n+OK\r\n{queued}*-1\r\n{queued}*1\r\n+PONG\r\n"));
        for forget in ["UNWATCH", "RESET"] {
            let lines = ["WATCH b", "SET b 1", forget, "MULTI", read_or_write, "EXEC"];
            assert!(!super::talk(&(lines.join("\r\n") + "\r\n")).contains("*-1"), "{forget}");
        }
    }
    check(&["MULTI", "WATCH a", "EXEC"], "+OK\r\n-ERR WATCH inside MULTI is not allowed\r\n*0\r\n");
}

/// Commands whose replies need the whole state have no op. The executor runs such transactions.
#[test]
fn a_transaction_may_look_at_all_keys() {
    let queued = "+QUEUED\r\n".repeat(4);
    check(
        &["SET a 1", "WATCH a", "MULTI", "DBSIZE", "SET b 2", "DBSIZE", "SCAN 0", "EXEC", "GET b"],
        &format!(
            "+OK\r\n+OK\r\n+OK\r\n{queued}*4\r\n:1\r\n+OK\r\n:2\r\n*2\r\n$1\r\n0\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n$1\r\n2\r\n"
        ),
    );
    check(
        &["SET a 1", "WATCH a", "SET a 2", "MULTI", "DBSIZE", "SET b 2", "EXEC", "GET b"],
        "+OK\r\n+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*-1\r\n$-1\r\n",
    );
}

/// `TIME` reads no key, but a place in the log.
#[test]
fn time_between_writes() {
    let time = "*2\r\n$4\r\n1000\r\n$1\r\n0\r\n";
    check(&["SET a 1", "TIME", "SET a 2"], &format!("+OK\r\n{time}+OK\r\n"));
    check(&["MULTI", "SET a 1", "TIME", "EXEC"], &format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n{time}"));
}

/// Each request sees the writes before it and none after it, and all of them cost one submit.
#[test]
fn reads_between_writes_cost_no_round_of_their_own() {
    let backend = Arc::new(TestBackend::new());
    let sent = "GET a\r\n".to_owned() + &"INCR a\r\nGET a\r\nMGET a b\r\n".repeat(3) + "STRLEN a\r\n";
    let replies = (1..=3).map(|n| format!(":{n}\r\n$1\r\n{n}\r\n*2\r\n$1\r\n{n}\r\n$-1\r\n"));
    assert_eq!(talk_to(Arc::clone(&backend), sent.as_bytes()), format!("$-1\r\n{}:1\r\n", replies.collect::<String>()));
    // Three writes and the five reads before the last one.
    assert_eq!(backend.calls(), [8]);
}

/// None of them may depend on whether another task answers in time.
#[test]
fn reports_work_in_every_transaction_and_script() {
    let queued = ["INFO", "ROLE", "CLUSTER SHARDS", "CONFIG GET maxmemory", "WAIT 1 0", "WAITAOF 1 1 0", "KV.STATUS"];
    let script = "EVAL \"return #redis.call('INFO', 'replication') + #redis.call('CLUSTER', 'SHARDS')\" 0\r\n";
    let replies = super::talk(&format!("MULTI\r\n{}\r\nEXEC\r\n{script}", queued.join("\r\n")).repeat(30));
    assert_eq!(replies.lines().find(|line| line.starts_with('-')), None);
}

#[test]
fn a_request_that_waits_for_the_cluster_is_refused_in_a_transaction() {
    for request in ["SAVE", "KV.MARK", "KV.UNMARK 1", "KV.UPGRADE", "KV.ADDMEMBER 2 host:1", "KV.WAITREDIS 0 0"] {
        check(&["MULTI", request, "EXEC"], "+OK\r\n+QUEUED\r\n*1\r\n-ERR Command not allowed inside a transaction\r\n");
    }
}

#[test]
fn a_transaction_with_many_costly_writes_is_not_too_large() {
    // Each changes the dense value, which has 12 KiB.
    let dense = "SETRANGE p 12303 \"\\x00\"\r\nSETRANGE p 0 HYLL\r\nMULTI\r\n";
    let adds: String = (0..8000).map(|element| format!("PFADD p {element}\r\n")).collect();
    let replies = super::talk(&format!("{dense}{adds}EXEC\r\n"));
    assert!(replies.contains("+QUEUED\r\n*8000\r\n:1\r\n"), "{}", &replies[replies.len() - 100..]);
}

#[test]
fn a_discarded_transaction_leaves_the_subscriptions_as_they_were() {
    let changes = "UNSUBSCRIBE a\r\nSUBSCRIBE a b\r\nUNSUBSCRIBE a\r\nPSUBSCRIBE c*";
    let too_long = "SETRANGE k 100000000 x";
    let replies =
        talk(&format!("HELLO 3\r\nSUBSCRIBE a\r\nMULTI\r\n{changes}\r\n{too_long}\r\nEXEC\r\nUNSUBSCRIBE\r\n"));
    let (_, end) = replies.split_once("-EXECABORT").expect("a limit discards the transaction");
    let (_, confirmations) = end.split_once("\r\n").expect("the error ends");
    assert_eq!(confirmations, ">3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:0\r\n");
}
