//! `kv-node cluster --proxy-port`.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use super::ask;
use crate::cluster::certificates::{Authority, Validity};
use crate::cluster::resp::Connection;
use crate::cluster::{Process, Timeouts, eventually, free_port, free_port_block, kv_node, loopback};

fn cluster_command(dir: &Path, proxy_port: u16) -> Command {
    let mut command = Command::new(kv_node());
    Timeouts::Long.apply(&mut command, 1);
    command.args(["cluster", "--nodes=1", &format!("--port={}", free_port_block())]);
    command.arg(format!("--proxy-port={proxy_port}")).current_dir(dir);
    command
}

#[test]
fn the_proxy_starts_and_stops_with_a_protected_cluster() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let authority = Authority::new();
    authority.write(&dir.path().join("authority.pem"));
    authority.issue(&dir.path().join("node.pem"), Validity::Valid);
    fs::write(dir.path().join("password"), "secret\n").expect("written");

    let address = loopback(free_port());
    let output = dir.path().join("output");
    let mut command = cluster_command(dir.path(), address.port());
    command.args(["--client-cert=node.pem", "--client-key=node.key", "--tls-authority=authority.pem"]);
    // The variables are meant for another cluster.
    command.arg("--password-file=password").env("KV_TLS_CERT", "absent").env("KV_TLS_KEY", "absent");
    let mut cluster = Process::start_supervisor(command.stdout(fs::File::create(&output).expect("writable")));
    eventually("the banner", || {
        let text = fs::read_to_string(&output).expect("readable");
        if text.contains(&format!("proxy: {address}")) { Ok(()) } else { Err(text) }
    });

    let mut client = eventually("a connection", || Connection::open(&address.to_string()));
    assert!(ask(&mut client, "INCR counter").starts_with("-NOAUTH"));
    assert_eq!(ask(&mut client, "AUTH secret"), "+OK");
    assert_eq!(ask(&mut client, "INCR counter"), ":1");
    drop(client);

    cluster.signal(Signal::INT);
    assert!(cluster.await_exit().success());
    assert!(TcpStream::connect(address).is_err(), "the proxy still listens");
}

#[test]
fn a_taken_port_is_refused_by_name_also_that_of_a_shard() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let port = free_port_block();
    let _taken = TcpListener::bind(loopback(port + 2)).expect("it is free");
    let cause = format!("cannot listen on 127.0.0.1:{}", port + 2);

    for (option, proxy_port) in [("--shards=2", port), ("--drop-in", port + 2)] {
        let output = cluster_command(dir.path(), proxy_port).arg(option).output().expect("it runs");
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
        assert!(printed.contains(&cause) && printed.contains("--proxy-port"), "{printed}");
    }
}
