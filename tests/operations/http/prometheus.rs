//! Prometheus itself reads what nodes and `deploy/` offer it: the page of metrics, the alerts, and
//! the queries of the dashboard.

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use super::{deploy, run};
use crate::cluster::http::{exchange, get, parse};
use crate::cluster::shards::{await_all_slots, shard_arguments};
use crate::cluster::{Cluster, Process, Setup, eventually, free_port, require};

/// Expects that `promtool` accepts this, without a remark.
fn promtool(arguments: &[&str], input: &str) {
    let mut command = Command::new("promtool");
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("it starts");
    child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("it reads");
    let output = child.wait_with_output().expect("it ends");
    let (said, complained) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && complained.is_empty(), "promtool {arguments:?}: {said}{complained}");
}

#[test]
#[ignore = "needs Prometheus"]
fn the_metrics_have_the_form_and_the_names_that_prometheus_expects() {
    require(&["promtool"]);
    let mut cluster = Cluster::prepare(Setup::default());
    let ports = [1, 2, 3].map(|id| run(&mut cluster, id));
    let mut client = cluster.client(cluster.leader());
    redis::pipe().set("key", "value").cmd("SAVE").exec(&mut client).expect("confirmed");
    redis::cmd("GET").arg("a").arg("b").exec(&mut client).expect_err("one argument too many");

    for port in ports {
        promtool(&["check", "metrics"], &get(port, "/metrics").1);
    }
}

#[test]
#[ignore = "needs Prometheus"]
fn the_alerts_fire_when_they_should() {
    let path = |name| Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/prometheus").join(name).display().to_string();
    let tests = fs::read_to_string(path("alerts.test.yml")).expect("readable");
    for name in deploy::alert_names() {
        assert!(tests.contains(&name), "alerts.test.yml does not show when {name} fires");
    }
    require(&["promtool"]);
    promtool(&["check", "rules", "--lint-fatal", &path("alerts.yml")], "");
    promtool(&["test", "rules", &path("alerts.test.yml")], "");
}

