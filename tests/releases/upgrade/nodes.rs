//! A cluster of three processes, each of which runs the previous or today's release.

use std::process::Command;

use redis::{Connection, Value};

use crate::cluster::{Cluster, Proxy, Release, Setup, eventually, free_shard_ports};

pub(crate) struct Nodes {
    cluster: Cluster,
    /// The release that each node was last started with.
    releases: [Release; 3],
    has_key: bool,
}

impl Nodes {
    /// Starts three nodes of the previous release that write checkpoints very often, and waits
    /// until they are at its feature levels.
    pub(crate) fn start_all() -> Nodes {
        Nodes::start_all_with(false)
    }

    /// The same with a cluster key.
    pub(crate) fn start_all_with_key() -> Nodes {
        Nodes::start_all_with(true)
    }

    fn start_all_with(has_key: bool) -> Nodes {
        let arguments = vec!["--checkpoint-log-bytes=12000".to_owned()];
        let cluster = Cluster::prepare(Setup { arguments, ..Setup::default() });
        let mut nodes = Nodes { cluster, releases: [Release::Previous; 3], has_key };
        (1..=3).for_each(|id| nodes.start(id, Release::Previous));
        nodes.leader();
        nodes.await_levels_of(Release::Previous);
        nodes
    }

    /// Starts a node that is not running, on the directory that it had.
    fn start(&mut self, id: usize, release: Release) {
        let key = self.has_key.then(|| self.cluster.write_keys(id, "a"));
        let mut more = Vec::from_iter(key.as_deref());
        if release == Release::Today {
            more.push("--hold-upgrade");
        }
        self.cluster.run_program(id, &release.kv_node(), &more);
        self.releases[id - 1] = release;
    }

    pub(crate) fn release(&self, id: usize) -> Release {
        self.releases[id - 1]
    }

    /// Starts the proxy of a release, and waits until it serves.
    pub(crate) fn start_proxy(&self, release: Release) -> Proxy {
        let dir = self.cluster.dir(1).with_file_name("");
        // With this option, the proxy also asks for a roster.
        let shard_ports = (release == Release::Today).then(|| format!("--shard-ports={}", free_shard_ports()));
        let options: Vec<&str> = ["--max-pause=120s"].into_iter().chain(shard_ports.as_deref()).collect();
        let proxy = Proxy::start_program(&release.kv_node(), &self.addresses(), &dir, &options);
        proxy.await_readiness(200);
        proxy
    }

    /// Pauses the followers, so that nothing is committed until `kill_before_commit`.
    pub(crate) fn pause_followers(&self, leader: usize) {
        followers_of(leader).into_iter().for_each(|id| self.cluster.pause(id));
    }

    /// Kills the leader when it has entries that only its successor can commit. Starts it with this
    /// release once the others have elected that successor.
    pub(crate) fn kill_before_commit(&mut self, leader: usize, release: Release) {
        eventually("an entry that is not committed", || {
            let status = self.cluster.ask(leader).ok_or("no answer")?;
            let has_entry = status["last"] != status["committed"];
            if has_entry || status["role"] != "leader" { Ok(()) } else { Err("none") }
        });
        self.cluster.kill(leader);

        followers_of(leader).into_iter().for_each(|id| self.cluster.resume(id));
        self.cluster.leader_among(&followers_of(leader));
        self.start(leader, release);
        self.leader();
    }

    /// Waits until each node takes writes.
    pub(crate) fn await_writes(&self) {
        (1..=3).for_each(|id| self.cluster.await_writes(id));
    }

    /// Stops a node, expects that the previous release refuses its data directory and says why, and
    /// starts it again with today's release.
    pub(crate) fn expect_refusal(&mut self, id: usize) {
        self.cluster.stop(id);
        let logged_before = self.cluster.log(id).len();
        self.start(id, Release::Previous);
        let status = self.cluster.wait(id);
        let said = self.cluster.log(id).split_off(logged_before);
        assert!(!status.success() && said.contains("newer version"), "{status}: {said}");
        self.start(id, Release::Today);
        self.leader();
    }

