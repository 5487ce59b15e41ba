//! `MONITOR`, `SLOWLOG`, `SHUTDOWN`, and what `INFO` tells of a run.

use std::time::Instant;

use super::Pair;
use crate::cluster::eventually;
use crate::cluster::resp::{Connection, Reply, several, words};

/// The lines up to that of `ECHO end`, without times and ports.
fn lines(monitor: &mut Connection) -> Vec<String> {
    let lines = std::iter::repeat_with(|| monitor.receive().text().expect("a line"));
    let plain = |line: String| {
        let (time, rest) = line.split_once(' ').expect("a time");
        assert!(time.parse::<f64>().is_ok_and(|seconds| seconds > 1e9), "{line}");
        let (origin, request) = rest.split_once(']').expect("an origin");
        format!("{}]{request}", origin.split(':').next().expect("a first part"))
    };
    lines.map(plain).take_while(|line| !line.ends_with("\"end\"")).collect()
}

fn field(kv: &mut Connection, name: &str) -> String {
    let info = kv.ask("INFO").text().expect("a text");
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("no {name} in {info}")).to_owned()
}

#[test]
fn a_monitor_gets_the_lines_of_redis() {
    let mut pair = Pair::start();
    let mut monitors = [pair.server.connect(), pair.connect()];
    monitors.iter_mut().for_each(|monitor| assert_eq!(monitor.ask("MONITOR").text().as_deref(), Some("OK")));
    let mut requests = several(
        "SELECT 1; GET a; AUTH default secret; HELLO 2 AUTH default secret SETNAME n; ACL SETUSER ada >secret; \
         NOPE; GET; MULTI; INCR n; PFADD h a; EXEC; PFADD h b",
    );
    requests.extend([vec!["SET".into(), "a".into(), (0..=255).collect()], words("ECHO end")]);
    pair.redis.ask_all(&requests);
    pair.kv.ask_all(&requests);
    let [theirs, ours] = monitors.each_mut().map(lines);
    assert_eq!(ours, theirs);
    assert!(ours.len() > 8 && !ours.concat().contains("secret"), "{ours:?}");

    pair.compare(&several("EVAL return(redis.call('get','n')) 0"));
    pair.compare(&several("ECHO end; MULTI; MONITOR; EXEC"));
    let [theirs, ours] = monitors.each_mut().map(lines);
    assert_eq!((ours.len(), &ours), (2, &theirs));

    let [_, mut monitor] = monitors;
    monitor.send(&[words("RESET")]);
    while monitor.receive().text().as_deref() != Some("RESET") {}
    pair.kv.ask("GET a");
    assert_eq!(monitor.ask("PING").text().as_deref(), Some("PONG"));
}

#[test]
fn a_monitor_is_disconnected_if_it_is_slow_or_loses_its_permission() {
    // On a busy machine, a debug build takes minutes to fill the default limit.
    let mut pair = Pair::start_with(&["--client-output-buffer-limit=pubsub 1mb 0 0"]);
    let (mut revoked, mut slow) = (pair.connect(), pair.connect());
    pair.kv.ask("ACL SETUSER ada on nopass ~* +monitor");
    assert!(!revoked.ask_all(&several("AUTH ada any; MONITOR"))[1].is_error());
    pair.kv.ask_all(&several("ACL SETUSER ada -monitor"));
    pair.kv.ask("GET private");
    assert_eq!(revoked.await_end(), 0);

    let mut blocked = pair.connect();
    pair.kv.ask("ACL SETUSER ada +monitor +blpop");
    assert!(!blocked.ask_all(&several("HELLO 3 AUTH ada any; MONITOR"))[1].is_error());
    blocked.send(&[words("BLPOP x 0")]);
    eventually("it blocks", || Some(field(&mut pair.kv, "blocked_clients")).filter(|count| count == "1").ok_or("no"));
    pair.kv.ask("ACL SETUSER ada -monitor");
    pair.kv.ask_all(&[vec!["EXISTS".into(), vec![b'x'; 500_000]]]);
    assert!(blocked.await_end() < 500_000);

    slow.ask("MONITOR");
    let large = vec!["EXISTS".into(), vec![0; 64 << 10]];
    eventually("the slow monitor is dropped", || {
        pair.kv.ask_all(std::slice::from_ref(&large));
        Some(field(&mut pair.kv, "connected_clients")).filter(|count| count == "1").ok_or("it is connected")
    });
    eventually("the reason in the log", || {
        pair.node.front_log(1).contains("unread messages").then_some(()).ok_or("no")
    });
}

