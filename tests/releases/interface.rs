//! Scripts written for an earlier release still work: its flags, environment variables, commands,
//! settings, JSON fields and metrics exist.
//!
//! `interface.txt` of each release lists them. If the test names a line, add the old name again
//! beside the new one, and document what to use instead. The test leaves today's list in
//! `target/tmp/interface.txt`, for a new release. `interface-shards.txt` is the same for shards.

use std::collections::BTreeSet;
use std::path::Path;

use redis::Value;
use serde_json::Value as Json;

use super::file_of;
use crate::cluster::shards::{await_all_slots, ownership, shard_arguments};
use crate::cluster::{Cluster, Proxy, Setup, eventually, free_port, http, run_kv_node};

#[test]
fn every_name_in_the_interface_of_earlier_releases_still_exists() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (archive, backup) = (path("archive"), path("backup"));
    let arguments = vec![format!("--archive={archive}"), "--archive-interval=100ms".to_owned()];
    let mut cluster = Cluster::prepare(Setup { arguments, ..Setup::default() });
    let http_ports = [1, 2, 3].map(|id| {
        let port = free_port();
        cluster.run_with(id, &[&format!("--http=127.0.0.1:{port}")]);
        port
    });
    let address = cluster.address(cluster.leader());
    let mut client = cluster.client(1);
    eventually("a confirmed write", || redis::cmd("SET").arg("k").arg("v").exec(&mut client));
    // The metrics of search appear only with an index.
    redis::cmd("FT.CREATE").arg(&["index", "SCHEMA", "t", "TEXT"]).exec(&mut client).expect("an index");
    let proxy = Proxy::start(&cluster, &[]);
    proxy.await_readiness(200);
    eventually("a copy in the archive", || {
        let output = run_kv_node(&["backup", "verify", &archive, "--json"]);
        let report: Json = serde_json::from_slice(&output.stdout).unwrap_or_default();
        report["histories"][0]["states"].get(0).map(drop).ok_or("none")
    });

    let mut offered = Names::default();
    offered.add_help(&[]);
    offered.add_report("verify", &["verify", "--addr", &address]);
    offered.add_report("bench", &["bench", "--addr", &address, "--clients=1", "--requests=50"]);
    offered.add_report("backup", &["backup", "--addr", &address, "--to", &backup]);
    for (kind, source) in [("file", &backup), ("archive", &archive)] {
        offered.add_report(&format!("backup inspect {kind}"), &["backup", "inspect", source]);
        offered.add_report(&format!("backup verify {kind}"), &["backup", "verify", source]);
        offered.add_report(&format!("restore {kind}"), &["restore", source, "--dir", &path(&format!("from-{kind}"))]);
    }
    offered.add_report("restore into", &["restore", &backup, "--into", &address, "--prefix=", "--dry-run"]);
    let settings = cluster.arguments(1)[1..].to_vec();
    let doctor: Vec<&str> = ["doctor"].into_iter().chain(settings.iter().map(String::as_str)).collect();
    offered.add_report("production", &[&doctor[..], &["--production"]].concat());
    offered.add_proxy(&proxy);
    // Some fields of `INFO` appear only after a checkpoint.
    redis::cmd("SAVE").exec(&mut client).expect("a checkpoint");
    // Some metrics appear only on the leader, or after a while.
    let wanted = lists_of(&super::COMMITS, "interface.txt");
    let is_of_stopped_node = |line: &&str| line.starts_with("recover ") || line.starts_with("doctor ");
    eventually("all names of a running cluster", || {
        offered.add_report("status", &["status", "--addr", &address]);
        (1..=3).for_each(|id| offered.add_replies(&mut cluster.client(id)));
        http_ports.iter().for_each(|port| offered.add_pages(*port));
        offered.expect(wanted.lines().filter(|line| !is_of_stopped_node(line)))
    });

    (1..=3).for_each(|id| cluster.kill(id));
    offered.add_report("doctor", &doctor);
    let survivor = cluster.dir(1).display().to_string();
    offered.add_report("recover plan", &["recover", "plan", "--dir", &survivor]);
    offered.add_report("recover apply", &["recover", "apply", "--dir", &survivor]);
    offered.save("interface.txt");
    assert!(wanted.lines().count() > 1000, "the lists are whole");
    offered.expect(wanted.lines()).unwrap_or_else(|gone| panic!("{gone}"));
}

