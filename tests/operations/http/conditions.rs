//! Each condition is raised on a real node, and then shows in `kv-node status`, the log, the
//! metrics, the alerts and the status page.

use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use redis::Commands;

use super::browser::{Browser, Look};
use super::{ask, prometheus, run, value};
use crate::cluster::damage::flip_value;
use crate::cluster::http::get;
use crate::cluster::{Cluster, Setup, eventually, free_port};

/// Node 1 of a cluster, and the page that it serves.
struct Observed<'a> {
    cluster: &'a Cluster,
    port: u16,
    browser: Browser,
}

impl Observed<'_> {
    fn new(cluster: &Cluster, port: u16) -> Observed<'_> {
        Observed { cluster, port, browser: Browser::start() }
    }

    fn expect(&mut self, name: &str, severity: &str, words: &str) {
        eventually(&format!("{name} in the status"), || {
            let (_, status) = ask(self.cluster, 1, &["status"]);
            let is_there = status.lines().any(|line| line.starts_with(severity) && line.contains(words));
            if is_there { Ok(()) } else { Err(status) }
        });
        let metrics = get(self.port, "/metrics").1;
        assert_eq!(value(&metrics, &format!("kv_condition{{name=\"{name}\",severity=\"{severity}\"}}")), Some(1.0));
        prometheus::expect_alert(&metrics, name);
        self.browser.open(self.port, "/", Look { width: 1280, scheme: "light" });
        eventually(&format!("{name} on the page"), || {
            let alerts = self.browser.value("document.getElementById('alerts')?.innerText").to_string();
            if alerts.contains(words) { Ok(()) } else { Err(alerts) }
        });
        eventually(&format!("{name} in the log"), || {
            let log = self.cluster.log(1);
            let is_there = log.lines().any(|line| [" WARN ", name, words].iter().all(|part| line.contains(part)));
            if is_there { Ok(()) } else { Err(log) }
        });
    }

    fn expect_gone(&self, name: &str) {
        eventually(&format!("the end of {name}"), || {
            let conditions = self.cluster.ask(1).expect("it answers")["conditions"].to_string();
            if conditions.contains(name) { Err(conditions) } else { Ok(()) }
        });
    }
}

