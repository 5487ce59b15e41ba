//! Users and their rights in a cluster of real processes.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use redis::{Connection, RedisResult, cmd};

use crate::cluster::http::{exchange, parse};
use crate::cluster::{Cluster, PATIENCE, Setup, eventually, free_port, run_kv_node};

const ADMIN: &str = "long admin secret";

pub(crate) fn send(connection: &mut Connection, request: &[&str]) -> RedisResult<redis::Value> {
    let mut command = cmd(request[0]);
    for word in &request[1..] {
        command.arg(word);
    }
    command.query(connection)
}

/// The code of the error that a request gets.
pub(crate) fn refusal(connection: &mut Connection, request: &[&str]) -> String {
    match send(connection, request) {
        Ok(value) => format!("no error: {value:?}"),
        Err(error) => error.code().unwrap_or("no code").to_owned(),
    }
}

pub(crate) fn set_user(cluster: &Cluster, id: usize, rules: &[&str]) {
    let mut admin = log_in(cluster, id, "admin", ADMIN).unwrap_or_else(|_| cluster.client(id));
    send(&mut admin, &[&["ACL", "SETUSER"], rules].concat()).expect("the users are changed");
}

pub(crate) fn log_in(cluster: &Cluster, id: usize, user: &str, password: &str) -> RedisResult<Connection> {
    let mut connection = redis::Client::open(format!("redis://{}/", cluster.address(id)))?.get_connection()?;
    connection.set_read_timeout(Some(PATIENCE))?;
    send(&mut connection, &["AUTH", user, password])?;
    Ok(connection)
}

#[test]
fn users_are_the_same_on_all_nodes_and_survive_a_restart() {
    let mut cluster = Cluster::start();
    set_user(&cluster, 1, &["admin", "on", &format!(">{ADMIN}"), "+@all", "~*", "&*"]);
    set_user(&cluster, 2, &["shop", "on", ">shop secret", "~shop:*", "+@read", "+set"]);
    let expect_rights = |cluster: &Cluster| {
        for id in 1..=3 {
            let mut shop = eventually("a login", || log_in(cluster, id, "shop", "shop secret"));
            send(&mut shop, &["SET", "shop:1", "tea"]).expect("it is allowed");
            send(&mut shop, &["GET", "shop:1"]).expect("it is allowed");
            for refused in
                [&["SET", "other", "1"][..], &["GET", "other"], &["DEL", "shop:1"], &["ACL", "LIST"], &["KV.STATUS"]]
            {
                assert_eq!(refusal(&mut shop, refused), "NOPERM", "node {id}: {refused:?}");
            }
        }
    };
    expect_rights(&cluster);
    for id in 1..=3 {
        let mut admin = log_in(&cluster, id, "admin", ADMIN).expect("it is on every node");
        let mut ask = |request: &[&str]| format!("{:?}", send(&mut admin, request).expect("it is answered"));
        assert!(ask(&["ACL", "WHOAMI"]).contains("admin"));
        let (all, shop) = (ask(&["ACL", "LIST"]), ask(&["ACL", "GETUSER", "shop"]));
        assert!(all.contains("user shop on #") && !all.contains("secret"), "{all}");
        assert!(shop.contains("~shop:*") && shop.contains("+@read") && !shop.contains("secret"), "{shop}");
        let (categories, reads) = (ask(&["ACL", "CAT"]), ask(&["ACL", "CAT", "read"]));
        assert!(
            categories.contains("\"dangerous\"") && reads.contains("\"get\"") && !reads.contains("\"set\""),
            "{reads}"
        );
    }
    // From a checkpoint on one node, from the log on the others.
    send(&mut log_in(&cluster, 3, "admin", ADMIN).expect("it is on every node"), &["SAVE"]).expect("written");
    for id in 1..=3 {
        cluster.kill(id);
    }
    (1..=3).for_each(|id| cluster.run(id));
    cluster.leader();
    expect_rights(&cluster);
    cluster.expect_match();

    let mut idle = [1, 2, 3].map(|id| log_in(&cluster, id, "shop", "shop secret").expect("it may log in"));
    let mut admin = log_in(&cluster, 2, "admin", ADMIN).expect("it may log in");
    send(&mut admin, &["ACL", "DELUSER", "shop"]).expect("removed");
    for (id, connection) in (1..).zip(&mut idle) {
        eventually(&format!("the end of a connection to node {id}"), || match send(connection, &["PING"]) {
            Err(error) if error.is_io_error() || error.is_connection_dropped() => Ok(()),
            other => Err(format!("{other:?}")),
        });
        assert!(log_in(&cluster, id, "shop", "shop secret").is_err());
    }
    for id in 1..=3 {
        assert!(!cluster.log(id).contains("secret"), "{}", cluster.log(id));
    }
}

