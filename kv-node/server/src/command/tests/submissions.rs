//! How many submissions a long pipeline takes, each of which costs a sync, and what its reads keep.

use std::sync::Arc;

use kv_store::Store;
use kv_store::unstable::LEVEL_FLOOR;

use super::talk_to;
use crate::replication::backend::testing::TestBackend;

/// It has an example of every write that is an op.
const EXAMPLES: &str = include_str!("../../proxy/session/tests/testdata/ops.txt");
const REPEATS_COUNT: usize = 100;
const LEVELS: [u16; 2] = [LEVEL_FLOOR, Store::LEVEL_MAX];

/// Sends requests, which semicolons separate, so many times in one pipeline.
fn submissions_of(backend: &Arc<TestBackend>, requests: &str, count: usize) -> usize {
    let before = backend.calls().len();
    talk_to(Arc::clone(backend), (requests.replace("; ", "\r\n") + "\r\n").repeat(count).as_bytes());
    backend.calls().into_iter().skip(before).filter(|ops_count| *ops_count > 0).count()
}

fn with_large_sorted_set(level: u16) -> Arc<TestBackend> {
    let backend = Arc::new(TestBackend::at_level(level));
    for first in (1..10_000).step_by(1000) {
        let members: String = (first..first + 1000).map(|number| format!(" {number} {number}")).collect();
        submissions_of(&backend, &format!("ZADD large{members}"), 1);
    }
    backend
}

#[test]
fn every_write_between_reads_of_a_collection_shares_its_submission() {
    let backend = Arc::new(TestBackend::new());
    let requests = EXAMPLES.lines().filter(|line| !line.starts_with('#')).flat_map(|line| line.split("; "));
    let mut split = Vec::new();
    // Outside of a transaction, a blocking pop ends its batch.
    let others = ["MULTI", "EXEC", "WATCH a", "BLPOP l 0", "BRPOP x 0"];
    for request in requests.filter(|request| !others.contains(request)) {
        if submissions_of(&backend, &format!("ZCOUNT z 0 1; {request}"), 20) > 1 {
            split.push(request.split(' ').next().unwrap());
        }
    }
    // Each read could keep another large result.
    let storing = "SINTERSTORE SUNIONSTORE SDIFFSTORE ZUNIONSTORE ZINTERSTORE ZDIFFSTORE ZRANGESTORE";
    assert_eq!(split.join(" "), storing);
}

#[test]
fn sliding_window_rate_limiters_share_a_submission() {
    for level in LEVELS {
        let backend = with_large_sorted_set(level);
        for (key, read) in [("small", "ZCARD small"), ("large", "ZCARD large"), ("large", "ZRANGE large 0 0")] {
            let limiter = format!("ZREMRANGEBYSCORE {key} -inf 0; ZADD {key} 0 now; {read}; EXPIRE {key} 60");
            assert_eq!(submissions_of(&backend, &limiter, REPEATS_COUNT), 1, "{limiter} at level {level}");
            let transaction = format!("MULTI; {limiter}; EXEC");
            assert_eq!(submissions_of(&backend, &transaction, REPEATS_COUNT), 1, "{transaction} at level {level}");
        }
    }
}

#[test]
fn removals_that_may_be_large_end_a_submission() {
    let removals = "ZRANGE other 0 0; ZREMRANGEBYSCORE other 0 1; ".repeat(8);
    let after_rename = format!("RENAME large other; {removals}PING");
    let of_large = removals.replace("other 0 1", "large 0 9000") + "PING";
    let members: String = (0..9000).map(|number| format!("$1\r\n1\r\n$4\r\n{number:04}\r\n")).collect();
    let after_growth = format!("ZRANGE other 0 0; *18002; $4; ZADD; $5; other; {members}{removals}PING");
    for requests in [after_rename, of_large, after_growth] {
        assert!(submissions_of(&with_large_sorted_set(Store::LEVEL_MAX), &requests, 1) > 1, "{requests:.60}");
    }
}

#[test]
fn a_length_between_writes_is_that_of_its_place_at_both_levels() {
    let requests = "STRLEN s; APPEND s ab; STRLEN s; SET s ''; STRLEN s; LLEN s; RPUSH l a; LLEN l; STRLEN l; \
        SADD t a b; SCARD t; HSET h a 1; HLEN h; XADD x 1-1 a 1; XGROUP CREATE x g 0; XLEN x; ZADD z 1 a; ZCARD z; DEL z";
    let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    let replies =
        format!(":0; :2; :2; +OK; :0; {wrong}; :1; :1; {wrong}; :2; :2; :1; :1; $3; 1-1; +OK; :1; :1; :1; :1; ");
    let in_transaction = format!("+OK; {}*19; {replies}", "+QUEUED; ".repeat(19));
    for level in LEVELS {
        for (sent, expected) in
            [(format!("{requests}; "), &replies), (format!("MULTI; {requests}; EXEC; "), &in_transaction)]
        {
            let received = talk_to(Arc::new(TestBackend::at_level(level)), sent.replace("; ", "\r\n").as_bytes());
            assert_eq!(received.replace("\r\n", "; "), *expected, "level {level}");
        }
    }
}

#[test]
fn long_ranges_of_bits_share_their_value() {
    let sent = format!("SETBIT k 134217727 1\r\nMULTI\r\n{}SET x 1\r\nEXEC\r\n", "BITCOUNT k 0 -1\r\n".repeat(3));
    let received = talk_to(Arc::new(TestBackend::new()), sent.as_bytes());
    assert!(received.ends_with("*4\r\n:1\r\n:1\r\n:1\r\n+OK\r\n"), "{received}");
}
