//! A cluster of real `kv-node` processes for whole-system tests, which can kill and restart nodes,
//! and cut the connections between them.
//!
//! Everything is on loopback with free ports and in a temporary directory. Dropping the cluster
//! ends the processes that it started, and only those. Tests wait for a condition with a generous
//! limit, never for a fixed time.

#![allow(dead_code, unused_imports, unreachable_pub, reason = "several test programs share it, and each uses a part")]

mod binary;
pub mod certificates;
mod clients;
pub mod damage;
mod front;
pub mod http;
mod init;
mod keys;
mod launch;
pub mod memory;
mod ports;
mod proxy;
mod relay;
mod release;
pub mod resp;
mod setup_files;
pub mod shards;
mod stream;
mod timeouts;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

pub use binary::{benches, cargo, kv_node};
pub use front::uses_proxy;
pub use launch::{Process, Serve, loopback, value_of};
pub use ports::{PEER_PORT_OFFSET, free_init_port, free_port, free_port_block, free_shard_ports};
pub use proxy::Proxy;
pub use relay::Relay;
pub use release::{Release, previous_program};
pub use setup_files::SetupFiles;
pub use stream::Stream;
pub use timeouts::{LONG_ELECTION_TIMEOUT, SHORT_WRITE_TIMEOUT, Timeouts};

/// How long a test waits for an event before it fails.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Sets the time between two comparisons of the states in a debug build.
pub const COMPARE_INTERVAL_VARIABLE: &str = "KV_TEST_COMPARE_INTERVAL_MS";

/// How a cluster is started.
#[derive(Clone, Default)]
pub struct Setup {
    /// Puts a relay on every connection between nodes, so that it can be cut.
    pub cables: bool,
    /// Additional arguments for every `kv-node serve`.
    pub arguments: Vec<String>,
    /// How far the system clocks of the three nodes are from the right time, in seconds.
    pub clock_offsets: [i64; 3],
    /// The program to run instead of [`kv_node`], such as that of the previous [`Release`].
    pub program: Option<PathBuf>,
    /// Additional variables for every node.
    pub variables: Vec<(String, String)>,
    /// A test gets the product's with [`Setup::timed`].
    pub timeouts: Timeouts,
    /// The address space of each node. An allocation beyond it ends the process.
    pub memory_cap_bytes: Option<u64>,
}

impl Setup {
    /// For a test about time. It must be in a module `timed`, which CI runs alone at its end.
    pub fn timed() -> Setup {
        let is_in_place = std::thread::current().name().is_some_and(|test| test.contains("::timed::"));
        assert!(is_in_place, "a test with the product's timeouts belongs into a module `timed`");
        Setup { timeouts: Timeouts::Product, ..Setup::default() }
    }

    /// For a test that expects nodes to give up a request.
    pub fn impatient() -> Setup {
        Setup { arguments: vec![SHORT_WRITE_TIMEOUT.to_owned()], ..Setup::default() }
    }

    /// The nodes of a debug build compare their states only when the test asks for it.
    pub fn without_comparisons(mut self) -> Setup {
        self.variables.push((COMPARE_INTERVAL_VARIABLE.into(), "3600000".into()));
        self
    }
}

pub struct Cluster {
    dir: TempDir,
    nodes: Vec<Node>,
    relays: Vec<Relay>,
    program: Option<PathBuf>,
    variables: Vec<(String, String)>,
    timeouts: Timeouts,
    memory_cap_bytes: Option<u64>,
    front: OnceLock<Proxy>,
    init: Option<init::Init>,
}

struct Node {
    id: usize,
    client_port: u16,
    arguments: Vec<String>,
    clock_offset: i64,
    process: Option<Process>,
}

impl Node {
    fn new(id: usize, dir: &Path, peer_port: u16, peers: Vec<(usize, SocketAddr)>, more: &[String]) -> Node {
        let client_port = free_port();
        let dir = &dir.join(format!("node{id}"));
        let serve = Serve { id, dir, listen: loopback(client_port), peer_listen: loopback(peer_port), peers };
        Node::with_arguments(id, client_port, serve.arguments(), more)
    }

    fn with_arguments(id: usize, client_port: u16, mut arguments: Vec<String>, more: &[String]) -> Node {
        if !more.iter().any(|argument| argument == "--log-segment-bytes") {
            // Small files, because every start of a node creates two.
            arguments.extend(["--log-segment-bytes".into(), (4 << 20).to_string()]);
        }
        arguments.extend(more.iter().cloned());
        Node { id, client_port, arguments, clock_offset: 0, process: None }
    }
}

