//! A password that clients must give, and how it is changed while the node runs.

use std::fs;
use std::path::Path;

use redis::{Connection, RedisResult};

use crate::cluster::http::{exchange, get, parse};
use crate::cluster::{Cluster, eventually, free_port, run_kv_node};

/// Connects with a password, and writes.
fn write_with(cluster: &Cluster, password: &str) -> RedisResult<Connection> {
    let client = redis::Client::open(format!("redis://:{password}@{}/", cluster.address(1)))?;
    let mut connection = client.get_connection()?;
    redis::cmd("SET").arg("key").arg("value").exec(&mut connection)?;
    Ok(connection)
}

/// The output of a command of `kv-node`, and whether it succeeded.
fn ask(cluster: &Cluster, command: &[&str], password_file: &Path) -> (bool, String) {
    let file = password_file.display().to_string();
    let output = run_kv_node(&[command, &["--addr", &cluster.address(1), "--password-file", &file]].concat());
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&text).into_owned())
}

#[test]
fn a_password_protects_the_client_port_and_metrics() {
    let (files, http) = (tempfile::tempdir().expect("temporary directory"), free_port());
    let [file, other] = ["password", "other"].map(|name| files.path().join(name));
    fs::write(&file, "first-secret\n").expect("written");
    fs::write(&other, "wrong-secret\n").expect("written");
    let mut cluster = Cluster::prepare_one();
    let options = ["--password-file", &file.display().to_string(), "--http", &format!("127.0.0.1:{http}")];
    cluster.run_with(1, &options);
    let mut first = eventually("a client with the password", || write_with(&cluster, "first-secret"));

    let plain = redis::Client::open(format!("redis://{}/", cluster.address(1))).expect("valid address");
    let refusal = redis::cmd("GET").arg("key").exec(&mut plain.get_connection().expect("it listens"));
    assert_eq!(refusal.expect_err("no password").code(), Some("NOAUTH"));
    assert!(write_with(&cluster, "wrong-secret").is_err());

    let backup = files.path().join("backup").display().to_string();
    for command in [&["status", "--json"][..], &["health"], &["verify"], &["upgrade"], &["backup", "--to", &backup]] {
        let (is_done, output) = ask(&cluster, command, &file);
        assert!(is_done && !output.contains("secret"), "{command:?}: {output}");
    }
    let (is_done, output) = ask(&cluster, &["health"], &other);
    assert!(!is_done && output.contains("WRONGPASS") && !output.contains("secret"), "{output}");

    assert_eq!((get(http, "/livez").0, get(http, "/metrics").0), (200, 401));
    // `default:first-secret`
    let header = "Authorization: Basic ZGVmYXVsdDpmaXJzdC1zZWNyZXQ=";
    let request = format!("GET /metrics HTTP/1.1\r\nHost: localhost\r\n{header}\r\nConnection: close\r\n\r\n");
    let (status, metrics) = parse(&exchange(http, &request));
    assert!(status == 200 && !metrics.contains("secret"), "{status}: {metrics}");

    fs::write(&file, "second-secret\nfirst-secret\n").expect("written");
    eventually("the second password", || write_with(&cluster, "second-secret"));
    write_with(&cluster, "first-secret").expect("it is still valid");
    assert!(ask(&cluster, &["health"], &file).0);
    fs::write(&file, "second-secret\n").expect("written");
    eventually("the end of the first password", || match write_with(&cluster, "first-secret") {
        Err(_) => Ok(()),
        Ok(_) => Err("it is still valid"),
    });
    redis::cmd("GET").arg("key").exec(&mut first).expect("open connections stay so");
    fs::write(&file, "\n").expect("written");
    eventually("a line in the log", || {
        let log = cluster.log(1);
        if log.contains("it contains no password") { Ok(()) } else { Err(log) }
    });
    write_with(&cluster, "second-secret").expect("it stays in force");
    assert!(!cluster.log(1).contains("secret"), "{}", cluster.log(1));
}

#[test]
fn a_password_file_may_be_saved_in_any_encoding() {
    let files = tempfile::tempdir().expect("temporary directory");
    let file = files.path().join("password");
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    fs::write(&file, utf16("\u{feff}first-secret\r\n")).expect("written");
    let mut cluster = Cluster::prepare_one();
    cluster.run_with(1, &["--password-file", &file.display().to_string()]);
    let logged = |text: &str| {
        eventually(text, || Some(cluster.log(1)).filter(|log| log.contains(text)).ok_or_else(|| cluster.log(1)))
    };
    eventually("a client with the password", || write_with(&cluster, "first-secret"));
    assert!(write_with(&cluster, "%00").is_err());
    assert!(ask(&cluster, &["health"], &file).0);

    fs::write(&file, "\u{feff}second-secret\r\n \r\n#old-secret\r\n").expect("written");
    eventually("the second password", || write_with(&cluster, "second-secret"));
    write_with(&cluster, "%23old-secret").expect("the file has no comments");
    assert!(write_with(&cluster, "%20").is_err());
    logged("line 3 is a second password");
    logged("line 3 begins with '#'");

    fs::write(&file, "third-secret\n\0\n").expect("written");
    logged("line 2 has a NUL byte");
    write_with(&cluster, "second-secret").expect("it stays in force");
    let (is_done, output) = ask(&cluster, &["health"], &file);
    assert!(!is_done && output.contains("line 2 has a NUL byte"), "{output}");
    assert!(!cluster.log(1).contains("secret"), "{}", cluster.log(1));
}
