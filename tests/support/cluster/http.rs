//! HTTP as a plain client sends it: bytes on a connection.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::{PATIENCE, eventually, run_kv_node};

/// A connection on which no wait lasts for ever. The node may have just been started.
pub fn connect(port: u16) -> TcpStream {
    let stream = eventually("an HTTP connection", || TcpStream::connect(("127.0.0.1", port)));
    stream.set_read_timeout(Some(PATIENCE)).expect("it can be set");
    stream
}

/// Sends these bytes, and returns everything that comes until the server closes the connection.
pub fn exchange(port: u16, request: &str) -> String {
    let mut stream = connect(port);
    stream.write_all(request.as_bytes()).expect("it takes them");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("it answers and closes the connection");
    answer
}

/// Status and body of an answer.
pub fn parse(answer: &str) -> (u16, String) {
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no HTTP: {answer:?}"));
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    (status.unwrap_or_else(|| panic!("no status: {head:?}")), body.to_owned())
}

pub fn get(port: u16, path: &str) -> (u16, String) {
    parse(&exchange(port, &format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")))
}

/// Waits until a node is ready. That can be after it has served a read, because it makes a read of
/// its own to prove that it has caught up.
pub fn await_ready(port: u16) {
    eventually("the node is ready", || match get(port, "/readyz") {
        (200, _) => Ok(()),
        (code, reasons) => Err(format!("{code} {reasons}")),
    });
}

/// Waits until this check of a node fails for this reason, and expects that everything that
/// operators ask says so: `/readyz`, the metrics, `kv-node health` and `kv-node status --check`.
/// `/livez` stays 200, since a restart would not help.
pub fn expect_not_ready(port: u16, address: &str, check: &str, reason: &str) {
    eventually(&format!("the check {check} fails"), || match get(port, "/readyz?verbose") {
        (503, checks) if checks.contains(&format!("[-]{check} failed: {reason}")) => Ok(()),
        (code, checks) => Err(format!("{code} {checks}")),
    });
    let reasons = get(port, "/readyz").1;
    assert!(reasons.lines().any(|line| line.starts_with(reason)), "{reasons}");
    assert_eq!(get(port, "/livez"), (200, "ok\n".to_owned()));
    let metrics = get(port, "/metrics").1;
    assert!(metrics.contains(&format!("kv_healthcheck{{name=\"{check}\"}} 0\n")), "{metrics}");
    for command in [&["health"][..], &["status", "--check"]] {
        let output = run_kv_node(&[command, &["--addr", address]].concat());
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.code() == Some(1) && printed.contains(reason), "{command:?}: {output:?}");
    }
}
