//! Nodes with `Groups` of the previous release and of today serve the same groups.

use std::io::{self, BufRead, BufReader, PipeReader, PipeWriter, Write};
use std::process::Command;
use std::thread::{self, JoinHandle};

use tempfile::TempDir;

use crate::cluster::{Release, eventually, free_port, previous_program};
use crate::groups_node::{GROUPS, serve};

/// It stops when it is dropped.
struct Node {
    requests: Option<PipeWriter>,
    answers: BufReader<PipeReader>,
    running: Option<JoinHandle<()>>,
}

impl Node {
    fn start(release: Release, arguments: Vec<String>) -> Node {
        let ((input, requests), (answers, output)) = (io::pipe().expect("a pipe"), io::pipe().expect("a pipe"));
        let running = thread::spawn(move || match release {
            Release::Today => serve(&arguments, BufReader::new(input), output),
            Release::Previous => {
                let program = previous_program("groups-node");
                let ended = Command::new(program).args(arguments).stdin(input).stdout(output).status();
                assert!(ended.expect("it runs").success());
            }
        });
        Node { requests: Some(requests), answers: BufReader::new(answers), running: Some(running) }
    }

    fn ask(&mut self, request: &str) -> Result<String, String> {
        writeln!(self.requests.as_mut().expect("it runs"), "{request}").expect("the node reads");
        let answer = (&mut self.answers).lines().next().expect("the node answers").expect("text");
        if answer.starts_with("error: ") { Err(answer) } else { Ok(answer) }
    }

    fn check(&mut self, request: &str) -> Result<(), String> {
        self.ask(request).and_then(|answer| if answer == "true" { Ok(()) } else { Err(answer) })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.requests = None;
        let has_failed = self.running.take().is_some_and(|running| running.join().is_err());
        assert!(!has_failed || thread::panicking(), "a node has failed");
    }
}

struct Nodes {
    nodes: [Option<Node>; 3],
    addresses: [String; 3],
    dir: TempDir,
    /// The value of each group's counter.
    count: u64,
}

impl Nodes {
    fn start(&mut self, id: usize, release: Release) {
        self.stop(id);
        let arguments = [id.to_string(), self.dir.path().join(id.to_string()).display().to_string()];
        self.nodes[id - 1] = Some(Node::start(release, [&arguments[..], &self.addresses].concat()));
    }

    fn stop(&mut self, id: usize) {
        self.nodes[id - 1] = None;
    }

    fn node(&mut self, id: usize) -> &mut Node {
        self.nodes[id - 1].as_mut().expect("it runs")
    }

    /// Increments each group's counter through each running node, and compares the states.
    fn expect_progress(&mut self) {
        for node in self.nodes.iter_mut().flatten() {
            self.count += 1;
            for group in 0..GROUPS {
                assert_eq!(node.ask(&format!("increment {group}")), Ok(self.count.to_string()), "group {group}");
            }
        }
        for group in 0..GROUPS {
            let index = self.node(1).ask(&format!("mark {group}")).expect("confirmed");
            let hash = |node: &mut Node| eventually("the mark", || node.ask(&format!("hash {group} {index}")));
            let hashes: Vec<String> = self.nodes.iter_mut().flatten().map(hash).collect();
            assert!(hashes.iter().all(|hash| *hash == hashes[0]), "group {group}: {hashes:?}");
        }
    }

    /// Makes this node the leader of each group. Today's nodes may move it again later.
    fn lead(&mut self, id: usize) {
        for group in 0..GROUPS {
            eventually("the chosen leader", || {
                // Only the leader accepts this.
                self.nodes.iter_mut().flatten().for_each(|node| drop(node.ask(&format!("transfer {group} {id}"))));
                self.node(id).check(&format!("leads {group}"))
            });
        }
    }
}

#[test]
fn groups_are_upgraded_node_by_node_and_a_node_can_go_back() {
    let [old, new] = [Release::Previous, Release::Today];
    let addresses = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut all = Nodes { nodes: [None, None, None], addresses, dir, count: 0 };
    (1..=3).for_each(|id| all.start(id, old));
    all.expect_progress();

    for id in [1, 2] {
        all.start(id, new);
        for leader in [3, id] {
            all.lead(leader);
            all.expect_progress();
        }
    }

    // The old node misses so many entries that it needs checkpoints of today's leaders.
    all.stop(3);
    for _ in 0..4 {
        (0..15).for_each(|_| all.expect_progress());
        for node in all.nodes.iter_mut().flatten() {
            (0..GROUPS).for_each(|group| drop(node.ask(&format!("checkpoint {group}")).expect("written")));
        }
    }
    all.start(3, old);
    all.expect_progress();
    (0..GROUPS).for_each(|group| assert_eq!(all.node(3).check(&format!("got-checkpoint {group}")), Ok(())));

    all.start(2, old);
    (0..GROUPS).for_each(|group| eventually("its vote", || all.node(2).check(&format!("votes {group}"))));
    all.expect_progress();

    for id in [2, 3] {
        all.start(id, new);
        all.expect_progress();
    }
}
