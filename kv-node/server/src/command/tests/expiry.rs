//! Exact replies of the commands about the time at which keys expire.

use std::sync::Arc;

use super::{check, talk_to};
use crate::replication::backend::testing::TestBackend;

/// The clock of a new [`TestBackend`] is at 1,000 seconds.
#[test]
fn times_to_live() {
    for set in ["SET a 1 EX 10", "SET a 1 PX 10000", "SETEX a 10 1", "PSETEX a 10000 1", "SET a 1 EXAT 1010"] {
        check(
            &[set, "TTL a", "PTTL a", "EXPIRETIME a", "PEXPIRETIME a"],
            "+OK\r\n:10\r\n:10000\r\n:1010\r\n:1010000\r\n",
        );
    }
    check(&["TTL a", "SET a 1", "TTL a", "PEXPIRETIME a", "PERSIST a"], ":-2\r\n+OK\r\n:-1\r\n:-1\r\n:0\r\n");
    check(
        &["SET a 1 EX 10", "SET a 2 KEEPTTL", "APPEND a 3", "TTL a", "PERSIST a", "TTL a", "EXPIRE a 5", "TTL a"],
        "+OK\r\n+OK\r\n:2\r\n:10\r\n:1\r\n:-1\r\n:1\r\n:5\r\n",
    );
    check(
        &["SET a 1 EX 10", "GETEX a", "TTL a", "GETEX a PERSIST", "TTL a", "GETEX a PXAT 1005000", "TTL a"],
        "+OK\r\n$1\r\n1\r\n:10\r\n$1\r\n1\r\n:-1\r\n$1\r\n1\r\n:5\r\n",
    );
    check(&["TIME"], "*2\r\n$4\r\n1000\r\n$1\r\n0\r\n");
}

#[test]
fn keys_expire() {
    let backend = Arc::new(TestBackend::new());
    assert_eq!(talk_to(Arc::clone(&backend), b"SET a 1 PX 1500\r\nSET b 1 EX 2\r\n"), "+OK\r\n+OK\r\n");
    backend.advance(500);
    assert_eq!(
        talk_to(Arc::clone(&backend), b"PTTL a\r\nTTL a\r\nTIME\r\n"),
        ":1000\r\n:1\r\n*2\r\n$4\r\n1000\r\n$6\r\n500000\r\n"
    );
    backend.advance(1000);
    assert_eq!(talk_to(backend, b"GET a\r\nTTL a\r\nEXISTS b\r\nKEYS *\r\n"), "$-1\r\n:-2\r\n:1\r\n*1\r\n$1\r\nb\r\n");
}

#[test]
fn past_times_remove_the_key() {
    for expire in ["EXPIRE a 0", "PEXPIRE a -5", "EXPIREAT a -1", "PEXPIREAT a 5", "EXPIRE a -1 LT"] {
        check(&["SET a 1", expire, "EXISTS a"], "+OK\r\n:1\r\n:0\r\n");
    }
    check(
        &["SET a 1 PXAT 5", "GET a", "SET a 1", "GETEX a PXAT 5", "GET a"],
        "+OK\r\n$-1\r\n+OK\r\n$1\r\n1\r\n$-1\r\n",
    );
}

#[test]
fn conditions() {
    // The expiry time before (0: none), the condition, and whether 100 seconds are set.
    for (before, condition, is_set) in [
        (0, "", 1),
        (0, "NX", 1),
        (0, "XX", 0),
        (0, "GT", 0),
        (0, "LT", 1),
        (0, "XX LT", 0),
        (50, "NX", 0),
        (50, "XX", 1),
        (50, "GT", 1),
        (50, "XX GT", 1),
        (50, "LT", 0),
        (50, "LT XX", 0),
        (200, "GT", 0),
        (200, "LT", 1),
        (200, "XX LT", 1),
        (100, "XX LT", 0),
    ] {
        let set = if before == 0 { "SET a 1".to_owned() } else { format!("SET a 1 EX {before}") };
        let after = if is_set == 1 {
            100
        } else if before == 0 {
            -1
        } else {
            before
        };
        for expire in ["EXPIRE a 100", "PEXPIREAT a 1100000"] {
            check(&[&set, &format!("{expire} {condition}"), "TTL a"], &format!("+OK\r\n:{is_set}\r\n:{after}\r\n"));
        }
    }
    check(&["EXPIRE a 5 NX", "EXPIRE a 5 XX LT"], ":0\r\n:0\r\n");
    check(
        &["EXPIRE a 5 NX GT", "EXPIRE a 5 GT LT", "EXPIRE a 5 Bad"],
        "-ERR NX and XX, GT or LT options at the same time are not compatible\r\n\
         -ERR GT and LT options at the same time are not compatible\r\n-ERR Unsupported option Bad\r\n",
    );
}

#[test]
fn invalid_times() {
    for (request, command) in [
        ("SET a 1 EX 0", "set"),
        ("SET a 1 PX -1", "set"),
        ("SET a 1 PX 9223372036854775807", "set"),
        ("SET a 1 EXAT 9223372036854775807", "set"),
        ("SETEX a 0 1", "setex"),
        ("PSETEX a -1 1", "psetex"),
        ("EXPIRE a 9223372036854775807", "expire"),
        ("EXPIRE a -9223372036854775808", "expire"),
        ("PEXPIRE a 9223372036854775807", "pexpire"),
        ("EXPIREAT a 9223372036854775807", "expireat"),
    ] {
        check(&[request], &format!("-ERR invalid expire time in '{command}' command\r\n"));
    }
    check(
        &["SET a 1", "GETEX a EX 0", "GETEX a EX x", "GETEX none EX 0"],
        "+OK\r\n-ERR invalid expire time in 'getex' command\r\n-ERR value is not an integer or out of range\r\n$-1\r\n",
    );
    check(&["SET a 1 EX x"], "-ERR value is not an integer or out of range\r\n");
    check(&["SET a 1 PXAT 9223372036854775807", "PEXPIRETIME a"], "+OK\r\n:9223372036854775807\r\n");
}
