//! The setup of a run with `--proxy`. Nodes and proxy run on the files of `kv-node init`: host
//! names, TLS, a cluster key, a password, a memory limit and an archive.

use std::ffi::OsString;
use std::process::Command;
use std::sync::Arc;

use super::Servers;
use super::kv::{NODE_SETTINGS, QUICK_ARCHIVE};
use crate::cluster::{Proxy, SetupFiles};
use crate::wire::note_node_of_init;

/// The options that name a node's secrets, and their files in its folder.
const SECRETS: [(&str, &str); 4] = [
    ("--cluster-key-file", "cluster.key"),
    ("--password-file", "password"),
    ("--server-cert", "server.pem"),
    ("--server-key", "server.key"),
];

impl Servers<'_> {
    /// Writes the files of the first members. Like `init`, the run numbers its nodes from 1.
    pub(super) fn run_init(&self) -> SetupFiles {
        self.hosts.use_own_names();
        let addresses: Vec<String> = self.members().into_iter().map(|host| self.publish(host)).collect();
        let shards = Vec::from_iter(self.is_sharded.then(|| format!("--shards={}", self.shards.len())));
        let files = SetupFiles::create_with(&self.program, &self.dir, &addresses, &self.archive(1), &shards);

        // No flag turns this setting off.
        if !self.is_drop_in {
            for id in 1..=addresses.len() {
                files.edit_config(id, "drop-in = true", "drop-in = false\nat-least-once-pops = false");
            }
        }
        files
    }

    /// Makes the name of a new server known, and returns its client address.
    pub(super) fn publish(&self, host: usize) -> String {
        self.hosts.publish_name(self.servers[&host].id, host);
        format!("{}:{}", self.hosts.name_of(self.servers[&host].id), self.address(host).port())
    }

    /// The node listens as its file says: on all interfaces of its own network namespace, or
    /// without namespaces on loopback.
    pub(super) fn node_command_from_init(&self, files: &SetupFiles, host: usize) -> Command {
        let mut command = self.hosts.command_with_clock(host, &self.program);
        command.args(["serve", "--config"]).arg(files.config(self.servers[&host].id));
        command.arg("--dir").arg(self.data(host));
        command.args(NODE_SETTINGS.split(' ')).args(QUICK_ARCHIVE);
        command
    }

    /// Gives a restored node the secrets of the node that it replaces, if that has any.
    pub(super) fn add_secrets(&self, command: &mut Command, id: usize) {
        let Some(files) = &self.files else { return };
        let config = files.config(id);
        for (option, name) in SECRETS {
            command.arg(option).arg(config.with_file_name(name));
        }
    }

    /// Lets all probes of the run log in at a node.
    pub(super) fn note_access(&self, host: usize) {
        if let Some(files) = &self.files {
            note_node_of_init(self.address(host), self.hosts.name_of(self.servers[&host].id), Arc::clone(files));
        }
    }

    /// The options with which a `kv-node` command on the machine of the clients reaches the nodes.
    pub(crate) fn access(&self) -> Vec<OsString> {
        let Some(files) = &self.files else { return Vec::new() };
        let file = |name| files.dir.join("clients").join(name).into();
        vec!["--tls-authority".into(), file("authority.pem"), "--password-file".into(), file("password")]
    }

    /// `proxy.env` has only the first members, so the proxy must learn the later ones.
    pub(super) fn start_proxy(&mut self) -> Proxy {
        self.await_that("the cluster starts", |servers| servers.is_whole().then_some(())).expect("it starts");
        let request = self.files.as_ref().expect("a run with a proxy has them").proxy_user_request();
        let create = |servers: &Servers| servers.probe(servers.leader(1)?, &request);
        self.await_that("the proxy's user is created", create).expect("the cluster starts");
        // The proxy may log in at any node.
        self.await_that("all have the user", |servers| servers.is_whole().then_some(())).expect("they catch up");

        let files = self.files.as_ref().expect("a run with a proxy has them");
        let shard_ports = self.first_shard_port.map(|first| format!("--shard-ports={first}"));
        Proxy::start_from_init(&self.program, files, &[], &self.dir, shard_ports.as_deref().as_slice())
    }
}