#[test]
fn every_name_in_the_interface_of_earlier_shards_still_exists() {
    let mut shards = [(); 2].map(|()| Cluster::prepare_one());
    let http_ports = [0, 1].map(|shard| {
        let ([number, peers], port) = (shard_arguments(&shards, shard), free_port());
        shards[shard].run_with(1, &[&number, &peers, &format!("--http=127.0.0.1:{port}")]);
        port
    });
    await_all_slots(&shards);
    let (address, backups) = (shards[0].address(1), shards[0].dir(1).with_file_name("backups"));
    let mut offered = Names::default();
    offered.add_report("verify", &["verify", "--addr", &address]);
    offered.add_report("backup", &["backup", "--all-shards", "--addr", &address, "--to", &backups.to_string_lossy()]);

    // Some fields appear only during a move. At this rate, it outlasts the test.
    let mut source = shards[0].client(1);
    for number in 0..10 {
        redis::cmd("SET").arg(format!("{{b}}{number}")).arg("x".repeat(10_000)).exec(&mut source).expect("confirmed");
    }
    redis::cmd("KV.SHARD").arg(("MOVE", 3300, 2, 100)).exec(&mut source).expect("it begins");
    eventually("a copy", || if ownership(&shards[1])["incoming"].is_null() { Err("none") } else { Ok(()) });
    let wanted = lists_of(&["6d95db43", "afaa303f", "19b04c3e", "81646353"], "interface-shards.txt");
    eventually("all names of shards", || {
        offered.add_report("status", &["status", "--addr", &address]);
        offered.add_report("shard status", &["shard", "status", "--addr", &address]);
        for (shard, port) in shards.iter().zip(http_ports) {
            offered.add_shard_replies(&mut shard.client(1));
            offered.add_pages(port);
        }
        offered.expect(wanted.lines())
    });
    offered.save("interface-shards.txt");
    assert!(wanted.lines().count() > 100, "the list is whole");
}

/// The lines that this file has in any of these releases.
fn lists_of(commits: &[&str], name: &str) -> String {
    commits.iter().map(|commit| std::fs::read_to_string(file_of(commit, name)).expect("it is there")).collect()
}

/// Names as `interface.txt` lists them: where each is found, and the name.
#[derive(Default)]
struct Names(BTreeSet<String>);