#[test]
#[ignore = "needs Chromium and Prometheus"]
fn the_memory_limit_and_a_repaired_disk_are_reported_everywhere() {
    let (mut cluster, port) = (Cluster::prepare_one(), free_port());
    cluster.run_with(1, &["--http", &format!("127.0.0.1:{port}"), "--scrub-bytes-per-second", "64mb"]);
    cluster.leader();
    let (mut client, mut node) = (cluster.client(1), Observed::new(&cluster, port));
    client.set::<_, _, ()>("marked", "<a marked value>").expect("confirmed");
    redis::cmd("CONFIG").arg(&["SET", "maxmemory", "100kb"]).exec(&mut client).expect("confirmed");
    client.set::<_, _, ()>("large", vec![0_u8; 200_000]).expect_err("it is above the limit");
    assert!(!ask(&cluster, 1, &["status"]).1.contains("memory limit"), "one oversized write is no outage");

    client.set::<_, _, ()>("large", vec![0_u8; 95_000]).expect("confirmed");
    client.set::<_, _, ()>("more", vec![0_u8; 20_000]).expect_err("it is above the limit");
    node.expect("memory_full", "critical", "has reached the memory limit of 100.0 KiB");
    assert_eq!(value(&get(port, "/metrics").1, "kv_memory_limit_bytes"), Some(102_400.0));
    assert_eq!((get(port, "/readyz").0, ask(&cluster, 1, &["status", "--check"]).0), (200, 0), "clients can delete");
    client.del::<_, ()>("large").expect("confirmed");
    node.expect_gone("memory_");

    client.set::<_, _, ()>("large", vec![0_u8; 20_000]).expect("confirmed");
    redis::cmd("CONFIG").arg(&["SET", "maxmemory-databases", "0=10kb"]).exec(&mut client).expect("confirmed");
    node.expect("database_full", "critical", "0 has reached its limit of 10.0 KiB");
    assert_eq!(value(&get(port, "/metrics").1, r#"kv_database_limit_bytes{db="0"}"#), Some(10_240.0));
    client.del::<_, ()>("large").expect("confirmed");
    node.expect_gone("database_");

    flip_value(&cluster.dir(1).join("log"), "<a marked value>");
    node.expect("disk_corruption", "warning", "found corruption on its disk");
}

#[test]
fn a_corrupt_checkpoint_at_startup_is_reported() {
    let mut cluster = Cluster::start_one();
    for value in ["<older>", "<newer>"] {
        redis::pipe().set("key", value).cmd("SAVE").exec(&mut cluster.client(1)).expect("confirmed");
    }
    cluster.kill(1);
    flip_value(&cluster.dir(1).join("checkpoints"), "<newer>");
    cluster.run_with(1, &["--scrub-bytes-per-second", "0"]);
    cluster.leader();
    assert!(ask(&cluster, 1, &["status"]).1.contains("found corruption on its disk"));
}

/// Writes a self-signed certificate that ends so many days from now. Returns that time in seconds.
fn write_certificate(path: &Path, key: &rcgen::KeyPair, days: i64) -> f64 {
    let end_s = UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs().saturating_add_signed(days * 86_400);
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");
    params.not_after = (UNIX_EPOCH + Duration::from_secs(end_s)).into();
    fs::write(path, params.self_signed(key).expect("signed").pem()).expect("written");
    end_s as f64
}

#[test]
#[ignore = "needs Chromium and Prometheus"]
fn certificates_and_memory_are_reported_before_the_outage() {
    let (mut cluster, port, key) = (Cluster::prepare_one(), free_port(), rcgen::KeyPair::generate().expect("a key"));
    let [certificate, key_file] = ["node.pem", "node.key"].map(|name| cluster.dir(0).with_file_name(name));
    fs::write(&key_file, key.serialize_pem()).expect("written");
    write_certificate(&certificate, &key, -1);
    let files = [("cert", &certificate), ("key", &key_file), ("authority", &certificate)];
    let [cert, key_file, authority] = files.map(|(name, file)| format!("--peer-{name}={}", file.display()));
    cluster.run_with(1, &["--http", &format!("127.0.0.1:{port}"), &cert, &key_file, &authority]);
    let mut node = Observed::new(&cluster, port);
    node.expect("certificate_expired", "critical", "peer-cert of node 1 has expired");

    let end_s = write_certificate(&certificate, &key, 3);
    let mut client = cluster.client(1);
    redis::cmd("CONFIG").arg(&["SET", "maxmemory", "100kb"]).exec(&mut client).expect("confirmed");
    client.set::<_, _, ()>("large", vec![0_u8; 95_000]).expect("confirmed");
    node.expect("certificate_expiring", "warning", "peer-cert of node 1 expires in 2d 23h");
    node.expect("memory_high", "warning", "is near the memory limit");

    write_certificate(&certificate, &key, -1);
    eventually("the refusal", || {
        cluster.log(1).contains("the new certificate has expired").then_some(()).ok_or("none")
    });
    let shown = value(&get(port, "/metrics").1, "kv_certificate_expiry_timestamp_seconds{port=\"peer\"}");
    assert_eq!(shown, Some(end_s), "the valid one stays");
    write_certificate(&certificate, &key, 365);
    node.expect_gone("certificate_");
}

/// The cluster keeps serving, so nothing else would show it.
#[test]
#[ignore = "needs Chromium and Prometheus"]
fn a_peer_of_another_cluster_is_reported_everywhere() {
    let mut cluster = Cluster::prepare(Setup::default());
    let ports @ [port, ..] = [1, 2, 3].map(|id| run(&mut cluster, id));
    ports.into_iter().for_each(super::await_ready);
    // Node 3 founds a cluster of its own, at its old address.
    cluster.kill(3);
    fs::remove_dir_all(cluster.dir(3)).expect("removed");
    let mut arguments = cluster.arguments(3).to_vec();
    let peers = arguments.iter().position(|word| word == "--peers").expect("it is there") + 1;
    arguments[peers] = arguments[peers].rsplit(',').next().expect("node 3").to_owned();
    let client_port = cluster.address(3).rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    cluster.use_arguments(3, client_port, &arguments.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.run(3);
    Observed::new(&cluster, port).expect("other_cluster", "warning", "1 has peers of another cluster (node 3 at ");
}