/// A follower is cut off while a right is taken away. It must not let a write or a read through
/// that it has checked against what it knew.
#[test]
fn a_follower_that_was_cut_off_lets_nothing_slip_in() {
    let setup = Setup { cables: true, ..Setup::default() };
    let cluster = Cluster::start_with(setup);
    set_user(&cluster, 1, &["ada", "on", ">pw", "~*", "+@all"]);
    let leader = cluster.leader();
    let (cut_off, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let mut clients = [(); 3].map(|()| log_in(&cluster, cut_off, "ada", "pw").expect("it may log in"));
    send(&mut clients[0], &["SET", "key", "before"]).expect("it is allowed");
    [leader, other].iter().for_each(|id| cluster.cut(cut_off, *id));
    set_user(&cluster, leader, &["ada", "-@all"]);
    let requests =
        [&["SET", "key", "after"][..], &["GET", "key"], &["EVAL", "return redis.call('set', 'key', 'after')", "0"]];
    let replies = std::thread::scope(|scope| {
        let waiting =
            clients.iter_mut().zip(requests).map(|(client, request)| scope.spawn(move || send(client, request)));
        let waiting: Vec<_> = waiting.collect();
        [leader, other].iter().for_each(|id| cluster.heal(cut_off, *id));
        waiting.into_iter().map(|one| one.join().expect("no panic")).collect::<Vec<_>>()
    });
    for (request, reply) in requests.iter().zip(replies) {
        let error = reply.expect_err("it must not run");
        assert_eq!(error.code(), Some("NOPERM"), "{request:?}: {error}");
    }
    let value: String = cmd("GET").arg("key").query(&mut cluster.client(leader)).expect("readable");
    assert_eq!(value, "before");
    for client in &mut clients {
        assert_eq!(refusal(client, &["GET", "key"]), "NOPERM");
    }
}

/// Each command, through the leader and through a follower.
#[test]
fn no_node_runs_a_command_for_a_user_who_may_not_use_it() {
    let cluster = Cluster::start();
    set_user(&cluster, 1, &["nobody", "on", ">pw", "~*", "&*", "-@all"]);
    let names: Vec<String> = cmd("COMMAND").arg("LIST").query(&mut cluster.client(1)).expect("a list");
    let leader = cluster.leader();
    for id in [leader, leader % 3 + 1] {
        let mut nobody = log_in(&cluster, id, "nobody", "pw").expect("it may log in");
        let mut refused = 0;
        for name in &names {
            // With too few words the error is another one.
            let code = (0..6).map(|count| {
                let words: Vec<&str> = std::iter::once(name.as_str()).chain(std::iter::repeat_n("1", count)).collect();
                refusal(&mut nobody, &words)
            });
            if !["auth", "hello", "quit", "reset"].contains(&name.as_str()) {
                refused += usize::from(code.into_iter().any(|code| code == "NOPERM"));
            }
        }
        // Containers such as `CONFIG` need the name of a subcommand.
        assert!(refused > 90, "node {id}: {refused} of {}", names.len());
    }
    assert_eq!(cmd("DBSIZE").query::<u64>(&mut cluster.client(1)).expect("a number"), 0);
}

#[test]
fn tools_and_monitoring_log_in_as_any_user() {
    let (files, http) = (tempfile::tempdir().expect("temporary directory"), free_port());
    let file = files.path().join("password");
    fs::write(&file, format!("{ADMIN}\n")).expect("written");
    let mut cluster = Cluster::prepare_one();
    cluster.run_with(1, &["--http", &format!("127.0.0.1:{http}")]);
    cluster.leader();
    set_user(&cluster, 1, &["admin", "on", &format!(">{ADMIN}"), "+@admin", "~*"]);
    set_user(&cluster, 1, &["monitor", "on", ">m", "+info"]);
    set_user(&cluster, 1, &["stranger", "on", ">s", "+ping"]);
    set_user(&cluster, 1, &["default", "off"]);

    let (file, address) = (file.display().to_string(), cluster.address(1));
    let access = ["--addr", &address, "--user", "admin", "--password-file", &file];
    let backup = files.path().join("backup").display().to_string();
    for command in [&["status", "--json"][..], &["verify"], &["upgrade"], &["backup", "--to", &backup]] {
        let output = run_kv_node(&[command, &access].concat());
        assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        let refused = run_kv_node(&[command, &access[..2]].concat());
        assert!(!refused.status.success(), "{command:?} without a user");
    }
    let backup = fs::read(backup).expect("it was written");
    assert!(String::from_utf8_lossy(&backup).contains("user admin "), "backups have the users");

    // `monitor:m`, `stranger:s`
    for (header, expected) in [("bW9uaXRvcjpt", 200), ("c3RyYW5nZXI6cw==", 401), ("", 401)] {
        let request = format!(
            "GET /metrics HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic {header}\r\nConnection: close\r\n\r\n"
        );
        assert_eq!(parse(&exchange(http, &request)).0, expected, "{header}");
    }
}

/// Reads until this text has come.
fn expect_text(stream: &mut TcpStream, text: &str) {
    let (mut received, mut part) = (Vec::new(), [0; 4096]);
    while !String::from_utf8_lossy(&received).contains(text) {
        let count = stream.read(&mut part).expect("more comes");
        assert!(count > 0, "closed after {:?}", String::from_utf8_lossy(&received));
        received.extend_from_slice(&part[..count]);
    }
}

#[test]
fn a_watch_ends_with_the_right_to_it() {
    let cluster = Cluster::start_one();
    set_user(&cluster, 1, &["ada", "on", ">pw", "~app:*", "+kv.watch"]);
    let mut watcher = super::connect(&cluster, 1);
    watcher.write_all(b"HELLO 3 AUTH ada pw\r\nKV.WATCH other:\r\nKV.WATCH app:\r\n").expect("sent");
    expect_text(&mut watcher, "-NOPERM");
    let mut writer = cluster.client(1);
    eventually("a message", || {
        send(&mut writer, &["SET", "app:1", "seen"]).map_err(|error| error.to_string())?;
        watcher.set_read_timeout(Some(Duration::from_millis(100))).expect("it can be set");
        let mut part = [0; 4096];
        let count = watcher.read(&mut part).map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(&part[..count]).into_owned();
        if text.contains("seen") { Ok(()) } else { Err(text) }
    });
    watcher.set_read_timeout(Some(PATIENCE)).expect("it can be set");
    set_user(&cluster, 1, &["ada", "-kv.watch"]);
    send(&mut writer, &["SET", "app:2", "hidden"]).expect("written");
    expect_text(&mut watcher, "kv.watch-end");
}
