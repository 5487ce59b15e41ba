//! Promises about the commands that a user types.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use redis::Commands;
use rustix::process::Signal;

use crate::cluster::http::get;
use crate::cluster::{Process, Timeouts, benches, cargo, eventually, free_port_block, kv_node};

/// `kv-node cluster` starts three nodes, names ports, leader and status page, stops all with
/// Ctrl-C, and finds its data again.
#[test]
fn one_command_starts_three_nodes() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let (port, http_port) = (free_port_block(), free_port_block());
    for (start, before) in [None, Some("kept".to_owned())].into_iter().enumerate() {
        let mut cluster = Running::start(&dir.path().join("cluster"), port, http_port);
        let shown = cluster.read_until_leader();
        for number in 0..3 {
            assert!(shown.contains(&(port + number).to_string()), "client port {number} is not shown:\n{shown}");
            assert!(shown.contains(&(port + 100 + number).to_string()), "peer port {number} is not shown:\n{shown}");
        }
        assert!(shown.contains(&format!("redis-cli -p {port}")), "no line to paste:\n{shown}");
        assert!(shown.contains(&format!("status page: http://127.0.0.1:{http_port}/")), "no page:\n{shown}");
        assert_eq!(get(http_port, "/").0, 200);
        for number in 0..3 {
            let mut client = connect(port + number);
            // Two nodes elect a leader, and the third may still be loading.
            let found = eventually("a read", || client.get::<_, Option<String>>("greeting"));
            assert_eq!(found, before, "start {start}");
        }
        let _: () = connect(port + 1).set("greeting", "kept").expect("confirmed");
        cluster.interrupt();
        for number in 0..3 {
            let address = format!("127.0.0.1:{}", port + number);
            assert!(std::net::TcpStream::connect(&address).is_err(), "a node still listens on {address}");
        }
    }
}

struct Running(Process);

impl Running {
    fn start(dir: &std::path::Path, port: u16, http_port: u16) -> Running {
        let mut command = Command::new(kv_node());
        Timeouts::Long.apply(&mut command, 3);
        command.arg("cluster").arg("--dir").arg(dir).args(["--port", &port.to_string()]);
        command.args(["--http-port", &http_port.to_string()]);
        Running(Process::start_supervisor(command.stdin(Stdio::null()).stdout(Stdio::piped())))
    }

    fn read_until_leader(&mut self) -> String {
        let mut shown = String::new();
        let mut lines = BufReader::new(self.0.stdout.take().expect("piped")).lines();
        while let Some(Ok(line)) = lines.next() {
            shown += &line;
            shown.push('\n');
            if line.contains("redis-cli") && shown.contains("leader") {
                // The rest is read so that the pipe never fills up.
                std::thread::spawn(move || lines.map_while(Result::ok).for_each(drop));
                return shown;
            }
        }
        panic!("the cluster ended before it named its leader:\n{shown}");
    }

    fn interrupt(&mut self) {
        self.0.signal(Signal::INT);
        let status = self.0.await_exit();
        assert!(status.success(), "{status} after Ctrl-C");
    }
}

fn connect(port: u16) -> redis::Connection {
    let client = redis::Client::open(format!("redis://127.0.0.1:{port}/")).expect("valid address");
    eventually("a connection", || client.get_connection().map_err(|error| error.to_string()))
}

/// The arguments that `cargo bench-quick` passes to each bench.
fn quick_bench_arguments() -> Vec<String> {
    let output = cargo().current_dir(env!("CARGO_MANIFEST_DIR")).arg("--list").output().expect("cargo runs");
    let commands = String::from_utf8_lossy(&output.stdout);
    let alias = commands.lines().find(|line| line.contains("bench-quick")).expect("cargo knows the alias");
    let (for_cargo, for_benches) = alias.split_once(" -- ").expect("the alias has arguments for the benches");
    assert!(for_cargo.contains("env.KV_BENCH_BRIEF="), "the alias does not ask for small data: {alias}");
    for_benches.split_whitespace().map(str::to_owned).collect()
}

/// Every bench builds, runs as in `cargo bench-quick`, and reports throughput for its rows. Each
/// row is measured with as few iterations as possible, because the figures do not matter here.
#[test]
#[ignore = "builds and runs all benchmarks"]
fn every_bench_reports_throughput() {
    // Not where `cargo bench` keeps its results, which the next run is compared with.
    let results = tempfile::tempdir().expect("temporary directory");
    let arguments = quick_bench_arguments();
    let mut running = Vec::new();
    for (bench, program) in benches() {
        let mut command = Command::new(program);
        command.args(["--bench", "--measurement-time", "0.001"]).args(&arguments);
        command.current_dir(env!("CARGO_MANIFEST_DIR"));
        command.env("KV_BENCH_BRIEF", "1").env("CRITERION_HOME", results.path());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        running.push((bench, command.spawn().expect("the bench starts")));
    }
    assert!(!running.is_empty(), "cargo names no bench");
    for (bench, child) in running {
        let output = child.wait_with_output().expect("the bench runs");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{bench}: {text}\n{}", String::from_utf8_lossy(&output.stderr));
        assert!(text.contains("thrpt:"), "{bench} reports no throughput:\n{text}");
    }

    let row = results.path().join("raft_core_of_3_in_memory_nothing_durable/commands_proposed_at_once/1");
    assert!(row.join("quick/estimates.json").is_file(), "the report is not where the manual says");
    assert!(!row.join("base").exists(), "a quick run has replaced the baseline of `cargo bench`");
}
