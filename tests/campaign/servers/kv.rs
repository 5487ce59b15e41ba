//! The command lines and the status of kv-node.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use super::{Server, Servers};
use crate::cluster::{Process, Serve, free_port};
use crate::hosts::execute;
use crate::wire::{named, probe_json};

/// With small segments and early checkpoints, a few seconds of paced clients fill a disk, and leave
/// a node so far behind that it needs a checkpoint.
pub(super) const NODE_SETTINGS: &str = "--write-timeout-ms 1500 --threads 1 \
    --log-segment-bytes 65536 --checkpoint-log-bytes 262144";

/// Without a password, a node would refuse the clients on other hosts.
pub(super) const UNPROTECTED: [&str; 2] = ["--protected-mode", "no"];
/// Only the runs on the files of `init` have a cluster key.
pub(super) const OPEN_PEER_PORT: (&str, &str) = ("KV_ALLOW_OPEN_PEER_PORT", "true");
/// The last check of a run waits for the archive.
pub(super) const QUICK_ARCHIVE: [&str; 2] = ["--archive-interval", "500ms"];

impl Servers<'_> {
    /// A node that is no member yet joins its shard.
    pub(super) fn node_command(&self, host: usize) -> Command {
        if let Some(files) = &self.files {
            return self.node_command_from_init(files, host);
        }

        let shard = self.shard_of(host);
        let is_new = !self.shards[&shard].contains(&host);
        let peers: Vec<usize> = self.shards[&shard].iter().copied().chain(is_new.then_some(host)).collect();
        let mut command = self.hosts.command_with_clock(host, &self.program);
        self.add_serve(&mut command, host, &self.data(host), &peers, &self.members());
        command.arg("--archive").arg(self.archive(shard)).args(QUICK_ARCHIVE);
        command.args(is_new.then_some("--join"));
        command
    }

    /// `peers` are the hosts of the node's own shard, and `everyone` those of all shards.
    fn add_serve(&self, command: &mut Command, host: usize, dir: &Path, peers: &[usize], everyone: &[usize]) {
        let Server { id, shard, address, second_address, has_shard_option, .. } = self.servers[&host];
        let peers = peers.iter().map(|peer| (self.servers[peer].id, self.servers[peer].second_address)).collect();
        let serve = Serve { id, dir, listen: address, peer_listen: second_address, peers };

        command.args(serve.arguments()).args(UNPROTECTED).envs([OPEN_PEER_PORT]).args(NODE_SETTINGS.split(' '));
        if self.is_drop_in {
            command.arg("--drop-in");
        } else {
            command.arg("--at-least-once-pops=no");
        }
        if has_shard_option {
            command.args(["--shard", &shard.to_string(), "--shard-peers", &self.as_shard_peers(everyone)]);
        }
    }

    /// A restored node listens on loopback, and has no name there.
    fn peer_address(&self, host: usize) -> String {
        let Server { id, second_address, .. } = self.servers[&host];
        if self.uses_init && !second_address.ip().is_loopback() {
            format!("{}:{}", self.hosts.name_of(id), second_address.port())
        } else {
            second_address.to_string()
        }
    }

    /// These hosts, as `--shard-peers` and `kv-node shard add` take them.
    pub(crate) fn as_shard_peers(&self, hosts: &[usize]) -> String {
        let peer = |host| format!("{}={}", self.servers[host].shard, self.peer_address(*host));
        hosts.iter().map(peer).collect::<Vec<_>>().join(",")
    }

    /// The shards of `init` share one archive.
    pub(super) fn archive(&self, shard: u64) -> PathBuf {
        self.dir.join(format!("archive{}", if self.uses_init { 1 } else { shard }))
    }

    /// Replaces the first member of each shard by a single node that is restored from the shard's
    /// archive. It listens on loopback, because a restored cluster is in protected mode.
    pub(crate) fn start_restored(&mut self) -> Result<Vec<Process>, String> {
        self.kill(&self.members());
        let hosts: Vec<usize> = self.shards.values().map(|members| members[0]).collect();
        for (_, server) in self.servers.iter_mut().filter(|(host, _)| hosts.contains(host)) {
            server.address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
            server.second_address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        }
        let start = |host: &usize| {
            let Server { id, shard, .. } = self.servers[host];
            let dir = self.dir.join(format!("restored{shard}"));
            let mut restore = Command::new(&self.program);
            restore.arg("restore").arg(self.archive(shard)).arg(format!("--id={id}")).arg("--dir").arg(&dir);
            execute(restore.args((self.uses_init && self.is_sharded).then(|| format!("--shard={shard}"))))?;
            self.note_access(*host);
            let mut command = Command::new(&self.program);
            self.add_serve(&mut command, *host, &dir, &[*host], &hosts);
            self.add_secrets(&mut command, id);
            Ok(Process::start_logged(&mut command, &dir.with_extension("log")))
        };
        hosts.iter().map(start).collect()
    }

    /// `KV.STATUS` of a node, or null.
    pub(crate) fn status(&self, host: usize) -> Value {
        self.probe(host, "KV.STATUS").and_then(|reply| serde_json::from_str(reply.text()).ok()).unwrap_or_default()
    }

    pub(super) fn node_with_highest_term(&self, shard: u64) -> Option<usize> {
        let statuses = self.shards[&shard].iter().map(|host| (*host, self.status(*host)));
        let leaders = statuses.filter(|(_, status)| status["role"] == "leader");
        leaders.max_by_key(|(_, status)| status["term"].as_u64()).map(|(host, _)| host)
    }

    /// Whether a node has caught up with its leader, and knows its slots.
    pub(crate) fn is_serving(&self, host: usize) -> bool {
        if !self.servers[&host].has_shard_option {
            return self.probe(host, "GET absent").is_some();
        }
        let status = probe_json(self.address(host), "KV.SHARD STATUS");
        status["is_current"] == true && !status["ownership"].is_null()
    }

    pub(super) fn verify(&self) -> Result<(), String> {
        self.run_tool(&["verify"], self.members()[0])
    }

    pub(crate) fn add_member(&self, host: usize, through: usize) -> Result<(), String> {
        self.run_tool(&["member", "add", &format!("{}={}", self.servers[&host].id, self.peer_address(host))], through)
    }

    pub(crate) fn remove_member(&self, host: usize, through: usize) -> Result<(), String> {
        self.run_tool(&["member", "remove", &self.servers[&host].id.to_string()], through)
    }

    fn run_tool(&self, words: &[&str], through: usize) -> Result<(), String> {
        let mut command = Command::new(&self.program);
        command.args(words).args(["--addr", &named(self.address(through))]).args(self.access());
        execute(&mut command).map(drop)
    }
}
