//! The proxy as a service: its restarts, its alerts, and the cost of its handshakes.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Command, Stdio};

use rustix::process::Signal;

use super::{ask, receive, send};
use crate::cluster::resp::Connection;
use crate::cluster::{Cluster, Process, Proxy, eventually, kv_node, loopback, require};

/// Starts a proxy as systemd does for a socket unit: with the listener as its file 3.
fn activate(cluster: &Cluster, listener: impl AsFd) -> Process {
    let mut command = Command::new("sh");
    command.args(["-c", r#"LISTEN_PID=$$ LISTEN_FDS=1 exec "$0" proxy 3<&0 </dev/null"#]).arg(kv_node());
    command.envs(cluster.files().proxy_variables());
    command.stderr(Stdio::null());
    Process::start(command.stdin(listener.as_fd().try_clone_to_owned().expect("a copy")))
}

#[test]
fn with_a_socket_from_systemd_a_client_that_connects_during_a_restart_only_waits() {
    let cluster = Cluster::start_one_from_init();
    let listener = TcpListener::bind(loopback(0)).expect("a port");
    let address = listener.local_addr().expect("an address").to_string();

    for count in 1..=2 {
        let mut client = Connection::open(&address).expect("the port is open without a proxy");
        send(&mut client, &format!("AUTH {}; INCR counter", cluster.files().password));
        let mut proxy = activate(&cluster, &listener);
        assert_eq!([receive(&mut client), receive(&mut client)], ["+OK".to_owned(), format!(":{count}")]);

        proxy.signal(Signal::TERM);
        assert!(proxy.await_exit().success());
    }
}

#[test]
fn the_write_of_a_client_that_has_left_before_the_proxy_took_over_its_socket_is_dropped() {
    let cluster = Cluster::start_one_from_init();
    let dir = tempfile::tempdir().expect("temporary directory");
    let path = dir.path().join("socket");
    let requests = format!("AUTH {}\r\nINCR counter\r\n", cluster.files().password);
    let expect_refusal = |client: &mut dyn Read| {
        let mut replies = String::new();
        client.read_to_string(&mut replies).expect("the proxy closes it");
        assert!(replies.starts_with("-ERR kv-node proxy: it left"), "{replies}");
    };

    // The proxy cannot tell these from clients that have closed both sides.
    let tcp = TcpListener::bind(loopback(0)).expect("a port");
    let mut tcp_client = TcpStream::connect(tcp.local_addr().expect("an address")).expect("it is open");
    tcp_client.write_all(requests.as_bytes()).and_then(|()| tcp_client.shutdown(Shutdown::Write)).expect("it is open");
    let unix = UnixListener::bind(&path).expect("a socket");
    let mut unix_client = UnixStream::connect(&path).expect("it is open");
    unix_client
        .write_all(requests.as_bytes())
        .and_then(|()| unix_client.shutdown(Shutdown::Write))
        .expect("it is open");

    let _proxies = [activate(&cluster, &tcp), activate(&cluster, &unix)];
    expect_refusal(&mut tcp_client);
    expect_refusal(&mut unix_client);

    let mut client = Connection::open(&tcp.local_addr().expect("an address").to_string()).expect("it is open");
    assert_eq!(ask(&mut client, &format!("AUTH {}", cluster.files().password)), "+OK");
    assert_eq!(ask(&mut client, "INCR counter"), ":1");
}

#[test]
fn a_proxy_that_stops_frees_its_addresses_first_and_leaves_the_socket_of_its_successor() {
    let cluster = Cluster::start_one_from_init();
    let dir = tempfile::tempdir().expect("temporary directory");
    let socket = dir.path().join("socket");
    let option = format!("--unix-socket={}", socket.display());
    let mut first = Proxy::start(&cluster, &[&option]);

    // A reply that is not read keeps the process for its last five seconds.
    let mut client = first.connect();
    assert_eq!(ask(&mut client, "SETRANGE large 15999999 x"), ":16000000");
    send(&mut client, "GET large");
    eventually("the reply", || if first.metric("buffered_bytes") > 1 << 20 { Ok(()) } else { Err("not yet") });
    first.process.signal(Signal::TERM);
    eventually("the stop", || if first.log().contains("stopping") { Ok(()) } else { Err("not yet") });

    for address in [first.address, loopback(first.http_port)] {
        assert!(TcpStream::connect(address).is_err(), "{address}");
    }
    let second = Proxy::start(&cluster, &[&option]);
    second.await_readiness(200);
    assert!(first.process.await_exit().success());
    UnixStream::connect(&socket).expect("the second proxy listens");
}

#[test]
fn it_has_the_metrics_of_its_alerts() {
    let cluster = Cluster::start_one_from_init();
    let proxy = Proxy::start(&cluster, &[]);
    proxy.await_readiness(200);
    let page = proxy.get("/metrics").1;

    let alerts = include_str!("../../../deploy/prometheus/alerts.yml");
    let words = alerts.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
    let used: Vec<&str> = words.filter(|word| word.starts_with("kv_proxy_")).collect();
    assert!(used.contains(&"kv_proxy_clients_closed_total"), "{used:?}");
    for name in used {
        assert!(page.contains(&format!("# TYPE {name} ")), "{name} is not in\n{page}");
    }
}

#[test]
fn the_certificates_of_init_have_keys_of_p256() {
    require(&["openssl"]);
    let cluster = Cluster::prepare_from_init(1, Default::default());
    for path in
        [cluster.files().config(1).with_file_name("server.pem"), cluster.files().dir.join("clients/authority.pem")]
    {
        let output = Command::new("openssl").args(["x509", "-noout", "-text", "-in"]).arg(&path).output();
        let text = String::from_utf8(output.expect("it runs").stdout).expect("text");
        assert!(text.contains("NIST CURVE: P-256"), "{text}");
    }
}

#[test]
fn a_node_takes_the_key_exchange_of_p384_only_from_a_client_that_has_no_other() {
    require(&["openssl"]);
    let cluster = Cluster::start_one_from_init();
    for (version, offered, taken) in [
        ("-tls1_3", "X25519:P-384", "X25519"),
        ("-tls1_3", "P-384:P-256", "256 bits"),
        ("-tls1_2", "P-384:P-256", "256 bits"),
        ("-tls1_3", "P-384", "384 bits"),
    ] {
        let mut command = Command::new("openssl");
        command.args(["s_client", version, "-groups", offered, "-connect", &cluster.address(1)]);
        let text = String::from_utf8(command.stdin(Stdio::null()).output().expect("it runs").stdout).expect("text");
        let exchange = text.lines().find(|line| line.contains("Temp Key"));
        assert!(exchange.is_some_and(|line| line.contains(taken)), "{version} with {offered}: {text}");
    }
}