    /// Finishes the upgrade with `kv-node upgrade`.
    pub(crate) fn upgrade(&self) {
        eventually("the leader to be connected to all nodes", || {
            let status = self.cluster.ask(self.leader()).ok_or("no answer")?;
            if status["upgrade_held_by"].as_array().is_some_and(Vec::is_empty) { Ok(()) } else { Err("it is held") }
        });
        let mut command = Command::new(Release::Today.kv_node());
        let output = command.args(["upgrade", "--addr", &self.cluster.address(1)]).output().expect("kv-node runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        self.await_levels_of(Release::Today);
    }

    fn await_levels_of(&self, release: Release) {
        (1..=3).for_each(|id| self.cluster.await_levels(id, release.levels()));
    }

    /// Expects that the levels have not risen beyond those of a release.
    pub(crate) fn expect_levels_of(&self, release: Release) {
        self.await_writes();
        assert_eq!([1, 2, 3].map(|id| self.cluster.levels(id)), [release.levels(); 3]);
    }

    /// Stops a node, starts it with the program of a release, and waits until the cluster has a
    /// leader. The node may not have heard from that leader yet.
    pub(crate) fn replace(&mut self, id: usize, release: Release) {
        self.cluster.stop(id);
        self.start(id, release);
        self.leader();
    }

    /// The same, but with an empty directory, as on a new machine. Waits until the new node votes.
    pub(crate) fn replace_machine(&mut self, id: usize, release: Release) {
        self.cluster.stop(id);
        let directory = self.cluster.dir(id);
        std::fs::rename(&directory, directory.with_extension("old")).expect("moved away");
        self.start(id, release);
        eventually("the new node to vote", || {
            let status = self.cluster.ask(id).ok_or("no answer")?;
            if status["member"] == "voter" { Ok(()) } else { Err("it does not vote") }
        });
        self.leader();
    }

    /// Waits until one node is the leader and the others follow it. Returns its id.
    pub(crate) fn leader(&self) -> usize {
        self.cluster.leader_among(&[1, 2, 3])
    }

    pub(crate) fn client(&self, id: usize) -> Connection {
        self.cluster.client(id)
    }

    /// Makes this node the leader.
    pub(crate) fn lead(&self, id: usize) {
        eventually("the chosen leader", || match self.leader() {
            leader if leader == id => Ok(()),
            leader => Err(format!("{:?}", redis::cmd("KV.TRANSFERLEADER").arg(id).exec(&mut self.client(leader)))),
        });
    }

    pub(crate) fn addresses(&self) -> [String; 3] {
        [1, 2, 3].map(|id| self.cluster.address(id))
    }

    /// Expects equal states on all nodes, recomputed from every byte, according to `kv-node verify`
    /// of both releases.
    pub(crate) fn expect_equal(&self) {
        for (release, address) in [Release::Previous, Release::Today].into_iter().zip(self.addresses()) {
            let output = eventually("a comparison of all nodes", || {
                let mut command = Command::new(release.kv_node());
                let output = command.args(["verify", "--json", "--addr", &address]).output().expect("kv-node runs");
                let said = String::from_utf8_lossy(&output.stdout).into_owned();
                // A node may have been too busy to answer.
                if output.status.code() == Some(2) { Err(said) } else { Ok((output.status, said)) }
            });
            assert!(output.0.success(), "{release:?} finds that nodes differ: {}", output.1);
        }
    }
}

pub(crate) fn followers_of(leader: usize) -> [usize; 2] {
    [leader % 3 + 1, (leader + 1) % 3 + 1]
}

/// Sends requests that are separated by a semicolon and a blank. Returns the last reply as text.
pub(crate) fn ask(client: &mut Connection, requests: &str) -> String {
    let replies = requests.split("; ").map(|request| {
        let words: Vec<&str> = request.split(' ').collect();
        redis::cmd(words[0]).arg(&words[1..]).query(client).map_or_else(|error| error.to_string(), |reply| text(&reply))
    });
    replies.collect::<Vec<_>>().pop().expect("a request")
}

fn text(reply: &Value) -> String {
    match reply {
        Value::Int(number) => number.to_string(),
        Value::BulkString(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Value::Array(items) => format!("[{}]", items.iter().map(text).collect::<Vec<_>>().join(" ")),
        other => format!("{other:?}"),
    }
}
