//! Nodes without a cluster key.

use std::fs;
use std::path::Path;

use crate::cluster::resp::words;
use crate::cluster::{Cluster, Setup, eventually, run_kv_node, value_of};

fn password_option(cluster: &Cluster) -> String {
    let file = cluster.dir(1).with_extension("password");
    fs::write(&file, "admin-secret").expect("written");
    format!("--password-file={}", file.display())
}

/// The name, size and time of everything below a directory.
fn listing(dir: &Path) -> Vec<String> {
    let mut lines = vec![format!("{dir:?} {:?}", fs::metadata(dir).map(|found| (found.len(), found.modified().ok())))];
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        lines.extend(listing(&entry.path()));
    }
    lines.sort();
    lines
}

#[test]
fn a_node_whose_peer_port_would_be_open_does_not_start_and_changes_nothing() {
    let mut cluster = Cluster::start();
    cluster.stop(3);
    let before = listing(&cluster.dir(3));
    let own: Vec<String> = cluster.arguments(3)[1..].to_vec();
    let loopback = value_of(&own, "--peer-listen");
    let everywhere = loopback.replace("127.0.0.1", "0.0.0.0");
    let password = password_option(&cluster);

    for (peer_listen, more, cause) in
        [(loopback, Some(&*password), "without the password"), (&everywhere, None, "any machine")]
    {
        let options = own.iter().map(|word| if word == loopback { peer_listen } else { word }).chain(more);
        for command in ["serve", "doctor"] {
            let output = run_kv_node(&[command].into_iter().chain(options.clone()).collect::<Vec<_>>());
            let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            let parts = [cause, "kv-node keygen cluster.key", "--cluster-key-file cluster.key"];
            assert!(!output.status.success() && parts.iter().all(|part| text.contains(part)), "{command}: {text}");
            if command == "serve" && more.is_some() {
                assert_eq!(listing(&cluster.dir(3)), before);
            }
        }
    }

    cluster.run_with(3, &[&password, "--allow-open-peer-port"]);
    eventually("a verdict on the open port", || {
        let output = run_kv_node(&["doctor", "--production", "--addr", &cluster.address(3), &password]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if !output.status.success() && text.contains("any machine that reaches the peer port") {
            Ok(())
        } else {
            Err(text)
        }
    });
}

#[test]
fn a_new_node_that_does_not_start_makes_no_directory() {
    let mut cluster = Cluster::prepare(Setup::default());
    cluster.run_with(1, &[&password_option(&cluster)]);
    assert!(!cluster.wait(1).success() && !cluster.dir(1).exists());
}

#[test]
fn a_single_node_with_a_password_gives_its_data_to_no_peer() {
    let mut cluster = Cluster::start_one();
    let mut admin = cluster.connect(1);
    assert!(!admin.ask("SET card 4111").is_error());
    assert_eq!(cluster.ask(1).expect("it answers")["peer_protection"], "local");
    let member = cluster.join(1).replace('=', " ");
    cluster.kill(2);

    // The request stays pending.
    assert!(!admin.ask("CONFIG SET requirepass admin-secret").is_error());
    admin.send(&[words(&format!("KV.ADDMEMBER {member} LEARNER"))]);
    cluster.run_with(2, &["--join"]);
    cluster.await_line(1, "connection failed: this node has no cluster key, and talks to no peer");
    cluster.await_line(1, "--cluster-key-file cluster.key");
    assert_eq!(eventually("a status", || cluster.ask(2).ok_or("no answer"))["last"], 0);
}
