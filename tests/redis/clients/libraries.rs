//! Client libraries of other languages, and `redis-cli -c`. Each library has a script here that
//! does with it what programs do.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Output};

use crate::cluster::certificates::{Authority, Validity};
use crate::cluster::{Cluster, Setup, eventually, missing, require, run_kv_node};

/// Interpreter, script, and the library that `.ci/setup` installs for it.
const SCRIPTS: [(&str, &str, &str); 3] = [
    ("python3", "redis_py.py", "site-packages/redis"),
    ("node", "ioredis.js", "node_modules/ioredis"),
    ("node", "node_redis.js", "node_modules/redis"),
];

fn output(program: &str, arguments: &[impl AsRef<OsStr>]) -> std::io::Result<Output> {
    let libraries = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/redis/clients/site-packages");
    let mut command = Command::new(program);
    command.env("PYTHONPATH", libraries).env("PYTHONDONTWRITEBYTECODE", "1");
    command.args(arguments).output()
}

/// Runs the scripts at the same time, with the ports of all nodes.
fn run_scripts(mode: &[&str], cluster: &Cluster) {
    let ports: Vec<String> = (1..=3).map(|id| port(cluster, id)).collect();
    let here = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/redis/clients");
    std::thread::scope(|scope| {
        for (program, script, library) in SCRIPTS {
            require(&[program]);
            if !here.join(library).exists() {
                missing(library);
            }
            let path = here.join(script).display().to_string();
            let words = mode.iter().map(|word| (*word).to_owned());
            let arguments: Vec<String> = [path].into_iter().chain(words).chain(ports.iter().cloned()).collect();
            scope.spawn(move || {
                let output = output(program, &arguments).expect("it runs");
                let errors = String::from_utf8_lossy(&output.stderr);
                assert!(output.status.success(), "{script} {mode:?}: {errors}");
            });
        }
    });
}

fn port(cluster: &Cluster, id: usize) -> String {
    cluster.address(id).rsplit(':').next().expect("a port").to_owned()
}

fn start(follower_mode: &str) -> Cluster {
    let arguments = vec!["--follower-mode".to_owned(), follower_mode.to_owned()];
    let cluster = Cluster::start_with(Setup { arguments, ..Setup::default() });
    // Clients learn the addresses of all nodes from any of them.
    for id in 1..=3 {
        eventually("the addresses of all nodes", || {
            let nodes: Result<String, _> = redis::cmd("CLUSTER").arg("NODES").query(&mut cluster.client(id));
            let nodes = nodes.map_err(|error| error.to_string())?;
            let is_complete = nodes.contains("master") && nodes.matches(" connected").count() == 3;
            if is_complete && !nodes.contains("noaddr") { Ok(()) } else { Err(nodes) }
        });
    }
    cluster
}

#[test]
fn programs_work_with_every_node() {
    run_scripts(&["single"], &Cluster::start());
}

/// Whether followers forward or redirect, clients of a Redis Cluster find all nodes.
#[test]
fn clients_of_a_redis_cluster_work() {
    for follower_mode in ["forward", "redirect"] {
        run_scripts(&["cluster"], &start(follower_mode));
    }
}

/// With the address `rediss://`, the files of an authority and a certificate, and a password.
#[test]
fn libraries_connect_with_tls_in_the_usual_ways() {
    let (files, authority) = (tempfile::tempdir().expect("temporary directory"), Authority::new());
    let path = |name| files.path().join(name);
    let trusted = authority.write(&path("authority.pem"));
    let [cert, key] = authority.issue(&path("node.pem"), Validity::Valid);
    let [client_cert, client_key] = authority.issue(&path("client.pem"), Validity::Valid);
    std::fs::write(path("password"), "secret\n").expect("written");
    let password = path("password").display().to_string();
    let tls = ["--client-cert", &cert, "--client-key", &key, "--client-authority", &trusted];
    let arguments =
        [&tls[..], &["--password-file", &password]].concat().iter().map(|word| (*word).to_owned()).collect();
    let mut cluster = Cluster::prepare(Setup { arguments, ..Setup::default() });
    (1..=3).for_each(|id| cluster.run_with(id, &[&cluster.write_keys(id, "a")]));
    let access = ["--tls-authority", &trusted, "--tls-cert", &client_cert, "--tls-key", &client_key];
    let address = cluster.address(1);
    let access = [&["--addr", &address, "--password-file", &password], &access[..]].concat();
    eventually("every node can serve", || {
        let status = run_kv_node(&[&["status", "--check"], &access[..]].concat());
        status.status.success().then_some(()).ok_or_else(|| String::from_utf8_lossy(&status.stdout).into_owned())
    });
    run_scripts(&["encrypted", &files.path().display().to_string()], &cluster);
}

#[test]
fn redis_cli_follows_a_follower_to_the_leader() {
    require(&["redis-cli"]);
    let cluster = start("redirect");
    let run = |id: usize, arguments: &[&str]| {
        let port = port(&cluster, id);
        let arguments: Vec<&str> = ["-p", port.as_str()].iter().chain(arguments).copied().collect();
        String::from_utf8_lossy(&output("redis-cli", &arguments).expect("it runs").stdout).trim().to_owned()
    };
    let leader = cluster.leader();
    for id in 1..=3 {
        assert_eq!(run(id, &["-c", "SET", "foo", &id.to_string()]), "OK");
        assert_eq!(run(id, &["-c", "GET", "foo"]), id.to_string());
        let expected = if id == leader { id.to_string() } else { format!("MOVED 12182 {}", cluster.address(leader)) };
        assert_eq!(run(id, &["GET", "foo"]), expected);
    }
}