impl Names {
    fn expect<'a>(&self, wanted: impl Iterator<Item = &'a str>) -> Result<(), String> {
        let gone: Vec<&str> = wanted.filter(|line| !self.0.contains(*line)).collect();
        if gone.is_empty() { Ok(()) } else { Err(format!("gone since an earlier release: {gone:#?}")) }
    }

    fn save(&self, file: &str) {
        let lines: String = self.0.iter().map(|name| format!("{name}\n")).collect();
        std::fs::write(Path::new(env!("CARGO_TARGET_TMPDIR")).join(file), lines).expect("writable");
    }

    fn add<'a>(&mut self, place: &str, names: impl IntoIterator<Item = &'a str>) {
        self.0.extend(names.into_iter().map(|name| format!("{place} {name}")));
    }

    /// The flags and environment variables of a subcommand, and of all below it.
    fn add_help(&mut self, words: &[&str]) {
        let help = String::from_utf8(run_kv_node(&[words, &["--help"]].concat()).stdout).expect("text");
        let place = |kind: &str| [&[kind], words].concat().join(" ");
        // Other lines may mention flags, too.
        let options = help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      -"));
        self.add(&place("flag"), options.filter_map(|line| line.split([' ', '[']).find(|word| word.starts_with("--"))));
        self.add(&place("variable"), help.split("[env: ").skip(1).filter_map(|rest| rest.split([']', '=']).next()));
        let listed = help.split("\n\n").filter(|section| section.starts_with("Commands")).flat_map(str::lines);
        let names = listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        for name in names.filter(|name| !name.is_empty() && *name != "help") {
            self.add_help(&[words, &[name]].concat());
        }
    }

    /// The fields that a subcommand prints with `--json`.
    fn add_report(&mut self, place: &str, words: &[&str]) {
        let output = run_kv_node(&[words, &["--json"]].concat());
        let report = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{words:?}: {output:?}"));
        self.add_fields(place, &report);
    }

    fn add_fields(&mut self, place: &str, json: &Json) {
        match json {
            Json::Array(items) => items.iter().for_each(|item| self.add_fields(place, item)),
            // A number is an id or an index, not a name.
            Json::Object(fields) => fields.iter().filter(|(name, _)| name.parse::<u64>().is_err()).for_each(|field| {
                self.add(place, [field.0.as_str()]);
                self.add_fields(&format!("{place} {}", field.0), field.1);
            }),
            _ => {}
        }
    }

    /// Commands, fields of `INFO`, names of `CONFIG`, and fields of `KV.STATUS` and `FT.INFO`.
    fn add_replies(&mut self, client: &mut redis::Connection) {
        let commands: Vec<Value> = redis::cmd("COMMAND").query(client).expect("answered");
        commands.iter().for_each(|command| self.add_command(command));
        let info: String = redis::cmd("INFO").arg("everything").query(client).expect("answered");
        // These depend on what clients have sent.
        let is_fixed = |name: &&str| !["cmdstat_", "errorstat_", "latency_perc"].iter().any(|of| name.starts_with(of));
        self.add("info", info.lines().filter_map(|line| Some(line.split_once(':')?.0)).filter(is_fixed));
        let settings: Vec<String> = redis::cmd("CONFIG").arg("GET").arg("*").query(client).expect("answered");
        self.add("config", settings.iter().step_by(2).map(String::as_str));
        let status: String = redis::cmd("KV.STATUS").query(client).expect("answered");
        self.add_fields("kv.status", &serde_json::from_str(&status).expect("JSON"));
        let index: Vec<Value> = redis::cmd("FT.INFO").arg("index").query(client).expect("answered");
        for name in index.iter().step_by(2) {
            self.add("ft.info", [redis::from_redis_value_ref::<String>(name).expect("a name").as_str()]);
        }
    }

    /// Fields of `CLUSTER INFO` and of `KV.SHARD STATUS`.
    fn add_shard_replies(&mut self, client: &mut redis::Connection) {
        let info: String = redis::cmd("CLUSTER").arg("INFO").query(client).expect("answered");
        self.add("cluster info", info.lines().filter_map(|line| Some(line.split_once(':')?.0)));
        let status: String = redis::cmd("KV.SHARD").arg("STATUS").query(client).expect("answered");
        self.add_fields("kv.shard status", &serde_json::from_str(&status).expect("JSON"));
    }

    /// The name of a command, and those of its subcommands.
    fn add_command(&mut self, command: &Value) {
        let Value::Array(items) = command else { return };
        let name: String = redis::from_redis_value_ref(&items[0]).expect("a name");
        self.add("command", [name.as_str()]);
        if let Some(Value::Array(subcommands)) = items.last() {
            subcommands.iter().for_each(|subcommand| self.add_command(subcommand));
        }
    }

    /// Metrics, checks of readiness, and fields of `/cluster.json`.
    fn add_pages(&mut self, port: u16) {
        let metrics = http::get(port, "/metrics").1;
        self.add_metrics(&metrics);
        self.add("check", label_values(&metrics, "kv_healthcheck{name=\""));
        self.add_fields("cluster.json", &serde_json::from_str(&http::get(port, "/cluster.json").1).expect("JSON"));
    }

    /// The probes and metrics of a proxy, and the causes for which it closes a connection.
    fn add_proxy(&mut self, proxy: &Proxy) {
        self.add("proxy path", ["/livez", "/readyz"].into_iter().filter(|path| proxy.get(path).0 != 404));
        let metrics = proxy.get("/metrics").1;
        self.add_metrics(&metrics);
        self.add("proxy cause", label_values(&metrics, "kv_proxy_clients_closed_total{cause=\""));
    }

    /// Metrics with their types and labels.
    fn add_metrics(&mut self, metrics: &str) {
        self.add("metric", metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")));
        for (name, rest) in
            metrics.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('{'))
        {
            let labels = rest.split("\",").filter_map(|label| Some(label.split_once("=\"")?.0));
            self.add(&format!("label {name}"), labels);
        }
    }
}

/// The values of a metric's first label. `start` is the beginning of its lines, up to that value.
fn label_values<'a>(metrics: &'a str, start: &'a str) -> impl Iterator<Item = &'a str> {
    metrics.lines().filter_map(move |line| line.strip_prefix(start)?.split('"').next())
}
