//! Containers as processes of this machine.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use rustix::process::Signal;
use tempfile::TempDir;

use super::image::Image;
use crate::cluster::{Process, Timeouts, eventually, free_port, kv_node, say};

/// What a package says of one node.
pub(crate) struct Container {
    /// The names by which the others reach it, the longest first.
    pub(crate) names: Vec<String>,
    /// The arguments for the program of the image.
    pub(crate) arguments: Vec<String>,
    pub(crate) variables: BTreeMap<String, String>,
    /// The path at which the package mounts the file with the password.
    pub(crate) password_file: String,
    /// The path at which the package mounts the file with the cluster key.
    pub(crate) key_file: String,
}

const PASSWORD: &str = "of-the-package";
/// The header with the user `default` and that password.
const LOGIN: &str = "Authorization: Basic ZGVmYXVsdDpvZi10aGUtcGFja2FnZQ==\r\n";

/// Nodes that run. Each has a loopback address of its own, so all have the same ports, as
/// containers have.
pub(crate) struct Nodes {
    image: Image,
    dir: TempDir,
    /// Ports in a container, and those of this machine for them.
    ports: BTreeMap<u16, u16>,
    containers: Vec<Container>,
    running: Vec<Process>,
}

impl Nodes {
    pub(crate) fn start(containers: Vec<Container>, key: &str) -> Nodes {
        let image = Image::read();
        let ports = image.ports.iter().map(|port| (*port, free_port())).collect();
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
        let mut nodes = Nodes { image, dir, ports, containers, running: Vec::new() };
        for number in 0..nodes.containers.len() {
            let Container { arguments, password_file, key_file, .. } = &nodes.containers[number];
            for (file, secret) in [(password_file, PASSWORD), (key_file, key)] {
                let path = PathBuf::from(nodes.here(number, file));
                std::fs::create_dir_all(path.parent().expect("a directory")).expect("made");
                std::fs::write(path, secret).expect("written");
            }
            let mut command = nodes.command(number, arguments);
            let log = nodes.dir.path().join(format!("{number}.log"));
            nodes.running.push(Process::start_logged(&mut command, &log));
        }
        nodes
    }

    /// `kv-node` with the variables of a container.
    fn command(&self, number: usize, arguments: &[String]) -> Command {
        let mut command = Command::new(kv_node());
        Timeouts::Long.apply(&mut command, self.containers.len());
        command.args(arguments.iter().map(|word| self.here(number, word))).stdin(Stdio::null());
        // Those of the container go before those of the image.
        let variables = self.image.variables.iter().chain(&self.containers[number].variables);
        command.envs(variables.map(|(name, value)| (name, self.here(number, value))));
        command
    }

    /// A setting of a container, with names, ports and directories of this machine.
    fn here(&self, number: usize, value: &str) -> String {
        if let Some(port) = value.parse().ok().and_then(|port: u16| self.ports.get(&port)) {
            return format!("{}:{port}", address(number));
        }
        let mut here = value.replace("127.0.0.1", &address(number));
        for (other, container) in self.containers.iter().enumerate() {
            for name in &container.names {
                here = here.replace(name, &address(other));
            }
        }
        for (port, own) in &self.ports {
            here = here.replace(&format!(":{port}"), &format!(":{own}"));
        }
        let home = self.dir.path().join(number.to_string());
        let here = here.replace("/run/secrets/", &format!("{}/secrets/", home.display()));
        here.replace(&format!("{}/", self.image.volume), &format!("{}/", home.display()))
    }

    /// The client address of a node.
    pub(crate) fn client_address(&self, number: usize) -> String {
        self.here(number, &self.image.variables["KV_LISTEN"])
    }

    /// Runs the health check of the image in a container.
    pub(crate) fn health_check(&self, number: usize) -> Output {
        self.command(number, &self.image.health_check[1..]).output().expect("it runs")
    }

    /// Asks a node over HTTP. `port` is that in the container.
    pub(crate) fn get(&self, number: usize, port: u16, path: &str) -> Result<u16, String> {
        http(&format!("{}:{}", address(number), self.ports[&port]), path, "")
    }

    /// Waits until every node is ready, and checks that they are one cluster with these ids.
    pub(crate) fn expect_cluster(&self, ids: &[u64]) {
        for (number, id) in ids.iter().enumerate() {
            eventually("a node that passes its health check", || {
                let output = self.health_check(number);
                let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
                let is_right = output.status.success() && text.contains(&format!("node {id} can serve clients"));
                if is_right { Ok(()) } else { Err(format!("{text}\n{}", self.log(number))) }
            });
        }
        let connect = |number| {
            let client = redis::Client::open(format!("redis://:{PASSWORD}@{}/", self.client_address(number)))
                .expect("an address");
            client.get_connection().expect("it takes clients")
        };
        redis::cmd("SET").arg("written").arg("first").exec(&mut connect(0)).expect("confirmed");
        let last = redis::cmd("GET").arg("written").query::<String>(&mut connect(ids.len() - 1));
        assert_eq!(last.expect("readable"), "first");
    }

    /// Checks that every node accepts only peers with the key, and gives its metrics only to a
    /// client with a login.
    pub(crate) fn expect_protection(&self) {
        let output = self.command(0, &["status".to_owned(), "--json".to_owned()]).output().expect("it runs");
        let status: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
        for number in 0..self.containers.len() {
            assert_eq!(status["nodes"][number]["peer_protection"], "key", "{status}");
            let address = self.here(number, &self.image.variables["KV_HTTP"]);
            assert_eq!(http(&address, "/metrics", ""), Ok(401));
            assert_eq!(http(&address, "/metrics", LOGIN), Ok(200));
        }
    }

    fn log(&self, number: usize) -> String {
        std::fs::read_to_string(self.dir.path().join(format!("{number}.log"))).unwrap_or_default()
    }

    /// Stops all nodes as a container is stopped.
    pub(crate) fn stop(mut self) {
        for child in &self.running {
            child.signal(Signal::TERM);
        }
        for (number, mut child) in std::mem::take(&mut self.running).into_iter().enumerate() {
            let status = child.await_exit();
            assert!(status.success(), "{status}:\n{}", self.log(number));
        }
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.running.clear();
        if std::thread::panicking() {
            for number in 0..self.containers.len() {
                say(&format!("--- log of node {}\n{}", number + 1, self.log(number)));
            }
        }
    }
}

fn address(number: usize) -> String {
    format!("127.0.0.{}", number + 1)
}

/// The status of an answer.
fn http(address: &str, path: &str, headers: &str) -> Result<u16, String> {
    use std::io::{Read, Write};
    let failed = |error: std::io::Error| error.to_string();
    let mut stream = std::net::TcpStream::connect(address).map_err(failed)?;
    stream.set_read_timeout(Some(crate::cluster::PATIENCE)).map_err(failed)?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\n{headers}Connection: close\r\n\r\n").map_err(failed)?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).map_err(failed)?;
    answer.split(' ').nth(1).and_then(|status| status.parse().ok()).ok_or(answer)
}
