//! Single keys: `DUMP` and `MIGRATE`.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use super::{Redis, Workload, connect, is_valkey, run};
use crate::cluster::resp::{Connection, Reply, Request, several, words};
use crate::cluster::{Cluster, free_port};

pub(super) fn bytes(reply: &Reply) -> Vec<u8> {
    let Reply::Bulk(_, bytes) = reply else { panic!("not a string: {reply:?}") };
    bytes.clone()
}

#[track_caller]
fn check(connection: &mut Connection, requests: &str, expected: &str) {
    assert_eq!(format!("{:?}", connection.ask_all(&several(requests))), expected, "{requests}");
}

#[test]
fn redis_restores_the_dumps_of_random_data() {
    let (cluster, copy) = (Cluster::start_one(), Redis::start());
    let mut workload = Workload::new(connect(&cluster, 1), copy.has_field_ttls() && !is_valkey());
    let (mut node, mut target) = (connect(&cluster, 1), copy.connect());
    for _ in 0..2 {
        workload.write(4);
        workload.write_edges();
        run(&mut target, "FLUSHALL");
        for database in 0..16 {
            run(&mut target, &format!("SELECT {database}"));
            for key in run(&mut node, &format!("SELECT {database}; KEYS *"))[1].items().iter().map(bytes) {
                let found = node.ask_all(&["DUMP", "PEXPIRETIME"].map(|name| vec![name.into(), key.clone()]));
                let at_ms = found[1].integer().expect("a time").max(0).to_string();
                let restore: Request = vec!["RESTORE".into(), key, at_ms.into(), bytes(&found[0]), "ABSTTL".into()];
                assert_eq!(format!("{:?}", target.ask_all(&[restore])), "[+OK]");
            }
        }
        workload.expect_copy(&copy, &mut node);
    }
}

#[test]
fn a_dump_is_the_same_wherever_it_is_made() {
    let cluster = Cluster::start_one();
    let mut node = connect(&cluster, 1);
    let alone = run(&mut node, "SET s ab; RPUSH l a b; DUMP s; DUMP l").split_off(2);
    assert_eq!(bytes(&alone[0])[..6], *b"\x00\x02ab\x06\x00");
    assert_eq!(run(&mut node, "SET a 1; DUMP l; SET a 2")[1], alone[1]);
    assert_eq!(run(&mut node, "MULTI; SET a 1; DUMP s; DUMP l; EXEC")[4].items()[1..], alone);
    assert_eq!(node.ask("EVAL return(redis.call('DUMP','l')) 0"), alone[1]);
}

#[test]
fn keys_migrate_with_every_option() {
    let (cluster, redis) = (Cluster::start(), Redis::start());
    let (mut node, mut target) = (connect(&cluster, 1 + cluster.leader() % 3), redis.connect());
    let to = format!("MIGRATE 127.0.0.1 {}", redis.port);
    run(&mut node, "SELECT 1; SET a 1 EX 900; RPUSH l x y; HSET h f v; SET b 2");
    run(&mut target, "SELECT 3; SET b other");
    check(&mut node, &format!("{to} absent 3 9000; {to} a 3 9000 COPY; EXISTS a"), "[+NOKEY, +OK, :1]");
    assert!(target.ask("TTL a").integer().is_some_and(|ttl| (800..=900).contains(&ttl)));

    let busy = "-ERR Target instance replied with error: BUSYKEY Target key name already exists.";
    check(&mut node, &format!("{to}  3 9000 KEYS b l absent l; EXISTS b; EXISTS l"), &format!("[{busy}, :1, :0]"));
    check(&mut target, "GET b; LLEN l", r#"[$"other", :2]"#);
    let no_database = "[-ERR Target instance replied with error: ERR DB index is out of range, :1]";
    check(&mut node, &format!("{to} h 99 9000; EXISTS h"), no_database);
    let nobody = format!("MIGRATE 127.0.0.1 {} h 0 9000; EXISTS h", free_port());
    check(&mut node, &nobody, "[-IOERR error or timeout connecting to the client, :1]");
    check(
        &mut node,
        &format!("MULTI; {to} h 3 9000; EXEC"),
        "[+OK, +QUEUED, *[-ERR Command not allowed inside a transaction]]",
    );

    run(&mut target, "ACL SETUSER mover on >secret +@all ~*; CONFIG SET requirepass KEYS");
    assert!(node.ask(&format!("{to} h 3 9000")).is_error());
    assert!(node.ask(&format!("{to} h 3 9000 AUTH wrong")).is_error());
    check(&mut node, &format!("{to} h 3 9000 AUTH KEYS"), "[+OK]");

    run(&mut node, "ACL SETUSER narrow on nopass +@all ~a ~b; AUTH narrow any");
    assert!(format!("{:?}", node.ask(&format!("{to}  3 9000 KEYS a h"))).starts_with("-NOPERM"));
    check(&mut node, &format!("{to}  3 9000 REPLACE AUTH2 mover secret KEYS a b; EXISTS a b"), "[+OK, :0]");
    check(&mut target, "GET b; HGET h f; DBSIZE; SELECT 0; DBSIZE", r#"[$"2", $"v", :4, +OK, :0]"#);
}

#[test]
fn a_key_that_changes_while_it_migrates_is_not_deleted() {
    let (cluster, listener) = (Cluster::start_one(), TcpListener::bind("127.0.0.1:0").expect("a port"));
    let (mut node, mut other) = (connect(&cluster, 1), connect(&cluster, 1));
    let to = format!("MIGRATE 127.0.0.1 {}", listener.local_addr().expect("an address").port());
    // One command runs before the keys are read, and one after the last key was sent.
    let mut migrate = |keys: &str, sent: &[&str], [early, late]: [&str; 2]| {
        node.send(&[words(&format!("{to}  0 60000 KEYS {keys}"))]);
        let mut target = listener.accept().expect("the node connects").0;
        let mut lines =
            BufReader::new(target.try_clone().expect("a socket")).split(b'\n').map(|line| line.expect("a line"));
        assert!(lines.any(|line| line == b"SELECT\r"));
        run(&mut other, early);
        target.write_all(b"+OK\r\n").expect("sent");
        for key in sent {
            assert!(lines.any(|line| line == format!("{key}\r").as_bytes()));
        }
        run(&mut other, late);
        target.write_all(&b"+OK\r\n".repeat(sent.len())).expect("sent");
        format!("{:?}", node.receive())
    };
    run(&mut connect(&cluster, 1), "RPUSH changes 1; SET gone 1; SET stays 1; SET vanishes 1 EX 900");
    assert_eq!(
        migrate("changes gone stays", &["changes", "stays"], ["DEL gone", "RPUSH changes 2"]),
        "-ERR key 'changes' was copied but not deleted: it has changed meanwhile; retry with REPLACE"
    );
    assert_eq!(
        migrate("vanishes", &["vanishes"], ["PING", "DEL vanishes"]),
        "-ERR key 'vanishes' was copied but has been removed here meanwhile; delete it on the target"
    );
    assert!(migrate("changes", &[], ["ACL SETUSER new", "PING"]).starts_with("-TRYAGAIN"));
    check(&mut node, "LLEN changes; DBSIZE", "[:2, :1]");

    // The next connection is never accepted.
    check(&mut node, &format!("{to} changes 0 50; DBSIZE"), "[-IOERR error or timeout reading to target instance, :1]");
}
