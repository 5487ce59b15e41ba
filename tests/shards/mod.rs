//! Sharded clusters of real processes.

mod admission;
pub(crate) mod advice;
mod answers;
mod archives;
mod backups;
mod bus;
mod clients;
mod commands;
mod common;
mod failures;
mod founding;
mod growth;
mod kill;
mod leaving;
mod mistakes;
mod moves;
mod obstacles;
mod operations;
mod options;
mod overview;
mod requests;
mod search;
mod turns;
mod upgrade;
mod writer;

use std::fs::File;
use std::process::Command;

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use self::writer::Writer;
use crate::cluster::resp::{Connection, Reply, words};
use crate::cluster::{Process, Serve, Timeouts, eventually, free_port, kv_node, loopback, run_kv_node};

/// Keys of the first, second and third of three shards.
const KEYS: [&str; 3] = ["b", "c", "a"];

/// Shards and their nodes are numbered from 0 here.
pub(crate) struct Sharded {
    nodes: Vec<Vec<Node>>,
    dir: TempDir,
}

struct Node {
    port: u16,
    peer_port: u16,
    /// Differs from `peer_port` if a relay is in between.
    peer_listen_port: u16,
    process: Option<Process>,
}

impl Sharded {
    /// Shards with so many nodes each, none of which runs.
    fn prepare(sizes: &[usize]) -> Sharded {
        let node = |_| {
            let peer_port = free_port();
            Node { port: free_port(), peer_port, peer_listen_port: peer_port, process: None }
        };
        let nodes = sizes.iter().map(|size| (0..*size).map(node).collect()).collect();
        Sharded { nodes, dir: tempfile::tempdir().expect("a directory") }
    }

    pub(crate) fn start(sizes: &[usize]) -> Sharded {
        Sharded::prepare(sizes).into_running()
    }

    fn into_running(mut self) -> Sharded {
        for (shard, node) in self.all() {
            self.run(shard, node);
        }
        self.wait_until_complete();
        self
    }

    fn all(&self) -> Vec<(usize, usize)> {
        self.nodes
            .iter()
            .enumerate()
            .flat_map(|(shard, nodes)| (0..nodes.len()).map(move |node| (shard, node)))
            .collect()
    }

    /// The options of a node that knows the first `count` shards.
    fn shard_options(&self, shard: usize, count: usize) -> Vec<String> {
        let listed = self.all().into_iter().filter(|(shard, _)| *shard < count);
        let peers =
            listed.map(|(shard, node)| format!("{}=127.0.0.1:{}", shard + 1, self.nodes[shard][node].peer_port));
        vec![format!("--shard={}", shard + 1), format!("--shard-peers={}", peers.collect::<Vec<_>>().join(","))]
    }

    fn run(&mut self, shard: usize, node: usize) {
        self.run_with(shard, node, &self.shard_options(shard, self.nodes.len()));
    }

    fn run_with(&mut self, shard: usize, node: usize, options: &[String]) {
        self.kill(shard, node);

        let own = &self.nodes[shard][node];
        let dir = self.dir.path().join(format!("{shard}-{node}"));
        let serve = Serve {
            id: node + 1,
            dir: &dir,
            listen: loopback(own.port),
            peer_listen: loopback(own.peer_listen_port),
            peers: (1..).zip(self.nodes[shard].iter().map(|peer| loopback(peer.peer_port))).collect(),
        };
        let mut command = Command::new(kv_node());
        Timeouts::Long.apply(&mut command, self.nodes[shard].len());
        command.args(serve.arguments());
        command.args(["--drop-in", "--disconnect-when-unavailable=no"]).args(options);

        // The log has only the lines of the newest start.
        let log = dir.with_extension("log");
        File::create(&log).expect("writable");
        self.nodes[shard][node].process = Some(Process::start_logged(&mut command, &log));
    }

    fn kill(&mut self, shard: usize, node: usize) {
        self.nodes[shard][node].process = None;
    }

    /// Stops a node as an operator does.
    fn stop(&mut self, shard: usize, node: usize) {
        self.signal(shard, node, Signal::TERM);
        let status = self.nodes[shard][node].process.take().expect("it runs").await_exit();
        assert!(status.success(), "{status}");
    }

    fn signal(&self, shard: usize, node: usize, signal: Signal) {
        self.nodes[shard][node].process.as_ref().expect("it runs").signal(signal);
    }

