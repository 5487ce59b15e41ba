//! Settings as people write them, and what `kv-node config check` says of them.

use std::fs;
use std::process::Command;

use super::text;
use crate::cluster::{Cluster, Setup, eventually, free_port, kv_node, run_kv_node};

#[test]
fn a_file_may_have_a_tilde_fractions_and_capitals() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let (port, peer) = (free_port(), format!("127.0.0.1:{}", free_port()));
    let settings = format!(
        "id = 1\ndir = '~/kv'\nlisten = '127.0.0.1:{port}'\npeer-listen = '{peer}'\npeers = '1={peer}'\n\
         max-memory = '1.5gb'\nlog-segment-bytes = '1Mi'\narchive = '~/archive'\narchive-keep = '4w'\nlog-format = 'JSON'"
    );
    fs::write(home.path().join("kv.toml"), settings).expect("written");
    let variables = vec![("HOME".to_owned(), home.path().display().to_string())];
    let mut cluster = Cluster::prepare(Setup { variables, ..Setup::default() });
    cluster.use_arguments(1, port, &["serve", "--config", &home.path().join("kv.toml").display().to_string()]);
    cluster.run(1);
    eventually("the limit and both directories", || {
        let limit: Vec<String> =
            redis::cmd("CONFIG").arg(&["GET", "maxmemory"]).query(&mut cluster.client(1)).unwrap_or_default();
        let are_there = ["kv/log", "archive"].iter().all(|dir| home.path().join(dir).is_dir());
        if are_there && limit == ["maxmemory", "1610612736"] { Ok(()) } else { Err(format!("{limit:?}")) }
    });
    assert!(cluster.log(1).starts_with('{'), "{}", cluster.log(1));
}

#[test]
fn the_check_refuses_what_serve_refuses() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let (path, [client, peer]) = (home.path().join("kv.toml"), [(); 2].map(|()| format!("127.0.0.1:{}", free_port())));
    let valid = format!("id = 1\ndir = 'kv'\nlisten = '{client}'\npeer-listen = '{peer}'\npeers = '1={peer}'");
    let eight: Vec<String> = (1..=8).map(|id| format!("{id}={peer}")).collect();
    for (line, cause) in [
        ("id = 4".to_owned(), "does not list this node"),
        ("id = 'db9'".to_owned(), "neither a number nor the host"),
        ("log-segment-bytes = 1000".to_owned(), "a multiple of 4096"),
        (format!("peers = '1={peer},1={client}'"), "node 1 twice"),
        (format!("peers = '{}'", eight.join(",")), "more than 7 voters"),
        (format!("http = '{client}'"), "listen and http are the same address"),
        ("password-file = '/dev/null'".to_owned(), "password-file: "),
        ("client-cert = '/dev/null'\nclient-key = '/dev/null'".to_owned(), "client TLS certificates"),
    ] {
        let others = valid.lines().filter(|other| other.split(' ').next() != line.split(' ').next());
        fs::write(&path, others.chain([&*line]).collect::<Vec<_>>().join("\n")).expect("written");
        let checked = run_kv_node(&["config", "check", &path.display().to_string()]);
        assert!(checked.status.code() == Some(1) && text(&checked).contains(cause), "{line}: {}", text(&checked));
        let served = Command::new(kv_node()).args(["serve", "--config", "kv.toml"]).current_dir(&home).output();
        assert_eq!(served.expect("it runs").status.code(), Some(1), "{line}");
    }
}
