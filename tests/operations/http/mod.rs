//! What operators and their tools ask a node: the page of the cluster, `/livez`, `/readyz`,
//! `/metrics`, `kv-node health` and `kv-node status --check`.

pub(crate) mod browser;
mod conditions;
mod deploy;
pub(crate) mod page;
mod pictures;
mod prometheus;
mod readiness;

use std::io::{Read, Write};

use serde_json::Value;

use crate::cluster::http::{await_ready, connect, exchange, get, parse};
use crate::cluster::{Cluster, Setup, eventually, free_port, run_kv_node};

/// More than the connections that a node serves at a time.
const CONNECTIONS: usize = 40;

/// Starts a node that also serves HTTP, and returns the port.
fn run(cluster: &mut Cluster, id: usize) -> u16 {
    let port = free_port();
    cluster.run_with(id, &["--http", &format!("127.0.0.1:{port}")]);
    port
}

/// The value of a metric without labels, or with exactly these.
fn value(metrics: &str, name: &str) -> Option<f64> {
    metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// Exit status and output of `kv-node` about one node.
fn ask(cluster: &Cluster, id: usize, arguments: &[&str]) -> (i32, String) {
    let output = run_kv_node(&[arguments, &["--addr", &cluster.address(id)]].concat());
    (output.status.code().expect("an exit status"), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn a_node_without_a_majority_lives_but_is_not_ready() {
    let mut cluster = Cluster::prepare(Setup::default());
    let ports = [1, 2, 3].map(|id| run(&mut cluster, id));
    ports.iter().for_each(|port| await_ready(*port));
    assert_eq!(ask(&cluster, 1, &["health"]), (0, "node 1 can serve clients\n".to_owned()));
    eventually("every node can serve", || match ask(&cluster, 1, &["status", "--check"]) {
        (0, table) if table.contains(" was elected in term ") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let status: Value = serde_json::from_str(&ask(&cluster, 2, &["status", "--json"]).1).expect("JSON");
    for name in ["lag", "uptime_s", "version", "role_reason", "problems"] {
        assert!(status["nodes"].as_array().expect("nodes").iter().all(|node| !node[name].is_null()), "{name}");
    }

    cluster.kill(2);
    cluster.kill(3);
    let reasons = eventually("node 1 finds out", || match get(ports[0], "/readyz") {
        (503, reasons) => Ok(reasons),
        other => Err(format!("{other:?}")),
    });
    assert_eq!(reasons, "this node has no leader; it cannot reach a quorum\n");
    assert_eq!(get(ports[0], "/livez"), (200, "ok\n".to_owned()));
    assert_eq!(redis::cmd("PING").query::<String>(&mut cluster.client(1)).expect("answered"), "PONG");
    let (_, checks) = get(ports[0], "/readyz?verbose");
    assert!(checks.contains("[-]leader failed: this node has no leader") && checks.contains("[+]disk ok"), "{checks}");
    let metrics = get(ports[0], "/metrics").1;
    assert_eq!(["kv_has_leader", "kv_is_leader"].map(|name| value(&metrics, name)), [Some(0.0); 2]);
    assert_eq!(value(&metrics, "kv_healthcheck{name=\"leader\"}"), Some(0.0));
    assert_eq!(ask(&cluster, 1, &["health"]), (1, reasons));
    assert_eq!(ask(&cluster, 1, &["status", "--check"]).0, 1);
    assert_eq!(ask(&cluster, 1, &["status"]).0, 0, "without --check the exit status says only whether it was answered");

    cluster.run(2);
    await_ready(ports[0]);
    assert_eq!(ask(&cluster, 1, &["status", "--check"]).0, 1, "node 3 is still down");
}

#[test]
fn metrics_show_what_the_nodes_do() {
    let mut cluster = Cluster::prepare(Setup::default());
    let ports = [1, 2, 3].map(|id| run(&mut cluster, id));
    let leader = cluster.leader();
    let mut client = cluster.client(leader);
    for number in 0..10 {
        redis::cmd("SET").arg(format!("key:{number}")).arg("12345").exec(&mut client).expect("confirmed");
    }
    redis::cmd("GET").arg("a").arg("b").exec(&mut client).expect_err("one argument too many");
    redis::cmd("SAVE").exec(&mut client).expect("a checkpoint is written");

    let of_leader = get(ports[leader - 1], "/metrics").1;
    for (name, expected) in [
        ("kv_is_leader", 1.0),
        ("kv_has_leader", 1.0),
        ("kv_keys", 10.0),
        ("kv_commands_total{command=\"set\"}", 10.0),
        ("kv_errors_total{code=\"ERR\"}", 1.0),
        ("kv_checkpoints_written_total", 1.0),
        ("kv_healthcheck{name=\"disk\"}", 1.0),
    ] {
        assert_eq!(value(&of_leader, name), Some(expected), "{name} in\n{of_leader}");
    }
    let positive = [
        "kv_log_sync_duration_seconds_count",
        "kv_log_sync_duration_seconds_sum",
        "kv_request_duration_seconds_count",
        "kv_request_duration_seconds_sum",
        "kv_log_bytes",
        "kv_checkpoint_bytes",
        "kv_disk_free_bytes",
        "kv_data_bytes",
        "kv_process_memory_bytes",
        "kv_start_time_seconds",
        "kv_clients_connected",
        "kv_leader_changes_seen_total",
    ];
    for name in positive {
        assert!(value(&of_leader, name) > Some(0.0), "{name} in\n{of_leader}");
    }
    for histogram in ["kv_log_sync_duration_seconds", "kv_request_duration_seconds"] {
        let all = value(&of_leader, &format!("{histogram}_bucket{{le=\"+Inf\"}}"));
        assert_eq!(all, value(&of_leader, &format!("{histogram}_count")), "{histogram}");
    }
    let follower = leader % 3 + 1;
    assert!(value(&of_leader, &format!("kv_follower_lag_entries{{peer=\"{follower}\"}}")).is_some(), "{of_leader}");
    eventually("the follower has all keys", || {
        let metrics = get(ports[follower - 1], "/metrics").1;
        let shown = ["kv_is_leader", "kv_keys", "kv_lag_entries"].map(|name| value(&metrics, name));
        if shown == [Some(0.0), Some(10.0), Some(0.0)] { Ok(()) } else { Err(format!("{shown:?}")) }
    });
    deploy::check(&of_leader);
}

#[test]
fn http_is_answered_as_clients_and_load_balancers_send_it() {
    let mut cluster = Cluster::prepare_one();
    let port = run(&mut cluster, 1);
    await_ready(port);

    let head = exchange(port, "HEAD /readyz HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
    assert!(head.starts_with("HTTP/1.1 200") && head.contains("content-length: 3\r\n"), "{head}");
    assert!(head.ends_with("\r\n\r\n"), "HEAD has no body: {head}");
    // As HAProxy sends it: without a header, and it expects the connection to end.
    let old = exchange(port, "GET /livez HTTP/1.0\r\n\r\n");
    assert!(old.starts_with("HTTP/1.0 200") && old.ends_with("\r\n\r\nok\n"), "{old}");
    let both = "GET /livez HTTP/1.1\r\nHost: a\r\n\r\nGET /livez HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    assert_eq!(exchange(port, both).matches("HTTP/1.1 200").count(), 2, "two requests on one connection");

    let post = exchange(port, "POST /readyz HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\nConnection: close\r\n\r\nhi");
    assert!(post.starts_with("HTTP/1.1 405") && post.contains("allow: GET, HEAD\r\n"), "{post}");
    assert_eq!((get(port, "/cluster").0, get(port, "/readyz/").0), (404, 404));
    let long = |bytes| format!("GET /livez HTTP/1.1\r\nCookie: {}\r\nConnection: close\r\n\r\n", "x".repeat(bytes));
    assert_eq!(parse(&exchange(port, &long(8_000))).0, 200);
    assert_eq!(parse(&exchange(port, &long(16 << 10))).0, 431);
    assert_eq!(parse(&exchange(port, "PING\r\n\r\n")).0, 400);
}

#[test]
fn slow_clients_keep_no_place() {
    let mut cluster = Cluster::prepare_one();
    let port = run(&mut cluster, 1);
    await_ready(port);
    let mut slow: Vec<_> = (0..CONNECTIONS).map(|_| connect(port)).collect();
    slow.iter_mut().for_each(|stream| stream.write_all(b"GET /livez HTTP/1.1\r\nHos").expect("it takes them"));
    assert_eq!(get(port, "/livez").0, 200, "it gets its turn");
    let mut answer = Vec::new();
    slow[0].read_to_end(&mut answer).expect("the server closes the connection");
    assert_eq!(String::from_utf8_lossy(&answer), "", "half a request has no answer");
}
