//! Nodes that the campaign does not count as members, and the data directories of a whole shard.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use super::Servers;
use super::kv::{NODE_SETTINGS, OPEN_PEER_PORT, UNPROTECTED};
use crate::cluster::{Process, Serve, free_port};
use crate::hosts::execute;

/// A node that is not in the layout, such as a copy or a node of another cluster.
#[derive(Clone)]
pub(crate) struct Outsider {
    pub(crate) shard: u64,
    pub(crate) address: SocketAddr,
    pub(crate) peer_address: SocketAddr,
    pub(crate) dir: PathBuf,
    id: usize,
    /// `None` for the clients' own machine.
    host: Option<usize>,
}

impl Outsider {
    /// As `--shard-peers` and `kv-node shard add` take it.
    pub(crate) fn as_shard_peer(&self) -> String {
        format!("{}={}", self.shard, self.peer_address)
    }
}

impl Servers<'_> {
    /// The only node of a shard, on the clients' machine. Its client address is on loopback,
    /// because a restored node is in protected mode. `role` is for the names of its files.
    pub(crate) fn plan_outsider(&self, role: &str, shard: u64) -> Outsider {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let peer_address = SocketAddr::from((self.hosts.clients_ip(), free_port()));
        let dir = self.dir.join(format!("{role}{shard}-{}", address.port()));
        Outsider { shard, address, peer_address, dir, id: 1, host: None }
    }

    /// Like [`Servers::plan_outsider`], but with the host and the peer address of a stopped member.
    pub(crate) fn plan_outsider_at(&self, role: &str, host: usize) -> Outsider {
        let server = &self.servers[&host];
        let planned = self.plan_outsider(role, server.shard);
        let address = SocketAddr::from((self.hosts.ip(host), planned.address.port()));
        Outsider { address, peer_address: server.second_address, host: Some(host), ..planned }
    }

    /// Its `--shard-peers` lists `fellows`, which include it, and the `listed` members.
    pub(crate) fn run_outsider(&self, node: &Outsider, fellows: &[Outsider], listed: &[usize]) -> Process {
        let own = fellows.iter().filter(|fellow| fellow.shard == node.shard);
        let peers = own.map(|peer| (peer.id, peer.peer_address)).collect();
        let serve = Serve { id: node.id, dir: &node.dir, listen: node.address, peer_listen: node.peer_address, peers };
        let mut shard_peers: Vec<String> = fellows.iter().map(Outsider::as_shard_peer).collect();
        shard_peers.extend(listed.iter().map(|host| self.as_shard_peers(&[*host])));
        let mut command = match node.host {
            Some(host) => self.hosts.command(host, &self.program),
            None => Command::new(&self.program),
        };
        command.args(serve.arguments()).args(UNPROTECTED).envs([OPEN_PEER_PORT]).args(NODE_SETTINGS.split(' '));
        command.args(["--shard", &node.shard.to_string(), "--shard-peers", &shard_peers.join(",")]);
        Process::start_logged(&mut command, &node.dir.with_extension("log"))
    }

    /// Copies the data directories and the archive of a stopped shard. Returns the copy's path.
    pub(crate) fn save_directories(&self, shard: u64) -> Result<PathBuf, String> {
        let saved = tempfile::Builder::new().prefix("saved").tempdir_in(&self.dir).expect("a directory").keep();
        execute(Command::new("cp").arg("-a").args(self.directories(shard)).arg(&saved))?;
        Ok(saved)
    }

    pub(crate) fn delete_directories(&self, shard: u64) -> Result<(), String> {
        execute(Command::new("rm").arg("-rf").args(self.directories(shard))).map(drop)
    }

    /// Replaces the directories of a stopped shard by those of [`Servers::save_directories`].
    pub(crate) fn put_directories_back(&self, shard: u64, saved: &Path) -> Result<(), String> {
        self.delete_directories(shard)?;
        self.directories(shard).iter().try_for_each(|dir| copy_durably(&within(saved, dir), dir))
    }

    /// The archive is among them, so that it never has more than one history.
    fn directories(&self, shard: u64) -> Vec<PathBuf> {
        self.shards[&shard].iter().map(|host| self.data(*host)).chain([self.archive(shard)]).collect()
    }

    /// Makes a stopped shard a new Raft cluster of one node, which has new addresses and does not
    /// run yet. The newest log has every confirmed write. Returns the old nodes, with their data.
    pub(crate) fn recover(&mut self, shard: u64) -> Result<Vec<Outsider>, String> {
        let saved = self.save_directories(shard)?;
        let mut predecessors = Vec::new();
        let mut last_entries = Vec::new();
        for &host in &self.shards[&shard] {
            let server = &self.servers[&host];
            let dir = within(&saved, &self.data(host));
            let plan = execute(Command::new(&self.program).args(["recover", "plan", "--json", "--dir"]).arg(&dir))?;
            let plan: Value = serde_json::from_str(&plan).expect("JSON");
            last_entries.push((
                plan["term"].as_u64().expect("a term"),
                plan["index"].as_u64().expect("an index"),
                host,
            ));
            predecessors.push(Outsider {
                shard,
                address: server.address,
                peer_address: server.second_address,
                dir,
                id: server.id,
                host: Some(host),
            });
        }
        let (_, _, newest) = last_entries.into_iter().max().expect("some members");
        execute(Command::new(&self.program).args(["recover", "apply", "--dir"]).arg(self.data(newest)))?;
        // A node that is recovered again and again would fill its disk with these.
        fs::remove_dir_all(self.data(newest).join("before-recovery-1")).expect("the old files");
        fs::remove_dir_all(self.archive(shard)).expect("an archive");
        let server = self.servers.get_mut(&newest).expect("a member");
        server.address.set_port(free_port());
        server.second_address.set_port(free_port());
        self.shards.insert(shard, vec![newest]);
        Ok(predecessors)
    }
}

fn within(parent: &Path, dir: &Path) -> PathBuf {
    parent.join(dir.file_name().expect("a name"))
}

/// The next fault may be a power loss.
fn copy_durably(from: &Path, to: &Path) -> Result<(), String> {
    execute(Command::new("cp").arg("-a").arg(from).arg(to))?;
    execute(Command::new("sync").arg("--file-system").arg(to)).map(drop)
}