/// Expects that an alert names this condition if the node's metric stays as it is.
pub(super) fn expect_alert(metrics: &str, condition: &str) {
    require(&["promtool"]);
    let prefix = format!("kv_condition{{name=\"{condition}\"");
    let line = metrics.lines().find(|line| line.starts_with(&prefix)).expect("the metric is there");
    let (series, value) = line.rsplit_once(' ').expect("a value");
    let test = serde_json::json!({
        "rule_files": [concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/prometheus/alerts.yml")],
        "tests": [{
            "interval": "1m",
            "input_series": [{ "series": series, "values": format!("{value}x5") }],
            "promql_expr_test": [{
                "expr": "count by (name) (ALERTS{alertstate=\"firing\"})",
                "eval_time": "5m",
                "exp_samples": [{ "labels": format!("{{name=\"{condition}\"}}"), "value": 1 }],
            }],
        }],
    });
    promtool(&["test", "rules", "/dev/stdin"], &test.to_string());
}

/// A server that scrapes the nodes of a cluster five times a second.
struct Prometheus {
    _process: Process,
    port: u16,
    _files: TempDir,
}

impl Prometheus {
    /// Takes the name of each job, and the HTTP ports of its nodes.
    fn start(jobs: &[(&str, &[u16])]) -> Prometheus {
        let (files, port) =
            (tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory"), free_port());
        let job = |(name, ports): &(&str, &[u16])| {
            let targets: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
            serde_json::json!({ "job_name": name, "static_configs": [{ "targets": targets }] })
        };
        let config = format!(
            "global: {{ scrape_interval: 200ms, scrape_timeout: 200ms, evaluation_interval: 200ms }}\n\
             rule_files: ['{}/deploy/prometheus/alerts.yml']\n\
             scrape_configs: {}\n",
            env!("CARGO_MANIFEST_DIR"),
            jobs.iter().map(job).collect::<Value>()
        );
        let path = files.path().join("prometheus.yml");
        fs::write(&path, config).expect("written");
        let mut command = Command::new("prometheus");
        command.arg(format!("--config.file={}", path.display()));
        command.arg(format!("--storage.tsdb.path={}", files.path().join("data").display()));
        command.arg(format!("--web.listen-address=127.0.0.1:{port}"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Prometheus { _process: Process::start(&mut command), port, _files: files }
    }

    /// What its API answers at this path.
    fn get(&self, path: &str) -> Result<Value, String> {
        let (code, json) = parse(&exchange(self.port, &format!("GET /api/v1/{path} HTTP/1.0\r\n\r\n")));
        if code == 200 { serde_json::from_str(&json).map_err(|error| error.to_string()) } else { Err(json) }
    }

    /// The series that a query gives.
    fn query(&self, expression: &str) -> Result<Vec<Value>, String> {
        let encoded: String = expression.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let answer = self.get(&format!("query?query={encoded}"))?;
        Ok(answer["data"]["result"].as_array().cloned().unwrap_or_default())
    }
}

/// The labels in a text such as `{{instance}} log`.
fn labels(legend: &str) -> impl Iterator<Item = &str> {
    legend.split("{{").skip(1).filter_map(|rest| Some(rest.split_once("}}")?.0.trim()))
}

/// A query as Grafana sends it for all shards of the cluster `kv`.
fn with_variables(expression: &str) -> String {
    let expression = expression.replace("$job", "kv").replace("$shard", "[0-9]+").replace("$__rate_interval", "1m");
    assert!(!expression.contains('$'), "this test does not know a variable in {expression}");
    expression
}

/// Each query of the dashboard gives numbers, with the labels that its legend shows.
#[test]
#[ignore = "needs Prometheus"]
fn the_dashboard_shows_a_running_cluster() {
    require(&["prometheus"]);
    let mut cluster = Cluster::prepare(Setup::default());
    let ports = [1, 2, 3].map(|id| run(&mut cluster, id));
    let leader = cluster.leader();
    let (mut client, server) = (cluster.client(leader), Prometheus::start(&[("kv", &ports)]));
    for panel in deploy::panels().into_iter().filter(|panel| !deploy::needs_shards(&panel.expression)) {
        let expression = with_variables(&panel.expression);
        eventually(&format!("numbers for {expression}"), || {
            // What several panels show needs requests, errors among them.
            redis::cmd("SET").arg("key").arg("value").exec(&mut client).map_err(|error| error.to_string())?;
            redis::cmd("INCR").arg("key").exec(&mut client).expect_err("it is no number");
            redis::cmd("GET").arg("key").exec(&mut client).map_err(|error| error.to_string())?;
            let series = server.query(&expression)?;
            let has_numbers = |one: &Value| one["value"][1].as_str().is_some_and(|number| number != "NaN");
            if series.is_empty() || !series.iter().any(has_numbers) {
                return Err(format!("{series:?}"));
            }
            for label in labels(&panel.legend) {
                assert!(series.iter().all(|one| one["metric"][label].is_string()), "no {label} in {series:?}");
            }
            Ok(())
        });
    }
    eventually("the alerts are evaluated, and none fires", || {
        let answer = server.get("rules")?;
        let groups = answer["data"]["groups"].as_array().ok_or("no rules")?;
        let rules: Vec<&Value> = groups.iter().filter_map(|group| group["rules"].as_array()).flatten().collect();
        let is_quiet = |rule: &Value| rule["health"] == "ok" && rule["state"] != "firing";
        let loud: Vec<&Value> = rules.iter().copied().filter(|rule| !is_quiet(rule)).collect();
        let is_complete = rules.len() == deploy::alert_names().len();
        if is_complete && loud.is_empty() { Ok(()) } else { Err(format!("of {} rules: {loud:?}", rules.len())) }
    });
}

/// A query with a line for each job has one for each shard, and the loss of a shard shows.
#[test]
#[ignore = "needs Prometheus"]
fn the_dashboard_shows_every_shard() {
    require(&["prometheus"]);
    let mut shards = [(); 2].map(|()| Cluster::prepare_one());
    let ports = [0, 1].map(|shard| {
        let [number, peers] = shard_arguments(&shards, shard);
        let port = free_port();
        shards[shard].run_with(1, &[&number, &peers, "--http", &format!("127.0.0.1:{port}")]);
        port
    });
    await_all_slots(&shards);
    // A database has metrics only while it is in use.
    for (shard, key) in shards.iter().zip(["b", "a"]) {
        redis::cmd("SET").arg(key).arg("value").exec(&mut shard.client(1)).expect("the shard has its slot");
    }
    deploy::check(&get(ports[0], "/metrics").1);
    let server = Prometheus::start(&[("kv/shard-1", &ports[..1]), ("kv/shard-2", &ports[1..])]);
    let panels = deploy::panels();
    for panel in panels.iter().filter(|panel| panel.expression.starts_with("max by (job")) {
        let expression = with_variables(&panel.expression);
        eventually(&format!("both shards in {expression}"), || {
            let series = server.query(&expression)?;
            let has = |job: &str| series.iter().any(|one| one["metric"]["job"] == job);
            if has("kv/shard-1") && has("kv/shard-2") { Ok(()) } else { Err(format!("{series:?}")) }
        });
    }

    let unavailable = panels.iter().find(|panel| panel.legend == "unavailable").expect("the dashboard has it");
    let expect_unavailable = |count: &str| {
        eventually(&format!("{count} unavailable slots"), || {
            let series = server.query(&with_variables(&unavailable.expression))?;
            if series.len() == 1 && series[0]["value"][1] == count { Ok(()) } else { Err(format!("{series:?}")) }
        });
    };
    expect_unavailable("0");
    shards[1].kill(1);
    expect_unavailable("8192");
}

/// Datadog's check reads the second field whenever the first one says `down`.
#[test]
fn a_follower_without_a_leader_says_since_when() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let follower = leader % 3 + 1;
    let mut client = cluster.client(follower);
    let mut await_link = |link: &str| {
        eventually("the state of the link", || {
            let info: redis::InfoDict = redis::cmd("INFO").query(&mut client).expect("a reply");
            let is_reached = info.get("master_link_status") == Some(link.to_owned());
            if is_reached { Ok(info.get::<i64>("master_link_down_since_seconds")) } else { Err(format!("{info:?}")) }
        })
    };
    assert_eq!(await_link("up"), None);

    cluster.kill(follower % 3 + 1);
    cluster.kill(leader);
    assert!(await_link("down").is_some_and(|seconds| seconds >= 0));
}

/// The exporter for Redis reads a node like any Redis server.
#[test]
#[ignore = "needs Prometheus"]
fn the_exporter_for_redis_reads_every_node() {
    require(&["prometheus-redis-exporter"]);
    let (cluster, port) = (Cluster::start(), free_port());
    redis::cmd("SET").arg("key").arg("value").exec(&mut cluster.client(1)).expect("confirmed");
    cluster.settle();
    let leader = cluster.leader();
    for id in 1..=3 {
        let mut command = Command::new("prometheus-redis-exporter");
        command.arg(format!("--redis.addr=redis://{}", cluster.address(id)));
        command.arg(format!("--web.listen-address=127.0.0.1:{port}"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut exporter = command.spawn().expect("it starts");
        let role = if id == leader { "master" } else { "slave" };
        eventually("the metrics of Redis", || {
            let (_, page) = TcpStream::connect(("127.0.0.1", port))
                .map(|_| parse(&exchange(port, "GET /metrics HTTP/1.0\r\n\r\n")))
                .map_err(|error| error.to_string())?;
            let expected = [
                "redis_up 1",
                "redis_exporter_last_scrape_error{err=\"\"} 0",
                "redis_db_keys{db=\"db0\"} 1",
                "redis_keyspace_hits_total ",
                "redis_expired_keys_total ",
                "redis_net_input_bytes_total ",
                "redis_commands_total{cmd=\"info\"} ",
            ];
            let role = format!("role=\"{role}\"");
            match expected.into_iter().chain([&*role]).find(|line| !page.contains(line)) {
                None => Ok(()),
                Some(line) => Err(format!("no {line} in {page}")),
            }
        });
        exporter.kill().and_then(|()| exporter.wait()).expect("it ends");
    }
}
