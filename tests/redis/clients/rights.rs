//! What a user may not do is refused in whatever way the request reaches the data.

use redis::{Connection, RedisResult, Value, cmd};

use super::users::{log_in, refusal, send, set_user};
use crate::cluster::http::{exchange, parse};
use crate::cluster::{Cluster, Setup, eventually, free_port};

/// How a request is sent.
#[derive(Clone, Copy, Debug)]
enum Way {
    Alone,
    /// To a follower that reads its own data (`READONLY`).
    OwnData,
    Transaction,
    Script,
}

const WAYS: [Way; 4] = [Way::Alone, Way::OwnData, Way::Transaction, Way::Script];

/// The user `shop` reads its own keys, and may do nothing else with data.
const RULES: [&str; 7] = ["shop", "on", ">pw", "~shop:*", "+@read", "+@connection", "+@transaction"];

/// Refused in each way, through the leader and through a follower.
const REFUSED: [&[&str]; 9] = [
    &["SET", "shop:1", "coffee"],
    &["DEL", "shop:1"],
    &["INCR", "shop:2"],
    &["EXPIRE", "shop:1", "100"],
    &["GETDEL", "shop:1"],
    &["GET", "other"],
    &["MGET", "shop:1", "other"],
    &["EXISTS", "other"],
    &["COPY", "shop:1", "shop:3"],
];

/// Scripts and transactions do not have these at all.
const REFUSED_ALONE: [&[&str]; 9] = [
    &["FLUSHALL"],
    &["ACL", "SETUSER", "shop", "+@all"],
    &["ACL", "LIST"],
    &["CONFIG", "SET", "protected-mode", "no"],
    &["INFO"],
    &["KV.STATUS"],
    &["KV.WATCH", "shop:"],
    &["SUBSCRIBE", "news"],
    &["SAVE"],
];

/// Answers as the request itself would, in whichever way it is sent.
fn send_by(way: Way, connection: &mut Connection, request: &[&str]) -> RedisResult<Value> {
    match way {
        Way::Alone => send(connection, request),
        Way::OwnData => {
            send(connection, &["READONLY"])?;
            let reply = send(connection, request);
            send(connection, &["READWRITE"])?;
            reply
        }
        Way::Transaction => {
            send(connection, &["MULTI"])?;
            if let Err(error) = send(connection, request) {
                assert_eq!(refusal(connection, &["EXEC"]), "EXECABORT", "{request:?}");
                return Err(error);
            }
            let replies: Vec<Value> = cmd("EXEC").query(connection)?;
            Ok(replies.into_iter().next().expect("a reply"))
        }
        Way::Script => send(connection, &[&["EVAL", "return redis.call(unpack(ARGV))", "0"], request].concat()),
    }
}

fn expect_refused(way: Way, connection: &mut Connection, request: &[&str]) {
    let error = match send_by(way, connection, request) {
        Ok(reply) => panic!("{request:?} by {way:?} is answered with {reply:?}"),
        Err(error) => error,
    };
    let is_refused = match way {
        Way::Script => error.to_string().contains("ACL failure in script: "),
        _ => error.code() == Some("NOPERM"),
    };
    assert!(is_refused, "{request:?} by {way:?}: {error}");
}

#[test]
fn a_refusal_holds_in_every_way() {
    let mut cluster = Cluster::prepare(Setup::default());
    let http = [1, 2, 3].map(|id| {
        let port = free_port();
        cluster.run_with(id, &["--http", &format!("127.0.0.1:{port}")]);
        port
    });
    let leader = cluster.leader();
    let mut admin = cluster.client(leader);
    for (key, value) in [("shop:1", "tea"), ("shop:2", "1"), ("other", "secret")] {
        send(&mut admin, &["SET", key, value]).expect("confirmed");
    }
    set_user(&cluster, leader, &[&RULES[..], &["+eval"]].concat());
    for id in [leader, leader % 3 + 1] {
        let mut shop = eventually("a login", || log_in(&cluster, id, "shop", "pw"));
        for way in WAYS {
            let tea = eventually("an allowed request", || send_by(way, &mut shop, &["GET", "shop:1"]));
            assert_eq!(tea, Value::BulkString(b"tea".into()), "{way:?} through node {id}");
            REFUSED.iter().for_each(|request| expect_refused(way, &mut shop, request));
        }
        REFUSED_ALONE.iter().for_each(|request| expect_refused(Way::Alone, &mut shop, request));
    }

    // `shop:pw`
    for port in http {
        for (path, login, expected) in [
            ("/metrics", "Authorization: Basic c2hvcDpwdw==\r\n", 401),
            ("/cluster.json", "Authorization: Basic c2hvcDpwdw==\r\n", 401),
            ("/readyz", "", 200),
        ] {
            let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{login}Connection: close\r\n\r\n");
            assert_eq!(parse(&exchange(port, &request)).0, expected, "{path}");
        }
    }
    let kept: [Option<String>; 4] =
        cmd("MGET").arg(&["shop:1", "shop:2", "other", "shop:3"]).query(&mut admin).expect("readable");
    assert_eq!(kept, [Some("tea".to_owned()), Some("1".to_owned()), Some("secret".to_owned()), None]);
}

/// A transaction that was queued with a right does not run without it.
#[test]
fn a_right_that_is_taken_away_is_missing_at_exec() {
    let cluster = Cluster::start();
    let leader = cluster.leader();
    for id in [leader, leader % 3 + 1] {
        set_user(&cluster, leader, &[&RULES[..], &["+set"]].concat());
        let mut shop = eventually("a login", || log_in(&cluster, id, "shop", "pw"));
        send(&mut shop, &["MULTI"]).expect("begun");
        send(&mut shop, &["SET", "shop:1", "late"]).expect("queued");
        set_user(&cluster, leader, &["shop", "-set"]);
        assert_eq!(refusal(&mut shop, &["EXEC"]), "NOPERM", "through node {id}");
    }
    assert_eq!(cmd("DBSIZE").query::<u64>(&mut cluster.client(leader)).expect("a number"), 0);
}