    /// Returns the log, once it has this text.
    fn expect_in_log(&self, shard: usize, node: usize, text: &str) -> String {
        let path = self.dir.path().join(format!("{shard}-{node}.log"));
        eventually(text, || {
            let log = std::fs::read_to_string(&path).expect("readable");
            if log.contains(text) { Ok(log) } else { Err(log) }
        })
    }

    pub(crate) fn address(&self, shard: usize, node: usize) -> String {
        format!("127.0.0.1:{}", self.nodes[shard][node].port)
    }

    fn start_writer(&self) -> Writer {
        Writer::start(self.all().into_iter().map(|(shard, node)| self.address(shard, node)), KEYS)
    }

    fn connect(&self, shard: usize, node: usize) -> Connection {
        eventually("a connection", || Connection::open(&self.address(shard, node)))
    }

    /// The reply to one request on a new connection, as text.
    pub(crate) fn ask(&self, shard: usize, node: usize, request: &str) -> String {
        shown(&mut self.connect(shard, node), request)
    }

    pub(crate) fn expect_soon(&self, shard: usize, node: usize, request: &str, part: &str) {
        eventually(request, || {
            let reply = self.ask(shard, node, request);
            // An integer is also a part of the address in a redirect.
            let is_integer = part.trim_start_matches(':').parse::<i64>().is_ok();
            let matches = if is_integer { reply == part } else { reply.contains(part) };
            if matches { Ok(()) } else { Err(reply) }
        });
    }

    /// The reply to `KV.SHARD STATUS`, once it is current.
    fn status(&self, shard: usize, node: usize) -> Value {
        eventually("a current status", || {
            let reply = self.ask(shard, node, "KV.SHARD STATUS");
            serde_json::from_str::<Value>(&reply).ok().filter(|status| status["is_current"] == true).ok_or(reply)
        })
    }

    /// Gives a shard 400 kB in the slot of a hash tag, so that a rate limit can prolong its move.
    fn add_ballast(&self, shard: usize, tag: &str) {
        let requests = (0..40).map(|number| words(&format!("SET {{{tag}}}ballast{number} {}", "x".repeat(10_000))));
        let replies = self.connect(shard, self.leader(shard)).ask_all(&requests.collect::<Vec<_>>());
        assert!(!replies.iter().any(Reply::is_error), "{replies:?}");
    }

    /// Waits until all nodes show the same complete map.
    fn wait_until_complete(&self) {
        let all = self.all();
        eventually("the same map on all nodes", || {
            let map = |(shard, node): &(usize, usize)| self.ask(*shard, *node, "CLUSTER NODES").replace("myself,", "");
            let maps: Vec<String> = all.iter().map(map).collect();
            let is_complete = maps[0].matches(" connected").count() == all.len() && !maps[0].contains("noaddr");
            let is_led =
                |(shard, node): &(usize, usize)| self.ask(*shard, *node, "CLUSTER INFO").contains("slots_ok:16384");
            let is_same = maps.iter().all(|map| *map == maps[0]);
            if is_complete && is_same && all.iter().all(is_led) { Ok(()) } else { Err(maps.join("\n")) }
        });
    }

    /// Runs `kv-node` with these words and the addresses of the first shard. Returns all its
    /// output, as an error if it has failed.
    pub(crate) fn try_command(&self, words: &str) -> Result<String, String> {
        self.try_command_at(0, words)
    }

    fn try_command_at(&self, shard: usize, words: &str) -> Result<String, String> {
        let addresses: Vec<String> = (0..self.nodes[shard].len()).map(|node| self.address(shard, node)).collect();
        let addresses = addresses.join(",");
        let output = run_kv_node(&words.split(' ').chain(["--addr", &addresses]).collect::<Vec<_>>());
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    fn command(&self, words: &str) -> String {
        self.try_command(words).unwrap_or_else(|output| panic!("kv-node {words}: {output}"))
    }

    /// Adds a shard that runs, through the first one.
    fn add(&self, shard: usize) -> String {
        self.command(&format!("shard add {}=127.0.0.1:{}", shard + 1, self.nodes[shard][0].peer_port))
    }

    fn leader(&self, shard: usize) -> usize {
        let running = || (0..self.nodes[shard].len()).filter(|node| self.nodes[shard][*node].process.is_some());
        eventually("a leader", || {
            running().find(|node| self.ask(shard, *node, "INFO replication").contains("role:master")).ok_or("none")
        })
    }
}

fn shown(connection: &mut Connection, request: &str) -> String {
    match connection.ask(request) {
        Reply::Line(line) => line,
        reply => reply.text().unwrap_or_else(|| format!("{reply:?}")),
    }
}
