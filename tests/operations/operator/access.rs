//! Passwords that change or get lost, and what the log says about users.

use std::process::Command;

use redis::{Commands, Connection, RedisResult};

use super::text;
use crate::cluster::{Cluster, eventually, kv_node, run_kv_node};

fn call(client: &mut Connection, request: &str) -> RedisResult<()> {
    let words: Vec<&str> = request.split(' ').collect();
    redis::cmd(words[0]).arg(&words[1..]).exec(client)
}

fn log_in(cluster: &Cluster, id: usize, login: &str) -> RedisResult<Connection> {
    let mut client = redis::Client::open(format!("redis://{}/", cluster.address(id)))?.get_connection()?;
    call(&mut client, &format!("AUTH {login}")).map(|()| client)
}

#[test]
fn idle_connections_outlive_their_password_and_the_log_has_no_secrets() {
    let cluster = Cluster::start();
    let mut admin = cluster.client(1);
    let mut status = Command::new(kv_node());
    let status = status.args(["status", "--addr", &cluster.address(1)]).env("KV_USER", "other").output();
    assert_ne!(status.expect("it runs").status.code(), Some(2), "the variable needs no password file");
    call(&mut admin, "ACL SETUSER app on >old-secret ~* +@all").expect("confirmed");
    let mut pool = [1, 2, 3].map(|id| log_in(&cluster, id, "app old-secret").expect("logged in"));
    // Each node has answered a read since the login, so it has had a turn to prove it.
    for id in [1, 2, 3, 1, 2, 3] {
        call(&mut cluster.client(id), "GET key").expect("answered");
    }
    call(&mut admin, "ACL SETUSER app resetpass >new-secret").expect("confirmed");
    for client in &mut pool {
        call(client, "SET key value").expect("it is still logged in");
    }
    assert!(log_in(&cluster, 1, "app old-secret").is_err());
    call(&mut pool[0], "FLUSHALL").expect("confirmed");
    call(&mut admin, "ACL DELUSER app").expect("confirmed");
    eventually("the connection ends with its user", || call(&mut pool[1], "GET key").err().ok_or("it is served"));

    let expected = [
        "an ACL user was created user=app by=default",
        "an ACL user was changed user=app by=default",
        "a login failed: wrong password, or no such user user=app client=\"127.0.0.1:",
        "administrative command user=app client=\"127.0.0.1:",
        "an ACL user was deleted user=app by=default",
    ];
    eventually("all lines", || expected.iter().find(|line| !cluster.log(1).contains(**line)).map_or(Ok(()), Err));
    assert!(!cluster.log(1).contains("-secret"));
}

#[test]
fn the_owner_of_a_directory_resets_a_lost_password() {
    let mut cluster = Cluster::start();
    let follower = cluster.leader() % 3 + 1;
    let mut client = cluster.client(1);
    client.set::<_, _, ()>("key", "value").expect("confirmed");
    call(&mut client, "ACL SETUSER admin on >lost +@all").expect("confirmed");
    call(&mut client, "ACL SETUSER default off").expect("confirmed");

    let dir = cluster.dir(follower);
    let reset =
        |more: &[&str]| run_kv_node(&[&["reset-admin", "admin", "--dir", dir.to_str().expect("plain")], more].concat());
    assert!(!run_kv_node(&["reset-admin", "default", "--dir", dir.to_str().expect("plain")]).status.success());
    let mut before = log_in(&cluster, 1, "admin lost").expect("logged in");
    call(&mut before, "DBSIZE").expect("answered");
    let output = reset(&[]);
    eventually("the user's connection ends", || call(&mut before, "DBSIZE").err().ok_or("it is served"));
    assert!(output.status.success(), "{}", text(&output));
    let (password, other) = (String::from_utf8_lossy(&output.stdout), follower % 3 + 1);
    let mut admin = log_in(&cluster, other, &format!("admin {}", password.trim())).expect("valid on every node");
    assert_eq!(admin.get::<_, String>("key").expect("permitted"), "value");
    assert!(log_in(&cluster, other, "admin lost").is_err());
    let file = dir.with_file_name("password");
    std::fs::write(&file, &*password).expect("written");
    let mut status = Command::new(kv_node());
    status.args(["status", "--addr", &cluster.address(other)]).env("KV_USER", "admin").env("KV_PASSWORD_FILE", file);
    assert!(status.output().expect("it runs").status.success());

    cluster.kill(follower);
    let output = reset(&["--timeout", "0.1s"]);
    assert!(!output.status.success() && output.stdout.is_empty() && text(&output).contains("must be running"));
    assert!(!dir.join("reset-admin").exists(), "the next start would carry it out");
}
