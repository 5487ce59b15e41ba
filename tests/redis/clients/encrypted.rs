//! TLS for clients, with `redis-cli`, `curl` and the commands of `kv-node`.

use std::process::{Command, Output};

use tempfile::TempDir;

use crate::cluster::certificates::{Authority, Validity};
use crate::cluster::{Cluster, eventually, free_port, require, run_kv_node};

/// A node that speaks TLS with its clients, and the files for them.
struct Encrypted {
    cluster: Cluster,
    files: TempDir,
    authority: Authority,
    /// The path of the authority's certificate.
    trusted: String,
}

impl Encrypted {
    fn start(options: &[&str]) -> Encrypted {
        let (files, authority) = (tempfile::tempdir().expect("temporary directory"), Authority::new());
        let trusted = authority.write(&files.path().join("authority.pem"));
        let [cert, key] = authority.issue(&files.path().join("node.pem"), Validity::Valid);
        let mut cluster = Cluster::prepare_one();
        let tls = ["--client-cert", &cert, "--client-key", &key];
        cluster.run_with(1, &[&tls, options].concat());
        Encrypted { cluster, files, authority, trusted }
    }

    /// `redis-cli` with TLS and these options, which asks for `PING`.
    fn ping(&self, options: &[&str]) -> Result<(), String> {
        let port = self.port();
        let output = run("redis-cli", &[&["-p", &port, "--tls"], options, &["PING"]].concat());
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if text == "PONG\n" { Ok(()) } else { Err(text + &String::from_utf8_lossy(&output.stderr)) }
    }

    fn port(&self) -> String {
        self.cluster.address(1).rsplit(':').next().expect("a port").to_owned()
    }
}