#[test]
fn blocking_commands_are_in_the_slow_log_without_the_time_that_they_were_blocked() {
    const BLOCKED_US: i64 = 500_000;
    let mut pair = Pair::start();
    pair.kv.ask("CONFIG SET slowlog-log-slower-than 0");
    let mut blocked = pair.connect();
    let requests = several("BLPOP none 0.5; XREAD BLOCK 500 STREAMS none $; WAIT 1 500; BLPOP jobs 0");
    for request in &requests {
        let started = Instant::now();
        blocked.send(std::slice::from_ref(request));
        if request[1] == b"jobs" {
            let is_blocked = || Some(field(&mut pair.kv, "blocked_clients")).filter(|count| count == "1").ok_or("no");
            eventually("it blocks", is_blocked);
            pair.kv.ask_all(&several("BLPOP other 0.5; RPUSH jobs a"));
        }
        assert!(!blocked.receive().is_error());
        let elapsed_us = started.elapsed().as_micros() as i64;
        let log = pair.kv.ask("SLOWLOG GET -1");
        let words: Vec<Reply> = request.iter().map(|word| Reply::Bulk(b'$', word.clone())).collect();
        let entry = log.items().iter().find(|entry| entry.items()[3].items() == words).expect("it is logged");
        // A slow machine adds to both times. Only if the node was busy for half of the timeout can
        // the wait be shorter than that.
        let took_us = entry.items()[2].integer().expect("a time");
        assert!(took_us < elapsed_us - BLOCKED_US / 2, "{entry:?} of {elapsed_us}");
    }
}

#[test]
fn the_keys_of_a_slot_are_not_for_users_who_may_only_read() {
    let mut pair = Pair::start();
    pair.kv.ask_all(&several(
        "SET b 1; SELECT 1; SET {b}other 1; ACL SETUSER reader on nopass ~public:* +@read -@keyspace",
    ));
    let (keys, count) = ("CLUSTER GETKEYSINSLOT 3300 9", "CLUSTER COUNTKEYSINSLOT 3300");
    assert_eq!(format!("{:?}", pair.kv.ask(keys)), r#"*[$"{b}other"]"#);
    let replies = pair.kv.ask_all(&several(&format!("MULTI; SET {{b}}new 1; {count}; EXEC")));
    assert_eq!(format!("{:?}", replies[3]), "*[+OK, :2]");
    assert!(!pair.kv.ask("ACL SETUSER elsewhere on nopass ~* +@all db=0").is_error());
    for user in ["reader", "elsewhere"] {
        assert!(!pair.kv.ask(&format!("AUTH {user} any")).is_error());
        for request in [keys, count] {
            assert!(format!("{:?}", pair.kv.ask(request)).starts_with("-NOPERM"), "{user}: {request}");
        }
    }
}

#[test]
fn shutdown_ends_the_process_and_keeps_the_data() {
    let mut pair = Pair::start();
    pair.compare(&several("SHUTDOWN x; SHUTDOWN ABORT; SHUTDOWN SAVE NOSAVE; SHUTDOWN ABORT NOW; BGREWRITEAOF"));
    assert!(pair.kv.ask_all(&several("MULTI; SHUTDOWN; EXEC"))[2].items()[0].is_error());
    let first_run = field(&mut pair.kv, "run_id");
    assert_eq!(first_run.len(), 40);
    assert_eq!(pair.connect().send_and_quit(&several("SET k v; SHUTDOWN NOSAVE FAILOVER")), "+OK\r\n");
    assert!(pair.node.wait(1).success());

    pair.node.run(1);
    let mut kv = pair.connect();
    eventually("the data", || kv.ask("GET k").text().filter(|value| value == "v").ok_or("not yet"));
    assert_ne!(field(&mut kv, "run_id"), first_run);
    for status in ["rdb_last_bgsave_status", "aof_last_write_status"] {
        assert_eq!(field(&mut kv, status), "ok");
    }
}
