//! TLS between nodes: they replicate over it, refuse unencrypted connections, and name unusable
//! files.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use crate::cluster::certificates::{Authority, Validity};
use crate::cluster::{Cluster, Setup, eventually, run_kv_node};

/// Writes a certificate for all nodes on this machine. Returns the options for them.
pub(super) fn certificates(dir: &Path) -> Vec<String> {
    let authority = Authority::new();
    let [cert, key] = authority.issue(&dir.join("node.pem"), Validity::Valid);
    let trusted = authority.write(&dir.join("authority.pem"));
    ["--peer-cert", &cert, "--peer-key", &key, "--peer-authority", &trusted].map(str::to_owned).into()
}

/// All nodes get certificates of another authority while they run. A node that is restarted then
/// trusts only these.
#[test]
fn nodes_use_renewed_certificates_without_a_restart() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut cluster = Cluster::start_with(Setup { arguments: certificates(dir.path()), ..Setup::default() });
    certificates(dir.path());
    cluster.stop(3);
    cluster.run(3);

    // The others notice the new files only at their next look.
    cluster.await_writes(3);
    assert!((1..=3).contains(&cluster.leader()));
}

/// The certificate of node 3 was stolen, so the others get a new CA.
#[test]
fn removing_a_ca_closes_the_connections_that_it_has_allowed() {
    let [own, stolen] = [(); 2].map(|()| tempfile::tempdir().expect("temporary directory"));
    let options = certificates(own.path());
    for name in ["node.pem", "node.key", "authority.pem"] {
        fs::copy(own.path().join(name), stolen.path().join(name)).expect("copied");
    }
    let mut cluster = Cluster::prepare(Setup::default());
    for (id, dir) in [(1, &own), (2, &own), (3, &stolen)] {
        let [from, to] = [&own, dir].map(|dir| dir.path().display().to_string());
        let options: Vec<String> = options.iter().map(|word| word.replace(&from, &to)).collect();
        cluster.run_with(id, &options.iter().map(String::as_str).collect::<Vec<_>>());
    }
    let await_connections = |id: usize, count: usize| {
        eventually("the connections", || {
            let peers = cluster.ask(id).unwrap_or_default()["peers"].to_string();
            if peers.matches(r#""connected":true"#).count() == count { Ok(()) } else { Err(peers) }
        });
    };
    (1..=3).for_each(|id| cluster.await_writes(id));
    (1..=3).for_each(|id| await_connections(id, 2));

    certificates(own.path());
    await_connections(3, 0);
    cluster.await_writes(1);
}

#[test]
fn nodes_replicate_over_tls_and_refuse_unencrypted_connections() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let arguments = certificates(dir.path());
    let mut cluster = Cluster::start_with(Setup { arguments: arguments.clone(), ..Setup::default() });
    redis::cmd("SET").arg("key").arg("value").exec(&mut cluster.client(1)).expect("it is confirmed");
    let read: String = redis::cmd("GET").arg("key").query(&mut cluster.client(3)).expect("it is answered");
    assert_eq!(read, "value");

    let status = cluster.ask(1).expect("it answers");
    let mut plain = TcpStream::connect(status["peer_addr"].as_str().expect("an address")).expect("it listens");
    plain.write_all(b"no greeting of TLS").expect("written");
    let mut answer = [0];
    plain.read_exact(&mut answer).expect("the node answers with an alert");
    assert_eq!(answer, [21], "an alert of TLS");

    // Whether a majority runs is found out with TLS. Without it, the others count as running.
    cluster.kill(3);
    let dir = cluster.dir(3).display().to_string();
    for tls in [&[][..], &arguments] {
        let arguments: Vec<&str> =
            ["recover", "apply", "--dir", &dir].into_iter().chain(tls.iter().map(String::as_str)).collect();
        let refusal = String::from_utf8_lossy(&run_kv_node(&arguments).stderr).into_owned();
        assert!(refusal.contains("still reachable: 1, 2."), "{refusal}");
    }
}

#[test]
fn unusable_certificate_files_are_named() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let [cert, key, authority] = ["cert", "key", "authority"].map(|name| dir.path().join(name).display().to_string());
    let home = dir.path().join("home").display().to_string();
    let mut arguments =
        vec!["serve", "--id", "1", "--dir", &home, "--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"];
    arguments.extend([
        "--peers",
        "1=127.0.0.1:1",
        "--peer-cert",
        &cert,
        "--peer-key",
        &key,
        "--peer-authority",
        &authority,
    ]);
    let complained = || String::from_utf8_lossy(&run_kv_node(&arguments).stderr).into_owned();
    let absent = complained();
    assert!(absent.contains(&format!("cannot read {cert}")), "{absent}");
    [&cert, &key, &authority].into_iter().for_each(|path| fs::write(path, "no PEM").expect("written"));
    let useless = complained();
    assert!(useless.contains("cannot use the peer TLS certificates"), "{useless}");
}