fn run(program: &str, arguments: &[&str]) -> Output {
    Command::new(program).args(arguments).output().expect("it runs")
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn the_client_port_and_http_speak_tls_only() {
    require(&["redis-cli", "curl"]);
    let http = format!("127.0.0.1:{}", free_port());
    let node = Encrypted::start(&["--http", &http]);
    let address = node.cluster.address(1);
    eventually("the node can serve", || {
        let output = run_kv_node(&["health", "--addr", &address, "--tls-authority", &node.trusted]);
        if output.status.success() { Ok(()) } else { Err(errors(&output)) }
    });
    assert_eq!(node.ping(&["--cacert", &node.trusted]), Ok(()));
    let other = Authority::new().write(&node.files.path().join("other.pem"));
    assert!(node.ping(&["--cacert", &other]).is_err(), "the client does not trust the node");

    let plain = run("redis-cli", &["-p", &node.port(), "PING"]);
    assert!(!String::from_utf8_lossy(&plain.stdout).contains("PONG"), "an answer without TLS");
    let plain = errors(&run_kv_node(&["health", "--addr", &address]));
    assert!(plain.contains("use --tls-authority"), "{plain}");

    let url = |scheme: &str| format!("{scheme}://{http}/livez");
    let page = run("curl", &["--silent", "--show-error", "--cacert", &node.trusted, &url("https")]);
    assert_eq!(String::from_utf8_lossy(&page.stdout), "ok\n", "{}", errors(&page));
    assert!(!run("curl", &["--silent", &url("http")]).status.success(), "an answer without TLS");
}

/// Redirects name the first port, so that one takes TLS too.
#[test]
fn beside_a_tls_port_the_other_ports_take_both_kinds_of_clients() {
    require(&["redis-cli", "curl"]);
    let files = tempfile::tempdir().expect("temporary directory");
    let clients = Authority::new();
    let authority = clients.write(&files.path().join("clients.pem"));
    let [cert, key] = clients.issue(&files.path().join("client.pem"), Validity::Valid);
    let [tls_port, sentinel_port, http_port] = [(); 3].map(|()| free_port().to_string());
    let node = Encrypted::start(&[
        &format!("--client-authority={authority}"),
        &format!("--tls-listen=127.0.0.1:{tls_port}"),
        &format!("--sentinel-listen=127.0.0.1:{sentinel_port}"),
        &format!("--http=127.0.0.1:{http_port}"),
    ]);
    node.cluster.await_writes(1);

    let tls = ["--tls", "--cacert", &node.trusted, "--cert", &cert, "--key", &key];
    for (port, takes_plain) in [(node.port(), true), (sentinel_port, true), (tls_port, false)] {
        let answers =
            |options: &[&str]| run("redis-cli", &[&["-p", &port], options, &["PING"]].concat()).stdout == b"PONG\n";
        assert_eq!([answers(&[]), answers(&tls), answers(&tls[..3])], [takes_plain, true, false], "{port}");
    }
    for scheme in ["http", "https"] {
        let page = run("curl", &["--cacert", &node.trusted, &format!("{scheme}://127.0.0.1:{http_port}/livez")]);
        assert_eq!(page.stdout, b"ok\n", "{}", errors(&page));
    }

    let status = eventually("a status", || node.cluster.ask(1).ok_or("no answer"));
    assert_eq!(status["open_to"], "loopback", "plain clients have no certificate, so protected mode applies");
}

/// A reply that is much longer than the buffers of TLS and of the sockets arrives to its last byte.
#[test]
fn long_replies_arrive_completely() {
    require(&["redis-cli", "curl"]);
    let node = Encrypted::start(&[]);
    let options = ["-p", &node.port(), "--tls", "--cacert", &node.trusted];
    let script = "return string.rep('x', 15000000)";
    eventually("the whole reply", || {
        let output = run("redis-cli", &[&options[..], &["EVAL", script, "0"]].concat());
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if text.len() == 15_000_001 { Ok(()) } else { Err(text.get(..100).unwrap_or(&text).to_owned()) }
    });
}

#[test]
fn renewed_certificates_are_used_without_a_restart() {
    require(&["redis-cli", "curl"]);
    let node = Encrypted::start(&[]);
    let (path, old) = (node.files.path().join("node.pem"), ["--cacert", &node.trusted]);
    eventually("a first answer", || node.ping(&old));

    let next = Authority::new();
    let next_trusted = next.write(&node.files.path().join("next.pem"));
    let new = ["--cacert", &next_trusted[..]];
    next.issue(&path, Validity::Valid);
    eventually("the new certificate", || node.ping(&new));
    assert!(node.ping(&old).is_err(), "the old one is not shown any more");

    std::fs::write(&path, "no PEM").expect("written");
    let refusal = "cannot reload the TLS certificates for the client port: the previous version stays in effect";
    eventually("a line in the log", || {
        let log = node.cluster.log(1);
        if log.contains(refusal) { Ok(()) } else { Err(log) }
    });
    assert_eq!(node.ping(&new), Ok(()));

    next.issue(&path, Validity::Expired);
    eventually("the expired certificate is refused", || {
        let log = node.cluster.log(1);
        if log.contains("the new certificate has expired") { Ok(()) } else { Err(log) }
    });
    assert_eq!(node.ping(&new), Ok(()));
}

#[test]
fn with_an_authority_clients_need_a_certificate() {
    require(&["redis-cli", "curl"]);
    let files = tempfile::tempdir().expect("temporary directory");
    let clients = Authority::new();
    let authority = clients.write(&files.path().join("clients.pem"));
    let node = Encrypted::start(&["--client-authority", &authority]);
    let ping = |authority: &Authority, validity| {
        let [cert, key] = authority.issue(&files.path().join("client.pem"), validity);
        node.ping(&["--cacert", &node.trusted, "--cert", &cert, "--key", &key])
    };
    eventually("a client with a right certificate", || ping(&clients, Validity::Valid));
    assert!(ping(&clients, Validity::Expired).is_err(), "an expired certificate");
    assert!(ping(&node.authority, Validity::Valid).is_err(), "a certificate of another authority");
    assert!(node.ping(&["--cacert", &node.trusted]).is_err(), "no certificate");

    let [cert, key] = clients.issue(&files.path().join("client.pem"), Validity::Valid);
    let address = node.cluster.address(1);
    let access = ["--addr", &address, "--tls-authority", &node.trusted, "--tls-cert", &cert, "--tls-key", &key];
    let backup = files.path().join("backup").display().to_string();
    for command in [&["status", "--check"][..], &["health"], &["verify"], &["upgrade"], &["backup", "--to", &backup]] {
        eventually(command[0], || {
            let output = run_kv_node(&[command, &access].concat());
            if output.status.success() { Ok(()) } else { Err(errors(&output)) }
        });
    }
    let refused = run_kv_node(&[&["health"], &access[..4]].concat());
    assert!(!refused.status.success(), "kv-node shows no certificate");
    for command in [&["member", "remove", "9"][..], &["leader", "transfer", "9"]] {
        let refusal = errors(&run_kv_node(&[command, &access].concat()));
        assert!(refusal.contains(" answered: "), "the leader itself refuses this: {refusal}");
    }
}