impl Cluster {
    /// Three nodes, founded, with a leader.
    pub fn start() -> Cluster {
        Cluster::start_with(Setup::default())
    }

    /// A cluster of one node.
    pub fn start_one() -> Cluster {
        let mut cluster = Cluster::prepare_one();
        cluster.run(1);
        cluster.leader();
        cluster
    }

    /// One node, not started.
    pub fn prepare_one() -> Cluster {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
        let peer_port = free_port();
        let node = Node::new(1, dir.path(), peer_port, vec![(1, loopback(peer_port))], &[]);
        Cluster {
            dir,
            nodes: vec![node],
            relays: Vec::new(),
            program: None,
            variables: Vec::new(),
            timeouts: Timeouts::Long,
            memory_cap_bytes: None,
            front: OnceLock::new(),
            init: None,
        }
    }

    pub fn start_with(setup: Setup) -> Cluster {
        let mut cluster = Cluster::prepare(setup);
        for id in 1..=3 {
            cluster.run(id);
        }
        cluster.leader();
        cluster
    }

    /// Three nodes, not started.
    pub fn prepare(setup: Setup) -> Cluster {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
        let peer_ports = [(); 3].map(|()| free_port());
        let mut relays = Vec::new();
        let mut nodes: Vec<Node> = (1..=3)
            .map(|id| {
                let seen_from = |other: usize| {
                    if !setup.cables || other == id {
                        return peer_ports[other - 1];
                    }
                    relays.push(Relay::start(id, other, peer_ports[other - 1]));
                    relays.last().expect("just pushed").port()
                };
                let peers = (1..).zip((1..=3).map(seen_from).map(loopback)).collect();
                Node::new(id, dir.path(), peer_ports[id - 1], peers, &setup.arguments)
            })
            .collect();
        nodes.iter_mut().zip(setup.clock_offsets).for_each(|(node, offset)| node.clock_offset = offset);
        let Setup { program, variables, timeouts, memory_cap_bytes, .. } = setup;
        Cluster {
            dir,
            nodes,
            relays,
            program,
            variables,
            timeouts,
            memory_cap_bytes,
            front: OnceLock::new(),
            init: None,
        }
    }

    /// Starts one more node, which knows only the node `known`, and waits until it is added.
    /// Returns its `ID=ADDR` for `kv-node member add`. A node from `init` knows all others.
    pub fn join(&mut self, known: usize) -> String {
        if self.init.is_some() {
            return self.join_from_init();
        }

        let (id, peer_port) = (self.nodes.len() + 1, free_port());
        let me = format!("{id}=127.0.0.1:{peer_port}");
        let status = self.ask(known).expect("it runs");
        let known_address = status["peer_addr"].as_str().and_then(|text| text.parse().ok()).expect("an address");
        let peers = vec![(id, loopback(peer_port)), (known, known_address)];
        self.nodes.push(Node::new(id, self.dir.path(), peer_port, peers, &["--join".into()]));
        self.run(id);
        // Later starts do not need the option.
        self.nodes[id - 1].arguments.retain(|argument| argument != "--join");
        me
    }

    /// The directory of a node.
    pub fn dir(&self, id: usize) -> PathBuf {
        self.dir.path().join(format!("node{id}"))
    }

    /// The arguments that a node is started with.
    pub fn arguments(&self, id: usize) -> &[String] {
        &self.nodes[id - 1].arguments
    }

    /// Replaces all arguments of a node, which then has this port for clients.
    pub fn use_arguments(&mut self, id: usize, client_port: u16, arguments: &[&str]) {
        let node = &mut self.nodes[id - 1];
        node.client_port = client_port;
        node.arguments = arguments.iter().map(|word| (*word).to_owned()).collect();
    }

    /// Sets a variable for the nodes that start from now on.
    pub fn set_variable(&mut self, name: &str, value: &str) {
        self.variables.push((name.into(), value.into()));
    }

    /// Starts a node that is not running.
    pub fn run(&mut self, id: usize) {
        self.run_with(id, &[]);
    }

    /// The same with more arguments.
    pub fn run_with(&mut self, id: usize, more: &[&str]) {
        let program = self.program.clone().unwrap_or_else(|| kv_node().to_owned());
        self.run_program(id, &program, more);
    }

    /// The same with another program, such as that of the previous [`Release`].
    pub fn run_program(&mut self, id: usize, program: &Path, more: &[&str]) {
        self.run_behind(id, program, &[], more);
    }

