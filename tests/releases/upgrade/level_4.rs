//! What level 4 of the store brings, before and after a cluster of 18e0686 has reached it.

use crate::cluster::Release;
use crate::nodes::{Nodes, ask};

/// Requests with their last reply. They start from any data, and leave `kept` and `bits`.
const STEPS: &[(&str, &str)] = &[
    ("SET gone 1; FLUSHALL; DBSIZE", "0"),
    ("SETBIT bits 7 1", "0"),
    ("BITFIELD bits INCRBY u8 0 96", "[97]"),
    ("BITOP OR kept bits absent; GET kept", "a"),
    ("MSETEX 2 x 1 y 2 EX 100000", "1"),
    ("EXPIRE x 50000 XX LT", "1"),
    ("EXPIRE y 200000 XX LT", "0"),
    ("SCRIPT LOAD return(7)", "bc70ae583496ef68242126e5f723b4224435af02"),
    ("EVALSHA bc70ae583496ef68242126e5f723b4224435af02 0", "7"),
    ("WATCH x absent; MULTI; INCR x; SETBIT bits 6 1; EXEC", "[2 0]"),
    ("WATCH x absent; INCR x; MULTI; DEL kept; EXEC", "nil"),
    ("WATCH absent; SET absent 1; DEL absent; MULTI; DEL kept; EXEC", "nil"),
    ("DEL x y", "2"),
];

/// Writes to database 1 or to collections, each with the database that it is sent in.
const TOO_NEW: &[(u32, &str)] = &[
    (1, "SET kept other"),
    (1, "MULTI; SET kept other; EXEC"),
    (1, "EVAL return(redis.call('set','kept','other')) 0"),
    (0, "EVAL redis.call('select',1);return(redis.call('set','kept','other')) 0"),
    (0, "RPUSH list a"),
    (0, "MULTI; SET kept other; HSET hash a 1; EXEC"),
    (0, "MOVE kept 1"),
    (0, "SWAPDB 0 1"),
];

#[test]
fn new_commands_work_beside_18e0686_and_databases_after_the_upgrade() {
    let mut nodes = Nodes::start_all(Release::Of18e0686);
    nodes.replace(1, Release::Today);
    nodes.replace(2, Release::Today);
    for (leader, through) in [(3, 1), (1, 1), (1, 2)] {
        nodes.lead(leader);
        let mut client = nodes.client(through, 0);
        for (requests, expected) in STEPS {
            assert_eq!(ask(&mut client, requests), *expected, "{requests} through {through}, leader {leader}");
        }
        // Each refusal takes a moment, in which the node waits for the level.
        std::thread::scope(|scope| {
            for (database, requests) in TOO_NEW {
                let mut client = nodes.client(through, *database);
                scope.spawn(move || {
                    let reply = ask(&mut client, requests);
                    // The old leader runs the script, and has only one database.
                    let is_refused =
                        reply.contains("nothing was written") || leader == 3 && reply.contains("out of range");
                    assert!(is_refused, "{requests} through {through}, leader {leader}: {reply}");
                });
            }
        });
        ask(&mut nodes.client(through, 1), "FLUSHDB");
        assert_eq!(ask(&mut nodes.client(3, 0), "MGET kept bits"), "[a c]");
        nodes.expect_equal();
    }
    assert_eq!(ask(&mut nodes.client(3, 0), "SETRANGE large 99999 x"), "100000");

    nodes.replace(3, Release::Today);
    nodes.upgrade();
    let changed = "SETRANGE large 50000 ab; SETBIT large 400014 0; APPEND large y; GETRANGE large 50000 50001";
    assert_eq!(ask(&mut nodes.client(1, 0), changed), "a`");
    assert_eq!(ask(&mut nodes.client(2, 1), "SET kept other; SWAPDB 0 1; MGET kept bits"), "[a c]");
    assert_eq!(ask(&mut nodes.client(1, 0), "RPUSH list a b; BLPOP list 0"), "[list a]");
    nodes.replace(3, Release::Today);
    assert_eq!(ask(&mut nodes.client(3, 0), "GET kept"), "other");
    assert_eq!(ask(&mut nodes.client(3, 0), "LRANGE list 0 -1"), "[b]");
    assert_eq!(ask(&mut nodes.client(3, 1), "GETRANGE large 99999 -1"), "xy");
    nodes.expect_equal();
}