    /// The same with a program that needs these arguments before it runs the node.
    pub fn run_behind(&mut self, id: usize, program: &Path, first: &[&str], more: &[&str]) {
        let log = self.dir.path().join(format!("node{id}.log"));
        let nodes_count = self.nodes.len();
        let node = &mut self.nodes[id - 1];
        assert!(node.process.is_none(), "node {id} is running");
        let mut command = Command::new(program);
        if let Some(bytes) = self.memory_cap_bytes {
            command = Command::new("sh");
            let capped = format!("ulimit -c 0 && ulimit -v {} && exec \"$0\" \"$@\"", bytes >> 10);
            // Each further arena of glibc would take 64 MiB of the address space, and leave none
            // for threads.
            command.args(["-c", &capped]).arg(program).env("MALLOC_ARENA_MAX", "1");
        }
        self.timeouts.apply(&mut command, nodes_count);
        command.args(first).args(&node.arguments).args(more).envs(self.variables.iter().cloned());
        if node.clock_offset != 0 {
            command.env("LD_PRELOAD", find_clock_library().unwrap_or_else(|| missing("libfaketime")));
            command.env("FAKETIME", format!("{:+}", node.clock_offset)).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        node.process = Some(Process::start_logged(&mut command, &log));
    }

    /// The log of a node.
    pub fn log(&self, id: usize) -> String {
        std::fs::read_to_string(self.dir.path().join(format!("node{id}.log"))).unwrap_or_default()
    }

    /// Waits until the log of a node has this text. Another thread of the node writes the log.
    pub fn await_line(&self, id: usize, text: &str) {
        eventually(text, || if self.log(id).contains(text) { Ok(()) } else { Err(format!("not logged by node {id}")) });
    }

    /// Ends a node as a power cut would.
    pub fn kill(&mut self, id: usize) {
        self.process(id).signal(Signal::KILL);
        self.wait(id);
    }

    /// Asks a node to end and expects it to do so cleanly.
    pub fn stop(&mut self, id: usize) {
        self.process(id).signal(Signal::TERM);
        let status = self.wait(id);
        assert!(status.success(), "node {id} ended with {status} after SIGTERM:\n{}", self.log(id));
    }

    /// Whether a node has ended by itself. Then it can be started again.
    pub fn has_ended(&mut self, id: usize) -> bool {
        self.nodes[id - 1].process.take_if(|process| process.exit_status().is_some()).is_some()
    }

    /// Waits for a node to end by itself.
    pub fn wait(&mut self, id: usize) -> ExitStatus {
        self.nodes[id - 1].process.take().expect("the node is running").await_exit()
    }

    /// Stops the processor time of a node. Its connections stay open.
    pub fn pause(&self, id: usize) {
        self.process(id).pause();
    }

    /// Lets a paused node go on.
    pub fn resume(&self, id: usize) {
        self.process(id).signal(Signal::CONT);
    }

    fn process(&self, id: usize) -> &Process {
        self.nodes[id - 1].process.as_ref().expect("the node is running")
    }

    /// Cuts the cables between two nodes, both ways.
    pub fn cut(&self, one: usize, other: usize) {
        self.cables(one, other).for_each(Relay::cut);
    }

    /// Closes the connections that one node has dialed to another. It can dial again at once.
    pub fn reset(&self, from: usize, to: usize) {
        self.cables(from, to).filter(|relay| relay.is_from(from)).for_each(Relay::reset);
    }

    /// Limits every cable to a megabyte a second.
    pub fn slow_down(&self) {
        self.relays.iter().for_each(Relay::slow_down);
    }

    /// The process of a running node.
    pub fn pid(&self, id: usize) -> u32 {
        self.process(id).id()
    }

    /// Repairs the cables between two nodes.
    pub fn heal(&self, one: usize, other: usize) {
        self.cables(one, other).for_each(Relay::heal);
    }

    /// The cables between all nodes.
    pub fn relays(&self) -> &[Relay] {
        &self.relays
    }

    fn cables(&self, one: usize, other: usize) -> impl Iterator<Item = &Relay> {
        assert!(!self.relays.is_empty(), "the cluster was started without cables");
        self.relays.iter().filter(move |relay| relay.joins(one, other))
    }

    /// Waits until one running node is the leader and all others follow it. Returns its id.
    pub fn leader(&self) -> usize {
        let running: Vec<usize> = self.nodes.iter().filter(|node| node.process.is_some()).map(|node| node.id).collect();
        self.leader_among(&running)
    }

    /// Waits until one of these nodes is the leader and the others follow it. Returns its id.
    pub fn leader_among(&self, ids: &[usize]) -> usize {
        eventually("one leader that all follow", || {
            let all: Option<Vec<Value>> = ids.iter().map(|id| self.ask(*id)).collect();
            let all = all.ok_or("not every node answers")?;
            let leaders: Vec<&Value> = all.iter().filter(|status| status["role"] == "leader").collect();
            let [leader] = leaders[..] else { return Err(format!("{} leaders", leaders.len())) };
            if !all.iter().all(|status| status["term"] == leader["term"]) {
                return Err("terms differ".into());
            }
            Ok(leader["id"].as_u64().expect("a numeric id") as usize)
        })
    }

    /// Waits until all nodes have applied the same index.
    pub fn settle(&self) -> u64 {
        eventually("all nodes at one applied index", || {
            let all: Option<Vec<u64>> = (1..=3).map(|id| self.ask(id)?["applied"].as_u64()).collect();
            let all = all.ok_or("not every node answers")?;
            if all.iter().all(|applied| *applied == all[0]) { Ok(all[0]) } else { Err(format!("{all:?}")) }
        })
    }

    /// Waits until all nodes have applied the same index, and have it on their disks.
    pub fn settle_on_disks(&self) {
        self.settle();
        eventually("all disks have the entries", || {
            match redis::cmd("WAITAOF").arg(&[1, 2, 1000]).query(&mut self.client(self.leader())) {
                Ok((1, 2)) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }

    /// Runs `kv-node verify --json`. Returns its exit status and its output.
    pub fn verify(&self, through: usize) -> (i32, Value) {
        let output = self.run_tool(through, &["verify", "--json"]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let json = serde_json::from_str(&text).unwrap_or_else(|error| panic!("verify printed {text:?}: {error}"));
        (output.status.code().expect("an exit status"), json)
    }

    /// Expects equal states on all nodes, recomputed from every byte.
    pub fn expect_match(&self) {
        let (code, json) = self.verify(1);
        assert_eq!((code, &json["match"]), (0, &Value::Bool(true)), "{json:#}");
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // The processes end before their directory is removed.
        self.front.take();
        for node in &mut self.nodes {
            node.process = None;
        }

        if std::thread::panicking() {
            for id in 1..=self.nodes.len() {
                let log = self.log(id);
                let tail: Vec<&str> = log.lines().rev().take(25).collect();
                say(&format!("--- end of the log of node {id}"));
                tail.iter().rev().for_each(|line| say(line));
            }
        }
    }
}

/// Runs `kv-node` to its end.
pub fn run_kv_node(arguments: &[&str]) -> std::process::Output {
    Command::new(kv_node()).args(arguments).stdin(Stdio::null()).output().expect("kv-node runs")
}

/// Repeats an attempt until it succeeds, or fails after [`PATIENCE`].
pub fn eventually<T, E: std::fmt::Display>(what: &str, mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let started = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) if started.elapsed() > PATIENCE => panic!("{what}: not within {PATIENCE:?}: {error}"),
            Err(_) => std::thread::sleep(Duration::from_millis(25)),
        }
    }
}

/// Makes a request of a client that runs in the background of a test, and then rests. Without that,
/// the client takes all the processor time that it can get, and slows down what the test waits for.
pub fn paced<T>(request: impl FnOnce() -> T) -> T {
    let began_at = Instant::now();
    let result = request();
    std::thread::sleep((3 * began_at.elapsed()).clamp(Duration::from_millis(10), Duration::from_millis(100)));
    result
}

/// The library that gives a process another system clock (package `libfaketime`).
pub fn find_clock_library() -> Option<PathBuf> {
    let dirs = std::fs::read_dir("/usr/lib").ok()?.filter_map(Result::ok).map(|entry| entry.path());
    dirs.map(|dir| dir.join("faketime/libfaketimeMT.so.1")).find(|path| path.is_file())
}

/// Fails the test unless these programs are installed.
pub fn require(programs: &[&str]) {
    let paths = std::env::var_os("PATH").unwrap_or_default();
    for program in programs {
        if !std::env::split_paths(&paths).any(|dir| dir.join(program).is_file()) {
            missing(program);
        }
    }
}

/// Fails a test that lacks a tool.
pub fn missing(tool: &str) -> ! {
    panic!(
        "{tool} is missing: run `.ci/setup nightly` to install it, or `cargo test --workspace`, which needs no tools"
    )
}

#[expect(clippy::print_stderr, reason = "tests report to the terminal")]
pub fn say(line: &str) {
    eprintln!("{line}");
}
